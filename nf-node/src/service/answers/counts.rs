//! Everything that a node counts, as typed values. Status reports and metrics are made from them.

use crate::counters::{CountKind, CounterSnapshot, Event};
use crate::kernel_path::{KernelCounts, OffReason};
use crate::router::NextHop;
use crate::router::layout::Layout;
use crate::service::load::LoadState;
use crate::service::members::outdated_files::Witnesses;
use crate::service::state::kernel::KernelView;
use crate::service::state::node_state::NodeState;
use core::net::IpAddr;
use core::sync::atomic::{AtomicU64, Ordering};
use nearstate_store::ShardId;
use nearstate_store::link::rdma::card_status::CardFallback;
use nearstate_store::server::driver::Store;

/// A count of the store half. A status report has it once it is above zero.
pub(crate) struct StoreCount {
    /// The stable name.
    pub(crate) name: &'static str,
    pub(crate) kind: CountKind,
    /// What it counts, for operators.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test writes it into the manual"))]
    pub(crate) help: &'static str,
    read: fn(&Store, Option<&Witnesses>) -> u64,
}

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// All counts of the store half.
pub(crate) const STORE_COUNTS: &[StoreCount] = &[
    StoreCount {
        name: "disk_syncs",
        kind: CountKind::Counter,
        help: "Syncs of log segments.",
        read: |store, _| load(&store.disk_counts().syncs),
    },
    StoreCount {
        name: "disk_refused_full",
        kind: CountKind::Counter,
        help: "Requests that were refused because the disk was full.",
        read: |store, _| load(&store.disk_counts().refused_full),
    },
    StoreCount {
        name: "disk_became_full",
        kind: CountKind::Counter,
        help: "Times that the disk became full.",
        read: |store, _| load(&store.disk_counts().became_full),
    },
    StoreCount {
        name: "disk_healed",
        kind: CountKind::Counter,
        help: "Times that a full disk had room again.",
        read: |store, _| load(&store.disk_counts().healed),
    },
    StoreCount {
        name: "disk_snapshots_put_off",
        kind: CountKind::Counter,
        help: "Snapshots that were postponed because the disk had no room.",
        read: |store, _| load(&store.disk_counts().snapshots_put_off),
    },
    StoreCount {
        name: "disk_failures",
        kind: CountKind::Counter,
        help: "Replicas that were stopped because the disk failed.",
        read: |store, _| load(&store.disk_counts().failures),
    },
    StoreCount {
        name: "rdma_connections_opened",
        kind: CountKind::Counter,
        help: "Connections that the RDMA card has opened to other nodes.",
        read: |store, _| store.card_status().opened(),
    },
    StoreCount {
        name: "port_warnings",
        kind: CountKind::Counter,
        help: "Warnings in the log that external ports run out.",
        read: |store, _| port_warnings(store),
    },
    StoreCount {
        name: "files_outdated",
        kind: CountKind::Gauge,
        help: "1 if the node's files are an older copy, so that it takes no part in the cluster.",
        read: |_, witnesses| witnesses.is_some_and(Witnesses::is_outdated).into(),
    },
    StoreCount {
        name: "key_change_unfinished",
        kind: CountKind::Gauge,
        help: "1 while the node accepts two cluster keys, so that the old one is still valid.",
        read: |store, _| (store.key_names().len() > 1).into(),
    },
];

fn port_warnings(store: &Store) -> u64 {
    let shards = (0..).map(ShardId).take_while(|shard| store.status(*shard).is_some());
    shards.filter_map(|shard| store.upkeep_counts(shard)).map(|counts| counts.port_warnings).sum()
}

/// A count about the node's load. A status report has it once it is above zero.
pub(crate) struct LoadCount {
    /// The stable name.
    pub(crate) name: &'static str,
    pub(crate) kind: CountKind,
    /// What it counts, for operators.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test writes it into the manual"))]
    pub(crate) help: &'static str,
    read: fn(&LoadState) -> u64,
}

/// All counts about the load.
pub(crate) const LOAD_COUNTS: &[LoadCount] = &[
    LoadCount {
        name: "pipes_stalled",
        kind: CountKind::Gauge,
        help: "1 while a packet thread of the node has stopped running.",
        read: |load| load.is_stalled().into(),
    },
    LoadCount {
        name: "avoids_traffic",
        kind: CountKind::Gauge,
        help: "1 while the node asks for traffic to stay away, during a stall and after it.",
        read: |load| load.stall.borrow().avoids_traffic.into(),
    },
    LoadCount {
        name: "stall_suspicions",
        kind: CountKind::Counter,
        help: "Times that traffic was steered away from the node because a packet thread stalled.",
        read: |load| load.stall.borrow().suspicions,
    },
    LoadCount {
        name: "wrong_suspicions",
        kind: CountKind::Counter,
        help: "Suspicions of a stall after which the threads ran again, and traffic returned.",
        read: |load| load.stall.borrow().wrong_suspicions,
    },
    LoadCount {
        name: "second_probes_skipped",
        kind: CountKind::Counter,
        help: "Ended connections that got only one probe, because too many ended at once.",
        read: |load| load.second_probes_skipped.load(Ordering::Relaxed),
    },
    LoadCount {
        name: "scans_refused",
        kind: CountKind::Counter,
        help: "Requests for lists of flows or drops that were refused because too many waited.",
        read: |load| load.scans.refused(),
    },
];

