//! The kinds of keys under which network functions store state, and how to build them from a tuple.
//!
//! A key consists of a kind, a protocol, a tenant and two endpoints. This module defines the two
//! endpoints for each kind. It never reads or writes an entry.
//!
//! ```text
//! kind             endpoint a            endpoint b
//! 1 nat-out        inside endpoint       unspecified
//! 2 nat-in         external endpoint     unspecified
//! 3 firewall       smaller endpoint      larger endpoint
//! 4 balance        client                virtual endpoint; without ports: external address
//! 5 balance-reply  client                backend; without ports: inside host of a NAT
//! 6 nat-filter     inside endpoint       remote endpoint; port 0: all of that address
//! 8 fragment       name of a datagram    unspecified
//! 9 fragment-list  slot and list of it   unspecified
//! 10 pcp-clock     slot                  unspecified
//! 11 hairpin-out   client inside         virtual endpoint
//! 12 hairpin-in    source given to it    virtual endpoint
//! 13 settings      slot                  unspecified
//! ```
//!
//! With a mapping for each connection, `nat-out` and `nat-in` also have the remote endpoint.

use crate::extension::registry;
use core::fmt;
use nearstate_placement::steering::ip_protocol::{Named, has_ports};
use nearstate_placement::{FlowKey, FlowTuple};
use nearstate_store::key::{ENDPOINT_V4, KEY_ENDPOINT_A};
use nearstate_store::{Address, Endpoint, Key, SlotId, TenantId};

/// The place in a `nat-in` key for the IPv4 address and port that its transaction takes from the
/// pool.
pub const NAT_IN_FILL: u8 = (KEY_ENDPOINT_A + ENDPOINT_V4) as u8;

/// The value of an endpoint that a kind does not use, or that the store fills in later. It is
/// IPv4-mapped, so filling its last six bytes gives a valid IPv4 endpoint.
const TO_BE_FILLED: Endpoint = Endpoint::v4([0; 4], 0);

/// The kind of an entry. Stored keys contain these numbers, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum KeyKind {
    /// The mapping of an inside endpoint to its external endpoint.
    NatOut = 1,
    /// The mapping of an external endpoint to its inside endpoint.
    NatIn = 2,
    /// A flow that the firewall allows.
    Firewall = 3,
    /// The backend of a client's flow to a virtual endpoint.
    Balance = 4,
    /// The virtual endpoint that a backend's answer to a client comes from.
    BalanceReply = 5,
    /// The permission of a remote end to send to an inside endpoint through its mapping.
    NatFilter = 6,
    /// The record of a datagram that comes in fragments.
    Fragment = 8,
    /// A list of a slot's datagrams that have such records.
    FragmentList = 9,
    /// The Epoch Time for hosts of a slot ([`crate::functions::nat::pcp`]).
    PcpClock = 10,
    /// The source under which a client inside reaches a virtual endpoint
    /// ([`crate::functions::balancer::hairpin`]).
    HairpinOut = 11,
    /// The client inside that uses such a source.
    HairpinIn = 12,
    /// The newest settings by which a packet of a slot was judged.
    Settings = 13,
}

impl KeyKind {
    /// All kinds, sorted by number.
    pub const ALL: [Self; 12] = [
        Self::NatOut,
        Self::NatIn,
        Self::Firewall,
        Self::Balance,
        Self::BalanceReply,
        Self::NatFilter,
        Self::Fragment,
        Self::FragmentList,
        Self::PcpClock,
        Self::HairpinOut,
        Self::HairpinIn,
        Self::Settings,
    ];

