//! Lets a TCP connection wait for one commit: that of its SYN. The pipe defers its other steps.
//!
//! 1. The SYN's entries get a tag ([`crate::functions::connection_tag`]), and are *young*: they
//!    count as established, and have the long lifetime. This pipe is their *opener*.
//! 2. Functions see a tagged entry with the steps that the pipe knows, and with that of the packet.
//!    So they request no change. The pipe notes the step in a record, and the packet leaves.
//!    With a kernel path, its program does that for most segments (`handshakes`).
//! 3. A little later the pipe *settles* the record: one transaction, for which no packet waits,
//!    stores all its steps. An opener that has seen no acknowledgement gives the short lifetime.
//!
//! **Invariant:** An open connection never gets the short lifetime (P1). Only the opener defers the
//! end of a handshake, and only until it acts on its absence. Other deferred steps are FINs, and
//! each new SYN commits a new tag. So a lost record only makes a lifetime longer. Test:
//! `no_order_of_nodes_pauses_and_kills_shortens_an_open_connection`.

mod handshakes;
mod records;
mod settling;
#[cfg(test)]
mod tests;

pub(super) use handshakes::Leaving;

use crate::chain::Chain;
use crate::counters::{Counters, ExtraEvent};
use crate::functions::connection_tag::{
    ConnectionId, Layout, Lifetimes, Sender, Steps, Tag, TagPhase, TaggedEntry, sequence_number,
};
use crate::kernel_path::Memory;
use crate::nf::timeouts::Timeouts;
use crate::nf::{Changes, Packet};
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::pipe::port_dice::PortDice;
use crate::pipe::{Pipe, PipeSettings, Stages, SteeredChain};
use crate::state_access::StateAccess;
use arrayvec::ArrayVec;
use handshakes::{YoungRead, YoungReads};
use nearstate_store::mutant::AnyMutant;
use nearstate_store::{Condition, Entry, Key, SlotId, Time, Version, Write};
use records::{Record, Records, Role};
use std::sync::Arc;

/// Records of a pipe for each of its parking places. A connection needs one for each function.
const RECORDS_PER_PLACE: usize = 8;
/// Most tagged entries of one pass: those of firewall, balancer, source NAT and a client inside.
const ENTRIES_MAX: usize = 4;

/// The deferred steps of a pipe.
#[derive(Debug)]
pub(super) struct Deferral {
    records: Records,
    /// The entries to which the packet of the current pass adds something.
    touched: ArrayVec<Touched, ENTRIES_MAX>,
    /// The young entries of the current pass, and the number of all that its decision depends on.
    young: YoungReads,
    reads: u8,
    nonces: PortDice,
    pub(super) kernel: Option<Arc<Memory>>,
    /// When this pipe, with a kernel path, has last worked for a SYN or its answer.
    pub(super) last_handshake: Option<Time>,
}

/// An entry with the tag that it must get if the packet leaves.
#[derive(Clone, Copy, Debug)]
struct Touched {
    entry: TaggedEntry,
    first_key: Key,
    version: Version,
    slot: SlotId,
    may_wait: bool,
}

/// The deferred steps during one pass of a packet.
pub(super) struct DeferralPass<'a> {
    deferral: &'a mut Deferral,
    chain: Option<&'a SteeredChain>,
    counters: &'a Counters,
    reads: u8,
}

impl Deferral {
    pub(super) fn new(settings: &PipeSettings) -> Self {
        Self {
            records: Records::new(settings.parked_max * RECORDS_PER_PLACE),
            touched: ArrayVec::new(),
            young: YoungReads::new(),
            reads: 0,
            kernel: None,
            last_handshake: None,
            nonces: PortDice::new(!settings.seed, settings.client),
        }
    }

