//! Carries frames between a pipe, its router and its port during one round, and counts the
//! segments that travel in tails.

use crate::counters::{Counters, Event, ExtraEvent};
use crate::extension::Refused;
use crate::frame::{BURST_MAX, Burst, Frame, FramePool, Mark};
use crate::packet::long_frame::Split;
use crate::packet::reset;
use crate::pipe::driver::SEND_TRIES;
use crate::pipe::drop_log::{Cause, DropLog, DropNotes};
use crate::pipe::{Output, Pipe, Stages};
use crate::port::Port;
use crate::router::{self, Arrival, Router};
use crate::state_access::StateAccess;
use crate::tail::TailSize;
use crate::verdict::DropReason;
use nearstate_store::host::clock;
use nearstate_store::{Address, Time};
use std::thread;

/// Free buffers below which packets that wait for a next hop give up theirs. They borrow the
/// buffers of parked packets, and must not keep the port from receiving.
const FREE_FRAMES_MIN: usize = 2 * BURST_MAX;

/// A frame that the router passes to the pipe.
pub(super) enum FromRouter {
    Packet(Frame),
    /// A request to the node for a port mapping.
    PcpRequest(Frame),
}

/// Where a thread records what happens to packets.
pub(super) struct Ledger<'a> {
    pub(super) counters: &'a Counters,
    pub(super) drops: &'a DropLog,
}

/// The pipe's view of port, router and frame pool during one round.
pub(super) struct PipeOutput<'a> {
    port: &'a mut dyn Port,
    router: Option<&'a mut Router>,
    counters: &'a Counters,
    pub(super) pool: &'a mut FramePool,
    /// Start of the round.
    now: Time,
    sent: bool,
    /// The port stayed full, so this round does not wait for it again.
    is_full: bool,
    /// Whether time has passed since the pipe read the clock.
    waited: bool,
    notes: DropNotes<'a>,
}

impl<'a> PipeOutput<'a> {
    pub(super) fn new(
        port: &'a mut dyn Port,
        router: Option<&'a mut Router>,
        pool: &'a mut FramePool,
        now: Time,
        Ledger { counters, drops }: Ledger<'a>,
    ) -> Self {
        let sent = false;
        let is_full = false;
        let waited = false;
        let notes = DropNotes::new(drops);
        Self { port, router, counters, pool, now, sent, is_full, waited, notes }
    }

    /// Drops all received frames before the router can answer them.
    pub(super) fn drop_all(&mut self, burst: &mut Burst) {
        // The port must be flushed, because it reports the drops to its user.
        self.sent |= !burst.is_empty();
        for frame in burst.drain(..) {
            self.counters.add(Event::PacketsIn, 1);
            self.counters.add_drop(DropReason::OtherCluster);
            self.drop_arrived_tail(&frame, DropReason::OtherCluster);
            self.notes.note(self.now, &frame, DropReason::OtherCluster);
            self.port.report_drop(frame.tag, DropReason::OtherCluster);
            self.pool.give(frame);
        }
    }

    /// Passes received frames to the router. The frames that remain are for the pipe.
    pub(super) fn on_arrivals(&mut self, burst: &mut Burst) {
        if self.router.as_ref().is_some_and(|router| router.watches_ended(self.now)) {
            return self.on_watched_arrivals(burst);
        }
        let mut at = 0;
        while let (Some(frame), Some(router)) = (burst.get_mut(at), &mut self.router) {
            let arrival = router.on_arrival(self.now, frame);
            if arrival == Arrival::ForPipe {
                at += 1;
                continue;
            }
            self.end_at_router(burst.remove(at), arrival);
        }
        self.send_ready();
    }

    /// Does the same in the second after connections have ended.
    #[cold]
    fn on_watched_arrivals(&mut self, burst: &mut Burst) {
        for mut frame in burst.take() {
            let router = self.router.as_mut();
            match router.map(|it| it.on_watched_arrival(self.now, &mut frame, self.pool)) {
                None | Some(Arrival::ForPipe) => burst.push(frame),
                Some(arrival) => self.end_at_router(frame, arrival),
            }
        }
        self.send_ready();
    }

