//! Fragments at any node: records what is known of a datagram that comes in fragments.
//!
//! Only the first fragment contains ports. It passes the chain like any packet. Before it leaves,
//! its node writes a *record* of the datagram: the translated addresses, and which bytes have come.
//! Later fragments at any node read the record, add their bytes to it, and leave with the same
//! translation. No node keeps or reassembles the data; the receiver does that.
//!
//! **Invariant:** Forwarded fragments can be reassembled in one way only. Test:
//! `forwarded_fragments_can_be_reassembled_in_one_way_only`.
//!
//! If the bytes of a fragment came before, with the same bounds, it is a repetition and passes. A
//! fragment is invalid if it overlaps others in any other way, exceeds the end, or contradicts the
//! known end. Then the node drops it and all later fragments of the datagram (RFC 5722; Linux does
//! the same for IPv4).
//!
//! To distinguish these cases, a record contains the end of the first fragment and the length of
//! the first other fragment, the *step*. Fragments at multiples of the step, counted from the end
//! of the first fragment, are bits of a mask. So a record knows each fragment of a datagram that
//! its sender cut evenly, also after a first fragment of any length. Other fragments are ranges. If
//! there are too many, adjacent ranges are merged. A fragment inside a merged range may be a
//! repetition or a forgery, so the node drops it; the rest of the datagram still passes.
//!
//! **The number of records is limited** (RFC 4787 REQ-14a). Each record has a place in one of its
//! slot's lists. These are entries too, with [`LISTED_MAX`] places each. A new datagram takes a
//! free place, or that of a complete datagram, and the record of that one is deleted. If there is
//! none, the node drops the first fragment as [`DropReason::FragmentsFull`]. So once a first
//! fragment has passed, its record stays.
//!
//! **Identifications.** Two hosts behind one address may use the same identification for the same
//! destination at the same time, and the receiver would mix their datagrams (RFC 3022 section 6.3).
//! So when the NAT translates the source, it also translates the identification, by a mask that
//! depends on the addresses. Identifications of one sender stay different, and those of two senders
//! collide only by chance.
//!
//! The name of a datagram is a keyed hash of its addresses and its identification. A host that
//! could produce two datagrams with one name could as well send packets with the other host's
//! address.
//!
//! ```text
//! record
//! byte  0      4              8             24     25        26     28          30
//!       ident  ports of the   as what it    flags  protocol  first  end, bytes  step
//!       4      first, 2 + 2   leaves, 16    1      1         2      2           2
//!       32              40
//!       mask of pieces  up to 6 ranges of units, 2 + 2 each
//! ```
//!
//! All numbers are little-endian. Over IPv4, "as what" contains source and destination. Over IPv6,
//! it contains the one address that changed, if any. It contains the destination if the new source
//! follows from the fragment: by the prefix over IPv4, or as the old destination of a hairpin. This
//! module is pure, like a network function; the pipe calls it.

mod lists;
#[cfg(test)]
mod tests;

pub use lists::{
    DATAGRAMS_MAX, LIST_S, LISTED_MAX, LISTS, List, Reuse, SECOND_LISTS, list_key, second_list_key,
};

use crate::nf::state_key::{self, KeyKind};
use crate::packet::fragment::{Datagram, Piece, UNIT_BYTES};
use crate::packet::nat64_prefix::Nat64Prefix;
use crate::siphash::{HashKey, siphash};
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::key::VALUE_BYTES;
use nearstate_store::{Address, Endpoint, Entry, Key, TenantId, Value};

/// Lifetime of the record of an IPv4 datagram in seconds, counted from its last fragment. It is the
/// time of RFC 791, and no longer, because 16-bit identifications repeat soon.
pub const RECORD_V4_S: u32 = 15;
/// Lifetime of the record of an IPv6 datagram in seconds (RFC 8200 section 4.5).
pub const RECORD_V6_S: u32 = 60;
/// The number of fragments in a mask.
const REGULAR_MAX: u16 = u64::BITS as u16;
/// The number of ranges for fragments outside of the mask.
const RANGES_MAX: usize = 6;

/// Creates the names of datagrams. All nodes of a cluster create the same names.
#[derive(Clone, Copy, Debug)]
pub struct FragmentNames {
    key: HashKey,
}

/// The name of a datagram, and its mask for identifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatagramName {
    /// The hash of everything that distinguishes the datagram from others.
    pub name: u64,
    /// The mask for the identification. It applies if the source is translated.
    pub mask: u32,
}

