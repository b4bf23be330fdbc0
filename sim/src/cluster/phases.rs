//! Leads a cluster from one phase to the next: forming, faults, recovery and the final writes.

use super::{Cluster, Followers, MS, Order, Phase};
use crate::evidence::{SHARDS, Violation};
use crate::processes::process::Process;
use crate::world::faults::HoldUps;
use crate::{log, words};
use nearstate_store::{NodeId, ShardId, Time};

/// Time limit for the recovery after the last fault.
const RECOVERY_NS: u64 = 20_000 * MS;
/// Duration of the load on the recovered cluster.
const HEALTHY_NS: u64 = 1_000 * MS;
/// Idle time at the end, in which all expiring entries expire.
const IDLE_NS: u64 = 8_000 * MS;

impl Cluster {
    /// Returns the next phase, or the current one if it is not over.
    pub(super) fn go_on(&mut self) -> Phase {
        let now = self.simulation.now;
        let missing = match self.phase {
            Phase::Forms | Phase::Recovering(_) | Phase::Healthy(_) | Phase::Idle(_) => {
                self.missing()
            }
            _ => None,
        };
        let missing = missing.or_else(|| self.missing_in_tenants());
        let is_late = |since: Time| now.since_ns(since) > RECOVERY_NS;
        match self.phase {
            Phase::Forms if missing.is_none() => self.begin_faults(),
            Phase::Recovering(since) if missing.is_none() => {
                self.recovered_ns = now.since_ns(since);
                log::note_for(NodeId(0), "recovered".to_owned());
                Phase::Healthy(now.plus_ns(HEALTHY_NS))
            }
            Phase::Healthy(until) if now >= until && missing.is_none() => Phase::Draining(now),
            Phase::Idle(until) if now >= until && missing.is_none() => {
                self.request_final_write(ShardId(1))
            }
            Phase::Forms if is_late(Time(0)) => self.give_up(missing),
            Phase::Recovering(since) | Phase::Healthy(since) | Phase::Idle(since)
                if is_late(since) =>
            {
                self.give_up(missing)
            }
            Phase::Draining(since) if is_late(since) => {
                let text = format!("a client has waited since {}", words::seconds(since));
                self.broken.push(Violation { property: "R2", text });
                Phase::Failed
            }
            // Port mappings live for minutes, so this phase does not wait for their expiry.
            Phase::Draining(since) if self.carries_packets() => {
                let is_over = match &self.play {
                    Some(play) => play.is_over(now, since) && self.owned_entries().is_some(),
                    None => self.flows.are_finished(),
                };
                if is_over && self.has_reports() { Phase::Done } else { self.phase }
            }
            Phase::Draining(_) => {
                let processes = self.simulation.processes_mut();
                let busy = processes.map(Process::rest).filter(|rests| !rests).count();
                if busy == 0 { Phase::Idle(now.plus_ns(IDLE_NS)) } else { self.phase }
            }
            Phase::FinalWrite(shard) => self.await_final_write(shard),
            same => same,
        }
    }

    /// Records that the cluster did not recover in time.
    fn give_up(&mut self, missing: Option<String>) -> Phase {
        let text = format!("not recovered in time: {}", missing.unwrap_or_default());
        self.broken.push(Violation { property: "R2", text });
        Phase::Failed
    }

    /// All nodes have joined: starts the load and the faults.
    fn begin_faults(&mut self) -> Phase {
        let now = self.simulation.now;
        if self.is_calm() {
            self.simulation.order(now, Order::BeginFlow);
            return Phase::Healthy(now.plus_ns(self.faulty_ns));
        }
        self.simulation.order(now.plus_ns(self.faulty_ns), Order::EndFaults);
        let hold_ups = self.scenario.hold_ups;
        self.simulation.common.hold_ups = hold_ups;
        for process in self.simulation.processes_mut() {
            process.hold_up(hold_ups);
            if !process.is_used() {
                process.load();
            }
        }
        self.delay_last_host();
        self.schedule_next_fault();
        if self.followers == Followers::Troubled {
            self.simulation.order(now, Order::TroubleHolder);
        }
        if self.scenario.has_orchestrators {
            // A second orchestrator wants the same number of nodes.
            self.start_orchestrator(&self.simulation.common.maps.newest());
        }
        if self.carries_packets() {
            self.simulation.order(now, Order::BeginFlow);
        }
        if self.simulation.common.packets.as_ref().is_some_and(|packets| packets.has_streams) {
            self.simulation.order(now, Order::SendStream);
        }
        Phase::Faults
    }

    fn request_final_write(&mut self, shard: ShardId) -> Phase {
        let leader = self.leader(shard).and_then(|status| self.host_of(status.leader?));
        let Some(leader) = leader else { return self.phase };
        if let Some(process) = &mut self.simulation.host_state(leader).process {
            process.write_last(shard);
        }
        Phase::FinalWrite(shard)
    }

    /// Records the table contents of all voters once they have applied the last write.
    fn await_final_write(&mut self, shard: ShardId) -> Phase {
        let last_write =
            self.simulation.processes().find_map(|(_, process)| process.last_write(shard));
        match last_write {
            None => Phase::FinalWrite(shard),
            Some(Err(_)) => self.request_final_write(shard),
            Some(Ok(index)) => {
                let voters = self.leader(shard).map(|status| status.voters).unwrap_or_default();
                let processes = || voters.iter().filter_map(|node| self.process_of(*node));
                let applied =
                    |process: &Process| process.status(shard).and_then(|status| status.applied);
                if processes().any(|process| applied(process) < Some(index)) {
                    return Phase::FinalWrite(shard);
                }
                processes().for_each(|process| process.dump(shard, index));
                if shard.0 == SHARDS {
                    Phase::Done
                } else {
                    self.request_final_write(ShardId(shard.0 + 1))
                }
            }
        }
    }

    /// Ends all faults.
    pub(super) fn end_faults(&mut self) {
        log::note_for(NodeId(0), "all faults end".to_owned());
        self.simulation.common.network.end_faults();
        self.repair_all_disks();
        self.simulation
            .hosts
            .iter()
            .map(|host_state| host_state.id)
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|host| self.restore_key(host));
        self.visitor_host().into_iter().for_each(|visitor| drop(self.end(visitor, true, true)));
        self.simulation.common.hold_ups = HoldUps::NEVER;
        for process in self.simulation.processes_mut() {
            process.hold_up(HoldUps::NEVER);
        }
        self.phase = Phase::Recovering(self.simulation.now);
        self.simulation.collect_arrivals();
    }
}
