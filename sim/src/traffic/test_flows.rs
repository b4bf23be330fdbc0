//! Hosts that communicate through the cluster, and the properties that they check.
//!
//! Inside hosts call servers through a firewall and a NAT, or outside hosts call a service behind a
//! firewall and a load balancer. The called host answers to the source address of the packet. The
//! next packet of a flow is sent when the previous one has arrived; a lost packet is retransmitted.
//! Occasionally a host sends an unsolicited packet or a forged reset.
//!
//! The properties hold for every choice of nodes. N3: an inside endpoint has one external endpoint
//! for all destinations, and keeps it (N4). N2: two inside endpoints never share an external one.
//! N7: no unsolicited packet gets in. N8: only addresses and ports change. L1: a flow keeps its
//! backend, even while the set of backends changes. P1: answers to passed packets pass. S1: after a
//! version of the settings has denied a flow, no older version lets it pass; open flows go on. This
//! module knows nothing of nodes.

use crate::dice::Dice;
use crate::evidence::{Release, Violation};
use crate::traffic::fragments::{self, Reassembly};
use crate::traffic::frame_view::{FrameView, Ipv4Endpoint, TCP, UDP, parse, set_endpoints};
use crate::traffic::recording::{self, Conversation, Recording};
use crate::traffic::streams::stream_of;
use crate::words;
use core::ops::Range;
use nearstate_nf_node::DropReason;
use nearstate_nf_node::extension::Refused;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::tcp::flags;
use nearstate_placement::Side;
use nearstate_store::{Endpoint, Time};
use std::collections::BTreeMap;
use std::sync::Arc;

/// One of this many flows reuses the endpoint of another flow. The same share applies to
/// unsolicited packets and forged resets.
const RARE_ONE_OF: u64 = 8;
/// One of this many packets is fragmented, if the seed uses fragments.
const SPLIT_ONE_OF: u16 = 4;
/// The address of the balanced service.
const SERVICE: Ipv4Endpoint = Ipv4Endpoint([203, 0, 113, 80], 80);
/// Largest number of packets in a generated flow.
const PACKETS_MAX: u64 = 24;

/// A packet for a node.
#[derive(Clone, Debug)]
pub(crate) struct SentPacket {
    /// Identifies the packet in its outcome.
    pub(crate) tag: u64,
    /// The side from which it arrives.
    pub(crate) side: Side,
    pub(crate) frame: Vec<u8>,
}

/// The outcome of a packet.
#[derive(Clone, Debug)]
pub(crate) enum PacketOutcome {
    /// It left on this side, with these bytes.
    Left(Side, Vec<u8>),
    Dropped(DropReason),
    /// A chain with functions of the interface has dropped it.
    Refused(Refused),
}

/// The chain between the hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topology {
    /// A firewall and a NAT: inside hosts call outside servers.
    Nat,
    /// A firewall and a load balancer: outside hosts call a service.
    LoadBalancer,
}

/// Some versions of the settings deny flows with servers, or of clients, that have a lower last
/// byte in their address.
const DENIED_BELOW: u8 = 128;

impl Topology {
    /// Returns the firewall rule that denies some of the flows.
    pub(crate) const fn denying_rule(self) -> &'static str {
        match self {
            Self::Nat => "deny out any to 203.0.113.0/25",
            Self::LoadBalancer => "deny in tcp from 192.0.2.0/25",
        }
    }
}

/// One flow.
struct TestFlow {
    protocol: u8,
    caller: Ipv4Endpoint,
    called: Ipv4Endpoint,
    /// The recorded packets to repeat; `None`: generated packets.
    recorded: Option<Arc<Conversation>>,
    /// Number of packets that have arrived, and the total number.
    done: u64,
    length: u64,
    /// Whether the first packet was sent only once, so that no late SYN can arrive after the
    /// connection was closed.
    first_sent_once: bool,
    /// The highest version of the settings that has denied the flow, or 0.
    denied_by: u64,
}

impl TestFlow {
    /// Returns whether [`Topology::denying_rule`] denies the flow.
    const fn can_be_denied(&self, topology: Topology) -> bool {
        let end = match topology {
            Topology::Nat => self.called,
            Topology::LoadBalancer => self.caller,
        };
        end.0[3] < DENIED_BELOW
    }