/// A count of the kernel path.
pub(crate) struct KernelCount {
    /// The stable name.
    pub(crate) name: &'static str,
    /// What it counts, for operators.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test writes it into the manual"))]
    pub(crate) help: &'static str,
    pub(crate) read: fn(&KernelCounts) -> u64,
}

/// All counts of the kernel path.
pub(crate) const KERNEL_COUNTS: &[KernelCount] = &[
    KernelCount {
        name: "kernel_packets",
        help: "Packets that the kernel path has forwarded. They also count as received and sent.",
        read: |counts| counts.packets,
    },
    KernelCount {
        name: "kernel_frames_returned",
        help: "Frames that the kernel path has left to a packet thread.",
        read: |counts| counts.returned,
    },
    KernelCount {
        name: "kernel_flows_added",
        help: "Directions of flows that got a line in the kernel's flow map.",
        read: |counts| counts.lines_added,
    },
    KernelCount {
        name: "kernel_map_full",
        help: "Times that a flow stayed with a packet thread because the flow map had no room.",
        read: |counts| counts.map_full,
    },
    KernelCount {
        name: "kernel_hops_full",
        help: "Times that a packet thread took back all its flows, because they had too many next \
               hops.",
        read: |counts| counts.hops_full,
    },
    KernelCount {
        name: "kernel_overtakings",
        help: "Times that a flow changed to the kernel path ahead of its own standing queue.",
        read: |counts| counts.overtakings,
    },
];

/// A count that a node with several pipes also reports for each of them.
pub(crate) struct PipeCount {
    /// The event, or `None` for all dropped packets.
    event: Option<Event>,
    /// Value of the label `outcome`, if this counts packets.
    pub(crate) outcome: Option<&'static str>,
}

/// All counts of single pipes.
pub(crate) const PIPE_COUNTS: &[PipeCount] = &[
    PipeCount { event: Some(Event::PacketsIn), outcome: Some("in") },
    PipeCount { event: Some(Event::PacketsOut), outcome: Some("out") },
    PipeCount { event: Some(Event::PortLosses), outcome: Some("lost") },
    PipeCount { event: Some(Event::SecondsSaturated), outcome: None },
    PipeCount { event: None, outcome: Some("dropped") },
];

impl PipeCount {
    /// Returns this count of a pipe.
    pub(crate) fn of(&self, pipe: &CounterSnapshot) -> u64 {
        self.event.map_or_else(|| pipe.drops_total(), |event| pipe.event(event))
    }
}

