//! Rules as an access list, which decides on each packet by itself.

use super::Action;
use super::list::{FullRule, RuleSet};
use super::ranges::Span;
use super::selector::{DESTINATION_PORT, Field, IcmpAnswer, PROTOCOL, Point, SOURCE_PORT};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::{icmp, icmpv6, tcp, udp};
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Address, Endpoint};

const FRAGMENTATION_NEEDED: u8 = 4;

/// Returns the flow of a checked IP packet without its ports, and its transport header unless it is
/// a later fragment.
fn dissect(packet: &[u8]) -> Result<(FlowTuple, Option<&[u8]>), DropReason> {
    let (protocol, [source, destination], transport) = if packet[0] >> 4 == 4 {
        let header = Ipv4Packet::new_unchecked(packet);
        let ends = [header.source(), header.destination()].map(|it| Address::v4(it.octets()));
        let is_first = header.flags_offset() & ipv4::OFFSET_MASK == 0;
        (header.protocol(), ends, packet.get(header.header_len()..).filter(|_| is_first))
    } else {
        let header = Ipv6Packet::new_unchecked(packet);
        let ends = [header.source(), header.destination()];
        let ends = ends.map(|it| Address::from_octets(it.octets()));
        match ipv6::skip_extensions(packet) {
            Ok(upper) => (upper.protocol, ends, packet.get(upper.at..)),
            Err(DropReason::Fragment) => (ipv6::fragment_header(packet)?.next, ends, None),
            Err(reason) => return Err(reason),
        }
    };
    let end = |address| Endpoint { address, port: 0 };
    Ok((FlowTuple { protocol, source: end(source), destination: end(destination) }, transport))
}

/// Returns the type that rules name for an ICMP message, unless that is `echo-request` or none.
const fn answer_of(is_v4: bool, kind: u8, code: u8) -> Option<IcmpAnswer> {
    Some(match (is_v4, kind) {
        (true, icmp::ECHO_REPLY) | (false, icmpv6::ECHO_REPLY) => IcmpAnswer::EchoReply,
        (true, icmp::UNREACHABLE) if code == FRAGMENTATION_NEEDED => IcmpAnswer::TooBig,
        (false, icmpv6::TOO_BIG) => IcmpAnswer::TooBig,
        (true, icmp::UNREACHABLE) | (false, icmpv6::UNREACHABLE) => IcmpAnswer::Unreachable,
        (true, icmp::TIME_EXCEEDED) | (false, icmpv6::TIME_EXCEEDED) => IcmpAnswer::TimeExceeded,
        (true, icmp::PARAMETER_PROBLEM) | (false, icmpv6::PARAMETER_PROBLEM) => {
            IcmpAnswer::ParameterProblem
        }
        _ => return None,
    })
}

impl FullRule {
    /// A later fragment hides its ports and its type, and its first one was checked for them. So it
    /// matches a rule that names them only if the rule allows.
    fn holds_later_fragment(&self, point: &Point) -> bool {
        let fields = &self.selector.fields;
        let ports = [SOURCE_PORT, DESTINATION_PORT];
        let names_more =
            self.names_types || ports.iter().any(|at| fields[*at] != Field::Span(Span::ALL));
        let is_icmp = point.numbers[PROTOCOL] == u128::from(ipv4::PROTOCOL_ICMP);
        let holds = |at: usize| {
            fields[at].holds(point.numbers[at]) || at == PROTOCOL && is_icmp && self.names_types
        };
        (self.action == Action::Allow || !names_more)
            && self.selector.direction.holds(point)
            && (0..SOURCE_PORT).all(holds)
    }
}

impl RuleSet {
    /// Returns the position of the first rule that matches a checked IP packet without padding.
    ///
    /// # Errors
    /// If the packet lacks the headers that rules read.
    pub(crate) fn position_of_packet(
        &self,
        side: Side,
        packet: &[u8],
    ) -> Result<Option<usize>, DropReason> {
        let (mut tuple, transport) = dissect(packet)?;
        let Some(transport) = transport else {
            let point = Point::of_flow(side, &tuple);
            return Ok(self.all().iter().position(|rule| rule.holds_later_fragment(&point)));
        };
        match (tuple.protocol, transport) {
            (tcp::PROTOCOL | udp::PROTOCOL, &[a, b, c, d, ..]) => {
                tuple.source.port = u16::from_be_bytes([a, b]);
                tuple.destination.port = u16::from_be_bytes([c, d]);
            }
            (ipv4::PROTOCOL_ICMP | ipv6::PROTOCOL_ICMPV6, &[kind, code, ..]) => {
                let is_v4 = tuple.protocol == ipv4::PROTOCOL_ICMP;
                if kind != if is_v4 { icmp::ECHO_REQUEST } else { icmpv6::ECHO_REQUEST } {
                    let answer = answer_of(is_v4, kind, code);
                    return Ok(self.position_of_icmp(Point::of_flow(side, &tuple), answer));
                }
            }
            (tcp::PROTOCOL, _) => return Err(DropReason::BadTcpHeader),
            (udp::PROTOCOL, _) => return Err(DropReason::BadUdpHeader),
            (ipv4::PROTOCOL_ICMP | ipv6::PROTOCOL_ICMPV6, _) => {
                return Err(DropReason::BadIcmpHeader);
            }
            _ => {}
        }
        Ok(self.position(&Point::of_flow(side, &tuple)))
    }

    /// A message other than an echo request matches rules with its type, and rules without types.
    fn position_of_icmp(&self, point: Point, answer: Option<IcmpAnswer>) -> Option<usize> {
        let of_type = answer.and_then(|answer| self.position(&point.answering(answer)));
        let of_protocol = self.position_among(&point, |rule| !rule.names_types);
        of_type.into_iter().chain(of_protocol).min()
    }
}
