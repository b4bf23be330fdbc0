//! A cluster under load: it forms, goes through faults and recovers. Then the checks run over
//! everything that clients and hosts observed.
//!
//! This module acts as the administrator. It starts the first process to form a cluster and the
//! others to join it, and restarts those that have ended. The nodes do everything else themselves.

mod containers;
mod edge;
mod end_entries;
mod fault_injection;
mod follower_faults;
mod key_changes;
mod operators;
mod orchestration;
mod phases;
mod placement_changes;
mod questions;
mod recovery;
mod replica_counts;
mod scripted;
mod settings_changes;
mod slot_moves;
mod steering;
mod tenants;
mod timed_faults;
mod upgrades;

use crate::dice::Dice;
use crate::evidence::follower_checks::{FollowerChecks, FollowerHits};
use crate::evidence::{self, Contents, History, SHARDS, Violation};
use crate::functions::{Coverage, Play};
use crate::log::{self, Line};
use crate::processes::maps::Maps;
use crate::processes::orchestrator::SimulatedOrchestrator;
use crate::processes::process::Process;
use crate::processes::settings_log::SettingsLog;
use crate::processes::shared_settings::Common;
use crate::processes::simulation::Simulation;
use crate::processes::startup::{Origin, REPLICAS};
use crate::traffic::packet_settings::PacketSettings;
use crate::traffic::streams::Streams;
use crate::traffic::test_flows::{TestFlows, Topology, Turn};
use crate::world::faults::{Counts, HoldUps, Kind, Scenario, draw_rate};
use crate::world::network::{HostId, Link, Network, Traffic};
use crate::{Options, Profile};
use core::fmt;
pub(crate) use edge::EdgePlay;
pub use follower_faults::Followers;
use nearstate_placement::Map;
use nearstate_store::consensus::{Role, ShardStatus};
use nearstate_store::link::rdma::soft_network::SoftNetwork;
use nearstate_store::{LogIndex, NodeId, ShardId, Term, Time};
use operators::Operators;
pub(crate) use scripted::options_for_functions;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use timed_faults::PendingFaults;
use upgrades::Releases;

pub(crate) const MS: u64 = 1_000_000;
/// Interval between two steps of the administrator.
const STEP_NS: u64 = 20 * MS;
/// Flows that begin during the faults; the tables have room for more.
const FLOWS: u64 = 500;

/// Events that are scheduled in advance.
pub(crate) enum Order {
    Step,
    Fault(Kind),
    /// A fault outside the regular series.
    ExtraFault(Kind),
    Restart(HostId),
    Heal(Vec<Link>),
    /// Breaks the connections of a host.
    BreakConnections(HostId),
    /// Restores swapped addresses.
    RestoreAddresses,
    /// Ends the limits of a disk.
    RepairDisk(HostId),
    ReplaceImpostor(HostId),
    /// Accepts connections on these links again.
    AcceptConnections(Vec<Link>),
    /// Gives a node with an old key the current one.
    RestoreKey(HostId),
    /// Changes the key file of the next host.
    ChangeKey(u64),
    /// Stops a visitor, a node that only replays a capture.
    StopVisitor(HostId),
    /// Injects a fault at a follower that holds a replica lease.
    TroubleHolder,
    KillOwner(ShardId),
    /// Ends the extra delay of a link.
    EndDelay(Link),
    EndFaults,
    /// Begins a new flow through the cluster.
    BeginFlow,
    /// Sends the next packet of a flow; the number counts its retransmissions.
    SendPacket(Turn, u32),
    /// Sends the next packet of a stream.
    SendStream,
    /// Sends the packet of a function's scenario with this number.
    SendScripted(usize),
}

/// The phases of a simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The cluster forms; shards have no owners yet.
    Forms,
    Faults,
    /// Faults ended at this time.
    Recovering(Time),
    /// The cluster has recovered and stays under load until this time.
    Healthy(Time),
    /// Clients complete their operations since this time.
    Draining(Time),
    /// No load until this time.
    Idle(Time),
    /// The last write to a shard is under way.
    FinalWrite(ShardId),
    Done,
    /// A check failed, and the simulation ends early.
    Failed,
}

