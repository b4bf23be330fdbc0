//! The counters of a pipe: one for each event, drop reason and way of access.
//!
//! One thread writes, any thread reads. A counter is an atomic word that its only writer raises
//! with a plain load and store, which costs no more than an ordinary variable. Other threads read
//! and add up [`CounterSnapshot`]s.
//!
//! Counters never affect decisions and are never reset.

use crate::activity::Activity;
use crate::commit_times::CommitTimes;
use crate::function_counts::Board;
use crate::state_access::Access;
use crate::verdict::DropReason;
use CountKind::{Bytes, Counter, Gauge, Packets};
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};

/// What a count measures. It decides which metric reports the count, and with which label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum CountKind {
    /// A number of events, which only rises.
    Counter,
    /// A present state or a maximum.
    Gauge,
    /// Packets in one direction.
    Packets { direction: &'static str },
    /// Bytes in one direction.
    Bytes { direction: &'static str },
}

macro_rules! events {
    (
        $(#[$attribute:meta])+ enum $events:ident;
        $($(#[doc = $doc:literal])+ $name:ident = $text:literal, $kind:expr;)*
    ) => {
        $(#[$attribute])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum $events { $($(#[doc = $doc])+ $name,)* }

        impl $events {
            /// All events in the order of their numbers.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the stable name in snake_case.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns what the event counts, for operators.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc),+).trim_ascii(),)* }
            }

            #[doc(hidden)]
            pub const fn kind(self) -> CountKind {
                match self { $(Self::$name => $kind,)* }
            }
        }
    };
}

events! {
    /// Events that a pipe counts, apart from drops and accesses. The names are stable.
    enum Event;
    /// Packets received.
    PacketsIn = "packets_in", Packets { direction: "in" };
    /// Packets sent.
    PacketsOut = "packets_out", Packets { direction: "out" };
    /// Packets on the fast path: the flow cache forwarded them, without a run through the chain.
    Shortcuts = "shortcuts", Counter;
    /// Packets from inside to one of the chain's own addresses, processed again as if from outside.
    Hairpins = "hairpins", Counter;
    /// Fragments received.
    Fragments = "fragments", Counter;
    /// Later fragments that waited for the first fragment of their datagram.
    FragmentsEarly = "fragments_early", Counter;
    /// Transactions that took effect.
    Commits = "commits", Counter;
    /// Transactions with a condition that did not hold.
    ConditionsFailed = "conditions_failed", Counter;
    /// Transactions refused by the store.
    Refusals = "refusals", Counter;
    /// Packets that waited behind an earlier packet of their flow.
    WaitsBehind = "waits_behind", Counter;
    /// Reads that were not answered at once.
    WaitsForRead = "waits_for_read", Counter;
    /// Reads and transactions that were retried because no request could be sent or the request
    /// failed.
    Retries = "retries", Counter;
    /// Packets that were processed again because a lease ended before they left.
    LeasesOver = "leases_over", Counter;
    /// Completions for packets that were no longer parked.
    StaleCompletions = "stale_completions", Counter;
    /// Packets sent to the node that owns their state.
    Forwarded = "forwarded", Counter;
    /// Frames for the node's router: ARP, neighbour discovery and pings.
    RouterMessages = "router_messages", Counter;
    /// PCP requests, by which hosts ask for port mappings.
    Questions = "questions", Counter;
    /// Frames lost at the port: the node or the link was too slow, or the link did not take them.
    /// Includes frames that the kernel or the card dropped before the node, but none that a link
    /// drops behind the kernel path.
    PortLosses = "port_losses", Counter;
    /// Times that an interface was reopened because the kernel had stopped delivering its frames.
    InterfacesReopened = "interfaces_reopened", Counter;
    /// Interfaces that are down now.
    InterfacesDown = "interfaces_down", Gauge;
    /// Most packets that were parked at the same time.
    ParkedMost = "parked_most", Gauge;
    /// Bytes received, with the Ethernet headers.
    BytesIn = "bytes_in", Bytes { direction: "in" };
    /// Bytes sent, with the Ethernet headers.
    BytesOut = "bytes_out", Bytes { direction: "out" };
    /// Waits of packets for a newer version of the cluster's settings.
    WaitsForSettings = "waits_for_settings", Counter;
    /// Long frames of several segments that passed the chain in one piece.
    LongFrames = "long_frames", Counter;
    /// Seconds in which a packet thread was never idle.
    SecondsSaturated = "seconds_saturated", Counter;
    /// Receive queues that an interface got while the node ran.
    QueuesAdded = "queues_added", Counter;
    /// Added receive queues that no packet thread drains.
    QueuesUndrained = "queues_undrained", Counter;
    /// Packet threads that the configuration asks for, but that have no queue.
    PipesWithoutQueue = "pipes_without_queue", Gauge;
    /// Packet threads beyond the number of processors.
    PipesWithoutProcessor = "pipes_without_processor", Gauge;
}

events! {
    /// Further events that a pipe counts. [`Event`] cannot grow, because programs match all of it.
    #[non_exhaustive]
    enum ExtraEvent;
    /// Times that a driver found no free buffer of an XDP socket. The node was too slow, and the
    /// card may have lost frames.
    EmptyFillRings = "empty_fill_rings", Counter;
    /// Local reads that a follower's replica answered, under a replica lease.
    ReplicaReads = "replica_reads", Counter;
    /// Packets sent to the Ethernet address of the node that owns their state.
    Detoured = "detoured", Counter;
    /// Packets that another node sent to this node's own Ethernet address.
    DetoursReceived = "detours_received", Counter;
    /// Frames dropped because no customer of this edge holds their label.
    UnknownLabels = "unknown_labels", Counter;
    /// Frames dropped because their labels are cut short, more than three, or go on below a
    /// customer's label.
    BadLabelStacks = "bad_label_stacks", Counter;
    /// Frames dropped because they came with labels from a customer or from inside.
    LabelledInside = "labelled_inside", Counter;
    /// Packets dropped because no transport leads to the edge that their route names.
    WithoutTransport = "without_transport", Counter;
    /// Packets dropped because a rule of their tenant's access list denies them.
    DeniedByAccessList = "denied_by_access_list", Counter;
    /// Packets dropped because their tenant sent more than its policer allows.
    Policed = "policed", Counter;
    /// Packets of BGP and BFD dropped because too many of their table waited for the edge.
    SessionQueueFull = "session_queue_full", Counter;
    /// TCP segments that changed the phase of their connection, and left without a commit.
    DeferredSegments = "deferred_segments", Counter;
    /// Transactions that stored such changes later. No packet waited for them.
    DeferredCommits = "deferred_commits", Counter;
    /// TCP segments that found the queue of deferred changes full, and so waited for a commit.
    DeferralsRefused = "deferrals_refused", Counter;
    /// Deferred changes that the store did not take in time. Their entries keep the long lifetime.
    DeferralsLost = "deferrals_lost", Counter;
}

/// A way of access, as reports name it.
#[doc(hidden)]
pub struct AccessKind {
    access: Access,
    pub name: &'static str,
    pub meaning: &'static str,
}

#[doc(hidden)]
pub const ACCESSES: [AccessKind; 4] = [
    AccessKind {
        access: Access::Local,
        name: "local",
        meaning: "In this node's memory, as the owner or as a follower.",
    },
    AccessKind {
        access: Access::RemoteShm,
        name: "remote_shm",
        meaning: "In the shared memory of an owner on this host.",
    },
    AccessKind {
        access: Access::RemoteTcp,
        name: "remote_tcp",
        meaning: "Answered by the owner over TCP.",
    },
    AccessKind {
        access: Access::RemoteRdma,
        name: "remote_rdma",
        meaning: "In the owner's memory, by an RDMA card.",
    },
];

const EVENTS: usize = Event::ALL.len();
const EXTRA_EVENTS: usize = ExtraEvent::ALL.len();
const REASONS: usize = DropReason::ALL.len();

/// The counters of a pipe. Any thread may read them; only the pipe's thread raises them.
#[derive(Debug)]
pub struct Counters {
    events: [AtomicU64; EVENTS],
    drops: [AtomicU64; REASONS],
    accesses: [AtomicU64; ACCESSES.len()],
    extra_events: [AtomicU64; EXTRA_EVENTS],
    #[doc(hidden)]
    pub activity: Activity,
    #[doc(hidden)]
    pub functions: Board,
    /// Durations of transactions.
    pub commit_times: CommitTimes,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            events: [const { AtomicU64::new(0) }; EVENTS],
            drops: [const { AtomicU64::new(0) }; REASONS],
            accesses: [const { AtomicU64::new(0) }; ACCESSES.len()],
            extra_events: [const { AtomicU64::new(0) }; EXTRA_EVENTS],
            activity: Activity::default(),
            functions: Board::default(),
            commit_times: CommitTimes::default(),
        }
    }
}

/// Raises a counter. A plain load and store is enough: there is one writer, and readers need no
/// ordering.
#[inline]
pub(crate) fn raise(counter: &AtomicU64, by: u64) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(by), Ordering::Relaxed);
}