    /// Returns when the pipe must next settle records.
    #[inline]
    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.records.next_deadline()
    }

    #[inline(always)]
    pub(super) fn begin<'a>(
        &'a mut self,
        chain: Option<&'a SteeredChain>,
        counters: &'a Counters,
    ) -> DeferralPass<'a> {
        self.touched.clear();
        self.young.clear();
        DeferralPass { deferral: self, chain, counters, reads: 0 }
    }

    #[inline(never)]
    fn show(
        &mut self,
        chain: Option<&SteeredChain>,
        packet: &Packet<'_>,
        key: &Key,
        entry: &mut Entry,
        is_used: bool,
    ) {
        let Transport::Tcp { flags } = packet.parsed.transport else { return };
        let Some(mut tagged) = TaggedEntry::of(key, &entry.value) else { return };
        let segment = Segment::of(flags);
        let sender = tagged.sender(packet, chain.and_then(Stages::prefix));
        let is_other_syn = segment == Segment::Syn && tagged.tag.is_other_syn(packet);
        let first_key = tagged.first_key();
        let mut role = Role::Other;
        if let Some(record) = self.records.find(&first_key, tagged.tag.id) {
            // A function may write the phase that it sees for such a packet.
            let needs_truth = is_other_syn || segment == Segment::Reset || sender.is_none();
            tagged.tag = if needs_truth {
                record.end_lines(self.kernel.as_deref());
                record.conclude(tagged.tag)
            } else {
                record.follow_lines(self.kernel.as_deref());
                tagged.tag.with(record.steps)
            };
            role = record.role;
        }
        let known = tagged.tag;
        let sender = sender.filter(|_| is_used);
        if let (Segment::Syn, Some(sender @ Sender::Initiator), Role::Opener)
        | (Segment::SynAck, Some(sender @ Sender::Responder), _) = (segment, sender, role)
            && self.kernel.is_some()
            && known.is_young
            && chain.is_some_and(|it| it.chain().defers_steps())
        {
            // With more entries than a line has room for, the number of reads differs.
            let _ = self.young.try_push(YoungRead::of(packet, sender, &tagged, entry));
        }
        tagged.tag = known.with(sender.map_or(Steps::NONE, |sender| steps_of(sender, segment)));
        tagged.layout.set(&mut entry.value, tagged.tag);
        // A client may begin its next connection with the same sequence number.
        let follows_fin = segment == Segment::Syn && known.steps.has(Steps::INITIATOR_FIN);
        let renewal = sender
            .filter(|_| is_other_syn || follows_fin)
            .and_then(|it| renewed(known, it, packet));
        tagged.tag = renewal.unwrap_or(tagged.tag);
        if tagged.tag == known || self.touched.iter().any(|it| it.first_key == first_key) {
            return;
        }
        let is_acknowledged = |tag: Tag| tag.steps.has(Steps::ACKNOWLEDGED);
        let is_opener = role == Role::Opener || AnyMutant::AnyPipeDefersHandshake.is_present();
        let may_wait = renewal.is_none()
            && (is_acknowledged(known) == is_acknowledged(tagged.tag)
                || known.is_young && is_opener);
        let Entry { version, slot, .. } = *entry;
        let pushed =
            self.touched.try_push(Touched { entry: tagged, first_key, version, slot, may_wait });
        debug_assert!(pushed.is_ok(), "a pass uses at most {ENTRIES_MAX} tagged entries");
    }

    #[inline(never)]
    fn defer_or_request(
        &mut self,
        chain: Option<&SteeredChain>,
        counters: &Counters,
        now: Time,
        changes: &mut Changes,
    ) {
        let chain = chain.map(SteeredChain::chain);
        let lifetimes = Lifetimes::from(chain.map_or(&Timeouts::default(), Chain::timeouts));
        let defers = chain.is_some_and(Chain::defers_steps);
        if defers && self.touched.iter().all(|it| it.may_wait) {
            if self.touched.iter().all(|it| self.records.note(now, Record::of(it))) {
                return counters.add_extra(ExtraEvent::DeferredSegments, 1);
            }
            counters.add_extra(ExtraEvent::DeferralsRefused, 1);
        }
        for Touched { entry, version, .. } in &self.touched {
            // The settings need a condition too. Entries without room follow in the next pass.
            if changes.conditions.remaining_capacity() > 1
                && changes.writes.remaining_capacity() >= TaggedEntry::WRITES_MAX
            {
                changes.conditions.push(Condition::Version(entry.key, *version));
                entry.put(defers, lifetimes, changes);
            }
        }
    }
}