/// The result of a simulation.
#[derive(Debug)]
pub struct Outcome {
    /// Properties that were violated.
    pub violations: Vec<Violation>,
    /// Hash of all events: equal for the same seed.
    pub hash: u64,
    /// Number of faults by kind.
    pub faults: Counts,
    /// Packets of the network between the nodes.
    pub traffic: Traffic,
    /// Number of checked reads and writes.
    pub operations: usize,
    /// Number of packets that passed the chain and were checked.
    pub packets: u64,
    /// Number of packets that a kernel path forwarded.
    pub kernel_packets: u64,
    /// Numbers of checked hits at followers.
    pub follower_hits: FollowerHits,
    /// Number of writes with an unknown outcome.
    pub unknown: usize,
    /// Duration in simulated time.
    pub lasted: Time,
    /// Duration of the recovery after the last fault.
    pub recovered_ns: u64,
    /// What a cluster with all functions together has drawn, and what has passed.
    #[doc(hidden)]
    pub coverage: Coverage,
    /// All events.
    pub(crate) lines: Vec<Line>,
}

impl Outcome {
    /// Returns all events, one line each.
    pub fn lines(&self) -> impl Iterator<Item = impl fmt::Display + '_> {
        self.lines.iter()
    }
}

/// A simulated cluster; see the module documentation.
pub(crate) struct Cluster {
    pub(crate) simulation: Simulation<Order>,
    pub(crate) scenario: Scenario,
    followers: Followers,
    pub(crate) dice: Dice,
    /// A generator of its own, so that the other faults of a seed do not depend on containers.
    container_dice: Dice,
    pub(crate) phase: Phase,
    /// Hosts without a process, and how the next process there starts.
    pub(crate) next_starts: BTreeMap<HostId, Origin>,
    /// Hosts with a process that claims the identity of its predecessor.
    pub(crate) impostors: BTreeSet<HostId>,
    pub(crate) operators: Operators,
    pub(crate) releases: Releases,
    pub(crate) pending_faults: PendingFaults,
    /// Orchestrators that start the nodes, if the scenario has any.
    pub(crate) orchestrators: Vec<SimulatedOrchestrator>,
    pub(crate) orchestrators_started: usize,
    /// Wanted number of nodes.
    pub(crate) wanted_nodes: u16,
    /// Wanted number of replicas of each shard.
    pub(crate) wanted_replicas: u16,
    /// Whether operators change domains, drains and chosen owners.
    pub(crate) changes_placement: bool,
    pub(crate) flows: TestFlows,
    pub(crate) streams: Streams,
    /// The scenario of a function, which replaces flows and streams.
    play: Option<Play>,
    answers: questions::Answers,
    /// The peers of a provider edge, if the cluster is one.
    pub(crate) edge: Option<EdgePlay>,
    tenants: tenants::TenantOperator,
    kernel_packets: u64,
    /// Average time between the starts of two flows.
    pub(crate) flow_interval_ns: u64,
    pub(crate) last_steered: HostId,
    /// The number of commits that pipes were told, by their client number.
    pub(crate) told_commits: BTreeMap<u64, u64>,
    pub(crate) faults: Counts,
    faulty_ns: u64,
    recovered_ns: u64,
    pub(crate) broken: Vec<Violation>,
    /// Term and applied index of each process in each shard, at the last step.
    progress: BTreeMap<(u64, ShardId), (Term, Option<LogIndex>)>,
}

/// Returns the flow shards.
pub(crate) fn shards() -> impl Iterator<Item = ShardId> {
    (1..=SHARDS).map(ShardId)
}

/// Returns all shards, including the system shard.
pub(crate) fn all_shards() -> impl Iterator<Item = ShardId> {
    (0..=SHARDS).map(ShardId)
}