    /// Returns the kind of a key, or `None` if no network function uses such keys.
    #[must_use]
    #[inline]
    pub fn of(key: &Key) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == key.kind())
    }

    /// Returns the name in traces and listings.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NatOut => "nat-out",
            Self::NatIn => "nat-in",
            Self::Firewall => "firewall",
            Self::Balance => "balance",
            Self::BalanceReply => "balance-reply",
            Self::NatFilter => "nat-filter",
            Self::Fragment => "fragment",
            Self::FragmentList => "fragment-list",
            Self::PcpClock => "pcp-clock",
            Self::HairpinOut => "hairpin-out",
            Self::HairpinIn => "hairpin-in",
            Self::Settings => "settings",
        }
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Formats an endpoint for operators, without a port if its protocol has none.
#[must_use]
pub fn end_words(protocol: u8, end: Endpoint) -> String {
    if has_ports(protocol) { end.to_string() } else { end.address.to_string() }
}

/// Describes the subject of an entry to operators.
#[must_use]
pub fn words(key: &Key) -> String {
    let (a, b) = key.ends();
    let protocol = Named(key.protocol());
    let mut words = match KeyKind::of(key) {
        Some(KeyKind::NatOut) => {
            format!("the mapping of inside endpoint {protocol} {a}{}", remote_words(key))
        }
        Some(KeyKind::NatIn) if a == TO_BE_FILLED => {
            format!("the holder of the external {protocol} endpoint that is taken")
        }
        Some(KeyKind::NatIn) => {
            format!("the holder of external endpoint {protocol} {a}{}", remote_words(key))
        }
        Some(KeyKind::Firewall) => {
            let [a, b] = [a, b].map(|end| end_words(key.protocol(), end));
            format!("the flow {protocol} {a} <-> {b}")
        }
        Some(KeyKind::Balance) if !has_ports(key.protocol()) => {
            format!(
                "the holder of external address {} for {protocol} with {}",
                b.address, a.address
            )
        }
        Some(KeyKind::BalanceReply) if !has_ports(key.protocol()) => {
            format!("the mapping of inside host {} for {protocol} with {}", b.address, a.address)
        }
        Some(KeyKind::Balance) => format!("the backend of {protocol} client {a} at service {b}"),
        Some(KeyKind::BalanceReply) => {
            format!("the service for which backend {b} answers {protocol} client {a}")
        }
        Some(KeyKind::NatFilter) if b.port == 0 => {
            format!("permission for {} to send to inside endpoint {protocol} {a}", b.ip())
        }
        Some(KeyKind::NatFilter) => {
            format!("permission for {b} to send to inside endpoint {protocol} {a}")
        }
        Some(KeyKind::Fragment) => {
            format!("the pieces of datagram {:016x}", a.address.bits() >> 64)
        }
        Some(KeyKind::FragmentList) => {
            let slot = SlotId(a.address.bits() as u16);
            format!("list {} of the datagrams in fragments of {slot}", a.port)
        }
        Some(KeyKind::PcpClock) => {
            let slot = SlotId(a.address.bits() as u16);
            format!("the PCP clock for hosts of {slot}")
        }
        Some(KeyKind::Settings) => {
            let slot = SlotId(a.address.bits() as u16);
            format!("the settings that decide in {slot}")
        }
        Some(KeyKind::HairpinOut) => {
            format!("the source of inside {protocol} client {a} at service {b}")
        }
        Some(KeyKind::HairpinIn) => {
            format!("the inside {protocol} client that service {b} knows as {a}")
        }
        None => extension_words(key),
    };
    if key.tenant() != TenantId(0) {
        words.push_str(&format!(" of tenant {}", key.tenant().0));
    }
    words
}

/// Describes the subject of an entry that a function of the interface has written.
fn extension_words(key: &Key) -> String {
    let (a, b) = key.ends();
    let protocol = Named(key.protocol());
    let Some(state) = registry::state(key.kind()) else {
        return format!("an entry of kind {} about {protocol} {a} and {b}", key.kind());
    };
    if let Some(subject) = state.subject {
        return subject(key);
    }
    let used = [a, b].into_iter().filter(|end| end.address != Address::default());
    let ends: Vec<String> = used.map(|end| end_words(key.protocol(), end)).collect();
    match (ends.join(" and "), key.protocol()) {
        (ends, _) if ends.is_empty() => format!("the entry {}", state.name),
        (ends, 0) => format!("the entry {} of {ends}", state.name),
        (ends, _) => format!("the entry {} of {protocol} {ends}", state.name),
    }
}