impl Counters {
    /// Adds to an event's counter. Only the pipe's thread may call this.
    #[inline]
    pub fn add(&self, event: Event, count: u64) {
        raise(&self.events[event as usize], count);
    }

    /// Raises [`Event::ParkedMost`] to `parked` if it is lower.
    #[inline]
    pub fn note_parked(&self, parked: usize) {
        let most = &self.events[Event::ParkedMost as usize];
        if most.load(Ordering::Relaxed) < parked as u64 {
            most.store(parked as u64, Ordering::Relaxed);
        }
    }

    /// Sets the number of interfaces that are down. Only the pipe's thread may call this.
    pub fn note_down(&self, interfaces: u64) {
        self.events[Event::InterfacesDown as usize].store(interfaces, Ordering::Relaxed);
    }

    /// Adds to a further event's counter. Only the pipe's thread may call this.
    #[inline]
    #[doc(hidden)]
    pub fn add_extra(&self, event: ExtraEvent, count: u64) {
        raise(&self.extra_events[event as usize], count);
    }

    /// Counts a dropped packet. Only the pipe's thread may call this.
    #[inline]
    pub fn add_drop(&self, reason: DropReason) {
        self.add_drops(reason, 1);
    }

    /// Counts packets that were dropped for one reason. Only the pipe's thread may call this.
    pub fn add_drops(&self, reason: DropReason, count: u64) {
        raise(&self.drops[reason as usize], count);
    }