/// Draws the chain between the hosts, and its settings if the workload is packets.
fn draw_packets(
    dice: &mut Dice,
    asked: Option<Profile>,
    play: Option<&Play>,
) -> (Topology, Option<PacketSettings>) {
    let drawn = if dice.below(3) == 0 { Profile::Packets } else { Profile::Registers };
    let topology = if dice.below(3) == 0 { Topology::LoadBalancer } else { Topology::Nat };
    let packets = match (play, asked.unwrap_or(drawn)) {
        (Some(play), _) => Some(play.settings(dice.word() as u32)),
        (None, Profile::Registers) => None,
        (None, Profile::Packets) => Some(PacketSettings::new(topology, dice.word() as u32)),
    };
    (topology, packets)
}

/// Returns the settings of all processes, without reads at followers.
fn common_of(
    scenario: &Scenario,
    options: &Options,
    network: Network,
    tables: &Path,
    packets: Option<PacketSettings>,
    hosts: &[HostId],
) -> Common {
    // Software cards read the tables of other hosts in one of three simulations.
    let has_cards = packets.as_ref().is_some_and(|packets| packets.steer_seed % 3 == 0);
    Common {
        network,
        cards: has_cards.then(SoftNetwork::default),
        regions: tables.to_owned(),
        timing: scenario.timing,
        habits: options.habits,
        clients: 3,
        contents: packets.as_ref().map_or_else(Contents::registers, PacketSettings::contents),
        packets,
        hold_ups: HoldUps::NEVER,
        is_durable: scenario.is_durable,
        hosts: hosts.to_vec(),
        maps: Maps::default(),
        settings_log: SettingsLog::default(),
        background_delay_ns: scenario.background_delay_ns,
        followers: None,
    }
}

/// Creates the hosts, with their clocks, keys and releases.
fn prepare_hosts(
    common: Common,
    scenario: &Scenario,
    options: &Options,
    dice: &mut Dice,
) -> Simulation<Order> {
    let host_count = common.hosts.len() + usize::from(scenario.happens(Kind::Visit));
    let rates: Vec<_> = (0..host_count).map(|_| draw_rate(scenario.aim, dice)).collect();
    let mut simulation = Simulation::new(common, &rates, Dice::new(dice.word()));
    operators::give_keys(&mut simulation, scenario, options.key_changes);
    upgrades::install_old_release(&mut simulation.hosts, scenario);
    simulation
}

impl Cluster {
    /// Creates hosts with one process each, which have no cluster yet.
    pub(crate) fn new(
        mut dice: Dice,
        tables: &Path,
        options: &Options,
        play: Option<Play>,
        followers: Option<Followers>,
    ) -> Self {
        let mut scenario = Scenario::draw(&mut dice, options.durable, options.aim);
        if play.as_ref().is_some_and(Play::is_calm) {
            scenario.calm_down();
        }
        let followers = followers.unwrap_or_else(|| Followers::draw(&dice, &scenario));
        log::note_for(NodeId(0), format!("{scenario}; {}", followers.name()));
        let network = Network::new(dice.word(), scenario.link_conditions);
        let (topology, packets) = draw_packets(&mut dice, options.profile, play.as_ref());
        let hosts = replica_counts::draw_hosts(&mut dice, &scenario, options.nodes);
        let mut common = common_of(&scenario, options, network, tables, packets, &hosts);
        common.followers = (followers != Followers::Idle)
            .then(|| FollowerChecks::new(common.contents.rules.clone()));
        let mut simulation = prepare_hosts(common, &scenario, options, &mut dice);
        for &host in hosts.iter().filter(|_| !scenario.has_orchestrators) {
            simulation.begin(host, if host == HostId(1) { Origin::Forms } else { Origin::Joins });
        }
        simulation.order(Time(0), Order::Step);
        let flow_dice = Dice::new(dice.word());
        let mut cluster = Self {
            simulation,
            scenario,
            followers,
            container_dice: Dice::new(!dice.clone().word()),
            dice,
            phase: Phase::Forms,
            next_starts: BTreeMap::new(),
            impostors: BTreeSet::new(),
            operators: Operators::default(),
            releases: Releases::default(),
            pending_faults: PendingFaults::default(),
            orchestrators: Vec::new(),
            orchestrators_started: 0,
            wanted_nodes: hosts.len() as u16,
            wanted_replicas: REPLICAS,
            changes_placement: false,
            flows: TestFlows::new(topology, options.recording.clone(), flow_dice),
            streams: Streams::default(),
            play,
            answers: questions::Answers::default(),
            edge: None,
            tenants: tenants::TenantOperator::default(),
            kernel_packets: 0,
            flow_interval_ns: options.faulty_ns / FLOWS,
            last_steered: HostId(0),
            told_commits: BTreeMap::new(),
            faults: Counts::default(),
            faulty_ns: options.faulty_ns,
            recovered_ns: 0,
            broken: Vec::new(),
            progress: BTreeMap::new(),
        };
        if cluster.scenario.has_orchestrators {
            cluster.start_orchestrator(&Map::unformed());
        }
        cluster
    }

