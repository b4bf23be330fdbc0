//! A flow as an operator names it, and the keys of its entries.

use super::trace::LeavingPacket;
use super::{FlowError, ICMP, ICMPV6, TCP, UDP};
use crate::store::entry::socket_address;
use core::fmt;
use nearstate_nf_node::nf::nat44::Mapping;
use nearstate_nf_node::nf::state_key;
use nearstate_nf_node::service::live::FlowEnds;
use nearstate_placement::FlowTuple;
use nearstate_placement::messages::store_api::HeldEntry;
use nearstate_placement::steering::ip_protocol::{self, has_ports};
use nearstate_store::{Endpoint, Key, TenantId};
use std::net::SocketAddr;

/// A flow, or one of its endpoints. Its text shows the endpoints.
///
/// For ICMP the port is the identifier. Protocols without ports have port 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamedFlow {
    /// IP protocol number.
    pub protocol: u8,
    /// One endpoint.
    pub one: SocketAddr,
    /// The other endpoint.
    pub other: Option<SocketAddr>,
    /// The tenant that the flow belongs to.
    pub tenant: TenantId,
}

impl fmt::Display for NamedFlow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.one)?;
        self.other.map_or(Ok(()), |other| write!(f, " <-> {other}"))
    }
}

pub(super) fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::new(address.ip(), address.port())
}

/// Treats ICMPv6 as ICMP, as a NAT64 does in the keys of its mappings.
pub(super) const fn without_ip_version(protocol: u8) -> u8 {
    if protocol == ICMPV6 { ICMP } else { protocol }
}

impl NamedFlow {
    /// A flow of tenant 0.
    #[must_use]
    pub const fn new(protocol: u8, one: SocketAddr, other: Option<SocketAddr>) -> Self {
        Self { protocol, one, other, tenant: TenantId(0) }
    }

    /// Reads a flow of tenant 0 from the texts of its protocol and its endpoints.
    ///
    /// # Errors
    /// If a text is invalid.
    pub fn parse(protocol: &str, one: &str, other: Option<&str>) -> Result<Self, FlowError> {
        let other = other.map(Self::parse_endpoint).transpose()?;
        Ok(Self::new(Self::parse_protocol(protocol)?, Self::parse_endpoint(one)?, other))
    }

    /// Reads the name or the number of a protocol.
    ///
    /// # Errors
    /// If the text is neither.
    pub fn parse_protocol(text: &str) -> Result<u8, FlowError> {
        let named = if text == "icmpv6" { Some(ICMPV6) } else { ip_protocol::number(text) };
        named.or_else(|| text.parse().ok()).ok_or(FlowError::Protocol)
    }

    /// Reads `IP:PORT`, or an address alone as one with port 0.
    ///
    /// # Errors
    /// If the text is neither.
    pub fn parse_endpoint(text: &str) -> Result<SocketAddr, FlowError> {
        let without_port = || text.parse().map(|address| SocketAddr::new(address, 0));
        text.parse().or_else(|_| without_port()).map_err(|_| FlowError::Endpoint)
    }

    /// Sets the tenant.
    #[must_use]
    pub const fn with_tenant(self, tenant: TenantId) -> Self {
        Self { tenant, ..self }
    }

    /// Gives a client without a port the first ephemeral one, because few rules depend on it.
    pub(super) fn with_any_source_port(mut self) -> Self {
        const FIRST_EPHEMERAL: u16 = 49_152;
        if matches!(self.protocol, TCP | UDP) && self.one.port() == 0 && self.other.is_some() {
            self.one.set_port(FIRST_EPHEMERAL);
        }
        self
    }

