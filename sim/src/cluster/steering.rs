//! Sends packets through a simulated cluster, each through another node than the previous one.
//! With the kernel path, most packets go to their owner instead.

use crate::cluster::{Cluster, MS, Order, Phase};
use crate::log::{self, Member};
use crate::processes::kernel_path::Interface;
use crate::processes::packet_half::{Ended, PacketHalf};
use crate::traffic::streams::{Arrival, stream_of};
use crate::traffic::test_flows::{SentPacket, Turn, name};
use crate::words;
use crate::world::network::HostId;

/// Longest delay between an end host and a node.
pub(super) const HOST_DELAY_NS: u64 = 2 * MS;
/// Shortest time after which a host retransmits; the longest is twice that.
const RESEND_NS: u64 = 200 * MS;
/// Average time between two packets of the streams.
const STREAM_INTERVAL_NS: u64 = 4 * MS;
/// With the kernel path, one of this many packets goes to any node.
const ASTRAY_ONE_OF: u64 = 4;

impl Cluster {
    /// Begins a flow, and schedules the next one.
    pub(crate) fn begin_flow(&mut self) {
        if !matches!(self.phase, Phase::Faults | Phase::Recovering(_) | Phase::Healthy(_)) {
            return;
        }
        if let Some(play) = &mut self.play {
            let has_kernel_path = self.simulation.common.has_kernel_path();
            play.begin_talk(matches!(self.phase, Phase::Healthy(_)), has_kernel_path);
            self.schedule_scripted(self.simulation.now);
        } else {
            let turn = self.flows.begin();
            self.send_packet(turn, 0);
            let uncalled = [self.flows.unsolicited(), self.flows.forged_reset()];
            uncalled.into_iter().flatten().for_each(|sent| self.steer(sent));
        }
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
        self.order_repetition(Order::SendPacket(turn, time + 1));
    }

    /// Schedules an order for the time at which a host retransmits.
    pub(super) fn order_repetition(&mut self, order: Order) {
        let again = self.simulation.now.plus_ns(RESEND_NS + self.dice.below(RESEND_NS));
        self.simulation.order(again, order);
    }

    /// Sends a packet of a stream, and schedules the next one.
    pub(crate) fn send_stream(&mut self) {
        if !matches!(self.phase, Phase::Faults | Phase::Recovering(_) | Phase::Healthy(_)) {
            return;
        }
        let sent = self.streams.packet();
        self.steer(sent);
        let pause = self.dice.below(2 * STREAM_INTERVAL_NS);
        self.simulation.order(self.simulation.now.plus_ns(pause), Order::SendStream);
    }

    /// Returns the owner of a packet's slot by the newest map, as a steerer would.
    fn owner_for(&self, sent: &SentPacket) -> Option<Member> {
        let mut pipes = self.simulation.processes().flat_map(|(_, it)| &it.packet_halves);
        let maps = &self.simulation.common.maps;
        let node = maps.newest().owner_of(pipes.next()?.slot_of(sent)?)?;
        Some(Member { cluster: maps.cluster(), node })
    }

    /// Returns the index of the host that gets most packets of a flow.
    fn steady_host(&self, sent: &SentPacket, open: &[(HostId, Interface)]) -> Option<usize> {
        match &self.play {
            // A switch in front of routers spreads flows without knowing their owners.
            Some(play) if self.routed().is_some() => {
                play.talk_of(sent.tag).checked_rem(open.len()).filter(|_| !self.is_calm())
            }
            _ => {
                let owner = self.owner_for(sent)?;
                open.iter().position(|(_, it)| it.member == owner)
            }
        }
    }

