//! Protocols without ports at a NAT: GRE, ESP, SCTP and all others are mapped by address.
//!
//! A packet from outside has no port that names the inside host. Protocol, remote host and external
//! address have to name it. So behind one external address, one inside host has a protocol with a
//! remote host. The first packet from inside makes the mapping.
//!
//! *External address.* A host gets the address that its ports are on, if that is free for this
//! remote host. Tunnels are set up over UDP or TCP (IPsec, PPTP), and the other end expects both
//! from one address. If it is taken, the host gets one of the next addresses in the pool. The NAT
//! refuses a host for which all of these are taken. Only the first row of addresses is known to
//! belong to the host's slot. A host with ports of a later row gets an address of the first row.
//!
//! *State.* A mapping is two entries like those of a load balancer. The remote host is the client,
//! the external address is the service, and the inside host is the backend. So both entries are in
//! the slot of the remote host, live as long as either direction is used, and end together.
//!
//! An inside host with a static mapping of a whole address uses that address. The NAT refuses
//! packets that have to change their IP version, and protocols with a check over the addresses.

use super::{Inside, Nat, Nat44, Way, connections};
use crate::functions::balancer::load_balancer::{Choice, Phase};
use crate::functions::nat::mapping::Ends;
use crate::nf::state_key::{self, KeyKind};
use crate::nf::{Changes, Packet};
use crate::verdict::DropReason;
use nearstate_placement::steering::ip_protocol::Named;
use nearstate_placement::{FlowTuple, Side, Steering};
use nearstate_store::pools::spec::BLOCKS_PER_ADDRESS;
use nearstate_store::{Condition, Endpoint, Fill, Key, TenantId, Value, Write};

/// External addresses that a host may find taken before it is refused.
pub const ADDRESSES_TRIED: usize = 4;

/// Returns how the NAT handles a packet that came in as this flow.
#[cold]
pub(super) fn way<I: Inside>(nat: &Nat<I>, packet: &Packet<'_>, tuple: &FlowTuple) -> Way {
    match I::way(nat, packet, tuple) {
        way @ (Way::Pass | Way::Refused(_)) => way,
        _ if !I::KEEPS_VERSION || covers_addresses(tuple.protocol) => {
            Way::Refused(DropReason::NoTranslation)
        }
        // Answers to a multicast packet come from other addresses, which no mapping names.
        Way::Out if tuple.destination.ipv4().is_some_and(|to| to.is_multicast()) => {
            Way::Refused(DropReason::NotRouted)
        }
        Way::Out => Way::OutByAddress,
        Way::In => Way::InByAddress,
        way => way,
    }
}

/// Whether a receiver rejects packets of this protocol after their addresses have changed. DCCP and
/// UDP-Lite have a checksum over the addresses. AH signs them (RFC 3715 section 2.1).
const fn covers_addresses(protocol: u8) -> bool {
    const DCCP: u8 = 33;
    const AH: u8 = 51;
    const UDP_LITE: u8 = 136;
    matches!(protocol, DCCP | AH | UDP_LITE)
}

/// Returns the key of the mapping for a packet from inside.
pub(super) fn key_out(tenant: TenantId, tuple: &FlowTuple) -> Key {
    state_key::balance_reply(tenant, tuple.protocol, tuple.destination, tuple.source)
}

/// Returns the key of the mapping for a packet from outside.
pub(super) fn key_in(tenant: TenantId, tuple: &FlowTuple) -> Key {
    state_key::balance(tenant, tuple.protocol, tuple.source, tuple.destination)
}

/// A mapping that a packet may request.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    out: Key,
    back: Key,
    ttl_s: u32,
}

impl Candidate {
    /// The number of entries of a mapping. Each needs a condition and a write.
    pub const ENTRIES: usize = 2;

    /// Returns the key that has an entry if another host uses this external address.
    #[must_use]
    pub const fn rival(&self) -> &Key {
        &self.back
    }

