//! Injects faults into the cluster one after the other, and restarts processes that have ended.

use crate::cluster::{Cluster, MS, Order, Phase, all_shards, shards};
use crate::evidence::{SHARDS, Violation};
use crate::log;
use crate::processes::process::Process;
use crate::processes::startup::{ExitReason, Origin, REPLICAS};
use crate::world::fault_targets::Aim;
use crate::world::faults::{Kind, draw_links, draw_ns};
use crate::world::network::{HostId, Link, links_text};
use core::ops::RangeInclusive;
use nearstate_nf_node::service::join::identify::Identity;
use nearstate_placement::MemberState;
use nearstate_store::consensus::ShardStatus;
use nearstate_store::{NodeId, ShardId};

impl Cluster {
    /// Schedules the next fault.
    pub(crate) fn schedule_next_fault(&mut self) {
        let (at, kind) = self.scenario.next(self.simulation.now, &mut self.dice);
        self.simulation.order(at, Order::Fault(kind));
    }

    /// Injects a fault during the fault phase, and schedules the next one.
    pub(crate) fn run_scheduled_fault(&mut self, kind: Kind) {
        if self.phase == Phase::Faults {
            self.inject_fault(kind);
            self.schedule_next_fault();
        }
    }

    /// Injects a fault without scheduling another one.
    pub(crate) fn inject_fault(&mut self, kind: Kind) {
        if self.phase != Phase::Faults {
            return;
        }
        let is_well = self.simulation.common.network.is_open()
            && self.can_lose_one()
            && shards().all(|shard| self.leader(shard).is_some());
        if self.scenario.aim.needs_healthy_cluster() && !is_well {
            return;
        }
        let hosts: Vec<HostId> = self.simulation.processes().map(|(host, _)| host).collect();
        if !hosts.is_empty() && self.inject_into(&hosts, kind) {
            self.faults.add(kind);
        }
        self.simulation.collect_arrivals();
    }

    fn inject_into(&mut self, hosts: &[HostId], kind: Kind) -> bool {
        let shard = ShardId(1 + self.dice.below(SHARDS.into()) as u16);
        // Three of four faults hit the owner of a shard.
        let owner = self.leader(shard).and_then(|status| self.host_of(status.leader?));
        let other = hosts[self.dice.below(hosts.len() as u64) as usize];
        let victim = owner.filter(|_| self.dice.below(4) > 0).unwrap_or(other);
        match kind {
            Kind::Kill | Kind::PowerLoss => {
                let keeps = self.scenario.is_durable;
                let power = kind == Kind::Kill;
                // Without logs a disk still holds the cluster's mark, which says where the node was
                // a member.
                let stays = keeps || self.dice.below(2) == 0;
                (keeps || self.can_lose_one()) && self.end(victim, power, stays).is_some()
            }
            Kind::Storm => {
                self.prepare_second_power_loss();
                hosts.iter().all(|host| self.end(*host, false, true).is_some())
            }
            Kind::Exchange => self.swap_addresses(hosts),
            Kind::Amnesia => {
                !self.scenario.has_orchestrators
                    && self.can_lose_one()
                    && self.restart_without_memory(victim)
            }
            Kind::Damage => self.damage_file(victim),
            Kind::FullDisk => self.limit_disk(victim, 0, 0, "has no room on its disk"),
            Kind::BadSync if self.scenario.aim == Aim::Votes => {
                hosts.iter().all(|host| self.limit_disk(*host, usize::MAX, 100, "cannot sync"))
            }
            Kind::BadSync => self.limit_disk(victim, usize::MAX, 100, "cannot sync"),
            Kind::Pause => {
                self.pause(victim, 5 * MS..=2_000 * MS);
                self.miss_active_node(victim, other);
                true
            }
            Kind::Cut => {
                let all: Vec<HostId> =
                    self.simulation.hosts.iter().map(|host_state| host_state.id).collect();
                let links = draw_links(&all, &mut self.dice);
                self.cut_for(links, 5 * MS..=3_000 * MS);
                self.miss_active_node(victim, other);
                true
            }
            Kind::Clog => self.reorder_links(victim, hosts),
            Kind::Slow => {
                let by = draw_ns(&mut self.dice, 100_000..=100 * MS);
                self.note_for(victim, format!("slow to {other} by {} us", by / 1000));
                self.simulation.common.network.slow((victim, other), by);
                true
            }
            Kind::Forget => {
                self.break_connections(victim);
                if self.scenario.aim == Aim::Leases || self.dice.below(2) == 0 {
                    let others = hosts.iter().copied().filter(|host| *host != victim);
                    let links = others.flat_map(|other| [(victim, other), (other, victim)]);
                    self.cut_for(links.collect(), 200 * MS..=1_600 * MS);
                }
                true
            }
            Kind::HandOver => self.hand_over(shard),
            Kind::DeafSeeds => self.start_with_faulty_seeds(),
            Kind::OldKey => self.restart_with_old_key(),
            Kind::RestartAll => self.restart_all(),
            Kind::Restore => self.restore(victim),
            Kind::Visit => self.start_visitor(),
        }
    }