    /// Counts reads by the way they were answered. Only the pipe's thread may call this.
    #[inline]
    pub fn add_accesses(&self, access: Access, count: u64) {
        raise(&self.accesses[access as usize], count);
    }

    /// Returns the present counts.
    #[must_use]
    pub fn snapshot(&self) -> CounterSnapshot {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        CounterSnapshot {
            events: core::array::from_fn(|i| load(&self.events[i])),
            drops: core::array::from_fn(|i| load(&self.drops[i])),
            accesses: core::array::from_fn(|i| load(&self.accesses[i])),
            extra_events: core::array::from_fn(|i| load(&self.extra_events[i])),
        }
    }
}

/// The counts of a pipe, or the sum of several pipes, at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CounterSnapshot {
    events: [u64; EVENTS],
    drops: [u64; REASONS],
    accesses: [u64; ACCESSES.len()],
    extra_events: [u64; EXTRA_EVENTS],
}

impl Default for CounterSnapshot {
    fn default() -> Self {
        Self {
            events: [0; EVENTS],
            drops: [0; REASONS],
            accesses: [0; ACCESSES.len()],
            extra_events: [0; EXTRA_EVENTS],
        }
    }
}

impl CounterSnapshot {
    /// Returns the count of an event.
    #[must_use]
    pub const fn event(&self, event: Event) -> u64 {
        self.events[event as usize]
    }

    /// Returns the count of a further event.
    #[must_use]
    pub const fn extra(&self, event: ExtraEvent) -> u64 {
        self.extra_events[event as usize]
    }

    /// Returns the number of packets dropped for a reason.
    #[must_use]
    pub const fn drops(&self, reason: DropReason) -> u64 {
        self.drops[reason as usize]
    }

    /// Returns the number of dropped packets.
    #[must_use]
    pub fn drops_total(&self) -> u64 {
        self.drops.iter().sum()
    }