    /// Requests the mapping.
    pub fn ask(&self, changes: &mut Changes) {
        let Self { out, back, ttl_s } = *self;
        if KeyKind::of(&back) == Some(KeyKind::NatIn) {
            return connections::set_external(&out, &back, changes);
        }
        let (_, inside) = out.ends();
        let (_, external) = back.ends();
        for (key, to) in [(out, external), (back, inside)] {
            let value = Choice { to, phase: Phase::Plain, epoch: 0 }.encode();
            changes.conditions.push(Condition::Absent(key));
            changes.writes.push(Write::Put { key, value, fill: Fill::default(), ttl_s });
        }
    }
}

/// Returns the mapping with this number from the list of candidates for a flow from inside. The
/// best candidate has number 0. The caller takes the first one that is free.
pub(crate) fn candidate(
    nat: &Nat44,
    steering: &Steering,
    tenant: TenantId,
    tuple: &FlowTuple,
    number: usize,
) -> Option<Candidate> {
    if tuple.has_ports() && nat.maps_connections {
        let FlowTuple { protocol, source: inside, destination: remote } = *tuple;
        let external = nat.external_for(steering, tuple, number)?;
        let ends = Ends { tenant, protocol, inside, external, remote };
        // The NAT has requested the entries with their lifetimes.
        return Some(Candidate { out: ends.out(), back: ends.back(), ttl_s: 0 });
    }
    let addresses = nat.rows().flat_map(|row| row.addresses().iter().map(move |one| (row, *one)));
    let home = match nat.address_for(tuple, 0).filter(|_| nat.maps_connections) {
        Some(own) => addresses.clone().position(|(_, address)| address == own)?,
        None => home(nat, steering, tenant, tuple),
    };
    let pool = nat.pools.as_ref().map(|pools| pools.of(tuple));
    let in_order = addresses.clone().skip(home).chain(addresses.take(home));
    let in_order = in_order.filter(|(_, address)| pool.is_none_or(|pool| pool.holds(*address)));
    let mut open = in_order.filter(|(row, address)| row.is_open(*address)).take(ADDRESSES_TRIED);
    let external = Endpoint::v4(open.nth(number)?.1.octets(), 0);
    let back = FlowTuple { source: tuple.destination, destination: external, ..*tuple };
    Some(Candidate {
        out: key_out(tenant, tuple),
        back: key_in(tenant, &back),
        ttl_s: nat.timeouts.of_protocol(tuple.protocol),
    })
}

/// Returns why a flow is dropped if other hosts have all its candidates.
pub(crate) fn all_taken(tuple: &FlowTuple) -> DropReason {
    if tuple.has_ports() { DropReason::PortsExhausted } else { DropReason::AddressTaken }
}

/// Returns the index in the first row of the address that a host's ports are on. If the host's slot
/// has ports of several addresses, it is one of these.
fn home(nat: &Nat44, steering: &Steering, tenant: TenantId, tuple: &FlowTuple) -> usize {
    // The host's flows with ports have the same slot.
    let slot = steering.slot(tenant, Side::Inside, &FlowTuple { protocol: 17, ..*tuple });
    let blocks = nat.pool.main_blocks_of(slot);
    (blocks.start.midpoint(blocks.end) / BLOCKS_PER_ADDRESS) as usize
}

/// Describes an entry of such a mapping, or its absence, to operators.
pub(crate) fn describe(key: &Key, value: Option<&Value>) -> String {
    let protocol = Named(key.protocol());
    let (remote, own) = key.ends();
    let remote = remote.address;
    let own = own.address;
    let to = value.map(|value| Choice::decode(value).to.address);
    match (KeyKind::of(key) == Some(KeyKind::Balance), to) {
        (true, Some(inside)) => format!("{protocol} from {remote} to {own} goes to {inside}"),
        (true, None) => format!("{protocol} from {remote} to {own} belongs to no inside host"),
        (false, Some(external)) => format!("{own} has {protocol} with {remote} as {external}"),
        (false, None) => format!("{own} has no {protocol} with {remote}"),
    }
}
