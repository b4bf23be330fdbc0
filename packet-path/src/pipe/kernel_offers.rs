//! Gives the flows of the fast path to the kernel path ([`crate::kernel_path`]).

use crate::frame::{Burst, Frame, FramePool, Mark};
use crate::kernel_path::{DEADLINE_MS, FlowWriter, Reads, Sent, StandIn};
use crate::pipe::cached_flow::{CachedFlow, set_next_number};
use crate::pipe::driver::SLEEP_MAX;
use crate::pipe::{Output, Pipe, Stages};
use crate::router::Router;
use crate::state_access::StateAccess;
use nearstate_store::{ShardId, Time};

/// Stands for the sequence number in the flow cache while the kernel's line has it.
pub(super) const NUMBER_IN_KERNEL: u32 = 0;

const _: () =
    assert!(2 * SLEEP_MAX.as_millis() < DEADLINE_MS as u128, "an idle pipe renews in time");

/// The state of the port at the end of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoundEnd {
    /// All packets have left.
    Sent,
    /// The port has not sent all packets yet.
    Behind,
    /// The node forwards no packets.
    Standby,
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Lets this pipe give flows to the kernel path.
    #[doc(hidden)]
    pub fn set_kernel(&mut self, writer: FlowWriter) {
        self.deferral.kernel = Some(writer.memory().clone());
        self.kernel = Some(Box::new(writer));
    }

    /// Lets this pipe, with this number in its node, give flows to a simulated kernel path.
    pub fn use_stand_in(&mut self, kernel: &StandIn, pipe: u8) {
        self.set_kernel(kernel.writer(pipe));
    }

    /// Brings a simulated kernel path up to date, after the packets of a round have left.
    pub fn settle_stand_in(&mut self, now: Time) {
        self.kernel.iter_mut().for_each(|kernel| StandIn::settle(kernel, now));
    }

    /// Returns how many of the losses that the port reports are real.
    pub(super) fn real_losses(&mut self, lost: u64) -> u64 {
        self.kernel.as_mut().map_or(lost, |kernel| kernel.real_losses(lost))
    }

    /// Processes packets that another node has handed over. The program has not seen them.
    pub(super) fn on_forwarded_burst(
        &mut self,
        now: Time,
        frames: &mut Burst,
        out: &mut impl Output,
    ) {
        if self.tenants.are_marked {
            frames.iter_mut().for_each(|frame| frame.set_mark(Mark::of(Mark::CLUSTER)));
        }
        let kernel = self.kernel.take();
        self.on_burst(now, frames, out);
        self.kernel = kernel;
    }

    /// Offers the decided packets from lane `from` on that have a cache entry.
    #[inline(never)]
    pub(super) fn offer_to_kernel(
        &mut self,
        now: Time,
        frames: &[Frame],
        from: usize,
        out: &impl Output,
    ) {
        let Self { access, flow_cache, lanes, tenants, kernel: Some(kernel), .. } = self else {
            return;
        };
        let (lines, addresses) = flow_cache.lines_mut();
        for (lookup, frame) in lanes.lookups[from..].iter().zip(frames) {
            let Some(line) = lines.get_mut(lookup.line) else { continue };
            let cached = CachedFlow(line);
            if cached.is_watched() {
                continue;
            }
            let spots = cached.spots();
            let shard = spots.first().map(|spot| ShardId(access.shard(spot.slot()).0 as u16));
            if cached.changes_version() || shard.is_some_and(|shard| !kernel.has_lease(now, shard))
            {
                continue;
            }
            let reads = Reads { shard: shard.unwrap_or(ShardId(1)), spots, alive: cached.alive() };
            let translate = |headers: &mut Frame| {
                cached.apply(headers, lookup.ip, || &addresses[lookup.line]);
            };
            let tenant = tenants.id_of(frame);
            let sent = Sent { tenant, frame, tail: out.tail_of(frame), reads };
            if kernel.offer(sent, translate) && cached.is_numbered() {
                set_next_number(line, NUMBER_IN_KERNEL);
            }
        }
    }

    /// Brings the kernel path up to date at the end of a round.
    #[inline]
    pub(crate) fn settle_kernel(&mut self, now: Time, router: &mut Router, end: RoundEnd) {
        let Some(kernel) = &mut self.kernel else { return };
        kernel.follow(router);
        if end == RoundEnd::Standby {
            return kernel.pause();
        }
        kernel.renew(now);
        if end == RoundEnd::Behind {
            return kernel.withdraw();
        }
        kernel.settle(now, |passage| router.hop_towards(passage));
    }

    /// Lets the router keep the addresses fresh that only the kernel path uses.
    pub(crate) fn refresh_kernel_hops(&self, now: Time, router: &mut Router, pool: &mut FramePool) {
        let used = self.kernel.iter().flat_map(|kernel| kernel.take_used_hops());
        used.for_each(|neighbour| router.note_use(now, neighbour, pool));
    }
}
