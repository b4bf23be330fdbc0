//! Operator actions on clusters, and the properties that they must not break (see
//! [`crate::world::fault_targets::Aim::Operators`]).
//!
//! Operators start nodes without reachable seeds, with an old key or with files of a backup. They
//! restart all nodes together, and add visitors: nodes that only replay a capture and end soon.
//!
//! O1: two clusters of one name never serve at the same time. O2: a node that acknowledged an entry
//! never votes without it. O3: a visitor never votes, so no shard can lose its majority with it.

use crate::cluster::key_changes;
use crate::cluster::{Cluster, MS, Order, Phase, all_shards};
use crate::evidence::{Release, Violation};
use crate::log::{self, Member};
use crate::processes::simulation::Simulation;
use crate::processes::startup::Origin;
use crate::words;
use crate::world::faults::{Kind, Scenario, draw_ns};
use crate::world::network::{HostId, Link, links_text};
use core::ops::RangeInclusive;
use nearstate_placement::Map;
use nearstate_store::consensus::Role;
use nearstate_store::net::cluster_key::KEY_BYTES;
use nearstate_store::{ClusterKey, LogIndex, NodeId, ShardId, Time};
use std::collections::BTreeMap;

/// One of this many administrator steps continues a backup.
const BACK_UPS_ONE_OF: u64 = 8;
/// One of this many backup steps copies a single directory; the others copy all, as a disk snapshot
/// does.
const SLOW_BACK_UPS_ONE_OF: u64 = 4;
/// Minimum age of a restored backup. The other nodes may not know yet what a node acknowledged in
/// its last second.
const COPY_AGE_MIN_NS: u64 = 2_000 * MS;
/// Duration of faults of the seeds, and of an old key.
const FAULT_NS: RangeInclusive<u64> = 2_000 * MS..=40_000 * MS;
/// Duration of a pause of all seeds. It is short because the cluster does not work meanwhile.
const SEED_PAUSE_NS: RangeInclusive<u64> = 2_000 * MS..=8_000 * MS;
/// Time until a visitor is stopped.
const VISIT_NS: RangeInclusive<u64> = 20 * MS..=4_000 * MS;

/// State of the operators' actions.
#[derive(Default)]
pub(crate) struct Operators {
    /// Hosts with restored files, and the nodes that wrote these files.
    pub(crate) restored: BTreeMap<HostId, NodeId>,
    /// The last committed index that each node has acknowledged.
    acknowledged: BTreeMap<(Member, ShardId), LogIndex>,
    /// Whether all nodes have lost their memory and the next cluster is incomplete. Load starts
    /// later, since the checks need shards with three replicas.
    pub(crate) forms_again: bool,
    /// Released packets of former clusters.
    pub(crate) ended: BTreeMap<u8, Vec<Release>>,
}

/// Returns the current key of the cluster, and an old one.
fn keys() -> [ClusterKey; 2] {
    [1, 2].map(|byte| ClusterKey::new([byte; KEY_BYTES]))
}

/// Writes the cluster's key to all hosts, if the scenario uses keys. With `key_changes` the key
/// changes from then on, unless the scenario has a fault with keys.
pub(crate) fn give_keys(
    simulation: &mut Simulation<Order>,
    scenario: &Scenario,
    key_changes: bool,
) {
    if scenario.happens(Kind::OldKey) {
        let hosts = simulation.hosts.iter_mut();
        hosts.for_each(|host_state| host_state.hardware.key = Some(keys()[0].clone()));
    } else if key_changes {
        key_changes::begin(simulation);
    }
}

/// Faults of the seeds while a node starts.
#[derive(Clone, Copy, Debug)]
enum SeedFault {
    Refuse,
    Silent,
    Paused,
}

