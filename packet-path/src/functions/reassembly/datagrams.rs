//! Collects the fragments of a datagram in a large value, and reads the whole datagram once.
//!
//! Each fragment is committed and passes, except that the last missing one first lets the reader
//! decide. Without that fragment, the receiver never gets the datagram.
//!
//! **Invariant:** While a receiver may keep a fragment, no fragment with other bytes for its place
//! passes. Test: `a_signature_in_fragments_is_found_in_any_order`.

use super::connection::{Connection, Phase};
use super::intake::{Fault, Placed};
use super::memo::Memo;
use super::passage::Arrived;
use super::reader::{Ruling, STATE_BYTES_MAX, StoredState, StreamReader};
use super::segment::Segment;
use super::settings::WhenFull;
use super::storage::{Change, Found};
use super::{PipeMemory, Reassembler};
use crate::extension::{Call, Halt};
use crate::packet::fragment::{Datagram, Fragment, UNIT_BYTES};
use crate::packet::headers::{ipv4, ipv6};
use crate::packet::parse_fragment;
use nearstate_inspect::Direction;
use nearstate_placement::FlowTuple;
use nearstate_store::{Endpoint, Key, SlotId};

/// Most bytes of a datagram.
pub(super) const DATAGRAM_BYTES_MAX: usize = 1 << 16;
/// Linux keeps fragments for 30 s, and over IPv6 for 60 s.
const LIFETIME_V4_S: u32 = 32;
const LIFETIME_V6_S: u32 = 62;
/// A datagram is one stream.
const STREAM: Direction = Direction::ToServer;

/// The flow of a datagram, as its first fragment had it at the function's place in the chain.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Origin(Option<(FlowTuple, SlotId)>);

impl StoredState for Origin {
    fn encode(&self, into: &mut [u8; STATE_BYTES_MAX]) -> usize {
        let Some((FlowTuple { protocol, source, destination }, slot)) = self.0 else { return 0 };
        into[..18].copy_from_slice(&source.to_bytes());
        into[18..36].copy_from_slice(&destination.to_bytes());
        into[36..38].copy_from_slice(&slot.0.to_le_bytes());
        into[38] = protocol;
        39
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (source, rest) = bytes.split_first_chunk()?;
        let (destination, &[low, high, protocol]) = rest.split_first_chunk()? else { return None };
        let source = Endpoint::from_bytes(source);
        let destination = Endpoint::from_bytes(destination);
        let slot = SlotId(u16::from_le_bytes([low, high]));
        Some(Self(Some((FlowTuple { protocol, source, destination }, slot))))
    }
}

impl<R: StreamReader> Reassembler<R> {
    /// Decides on a fragment.
    pub(super) fn collect(
        &self,
        call: &mut Call<'_>,
        local: &mut PipeMemory<R::Memory>,
    ) -> Result<Ruling, Halt> {
        call.keep_from_cache();
        let frame = call.packet().frame;
        let fragment = parse_fragment(frame)?;
        if Memo::of(call).stores_fragment {
            Memo::change(call, |memo| memo.stores_fragment = false);
            match call.take_outcome() {
                Some(Err(_)) if Memo::of(call).ruling == Ruling::Pass => {
                    return self.fail(call, Fault::Full);
                }
                Some(_) => return Ok(Memo::of(call).ruling),
                None => {}
            }
        }
        let key = self.datagram_key(call, &fragment.datagram);
        let slot = call.slot_of(&key);
        let read = call.peek(slot, &key)?;
        if call.is_being_changed(&key) {
            return Err(call.wait());
        }
        let line = local.cache.find(&key);
        let found = Found { slot, key, entry: local.cache.update(line, read) };
        let old: Connection<Origin> =
            found.open(call, &mut local.cache.view(line), Some(STREAM))?.unwrap_or_default();
        let mut new = old.clone();
        if let Err(fault) = self.identify(call, &mut new, &fragment)? {
            return self.fail(call, fault);
        }
        // The fragments of a released flow need only their first one's entry.
        if new.summary.phase == Phase::Followed {
            let mut view = local.cache.view(line);
            view.begin_draft();
            match add(&mut new, &mut view, frame, &fragment) {
                Ok(Ok(())) => {}
                Ok(Err(fault)) => return self.fail(call, fault),
                Err(lacking) => return Err(found.load(call, lacking)),
            }
        }
        if new == old {
            // The receiver may keep this copy as long as a first one.
            call.renew(slot, &key);
            return Ok(Ruling::Pass);
        }
        let half = new.half(STREAM);
        if let (Some(length), Some((tuple, slot))) =
            (half.end.filter(|end| *end == half.ordered), new.record.state.0)
        {
            let mut filled = 0;
            let copied = local.cache.view(line).read(STREAM, 0..length, |piece| {
                local.datagram[filled..][..piece.len()].copy_from_slice(piece);
                filled += piece.len();
            });
            copied.map_err(|lacking| found.load(call, lacking))?;
            let whole = Segment::new(frame, &fragment.parsed, tuple, &local.datagram[..filled]);
            let Some(mut head) = whole else { return self.fail(call, Fault::Misplaced) };
            // Rules that look for fragments must match, whichever one has come last.
            head.header.ip_fragment |= ipv4::MORE_FRAGMENTS;
            let arrived = Arrived { head, tail: &[], slot };
            if self.follow_unless_marked(call, &mut local.cache, &mut local.reader, arrived)?
                != Ruling::Pass
            {
                new.end_as(Phase::Blocked);
            }
        }
        Err(self.store(call, local, &found, (&old, &new), &fragment.datagram))
    }