    /// Returns whether the caller sends the packet with this number.
    fn is_from_caller(&self, at: u64) -> bool {
        let generated = at.is_multiple_of(2);
        self.recorded
            .as_ref()
            .map_or(generated, |conversation| conversation.packets[at as usize].is_from_caller)
    }

    /// Returns whether all packets up to this one come from the caller.
    fn is_opened_by(&self, at: u64) -> bool {
        (0..=at).all(|packet| self.is_from_caller(packet))
    }
}

/// The protocol and endpoint of a caller.
type Caller = (u8, Ipv4Endpoint);

/// All test flows; see the module documentation.
pub(crate) struct TestFlows {
    topology: Topology,
    recording: Option<Recording>,
    /// Whether some packets are fragmented.
    splits: bool,
    /// Number of sent packets, modulo the range of the IPv4 identification.
    sent: u16,
    fragments: Reassembly,
    dice: Dice,
    flows: Vec<TestFlow>,
    /// The endpoint that the chain chose for each caller: its external endpoint or its backend.
    chosen: BTreeMap<Caller, Ipv4Endpoint>,
    /// The inside endpoint that uses each external endpoint.
    holders: BTreeMap<(u8, Ipv4Endpoint), Ipv4Endpoint>,
    /// The first packet that showed each choice.
    pub(crate) releases: Vec<Release>,
    pub(crate) broken: Vec<Violation>,
    /// The versions of the settings, and whether each one denies some flows.
    pub(crate) versions: BTreeMap<u64, bool>,
    /// Number of packets that arrived.
    pub(crate) through: u64,
}

/// A flow's number and the number of its next packet.
pub(crate) type Turn = (usize, u64);

/// The tag of a flow's packet contains its turn. Other packets have one of these tags.
const UNSOLICITED: u64 = u64::MAX;
const FORGED: u64 = u64::MAX - 1;
/// The tags of the packets in a function's scenario.
pub(crate) const SCRIPTED: Range<u64> = 1 << 38..1 << 39;
const NUMBER_BITS: u32 = 8;
const _: () = assert!(PACKETS_MAX < 1 << NUMBER_BITS);
const _: () = assert!(recording::PACKETS_MAX < 1 << NUMBER_BITS);

/// Bits of a fragment's tag: its number, from 1, and the datagram's identification. Both are 0 for
/// whole packets.
const FRAGMENT_AT: u32 = 56;
const IDENT_AT: u32 = 40;

const fn tag_of((flow, number): Turn) -> u64 {
    (flow as u64) << NUMBER_BITS | number
}

const fn turn_of(tag: u64) -> Turn {
    let tag = tag & ((1 << IDENT_AT) - 1);
    ((tag >> NUMBER_BITS) as usize, tag & ((1 << NUMBER_BITS) - 1))
}

/// Returns a packet's name for the trace.
pub(crate) fn name(tag: u64) -> String {
    if let Some((stream, number)) = stream_of(tag) {
        return format!("packet {number} of stream {stream}");
    }
    let (flow, number) = turn_of(tag);
    let fragment = tag >> FRAGMENT_AT;
    match tag {
        UNSOLICITED => "an unsolicited packet".into(),
        FORGED => "a forged reset".into(),
        _ if SCRIPTED.contains(&tag) => format!("packet {}", tag - SCRIPTED.start),
        _ if fragment > 0 => format!("packet {flow}.{number} fragment {fragment}"),
        _ => format!("packet {flow}.{number}"),
    }
}

/// Returns whether a drop is temporary, so that a retransmission may pass.
pub(crate) const fn is_passing(reason: DropReason) -> bool {
    matches!(
        reason,
        DropReason::StoreUnavailable
            | DropReason::DiskFull
            | DropReason::Contention
            | DropReason::LeaseOver
            | DropReason::ParkingFull
            | DropReason::FragmentNoFirst
            | DropReason::FragmentsWaiting
    )
}

impl TestFlows {
    /// Creates an empty set of flows. With a recording, hosts repeat its conversations.
    pub(crate) fn new(topology: Topology, recording: Option<Recording>, dice: Dice) -> Self {
        Self {
            topology,
            recording,
            splits: dice.clone().below(3) == 0,
            sent: 0,
            fragments: Reassembly::default(),
            dice,
            flows: Vec::new(),
            chosen: BTreeMap::new(),
            holders: BTreeMap::new(),
            releases: Vec::new(),
            broken: Vec::new(),
            versions: BTreeMap::new(),
            through: 0,
        }
    }

