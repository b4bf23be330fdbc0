//! Reads the metrics of packet threads, shards and members, and adds those of all features.
//!
//! A cluster without a majority changes neither its map nor its groups, so both go on naming dead
//! nodes. Metrics therefore count only the nodes that this one hears.

use super::families::Family;
use super::function_series;
use crate::commit_times;
use crate::counters::{CountKind, Event, ExtraEvent};
use crate::kernel_path::OffReason;
use crate::service::answers::counts::{KERNEL_COUNTS, NodeCounts, PIPE_COUNTS};
use crate::service::answers::{status, store_answers};
use crate::service::members::leaderless_shards::has_contact;
use crate::service::members::other_cluster::OtherCluster;
use crate::service::members::outdated_files::Witnesses;
use crate::service::scrape::Scrape;
use crate::service::state::node_state::NodeState;
use crate::verdict::DropReason;
use core::sync::atomic::Ordering;
use nearstate_placement::messages::api::{ShardRole, ShardStatus};
use nearstate_placement::messages::store_api::HeldPool;
use nearstate_placement::{Map, Member, MemberState};
use nearstate_store::host::clock::boot_now;
use nearstate_store::{NodeId, ReplicaLeases, ShardId};

/// The parts of a node that its metrics come from.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub(crate) state: &'a NodeState,
    pub(crate) other_cluster: &'a OtherCluster,
    pub(crate) witnesses: Option<&'a Witnesses>,
}

impl Sources<'_> {
    /// Reads the present values.
    pub(super) async fn scrape(self) -> Scrape {
        let Self { state, other_cluster, witnesses } = self;
        let now = boot_now();
        let mut scrape = Scrape::default();
        scrape.add_counts(&NodeCounts::read(state, witnesses));
        scrape.add_functions(state).await;
        for (pipe, share) in state.pipe_load(now).unwrap_or_default().busy_shares().enumerate() {
            scrape.add_real(Family::PipeBusy, &[&pipe], share);
        }
        let map = state.cluster.view.map();
        let contacts = state.cluster.store().map(|store| store.peer_contacts()).unwrap_or_default();
        let is_heard = |node| node == state.cluster.me || has_contact(node, now, &contacts);
        // A node may have tables for shards that the cluster has yet to add.
        let shards = status::of_shards(state, now).into_iter();
        for shard in shards.filter(|status| map.shard(status.shard).is_some()) {
            let large_bytes = state.cluster.store().and_then(|it| it.large_bytes(shard.shard));
            scrape.add_shard(&shard, large_bytes.unwrap_or(0), is_heard);
            if let Some(leases) =
                state.cluster.store().and_then(|it| it.replica_leases(shard.shard))
            {
                scrape.add_leases(shard.shard, &leases);
            }
            if shard.role == ShardRole::Owner
                && let Some(held) = store_answers::held_pools(state, shard.shard).await
                && held.is_current
            {
                held.pools.iter().for_each(|pool| scrape.add_pool(shard.shard, pool));
            }
        }
        scrape.add_map(&map, is_heard);
        super::tenant_series::add_to(&mut scrape, state).await;
        super::problems::add_to(&mut scrape, state);
        for feature in &state.features {
            feature.metrics(state, &mut scrape).await;
        }
        let (level, newest) = state.cluster.view.settings().mark();
        scrape.add(Family::Level, &[], level.into());
        scrape.add(Family::SettingsVersion, &[&"newest"], newest);
        scrape.add(Family::SettingsVersion, &[&"used"], state.served().default.chain.version());
        for (family, is_present) in [
            (Family::SettingsUnsaved, &state.has_unsaved_settings),
            (Family::SettingsUnusable, &state.has_unusable_settings),
            (Family::HostForwards, &state.is_bypassed),
        ] {
            scrape.add(family, &[], is_present.load(Ordering::Relaxed).into());
        }
        scrape.add(Family::OtherCluster, &[], other_cluster.current(state, now).is_some().into());
        scrape.add(Family::Uptime, &[], now.since_ns(state.profile.started) / 1_000_000_000);
        let pipes = state.pipes.get().into_iter().flat_map(|pipes| &pipes.counters);
        let times = pipes.map(|pipe| pipe.commit_times.cumulative()).reduce(commit_times::add);
        if let Some(times) = times {
            scrape.add_durations(Family::CommitDuration, times);
        }
        scrape
    }
}

