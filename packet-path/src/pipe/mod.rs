//! The packet loop of one core, as pure code. Its inputs are packets and answers of the store; its
//! outputs are packets.
//!
//! A burst is processed in passes (`burst`). The fast path sends packets that match an entry of the
//! flow cache (`fast_path`, `flow_cache`). The other packets are parsed, their state is prefetched,
//! and the chain decides on each. They leave after a check that all leases were still valid. A
//! packet leaves the burst and is *parked* (`parking`) if it must wait: for a change of state, for
//! a read at another node, or for an earlier packet of its flow. Answers and deadlines resume it
//! (`resume`). Packets of a flow stay in order (`flow_order`). Most changes of a TCP
//! connection's phase let no packet wait (`deferral`).
//!
//! A packet from inside to one of the chain's own addresses is a hairpin: after the chain has
//! processed it as an outbound packet, the pipe processes it again as if from outside. A fragment
//! also has a second step, in which it joins the record of its datagram (`fragments`). Requests for
//! port mappings do not pass through bursts (`pcp_requests`).
//!
//! **Invariant:** Every packet leaves once or is dropped once, with a counted reason. Test:
//! `with_any_failures_packets_stay_in_order_and_end_once`.
//!
//! **Invariant:** No packet leaves before all changes that it requested are committed, or after the
//! end of a lease for its reads. Test: `no_parked_packet_leaves_after_its_lease`.
//!
//! **Invariant:** Built-in functions use one slot at a time. A hairpin and a first fragment need
//! two slots, so they take two steps, each under its own leases. Test:
//! `any_packets_in_any_chain_keep_the_invariants`.
//!
//! After its creation a pipe allocates no memory, takes no lock and makes no system call. It reads
//! no clock: its driver ([`crate::pipe::driver`]) passes the time.

mod burst;
#[doc(hidden)]
pub mod cached_flow;
mod chain_update;
mod commit;
mod deferral;
mod detours;
pub mod driver;
pub mod drop_log;
mod extension;
mod fast_path;
mod flow_cache;
mod flow_order;
mod fragments;
pub(crate) mod kernel_offers;
pub(crate) mod link_follower;
mod load_watch;
mod next_hop_log;
mod parking;
mod pcp_requests;
mod pipe_output;
mod port_dice;
mod resume;
mod settings_check;
pub mod siblings;
mod stages;
#[doc(hidden)]
pub mod tenants;
#[cfg(test)]
mod tests;
mod walk;

pub(crate) use cached_flow::CacheTag;
pub use chain_update::ChainUpdates;
pub use detours::DetourPair;
#[doc(hidden)]
pub use flow_cache::CACHED_FLOWS_MAX as SHORTCUTS_MAX;
pub use flow_cache::CacheLines;
pub use flow_cache::{CACHED_FLOWS_MAX, flow_cache_bytes};
#[doc(hidden)]
pub use fragments::EARLY_CHECKS_MAX as LOOKS_MAX;
pub use fragments::{EARLY_CHECKS_MAX, EARLY_SHARE, FRAGMENT_SHARE};
pub use pcp_requests::PCP_REQUEST_SHARE;
#[doc(hidden)]
pub use pcp_requests::PCP_REQUEST_SHARE as ASK_SHARE;
pub(crate) use resume::reason_of;
pub use stages::{Stages, SteeredChain};

use crate::config::chain::FunctionName;
use crate::counters::{Counters, Event};
use crate::extension::Refused;
use crate::frame::{BURST_MAX, Frame};
use crate::kernel_path::FlowWriter;
use crate::nf::Changes;
use crate::pipe::burst::Lanes;
use crate::pipe::deferral::Deferral;
use crate::pipe::extension::PassBuffers;
use crate::pipe::flow_cache::FlowCache;
use crate::pipe::flow_order::FlowOrder;
use crate::pipe::fragments::{EarlyFragments, FragmentInfo, ParkedFragments};
use crate::pipe::parking::Parking;
use crate::pipe::pcp_requests::PcpRequests;
use crate::pipe::tenants::{TenantChain, Tenants};
use crate::router::Router;
use crate::state::cluster::STORE_PATIENCE_MS;
use crate::state_access::{Completion, StateAccess};
use crate::tail::TailSize;
use crate::verdict::DropReason;
use arrayvec::ArrayVec;
use nearstate_placement::FlowTuple;
use nearstate_store::{Address, Time};
use port_dice::PortDice;
use std::collections::VecDeque;
use std::sync::Arc;