    /// Sends those frames of a burst to their owners that take a detour.
    #[inline]
    pub(super) fn send_detours<S: StateAccess, C: Stages>(
        &mut self,
        pipe: &mut Pipe<S, C>,
        burst: &mut Burst,
    ) {
        let Some(router) = self.router.as_deref().filter(|it| it.detours().is_some()) else {
            return;
        };
        let mut leaving = Burst::new();
        pipe.take_detours(self.now, router, &self.pool.tails, burst, &mut leaving);
        for frame in leaving {
            self.sent = true;
            let packets = 1 + u64::from(self.tail_of(&frame).segments);
            match self.offer_until_room(frame, Time(u64::MAX)) {
                Ok(()) => self.counters.add_extra(ExtraEvent::Detoured, packets),
                Err((frame, reason)) => self.end_at_router(frame, Arrival::Dropped(reason)),
            }
        }
    }

    /// Sends those frames of a burst that need no chain.
    #[inline]
    pub(super) fn send_past_chain(&mut self, burst: &mut Burst) {
        if self.router.as_ref().is_some_and(|router| router.has_customers()) {
            self.take_past_chain(burst);
        }
    }

    #[inline(never)]
    fn take_past_chain(&mut self, burst: &mut Burst) {
        if let Some(router) = &self.router {
            burst.iter().for_each(|frame| router.prefetch_for_customer(frame));
        }
        for frame in burst.take() {
            match frame.mark().skips_chain {
                true => self.pass_chain(frame),
                false => burst.push(frame),
            }
        }
    }

    fn skips_chain(&self, frame: &Frame) -> bool {
        self.router.as_ref().is_some_and(|router| router.skips_chain(frame))
    }

    /// Does what a pipe without functions would do. The packet reads no state, and needs no lease.
    #[inline]
    fn pass_chain(&mut self, mut frame: Frame) {
        let bytes = frame.len.into();
        self.counters.add(Event::PacketsIn, 1);
        self.counters.add(Event::BytesIn, bytes);
        frame.side = frame.side.opposite();
        if let Err((frame, reason)) = self.leave(frame, Time(u64::MAX)) {
            self.counters.add_drop(reason);
            return self.dropped(frame, reason);
        }
        self.counters.add(Event::PacketsOut, 1);
        self.counters.add(Event::BytesOut, bytes);
    }

    /// Sends an error or a reset to the sender of a packet. After a detour it takes the route.
    /// If it cannot be sent, the host's next packet causes another one.
    fn send_error(&mut self, frame: Frame, must_route: bool) {
        let is_to_member = self.router.as_ref().is_some_and(|router| router.is_to_member(&frame));
        let sent = match must_route || is_to_member {
            true => self.route(frame, Time(u64::MAX)),
            false => self.send(frame),
        };
        sent.unwrap_or_else(|(frame, _)| self.pool.give(frame));
    }

    #[cold]
    fn report_no_route(&mut self, frame: &Frame) {
        let Some(router) = &mut self.router else { return };
        let must_route = router.routes_late_answers();
        if let Some(error) = router.no_route_error(self.now, frame, self.pool) {
            self.sent = true;
            self.send_error(error, must_route);
        }
    }

    /// Sends the frames that the router has ready, so that later packets do not overtake them.
    #[inline]
    pub(super) fn send_ready(&mut self) {
        while let Some((frame, until)) =
            self.router.as_mut().and_then(|router| router.poll_leaving())
        {
            if let Err((frame, reason)) = self.offer_after_wait(frame, until) {
                self.counters.add_drop(reason);
                self.dropped(frame, reason);
            }
        }
    }