    /// Gives a datagram the flow of its first fragment.
    fn identify(
        &self,
        call: &mut Call<'_>,
        datagram: &mut Connection<Origin>,
        fragment: &Fragment,
    ) -> Result<Result<(), Fault>, Halt> {
        let own = Origin(Some((call.tuple(), call.slot())));
        Ok(match (datagram.record.state, fragment.piece.is_first()) {
            _ if datagram.summary.phase == Phase::Blocked => Err(Fault::Blocked),
            // The first fragment has passed before the function was added, or found no room.
            (Origin(None), false) => Err(Fault::Full),
            (Origin(None), true) => {
                datagram.record.state = own;
                if self.is_released(call)? {
                    datagram.summary.phase = Phase::Released;
                }
                Ok(())
            }
            (stored, true) if stored != own => Err(Fault::Conflict),
            _ => Ok(()),
        })
    }

    fn is_released(&self, call: &mut Call<'_>) -> Result<bool, Halt> {
        let slot = call.slot();
        let tuple = call.tuple();
        if self.mark.is_set(call, slot, &tuple)? {
            return Ok(true);
        }
        let key = self.key(call, &tuple);
        let found = Found { slot, key, entry: call.peek(slot, &key)? };
        Ok(found.head().is_some_and(|head| head.summary.phase == Phase::Released))
    }

    fn fail(&self, call: &mut Call<'_>, fault: Fault) -> Result<Ruling, Halt> {
        let passes = fault == Fault::Full && self.settings.when_full == WhenFull::Pass;
        if passes || self.reader.is_passive() {
            call.count(if passes { self.counts.unseen } else { self.counts.conflicts }, 1);
            return Ok(Ruling::Pass);
        }
        Err(self.counts.reason(fault).drop())
    }

    fn store(
        &self,
        call: &mut Call<'_>,
        local: &mut PipeMemory<R::Memory>,
        found: &Found,
        (old, new): (&Connection<Origin>, &Connection<Origin>),
        datagram: &Datagram,
    ) -> Halt {
        let is_v4 = datagram.tuple.source.ipv4().is_some();
        let tuple =
            old.record.state.0.or(new.record.state.0).map_or(datagram.tuple, |(tuple, _)| tuple);
        let change = Change {
            guard: None,
            old,
            new,
            has_restarted: false,
            needed_from: [0; 2],
            ttl_s: if is_v4 { LIFETIME_V4_S } else { LIFETIME_V6_S },
            quota: self.quota(call, &tuple, false),
        };
        Memo::change(call, |memo| memo.stores_fragment = true);
        let line = local.cache.find(&found.key);
        found.commit(call, &mut local.cache.view(line), &change).0
    }

    /// The ports hold the identification, and for IPv4 the protocol.
    fn datagram_key(&self, call: &Call<'_>, Datagram { tuple, ident }: &Datagram) -> Key {
        let high = if tuple.protocol == ipv6::FRAGMENT {
            (ident >> 16) as u16
        } else {
            tuple.protocol.into()
        };
        let source = Endpoint { port: high, ..tuple.source };
        let destination = Endpoint { port: *ident as u16, ..tuple.destination };
        self.kind.key(call.tenant(), ipv6::FRAGMENT, source, destination)
    }
}

/// Adds the bytes of a fragment. The outer error names bytes that must be loaded.
fn add(
    datagram: &mut Connection<Origin>,
    view: &mut super::cache::View<'_>,
    frame: &[u8],
    Fragment { parsed, piece, .. }: &Fragment,
) -> Result<Result<(), Fault>, core::ops::Range<u64>> {
    let bytes = frame.get(parsed.transport_at.into()..parsed.end.into()).unwrap_or_default();
    let data =
        Placed { direction: STREAM, start: u64::from(piece.from) * UNIT_BYTES as u64, bytes };
    let half = &mut datagram.record.halves[STREAM as usize];
    let end = half.end.or(piece.is_last.then_some(data.range().end));
    let has_other_end = end.is_some_and(|end| {
        end < half.high().max(data.range().end) || (piece.is_last && end != data.range().end)
    });
    if has_other_end || data.difference(half, view)?.is_some() {
        return Ok(Err(Fault::Conflict));
    }
    data.write(half, view);
    half.end = end;
    Ok(half.add(data.range()).map(drop).map_err(|_| Fault::Full))
}