impl FragmentNames {
    /// Creates names for a cluster with this steering seed.
    #[must_use]
    pub const fn new(seed: u32) -> Self {
        Self { key: HashKey(seed as u64, 0x6672_6167_6d65_6e74) }
    }

    /// Returns the name of a datagram that came in on this side.
    #[must_use]
    pub fn name(&self, tenant: TenantId, side: Side, datagram: &Datagram) -> DatagramName {
        let mut bytes = [0; 48];
        bytes[..2].copy_from_slice(&tenant.0.to_le_bytes());
        bytes[2] = (side == Side::Outside).into();
        bytes[3] = datagram.tuple.protocol;
        bytes[8..24].copy_from_slice(&datagram.tuple.source.address.octets());
        bytes[24..40].copy_from_slice(&datagram.tuple.destination.address.octets());
        let ends = siphash(self.key, &bytes[..40]);
        bytes[40..44].copy_from_slice(&datagram.ident.to_le_bytes());
        DatagramName { name: siphash(self.key, &bytes), mask: (ends >> 32) as u32 }
    }
}

/// Returns the key of the record of the datagram with this name.
#[must_use]
pub fn record_key(tenant: TenantId, name: u64) -> Key {
    state_key::fragment(tenant, name)
}

/// Returns the lifetime of such a datagram's record in seconds.
#[must_use]
pub const fn record_s(datagram: &Datagram) -> u32 {
    if datagram.tuple.source.ipv4().is_some() { RECORD_V4_S } else { RECORD_V6_S }
}

/// How the fragments of a datagram leave. The tuple contains ports only for the first fragment;
/// otherwise they are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Departs {
    /// The translated tuple.
    pub tuple: FlowTuple,
    /// Whether the fragments leave on the side that they came in on (hairpinning).
    pub is_turned: bool,
}

/// The data that a first fragment adds to its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opening {
    /// The ports with which it came in.
    pub ports: (u16, u16),
    /// How it leaves.
    pub departs: Departs,
}

/// The decision on a fragment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The fragment leaves like this.
    Leave(Departs),
    /// The caller must write the record first. If `joins` is set, the fragment is then part of it
    /// and leaves like this.
    Put {
        /// The new value of the record.
        value: Value,
        /// How the fragment leaves, or `None` if the new record drops it.
        joins: Option<Departs>,
    },
    /// The node does not know the first fragment yet, so this one has to wait.
    Early,
    /// The fragment is dropped.
    Drop(DropReason),
}

const BAD: u8 = 1;
const TURNED: u8 = 2;
const SOURCE: u8 = 4;
const DESTINATION: u8 = 8;
const V6: u8 = 16;
/// The new source is the old destination, as in the hairpins of a service.
const SOURCE_WAS_DESTINATION: u8 = 32;

/// Set in the first word of a merged range.
const MERGED: u16 = 0x8000;

/// A range of units: includes `from`, excludes `to`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Range {
    from: u16,
    to: u16,
    is_merged: bool,
}

impl Range {
    const fn is_empty(&self) -> bool {
        self.to == 0
    }
}

/// The record of a datagram. See the module's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    ident: u32,
    ports: (u16, u16),
    to: [u8; 16],
    flags: u8,
    protocol: u8,
    /// The length of the first fragment in units.
    first: u16,
    /// The length of the datagram in bytes, or 0 if it is not known.
    end: u16,
    /// The length of a fragment of the mask in units, or 0 if it is not known.
    step: u16,
    /// The fragments of the mask that have come.
    mask: u64,
    ranges: [Range; RANGES_MAX],
}

/// How a fragment relates to those that have come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fit {
    /// The fragment has come before.
    Known,
    /// The fragment is new. Contains the record with the fragment.
    New(Record),
    /// The bytes have come before, but the record no longer knows the bounds of their fragments.
    Inside,
    /// The fragment contradicts the others.
    Overlap,
    /// The record has no room for the fragment.
    Scattered,
}