/// The kind of [`source_of_client`].
pub const SOURCE_OF_CLIENT: u8 = 56;
/// The kind of [`source_port`].
pub const SOURCE_PORT: u8 = 57;
/// The kind of the entry of a client and one of several forwards. It holds the inside endpoint.
#[doc(hidden)]
pub const FORWARD_CALL: u8 = 58;
/// The kind of the entry with the other port that a client has for one service.
#[doc(hidden)]
pub const ALIAS_OF_CLIENT: u8 = 60;
/// The kind of the entry with the client that holds such a port.
pub(crate) const ALIAS_PORT: u8 = 61;

/// Returns the key of the source under which a backend sees a client.
#[must_use]
pub const fn source_of_client(
    tenant: TenantId,
    protocol: u8,
    client: Endpoint,
    backend: Endpoint,
) -> Key {
    Key::new(SOURCE_OF_CLIENT, protocol, tenant, (client, backend))
}

/// Returns the key of the client that holds a port of source NAT at a backend.
#[must_use]
pub const fn source_port(
    tenant: TenantId,
    protocol: u8,
    source: Endpoint,
    backend: Endpoint,
) -> Key {
    Key::new(SOURCE_PORT, protocol, tenant, (source, backend))
}

/// Returns the key of the mapping of an inside endpoint.
#[must_use]
#[inline]
pub fn nat_out(tenant: TenantId, protocol: u8, inside: Endpoint) -> Key {
    Key::new(KeyKind::NatOut as u8, protocol, tenant, (inside, Endpoint::default()))
}

/// Returns the key of the mapping that holds an external endpoint.
#[must_use]
#[inline]
pub fn nat_in(tenant: TenantId, protocol: u8, external: Endpoint) -> Key {
    Key::new(KeyKind::NatIn as u8, protocol, tenant, (external, Endpoint::default()))
}

/// Returns a key of [`nat_out`] or [`nat_in`] for a mapping that serves only this remote end.
/// An echo has one identifier, which the NAT translates, so its remote end has no port.
#[doc(hidden)]
#[must_use]
#[inline]
pub fn with_remote(mapping: Key, remote: Endpoint) -> Key {
    let port = if mapping.protocol() == 1 { 0 } else { remote.port };
    let ends = (mapping.ends().0, Endpoint { port, ..remote });
    Key::new(mapping.kind(), mapping.protocol(), mapping.tenant(), ends)
}

/// Returns the only remote end of the mapping with this key, if it has one.
#[doc(hidden)]
#[must_use]
#[inline]
pub fn remote_of(mapping: &Key) -> Option<Endpoint> {
    Some(mapping.ends().1).filter(|remote| *remote != Endpoint::default())
}

/// Describes that remote end, to follow the words for the mapping's endpoint.
pub(crate) fn remote_words(mapping: &Key) -> String {
    match remote_of(mapping) {
        None => String::new(),
        Some(Endpoint { address, port: 0 }) => format!(" with {address}"),
        Some(remote) => format!(" with {remote}"),
    }
}

/// Returns a `nat-in` key without its external endpoint, which is not known yet. The store fills in
/// the six bytes of the endpoint at [`NAT_IN_FILL`] when the transaction takes it.
#[must_use]
pub fn nat_in_unfilled(tenant: TenantId, protocol: u8) -> Key {
    nat_in(tenant, protocol, TO_BE_FILLED)
}

/// Returns the key of a remote end's permission to send to an inside endpoint. Port 0 means all
/// ports of the remote address.
#[must_use]
#[inline]
pub fn nat_filter(tenant: TenantId, protocol: u8, inside: Endpoint, remote: Endpoint) -> Key {
    Key::new(KeyKind::NatFilter as u8, protocol, tenant, (inside, remote))
}