/// Most stages that a packet passes. A chain has each function at most once, and each NAT (two with
/// NAT64) can add a filter.
pub const STAGES_MAX: usize = 6;
/// Default for the number of packets that a pipe can park.
pub const PARKED_MAX: usize = 4096;
/// Packets of one shard take at most one half of the parking places, if there are several shards.
/// While the owner of a shard is replaced, its packets wait, and packets of other shards need room.
pub const SHARD_SHARE: usize = 2;
/// Transactions that are sent for one packet before it is dropped as contended.
pub const TRANSACTIONS_MAX: u8 = 8;
const _: () = assert!(FunctionName::ALL.len() + 2 <= STAGES_MAX, "all functions and two filters");
/// Immediate retries of a packet after a lease has ended during its processing.
pub const LEASES_OVER_MAX: u8 = 4;
/// Retries with a short delay. Later retries have a long delay.
pub const QUICK_TRIES: u16 = 10;
/// Delay of a quick retry.
pub const QUICK_TRY_NS: u64 = 300_000;
/// Delay of a slow retry. An owner that does not answer quick retries is probably being replaced.
pub const SLOW_TRY_NS: u64 = 3_000_000;
/// Timeout of a packet that waits for the store.
pub const GIVE_UP_NS: u64 = 2_000_000_000;
/// Timeout of a packet that waits for its transaction. Longer than the store's own timeout
/// ([`crate::state::cluster::STORE_PATIENCE_MS`]), because the store's answer gives a reason.
pub const COMMIT_GIVE_UP_NS: u64 = 3_000_000_000;
const _: () = assert!(COMMIT_GIVE_UP_NS > STORE_PATIENCE_MS * 1_000_000);
/// Interval between searches for parked packets that have timed out.
pub const SWEEP_NS: u64 = 250_000_000;
/// Most completions that are processed in one call, so that new packets do not wait long.
pub const COMPLETIONS_AT_ONCE: usize = 256;
/// Number of completions that are prefetched together.
const ANSWERS_AT_ONCE: usize = 16;

/// The pipe's environment: clocks, and the port that packets leave by.
pub trait Output {
    /// Returns the current time. Called after processing and before packets leave: once for each
    /// burst and once for each parked packet.
    fn clock(&mut self) -> Time;

    /// Returns seconds since 1970. This clock may jump. Used only for port mapping requests.
    fn wall_s(&mut self) -> u64 {
        0
    }

    /// Sends a packet to the side that its frame names. The packet must not leave after
    /// `valid_until`, the end of its leases (P2). An implementation that waits must check the clock
    /// again. A router's wait for the next hop counts as part of the link.
    ///
    /// # Errors
    /// Returns the packet with a reason if it cannot leave. The pipe then drops it.
    fn leave(&mut self, frame: Frame, valid_until: Time) -> Result<(), (Frame, DropReason)>;

    /// Returns the size of the segments that travel behind a frame, if it is the head of a long
    /// one.
    #[inline(always)]
    fn tail_of(&self, _frame: &Frame) -> TailSize {
        TailSize::NONE
    }

    /// Returns the payload of those segments.
    fn tail_payload(&self, _frame: &Frame) -> &[u8] {
        &[]
    }

    /// Whether a packet that has arrived could not leave for this destination. Its sender is then
    /// told, and the pipe must drop it.
    #[doc(hidden)]
    #[inline(always)]
    fn refuses_unroutable(
        &mut self,
        _frame: &Frame,
        _to: impl FnOnce() -> Option<Address>,
    ) -> bool {
        false
    }