impl Record {
    /// Creates the record of a datagram of which only the first fragment has come. Returns `None`
    /// if later fragments could not have the same translation.
    fn open(datagram: &Datagram, piece: &Piece, opening: &Opening) -> Option<Self> {
        let Departs { tuple, is_turned } = opening.departs;
        let FlowTuple { source, destination, .. } = datagram.tuple;
        let mut to = [0; 16];
        let mut flags = if is_turned { TURNED } else { 0 };
        match (tuple.source.ipv4(), tuple.destination.ipv4()) {
            (Some(from), Some(destination)) => {
                to[..4].copy_from_slice(&from.octets());
                to[4..8].copy_from_slice(&destination.octets());
            }
            (None, None) => {
                flags |= V6;
                // The prefix determines the new source of an IPv4 packet.
                if source.ipv4().is_none() && source.address != tuple.source.address {
                    flags |= SOURCE;
                    to = tuple.source.address.octets();
                }
                if destination.address != tuple.destination.address {
                    flags |= DESTINATION;
                    to = tuple.destination.address.octets();
                }
                if flags & SOURCE != 0 && flags & DESTINATION != 0 {
                    if tuple.source.address != destination.address {
                        return None;
                    }
                    flags ^= SOURCE | SOURCE_WAS_DESTINATION;
                }
            }
            _ => return None,
        }
        Some(Self {
            ident: datagram.ident,
            ports: opening.ports,
            to,
            flags,
            protocol: tuple.protocol,
            first: piece.to(),
            end: 0,
            step: 0,
            mask: 0,
            ranges: [Range::default(); RANGES_MAX],
        })
    }

    /// Encodes this record as the value of an entry.
    #[must_use]
    pub fn encode(&self) -> Value {
        let mut bytes = [0; VALUE_BYTES];
        bytes[..4].copy_from_slice(&self.ident.to_le_bytes());
        bytes[4..6].copy_from_slice(&self.ports.0.to_le_bytes());
        bytes[6..8].copy_from_slice(&self.ports.1.to_le_bytes());
        bytes[8..24].copy_from_slice(&self.to);
        (bytes[24], bytes[25]) = (self.flags, self.protocol);
        bytes[26..28].copy_from_slice(&self.first.to_le_bytes());
        bytes[28..30].copy_from_slice(&self.end.to_le_bytes());
        bytes[30..32].copy_from_slice(&self.step.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.mask.to_le_bytes());
        for (chunk, range) in bytes[40..].as_chunks_mut::<4>().0.iter_mut().zip(&self.ranges) {
            let from = range.from | if range.is_merged { MERGED } else { 0 };
            chunk[..2].copy_from_slice(&from.to_le_bytes());
            chunk[2..].copy_from_slice(&range.to.to_le_bytes());
        }
        Value::from_bytes(&bytes)
    }

    /// Decodes a value of [`Record::encode`].
    #[must_use]
    pub fn decode(value: &Value) -> Self {
        let bytes = value.to_bytes();
        let word = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        let mut to = [0; 16];
        to.copy_from_slice(&bytes[8..24]);
        let ranges = core::array::from_fn(|number| {
            let from = word(40 + number * 4);
            let to = word(42 + number * 4);
            Range { from: from & !MERGED, to, is_merged: from & MERGED != 0 }
        });
        Self {
            ident: value.0[0] as u32,
            ports: (word(4), word(6)),
            to,
            flags: bytes[24],
            protocol: bytes[25],
            first: word(26),
            end: word(28),
            step: word(30),
            mask: value.0[4],
            ranges,
        }
    }

    const fn is_bad(&self) -> bool {
        self.flags & BAD != 0
    }

    const fn with_bad(mut self) -> Self {
        self.flags |= BAD;
        self
    }

    /// Returns how a fragment with these addresses leaves. The prefix represents IPv4 hosts to IPv6
    /// hosts.
    fn departs(&self, came: &FlowTuple, prefix: Option<&Nat64Prefix>) -> Departs {
        let mut tuple = *came;
        if self.flags & V6 == 0 {
            if came.source.ipv4().is_none() {
                tuple.protocol = self.protocol;
            }
            let [a, b, c, d, e, f, g, h, ..] = self.to;
            tuple.source = Endpoint::v4([a, b, c, d], came.source.port);
            tuple.destination = Endpoint::v4([e, f, g, h], came.destination.port);
            return Departs { tuple, is_turned: self.flags & TURNED != 0 };
        }
        if let (Some(from), Some(prefix)) = (came.source.ipv4(), prefix) {
            tuple.source.address = prefix.embed(from);
        }
        if self.flags & SOURCE_WAS_DESTINATION != 0 {
            tuple.source.address = came.destination.address;
        }
        if self.flags & SOURCE != 0 {
            tuple.source.address = Address::from_octets(self.to);
        } else if self.flags & DESTINATION != 0 {
            tuple.destination.address = Address::from_octets(self.to);
        }
        Departs { tuple, is_turned: self.flags & TURNED != 0 }
    }

    /// Returns the length of the datagram in units, if it is known.
    const fn end_units(&self) -> Option<u16> {
        if self.end == 0 { None } else { Some(self.end.div_ceil(UNIT_BYTES as u16)) }
    }