impl Scrape {
    fn add_count(&mut self, name: &str, kind: CountKind, value: u64) {
        match kind {
            CountKind::Counter => self.add(Family::Events, &[&name], value),
            CountKind::Gauge => self.add(Family::Conditions, &[&name], value),
            CountKind::Packets { direction } => self.add(Family::Packets, &[&direction], value),
            CountKind::Bytes { direction } => self.add(Family::Bytes, &[&direction], value),
        }
    }

    fn add_counts(&mut self, counts: &NodeCounts) {
        if let Some(all) = counts.of_all_pipes() {
            for event in Event::ALL {
                self.add_count(event.name(), event.kind(), all.event(*event));
            }
            for event in ExtraEvent::ALL {
                self.add_count(event.name(), event.kind(), all.extra(*event));
            }
            for count in KERNEL_COUNTS {
                self.add_count(count.name, CountKind::Counter, (count.read)(&counts.kernel));
            }
            for reason in OffReason::ALL {
                let applies = counts.kernel_off == Some(*reason);
                self.add(Family::KernelPathOff, &[&reason.name()], applies.into());
            }
            for (way, reads) in all.access_counts() {
                self.add(Family::StateReads, &[&way], reads);
            }
            for reason in DropReason::ALL {
                self.add(Family::DroppedPackets, &[&reason.name()], all.drops(*reason));
            }
        }
        for (number, pipe) in counts.of_single_pipes().iter().enumerate() {
            for count in PIPE_COUNTS {
                if let Some(outcome) = count.outcome {
                    self.add(Family::PipePackets, &[&number, &outcome], count.of(pipe));
                }
            }
        }
        for hop in &counts.next_hops {
            self.add(Family::NextHopSilent, &[&hop.attachment, &hop.address], hop.is_silent.into());
        }
        for (count, value) in &counts.store {
            self.add_count(count.name, count.kind, *value);
        }
        for (count, value) in &counts.load {
            self.add_count(count.name, count.kind, *value);
        }
        for (reason, times) in &counts.fallbacks {
            self.add(Family::RdmaFallbacks, &[&reason.name()], *times);
        }
    }

    async fn add_functions(&mut self, state: &NodeState) {
        let pipes = state.pipe_counters().to_vec();
        let counts_lost = pipes.iter().map(|it| it.functions.counts_lost.load(Ordering::Relaxed));
        self.add(Family::FunctionOutputsLost, &[&"count"], counts_lost.sum());
        self.add(Family::FunctionOutputsLost, &[&"line"], state.load.function_log.lost(&pipes));
        // Thousands of rules would delay the store's thread.
        let series = tokio::task::spawn_blocking(move || function_series::of(&pipes)).await;
        for (name, value) in series.unwrap_or_default() {
            let family =
                if name.is_reason { Family::FunctionDrops } else { Family::FunctionEvents };
            self.add(family, &[&name.function, &name.term.name, &name.label], value);
        }
    }

    fn add_shard(
        &mut self,
        status: &ShardStatus,
        large_bytes: u64,
        is_heard: impl Fn(NodeId) -> bool,
    ) {
        let shard = status.shard.0;
        let voters = status.voters.iter().filter(|voter| is_heard(**voter)).count();
        let has_leader = match status.role {
            ShardRole::Owner => true,
            // It has no lease.
            ShardRole::Leader => false,
            _ => status.leader.is_some_and(is_heard) && voters * 2 > status.voters.len(),
        };
        self.add(Family::ShardOwned, &[&shard], (status.role == ShardRole::Owner).into());
        self.add(Family::ShardHasLeader, &[&shard], has_leader.into());
        self.add(Family::ShardVoters, &[&shard], voters as u64);
        self.add(Family::ShardVotersConfigured, &[&shard], status.voters.len() as u64);
        self.add(Family::ShardEntries, &[&shard], status.entries);
        self.add(Family::ShardCapacity, &[&shard], status.capacity);
        self.add(Family::ShardLargeBytes, &[&shard], large_bytes);
        // The largest number stands for a lag that the leader does not know.
        for (node, entries) in status.lag.iter().filter(|(_, entries)| *entries < u64::MAX) {
            self.add(Family::ReplicaLag, &[&shard, &node.0], *entries);
        }
    }