    /// Lets a node act as a backup on a switch that misses its active node. Only hosts with odd
    /// numbers are ever active, so that other faults still last until an election timeout.
    fn miss_active_node(&self, active: HostId, backup: HostId) {
        let process = self.simulation.processes().find(|(host, _)| *host == backup);
        if let Some((_, process)) = process.filter(|_| active != backup && active.0 % 2 == 1) {
            log::note_for(process.member(), "misses the active node of its switch".to_owned());
            process.with_store(|store| {
                tokio::spawn(async move { store.disconnect_silent_members().await })
            });
        }
    }

    /// Ends a process and damages one of its files.
    fn damage_file(&mut self, victim: HostId) -> bool {
        if !self.can_lose_one() || self.end(victim, true, true).is_none() {
            return false;
        }
        log::note_for(NodeId(0), format!("a file of {victim} is damaged"));
        self.simulation.host_state(victim).hardware.disk.damage();
        true
    }

    /// Cuts all links of a host. Each heals at its own time, so packets arrive in another order.
    fn reorder_links(&mut self, victim: HostId, hosts: &[HostId]) -> bool {
        let others = hosts.iter().copied().filter(|host| *host != victim);
        let links: Vec<Link> =
            others.flat_map(|other| [(victim, other), (other, victim)]).collect();
        self.cut(&links);
        for link in links {
            let until = self.soon(5 * MS..=500 * MS);
            self.simulation.order(until, Order::Heal(vec![link]));
        }
        true
    }

    pub(crate) fn soon(&mut self, range_ns: RangeInclusive<u64>) -> nearstate_store::Time {
        self.simulation.now.plus_ns(draw_ns(&mut self.dice, range_ns))
    }

    fn note_for(&self, host: HostId, text: String) {
        let process = self.simulation.processes().find(|(id, _)| *id == host);
        log::note_for(process.map_or(NodeId(0).into(), |(_, process)| process.member()), text);
    }

    pub(crate) fn break_connections(&self, host: HostId) {
        self.note_for(host, "its connections break".to_owned());
        self.simulation.common.network.break_connections(host);
    }

    pub(crate) fn pause(&mut self, host: HostId, range_ns: RangeInclusive<u64>) {
        let ns = draw_ns(&mut self.dice, range_ns);
        self.note_for(host, format!("paused for {} ms", ns / MS));
        self.simulation.stop(host, self.simulation.now.plus_ns(ns));
    }

    pub(crate) fn cut_for(&mut self, links: Vec<Link>, range_ns: RangeInclusive<u64>) {
        self.cut(&links);
        let until = self.soon(range_ns);
        self.simulation.order(until, Order::Heal(links));
    }

    pub(crate) fn cut(&self, links: &[Link]) {
        log::note_for(NodeId(0), format!("cut {}", links_text(links)));
        links.iter().for_each(|link| self.simulation.common.network.cut(*link, true));
    }