    /// Returns the range of a bit in the mask.
    fn regular(&self, bit: u16) -> Range {
        let from = self.first.saturating_add(bit.saturating_mul(self.step));
        let to = from.saturating_add(self.step);
        // The last fragment may be shorter.
        let to = self.end_units().map_or(to, |end| end.min(to));
        Range { from, to, is_merged: false }
    }

    /// Returns the bit of a fragment in the mask. Returns `None` if the fragment is not at a
    /// multiple of the step after the first one, or if the step is not known.
    fn regular_bit(&self, piece: &Piece) -> Option<u16> {
        let behind = piece.from.checked_sub(self.first)?;
        let bit = behind.checked_div(self.step)?;
        let units = piece.to() - piece.from;
        let is_regular = behind.is_multiple_of(self.step)
            && bit < REGULAR_MAX
            && (units == self.step || (piece.is_last && units < self.step));
        is_regular.then_some(bit)
    }

    /// Returns all fragments that have come: the first one, those of the mask, then the ranges.
    fn pieces(&self) -> impl Iterator<Item = Range> + '_ {
        let first = Range { from: 0, to: self.first, is_merged: false };
        let bits = (0..REGULAR_MAX).filter(|bit| self.mask >> bit & 1 == 1);
        let regular = core::iter::once(first).chain(bits.map(|bit| self.regular(bit)));
        regular.chain(self.ranges.iter().filter(|range| !range.is_empty()).copied())
    }

    /// Whether all bytes have come.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let Some(end) = self.end_units() else { return false };
        // Fragments do not overlap, so the sum of their lengths is enough.
        self.pieces().map(|piece| u32::from(piece.to.saturating_sub(piece.from))).sum::<u32>()
            >= u32::from(end)
    }

    fn fit(&self, piece: &Piece) -> Fit {
        let from = piece.from;
        let to = piece.to();
        // Only the last fragment reaches the end, and none exceeds it.
        let contradicts = match (self.end, piece.is_last) {
            (0, false) => false,
            // Every fragment so far announced that more follow, so this one must end after them.
            (0, true) => self.pieces().any(|other| other.to >= to),
            (end, true) => end != piece.end_bytes(),
            (end, false) => piece.end_bytes() >= end,
        };
        if contradicts {
            return Fit::Overlap;
        }
        if let Some(other) = self.pieces().find(|other| from < other.to && other.from < to) {
            let is_inside = other.from <= from && to <= other.to;
            let is_same = other.from == from && other.to == to && !other.is_merged;
            return match (is_same, is_inside && other.is_merged) {
                (true, _) => Fit::Known,
                (false, true) => Fit::Inside,
                (false, false) => Fit::Overlap,
            };
        }
        let mut with = *self;
        if piece.is_last {
            with.end = piece.end_bytes();
        } else if with.step == 0 {
            // Senders cut all fragments but the last to the same length. The first one may still be
            // shorter.
            with.step = to - from;
        }
        match with.regular_bit(piece) {
            Some(bit) => with.mask |= 1 << bit,
            None => {
                if !with.add_range(Range { from, to, is_merged: false }) {
                    return Fit::Scattered;
                }
            }
        }
        Fit::New(with)
    }

    /// Adds a range that overlaps no other. If there is no place, merges adjacent ranges. Returns
    /// `false` if that is not possible either.
    fn add_range(&mut self, new: Range) -> bool {
        if let Some(place) = self.ranges.iter_mut().find(|range| range.is_empty()) {
            *place = new;
            return true;
        }
        for range in &mut self.ranges {
            if range.to == new.from || new.to == range.from {
                let from = range.from.min(new.from);
                let to = range.to.max(new.to);
                *range = Range { from, to, is_merged: true };
                return true;
            }
        }
        for (a, b) in (0..RANGES_MAX).flat_map(|a| (0..RANGES_MAX).map(move |b| (a, b))) {
            if a != b && self.ranges[a].to == self.ranges[b].from {
                self.ranges[a] =
                    Range { from: self.ranges[a].from, to: self.ranges[b].to, is_merged: true };
                self.ranges[b] = new;
                return true;
            }
        }
        false
    }

    /// Describes the record to operators in one sentence.
    #[must_use]
    pub fn words(&self) -> String {
        let (count, units) = self.pieces().fold((0, 0), |(count, units), piece| {
            (count + 1, units + u32::from(piece.to.saturating_sub(piece.from)))
        });
        let state = if self.is_bad() {
            "bad: fragments of it overlap"
        } else if self.is_complete() {
            "complete"
        } else {
            "not complete"
        };
        let end = if self.end == 0 { "?".to_owned() } else { self.end.to_string() };
        let unspecified = Endpoint::default();
        let tuple =
            FlowTuple { protocol: self.protocol, source: unspecified, destination: unspecified };
        let leaves = self.departs(&tuple, None);
        let address = |end: Endpoint| end.ip();
        let source = leaves.tuple.source;
        let destination = leaves.tuple.destination;
        let as_what = if self.flags & V6 == 0 {
            format!("from {} to {}", address(source), address(destination))
        } else if self.flags & SOURCE != 0 {
            format!("from {}", address(source))
        } else if self.flags & DESTINATION != 0 {
            format!("to {}", address(destination))
        } else {
            "untranslated".to_owned()
        };
        let turned = if leaves.is_turned { ", back inside" } else { "" };
        format!(
            "datagram {} leaves {as_what}{turned}; {count} fragments, {} of {end} bytes; {state}",
            self.ident,
            units as usize * UNIT_BYTES,
        )
    }
}