    /// Returns whether the workload is packets instead of clients.
    pub(crate) const fn carries_packets(&self) -> bool {
        self.simulation.common.packets.is_some()
    }

    /// Runs the simulation to its end.
    pub(crate) fn run(mut self) -> Outcome {
        while !matches!(self.phase, Phase::Done | Phase::Failed) {
            match self.simulation.step() {
                None => {}
                Some(Order::Step) => self.step(),
                Some(Order::Fault(kind)) => self.run_scheduled_fault(kind),
                Some(Order::ExtraFault(kind)) => self.inject_fault(kind),
                Some(Order::Restart(host)) => self.restart(host),
                Some(Order::Heal(links)) => self.heal(&links),
                Some(Order::BreakConnections(host)) => self.break_connections(host),
                Some(Order::RestoreAddresses) => {
                    self.simulation.common.network.redirect(BTreeMap::new())
                }
                Some(Order::RepairDisk(host)) => self.repair_disk(host),
                Some(Order::ReplaceImpostor(host)) => self.replace_impostor(host),
                Some(Order::AcceptConnections(links)) => self.accept_connections(&links),
                Some(Order::RestoreKey(host)) => self.restore_key(host),
                Some(Order::ChangeKey(changes)) => self.change_key(changes),
                Some(Order::StopVisitor(host)) => self.stop_visitor(host),
                Some(Order::TroubleHolder) => self.trouble_a_holder(),
                Some(Order::KillOwner(shard)) => self.kill_owner(shard),
                Some(Order::EndDelay(link)) => self.simulation.common.network.slow(link, 0),
                Some(Order::EndFaults) => self.end_faults(),
                Some(Order::BeginFlow) => self.begin_flow(),
                Some(Order::SendPacket(turn, time)) => self.send_packet(turn, time),
                Some(Order::SendStream) => self.send_stream(),
                Some(Order::SendScripted(packet)) => self.send_scripted(packet),
            }
            self.collect_packets();
            self.repeat_power_loss();
        }
        self.finish()
    }

    fn finish(mut self) -> Outcome {
        let (decided, coverage) = self.finish_script();
        let scripted = decided + self.edge.as_ref().map_or(0, |it| it.packets);
        let carries_packets = self.carries_packets();
        let voters = shards().filter_map(|shard| Some((shard, self.leader(shard)?.voters)));
        let voters: BTreeMap<ShardId, Vec<NodeId>> = voters.collect();
        let traffic = self.simulation.common.network.traffic();
        let lasted = self.simulation.now;
        self.orchestrators.drain(..).for_each(SimulatedOrchestrator::end);
        for host in (1..=self.simulation.hosts.len() as u8).map(HostId) {
            self.simulation.end(host, true);
        }
        let maps = self.simulation.common.maps.clone();
        let settings_log = self.simulation.common.settings_log.clone();
        self.faults.moves = maps.moved();
        self.faults.settings = settings_log.changes();
        self.faults.upgraded = self.releases.upgraded;
        self.faults.straddled = self.simulation.straddled;
        let lines = log::take();
        self.faults.hold_ups = log::hold_ups(&lines);
        let histories = log::histories(&lines);
        self.faults.ended = histories.values().map(History::ended).sum();
        let mut violations = self.broken;
        let followers = self.simulation.common.followers.as_ref();
        violations.extend(followers.into_iter().flat_map(FollowerChecks::take_violations));
        // Nodes report their table contents only if the simulation reaches its last phase.
        let told = if self.phase == Phase::Done { maps.cluster() } else { 0 };
        let TestFlows { broken, releases, through, .. } = self.flows;
        self.operators.ended.entry(maps.cluster()).or_default().extend(releases);
        violations.extend(broken);
        violations.extend(self.streams.broken);
        violations.extend(evidence::check_commits(histories.values(), &self.told_commits));
        violations.extend(maps.judge(&histories));
        violations.extend(settings_log.take_violations());
        for (cluster, history) in &histories {
            let releases = self.operators.ended.get(cluster).map_or(&[][..], Vec::as_slice);
            violations.extend(if carries_packets {
                evidence::check_releases(history, releases)
            } else if *cluster == told {
                evidence::check(history, &voters)
            } else {
                evidence::check_forgotten(history)
            });
        }
        Outcome {
            violations,
            hash: log::hash(&lines),
            faults: self.faults,
            traffic,
            operations: histories.values().map(History::operations).sum(),
            packets: through + self.streams.through + scripted,
            kernel_packets: self.kernel_packets,
            follower_hits: followers.map(FollowerChecks::hits).unwrap_or_default(),
            unknown: histories.values().map(History::unknown).sum(),
            lasted,
            recovered_ns: self.recovered_ns,
            coverage,
            lines,
        }
    }