/// The counts of a node at one moment.
#[derive(Default)]
pub(crate) struct NodeCounts {
    /// The counts of each pipe. Empty until the pipes run.
    pub(crate) pipes: Vec<CounterSnapshot>,
    /// The counts of the store half.
    pub(crate) store: Vec<(&'static StoreCount, u64)>,
    /// The counts about the load.
    pub(crate) load: Vec<(&'static LoadCount, u64)>,
    /// How often reads began to go over TCP instead of RDMA, for each reason.
    pub(crate) fallbacks: Vec<(CardFallback, u64)>,
    /// The gateways of the node's routes.
    pub(crate) next_hops: Vec<NamedHop>,
    pub(crate) kernel: KernelCounts,
    /// Why the node has no kernel path.
    pub(crate) kernel_off: Option<OffReason>,
}

/// A gateway or a BGP peer, and whether it answers address requests.
pub(crate) struct NamedHop {
    pub(crate) attachment: String,
    pub(crate) address: IpAddr,
    pub(crate) is_silent: bool,
}

fn next_hops(layout: &Layout) -> Vec<NamedHop> {
    let named = |NextHop { station, is_silent }| NamedHop {
        attachment: layout.name_of(station.attachment).to_owned(),
        address: station.address.ip(),
        is_silent,
    };
    layout.next_hops().map(named).collect()
}

impl NodeCounts {
    /// Reads the present counts.
    pub(crate) fn read(state: &NodeState, witnesses: Option<&Witnesses>) -> Self {
        let pipes = state.pipes.get().into_iter().flat_map(|pipes| &pipes.counters);
        let pipes = pipes.map(|pipe| pipe.snapshot()).collect();
        let view = state.pipes.get().map(|pipes| &pipes.kernel);
        let kernel = view.map(KernelView::counts).unwrap_or_default();
        let kernel_off = view.and_then(KernelView::off);
        let load = LOAD_COUNTS.iter().map(|count| (count, (count.read)(&state.load))).collect();
        let of_packets = Self { pipes, load, kernel, kernel_off, ..Self::default() };
        let Some(store) = state.cluster.store() else { return of_packets };
        let counts = STORE_COUNTS.iter().map(|count| (count, (count.read)(&store, witnesses)));
        let fallbacks = CardFallback::ALL.map(|why| (why, store.card_status().fallbacks(why)));
        let next_hops = state.routing().map(|it| next_hops(&it.layout())).unwrap_or_default();
        Self { store: counts.collect(), fallbacks: fallbacks.into(), next_hops, ..of_packets }
    }

    /// Returns the counts of all pipes and the kernel path together, once the pipes run.
    pub(crate) fn of_all_pipes(&self) -> Option<CounterSnapshot> {
        let mut all = CounterSnapshot::of_node(&self.pipes);
        all.merge(&self.kernel.as_pipe());
        (!self.pipes.is_empty()).then_some(all)
    }

    /// Returns the counts of each pipe, if there are several.
    pub(crate) fn of_single_pipes(&self) -> &[CounterSnapshot] {
        if self.pipes.len() > 1 { &self.pipes } else { &[] }
    }

    /// Returns the counts under the names that released commands look for in a status report.
    pub(crate) fn named(&self) -> Vec<(String, u64)> {
        let mut named = self.of_all_pipes().map(|all| all.named()).unwrap_or_default();
        for (number, pipe) in self.of_single_pipes().iter().enumerate() {
            named.extend(PIPE_COUNTS.iter().map(|count| {
                let name = count.event.map_or("dropped", Event::name);
                (format!("pipe:{number}:{name}"), count.of(pipe))
            }));
        }
        match self.kernel_off {
            Some(reason) => named.push((format!("kernel_path_off:{}", reason.name()), 1)),
            None => named.extend((!self.pipes.is_empty()).then(|| ("kernel_path".to_owned(), 1))),
        }
        let of_kernel =
            KERNEL_COUNTS.iter().map(|it| (it.name.to_owned(), (it.read)(&self.kernel)));
        named.extend(of_kernel.filter(|(_, value)| *value > 0));
        for (count, value) in self.store.iter().filter(|(_, value)| *value > 0) {
            named.push((count.name.to_owned(), *value));
        }
        for (count, value) in self.load.iter().filter(|(_, value)| *value > 0) {
            named.push((count.name.to_owned(), *value));
        }
        for (reason, value) in self.fallbacks.iter().filter(|(_, value)| *value > 0) {
            named.push((format!("rdma_fallback:{}", reason.name()), *value));
        }
        for NamedHop { attachment, address, .. } in self.next_hops.iter().filter(|it| it.is_silent)
        {
            named.push((format!("next_hop_silent:{attachment}:{address}"), 1));
        }
        named
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counters::Counters;
    use crate::verdict::DropReason;
    use nearstate_store::disk::DiskCounts;

    #[test]
    fn a_status_report_has_the_released_names() {
        let pipe = Counters::default();
        pipe.add(Event::PacketsIn, 3);
        pipe.add_drop(DropReason::NoRoute);
        let mut counts = NodeCounts {
            pipes: vec![pipe.snapshot(); 2],
            store: vec![(&STORE_COUNTS[0], 4)],
            fallbacks: vec![(CardFallback::NoCard, 5)],
            ..NodeCounts::default()
        };
        for (name, value) in [
            ("packets_in", 6),
            ("drop:no-route", 2),
            ("pipe:0:packets_in", 3),
            ("pipe:1:port_losses", 0),
            ("pipe:1:seconds_saturated", 0),
            ("pipe:1:dropped", 1),
            ("disk_syncs", 4),
            ("rdma_fallback:no-card", 5),
        ] {
            assert!(counts.named().contains(&(name.to_owned(), value)), "{name}");
        }
        counts.pipes.pop();
        assert!(counts.named().iter().all(|(name, _)| !name.starts_with("pipe:")), "only one");
    }

    #[test]
    fn every_count_of_the_disk_is_reported() {
        for (name, _) in DiskCounts::default().named() {
            assert!(STORE_COUNTS.iter().any(|count| count.name == name), "{name}");
        }
    }
}