    fn add_leases(&mut self, ShardId(shard): ShardId, leases: &ReplicaLeases) {
        self.add(Family::ReplicaLeaseHeld, &[&shard], leases.is_held.into());
        self.add(Family::ReplicaLeaseRefused, &[&shard], leases.is_refused.into());
        self.add(Family::ReplicaLeaseHolders, &[&shard], leases.holders.len() as u64);
        self.add(Family::ReplicaLeaseLongWaits, &[&shard], leases.long_waits);
        self.add(Family::ReplicaLeaseRefusals, &[&shard], leases.refusals);
        self.add(Family::ReplicaBacklogPauses, &[&shard], leases.backlog_pauses);
    }

    fn add_pool(&mut self, ShardId(shard): ShardId, held: &HeldPool) {
        let pool = held.pool.0;
        self.add(Family::PortBlocks, &[&pool, &shard], held.blocks.into());
        self.add(Family::PortBlocksUsed, &[&pool, &shard], held.blocks_held.into());
        for (protocol, ports) in ["tcp", "udp", "icmp"].into_iter().zip(held.live) {
            self.add(Family::PortsUsed, &[&pool, &shard, &protocol], ports);
        }
    }

    fn add_map(&mut self, map: &Map, is_heard: impl Fn(NodeId) -> bool) {
        let state_of = |member: &Member| match member.state {
            MemberState::Alive if !is_heard(member.id) => MemberState::Suspected,
            state => state,
        };
        for state in [MemberState::Alive, MemberState::Suspected, MemberState::Leaving] {
            let members = map.members.iter().filter(|member| state_of(member) == state).count();
            self.add(Family::Members, &[&state.name()], members as u64);
        }
        self.add(Family::ReplicasWanted, &[], map.replicas_wanted.into());
        self.add(Family::MapVersion, &[], map.epoch.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counters::Counters;
    use crate::service::answers::counts::STORE_COUNTS;
    use crate::state_access::Access;
    use nearstate_store::link::rdma::card_status::CardFallback;
    use nearstate_store::{LogIndex, PoolId, Term};

    fn owned_shard() -> ShardStatus {
        ShardStatus {
            shard: ShardId(1),
            role: ShardRole::Owner,
            term: Term(4),
            leader: Some(NodeId(1)),
            applied: LogIndex(9),
            last_log: LogIndex(9),
            lease_left_ms: 30,
            entries: 10,
            capacity: 64,
            voters: (1..=5).map(NodeId).collect(),
            changing: false,
            lag: vec![(NodeId(2), 3), (NodeId(3), u64::MAX)],
        }
    }

    fn scrape() -> Scrape {
        let pipe = Counters::default();
        pipe.add(Event::PacketsIn, 5);
        pipe.add(Event::PacketsOut, 3);
        pipe.add(Event::Commits, 2);
        pipe.add(Event::PortLosses, 8);
        pipe.note_down(1);
        pipe.add_accesses(Access::Local, 7);
        pipe.add_drops(DropReason::TableFull, 2);
        pipe.commit_times.add(150_000);
        let counts = NodeCounts {
            pipes: vec![Counters::default().snapshot(), pipe.snapshot()],
            store: STORE_COUNTS.iter().map(|count| (count, 1)).collect(),
            fallbacks: vec![(CardFallback::NoCard, 4)],
            ..NodeCounts::default()
        };
        let pool = HeldPool {
            pool: PoolId(0),
            blocks: 100,
            blocks_held: 4,
            fullest: (1, 2),
            blocks_per_holder_max: 8,
            live: [6, 5, 0],
            resting: [0; 3],
        };
        let mut scrape = Scrape::default();
        scrape.add_durations(Family::CommitDuration, pipe.commit_times.cumulative());
        scrape.add_counts(&counts);
        scrape.add_shard(&owned_shard(), 700, |_| true);
        scrape.add_pool(ShardId(1), &pool);
        let mut leases = ReplicaLeases::default();
        (leases.holders, leases.long_waits, leases.refusals) = (vec![NodeId(2), NodeId(3)], 9, 4);
        scrape.add_leases(ShardId(1), &leases);
        scrape.add_map(&Map::unformed(), |_| true);
        scrape
    }

    #[test]
    fn each_count_has_one_line_with_its_labels() {
        let text = scrape().text().unwrap();
        for line in [
            "# TYPE nearstate_packets_total counter",
            "nearstate_packets_total{direction=\"in\"} 5",
            "nearstate_packets_total{direction=\"out\"} 3",
            "nearstate_dropped_packets_total{reason=\"table-full\"} 2",
            "nearstate_dropped_packets_total{reason=\"parking-full\"} 0",
            "nearstate_state_reads_total{way=\"local\"} 7",
            "nearstate_events_total{event=\"commits\"} 2",
            "nearstate_conditions{condition=\"interfaces_down\"} 1",
            "nearstate_shard_owned{shard=\"1\"} 1",
            "nearstate_shard_entries{shard=\"1\"} 10",
            "nearstate_shard_large_value_bytes{shard=\"1\"} 700",
            "nearstate_replica_lag_entries{node=\"2\",shard=\"1\"} 3",
            "nearstate_replica_lease_held{shard=\"1\"} 0",
            "nearstate_replica_lease_holders{shard=\"1\"} 2",
            "nearstate_replica_lease_long_waits_total{shard=\"1\"} 9",
            "nearstate_replica_lease_refusals_total{shard=\"1\"} 4",
            "nearstate_members{state=\"alive\"} 0",
            "nearstate_pipe_packets_total{outcome=\"in\",pipe=\"1\"} 5",
            "nearstate_pipe_packets_total{outcome=\"lost\",pipe=\"1\"} 8",
            "nearstate_pipe_packets_total{outcome=\"dropped\",pipe=\"0\"} 0",
            "nearstate_events_total{event=\"disk_syncs\"} 1",
            "nearstate_conditions{condition=\"files_outdated\"} 1",
            "nearstate_rdma_fallbacks_total{reason=\"no-card\"} 4",
            "nearstate_map_version 0",
            "# TYPE nearstate_commit_duration_seconds histogram",
            "nearstate_commit_duration_seconds_bucket{le=\"0.0001\"} 0",
            "nearstate_commit_duration_seconds_bucket{le=\"0.0002\"} 1",
            "nearstate_commit_duration_seconds_count 1",
            "nearstate_port_blocks_used{pool=\"0\",shard=\"1\"} 4",
            "nearstate_ports_used{pool=\"0\",protocol=\"udp\",shard=\"1\"} 5",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
        assert!(!text.contains("node=\"3\""), "an unknown lag has no line:\n{text}");
    }

    #[test]
    fn silent_nodes_are_no_leaders_voters_or_live_members() {
        let member = |id| Member {
            id: NodeId(id),
            name: format!("n{id}"),
            address: ([127, 0, 0, 1], 1).into(),
            ports: Vec::new(),
            state: MemberState::Alive,
        };
        let map = Map { members: (1..=5).map(member).collect(), ..Map::unformed() };
        for (role, heard, has_leader) in [
            (ShardRole::Follower, &[1, 2, 3][..], 1),
            (ShardRole::Follower, &[2, 3, 4, 5], 0),
            (ShardRole::Follower, &[1, 2], 0),
            (ShardRole::Leader, &[1, 2, 3], 0),
        ] {
            let is_heard = |node: NodeId| heard.contains(&node.0);
            let mut scrape = Scrape::default();
            scrape.add_shard(&ShardStatus { role, ..owned_shard() }, 0, is_heard);
            scrape.add_map(&map, is_heard);
            let text = scrape.text().unwrap();
            for line in [
                format!("nearstate_shard_has_leader{{shard=\"1\"}} {has_leader}\n"),
                format!("nearstate_shard_voters{{shard=\"1\"}} {}\n", heard.len()),
                format!("nearstate_members{{state=\"alive\"}} {}\n", heard.len()),
                format!("nearstate_members{{state=\"suspected\"}} {}\n", 5 - heard.len()),
            ] {
                assert!(text.contains(&line), "{line} is missing in\n{text}");
            }
        }
    }
}