impl Cluster {
    /// Restarts a node of a running cluster while its seeds do not answer.
    pub(crate) fn start_with_faulty_seeds(&mut self) -> bool {
        let Some(victim) = self.draw_founder_or_other() else { return false };
        if !self.can_lose_one() {
            return false;
        }
        let fault =
            [SeedFault::Refuse, SeedFault::Silent, SeedFault::Paused][self.dice.below(3) as usize];
        // A node with an empty disk knows no cluster. It must be able to distinguish its seeds from
        // absent ones, so only refusals are allowed.
        let stays = self.scenario.is_durable || matches!(fault, SeedFault::Refuse);
        let is_container = stays && self.draw_containers();
        if self.end(victim, is_container, stays).is_none() {
            return false;
        }
        if is_container {
            self.replace_container(victim);
        }
        let how = match fault {
            SeedFault::Refuse => "refuse connections",
            SeedFault::Silent => "are silent",
            SeedFault::Paused => "are paused",
        };
        log::note_for(NodeId(0), format!("the seeds of {victim} {how}"));
        let seeds = self.simulation.common.hosts.iter().copied().filter(|seed| *seed != victim);
        let seeds: Vec<HostId> = seeds.collect();
        match fault {
            SeedFault::Refuse => {
                let links: Vec<Link> = seeds.iter().map(|seed| (victim, *seed)).collect();
                links.iter().for_each(|link| self.simulation.common.network.refuse(*link, true));
                let until = self.soon(FAULT_NS);
                self.simulation.order(until, Order::AcceptConnections(links));
            }
            SeedFault::Silent => {
                let links = seeds.iter().flat_map(|seed| [(victim, *seed), (*seed, victim)]);
                self.cut_for(links.collect(), FAULT_NS);
            }
            SeedFault::Paused => {
                let until = self.simulation.now.plus_ns(draw_ns(&mut self.dice, SEED_PAUSE_NS));
                seeds.iter().for_each(|seed| self.simulation.stop(*seed, until));
            }
        }
        true
    }

    /// Accepts connections on these links again.
    pub(crate) fn accept_connections(&self, links: &[Link]) {
        log::note_for(NodeId(0), format!("no longer refused: {}", links_text(links)));
        links.iter().for_each(|link| self.simulation.common.network.refuse(*link, false));
    }

    /// Draws a host: the founder in at least three of four cases, if it runs.
    fn draw_founder_or_other(&mut self) -> Option<HostId> {
        let processes = self.simulation.processes().map(|(host, _)| host);
        let processes: Vec<HostId> = processes.filter(|host| !self.is_visitor(*host)).collect();
        let any = processes.get(self.dice.below(processes.len().max(1) as u64) as usize).copied();
        let is_founder = self.dice.below(4) > 0 && processes.contains(&HostId(1));
        if is_founder { Some(HostId(1)) } else { any }
    }

    /// Restarts a node with an old key, and schedules the return of the current one.
    pub(crate) fn restart_with_old_key(&mut self) -> bool {
        let Some(victim) = self.draw_founder_or_other() else { return false };
        let power = self.dice.below(2) == 0;
        if !self.can_lose_one() || self.end(victim, power, true).is_none() {
            return false;
        }
        log::note_for(NodeId(0), format!("{victim} has an old key"));
        let [_, old] = keys();
        self.simulation.host_state(victim).hardware.key = Some(old);
        let until = self.soon(FAULT_NS);
        self.simulation.order(until, Order::RestoreKey(victim));
        true
    }

    /// Gives a node with an old key the current one, and restarts it.
    pub(crate) fn restore_key(&mut self, host: HostId) {
        let [right, old] = keys();
        if self.simulation.host_state(host).hardware.key == Some(old) {
            log::note_for(NodeId(0), format!("{host} has the current key"));
            self.simulation.host_state(host).hardware.key = Some(right);
            self.end(host, true, true);
        }
    }

    /// Restarts all nodes together. Without disks this is the end of their cluster.
    pub(crate) fn restart_all(&mut self) -> bool {
        let hosts: Vec<HostId> = self.simulation.processes().map(|(host, _)| host).collect();
        let power = self.dice.below(2) == 0;
        for host in hosts {
            self.end(host, power, true);
        }
        if self.draw_containers() {
            self.replace_all_containers();
        }
        if !self.scenario.is_durable {
            let cluster = self.simulation.common.maps.cluster();
            let releases = self.flows.reset();
            self.operators.ended.entry(cluster).or_default().extend(releases);
            self.operators.forms_again = true;
        }
        true
    }

    /// Continues the backup of a random host.
    pub(crate) fn back_up(&mut self) {
        let is_time = self.phase == Phase::Faults && self.scenario.happens(Kind::Restore);
        if is_time && self.dice.below(BACK_UPS_ONE_OF) == 0 {
            let now = self.simulation.now;
            let all = self.dice.below(SLOW_BACK_UPS_ONE_OF) > 0;
            let host = self.dice.below(self.simulation.hosts.len() as u64) as usize;
            self.simulation.hosts[host].hardware.disk.back_up(now, all);
        }
    }

    /// Replaces a node's files with a backup.
    pub(crate) fn restore(&mut self, victim: HostId) -> bool {
        let disk = self.simulation.host_state(victim).hardware.disk.clone();
        let then = Time(self.simulation.now.0.saturating_sub(COPY_AGE_MIN_NS));
        if self.is_visitor(victim) || !self.can_lose_one() || !disk.has_copy(then) {
            return false;
        }
        let Some(Some(identity)) = self.end(victim, true, true) else { return false };
        log::note_for(NodeId(0), format!("{victim} has restored files"));
        disk.restore();
        self.operators.restored.insert(victim, identity.life.node);
        true
    }