    /// Returns the drop reasons that occurred, with their counts.
    pub fn drop_reasons(&self) -> impl Iterator<Item = (DropReason, u64)> + '_ {
        DropReason::ALL.iter().zip(self.drops).filter(|(_, n)| *n > 0).map(|(r, n)| (*r, n))
    }

    /// Returns the number of reads answered in this way.
    #[must_use]
    pub const fn accesses(&self, access: Access) -> u64 {
        self.accesses[access as usize]
    }

    /// Returns the stable name and the count of each way of access.
    pub fn access_counts(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        ACCESSES.iter().map(|way| (way.name, self.accesses(way.access)))
    }

    /// Returns every count with its stable name. Includes only drop reasons that occurred.
    #[must_use]
    pub fn named(&self) -> Vec<(String, u64)> {
        self.parts().map(|(prefix, name, count)| (format!("{prefix}{name}"), count)).collect()
    }

    fn parts(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> + '_ {
        let events = Event::ALL.iter().map(|event| ("", event.name(), self.event(*event)));
        let accesses = self.access_counts().map(|(name, count)| ("access:", name, count));
        let drops = self.drop_reasons().map(|(reason, count)| ("drop:", reason.name(), count));
        let extra = ExtraEvent::ALL.iter().map(|event| ("", event.name(), self.extra(*event)));
        events.chain(extra).chain(accesses).chain(drops)
    }

    /// Returns the counts of a node with these pipes. All of them use the same interfaces.
    #[must_use]
    pub fn of_node(pipes: &[Self]) -> Self {
        let mut sum = Self::default();
        pipes.iter().for_each(|pipe| sum.merge(pipe));
        let down = pipes.iter().map(|pipe| pipe.event(Event::InterfacesDown)).max();
        sum.events[Event::InterfacesDown as usize] = down.unwrap_or(0);
        sum
    }

    /// Adds the counts of another pipe. The sum of [`Event::ParkedMost`] is an upper bound.
    pub fn merge(&mut self, other: &Self) {
        let pairs = self.events.iter_mut().zip(other.events);
        let pairs = pairs.chain(self.drops.iter_mut().zip(other.drops));
        let pairs = pairs.chain(self.extra_events.iter_mut().zip(other.extra_events));
        for (ours, theirs) in pairs.chain(self.accesses.iter_mut().zip(other.accesses)) {
            *ours = ours.wrapping_add(theirs);
        }
    }
}

impl fmt::Display for CounterSnapshot {
    /// Writes the counts that are not zero as `name=count`. Leaves out bytes, because the line
    /// describes what happened to packets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut space = "";
        let is_shown = |part: &(&str, &str, u64)| part.2 > 0 && !part.1.starts_with("bytes_");
        for (prefix, name, count) in self.parts().filter(is_shown) {
            write!(f, "{space}{prefix}{name}={count}")?;
            space = " ";
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_independent_and_snapshots_add_up() {
        let counters = Counters::default();
        counters.add(Event::PacketsIn, 3);
        counters.add_drop(DropReason::StoreRefused);
        counters.add_accesses(Access::RemoteRdma, 2);
        counters.note_parked(7);
        counters.note_parked(5);
        let mut sum = counters.snapshot();
        let words = "packets_in=3 parked_most=7 access:remote_rdma=2 drop:store-refused=1";
        assert_eq!(sum.to_string(), words);
        sum.merge(&counters.snapshot());
        assert_eq!(sum.event(Event::PacketsIn), 6);
        assert_eq!(sum.drops(DropReason::StoreRefused), 2);
        assert_eq!(sum.drops_total(), 2);
        assert_eq!(sum.accesses(Access::RemoteRdma), 4);
    }

    #[test]
    fn the_pipes_of_a_node_share_their_interfaces() {
        let pipes = [1, 2].map(|packets| {
            let counters = Counters::default();
            counters.add(Event::PacketsIn, packets);
            counters.note_down(1);
            counters.snapshot()
        });
        let sum = CounterSnapshot::of_node(&pipes);
        assert_eq!((sum.event(Event::PacketsIn), sum.event(Event::InterfacesDown)), (3, 1));
    }

    #[test]
    fn access_names_are_in_the_order_of_the_enum() {
        for (index, way) in ACCESSES.iter().enumerate() {
            assert_eq!(way.access as usize, index);
        }
    }
}