/// Returns the key of a flow at a firewall. It is the same for both directions.
#[must_use]
#[inline]
pub fn firewall(tenant: TenantId, tuple: &FlowTuple) -> Key {
    let flow = FlowKey::canonical(tenant, tuple);
    Key::new(KeyKind::Firewall as u8, flow.protocol, tenant, (flow.low, flow.high))
}

/// Returns the key of the backend for a client's flow to a virtual endpoint.
#[must_use]
pub fn balance(tenant: TenantId, protocol: u8, client: Endpoint, service: Endpoint) -> Key {
    Key::new(KeyKind::Balance as u8, protocol, tenant, (client, service))
}

/// Returns the key of the virtual endpoint that replaces a backend's source in answers to a client.
#[must_use]
pub fn balance_reply(tenant: TenantId, protocol: u8, client: Endpoint, backend: Endpoint) -> Key {
    Key::new(KeyKind::BalanceReply as u8, protocol, tenant, (client, backend))
}

/// Returns the key of the source under which a client inside reaches a virtual endpoint.
#[must_use]
pub fn hairpin_out(tenant: TenantId, protocol: u8, client: Endpoint, service: Endpoint) -> Key {
    Key::new(KeyKind::HairpinOut as u8, protocol, tenant, (client, service))
}

/// Returns the key of the client inside that uses such a source.
#[must_use]
pub fn hairpin_in(tenant: TenantId, protocol: u8, source: Endpoint, service: Endpoint) -> Key {
    Key::new(KeyKind::HairpinIn as u8, protocol, tenant, (source, service))
}

/// Returns the key of the record of a datagram that comes in fragments.
#[must_use]
pub fn fragment(tenant: TenantId, name: u64) -> Key {
    let address = Address::from_octets((u128::from(name) << 64).to_be_bytes());
    let end = Endpoint { address, port: 0 };
    Key::new(KeyKind::Fragment as u8, 0, tenant, (end, Endpoint::default()))
}

/// Returns the key of one of a slot's lists of such datagrams.
#[must_use]
pub fn fragment_list(tenant: TenantId, slot: SlotId, list: u16) -> Key {
    let address = Address::from_octets(u128::from(slot.0).to_be_bytes());
    let end = Endpoint { address, port: list };
    Key::new(KeyKind::FragmentList as u8, 0, tenant, (end, Endpoint::default()))
}

/// Returns the key of a slot's marker for the settings that decide there.
#[must_use]
pub fn settings(slot: SlotId) -> Key {
    settings_of(TenantId(0), slot)
}

/// Returns the same key for the settings of a tenant.
#[inline]
pub(crate) fn settings_of(tenant: TenantId, slot: SlotId) -> Key {
    let address = Address::from_octets(u128::from(slot.0).to_be_bytes());
    let end = Endpoint { address, port: 0 };
    Key::new(KeyKind::Settings as u8, 0, tenant, (end, Endpoint::default()))
}