    /// Begins a flow. Returns its first turn.
    pub(crate) fn begin(&mut self) -> Turn {
        let number = self.flows.len();
        let [_, _, high, low] = (number as u32).to_be_bytes();
        let is_tcp = self.topology == Topology::LoadBalancer;
        let recorded = self.recording.as_ref().and_then(|all| all.draw(&mut self.dice, is_tcp));
        let (protocol, caller, called) = match self.topology {
            Topology::Nat => {
                let generated = if self.dice.below(2) == 0 { TCP } else { UDP };
                let (protocol, port) =
                    recorded.as_ref().map_or((generated, 20_000), |conversation| {
                        (conversation.protocol, conversation.port)
                    });
                // Some hosts use one endpoint for several destinations.
                let old = self.dice.below(number as u64 * RARE_ONE_OF + 1) as usize;
                let old = self.flows.get(old).map(|old| old.caller);
                let server = 1 + self.dice.below(200) as u8;
                let called = Ipv4Endpoint([203, 0, 113, server], 1 + number as u16);
                (protocol, old.unwrap_or(Ipv4Endpoint([10, 0, high, low], port)), called)
            }
            Topology::LoadBalancer => {
                (TCP, Ipv4Endpoint([192, 0, 2, 1 + low % 200], 10_000 + number as u16), SERVICE)
            }
        };
        let generated = 2 + self.dice.below(PACKETS_MAX - 2);
        let length =
            recorded.as_ref().map_or(generated, |conversation| conversation.packets.len() as u64);
        let done = 0;
        let first_sent_once = true;
        let denied_by = 0;
        self.flows.push(TestFlow {
            protocol,
            caller,
            called,
            recorded,
            done,
            length,
            first_sent_once,
            denied_by,
        });
        (number, 0)
    }

    /// Ends all flows after the cluster has lost its state. Returns the releases until now.
    pub(crate) fn reset(&mut self) -> Vec<Release> {
        for flow in &mut self.flows {
            (flow.length, flow.first_sent_once, flow.denied_by) = (flow.done, false, 0);
        }
        (self.chosen, self.holders, self.fragments) = Default::default();
        core::mem::take(&mut self.releases)
    }

    /// Returns the side of the callers.
    const fn callers(&self) -> Side {
        match self.topology {
            Topology::Nat => Side::Inside,
            Topology::LoadBalancer => Side::Outside,
        }
    }

    /// Returns whether all flows are complete.
    pub(crate) fn are_finished(&self) -> bool {
        self.flows.iter().all(|flow| flow.done == flow.length)
    }

    /// Returns the packet of a turn, whole or in fragments, or nothing if the turn is over. `time`
    /// counts its retransmissions.
    pub(crate) fn packet(&mut self, turn @ (number, at): Turn, time: u32) -> Vec<SentPacket> {
        let flow = &mut self.flows[number];
        if at != flow.done || at == flow.length {
            return Vec::new();
        }
        if time > 0 && flow.is_opened_by(at) {
            flow.first_sent_once = false;
            let closes_at = flow.recorded.as_ref().and_then(|conversation| conversation.closes_at);
            flow.length = closes_at.map_or(flow.length, |at| flow.length.min(at as u64));
        }
        let sent = self.sent(turn);
        self.sent = self.sent.wrapping_add(1);
        if self.splits && self.sent.is_multiple_of(SPLIT_ONE_OF) {
            self.split(sent)
        } else {
            vec![sent]
        }
    }

    /// Splits a packet into fragments. Half of the packets send the last fragment first.
    fn split(&self, SentPacket { tag, side, frame }: SentPacket) -> Vec<SentPacket> {
        let fragments = fragments::split(frame, self.sent);
        let tag = tag | u64::from(self.sent) << IDENT_AT;
        let sent = (1..).zip(fragments).map(|(number, frame)| {
            let tag = tag | number << FRAGMENT_AT;
            SentPacket { tag, side, frame }
        });
        let mut sent: Vec<_> = sent.collect();
        if (self.sent / SPLIT_ONE_OF).is_multiple_of(2) {
            sent.reverse();
        }
        sent
    }

