//! NAT64: IPv6 hosts inside share a pool of external IPv4 addresses (RFC 6146).
//!
//! Inside hosts reach IPv4 hosts by IPv6 addresses with a prefix ([`Nat64Prefix`]). NAT64 shares
//! mappings, lifetimes, ports, quotas, static mappings, filters and hairpinning with NAT44
//! ([`crate::functions::nat::nat44`]), because the entries of a mapping can hold endpoints of
//! either IP version. A mapping is a BIB entry in the words of RFC 6146. There is no session table:
//! a [`NatFilter`](crate::functions::nat::nat_filter::NatFilter) filters by endpoints, and the
//! mapping itself tracks its TCP connection. A subscriber is one IPv6 address.
//!
//! Translation changes the protocol number of ICMPv6 to that of ICMP. A mapping is stored under the
//! IPv4 number, like its port.
//!
//! **Invariant:** Only the tuple decides whether a frame changes its IP version. This module
//! changes the tuple, and [`crate::packet::translation`] changes the frame. Test:
//! `frames_leave_as_ipv4_and_their_answers_return_as_ipv6`.
//!
//! IPv6 packets to addresses without the prefix pass unchanged, and so do IPv4 packets of inside
//! hosts. The firewall decides whether these may pass. To prevent loops, the NAT refuses sources
//! with its own prefix (RFC 6146 section 3.5), and IPv6 packets from outside to the prefix. It also
//! refuses IPv4 addresses that the prefix must not represent ([`Nat64Prefix::may_stand_for`]) or
//! that no host can have.

#[cfg(test)]
mod tests;

use crate::functions::nat::nat44::{Inside, Nat, Remote, Way};
use crate::nf::Packet;
use crate::packet::headers::{ipv4, ipv6};
use crate::packet::is_martian_source_v4;
use crate::packet::nat64_prefix::Nat64Prefix;
use crate::packet::parsed::IpVersion;
use crate::verdict::DropReason;
use core::net::Ipv4Addr;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Address, Endpoint};

/// Inside hosts with IPv6 addresses. A prefix represents IPv4 addresses to them.
#[derive(Clone, Copy, Debug)]
pub struct Ipv6Inside {
    /// The prefix for IPv4 addresses.
    pub prefix: Nat64Prefix,
}

/// NAT64.
pub type Nat64 = Nat<Ipv6Inside>;

impl Ipv6Inside {
    /// Returns the IPv4 endpoint that an endpoint with the prefix represents.
    #[inline]
    fn behind(&self, end: &Endpoint) -> Option<Endpoint> {
        let address = self.prefix.extract(&end.address)?;
        Some(Endpoint::v4(address.octets(), end.port))
    }

    /// Returns why packets must not go to or come from this IPv4 address, or `None` if they may.
    fn refusal(&self, address: Ipv4Addr) -> Option<DropReason> {
        let is_no_host = is_martian_source_v4(address.octets());
        let is_refused = is_no_host || !self.prefix.may_stand_for(address);
        is_refused.then_some(DropReason::MartianAddress)
    }

    fn way_out(nat: &Nat64, tuple: &FlowTuple) -> Way {
        let Self { prefix } = nat.inside();
        // An inside host with the prefix is forged, or the packet is in a loop.
        if prefix.holds(&tuple.source.address) {
            return Way::Refused(DropReason::NatSource);
        }
        if !prefix.holds(&tuple.destination.address) {
            return Way::Pass;
        }
        let Some(to) = prefix.extract(&tuple.destination.address) else {
            return Way::Refused(DropReason::MartianAddress);
        };
        let way = nat.inside().refusal(to).map_or_else(|| nat.way_out(tuple), Way::Refused);
        let Some(zones) = &nat.zones else { return way };
        // Rules see the prefix as outside, so it must not lead into another zone.
        let leads_outside = zones.of(&Address::v4(to.octets())) == zones.outside();
        if !leads_outside || way == Way::Out && !zones.has_nat(&tuple.source.address) {
            return Way::Refused(DropReason::NoTranslation);
        }
        way
    }

    fn way_of_outside_v6(&self, tuple: &FlowTuple) -> Way {
        if self.prefix.holds(&tuple.source.address) {
            Way::Refused(DropReason::NatSource)
        } else if self.prefix.holds(&tuple.destination.address) {
            Way::Refused(DropReason::NoMapping)
        } else {
            Way::Pass
        }
    }
}

impl Inside for Ipv6Inside {
    const NAME: &'static str = "nat64";
    const KEEPS_VERSION: bool = false;

    #[inline]
    fn way(nat: &Nat64, packet: &Packet<'_>, tuple: &FlowTuple) -> Way {
        match (packet.side, packet.parsed.version) {
            (Side::Inside, IpVersion::V6) => Self::way_out(nat, tuple),
            (Side::Inside, IpVersion::V4) => Way::Pass,
            (Side::Outside, IpVersion::V6) => nat.inside().way_of_outside_v6(tuple),
            (Side::Outside, IpVersion::V4) => {
                // Another function may have translated the packet before.
                let (Some(from), Some(to)) = (tuple.source.ipv4(), tuple.destination.ipv4()) else {
                    return Way::Pass;
                };
                match nat.way_in(packet, tuple, to) {
                    Way::Pass => Way::Pass,
                    way => nat.inside().refusal(from).map_or(way, Way::Refused),
                }
            }
        }
    }

    #[inline]
    fn external_protocol(protocol: u8) -> u8 {
        if protocol == ipv6::PROTOCOL_ICMPV6 { ipv4::PROTOCOL_ICMP } else { protocol }
    }

    #[inline]
    fn remote(&self, destination: &Endpoint) -> Remote {
        self.behind(destination).as_ref().map(Remote::of).unwrap_or_default()
    }

    #[inline]
    fn send_out(&self, packet: &mut Packet<'_>, external: Endpoint) {
        let Some(to) = self.behind(&packet.tuple().destination) else {
            return debug_assert!(false, "only what goes behind the prefix is translated");
        };
        let protocol = Self::external_protocol(packet.tuple().protocol);
        let port = if protocol == ipv4::PROTOCOL_ICMP { external.port } else { to.port };
        let destination = Endpoint { port, ..to };
        *packet.tuple_mut() = FlowTuple { protocol, source: external, destination };
    }

    #[inline]
    fn let_in(&self, packet: &mut Packet<'_>, inside: Endpoint) {
        let FlowTuple { protocol, source, .. } = *packet.tuple();
        let Some(from) = source.ipv4() else {
            return debug_assert!(false, "only what comes from IPv4 is translated");
        };
        let is_icmp = protocol == ipv4::PROTOCOL_ICMP;
        let protocol = if is_icmp { ipv6::PROTOCOL_ICMPV6 } else { protocol };
        let port = if is_icmp { inside.port } else { source.port };
        let source = Endpoint { address: self.prefix.embed(from), port };
        *packet.tuple_mut() = FlowTuple { protocol, source, destination: inside };
    }
}
