//! A packet as the cheap conditions of rules see it.

use super::flow::mix;
use crate::alert::Target;
use crate::input::{Arrival, Packet};
use crate::protocols::Message;
use crate::rules::rule::{
    End, Field, FieldTest, Gate, Rule, application_bit, direction_trait, traits,
};
use crate::rules::{Set, SetId, number_of};

const SCTP: u8 = 132;
const SYN: u8 = 2;
/// The port of a protocol without ports. Only `any` has it.
const NO_PORT: u32 = 1 << 16;

#[derive(Clone, Copy)]
pub(super) struct Point {
    pub(super) address: u128,
    pub(super) port: u32,
}

pub(super) struct View<'a> {
    pub(super) packet: &'a Packet<'a>,
    pub(super) arrival: Option<&'a Arrival>,
    pub(super) traits: u8,
    /// Whether the packet is a SYN with new bytes. It counts as established, and as not.
    pub(super) has_early_data: bool,
    /// The bits of the application.
    pub(super) application: u32,
    pub(super) source: Point,
    pub(super) destination: Point,
    sets: &'a [Set],
}

impl<'a> View<'a> {
    pub(super) fn new(
        packet: &'a Packet<'a>,
        arrival: Option<&'a Arrival>,
        sets: &'a [Set],
    ) -> Self {
        let transport = match packet.header.protocol {
            6 => traits::TCP,
            17 => traits::UDP,
            1 | 58 => traits::ICMP,
            _ => traits::OTHER,
        };
        let has_ports = matches!(packet.header.protocol, 6 | 17 | SCTP);
        let point = |end: core::net::SocketAddr| Point {
            address: number_of(end.ip()),
            port: if has_ports { end.port().into() } else { NO_PORT },
        };
        let has_early_data = packet.header.tcp_flags & SYN != 0
            && arrival.is_some_and(|arrival| !arrival.fresh.is_empty());
        let state = match packet.is_established {
            _ if has_early_data => 0,
            true => traits::ESTABLISHED,
            false => traits::NOT_ESTABLISHED,
        };
        Self {
            has_early_data,
            packet,
            arrival,
            traits: transport | direction_trait(packet.direction) | state,
            application: application_bit(None),
            source: point(packet.source),
            destination: point(packet.destination),
            sets,
        }
    }

    /// Tests all of the gate.
    pub(super) fn passes(&self, gate: &Gate) -> bool {
        self.has_state_of(gate) && self.has_ends_of(gate)
    }

    /// Tests the protocols, the direction and the state.
    pub(super) fn has_state_of(&self, gate: &Gate) -> bool {
        gate.traits & self.traits == self.traits && gate.applications & self.application != 0
    }

    /// Tests the addresses and ports, which never change in a flow.
    pub(super) fn has_ends_of(&self, gate: &Gate) -> bool {
        let fits = |source, destination| {
            self.is_at(&gate.destination, destination) && self.is_at(&gate.source, source)
        };
        fits(&self.source, &self.destination)
            || (gate.is_symmetric && fits(&self.destination, &self.source))
    }

    fn is_at(&self, end: &End, point: &Point) -> bool {
        let has = |id: SetId, number| id == SetId::ANY || self.sets[id.0 as usize].contains(number);
        has(end.ports, point.port.into()) && has(end.addresses, point.address)
    }

    pub(super) fn address(&self, end: Target) -> u128 {
        if end == Target::Source { self.source.address } else { self.destination.address }
    }

    pub(super) fn is_suppressed(&self, rule: &Rule) -> bool {
        rule.suppressions.iter().any(|it| {
            let has = |end| self.sets[it.addresses.0 as usize].contains(self.address(end));
            it.end.map_or_else(|| has(Target::Source) || has(Target::Destination), has)
        })
    }

    pub(super) fn has_fields_of(&self, rule: &Rule) -> bool {
        rule.fields.iter().all(|test| self.has(test))
    }

    pub(super) fn has(&self, test: &FieldTest) -> bool {
        self.field(test.field).is_some_and(|it| test.interval.contains((it & test.mask).into()))
    }

    fn field(&self, field: Field) -> Option<u32> {
        let header = &self.packet.header;
        let is_v4 = self.packet.source.is_ipv4();
        let [kind, code, _, _, id @ .., seq_high, seq_low] = header.icmp;
        let is_query = || matches!((header.protocol, kind), (1, 0 | 8 | 13..=18) | (58, 128 | 129));
        Some(match field {
            Field::PayloadBytes => self.packet.payload.len() as u32,
            Field::IpVersion if is_v4 => 4,
            Field::IpVersion => 6,
            Field::Protocol => header.protocol.into(),
            Field::Ttl => header.ttl.into(),
            Field::Tos if is_v4 => header.tos.into(),
            Field::IpId if is_v4 => header.ip_id.into(),
            Field::Fragment if is_v4 => header.ip_fragment.into(),
            Field::SameAddress => (self.source.address == self.destination.address).into(),
            Field::TcpFlags => header.tcp_flags.into(),
            Field::TcpSeq => header.tcp_seq,
            Field::TcpAck => header.tcp_ack,
            Field::TcpWindow => header.tcp_window.into(),
            Field::IcmpType => kind.into(),
            Field::IcmpCode => code.into(),
            Field::IcmpId if is_query() => u16::from_be_bytes(id).into(),
            Field::IcmpSeq if is_query() => u16::from_be_bytes([seq_high, seq_low]).into(),
            Field::Tos | Field::IpId | Field::Fragment | Field::IcmpId | Field::IcmpSeq => {
                return None;
            }
        })
    }

    /// Returns a number that tells a message from the others of its direction.
    pub(super) fn offset_of(&self, message: &Message<'_>) -> u64 {
        self.arrival.map_or_else(|| self.stamp(), |_| message.offset())
    }

    /// Returns a number that tells this packet from the others of its flow.
    pub(super) fn stamp(&self) -> u64 {
        let Packet { header, payload, .. } = self.packet;
        let numbers = [
            u64::from(header.tcp_seq) << 32 | u64::from(header.tcp_ack),
            u64::from(header.ip_id) << 8 | u64::from(header.tcp_flags),
            u64::from_le_bytes(header.icmp),
        ];
        let (words, rest) = payload.as_chunks();
        let words = words.iter().copied().map(u64::from_le_bytes);
        mix(numbers.into_iter().chain(words).chain(rest.iter().copied().map(u64::from)))
    }
}