    /// Handles a received frame that is not for the pipe.
    fn end_at_router(&mut self, mut frame: Frame, arrival: Arrival) {
        if let Arrival::Dropped(reason) | Arrival::Refused(reason) = arrival {
            self.counters.add(Event::PacketsIn, 1);
            self.counters.add_drop(reason);
            let is_answered = matches!(arrival, Arrival::Refused(_));
            self.note_drop(&frame, Cause { is_answered, ..Cause::of(reason) });
            self.drop_arrived_tail(&frame, reason);
            self.port.report_drop(frame.tag, reason);
        } else if let (Arrival::Question, Some(router)) = (arrival, &mut self.router) {
            self.pool.tails.discard(&frame);
            // If the router has no room, the request is lost. The host repeats it.
            return router.keep_question(frame).into_iter().for_each(|frame| self.pool.give(frame));
        } else {
            self.counters.add(Event::RouterMessages, 1);
            if arrival == Arrival::Taken && self.tail_of(&frame).segments > 0 {
                self.pass_tail_to_router(&mut frame);
            }
        }
        self.sent = true;
        let answer = arrival == Arrival::Answered;
        // An answer to a packet from a VPN needs its customer's routes.
        let must_route = self.skips_chain(&frame);
        if matches!(arrival, Arrival::Refused(_)) || answer && must_route {
            return self.send_error(frame, must_route);
        }
        // If the answer cannot be sent, the host repeats its request.
        let unsent = if answer { self.send(frame).err().map(|it| it.0) } else { Some(frame) };
        unsent.into_iter().for_each(|frame| self.pool.give(frame));
    }

    /// Counts a drop for its tenant, and logs it. The frame must still have its tail.
    #[inline]
    fn note_drop(&mut self, frame: &Frame, mut cause: Cause) {
        let packets = 1 + u64::from(self.tail_of(frame).segments);
        if let Some(why) = self.router.as_ref().and_then(|it| it.edge_drop(frame, cause.reason)) {
            self.counters.add_extra(why.event(), packets);
            cause.own = Some(why.term());
        }
        let tenant = match &mut self.router {
            Some(router) => router.note_drop(self.now, frame, cause.reason, packets),
            None => Some(Mark::CLUSTER),
        };
        if let Some(tenant) = tenant {
            self.notes.note_cause(self.now, frame, Cause { tenant, ..cause });
        }
    }

    /// Says whether a frame counts for the usage of its tenant when it leaves.
    #[inline(always)]
    fn set_metered(&self, frame: &mut Frame, is_metered: bool) {
        if self.router.as_ref().is_some_and(|router| router.has_tenants()) {
            let mark = frame.mark();
            frame.set_mark(Mark { is_metered: is_metered && !mark.is_answer, ..mark });
        }
    }

    /// Gives the router the further segments of a long frame of BGP. It has taken the first one.
    #[cold]
    fn pass_tail_to_router(&mut self, head: &mut Frame) {
        let Some((router, mut split)) = self.router.as_mut().zip(Split::of(head, self.pool)) else {
            return;
        };
        let tenant = Some(head.mark()).filter(|it| router.has_tenants() && it.is_on_own_wire);
        let tenant = tenant.map(|mark| mark.tenant);
        split.cut(head);
        while !split.is_at_last() {
            split.cut(head);
            router.on_further_segment(self.now, tenant, head);
        }
        split.finish(head, self.pool);
        router.on_further_segment(self.now, tenant, head);
    }

    /// Counts the tails of a burst that goes to the pipe, which counts their heads.
    #[inline]
    pub(super) fn count_tails(&self, burst: &Burst) {
        if self.pool.tails.are_in_use() {
            for frame in burst {
                let size = self.pool.tails.size_of(frame);
                self.counters.add(Event::LongFrames, (size.segments > 0).into());
                self.counters.add(Event::PacketsIn, size.segments.into());
                self.counters.add(Event::BytesIn, size.frame_bytes(frame));
                self.router.iter().for_each(|router| router.charge_tail(self.now, frame, size));
            }
        }
    }

    /// Drops the tail of a frame that does not reach the pipe.
    fn drop_arrived_tail(&mut self, head: &Frame, reason: DropReason) {
        self.counters.add(Event::PacketsIn, self.pool.tails.size_of(head).segments.into());
        self.drop_tail(head, reason);
    }

    /// Drops the tail of a frame, before its buffer may become an ICMP error.
    fn drop_tail(&mut self, head: &Frame, reason: DropReason) {
        self.counters.add_drops(reason, self.pool.tails.size_of(head).segments.into());
        self.pool.tails.discard(head);
    }

    /// Hands the sent frames to the receiver.
    pub(super) fn flush(&mut self) {
        if self.sent || self.port.is_behind() {
            self.port.flush();
        }
    }