    /// Builds the packet of a turn.
    fn sent(&self, turn @ (number, at): Turn) -> SentPacket {
        let flow = &self.flows[number];
        let &TestFlow { protocol, caller, called, length, .. } = flow;
        let is_from_caller = flow.is_from_caller(at);
        let tcp_flags = match (at, length - at) {
            (0, _) => flags::SYN,
            (1, _) => flags::SYN | flags::ACK,
            (_, 1) if is_from_caller => flags::FIN | flags::ACK,
            _ => flags::ACK,
        };
        let (side, from, to) = match self.topology {
            _ if is_from_caller => (self.callers(), caller, called),
            Topology::Nat => (Side::Outside, called, self.chosen[&(protocol, caller)]),
            Topology::LoadBalancer => (Side::Inside, self.chosen[&(protocol, caller)], caller),
        };
        let tag = tag_of(turn);
        let frame = match &flow.recorded {
            None => packet(protocol, from, to, tcp_flags, tag),
            Some(recorded) => {
                let mut frame = recorded.packets[at as usize].frame.clone();
                set_endpoints(&mut frame, from, to);
                frame
            }
        };
        SentPacket { tag, side, frame }
    }

    /// Occasionally returns an unsolicited packet to an external endpoint in use.
    pub(crate) fn unsolicited(&mut self) -> Option<SentPacket> {
        let count = self.holders.len() as u64;
        let is_time = self.dice.below(RARE_ONE_OF) == 0;
        let holder = if is_time { self.dice.below(count.max(1)) as usize } else { usize::MAX };
        let (protocol, external) = *self.holders.keys().nth(holder)?;
        let from = Ipv4Endpoint([192, 0, 2, 1 + self.dice.below(200) as u8], 4_444);
        let frame = packet(protocol, from, external, flags::SYN, UNSOLICITED);
        Some(SentPacket { tag: UNSOLICITED, side: Side::Outside, frame })
    }

    /// Occasionally returns a reset by an attacker that does not see the connection. It may pass,
    /// but must not end the connection (RFC 7857 section 3).
    pub(crate) fn forged_reset(&mut self) -> Option<SentPacket> {
        let is_time = self.dice.below(RARE_ONE_OF) == 0;
        let number = self.dice.below(self.flows.len().max(1) as u64) as usize;
        let TestFlow { protocol, caller, called, done, first_sent_once, .. } =
            *self.flows.get(number)?;
        // A late SYN after the reset would open the connection again.
        if !is_time || !first_sent_once || protocol != TCP || done < 3 {
            return None;
        }
        let (from, to) = match self.topology {
            Topology::Nat => (called, self.chosen[&(protocol, caller)]),
            Topology::LoadBalancer => (caller, called),
        };
        let frame = packet(protocol, from, to, flags::RST, FORGED);
        Some(SentPacket { tag: FORGED, side: Side::Outside, frame })
    }

    fn report(&mut self, property: &'static str, text: String) {
        self.broken.push(Violation { property, text });
    }

    /// Checks the drop of a packet by a node with this version of the settings.
    fn on_drop(&mut self, at: Time, tag: u64, version: u64, reason: DropReason) {
        let (number, done) = turn_of(tag);
        // Packets that arrive late may be dropped.
        if tag == UNSOLICITED || self.flows[number].done != done || is_passing(reason) {
            return;
        }
        let denies = self.versions.get(&version) == Some(&true);
        let topology = self.topology;
        let flow = &mut self.flows[number];
        if reason == DropReason::RuleDenied
            && (done, denies) == (0, true)
            && flow.can_be_denied(topology)
        {
            flow.denied_by = version.max(flow.denied_by);
            return;
        }
        let what = name(tag);
        self.report(
            "P1",
            format!(
                "{what} dropped at {at} by settings {version}: {reason}",
                at = words::seconds(at)
            ),
        );
    }

