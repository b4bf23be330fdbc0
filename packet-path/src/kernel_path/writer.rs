//! One pipe's work on the flow map: it adds the lines of busy flows, and opens their gates.
//!
//! The pipe *offers* each packet of its fast path before it sends it. The offers are *settled* when
//! the port has sent their packets. Only then may the kernel take over, and only then has the
//! router chosen the next hop. Nothing here allocates or calls the system.

use super::epochs::Epochs;
use super::flow::{Flow, IpPacket};
use super::flow_map::{FlowMap, Found, Home, Place, WAYS};
use super::gate::{self, Fingerprint, Gate, Opening, Queueing};
use super::hops::{HopKey, Hops};
use super::line::{Change, Line, Reads, Unsupported};
use super::memory::Memory;
use super::twin;
use super::young_lines::YoungLine;
use crate::frame::{BURST_MAX, Frame, Mark};
use crate::packet::headers::{ethernet, ipv6, tcp};
use crate::router::neighbours::ChangedNeighbours;
use crate::router::{Hop, Neighbour, Passage, Router};
use crate::tail::TailSize;
use arrayvec::ArrayVec;
use core::sync::atomic::{AtomicU64, Ordering};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{ShardId, SlotId, TenantId, Time};
use std::sync::Arc;

/// Packets of a flow in the fast path from which it gets a line, unless it has had a young one.
const PACKETS_MIN: u16 = 8;
/// Bits of a candidate's word that count its packets. The others are a part of its tag.
const COUNT_BITS: u16 = 0xf;
const _: () = assert!(PACKETS_MIN <= COUNT_BITS);
/// Time for which the lines of a pipe count after its last sign of life.
#[doc(hidden)]
pub const DEADLINE_MS: u64 = 300;
/// Interval between these signs. Each takes a cache line from the program.
const RENEWAL_MS: u64 = 20;
/// The headers that a translation changes.
const HEADERS_BYTES: usize = ethernet::HEADER_BYTES + ipv6::HEADER_BYTES + tcp::HEADER_BYTES;

/// A packet of the fast path, before its translation.
#[derive(Debug)]
#[doc(hidden)]
pub struct Sent<'a> {
    pub(crate) tenant: TenantId,
    pub(crate) frame: &'a Frame,
    pub(crate) tail: TailSize,
    pub(crate) reads: Reads,
}

/// A decision that waits until its packet has left.
#[derive(Debug)]
struct Offer {
    tenant: TenantId,
    flow: Flow,
    side: Side,
    home: Home,
    change: Option<Change>,
    reads: Reads,
    /// The packet, if the pipe has left the flow's sequence number to the line.
    packet: Option<Fingerprint>,
}

/// The place of a next hop, and the epoch in which it holds.
#[derive(Clone, Copy, Debug)]
struct PlacedHop {
    hop: u16,
    epoch: u32,
}