    /// Executes the router's requests. Returns the next frame for the pipe, if there is one.
    pub(super) fn serve_router(&mut self) -> Option<FromRouter> {
        let router = self.router.as_mut()?;
        if router.next_deadline().is_some_and(|at| at <= self.now) {
            router.on_deadline(self.now, self.pool);
        }
        if self.pool.free() < FREE_FRAMES_MIN {
            router.free_buffers(FREE_FRAMES_MIN - self.pool.free());
        }
        while let Some(output) = self.router.as_mut()?.poll_output() {
            let dropped = match output {
                router::Output::ForPipe(frame) if self.skips_chain(&frame) => {
                    self.pass_chain(frame);
                    continue;
                }
                router::Output::ForPipe(frame) => return Some(FromRouter::Packet(frame)),
                router::Output::Question(frame) => return Some(FromRouter::PcpRequest(frame)),
                router::Output::Dropped(frame, reason) => Err((frame, reason)),
                router::Output::Send(frame, valid_until) => {
                    self.offer_after_wait(frame, valid_until)
                }
            };
            if let Err((frame, reason)) = dropped {
                self.counters.add_drop(reason);
                self.dropped(frame, reason);
            }
        }
        None
    }

    /// Sends a frame through the router.
    fn route(&mut self, mut frame: Frame, valid_until: Time) -> Result<(), (Frame, DropReason)> {
        self.sent = true;
        if let Some(router) = &mut self.router {
            match router.on_leaving(self.now, (frame, valid_until), self.pool)? {
                Some(routed) => frame = routed,
                None => {
                    self.send_ready();
                    return Ok(());
                }
            }
        }
        self.offer_until_room(frame, valid_until)
    }

    /// Sends a frame to the port, and waits a little if the port is full.
    #[inline(always)]
    fn offer_until_room(
        &mut self,
        frame: Frame,
        valid_until: Time,
    ) -> Result<(), (Frame, DropReason)> {
        let mut offered = self.offer(frame, valid_until);
        for _ in 0..if self.is_full { 0 } else { SEND_TRIES } {
            let Err((frame, DropReason::OutputFull)) = offered else { return offered };
            // The port gets room only after it has sent the queued frames.
            self.port.flush();
            thread::yield_now();
            self.waited = true;
            offered = self.offer(frame, valid_until);
        }
        self.is_full |= offered.is_err();
        offered
    }

    /// Sends a head with its tail. Segments that need fragments leave one by one.
    #[inline(never)]
    fn leave_long(
        &mut self,
        mut head: Frame,
        valid_until: Time,
    ) -> Result<(), (Frame, DropReason)> {
        let size = self.pool.tails.size_of(&head);
        let side = head.side;
        let bytes = size.frame_bytes(&head);
        let must_split = self.router.as_ref().is_some_and(|router| router.will_fragment(&head));
        let Some(mut split) = must_split.then(|| Split::of(&head, self.pool)).flatten() else {
            self.route(head, valid_until)?;
            self.counters.add(Event::PacketsOut, size.segments.into());
            self.counters.add(Event::BytesOut, bytes);
            return Ok(());
        };
        // The pipe counts the last segment in the place of the head.
        while !split.is_at_last() {
            split.cut(&mut head);
            let sent = self.pool.take().map(|mut segment| {
                (segment.side, segment.cut_as) = (side, head.cut_as);
                let _ = segment.copy_from(head.as_slice());
                segment.set_mark(head.mark());
                self.route(segment, valid_until)
            });
            match sent {
                Some(Ok(())) => self.counters.add(Event::PacketsOut, 1),
                Some(Err((segment, reason))) => {
                    self.counters.add_drop(reason);
                    self.dropped(segment, reason);
                }
                None => self.counters.add_drop(DropReason::OutputFull),
            }
        }
        self.counters.add(Event::BytesOut, bytes);
        split.finish(&mut head, self.pool);
        self.route(head, valid_until)
    }

    /// Sends a frame that may have waited for a long time.
    #[inline(never)]
    fn offer_after_wait(
        &mut self,
        frame: Frame,
        valid_until: Time,
    ) -> Result<(), (Frame, DropReason)> {
        (self.sent, self.waited) = (true, true);
        self.offer_until_room(frame, valid_until)
    }

