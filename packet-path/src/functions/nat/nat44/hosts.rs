//! IPv4 hosts behind a NAT44. Their packets contain their own addresses and those of their remote
//! ends.

use super::{Inside, Ipv4Inside, Nat44, Remote, Way};
use crate::nf::Packet;
use crate::nf::topology::Zones;
use crate::packet::parsed::IpVersion;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;

impl Inside for Ipv4Inside {
    const NAME: &'static str = "nat";
    const KEEPS_VERSION: bool = true;

    #[inline(always)]
    fn way(nat: &Nat44, packet: &Packet<'_>, tuple: &FlowTuple) -> Way {
        if packet.parsed.version != IpVersion::V4 {
            return Way::Pass;
        }
        let (Some(source), Some(destination)) = (tuple.source.ipv4(), tuple.destination.ipv4())
        else {
            return Way::Pass;
        };
        match packet.side {
            Side::Inside if packet.keeps_source => Way::Pass,
            // A packet from inside with an address of the pool is forged or in a loop.
            Side::Inside if nat.in_pool(source) => Way::Refused(DropReason::NatSource),
            Side::Inside if nat.is_untranslated(tuple) => Way::Pass,
            Side::Inside => match &nat.zones {
                Some(zones) => way_out_of_zone(nat, zones, tuple),
                None => nat.way_out(tuple),
            },
            Side::Outside => nat.way_in(packet, tuple, destination),
        }
    }

    #[inline]
    fn external_protocol(protocol: u8) -> u8 {
        protocol
    }

    #[inline]
    fn remote(&self, destination: &Endpoint) -> Remote {
        Remote::of(destination)
    }

    #[inline]
    fn send_out(&self, packet: &mut Packet<'_>, external: Endpoint) {
        debug_assert!(external.ipv4().is_some(), "a mapping holds an IPv4 endpoint");
        packet.tuple_mut().source = external;
        if is_icmp(packet) {
            packet.tuple_mut().destination.port = external.port;
        }
    }

    #[inline]
    fn let_in(&self, packet: &mut Packet<'_>, inside: Endpoint) {
        debug_assert!(inside.ipv4().is_some(), "a mapping holds an IPv4 endpoint");
        packet.tuple_mut().destination = inside;
        if is_icmp(packet) {
            packet.tuple_mut().source.port = inside.port;
        }
    }
}

/// Returns how the NAT of a chain with zones handles a packet from inside.
///
/// Hairpins need an external source in every zone, and a static mapping also holds without `nat`.
#[inline(never)]
pub(super) fn way_out_of_zone(nat: &Nat44, zones: &Zones, tuple: &FlowTuple) -> Way {
    let from = &tuple.source.address;
    let to = &tuple.destination.address;
    match nat.way_out(tuple) {
        way if nat.is_own(tuple.protocol, &tuple.destination) => way,
        _ if zones.lateral_side(from, to).is_some() => Way::Pass,
        Way::Out if !zones.has_nat(from) || !zones.has_nat(to) => Way::Pass,
        way => way,
    }
}

/// Whether the packet is an ICMP echo, or quotes one. Both ports of its tuple are its one
/// identifier, before and after translation.
fn is_icmp(packet: &Packet<'_>) -> bool {
    packet.tuple().protocol == 1
}