    /// Returns the host for visitors, if the scenario has one.
    pub(crate) fn visitor_host(&self) -> Option<HostId> {
        let is_visitor = |host: &HostId| !self.simulation.common.hosts.contains(host);
        self.simulation.hosts.iter().map(|host_state| host_state.id).find(is_visitor)
    }

    pub(crate) fn is_visitor(&self, host: HostId) -> bool {
        self.visitor_host() == Some(host)
    }

    /// Starts a visitor, and schedules its end.
    pub(crate) fn start_visitor(&mut self) -> bool {
        let Some(host) = self.visitor_host() else { return false };
        if self.simulation.host_state(host).process.is_some() {
            return false;
        }
        self.next_starts.insert(host, Origin::Visits);
        self.restart(host);
        let until = self.soon(VISIT_NS);
        self.simulation.order(until, Order::StopVisitor(host));
        true
    }

    /// Ends a visitor by a shutdown, a kill or a power loss.
    pub(crate) fn stop_visitor(&mut self, host: HostId) {
        let how = self.dice.below(3);
        match &self.simulation.host_state(host).process {
            Some(process) if how == 0 => process.leave(),
            _ => drop(self.end(host, how == 1, true)),
        }
    }

    /// Returns the newest map without visitors, which do not matter for the cluster's state.
    pub(crate) fn map(&self) -> Map {
        let mut map = Map::clone(&self.simulation.common.maps.newest());
        if let Some(HostId(visitor)) = self.visitor_host() {
            map.members.retain(|member| member.name != format!("n{visitor}"));
        }
        map
    }

    /// Checks O1, O2 and O3.
    pub(crate) fn check_operator_properties(&mut self) {
        let found = [self.second_cluster(), self.voter_with_old_files(), self.voting_visitor()];
        for (property, text) in found.into_iter().flatten() {
            self.broken.push(Violation { property, text });
            self.phase = Phase::Failed;
        }
    }

    /// O1.
    fn second_cluster(&self) -> Option<(&'static str, String)> {
        let now = self.simulation.now;
        let serving = self.simulation.processes().filter(|(_, process)| process.serves(now));
        let mut serving = serving.map(|(_, process)| process.member());
        let first = serving.next()?;
        let other = serving.find(|other| other.cluster != first.cluster)?;
        let text = format!(
            "{first} and {other} serve at {now}, in different clusters",
            now = words::seconds(now)
        );
        Some(("O1", text))
    }

    /// O2. Records the acknowledged entries of all nodes, and finds voters that have lost some.
    fn voter_with_old_files(&mut self) -> Option<(&'static str, String)> {
        if !self.scenario.is_durable {
            return None;
        }
        let mut found = None;
        let statuses = self.simulation.processes().flat_map(|(_, process)| {
            let shards = all_shards().filter(|shard| process.takes_part(*shard));
            shards.filter_map(|shard| Some((process.member(), process.status(shard)?)))
        });
        for (member, status) in statuses {
            let Member { cluster, .. } = member;
            if status.role == Role::Leader {
                for (node, matched) in &status.matched {
                    let key = (Member { cluster, node: *node }, status.shard);
                    let Some(matched) = (*matched).min(status.applied) else { continue };
                    let known = self.operators.acknowledged.entry(key).or_insert(matched);
                    *known = matched.max(*known);
                }
            }
            let known = self.operators.acknowledged.get(&(member, status.shard)).copied();
            if status.last_log < known && status.voters.contains(&member.node) {
                let text = format!(
                    "{member} acknowledged {known}, and votes with {status}",
                    known = words::optional(known),
                    status = words::status(&status)
                );
                found = Some(("O2", text));
            }
        }
        found
    }

    /// O3.
    fn voting_visitor(&self) -> Option<(&'static str, String)> {
        let visitor = self.simulation.common.maps.newest();
        let HostId(host) = self.visitor_host()?;
        let name = format!("n{host}");
        let visitors = visitor.members.iter().filter(|member| member.name == name);
        let visitors: Vec<NodeId> = visitors.map(|member| member.id).collect();
        all_shards().find_map(|shard| {
            let voters = self.leader(shard)?.voters;
            let votes = voters.iter().find(|voter| visitors.contains(voter))?;
            Some((
                "O3",
                format!(
                    "{votes} is a visitor, and votes in {shard}: {voters}",
                    voters = words::list(&voters)
                ),
            ))
        })
    }
}