    /// Checks that a flow was opened by newer settings than those that have denied it.
    fn check_opening(&mut self, at: Time, number: usize) {
        let denied_by = self.flows[number].denied_by;
        let mut later = self.versions.range(denied_by + 1..);
        if denied_by > 0 && later.all(|(_, denies)| *denies) {
            let text = format!(
                "settings {denied_by} denied flow {number}, which opens at {at}",
                at = words::seconds(at)
            );
            self.report("S1", text);
        }
    }

    /// Checks the outcome of a packet. `version` is that of the node's settings. Returns the flow's
    /// next turn.
    pub(crate) fn on_outcome(
        &mut self,
        at: Time,
        tag: u64,
        version: u64,
        outcome: PacketOutcome,
    ) -> Option<Turn> {
        let turn @ (number, done) = turn_of(tag);
        if tag == FORGED {
            return None;
        }
        let (side, frame) = match outcome {
            PacketOutcome::Dropped(reason)
            | PacketOutcome::Refused(Refused { class: reason, .. }) => {
                self.on_drop(at, tag, version, reason);
                return None;
            }
            PacketOutcome::Left(side, frame) if tag >> FRAGMENT_AT == 0 || tag == UNSOLICITED => {
                (side, frame)
            }
            PacketOutcome::Left(side, fragment) => {
                let datagram = tag & ((1 << FRAGMENT_AT) - 1);
                (side, self.fragments.put(datagram, side, fragment)?)
            }
        };
        if tag == UNSOLICITED {
            self.report("N7", format!("{} got in at {at}", name(tag), at = words::seconds(at)));
            return None;
        }
        self.check_packet(at, turn, side, &frame);
        let flow = &mut self.flows[number];
        if flow.done != done {
            return None;
        }
        flow.done += 1;
        self.through += 1;
        if done == 0 {
            self.check_opening(at, number);
        }
        Some((number, done + 1))
    }

    /// Compares a packet that left with the expected one.
    fn check_packet(&mut self, at: Time, turn: Turn, side: Side, frame: &[u8]) {
        let flow = &self.flows[turn.0];
        let &TestFlow { protocol, caller, called, .. } = flow;
        let is_from_caller = flow.is_from_caller(turn.1);
        let what = format!("{} at {at}", name(tag_of(turn)), at = words::seconds(at));
        let Some(seen) = parse(frame) else {
            return self.report("N8", format!("{what} is damaged"));
        };
        let (chosen, (from, to)) = match self.topology {
            _ if !is_from_caller => (None, (called, caller)),
            Topology::Nat => (Some(seen.from), (seen.from, called)),
            Topology::LoadBalancer => (Some(seen.to), (caller, seen.to)),
        };
        let sent = self.sent(turn).frame;
        let sent = parse(&sent).expect("sent packets are valid");
        let expected = FrameView { from, to, ..sent };
        if seen != expected || (side == self.callers()) == is_from_caller {
            return self.report("N8", format!("{what} is {seen}, not {expected}"));
        }
        // A late SYN after the client has closed its connection may be a new one, which a drained
        // backend does not get.
        let may_reopen = self.topology == Topology::LoadBalancer
            && !flow.first_sent_once
            && flow.done + 1 >= flow.length;
        if let Some(chosen) = chosen.filter(|_| !may_reopen) {
            self.check_choice(at, &what, (protocol, caller), chosen);
        }
    }

    /// Compares the endpoint chosen for a caller with earlier choices, and with those for other
    /// callers.
    fn check_choice(
        &mut self,
        at: Time,
        what: &str,
        of @ (protocol, caller): Caller,
        now: Ipv4Endpoint,
    ) {
        let known = *self.chosen.entry(of).or_insert_with(|| {
            let key = Release::key(protocol, caller.number());
            self.releases.push(Release { at, key, port: now.number() });
            now
        });
        let is_translated = self.topology == Topology::Nat;
        if known != now {
            let property = if is_translated { "N4" } else { "L1" };
            self.report(property, format!("{what}: {caller} has {now}, it had {known}"));
        }
        if is_translated {
            let holder = *self.holders.entry((protocol, now)).or_insert(caller);
            if holder != caller {
                self.report("N2", format!("{what}: {caller} has {now}, as has {holder}"));
            }
        }
    }
}