    /// Returns the processes of the newest cluster.
    fn members(&self) -> impl Iterator<Item = (HostId, &Process)> {
        let cluster = self.simulation.common.maps.cluster();
        self.simulation.processes().filter(move |(_, process)| process.member().cluster == cluster)
    }

    /// Returns a shard's status as its leader sees it. Of several processes that claim to lead, the
    /// one with the highest term counts.
    pub(crate) fn leader(&self, shard: ShardId) -> Option<ShardStatus> {
        let views = self.members().filter_map(|(_, process)| process.status(shard));
        views.filter(|status| status.role == Role::Leader).max_by_key(|status| status.term)
    }

    pub(crate) fn host_of(&self, node: NodeId) -> Option<HostId> {
        self.members().find(|(_, process)| process.node() == node).map(|(host, _)| host)
    }

    /// Returns the process of a node, if it is running.
    pub(crate) fn process_of(&self, node: NodeId) -> Option<&Process> {
        self.members().map(|(_, process)| process).find(|process| process.node() == node)
    }

    /// One step of the administrator: checks the cluster and does what is due.
    fn step(&mut self) {
        let next = self.simulation.now.plus_ns(STEP_NS);
        self.restart_ended_processes();
        self.pause_an_owner();
        self.run_orchestrators();
        self.back_up();
        self.load_new_nodes();
        self.move_slots();
        self.change_replicas();
        self.change_placement();
        self.change_settings();
        self.change_scripted_records();
        self.end_entries();
        self.run_edge();
        self.change_tenants();
        self.phase = self.go_on();
        self.check_progress();
        self.check_followers();
        self.check_operator_properties();
        self.go_on_with_upgrade();
        self.simulation.order(next, Order::Step);
        self.simulation.collect_arrivals();
    }

    /// Ends the simulation if a follower has broken a property. All else would follow from that.
    fn check_followers(&mut self) {
        let checks = self.simulation.common.followers.iter();
        for violation in checks.flat_map(FollowerChecks::take_violations) {
            self.broken.push(violation);
            self.phase = Phase::Failed;
        }
    }

    /// Starts the load on new nodes.
    fn load_new_nodes(&mut self) {
        let now = self.simulation.now;
        let is_loaded =
            matches!(self.phase, Phase::Faults | Phase::Recovering(_) | Phase::Healthy(_));
        if !is_loaded && !self.needs_routers() {
            return;
        }
        self.operators.forms_again &= !self.can_lose_one();
        if self.operators.forms_again {
            return;
        }
        // A stopped process cannot receive packets.
        let listening =
            self.simulation.hosts.iter_mut().filter(|host_state| host_state.busy_until <= now);
        let processes = listening.filter_map(|host_state| host_state.process.as_mut());
        processes
            .filter(|process| process.has_started() && !process.is_used())
            .for_each(Process::load);
    }
}