    /// Announces the frames that [`Output::leave`] gets next.
    #[doc(hidden)]
    #[inline(always)]
    fn expect(&self, _frames: &[Frame]) {}

    /// Returns the router that [`Output::leave`] uses.
    #[doc(hidden)]
    fn router(&self) -> Option<&Router> {
        None
    }

    /// Takes a dropped packet.
    fn dropped(&mut self, frame: Frame, reason: DropReason);

    /// Takes a packet that a chain with functions of [`crate::extension`] has dropped.
    fn refused(&mut self, frame: Frame, refused: Refused) {
        self.dropped(frame, refused.class);
    }
}

/// Settings of a pipe.
#[derive(Clone, Copy, Debug)]
pub struct PipeSettings {
    /// Client number for the pipe's transactions. Unique for each start of a pipe.
    pub client: u64,
    /// Most packets that can be parked.
    pub parked_max: usize,
    /// Secret seed for the hash tables of `flow_order` and the flow cache, and for the choice of
    /// ports.
    pub seed: u64,
    /// Size of the flow cache in entries. Each direction of a flow needs one. 0 disables the cache.
    pub shortcuts: usize,
}

/// The end of a packet's processing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The packet leaves with the pipe's `translated`, at the latest at this time.
    Leave(Time),
    Drop(DropReason),
}

/// A packet loop. See the module documentation.
#[derive(Debug)]
pub struct Pipe<S, C = SteeredChain> {
    access: S,
    tenants: Tenants<C>,
    client: u64,
    /// Number of transactions sent.
    serial: u64,
    dice: PortDice,
    counters: Arc<Counters>,
    lanes: Lanes,
    flow_cache: FlowCache,
    /// Gives flows of the cache to the kernel path, if the node has one.
    kernel: Option<Box<FlowWriter>>,
    /// Empty until a tenant has an extension.
    buffers: PassBuffers,
    /// Whether a chain of this pipe has had functions that load large values.
    has_loaded: bool,
    /// Changes that the current packet requests.
    changes: Changes,
    /// The flow of the current parked packet, if the chain has translated it.
    translated: Option<FlowTuple>,
    parking: Parking,
    deferral: Deferral,
    flow_order: FlowOrder,
    /// Parked packets that can be processed now.
    ready: VecDeque<u32>,
    /// Hairpins that wait to be processed as if from outside.
    hairpins: VecDeque<(Frame, Option<FragmentInfo>)>,
    /// Parked packets that wait for a retry: with a short delay, and with a long one. Each queue is
    /// sorted by time, because its delay is constant.
    retries: [VecDeque<(Time, u32)>; 2],
    early: EarlyFragments,
    parked_fragments: ParkedFragments,
    pcp_requests: PcpRequests,
    updates: Arc<ChainUpdates<C>>,
    sweep_at: Option<Time>,
    last_fragments: detours::LastFragments,
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Creates a pipe and allocates all its memory.
    pub fn new(chain: C, access: S, settings: PipeSettings) -> Self {
        let places = settings.parked_max;
        let cached_flows = if chain.is_steady() { settings.shortcuts } else { 0 };
        let counters = Arc::<Counters>::default();
        let first = TenantChain::of_default(chain, &counters, &settings);
        let used = PipeSettings { shortcuts: cached_flows, ..settings };
        let updates = ChainUpdates::new(used, counters.clone(), first.is_extended());
        Self {
            access,
            has_loaded: first.extension.as_ref().is_some_and(|it| it.has_local_memory()),
            buffers: match first.is_extended() {
                true => PassBuffers::new(&settings),
                false => PassBuffers::default(),
            },
            tenants: Tenants::new(first),
            client: settings.client,
            serial: 0,
            dice: PortDice::new(settings.seed, settings.client),
            counters,
            lanes: Lanes::new(),
            flow_cache: FlowCache::new(cached_flows, settings.seed),
            kernel: None,
            changes: Changes::default(),
            translated: None,
            parking: Parking::new(places),
            deferral: Deferral::new(&settings),
            flow_order: FlowOrder::new(places, settings.seed),
            ready: VecDeque::with_capacity(places),
            // Room for the hairpins of a burst and of all parked packets.
            hairpins: VecDeque::with_capacity(BURST_MAX + places),
            retries: [VecDeque::with_capacity(places), VecDeque::with_capacity(places)],
            early: EarlyFragments::new(places),
            parked_fragments: ParkedFragments::new(places),
            pcp_requests: PcpRequests::new(places),
            updates: Arc::new(updates),
            sweep_at: None,
            last_fragments: detours::LastFragments::new(),
        }
    }

