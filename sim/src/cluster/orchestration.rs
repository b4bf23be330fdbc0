//! Runs two orchestrators with the same target size. It executes their requests on the hosts and
//! reports the results.
//!
//! The second orchestrator starts after the cluster has formed. Both are paused at times, and learn
//! at different moments about a new number of nodes. One may end together with its nodes; then
//! another one starts.

use crate::cluster::{Cluster, MS, Phase};
use crate::dice::Dice;
use crate::evidence::Violation;
use crate::processes::orchestrator::{HostRequest, SimulatedOrchestrator};
use crate::processes::startup::Origin;
use crate::world::faults::draw_ns;
use crate::world::network::HostId;
use nearstate_placement::{Map, ShardPlacement};

/// One of this many administrator steps pauses an orchestrator, tells it the wanted number of
/// nodes, changes that number, or replaces an orchestrator.
const PAUSES_ONE_OF: u64 = 150;
const HEARS_ONE_OF: u64 = 15;
const WISHES_ONE_OF: u64 = 60;
const ENDS_ONE_OF: u64 = 100;

impl Cluster {
    /// Starts an orchestrator.
    pub(crate) fn start_orchestrator(&mut self, map: &Map) {
        self.orchestrators_started += 1;
        let number = self.orchestrators_started;
        let dice = Dice::new(self.dice.word());
        let wanted = self.wanted_nodes;
        let common = &self.simulation.common;
        self.orchestrators.push(SimulatedOrchestrator::begin(number, wanted, map, common, dice));
    }

    /// Runs the orchestrators and executes their requests.
    pub(crate) fn run_orchestrators(&mut self) {
        let map = self.simulation.common.maps.newest();
        self.change_wanted_nodes();
        self.replace_orchestrator(&map);
        let mut orchestrators = core::mem::take(&mut self.orchestrators);
        for orchestrator in &mut orchestrators {
            self.disturb(orchestrator);
            self.tell(orchestrator);
            for request in orchestrator.turn(self.simulation.now, &map) {
                self.run_request(orchestrator, request);
            }
            if orchestrator.is_over {
                let text = "an orchestrator has ended by itself".to_owned();
                self.broken.push(Violation { property: "assertion", text });
                self.phase = Phase::Failed;
            }
        }
        self.orchestrators = orchestrators;
    }

    fn change_wanted_nodes(&mut self) {
        let most = self.simulation.hosts.len() as u16;
        let is_time = self.phase == Phase::Faults && !self.orchestrators.is_empty();
        // An operator shrinks only a healthy cluster. If another node is missing, a leaving node
        // would leave its shards with one replica until others have caught up.
        if is_time && most > 3 && self.dice.below(WISHES_ONE_OF) == 0 && self.is_at_rest() {
            self.wanted_nodes = if self.wanted_nodes == most { most - 1 } else { most };
            self.faults.wishes += 1;
        }
    }

    /// Ends an orchestrator that runs at most one node, together with that node, and starts another
    /// one.
    fn replace_orchestrator(&mut self, map: &Map) {
        let is_time = self.phase == Phase::Faults && self.orchestrators.len() > 1;
        if !is_time || self.dice.below(ENDS_ONE_OF) > 0 || !self.can_lose_one() {
            return;
        }
        let nodes_of = |orchestrator: &SimulatedOrchestrator| {
            let is_running = |(host, number, _): &(HostId, u64, bool)| {
                self.simulation
                    .processes()
                    .any(|(at, running)| at == *host && running.number == *number)
            };
            orchestrator
                .processes
                .values()
                .filter(|process| is_running(process))
                .map(|(host, ..)| *host)
                .collect::<Vec<HostId>>()
        };
        let nodes = self.orchestrators.iter().map(nodes_of).enumerate();
        let Some((at, nodes)) = nodes.filter(|(_, n)| n.len() < 2).max_by_key(|(_, n)| n.len())
        else {
            return;
        };
        self.orchestrators.remove(at).end();
        for host in nodes {
            // Half of the nodes are shut down gracefully, the others are killed.
            match self
                .simulation
                .host_state(host)
                .process
                .as_ref()
                .filter(|_| self.dice.below(2) == 0)
            {
                Some(running) => running.leave(),
                None => drop(self.end(host, true, true)),
            }
        }
        self.faults.orphans += 1;
        self.start_orchestrator(map);
    }

    /// Returns whether all nodes are up and no group has to change.
    fn is_at_rest(&self) -> bool {
        let map = self.simulation.common.maps.newest();
        let is_settled = |placement: &ShardPlacement| {
            self.leader(placement.shard).is_some_and(|mut status| {
                status.voters.sort_unstable();
                !status.changing && status.voters == placement.replicas
            })
        };
        self.can_lose_one() && map.shards.iter().all(is_settled)
    }

    fn disturb(&mut self, orchestrator: &mut SimulatedOrchestrator) {
        let suffers = self.phase == Phase::Faults;
        if !suffers {
            orchestrator.paused = self.simulation.now;
        } else if self.dice.below(PAUSES_ONE_OF) == 0 {
            let ns = draw_ns(&mut self.dice, 5 * MS..=3_000 * MS);
            orchestrator.paused = self.simulation.now.plus_ns(ns);
        }
        let hears = !suffers || self.dice.below(HEARS_ONE_OF) == 0;
        if orchestrator.wanted_nodes != self.wanted_nodes && hears {
            orchestrator.want(self.wanted_nodes);
        }
    }

    /// Reports the state of its processes to an orchestrator.
    fn tell(&mut self, orchestrator: &mut SimulatedOrchestrator) {
        for (process, (host, number, is_known)) in orchestrator.processes.clone() {
            let running = self.simulation.host_state(host).process.as_ref();
            match running.filter(|running| running.number == number) {
                None => orchestrator.ended(process),
                Some(running) if running.has_started() && !is_known => {
                    orchestrator.ready(process, running.node())
                }
                Some(_) => {}
            }
        }
    }

    fn run_request(&mut self, orchestrator: &mut SimulatedOrchestrator, request: HostRequest) {
        match request {
            HostRequest::Launch(process, host, forms) => {
                if self.simulation.host_state(host).process.is_some() {
                    // The address is in use.
                    return orchestrator.ended(process);
                }
                self.next_starts.insert(host, if forms { Origin::Forms } else { Origin::Joins });
                self.restart(host);
                let running = self.simulation.host_state(host).process.as_ref();
                let number = running.map_or(0, |running| running.number);
                orchestrator.processes.insert(process, (host, number, false));
            }
            HostRequest::Stop(process) | HostRequest::Kill(process) => {
                let Some((host, number, _)) = orchestrator.processes.get(&process).copied() else {
                    return;
                };
                let running = self.simulation.host_state(host).process.as_ref();
                let Some(running) = running.filter(|running| running.number == number) else {
                    return;
                };
                if matches!(request, HostRequest::Stop(_)) {
                    running.leave();
                } else {
                    self.end(host, true, true);
                }
            }
        }
    }
}
