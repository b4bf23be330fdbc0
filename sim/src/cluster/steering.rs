//! Sends packets through a simulated cluster, each through another node than the previous one.

use crate::cluster::{Cluster, MS, Order, Phase};
use crate::log;
use crate::processes::packet_half::PacketHalf;
use crate::traffic::test_flows::{SentPacket, Turn, name};
use crate::words;
use crate::world::network::HostId;

/// Longest delay between an end host and a node.
const HOST_DELAY_NS: u64 = 2 * MS;
/// Shortest time after which a host retransmits; the longest is twice that.
const RESEND_NS: u64 = 200 * MS;

impl Cluster {
    /// Begins a flow, and schedules the next one.
    pub(crate) fn begin_flow(&mut self) {
        if !matches!(self.phase, Phase::Faults | Phase::Recovering(_) | Phase::Healthy(_)) {
            return;
        }
        let turn = self.flows.begin();
        self.send_packet(turn, 0);
        let uncalled = [self.flows.unsolicited(), self.flows.forged_reset()];
        uncalled.into_iter().flatten().for_each(|sent| self.steer(sent));
        let pause = self.dice.below(2 * self.flow_interval_ns);
        self.simulation.order(self.simulation.now.plus_ns(pause), Order::BeginFlow);
    }

    /// Sends a packet of a flow, and schedules its retransmission.
    pub(crate) fn send_packet(&mut self, turn: Turn, time: u32) {
        let sent = self.flows.packet(turn, time);
        if sent.is_empty() {
            return;
        }
        sent.into_iter().for_each(|sent| self.steer(sent));
        let again = self.simulation.now.plus_ns(RESEND_NS + self.dice.below(RESEND_NS));
        self.simulation.order(again, Order::SendPacket(turn, time + 1));
    }

    /// Gives a packet to a node that accepts packets, if there is one.
    fn steer(&mut self, sent: SentPacket) {
        let open =
            self.simulation.processes().filter(|(_, process)| !process.packet_halves.is_empty());
        let mut open: Vec<HostId> = open.map(|(host, _)| host).collect();
        if open.len() > 1 {
            open.retain(|host| *host != self.last_steered);
        }
        let count = open.len() as u64;
        let Some(host) = open.get(self.dice.below(count.max(1)) as usize).copied() else { return };
        self.last_steered = host;
        let Some(process) = &mut self.simulation.host_state(host).process else { return };
        log::note_for(
            process.member(),
            format!("{} comes from {}", name(sent.tag), words::side(sent.side)),
        );
        let pipes = process.packet_halves.len();
        if pipes > 0 {
            // Packets of a flow may arrive at any pipe, as they may at any node.
            process.packet_halves[sent.tag.count_ones() as usize % pipes].put(sent);
        }
        self.simulation.run(host);
        self.simulation.collect_arrivals();
    }

    /// Collects the results of all nodes, and schedules the next packets of their flows.
    pub(crate) fn collect_packets(&mut self) {
        let processes = self.simulation.processes_mut();
        let outcomes: Vec<_> = processes
            .flat_map(|process| &mut process.packet_halves)
            .flat_map(|packet_half| packet_half.take_ended())
            .collect();
        if outcomes.is_empty() {
            return;
        }
        let halves = self.simulation.processes_mut().flat_map(|process| &mut process.packet_halves);
        for (client, commits) in halves.map(PacketHalf::take_commits) {
            *self.told_commits.entry(client).or_default() += commits;
        }
        self.flows.versions = self.rule_versions();
        for (at, tag, version, outcome) in outcomes {
            if let Some(turn) = self.flows.on_outcome(at, tag, version, outcome) {
                let there = at.plus_ns(self.dice.below(HOST_DELAY_NS));
                self.simulation.order(there, Order::SendPacket(turn, 0));
            }
        }
    }
}