/// Returns the key of the Epoch Time for hosts of a slot.
#[must_use]
pub fn pcp_clock(tenant: TenantId, slot: SlotId) -> Key {
    let address = Address::from_octets(u128::from(slot.0).to_be_bytes());
    let end = Endpoint { address, port: 0 };
    Key::new(KeyKind::PcpClock as u8, 0, tenant, (end, Endpoint::default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::Ipv4Addr;

    const TENANT: TenantId = TenantId(7);

    #[test]
    fn each_key_contains_its_kind_and_kinds_have_different_names() {
        let a = Endpoint::v4([10, 0, 0, 1], 1000);
        let b = Endpoint::v4([192, 0, 2, 1], 80);
        let tuple = FlowTuple { protocol: 6, source: a, destination: b };
        let keys = [
            (KeyKind::NatOut, nat_out(TENANT, 6, a)),
            (KeyKind::NatIn, nat_in(TENANT, 6, a)),
            (KeyKind::Firewall, firewall(TENANT, &tuple)),
            (KeyKind::Balance, balance(TENANT, 6, a, b)),
            (KeyKind::BalanceReply, balance_reply(TENANT, 6, a, b)),
        ];
        for (at, (kind, key)) in keys.iter().enumerate() {
            assert_eq!(KeyKind::of(key), Some(*kind));
            assert_eq!(key.kind(), at as u8 + 1, "{kind}: numbers never change");
            assert_eq!((key.protocol(), key.tenant()), (6, TENANT));
            let words = words(key);
            assert!(words.contains("tcp") && words.contains("10.0.0.1:1000"), "{words}");
            assert!(words.ends_with("of tenant 7"), "{words}");
            assert!(keys[..at].iter().all(|(other, _)| other.name() != kind.name()));
        }
        let list = fragment_list(TENANT, SlotId(513), 9);
        assert_eq!((KeyKind::of(&list), list.kind()), (Some(KeyKind::FragmentList), 9));
        let said = words(&list);
        assert!(said.starts_with("list 9") && said.contains("slot-513"), "{said}");
        let clock = pcp_clock(TENANT, SlotId(513));
        assert_eq!((KeyKind::of(&clock), clock.kind()), (Some(KeyKind::PcpClock), 10));
        assert!(words(&clock).contains("slot-513"), "{}", words(&clock));
        let record = fragment(TENANT, 0xabc);
        assert_eq!((KeyKind::of(&record), record.kind()), (Some(KeyKind::Fragment), 8));
        assert!(words(&record).contains("0000000000000abc"), "{}", words(&record));
        assert_eq!(KeyKind::of(&Key::new(200, 6, TENANT, (a, b))), None);
    }

    #[test]
    fn a_flow_without_ports_is_described_without_them() {
        let a = Endpoint::v4([10, 0, 0, 1], 0);
        let b = Endpoint::v4([192, 0, 2, 1], 0);
        let key = firewall(TenantId(0), &FlowTuple { protocol: 50, source: a, destination: b });
        assert_eq!(words(&key), "the flow esp 10.0.0.1 <-> 192.0.2.1");
    }

    #[test]
    fn keys_of_clients_inside_name_client_and_service() {
        let client = Endpoint::v4([10, 0, 0, 1], 1000);
        let service = Endpoint::v4([192, 0, 2, 1], 80);
        for (kind, number, key) in [
            (KeyKind::HairpinOut, 11, hairpin_out(TENANT, 6, client, service)),
            (KeyKind::HairpinIn, 12, hairpin_in(TENANT, 6, client, service)),
        ] {
            assert_eq!((KeyKind::of(&key), key.kind()), (Some(kind), number));
            let words = words(&key);
            assert!(words.contains("10.0.0.1:1000") && words.contains("192.0.2.1:80"), "{words}");
        }
    }

    #[test]
    fn filling_a_nat_in_key_gives_the_key_of_the_filled_endpoint() {
        let external = Endpoint::v4([198, 19, 0, 5], 0x1234);
        let mut bytes = nat_in_unfilled(TENANT, 17).to_bytes();
        let at = usize::from(NAT_IN_FILL);
        bytes[at..at + 6].copy_from_slice(&[198, 19, 0, 5, 0x12, 0x34]);
        let key = Key::from_bytes(&bytes);
        assert_eq!(key, nat_in(TENANT, 17, external));
        assert_eq!(key.ends().0.ipv4(), Some(Ipv4Addr::new(198, 19, 0, 5)));
    }

    #[test]
    fn a_firewall_key_is_the_same_for_both_directions() {
        let tuple = FlowTuple {
            protocol: 17,
            source: Endpoint::v4([10, 0, 0, 1], 5000),
            destination: Endpoint::v4([192, 0, 2, 1], 53),
        };
        assert_eq!(firewall(TENANT, &tuple), firewall(TENANT, &tuple.reversed()));
    }
}