    pub(crate) fn heal(&mut self, links: &[Link]) {
        log::note_for(NodeId(0), format!("healed {}", links_text(links)));
        links.iter().for_each(|link| self.simulation.common.network.cut(*link, false));
        self.simulation.collect_arrivals();
    }

    /// Returns whether the cluster survives the loss of one node's memory. State that no majority
    /// remembers is lost for good, which no property forbids.
    ///
    /// A group that changes its voters also needs a majority of the old voters. One of those may be
    /// lost already, so such a group may not lose another.
    pub(crate) fn can_lose_one(&self) -> bool {
        let alive = |voter: &NodeId| {
            let is_itself = |host| {
                !self.impostors.contains(&host) && self.operators.restored.get(&host) != Some(voter)
            };
            self.host_of(*voter).is_some_and(is_itself)
        };
        let map = self.map();
        let is_safe = |shard| {
            let leader = self.leader(shard).filter(|status| !self.is_deposed(status));
            leader.is_some_and(|ShardStatus { voters, changing, .. }| {
                !changing && voters.len() >= usize::from(REPLICAS) && voters.iter().all(alive)
            })
        };
        let members = map.members.iter().filter(|member| !member.state.is_past());
        let all_there = map.alive().count() == usize::from(self.wanted_nodes)
            && members.into_iter().all(|m| m.state == MemberState::Alive && alive(&m.id));
        // An order for two replicas may be on its way, and two do not survive the loss of one.
        let keeps_three = self.wanted_replicas >= REPLICAS;
        let loses_another = self.has_leaving_node() || self.may_stop_a_surplus_node();
        all_there && keeps_three && !loses_another && all_shards().all(is_safe)
    }

    /// Returns whether a voter knows a later term than this leader. The group may then have other
    /// voters than the leader believes.
    fn is_deposed(&self, leader: &ShardStatus) -> bool {
        let status_of = |voter: &NodeId| self.process_of(*voter)?.status(leader.shard);
        leader.voters.iter().filter_map(status_of).any(|status| status.term > leader.term)
    }

    /// Returns whether a node that was told to leave still runs. The map shows that only later, and
    /// the node's groups lose a voter when it ends.
    fn has_leaving_node(&self) -> bool {
        let mut processes = self.simulation.processes();
        processes.any(|(host, process)| process.is_leaving.get() && !self.is_visitor(host))
    }

    /// Returns whether an orchestrator runs, or may still start, a node too many. That node can
    /// become a voter before the orchestrator stops it, and a stop waits only for a limited time.
    fn may_stop_a_surplus_node(&self) -> bool {
        let nodes = self.simulation.processes().filter(|(host, _)| !self.is_visitor(*host));
        let has_too_many = nodes.count() > usize::from(self.wanted_nodes);
        self.orchestrators.iter().any(|it| has_too_many || it.wanted_nodes > self.wanted_nodes)
    }

    /// Ends a process and schedules its successor, which keeps the disk if `stays`. Returns the
    /// identity of the process, if it had one.
    pub(crate) fn end(
        &mut self,
        host: HostId,
        power: bool,
        stays: bool,
    ) -> Option<Option<Identity>> {
        self.note_for(host, if power { "killed" } else { "loses power" }.to_owned());
        let identity = self.simulation.end(host, power)?;
        self.impostors.remove(&host);
        if self.is_visitor(host) {
            // The next visitor is a new node.
            self.simulation.host_state(host).hardware.disk.wipe();
            return Some(identity);
        }
        if !stays {
            self.simulation.host_state(host).hardware.disk.wipe();
        }
        // Without its disk a founder may form a second cluster while all other nodes are down. So a
        // durable founder that lost its disk joins instead.
        let may_form = stays || !self.scenario.is_durable;
        let founds = host == HostId(1) && may_form && !self.scenario.has_orchestrators;
        self.next_starts.insert(host, if founds { Origin::Forms } else { Origin::Joins });
        if !self.scenario.has_orchestrators {
            let again = self.soon(10 * MS..=1_000 * MS);
            self.simulation.order(again, Order::Restart(host));
        }
        Some(identity)
    }

