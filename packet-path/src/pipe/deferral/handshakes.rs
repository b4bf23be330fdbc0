//! Gives a young connection to the kernel path, which then notes its steps for the pipe.
//!
//! The SYN decides for the initiator's segments, and its answer for those of the responder. That
//! holds only if the chain has read nothing but young entries, which no later step changes at once.

use super::records::{Record, Records, State};
use crate::frame::Frame;
use crate::functions::connection_tag::{ConnectionId, Sender, TaggedEntry};
use crate::kernel_path::{Reads, Sent};
use crate::nf::Packet;
use crate::pipe::fragments::Work;
use crate::pipe::{Output, Pipe, Stages};
use crate::router::Hop;
use crate::state_access::StateAccess;
use crate::tail::TailSize;
use arrayvec::ArrayVec;
use nearstate_store::table::spot::SPOTS_MAX;
use nearstate_store::{Entry, Key, ShardId, SlotId, Time};

/// A young entry that the SYN of its opener, or an answer to it, has read.
#[derive(Clone, Copy, Debug)]
pub(super) struct YoungRead {
    key: Key,
    stamp: u64,
    keeps_alive: bool,
    sender: Sender,
    /// The key, the slot and the connection of its record.
    first_key: Key,
    slot: SlotId,
    id: ConnectionId,
}

/// The young entries of one pass.
pub(super) type YoungReads = ArrayVec<YoungRead, SPOTS_MAX>;

/// Where the packet of the last pass is.
#[derive(Clone, Copy)]
pub(in crate::pipe) enum Leaving<'a> {
    Lane(usize, &'a Frame),
    Parked(u32),
}

impl YoungRead {
    pub(super) fn of(
        packet: &Packet<'_>,
        sender: Sender,
        tagged: &TaggedEntry,
        entry: &Entry,
    ) -> Self {
        Self {
            key: tagged.key,
            stamp: entry.stamp(),
            keeps_alive: packet.keeps_alive(&tagged.key),
            sender,
            first_key: tagged.first_key(),
            slot: entry.slot,
            id: tagged.tag.id,
        }
    }

    /// Whether a record will take the notes of a new line.
    fn has_record(&self, now: Time, records: &mut Records) -> bool {
        records.note(now, Record::new(self.first_key, self.slot, self.id))
            && records.find(&self.first_key, self.id).is_some_and(|record| {
                record.state == State::Queued && record.lines[self.sender as usize].is_none()
            })
    }
}

/// Returns the places of entries in this node's table, if they have one slot.
fn spots_of(young: &YoungReads, access: &impl StateAccess) -> Option<Reads> {
    let slot = young.first()?.slot;
    let spot = |it: &YoungRead| access.spot(&it.key, it.stamp).filter(|_| it.slot == slot);
    Some(Reads {
        shard: ShardId(access.shard(slot).0 as u16),
        spots: young.iter().map(spot).collect::<Option<_>>()?,
        alive: young.iter().rfold(0, |bits, it| bits << 1 | u8::from(it.keeps_alive)),
    })
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Writes the young line of a packet that may leave, if its pass allows one.
    #[inline(always)]
    pub(in crate::pipe) fn offer_young(&mut self, now: Time, at: Leaving<'_>, out: &impl Output) {
        if !self.deferral.young.is_empty() {
            self.add_young_line(now, at, out);
        }
    }

    #[inline(never)]
    fn add_young_line(&mut self, now: Time, at: Leaving<'_>, out: &impl Output) -> Option<()> {
        let Self { access, deferral, kernel, lanes, parking, tenants, .. } = self;
        let kernel = kernel.as_mut()?;
        let (frame, arrives_as, translated) = match at {
            Leaving::Lane(at, frame) => {
                (frame, &lanes.lanes[at].parsed.tuple, &lanes.lanes[at].translated)
            }
            Leaving::Parked(place) => {
                let arrived =
                    Some(&parking.get(place).arrived).filter(|it| it.work == Work::Packet)?;
                (&arrived.frame, &arrived.parsed.tuple, &self.translated)
            }
        };
        let leaves_as = translated.as_ref().unwrap_or(arrives_as);
        let tenant = tenants.of(frame);
        let is_hairpin = tenant.chain.turns_round(frame.side, leaves_as)
            || tenant.is_hairpin(frame.side, arrives_as);
        if frame.is_own || is_hairpin || deferral.young.len() != usize::from(deferral.reads) {
            return None;
        }
        let reads = spots_of(&deferral.young, access)?;
        if !deferral.young.iter().all(|it| it.has_record(now, &mut deferral.records)) {
            return None;
        }
        let sent = Sent { tenant: tenants.id_of(frame), frame, tail: TailSize::NONE, reads };
        let line = kernel.add_young(now, sent, leaves_as, |passage| match out.router() {
            Some(router) => router.hop_towards(passage),
            None => Some(Hop::without_router(passage)),
        })?;
        deferral.last_handshake = Some(now);
        for YoungRead { first_key, id, sender, .. } in &deferral.young {
            deferral.records.find(first_key, *id)?.lines[*sender as usize] = Some(line);
        }
        Some(())
    }
}