    /// Chooses a host that accepts packets, if there is one.
    fn choose_host(&mut self, sent: &SentPacket) -> Option<(HostId, Interface)> {
        let now = self.simulation.now;
        let hosts = self.simulation.hosts.iter();
        let mut open: Vec<_> = hosts.filter_map(|it| Some((it.id, it.interface(now)?))).collect();
        if let Some(talk) = self.play.as_ref().and_then(|play| play.steady_talk_of(sent.tag))
            && self.dice.below(ASTRAY_ONE_OF) > 0
        {
            return Some(open.swap_remove(talk.checked_rem(open.len())?));
        }
        // A kernel path forwards only the flows of its own node's shards.
        if self.simulation.common.has_kernel_path()
            && self.dice.below(ASTRAY_ONE_OF) > 0
            && let Some(at) = self.steady_host(sent, &open)
        {
            return Some(open.swap_remove(at));
        }
        if self.is_calm() {
            open.truncate(1);
        }
        if open.len() > 1 {
            open.retain(|(host, _)| *host != self.last_steered);
        }
        let at = self.dice.below(open.len().max(1) as u64) as usize;
        open.into_iter().nth(at)
    }

    /// Gives a packet to a node: first to its kernel path, then to a pipe.
    pub(super) fn steer(&mut self, sent: SentPacket) {
        let Some((host, interface)) = self.choose_host(&sent) else { return };
        self.last_steered = host;
        let Interface { member, process, .. } = interface;
        log::note_for(member, format!("{} comes from {}", name(sent.tag), words::side(sent.side)));
        let at = self.simulation.now;
        let is_calm = self.is_calm();
        let is_routed = self.routed().is_some();
        let host_state = self.simulation.host_state(host);
        let clock = host_state.hardware.rate;
        if is_routed && let Some(end) = interface.route(at, clock, &sent) {
            self.kernel_packets += 1;
            // Without a firewall some flows have no state, and those need no lease.
            if self.routed().is_some_and(|routed| routed.tenant_files[0].contains("firewall")) {
                self.broken.extend(interface.check_lease(at, clock, sent.tag));
            }
            return self.judge_routed(vec![end]);
        }
        let forwarded = if is_routed { None } else { interface.forward(at, clock, &sent) };
        let is_forwarded = forwarded.is_some();
        let arrival = Arrival { at, cluster: member.cluster, process, is_forwarded };
        self.streams.on_arrival(sent.tag, arrival);
        if let Some(ended) = forwarded {
            self.kernel_packets += 1;
            self.broken.extend(interface.check_lease(at, clock, sent.tag));
            return self.judge(vec![ended]);
        }
        let Some(running) = host_state.process.as_mut().filter(|it| it.number == process) else {
            return;
        };
        // Packets of a flow may arrive at any pipe, as they may at any node. Only one pipe can keep
        // the order of a stream.
        let choice = stream_of(sent.tag).map_or(sent.tag.count_ones().into(), |(stream, _)| stream);
        running.put(if is_calm { 0 } else { choice as usize }, sent);
        self.simulation.run(host);
        self.simulation.collect_arrivals();
    }

    /// Collects the results of all pipes, and judges them.
    pub(crate) fn collect_packets(&mut self) {
        if self.routed().is_some() {
            return self.collect_routed_packets();
        }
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
        self.judge(outcomes);
    }

    /// Checks the outcomes of packets, and schedules the next packets of their flows.
    fn judge(&mut self, outcomes: Vec<Ended>) {
        if self.play.is_some() {
            return outcomes.into_iter().for_each(|ended| self.judge_scripted(ended));
        }
        self.flows.versions = self.rule_versions();
        for (at, tag, version, outcome) in outcomes {
            if stream_of(tag).is_some() {
                let documents_of = |cluster| self.simulation.common.settings_log.documents(cluster);
                self.streams.on_outcome(at, tag, version, outcome, documents_of);
            } else if let Some(turn) = self.flows.on_outcome(at, tag, version, outcome) {
                let there = at.plus_ns(self.dice.below(HOST_DELAY_NS));
                self.simulation.order(there, Order::SendPacket(turn, 0));
            }
        }
    }
}