    /// Returns the counters, which other threads may read.
    #[must_use]
    pub fn counters(&self) -> Arc<Counters> {
        self.counters.clone()
    }

    /// Returns the number of parked packets.
    #[must_use]
    pub fn parked(&self) -> usize {
        self.parking.len()
    }

    /// Returns the number of packets that can be parked.
    #[must_use]
    pub const fn places(&self) -> usize {
        self.parking.places()
    }

    /// Returns the access to the state.
    pub const fn access_mut(&mut self) -> &mut S {
        &mut self.access
    }

    /// Processes answers of the store, at most [`COMPLETIONS_AT_ONCE`]. Returns their number.
    pub fn on_completions(&mut self, now: Time, out: &mut impl Output) -> usize {
        let mut taken = if self.has_loaded { self.on_loads(now, out) } else { 0 };
        while taken < COMPLETIONS_AT_ONCE {
            let mut answers = ArrayVec::<Completion, ANSWERS_AT_ONCE>::new();
            while !answers.is_full()
                && let Some(answer) = self.access.poll(now)
            {
                answers.push(answer);
            }
            if answers.is_empty() {
                break;
            }
            taken += answers.len();
            answers.iter().for_each(|answer| self.prefetch_state(answer));
            for answer in &answers {
                match *answer {
                    Completion::Read { token, answer } => self.on_read(now, token, answer, out),
                    Completion::Transaction { token, outcome } => {
                        self.on_transaction(now, token, outcome, out);
                    }
                }
            }
        }
        taken
    }

    /// Returns the time for the next call of [`Pipe::on_deadline`], or `None` if nothing is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let retries = self.retries.iter().filter_map(|queue| queue.front().map(|(at, _)| *at));
        let others = self.sweep_at.into_iter().chain(self.deferral.next_deadline());
        retries.chain(self.early.next_deadline()).chain(others).min()
    }

    /// Processes everything that is due.
    pub fn on_deadline(&mut self, now: Time, out: &mut impl Output) {
        for queue in 0..self.retries.len() {
            while let Some((_, place)) = self.retries[queue].pop_front_if(|(at, _)| *at <= now) {
                self.resume(now, place, out);
            }
        }
        while let Some(place) = self.early.pop_due(now) {
            self.resume(now, place, out);
        }
        if self.sweep_at.is_some_and(|at| at <= now) {
            self.sweep(now, out);
        }
        if self.deferral.next_deadline().is_some_and(|at| at <= now) {
            self.settle_due(now);
        }
    }

    /// Counts the packets that are still parked as dropped, when the pipe ends. Their changes may
    /// have taken effect. That does no harm, because the packets have not left.
    pub fn on_end(&mut self) {
        (0..self.parking.len()).for_each(|_| self.counters.add_drop(DropReason::StoreUnavailable));
    }

    /// Sends a packet that is not parked, at the latest at the given time, or drops it.
    #[inline]
    fn send_or_drop(&self, frame: Frame, end: Result<Time, DropReason>, out: &mut impl Output) {
        let bytes = frame.len;
        let (frame, reason) = match end {
            Ok(valid_until) => match out.leave(frame, valid_until) {
                Ok(()) => {
                    self.counters.add(Event::BytesOut, bytes.into());
                    return self.counters.add(Event::PacketsOut, 1);
                }
                Err(returned) => returned,
            },
            Err(reason) => (frame, reason),
        };
        self.counters.add_drop(reason);
        out.dropped(frame, reason);
    }
}