    /// Restarts a process with its old id but without its memory. Other nodes must not accept it.
    fn restart_without_memory(&mut self, host: HostId) -> bool {
        let Some(Some(identity)) = self.end(host, true, false) else { return false };
        self.next_starts.insert(host, Origin::Impersonates(Box::new(identity)));
        self.impostors.insert(host);
        let until = self.soon(1_000 * MS..=3_000 * MS);
        self.simulation.order(until, Order::ReplaceImpostor(host));
        true
    }

    /// Replaces an impostor with a new node.
    pub(crate) fn replace_impostor(&mut self, host: HostId) {
        if self.impostors.contains(&host) {
            self.end(host, true, false);
        }
    }

    /// Limits the room or the syncs of a disk for a while.
    fn limit_disk(&mut self, host: HostId, room: usize, failures: u64, how: &str) -> bool {
        self.note_for(host, how.to_owned());
        self.simulation.host_state(host).hardware.disk.each(|disk| disk.limit(room, failures));
        let until = self.soon(5 * MS..=2_000 * MS);
        self.simulation.order(until, Order::RepairDisk(host));
        true
    }

    pub(crate) fn repair_disk(&mut self, host: HostId) {
        self.simulation.host_state(host).hardware.disk.each(|disk| disk.limit(usize::MAX, 0));
    }

    pub(crate) fn repair_all_disks(&mut self) {
        for host_state in &self.simulation.hosts {
            host_state.hardware.disk.each(|disk| disk.limit(usize::MAX, 0));
        }
    }

    /// Starts a process on an empty host.
    pub(crate) fn restart(&mut self, host: HostId) {
        self.simulation.common.network.power(host);
        if self.simulation.host_state(host).process.is_some() {
            return;
        }
        let origin = self.next_starts.remove(&host).unwrap_or(Origin::Joins);
        let how = match &origin {
            Origin::Forms | Origin::Joins => "anew".to_owned(),
            Origin::Visits => "as a visitor".to_owned(),
            Origin::Impersonates(identity) => format!("with the id of {}", identity.life.node),
        };
        log::note_for(NodeId(0), format!("{host} starts {how}"));
        self.simulation.begin(host, origin);
        self.simulation.collect_arrivals();
    }

    /// Restarts processes that have ended by themselves.
    pub(crate) fn restart_ended_processes(&mut self) {
        let ended = |(host, process): (HostId, &Process)| Some((host, process.exit_reason()?));
        let over: Vec<(HostId, ExitReason)> =
            self.simulation.processes().filter_map(ended).collect();
        for (host, exit_reason) in over {
            if exit_reason == ExitReason::Panicked {
                let text = format!("a process of {host} panicked");
                self.broken.push(Violation { property: "assertion", text });
            }
            self.end(host, true, true);
        }
    }

    pub(super) fn hand_over(&mut self, shard: ShardId) -> bool {
        let Some(status) = self.leader(shard) else { return false };
        let slowest = status.voters.iter().copied().min_by_key(|voter| {
            self.host_of(*voter)
                .map(|host| self.simulation.host_state(host).hardware.rate.drift_ppm)
        });
        let any = status.voters[self.dice.below(status.voters.len() as u64) as usize];
        let to = slowest.filter(|_| self.scenario.aim == Aim::Leases).unwrap_or(any);
        let Some(leader) = self.process_of(status.leader.unwrap_or_default()) else {
            return false;
        };
        log::note_for(leader.member(), format!("transfers {shard} to {to}"));
        let asked = leader.with_store(|store| {
            // The transfer may fail if the leader has changed or there is none.
            tokio::spawn(async move { drop(store.transfer_leader(shard, to).await) })
        });
        asked.is_some()
    }
}
