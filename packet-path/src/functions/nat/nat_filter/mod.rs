//! Restricts which remote ends may send to a mapping (RFC 4787 section 5, RFC 5382 section 4.2):
//! address-dependent or address-and-port-dependent filtering.
//!
//! Outbound packets pass the filter before the NAT, inbound packets after it. So the filter sees
//! inside endpoints, like a firewall. An inside endpoint gives a remote end *permission* to send to
//! it by sending there first. The permission is one entry for each pair of an inside endpoint and a
//! remote address (or endpoint). The transaction of that first packet writes it. Mappings stay
//! endpoint-independent. The permission belongs to the inside endpoint and not to a port of the
//! pool, so the next holder of that port does not inherit it.
//!
//! Every remote end may send to a mapping that a host requested by PCP
//! ([`crate::functions::nat::pcp`], RFC 6887 section 11).
//!
//! Packets from outside and ICMP errors never give, refresh or end a permission. The filter does
//! not check the sender of an ICMP error (RFC 4787 REQ-12a): the flow that the error quotes
//! decides. Packets that the NAT does not translate are not filtered either.
//!
//! A permission lives as long as the inside endpoint sends to that remote end. For TCP, a SYN or
//! the answer to one gives it, because the mapping itself may allow all remote ends. It has the
//! transitory lifetime until a segment of either end shows that a connection was established, and
//! again after a FIN or reset from inside. The next segment from inside cancels a reset. A
//! permission for all ports of an address keeps the long lifetime, because other connections may
//! use it.
//!
//! ```text
//! byte  0       1
//!       phase   zero
//!       1       63
//! ```

#[cfg(test)]
mod tests;

use crate::functions::nat::nat44::{Inside, Ipv4Inside, Nat, Way};
use crate::nf::state_key;
use crate::nf::timeouts::Timeouts;
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::verdict::{DropReason, Verdict};
use nearstate_placement::FlowTuple;
use nearstate_store::{Condition, Endpoint, Entry, Fill, Key, Time, Value, Write};
use serde::{Deserialize, Serialize};

/// Remote ends that may send to a mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Filtering {
    /// All remote ends may send. This is the most transparent filtering, and recommended for
    /// operators (RFC 4787 REQ-8, RFC 6888 REQ-7).
    #[default]
    EndpointIndependent,
    /// Only addresses that the inside endpoint has sent to may send.
    AddressDependent,
    /// Only endpoints that the inside endpoint has sent to may send.
    AddressAndPortDependent,
}

/// The phase of a permission; it determines the lifetime. Stored entries contain these numbers, so
/// they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Phase {
    /// The protocol has no connections: UDP or echo.
    Open = 0,
    /// A TCP connection is opening.
    Opening = 1,
    /// The TCP connection was established.
    Established = 2,
    /// The inside end has closed the TCP connection.
    Closing = 3,
    /// The inside end has reset the TCP connection. Release 0.2.0 reads this number as `Closing`.
    Reset = 4,
}

impl Phase {
    const ALL: [Self; 5] =
        [Self::Open, Self::Opening, Self::Established, Self::Closing, Self::Reset];

    fn decode(value: &Value) -> Self {
        let number = value.0[0] as u8;
        // Only these numbers are ever written. For others, the phase with the shortest lifetime is
        // safe.
        Self::ALL.into_iter().find(|phase| *phase as u8 == number).unwrap_or(Self::Closing)
    }

    fn encode(self) -> Value {
        let mut value = Value::ZERO;
        value.0[0] = self as u64;
        value
    }
}

/// Filters inbound packets to the mappings of a NAT.
#[derive(Clone, Debug)]
pub struct NatFilter<I = Ipv4Inside> {
    nat: Nat<I>,
    /// Whether a permission covers all ports of an address.
    is_for_all_ports: bool,
    timeouts: Timeouts,
}

impl NatFilter {
    /// The largest number of conditions that one packet requests.
    pub const CONDITIONS_MAX: usize = 1;
    /// The largest number of writes that one packet requests.
    pub const WRITES_MAX: usize = 1;
}

impl<I: Inside> NatFilter<I> {
    /// Creates the filter of this NAT. Returns `None` if all remote ends may send.
    #[must_use]
    pub fn new(nat: &Nat<I>, filtering: Filtering, timeouts: Timeouts) -> Option<Self> {
        let is_for_all_ports = match filtering {
            // Such a mapping is itself the permission for its remote end.
            _ if nat.maps_connections() => return None,
            Filtering::EndpointIndependent => return None,
            Filtering::AddressDependent => true,
            Filtering::AddressAndPortDependent => false,
        };
        Some(Self { nat: nat.clone(), is_for_all_ports, timeouts })
    }