/// A fragment and its context, for [`decide`].
#[derive(Clone, Copy, Debug)]
pub struct Joining<'a> {
    /// The fragment's datagram.
    pub datagram: &'a Datagram,
    /// The fragment's range of bytes.
    pub piece: &'a Piece,
    /// The data for a new record, if this is the first fragment.
    pub opening: Option<&'a Opening>,
    /// How the fragment leaves, if the record contains it already: its transaction is committed.
    pub joined: Option<&'a Departs>,
    /// The prefix that represents IPv4 hosts to IPv6 hosts.
    pub prefix: Option<&'a Nat64Prefix>,
}

/// Decides on a fragment. `entry` is the one at [`record_key`]. After the requested change is
/// committed, the same fragment with `joined` requests nothing more. A new record also needs a
/// place in a [`List`].
#[must_use]
pub fn decide(fragment: &Joining<'_>, entry: Option<&Entry>) -> Decision {
    let record = entry.map(|entry| Record::decode(&entry.value));
    if record.is_some_and(|record| record.is_bad()) {
        return Decision::Drop(DropReason::FragmentOverlap);
    }
    if let Some(departs) = fragment.joined {
        // Later changes of the record do not matter for this fragment.
        return Decision::Leave(*departs);
    }
    match fragment.opening {
        Some(opening) => decide_first(fragment, opening, record.as_ref()),
        None => decide_later(fragment, record.as_ref()),
    }
}

fn decide_first(fragment: &Joining<'_>, opening: &Opening, record: Option<&Record>) -> Decision {
    let Joining { datagram, piece, .. } = *fragment;
    let Some(fresh) = Record::open(datagram, piece, opening) else {
        return Decision::Drop(DropReason::FragmentTranslation);
    };
    let begin = Decision::Put { value: fresh.encode(), joins: Some(opening.departs) };
    // A complete datagram is over, so this is the first fragment of the next one with this name.
    let Some(record) = record.filter(|record| !record.is_complete()) else { return begin };
    if record.ports != opening.ports || record.fit(piece) != Fit::Known {
        // The fragment contains another header than the one that has passed.
        return Decision::Put { value: record.with_bad().encode(), joins: None };
    }
    if (record.flags, record.to) == (fresh.flags, fresh.to) {
        Decision::Leave(opening.departs)
    } else {
        // The flow's translation has changed since the first time.
        begin
    }
}

fn decide_later(fragment: &Joining<'_>, record: Option<&Record>) -> Decision {
    let Some(record) = record else { return Decision::Early };
    let departs = record.departs(&fragment.datagram.tuple, fragment.prefix);
    match record.fit(fragment.piece) {
        Fit::Known => Decision::Leave(departs),
        // The fragment belongs to the next datagram with this name.
        _ if record.is_complete() => Decision::Early,
        Fit::New(with) => Decision::Put { value: with.encode(), joins: Some(departs) },
        Fit::Overlap => Decision::Put { value: record.with_bad().encode(), joins: None },
        Fit::Inside => Decision::Drop(DropReason::FragmentRepeated),
        Fit::Scattered => Decision::Drop(DropReason::FragmentScattered),
    }
}

/// Describes an entry about datagrams in fragments, or its absence, to operators.
pub(crate) fn describe(key: &Key, value: Option<&Value>) -> String {
    match value {
        None => "no incomplete datagram".to_owned(),
        Some(value) if KeyKind::of(key) == Some(KeyKind::Fragment) => Record::decode(value).words(),
        Some(value) => format!("{} datagrams in fragments", List::decode(value).len()),
    }
}