impl DeferralPass<'_> {
    /// Gives a found entry the phase after this packet. `is_used` is false for a mere look at it.
    #[inline(always)]
    pub(super) fn show(
        &mut self,
        packet: &Packet<'_>,
        key: &Key,
        entry: &mut Entry,
        is_used: bool,
    ) {
        if Layout::may_have_tag(&entry.value) {
            self.deferral.show(self.chain, packet, key, entry, is_used);
        }
    }

    /// Counts a read that the packet's decision depends on.
    #[inline(always)]
    pub(super) const fn count_read(&mut self) {
        self.reads = self.reads.wrapping_add(1);
    }

    /// Says that a function must see the next packets of the flow too.
    #[inline(always)]
    pub(super) fn keep_from_kernel(&mut self) {
        self.deferral.young.clear();
    }

    /// Defers the steps of a packet that may leave. Returns `false` if it must first commit them.
    #[inline(always)]
    pub(super) fn lets_leave(&mut self, now: Time, changes: &mut Changes) -> bool {
        self.deferral.reads = self.reads;
        self.deferral.touched.is_empty() || {
            self.deferral.defer_or_request(self.chain, self.counters, now, changes);
            changes.is_empty()
        }
    }
}

fn steps_of(sender: Sender, segment: Segment) -> Steps {
    match segment {
        Segment::SynAck if AnyMutant::AnswerEstablishes.is_present() => Steps::ACKNOWLEDGED,
        _ => Steps::of(sender, segment),
    }
}

/// Returns the tag after a SYN with another sequence number. That SYN may be a stray one, or follow
/// FINs that other pipes have deferred. So the entry stays open, and those FINs no longer fit it.
fn renewed(old: Tag, sender: Sender, syn: &Packet<'_>) -> Option<Tag> {
    let steps = match (old.phase(), sender) {
        _ if AnyMutant::SynKeepsTag.is_present() => return None,
        _ if AnyMutant::SynRestartsOpenEntry.is_present() => Steps::NONE,
        (TagPhase::Opening, Sender::Initiator) => Steps::NONE,
        (TagPhase::Opening | TagPhase::Closed, Sender::Responder) => return None,
        _ => Steps::ACKNOWLEDGED,
    };
    let sequence = sequence_number(syn.frame, syn.parsed.transport_at);
    Some(Tag {
        id: ConnectionId { sequence, nonce: ConnectionId::UNDRAWN },
        steps,
        is_young: false,
    })
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Tags the entries that a parked SYN requests, and makes this pipe their opener.
    #[inline(never)]
    pub(super) fn tag_entries(&mut self, now: Time, place: u32) {
        let arrived = &self.parking.get(place).arrived;
        let chain = self.tenants.of(&arrived.frame).chain.steered().map(SteeredChain::chain);
        let Some(chain) = chain.filter(|chain| chain.defers_steps()) else { return };
        self.deferral.last_handshake = self.kernel.is_some().then_some(now);
        let Deferral { records, nonces, .. } = &mut self.deferral;
        let sequence = sequence_number(arrived.frame.as_slice(), arrived.parsed.transport_at);
        let id = ConnectionId::new(sequence, nonces.roll());
        let lifetimes = Lifetimes::from(chain.timeouts());
        let has_room = records.room() >= ENTRIES_MAX;
        self.counters.add_extra(ExtraEvent::DeferralsRefused, (!has_room).into());
        for write in &mut self.changes.writes {
            let Write::Put { key, value, ttl_s, .. } = write else { continue };
            let Some(layout) = Layout::of(key) else { continue };
            let steps = match layout.tag(value) {
                Some(tag) if tag.id.nonce == ConnectionId::UNDRAWN => tag.steps,
                None if layout.is_new(value) => Steps::NONE,
                _ => continue,
            };
            let tag = Tag { id, steps, is_young: has_room && steps == Steps::NONE };
            layout.set(value, tag);
            if !AnyMutant::YoungIsShortLived.is_present() {
                *ttl_s = layout.ttl_s(tag.phase(), lifetimes);
            }
            if tag.is_young && layout.is_first() {
                let record = Record::new(*key, arrived.slot, id);
                records.push(now, record.opened_by(self.parking.token_of(place)));
            }
        }
    }
}