/// See the module documentation.
#[derive(Debug)]
#[doc(hidden)]
pub struct FlowWriter {
    memory: Arc<Memory>,
    pipe: u8,
    epochs: Epochs,
    hops: Hops,
    offers: ArrayVec<Offer, BURST_MAX>,
    /// Counts the packets of flows without a line, by set.
    candidates: Box<[[u16; WAYS]]>,
    next_way: usize,
    packets_min: u16,
    /// By line.
    queues: Box<[Queueing]>,
    /// A copy of a packet's headers, which shows what the translation does.
    headers: Frame,
    renew_at: Time,
    /// The count of foreign frames at the last report of losses, and those that excuse no more.
    foreign_before: u64,
    foreign_settled: u64,
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl FlowWriter {
    /// Creates the writer of a pipe, and allocates all its memory.
    pub fn new(memory: Arc<Memory>, pipe: u8) -> Self {
        let lines = memory.shape.lines();
        Self {
            epochs: Epochs::new(memory.accounts(pipe).clone()),
            memory,
            pipe,
            hops: Hops::new(pipe),
            offers: ArrayVec::new(),
            candidates: vec![[0; WAYS]; lines / WAYS].into_boxed_slice(),
            next_way: 0,
            packets_min: PACKETS_MIN,
            queues: vec![Queueing::default(); lines].into_boxed_slice(),
            headers: Frame::new(),
            renew_at: Time(0),
            foreign_before: 0,
            foreign_settled: 0,
        }
    }

    /// Gives flows a line at their first packet in the fast path.
    pub(super) const fn eager(mut self) -> Self {
        self.packets_min = 1;
        self
    }

    /// Whether this node has a lease for its table of a shard. Other flows stay in the pipe.
    #[inline]
    pub(crate) fn has_lease(&self, now: Time, shard: ShardId) -> bool {
        self.memory.export(shard).is_some_and(|export| now < export.lease_end())
    }

    /// Notes a packet that is about to leave. `translate` rewrites its headers. Returns whether the
    /// flow's line has the sender's next sequence number from now on.
    pub(crate) fn offer(&mut self, sent: Sent<'_>, translate: impl FnOnce(&mut Frame)) -> bool {
        self.offer_change(sent, |headers, frame, flow| {
            let _ = headers.copy_from(&frame.as_slice()[..HEADERS_BYTES.min(frame.len.into())]);
            translate(headers);
            let translated = IpPacket::of(headers).ok_or(Unsupported)?.flow();
            Change::between(flow, &translated)
        })
    }

    /// Notes a packet that is about to go to the owner of its slot.
    pub(crate) fn offer_detour(&mut self, frame: &Frame, tail: TailSize, slot: SlotId) {
        if IpPacket::of(frame).is_some_and(|it| twin::has_usual_header(&it) && twin::is_plain(&it))
        {
            let reads = Reads { shard: ShardId(1), spots: ArrayVec::new(), alive: 0 };
            self.offer_change(Sent { tenant: Mark::CLUSTER, frame, tail, reads }, |_, _, _| {
                Ok(Some(Change::Detour(slot)))
            });
        }
    }

    /// Does [`Self::offer`]. `find_change` gets a spare frame, the packet and its flow.
    #[inline]
    fn offer_change(
        &mut self,
        sent: Sent<'_>,
        find_change: impl FnOnce(&mut Frame, &Frame, &Flow) -> Result<Option<Change>, Unsupported>,
    ) -> bool {
        // Without the program, the sequence numbers in the lines stand still.
        if self.memory.is_displaced() {
            return false;
        }
        let Sent { tenant, frame, tail, reads } = sent;
        let Some(packet) = self.packet_of(tenant, frame) else { return false };
        let flow = packet.flow();
        if self.offers.is_full() || !flow.is_tcp() && tail.segments > 0 {
            return false;
        }
        let map = FlowMap(&self.memory);
        let home = map.home_of(&flow);
        let gate = map.find(home, &flow).map(|found| found.place.gate());
        if gate.is_none() && !self.is_busy(home, 1 + tail.segments) {
            return false;
        }
        let Ok(change) = find_change(&mut self.headers, frame, &flow) else { return false };
        // With a closed gate, the program may not have understood the packet.
        let is_seen = gate.is_some_and(|gate| gate != Gate::Closed);
        let packet = is_seen.then(|| packet.fingerprint(tail.payload_bytes.into()));
        self.offers.push(Offer { tenant, flow, side: frame.side, home, change, reads, packet });
        is_seen
    }

    /// Writes the young line of a SYN or its answer, which is about to leave with another tuple.
    pub(crate) fn add_young(
        &mut self,
        now: Time,
        Sent { tenant, frame, reads, .. }: Sent<'_>,
        leaves_as: &FlowTuple,
        hop_towards: impl FnOnce(Passage) -> Option<Hop>,
    ) -> Option<YoungLine> {
        if self.memory.is_displaced() || !self.has_lease(now, reads.shard) {
            return None;
        }
        let flow = self.packet_of(tenant, frame).filter(twin::has_usual_header)?.flow();
        let translated = Flow::of_tuple(flow.wire, leaves_as);
        let change = Change::between(&flow, &translated).ok()?;
        let side = frame.side;
        let passage = flow.passage(tenant, side, &translated);
        let PlacedHop { hop, epoch } = self.place_hop(tenant, hop_towards(passage)?)?;
        let new = Line { flow, side, change, reads, pipe: self.pipe, epoch, hop, is_young: true };
        let map = FlowMap(&self.memory);
        let home = map.home_of(&flow);
        let place = match map.find(home, &flow) {
            Some(Found { place, line }) => {
                place.set_gate(Gate::Closed);
                place.set_recent(0, Some(now));
                place.write(now, &line, &new).then_some(place)?
            }
            None => self.add(now, home, &new)?,
        };
        YoungLine::at(&self.memory, place).inspect(|_| place.set_gate(Gate::Open))
    }

    /// Adds a line, and counts the result.
    fn add(&self, now: Time, home: Home, line: &Line) -> Option<Place<'_>> {
        let place = FlowMap(&self.memory).add(now, home, line);
        let counts = &self.memory.map_counts;
        count(if place.is_some() { &counts.lines_added } else { &counts.map_full });
        place
    }

