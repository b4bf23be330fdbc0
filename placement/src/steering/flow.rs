//! Flow tuples as packets show them, and their canonical form.

use crate::steering::ip_protocol::{self, Named};
use core::fmt;
use nearstate_store::{Endpoint, TenantId};

/// Side of the cluster on which a packet arrives. Inside are the hosts that a NAT hides and a
/// firewall protects.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub enum Side {
    /// The packet comes from the protected network.
    Inside,
    /// The packet comes from the outside network.
    Outside,
}

impl Side {
    /// The side on which a packet from this side leaves.
    #[must_use]
    pub const fn opposite(self) -> Self {
        match self {
            Self::Inside => Self::Outside,
            Self::Outside => Self::Inside,
        }
    }
}

/// Protocol and endpoints of a packet.
///
/// For ICMP echo, both ports are the identifier. For a protocol without ports, both are 0. An ICMP
/// error has the reversed tuple of the packet that it quotes, which is the tuple of an answer to
/// that packet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FlowTuple {
    /// IP protocol number.
    pub protocol: u8,
    /// Source of the packet.
    pub source: Endpoint,
    /// Destination of the packet.
    pub destination: Endpoint,
}

impl FlowTuple {
    /// The tuple of a packet in the opposite direction.
    #[must_use]
    pub const fn reversed(self) -> Self {
        Self { protocol: self.protocol, source: self.destination, destination: self.source }
    }

    /// Whether ports distinguish this flow from other flows between its two hosts.
    #[must_use]
    #[inline]
    pub const fn has_ports(&self) -> bool {
        ip_protocol::has_ports(self.protocol)
    }
}

impl fmt::Display for FlowTuple {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { protocol, source, destination } = self;
        if self.has_ports() {
            return write!(f, "{} {source} -> {destination}", Named(*protocol));
        }
        write!(f, "{} {} -> {}", Named(*protocol), source.address, destination.address)
    }
}

impl fmt::Debug for FlowTuple {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Canonical key of a flow: tenant, protocol and both endpoints in sorted order. Both directions of
/// a flow have one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FlowKey {
    /// Tenant of the flow.
    pub tenant: TenantId,
    /// IP protocol number.
    pub protocol: u8,
    /// The smaller endpoint.
    pub low: Endpoint,
    /// The larger endpoint.
    pub high: Endpoint,
}

impl FlowKey {
    /// The canonical key of a tuple.
    #[must_use]
    #[inline]
    pub fn canonical(tenant: TenantId, tuple: &FlowTuple) -> Self {
        let (low, high) = if tuple.source <= tuple.destination {
            (tuple.source, tuple.destination)
        } else {
            (tuple.destination, tuple.source)
        };
        Self { tenant, protocol: tuple.protocol, low, high }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_without_ports_shows_none() {
        let source = Endpoint::v4([10, 0, 0, 1], 0);
        let destination = Endpoint::v4([192, 0, 2, 1], 0);
        let flow = |protocol| FlowTuple { protocol, source, destination }.to_string();
        assert_eq!(flow(50), "esp 10.0.0.1 -> 192.0.2.1");
        assert_eq!(flow(17), "udp 10.0.0.1:0 -> 192.0.2.1:0");
    }

    #[test]
    fn both_directions_have_one_canonical_key() {
        let tuple = FlowTuple {
            protocol: 6,
            source: Endpoint::v4([10, 0, 0, 1], 1000),
            destination: Endpoint::v4([192, 0, 2, 1], 80),
        };
        assert_ne!(tuple, tuple.reversed());
        assert_eq!(
            FlowKey::canonical(TenantId(1), &tuple),
            FlowKey::canonical(TenantId(1), &tuple.reversed())
        );
    }
}
