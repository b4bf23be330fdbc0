//! Builds the packets with which a flow is traced.

use super::{ICMP, ICMPV6, TCP, UDP};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_placement::FlowTuple;
use nearstate_placement::steering::ip_protocol::has_ports;
use nearstate_store::Endpoint;

/// The place of a packet in its flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// The packet that opens the flow.
    First,
    /// A later packet in the same direction.
    Next,
    /// A packet in the other direction.
    Reply,
}

impl Probe {
    /// Builds the frame. Returns `None` for unknown protocols and mixed address families.
    pub(super) fn frame(self, tuple: &FlowTuple) -> Option<Vec<u8>> {
        let FlowTuple { protocol, source, destination } = *tuple;
        if source.ipv4().is_some() != destination.ipv4().is_some() {
            return None;
        }
        let builder = match (protocol, self) {
            (TCP, Self::First) => PacketBuilder::tcp(source, destination).flags(SYN),
            (TCP, _) => PacketBuilder::tcp(source, destination).flags(ACK),
            (UDP, _) => PacketBuilder::udp(source, destination),
            // The identifier of an echo reply is the port of the endpoint that receives the reply.
            (ICMP | ICMPV6, Self::Reply) => PacketBuilder::echo_reply(
                Endpoint { port: destination.port, ..source },
                destination,
            ),
            (ICMP | ICMPV6, _) => PacketBuilder::echo_request(source, destination),
            _ if !has_ports(protocol) => PacketBuilder::other(source, destination, protocol),
            _ => return None,
        };
        Some(builder.build())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::packet::parse;

    const TUPLE: FlowTuple = FlowTuple {
        protocol: ICMP,
        source: Endpoint::v4([192, 0, 2, 1], 7),
        destination: Endpoint::v4([198, 51, 100, 7], 2048),
    };

    #[test]
    fn packets_are_built_for_every_protocol_of_a_chain() {
        for protocol in [ICMP, TCP, UDP, 132] {
            for probe in [Probe::First, Probe::Next, Probe::Reply] {
                let frame = probe.frame(&FlowTuple { protocol, ..TUPLE }).unwrap();
                assert_eq!(parse(&frame).unwrap().tuple.protocol, protocol);
            }
        }
        let destination = Endpoint::new("2001:db8::1".parse().unwrap(), 80);
        assert_eq!(Probe::Next.frame(&FlowTuple { destination, ..TUPLE }), None);
    }

    #[test]
    fn an_echo_reply_has_the_identifier_of_its_destination() {
        let reply = Probe::Reply.frame(&TUPLE).unwrap();
        assert_eq!(parse(&reply).unwrap().tuple.destination, TUPLE.destination);
    }
}