    /// Sends a frame to the port unless its lease has ended (P2). The pipe has checked the lease,
    /// but the port may have waited since then.
    fn offer(&mut self, frame: Frame, valid_until: Time) -> Result<(), (Frame, DropReason)> {
        if self.waited && clock::boot_now() > valid_until {
            return Err((frame, DropReason::LeaseOver));
        }
        self.send(frame)
    }

    /// Sends a frame to the port, with the tag of its attachment.
    #[inline(always)]
    fn send(&mut self, mut frame: Frame) -> Result<(), (Frame, DropReason)> {
        let Some(router) = self.router.as_deref() else {
            return self.port.send(frame, self.pool).map_err(|it| (it, DropReason::OutputFull));
        };
        let reading = router.has_tenants().then(|| router.reading(&frame, self.tail_of(&frame)));
        if let Err(reason) = router.to_wire(&mut frame) {
            return Err((frame, reason));
        }
        if let Err(mut frame) = self.port.send(frame, self.pool) {
            router.undo_wire(&mut frame);
            return Err((frame, DropReason::OutputFull));
        }
        reading.flatten().into_iter().for_each(|reading| router.meter(reading));
        Ok(())
    }
}

impl Output for PipeOutput<'_> {
    fn router(&self) -> Option<&Router> {
        self.router.as_deref()
    }

    fn clock(&mut self) -> Time {
        self.waited = false;
        clock::boot_now()
    }

    fn wall_s(&mut self) -> u64 {
        clock::wall_ms() / 1000
    }

    #[inline]
    fn leave(&mut self, mut frame: Frame, valid_until: Time) -> Result<(), (Frame, DropReason)> {
        let is_of_host = !frame.is_own;
        self.set_metered(&mut frame, is_of_host);
        if self.tail_of(&frame).segments > 0 {
            return self.leave_long(frame, valid_until);
        }
        self.route(frame, valid_until)
    }

    #[inline(always)]
    fn tail_of(&self, frame: &Frame) -> TailSize {
        if self.pool.tails.are_in_use() { self.pool.tails.size_of(frame) } else { TailSize::NONE }
    }

    #[inline]
    fn expect(&self, frames: &[Frame]) {
        if let Some(router) = &self.router {
            router.prefetch_routes(frames);
        }
    }

    fn tail_payload(&self, frame: &Frame) -> &[u8] {
        self.pool.tails.payload_behind(frame)
    }

    #[inline]
    fn refuses_unroutable(&mut self, frame: &Frame, to: impl FnOnce() -> Option<Address>) -> bool {
        let Some(router) = &self.router else { return false };
        let lacks_route = to().is_some_and(|to| router.lacks_route(frame, &to));
        if lacks_route {
            self.report_no_route(frame);
        }
        lacks_route
    }

    fn dropped(&mut self, frame: Frame, class: DropReason) {
        self.refused(frame, Refused { class, reason: None, tells_sender: class.tells_sender() });
    }

    #[inline]
    fn refused(&mut self, mut frame: Frame, refused: Refused) {
        let reason = refused.class;
        self.sent = true;
        self.note_drop(&frame, Cause { own: refused.reason, ..Cause::of(reason) });
        self.drop_tail(&frame, reason);
        self.set_metered(&mut frame, false);
        let name = refused.reason.map(|term| term.name);
        self.port.report_refusal(frame.tag, reason, name, refused.tells_sender);
        let mut router = self.router.as_mut();
        if router.as_mut().is_some_and(|it| it.resets_dropped(self.now, &frame, reason, self.pool))
        {
            return self.pool.give(frame);
        }
        let is_answer = if refused.tells_sender {
            if let Some(router) = &mut router {
                router.own.reset_receiver(&frame, self.pool);
            }
            reset::answer(&mut frame).unwrap_or_else(|| {
                router.is_some_and(|router| router.on_rejected(self.now, &mut frame, reason))
            })
        } else {
            router.is_some_and(|router| router.on_dropped(self.now, &mut frame, reason))
        };
        if !is_answer {
            return self.pool.give(frame);
        }
        let must_route = self.router.as_ref().is_some_and(|router| router.routes_late_answers());
        self.send_error(frame, must_route);
    }
}