/// Builds a packet with its tag as payload.
pub(crate) fn packet(
    protocol: u8,
    from: Ipv4Endpoint,
    to: Ipv4Endpoint,
    tcp_flags: u8,
    tag: u64,
) -> Vec<u8> {
    let from = Endpoint::v4(from.0, from.1);
    let to = Endpoint::v4(to.0, to.1);
    let packet = match protocol {
        TCP => PacketBuilder::tcp(from, to).flags(tcp_flags),
        _ => PacketBuilder::udp(from, to),
    };
    packet.payload(&tag.to_be_bytes()).build()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a packet as a NAT translates it.
    fn translated(
        sent: &SentPacket,
        external: Ipv4Endpoint,
        inside: Ipv4Endpoint,
    ) -> PacketOutcome {
        let FrameView { from, to, .. } = parse(&sent.frame).unwrap();
        let (from, to) = if sent.side == Side::Inside { (external, to) } else { (from, inside) };
        let mut frame = sent.frame.clone();
        set_endpoints(&mut frame, from, to);
        PacketOutcome::Left(sent.side.opposite(), frame)
    }

    fn properties(flows: &TestFlows) -> Vec<&str> {
        flows.broken.iter().map(|violation| violation.property).collect()
    }

    #[test]
    fn a_correct_nat_breaks_no_property_and_a_wrong_one_does() {
        let mut flows = TestFlows::new(Topology::Nat, None, Dice::new(4));
        let [one, other] = [(); 2].map(|()| flows.begin());
        let externals = [Ipv4Endpoint([198, 19, 0, 1], 1024), Ipv4Endpoint([198, 19, 0, 1], 1025)];
        for (mut turn, external) in [one, other].into_iter().zip(externals) {
            let inside = flows.flows[turn.0].caller;
            while let Some(sent) = flows.packet(turn, 0).pop() {
                let outcome = translated(&sent, external, inside);
                turn = flows.on_outcome(Time(1), sent.tag, 1, outcome).unwrap();
            }
        }
        assert!(flows.are_finished());
        assert_eq!(properties(&flows), [""; 0]);
        assert_eq!(flows.releases.len(), 2);

        let inside = flows.flows[one.0].caller;
        flows.flows[one.0].done = 0;
        let sent = flows.packet(one, 0).remove(0);
        let next = flows.on_outcome(Time(2), sent.tag, 1, translated(&sent, externals[1], inside));
        assert_eq!(properties(&flows), ["N4", "N2"]);
        let answer = flows.packet(next.unwrap(), 0).remove(0);
        for reason in [DropReason::StoreUnavailable, DropReason::DiskFull] {
            flows.on_outcome(Time(3), answer.tag, 1, PacketOutcome::Dropped(reason));
        }
        flows.on_outcome(Time(3), answer.tag, 1, PacketOutcome::Dropped(DropReason::NoState));
        flows.on_outcome(Time(3), answer.tag, 1, translated(&answer, externals[0], externals[0]));
        flows.on_outcome(Time(4), UNSOLICITED, 1, translated(&answer, externals[0], inside));
        assert_eq!(properties(&flows)[2..], ["P1", "N8", "N7"]);
    }

    #[test]
    fn a_flow_may_open_only_by_newer_settings_than_those_that_denied_it() {
        let mut flows = TestFlows::new(Topology::Nat, None, Dice::new(4));
        for (newest, found) in [(3, &[][..]), (2, &["S1"])] {
            let external = Ipv4Endpoint([198, 19, 0, 1], newest as u16);
            flows.versions = (1..=newest).map(|version| (version, version == 2)).collect();
            let turn = flows.begin();
            flows.flows[turn.0].called.0[3] = 1;
            let inside = flows.flows[turn.0].caller;
            let sent = flows.packet(turn, 0).remove(0);
            let denied = || PacketOutcome::Dropped(DropReason::RuleDenied);
            assert_eq!(flows.on_outcome(Time(1), sent.tag, 2, denied()), None);
            assert_eq!(properties(&flows), [""; 0]);
            flows.on_outcome(Time(2), sent.tag, 1, translated(&sent, external, inside));
            assert_eq!(properties(&flows), found);
            // No version may cut an open flow.
            let answer = flows.packet((turn.0, 1), 0).remove(0);
            flows.on_outcome(Time(3), answer.tag, 2, denied());
            assert_eq!(flows.broken.pop().unwrap().property, "P1");
        }
    }
}