    const fn ttl_s(&self, phase: Phase, tuple: &FlowTuple) -> u32 {
        match phase {
            Phase::Opening | Phase::Closing | Phase::Reset => self.timeouts.tcp_transitory_s,
            Phase::Open if !self.is_for_all_ports => {
                self.timeouts.of_flow(tuple.protocol, tuple.destination.port)
            }
            Phase::Open | Phase::Established => self.timeouts.of_protocol(tuple.protocol),
        }
    }

    /// Returns the new phase of a permission after a packet from inside, or `None` if it stays the
    /// same.
    fn next(&self, phase: Option<Phase>, transport: Transport) -> Option<Phase> {
        let Transport::Tcp { flags } = transport else {
            let opens = matches!(transport, Transport::Udp | Transport::Echo { request: true });
            return (phase.is_none() && opens).then_some(Phase::Open);
        };
        match (phase, Segment::of(flags)) {
            (None | Some(Phase::Closing | Phase::Reset), Segment::Syn | Segment::SynAck) => {
                Some(Phase::Opening)
            }
            (Some(Phase::Opening | Phase::Reset), Segment::Other) => Some(Phase::Established),
            (Some(Phase::Opening), Segment::Fin) if self.is_for_all_ports => {
                Some(Phase::Established)
            }
            (Some(Phase::Opening | Phase::Reset), Segment::Fin) => Some(Phase::Closing),
            (Some(Phase::Established), _) if self.is_for_all_ports => None,
            (Some(Phase::Established), Segment::Fin) => Some(Phase::Closing),
            (Some(Phase::Established), Segment::Reset) => Some(Phase::Reset),
            _ => None,
        }
    }

    fn process_outbound(&self, packet: &Packet<'_>, state: Option<&Entry>, changes: &mut Changes) {
        let phase = state.map(|entry| Phase::decode(&entry.value));
        let Some(next) = self.next(phase, packet.parsed.transport) else { return };
        if !packet.parsed.is_stray {
            self.put(packet, state, next, changes);
        }
    }

    /// Notes the end of a handshake that the remote end has begun.
    fn process_inbound(&self, packet: &Packet<'_>, entry: &Entry, changes: &mut Changes) {
        if Phase::decode(&entry.value) == Phase::Opening
            && let Transport::Tcp { flags } = packet.parsed.transport
            && Segment::of(flags) == Segment::Other
        {
            self.put(packet, Some(entry), Phase::Established, changes);
        }
    }

    fn put(&self, packet: &Packet<'_>, state: Option<&Entry>, next: Phase, changes: &mut Changes) {
        let Some(key) = self.key(packet) else { return };
        changes.conditions.push(match state {
            None => Condition::Absent(key),
            Some(entry) => Condition::Version(key, entry.version),
        });
        changes.writes.push(Write::Put {
            key,
            value: next.encode(),
            fill: Fill::default(),
            ttl_s: self.ttl_s(next, packet.tuple()),
        });
    }
}

impl<I: Inside> NetworkFunction for NatFilter<I> {
    fn name(&self) -> &'static str {
        "nat-filter"
    }

    fn key(&self, packet: &Packet<'_>) -> Option<Key> {
        // Inbound packets have passed the NAT already, so their original tuple determines the way.
        let (inside, remote) = match self.nat.way(packet, &packet.parsed.tuple) {
            Way::Out => (packet.tuple().source, packet.tuple().destination),
            Way::In => (packet.tuple().destination, packet.tuple().source),
            // A mapping by address belongs to one remote host anyway.
            Way::OutByAddress | Way::InByAddress => return None,
            Way::OutAs(_) | Way::InTo(_) | Way::Pass | Way::Refused(_) => return None,
        };
        let port = if self.is_for_all_ports { 0 } else { remote.port };
        let remote = Endpoint { port, ..remote };
        Some(state_key::nat_filter(packet.tenant, packet.tuple().protocol, inside, remote))
    }

    fn process(
        &self,
        _now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
    ) -> Verdict {
        match self.nat.way(packet, &packet.parsed.tuple) {
            Way::Out => self.process_outbound(packet, state, changes),
            Way::In if state.is_none() && !packet.is_invited => {
                return Verdict::Drop(match packet.parsed.transport {
                    Transport::IcmpError { .. } => DropReason::IcmpUnrelated,
                    _ => DropReason::Filtered,
                });
            }
            Way::In => state.iter().for_each(|entry| self.process_inbound(packet, entry, changes)),
            // A static mapping allows all remote ends.
            Way::OutAs(_) | Way::InTo(_) | Way::Pass | Way::Refused(_) => {}
            Way::OutByAddress | Way::InByAddress => {}
        }
        Verdict::Forward
    }
}

/// Describes the permission of a remote end, or its absence, to operators.
pub(crate) fn describe(key: &Key, value: Option<&Value>) -> String {
    let (inside, remote) = key.ends();
    let sender = if remote.port == 0 { remote.ip().to_string() } else { remote.to_string() };
    match value {
        Some(_) => format!("{inside} has sent to {sender}, which may send to it"),
        None => format!("{inside} has not sent to {sender}, which may not send to it"),
    }
}