    /// The one or two endpoints.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = Endpoint> + use<> {
        core::iter::once(self.one).chain(self.other).map(endpoint)
    }

    /// Checks that the endpoints have ports exactly if the protocol has ports.
    pub(super) fn check(&self) -> Result<(), FlowError> {
        let mut ports = self.endpoints().map(|end| end.port);
        match self.protocol {
            TCP | UDP if ports.any(|port| port == 0) => Err(FlowError::PortMissing),
            other if !has_ports(other) && ports.any(|port| port != 0) => {
                Err(FlowError::PortNotAllowed)
            }
            _ => Ok(()),
        }
    }

    /// The key of the mapping that an endpoint has if it is on the inside of a NAT.
    fn inside_key(&self, end: Endpoint) -> Key {
        state_key::nat_out(self.tenant, without_ip_version(self.protocol), end)
    }

    /// The key of the mapping that an endpoint has if it is an external endpoint of a NAT.
    fn external_key(&self, end: Endpoint) -> Key {
        state_key::nat_in(self.tenant, without_ip_version(self.protocol), end)
    }

    /// Returns the key of a mapping, and those that it has if it serves only one connection.
    fn of_both_nats(&self, key: Key) -> impl Iterator<Item = Key> + use<> {
        let remotes = self.endpoints().filter(move |end| *end != key.ends().0);
        [key].into_iter().chain(remotes.map(move |remote| state_key::with_remote(key, remote)))
    }

    /// ICMP over IPv6 is ICMPv6, whichever name the operator used.
    const fn protocol_in_packets(&self) -> u8 {
        match without_ip_version(self.protocol) {
            ICMP if self.one.is_ipv6() => ICMPV6,
            protocol => protocol,
        }
    }

    /// The endpoints that functions see: the flow's own, and those of its translated packet.
    pub(super) fn ends(&self, left: Option<LeavingPacket>) -> FlowEnds {
        let translated = left.into_iter().flat_map(|left| [left.source, left.destination]);
        let ends = translated.chain([self.one]).chain(self.other);
        FlowEnds::new(self.tenant, self.protocol_in_packets(), ends)
    }

    /// All keys under which the built-in functions may keep state of the flow.
    pub(super) fn keys(&self) -> Vec<Key> {
        let mappings = self.endpoints().map(|end| [self.inside_key(end), self.external_key(end)]);
        let mut keys: Vec<Key> = mappings.flatten().collect();
        let Some(destination) = self.other.map(endpoint) else { return keys };
        let source = endpoint(self.one);
        let tenant = self.tenant;
        let protocol = self.protocol_in_packets();
        keys.push(state_key::firewall(tenant, &FlowTuple { protocol, source, destination }));
        for (client, server) in [(source, destination), (destination, source)] {
            let mappings = [self.inside_key(client), self.external_key(client)];
            keys.extend(mappings.map(|key| state_key::with_remote(key, server)));
            for server in [server, Endpoint { port: 0, ..server }] {
                keys.push(state_key::nat_filter(tenant, protocol, client, server));
            }
            keys.push(state_key::balance(tenant, protocol, client, server));
            keys.push(state_key::balance_reply(tenant, protocol, client, server));
            keys.push(state_key::source_of_client(tenant, protocol, client, server));
            keys.push(state_key::source_port(tenant, protocol, client, server));
            for kind in [state_key::ALIAS_OF_CLIENT, state_key::FORWARD_CALL] {
                keys.push(Key::new(kind, protocol, tenant, (client, server)));
            }
            keys.push(state_key::hairpin_out(tenant, protocol, client, server));
            keys.push(state_key::hairpin_in(tenant, protocol, client, server));
        }
        keys
    }

    /// The keys that the flow has on the outside of a NAT, under its external endpoint.
    pub(super) fn external_keys(&self, external: Endpoint) -> Vec<Key> {
        let protocol = without_ip_version(self.protocol);
        let flow = self.other.map(|other| {
            let tuple = FlowTuple { protocol, source: external, destination: endpoint(other) };
            state_key::firewall(self.tenant, &tuple)
        });
        self.of_both_nats(self.external_key(external)).chain(flow).collect()
    }

    /// Replaces an external endpoint of a NAT by the inside endpoint behind it. Returns `None` if
    /// the flow names no external endpoint.
    pub(super) fn behind_nat(&self, found: &[HeldEntry]) -> Option<Self> {
        let inside_of = |end| {
            let key = self.external_key(endpoint(end));
            let mapping =
                found.iter().find(|held| self.of_both_nats(key).any(|it| it == held.key))?;
            Some(socket_address(Mapping::decode(&mapping.value).to))
        };
        // In a flow between two inside hosts, each packet names the external endpoint of the other
        // host.
        match (inside_of(self.one), self.other) {
            (Some(one), other) if !other.is_some_and(|other| self.is_inside(other, found)) => {
                Some(Self { one, ..*self })
            }
            (None, Some(other)) if !self.is_inside(self.one, found) => {
                Some(Self { other: Some(inside_of(other)?), ..*self })
            }
            _ => None,
        }
    }

    /// The keys that the flow has after a node has translated one of its endpoints, or both.
    pub(super) fn translated_keys(&self, left: &LeavingPacket) -> Vec<Key> {
        let with = |one, other| Self { one, other, ..*self }.keys();
        let destination = Some(left.destination);
        [with(left.source, destination), with(left.source, self.other), with(self.one, destination)]
            .concat()
    }

    fn is_inside(&self, end: SocketAddr, found: &[HeldEntry]) -> bool {
        let key = self.inside_key(endpoint(end));
        found.iter().any(|held| self.of_both_nats(key).any(|it| it == held.key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::entry::samples::held;

    const INSIDE: &str = "10.0.0.1:5000";
    const EXTERNAL: &str = "198.19.0.1:1024";
    const WEB: &str = "192.0.2.1:53";

    fn flow(protocol: u8, one: &str, other: Option<&str>) -> NamedFlow {
        NamedFlow::new(protocol, one.parse().unwrap(), other.map(|other| other.parse().unwrap()))
    }

    fn end(text: &str) -> Endpoint {
        endpoint(text.parse().unwrap())
    }

    /// Both entries of the mapping of the inside endpoint.
    fn mapping() -> [HeldEntry; 2] {
        [
            held(state_key::nat_out(TenantId(0), UDP, end(INSIDE)), end(EXTERNAL)),
            held(state_key::nat_in(TenantId(0), UDP, end(EXTERNAL)), end(INSIDE)),
        ]
    }

    #[test]
    fn icmp_over_ipv6_has_keys_of_both_protocols() {
        let [one, other] = ["[2001:db8::5]:7", "[2001:db8:64::c000:201]:7"];
        let keys = |protocol| flow(protocol, one, Some(other)).with_tenant(TenantId(3)).keys();
        assert_eq!(keys(ICMP), keys(ICMPV6));
        assert!(keys(ICMP).contains(&state_key::nat_out(TenantId(3), ICMP, end(one))));
        let tuple = FlowTuple { protocol: ICMPV6, source: end(one), destination: end(other) };
        assert!(keys(ICMP).contains(&state_key::firewall(TenantId(3), &tuple)));
    }

    #[test]
    fn ends_have_ports_if_their_protocol_does() {
        let check = |protocol, one| flow(protocol, one, None).check();
        for (protocol, one) in [(TCP, "10.0.0.1:80"), (50, "10.0.0.1:0"), (89, "[2001:db8::1]:0")] {
            assert!(check(protocol, one).is_ok(), "{protocol} {one}");
        }
        assert!(matches!(check(UDP, "10.0.0.1:0"), Err(FlowError::PortMissing)));
        assert!(matches!(check(50, "10.0.0.1:80"), Err(FlowError::PortNotAllowed)));
    }

    #[test]
    fn an_external_endpoint_is_replaced_by_the_inside_one() {
        let behind = |one, other| flow(UDP, one, other).behind_nat(&mapping());
        assert_eq!(behind(EXTERNAL, None), Some(flow(UDP, INSIDE, None)));
        assert_eq!(behind(EXTERNAL, Some(WEB)), Some(flow(UDP, INSIDE, Some(WEB))));
        assert_eq!(behind(WEB, Some(EXTERNAL)), Some(flow(UDP, WEB, Some(INSIDE))));
        assert_eq!(behind(INSIDE, Some(WEB)), None);
        assert_eq!(behind(INSIDE, Some(EXTERNAL)), None, "one host to another");
    }

    #[test]
    fn protocols_have_names_or_numbers_and_endpoints_may_lack_a_port() {
        let protocol = |text| NamedFlow::parse_protocol(text).ok();
        assert_eq!(["tcp", "icmpv6", "esp", "89"].map(protocol), [6, 58, 50, 89].map(Some));
        assert_eq!(["256", "web"].map(protocol), [None; 2]);
        let end = |text| NamedFlow::parse_endpoint(text).ok();
        assert_eq!(end("2001:db8::1"), "[2001:db8::1]:0".parse().ok());
        assert_eq!(end("10.0.0.1:80"), Some(([10, 0, 0, 1], 80).into()));
        assert_eq!(end("host:80"), None);
    }
}
