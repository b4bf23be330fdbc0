//! Makes the cluster a provider edge: routes and customers change, and each packet takes any node.
//!
//! No peer may lose its session (E1), and a label has one holder (E2). After the faults, peers and
//! nodes must agree on all routes.

use crate::cluster::{Cluster, MS, Phase};
use crate::dice::Dice;
use crate::evidence::Violation;
use crate::processes::process::Process;
use crate::traffic::edge_peers::{EdgePeers, RED, customer_file, edge_file};
use crate::world::network::HostId;
use nearstate_nf_node::service::store_half::StoreHalf;
use nearstate_routing::Instant;
use nearstate_routing::edge::{TableId, TableReport};
use nearstate_store::ShardId;
use std::collections::BTreeSet;

/// One of this many steps of the administrator changes routes, and one of this many a customer.
const ROUTES_ONE_OF: u64 = 4;
const CUSTOMER_ONE_OF: u64 = 10;
/// One of this many packets is lost during the faults.
const LOST_ONE_OF: u64 = 50;
/// One of this many steps isolates the speaker.
const ISOLATIONS_ONE_OF: u64 = 30;
/// The label of the first customer's IPv4 routes.
const RED_LABEL: u32 = 100;

pub(crate) struct EdgePlay {
    peers: EdgePeers,
    dice: Dice,
    /// The numbers of the processes that run their edge.
    started: BTreeSet<u64>,
    /// The packets that have reached the peers.
    pub(super) packets: u64,
}

impl EdgePlay {
    pub(crate) fn new(mut dice: Dice) -> Self {
        Self { peers: EdgePeers::new(dice.word()), dice, started: BTreeSet::new(), packets: 0 }
    }

    fn any<'a>(&mut self, all: &[&'a Process]) -> Option<&'a Process> {
        all.get(self.dice.below(all.len().max(1) as u64) as usize).copied()
    }

    /// Applies the file that a node still lacks. Then changes routes and further customers.
    fn operate(&mut self, phase: Phase, process: &Process) {
        let is_due = self.dice.below(CUSTOMER_ONE_OF) == 0;
        let number = 2 + self.dice.below(3);
        let message = match (phase, tables_of(process).len()) {
            (Phase::Forms, 0) => Some(StoreHalf::file_message(edge_file(), true)),
            (Phase::Forms, 1) => Some(StoreHalf::file_message(customer_file(RED.0.into()), false)),
            (Phase::Faults, _) if self.dice.below(2) == 0 => {
                Some(StoreHalf::removal_message(format!("c{number}")))
            }
            (Phase::Faults, _) => Some(StoreHalf::file_message(customer_file(number), false)),
            _ => None,
        };
        message.into_iter().filter(|_| is_due).for_each(|message| process.send(message));
        if phase == Phase::Faults && self.dice.below(ROUTES_ONE_OF) == 0 {
            self.change_routes();
        }
    }

    fn change_routes(&mut self) {
        let mut range = || {
            let start = self.dice.below(100) as u32;
            start..start + self.dice.below(200) as u32
        };
        self.peers.announce(range(), range());
    }

    fn carry_packets(&mut self, now: Instant, loses: bool, processes: &[&Process]) {
        let Self { peers, dice, packets, .. } = self;
        for half in processes.iter().filter_map(|process| process.half()) {
            half.take_from_edge(|table, packet| {
                if !loses || dice.below(LOST_ONE_OF) > 0 {
                    peers.on_packet(now, table, packet);
                    *packets += 1;
                }
            });
        }
        peers.poll(now, |table: TableId, packet: &[u8]| {
            let process = processes.get(dice.below(processes.len().max(1) as u64) as usize);
            let half =
                process.and_then(|it| it.half()).filter(|_| !loses || dice.below(LOST_ONE_OF) > 0);
            half.iter().for_each(|half| half.deliver_to_edge(table, packet));
        });
    }
}

fn tables_of(process: &Process) -> Vec<TableReport> {
    process.half().map(|half| half.edge_tables()).unwrap_or_default()
}

/// Describes a label that has two holders at a node, or has left the first customer.
fn wrong_label(process: &Process) -> Option<String> {
    let tables = tables_of(process);
    let mut held = BTreeSet::new();
    let mut labels =
        tables.iter().flat_map(|table| table.labels.iter().map(move |it| (table, *it)));
    let is_moved = |table: &TableReport| table.id == RED && table.labels[0] != RED_LABEL;
    let (table, label) = labels.find(|(table, label)| !held.insert(*label) || is_moved(table))?;
    Some(format!(
        "{} has given {} the label {label}, which is another's",
        process.node(),
        table.name
    ))
}

impl Cluster {
    /// One step of the edge's peers and of its operator.
    pub(super) fn run_edge(&mut self) {
        let Some(mut play) = self.edge.take() else { return };
        let now = Instant(self.simulation.now.0);
        // An isolated speaker gets new routes while it has its lease, and cannot commit them.
        let isolated = self.isolate_speaker();
        isolated.iter().for_each(|_| play.change_routes());
        let members = self.members().filter(|(host, _)| isolated.is_none_or(|it| it == *host));
        let members = members.map(|(_, process)| process);
        let processes: Vec<_> = members.filter(|process| process.has_started()).collect();
        processes.iter().filter(|it| play.started.insert(it.number)).for_each(|it| it.run_edge());
        play.any(&processes).into_iter().for_each(|process| play.operate(self.phase, process));
        play.carry_packets(now, self.phase == Phase::Faults, &processes);
        let lost = play.peers.lost_session(now).map(|text| Violation { property: "E1", text });
        let label = processes.iter().find_map(|it| wrong_label(it));
        if let Some(violation) = lost.or(label.map(|text| Violation { property: "E2", text })) {
            self.broken.push(violation);
            self.phase = Phase::Failed;
        }
        self.edge = Some(play);
    }

    /// Occasionally cuts the links of the speaker to the other nodes, and returns its host.
    fn isolate_speaker(&mut self) -> Option<HostId> {
        if self.phase != Phase::Faults || self.dice.below(ISOLATIONS_ONE_OF) > 0 {
            return None;
        }
        let host = self.host_of(self.leader(ShardId::SYSTEM)?.leader?)?;
        let others = self.simulation.hosts.iter().map(|it| it.id).filter(|other| *other != host);
        let links = others.flat_map(|other| [(host, other), (other, host)]).collect();
        self.cut_for(links, 200 * MS..=1_000 * MS);
        Some(host)
    }

    /// Describes in what peers and nodes still differ.
    pub(super) fn missing_in_edge(&self) -> Option<String> {
        self.edge.as_ref()?.peers.missing(RED_LABEL).or_else(|| {
            let all: Vec<_> = self.members().map(|(_, process)| tables_of(process)).collect();
            all.iter().any(|it| *it != all[0]).then(|| "the nodes have different routes".to_owned())
        })
    }
}