    pub(crate) const fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    /// Returns the packet of an arrived frame with its wire, unless its tenant stays in the pipe.
    #[inline]
    fn packet_of<'a>(&self, tenant: TenantId, frame: &'a Frame) -> Option<IpPacket<'a>> {
        let packet = IpPacket::of(frame)?;
        let lines = self.epochs.get(tenant)?;
        let is_on_own_wire = tenant == Mark::CLUSTER || frame.mark().is_on_own_wire;
        let of_wire = if is_on_own_wire { lines } else { &self.epochs.default };
        let Some(layout) = &of_wire.layout else { return Some(packet) };
        Some(packet.at(layout.attachment(frame.noted_attachment())?.wire()))
    }

    /// Counts packets of a flow without a line. Returns whether they are enough for one.
    fn is_busy(&mut self, home: Home, packets: u16) -> bool {
        let set = &mut self.candidates[home.set];
        let tag = home.tag & !COUNT_BITS;
        // The ways take turns, so that two flows do not replace each other for ever.
        let way = set.iter().position(|word| word & !COUNT_BITS == tag).unwrap_or_else(|| {
            self.next_way = (self.next_way + 1) % WAYS;
            self.next_way
        });
        let word = &mut set[way];
        let earlier = if *word & !COUNT_BITS == tag { *word & COUNT_BITS } else { 0 };
        let all = earlier.saturating_add(packets);
        *word = if all < self.packets_min { tag | all } else { 0 };
        all >= self.packets_min
    }

    /// Forgets the offers, because the port has not sent all their packets yet.
    pub(crate) fn withdraw(&mut self) {
        self.offers.clear();
    }

    /// Writes the lines of the offers, and opens their gates. `hop_towards` is the router's choice.
    #[inline]
    pub(crate) fn settle(&mut self, now: Time, hop_towards: impl Fn(Passage) -> Option<Hop>) {
        if self.offers.is_empty() {
            return;
        }
        for offer in self.offers.take() {
            let Offer { tenant, flow, side, change, .. } = offer;
            let passage = flow.passage(tenant, side, &Change::apply(change, flow));
            if let Some(Change::Detour(_)) = change {
                self.write_line(now, offer, PlacedHop { hop: 0, epoch: self.epochs.default.epoch });
            } else if let Some(hop) = hop_towards(passage).and_then(|it| self.place_hop(tenant, it))
            {
                self.write_line(now, offer, hop);
            }
        }
    }

    fn place_hop(&mut self, tenant: TenantId, hop: Hop) -> Option<PlacedHop> {
        let lines = self.epochs.get(tenant)?;
        let Some(hop) = self.hops.place(&self.memory, tenant, hop, lines.account) else {
            count(&self.memory.map_counts.hops_full);
            self.begin_epoch();
            return None;
        };
        Some(PlacedHop { hop, epoch: lines.epoch })
    }

    fn write_line(&mut self, now: Time, offer: Offer, PlacedHop { hop, epoch }: PlacedHop) {
        let Offer { flow, side, home, change, reads, packet, .. } = offer;
        let new = Line { flow, side, change, reads, pipe: self.pipe, epoch, hop, is_young: false };
        let map = FlowMap(&self.memory);
        let counts = &self.memory.map_counts;
        let Some(Found { place, line }) = map.find(home, &flow) else {
            self.add(now, home, &new);
            return;
        };
        if line != new && !place.write(now, &line, &new) {
            return;
        }
        let queue = &mut self.queues[place.number];
        let queued_ns = gate::note_queue(queue, now.0);
        let mut opening = None;
        let is_opened = place.open_if(|gate| {
            opening = match (gate, packet) {
                (Gate::Behind(last), Some(sent)) => {
                    gate::opening(last, sent, flow.is_tcp(), queued_ns)
                }
                _ => None,
            };
            opening.is_some()
        });
        if is_opened || !matches!(place.gate(), Gate::Behind(_)) {
            *queue = Queueing::default();
        }
        if is_opened && opening == Some(Opening::Overtaking) {
            count(&counts.overtakings);
        }
    }

    /// Ends all lines of this pipe, because its decisions may be others now.
    #[cold]
    pub(crate) fn begin_epoch(&mut self) {
        self.epochs.begin_all();
        self.hops.clear();
        self.offers.clear();
    }

    /// Does the same for one further tenant.
    #[cold]
    pub(crate) fn begin_epoch_of(&mut self, tenant: TenantId) {
        self.epochs.begin(tenant);
        self.offers.retain(|offer| offer.tenant != tenant);
    }

    /// Lets the lines count for [`DEADLINE_MS`] more.
    #[inline]
    pub(crate) fn renew(&mut self, now: Time) {
        if now >= self.renew_at {
            self.renew_at = now.plus_ms(RENEWAL_MS);
            self.memory.deadline(self.pipe).store(now.plus_ms(DEADLINE_MS).0, Ordering::Release);
        }
    }

    /// Stops the lines until the next renewal.
    pub(crate) fn pause(&mut self) {
        if core::mem::take(&mut self.renew_at) != Time(0) {
            self.memory.deadline(self.pipe).store(0, Ordering::Release);
        }
    }

    /// Takes over what has changed in the routers: tenants, routes, links and neighbours.
    #[inline]
    pub(crate) fn follow(&mut self, router: &mut Router) {
        if self.epochs.default.follow(&router.own) {
            self.begin_epoch();
        }
        if let Some(changed) = router.own.take_changed_neighbours() {
            self.follow_neighbours(router, changed);
        }
        while let Some(tenant) = router.take_changed_tenant() {
            self.follow_tenant(router, tenant);
        }
    }

    #[cold]
    fn follow_neighbours(&self, router: &Router, changed: ChangedNeighbours) {
        let ChangedNeighbours::Few(stations) = changed else {
            return self.hops.update_all(&self.memory, |neighbour| router.hop_at(neighbour));
        };
        for neighbour in stations.iter().map(|it| Neighbour::of_node(*it)) {
            let hop = router.hop_at(neighbour);
            for tenant in self.epochs.further().chain([Mark::CLUSTER]) {
                self.hops.update(&self.memory, HopKey { tenant, neighbour }, hop);
            }
        }
    }

    #[inline(never)]
    fn follow_tenant(&mut self, router: &mut Router, tenant: TenantId) {
        let changed = router.take_changed_neighbours_of(tenant);
        let Some((own, counts)) = router.tenant_for_kernel(tenant) else {
            return self.epochs.remove(tenant);
        };
        if !self.epochs.follow(tenant, own, counts) {
            return count(&self.memory.map_counts.map_full);
        }
        match changed {
            None => {}
            Some(ChangedNeighbours::Few(stations)) => {
                for neighbour in
                    stations.iter().map(|it| Neighbour { router: tenant, station: *it })
                {
                    let key = HopKey { tenant, neighbour };
                    self.hops.update(&self.memory, key, router.hop_at(neighbour));
                }
            }
            // A search of all places for each tenant would stall the pipe when a link fails.
            Some(ChangedNeighbours::Many) => self.epochs.begin(tenant),
        }
    }

    /// Returns the neighbours that the program has sent packets to since the last call.
    pub(crate) fn take_used_hops(&self) -> impl Iterator<Item = Neighbour> {
        self.hops.take_used(&self.memory)
    }

    /// Returns how many of a port's losses are real. With a tcx program, the kernel also counts
    /// frames of unknown protocols as dropped, such as LLDP. The first pipe reports that count.
    pub(crate) fn real_losses(&mut self, lost: u64) -> u64 {
        if self.pipe != 0 {
            return lost;
        }
        let foreign = self.memory.counts().foreign;
        // The kernel's count may be read later, so the frames of the last interval stay excused.
        let excused = lost.min(foreign - self.foreign_settled);
        self.foreign_settled = (self.foreign_settled + excused).max(self.foreign_before);
        self.foreign_before = foreign;
        lost - excused
    }

    /// Returns the sequence number of the next segment of a TCP flow, if its line has it.
    #[cold]
    pub(crate) fn next_number(&self, tenant: TenantId, frame: &Frame) -> Option<u32> {
        let map = FlowMap(&self.memory);
        let flow = self.packet_of(tenant, frame)?.flow();
        // A new line has no number yet.
        let number = map.find(map.home_of(&flow), &flow)?.place.next_number();
        (number != 0 && !self.memory.is_displaced()).then_some(number)
    }
}

impl Drop for FlowWriter {
    fn drop(&mut self) {
        self.pause();
    }
}
