//! A flow on the command line, the keys of its entries, and the nodes that hold them.

use crate::cli::node_query::{NodeQuery, live};
use clap::Args;
use nearstate_nf_node::nf::nat44::Mapping;
use nearstate_nf_node::nf::state_key;
use nearstate_placement::limits::GET_KEYS_MAX;
use nearstate_placement::store_api::{HeldEntry, StoreRequest, StoreResponse};
use nearstate_placement::{FlowTuple, Map, protocol};
use nearstate_store::{Endpoint, Key, TenantId};
use std::net::{IpAddr, SocketAddr};

const ICMP: u8 = 1;
const ICMPV6: u8 = 58;

/// A flow, or one of its endpoints.
#[derive(Clone, Copy, Debug, Args)]
pub(in crate::cli) struct NamedFlow {
    /// Protocol: tcp, udp, icmp, icmpv6, gre, esp, ah, sctp, ipip, 6in4 or a protocol number
    #[arg(value_name = "PROTOCOL", value_parser = protocol)]
    pub(in crate::cli) protocol: u8,
    /// One endpoint of the flow; for ICMP the port is the identifier; protocols without ports have
    /// none
    #[arg(value_name = "IP:PORT", value_parser = end)]
    pub(in crate::cli) one: SocketAddr,
    /// The other endpoint
    #[arg(value_name = "IP:PORT", value_parser = end)]
    pub(in crate::cli) other: Option<SocketAddr>,
    /// Tenant that the flow belongs to
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(in crate::cli) tenant: u16,
}

/// Converts a socket address.
pub(in crate::cli) fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::new(address.ip(), address.port())
}

pub(in crate::cli) fn protocol(text: &str) -> Result<u8, String> {
    match text {
        "icmpv6" => Ok(ICMPV6),
        text => protocol::number(text).or_else(|| text.parse().ok()).ok_or_else(|| {
            "give tcp, udp, icmp, icmpv6, gre, esp, ah, sctp, ipip, 6in4 or a number".to_owned()
        }),
    }
}

pub(in crate::cli) fn end(text: &str) -> Result<SocketAddr, String> {
    let without_port = || text.parse().map(|address: IpAddr| SocketAddr::new(address, 0));
    text.parse().or_else(|_| without_port()).map_err(|_| {
        "give IP:PORT, such as 10.0.0.1:5000 or [2001:db8::1]:5000; IP for protocols without ports"
            .to_owned()
    })
}

impl NamedFlow {
    /// Checks that the endpoints have ports exactly if the protocol has ports.
    ///
    /// # Errors
    /// The message says what to give.
    pub(in crate::cli) fn check(&self) -> Result<(), &'static str> {
        let mut ports = [Some(self.one), self.other].into_iter().flatten().map(|end| end.port());
        match self.protocol {
            6 | 17 if ports.any(|port| port == 0) => Err("give each end as IP:PORT"),
            other if !protocol::has_ports(other) && ports.any(|port| port != 0) => {
                Err("this protocol has no ports: give each end as IP")
            }
            _ => Ok(()),
        }
    }

    /// The protocol in the keys of the flow's NAT mapping. A NAT64 keeps the mappings of ICMPv6 as
    /// ICMP.
    pub(in crate::cli) const fn mapped_protocol(&self) -> u8 {
        if self.protocol == ICMPV6 { ICMP } else { self.protocol }
    }

    /// All keys under which network functions may keep state of the flow.
    pub(in crate::cli) fn keys(&self) -> Vec<Key> {
        let (tenant, mapped) = (TenantId(self.tenant), self.mapped_protocol());
        let (a, b) = (endpoint(self.one), self.other.map(endpoint));
        // ICMP over IPv6 is ICMPv6, whichever name the operator used.
        let protocol = match mapped {
            ICMP if self.one.is_ipv6() => ICMPV6,
            protocol => protocol,
        };
        let mut keys = Vec::new();
        for one in [Some(a), b].into_iter().flatten() {
            keys.push(state_key::nat_out(tenant, mapped, one));
            keys.push(state_key::nat_in(tenant, mapped, one));
        }
        if let Some(b) = b {
            let tuple = FlowTuple { protocol, source: a, destination: b };
            keys.push(state_key::firewall(tenant, &tuple));
            for (client, server) in [(a, b), (b, a)] {
                for server in [server, Endpoint { port: 0, ..server }] {
                    keys.push(state_key::nat_filter(tenant, protocol, client, server));
                }
                keys.push(state_key::balance(tenant, protocol, client, server));
                keys.push(state_key::balance_reply(tenant, protocol, client, server));
                keys.push(state_key::hairpin_out(tenant, protocol, client, server));
                keys.push(state_key::hairpin_in(tenant, protocol, client, server));
            }
        }
        keys
    }
}

impl NamedFlow {
    /// Returns the keys of the flow behind a NAT, by the external endpoint of its mapping.
    pub(in crate::cli) fn keys_behind_nat(&self, external: Endpoint) -> Vec<Key> {
        let (tenant, protocol) = (TenantId(self.tenant), self.mapped_protocol());
        let flow = self.other.map(|other| {
            let tuple = FlowTuple { protocol, source: external, destination: endpoint(other) };
            state_key::firewall(tenant, &tuple)
        });
        [state_key::nat_in(tenant, protocol, external)].into_iter().chain(flow).collect()
    }

    /// Replaces an external endpoint of a NAT by the inside endpoint behind it. Returns `None` if
    /// the flow names no external endpoint.
    pub(in crate::cli) fn behind_nat<'a>(
        &self,
        found: impl Iterator<Item = &'a HeldEntry> + Clone,
    ) -> Option<Self> {
        let (tenant, protocol) = (TenantId(self.tenant), self.mapped_protocol());
        let held = |key: Key| found.clone().find(|held| held.key == key);
        let is_inside = |end| held(state_key::nat_out(tenant, protocol, endpoint(end))).is_some();
        let inside_of = |end| {
            let mapping = held(state_key::nat_in(tenant, protocol, endpoint(end)))?;
            let to = Mapping::decode(&mapping.value).to;
            Some(SocketAddr::new(to.ip(), to.port))
        };
        // In a flow between two inside hosts, each packet names the external endpoint of the other
        // host.
        match (inside_of(self.one), self.other) {
            (Some(one), other) if !other.is_some_and(is_inside) => Some(Self { one, ..*self }),
            (None, Some(other)) if !is_inside(self.one) => {
                Some(Self { other: Some(inside_of(other)?), ..*self })
            }
            _ => None,
        }
    }

    /// The endpoints as text.
    pub(in crate::cli) fn ends(&self) -> String {
        let other = self.other.map_or(String::new(), |other| format!(" <-> {other}"));
        format!("{}{other}", self.one)
    }

    /// Swaps the endpoints if only the second one has a NAT mapping: the second one is inside then.
    pub(in crate::cli) fn inside_first<'a>(
        &self,
        found: impl Iterator<Item = &'a Key>,
    ) -> Option<Self> {
        let other = self.other?;
        let mapping =
            |end| state_key::nat_out(TenantId(self.tenant), self.mapped_protocol(), endpoint(end));
        let (ours, theirs) = (mapping(self.one), mapping(other));
        let (mut has_ours, mut has_theirs) = (false, false);
        for key in found {
            has_ours |= *key == ours;
            has_theirs |= *key == theirs;
        }
        (has_theirs && !has_ours).then_some(Self { one: other, other: Some(self.one), ..*self })
    }
}

/// An entry, with the label of the node that holds it.
pub(in crate::cli) type NodeEntry = (String, HeldEntry);

/// Reads these keys at every live member. Returns also the labels of members that did not answer.
pub(in crate::cli) fn read_entries(
    query: &NodeQuery,
    map: &Map,
    keys: &[Key],
) -> (Vec<NodeEntry>, Vec<String>) {
    let (mut found, mut silent) = (Vec::new(), Vec::new());
    let mut members = live(map);
    // A flow may have more keys than nodes accept in one request.
    for keys in keys.chunks(GET_KEYS_MAX) {
        for (member, answer) in query.ask_each(&mut members, &StoreRequest::Get(keys.to_vec())) {
            match answer {
                Ok(StoreResponse::Get(held)) => {
                    // Entries that were not asked for are ignored.
                    let held = held.into_iter().filter(|held| keys.contains(&held.key));
                    found.extend(held.map(|held| (member.label(), held)));
                }
                _ => silent.push(member.label()),
            }
        }
    }
    (found, silent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::{ShardId, SlotId, Value, Version};

    #[test]
    fn icmp_over_ipv6_has_keys_of_both_protocols() {
        let (one, other) = ("[2001:db8::5]:7", "[2001:db8:64::c000:201]:7");
        let flow = |protocol| NamedFlow {
            protocol,
            one: one.parse().unwrap(),
            other: Some(other.parse().unwrap()),
            tenant: 3,
        };
        let keys = flow(ICMP).keys();
        assert_eq!(keys, flow(ICMPV6).keys());
        let inside = endpoint(one.parse().unwrap());
        assert!(keys.contains(&state_key::nat_out(TenantId(3), ICMP, inside)));
        let source = inside;
        let destination = endpoint(other.parse().unwrap());
        let tuple = FlowTuple { protocol: ICMPV6, source, destination };
        assert!(keys.contains(&state_key::firewall(TenantId(3), &tuple)));
    }

    #[test]
    fn ends_have_ports_if_their_protocol_does() {
        let flow = |name: &str, one: &str| {
            let (protocol, one) = (super::protocol(name).unwrap(), super::end(one).unwrap());
            NamedFlow { protocol, one, other: None, tenant: 0 }.check()
        };
        for (name, one) in [("tcp", "10.0.0.1:80"), ("esp", "10.0.0.1"), ("89", "2001:db8::1")] {
            assert_eq!(flow(name, one), Ok(()), "{name} {one}");
        }
        assert!(flow("udp", "10.0.0.1").is_err() && flow("esp", "10.0.0.1:80").is_err());
    }

    #[test]
    fn an_external_endpoint_is_replaced_by_the_inside_one() {
        let (inside, external, web) = ("10.0.0.1:5000", "198.19.0.1:1024", "192.0.2.1:53");
        let flow = |one: &str, other: Option<&str>| NamedFlow {
            protocol: 17,
            one: one.parse().unwrap(),
            other: other.map(|other| other.parse().unwrap()),
            tenant: 0,
        };
        let end = |text: &str| endpoint(text.parse().unwrap());
        let held = |key, to: &str| HeldEntry {
            shard: ShardId(1),
            is_current: true,
            key,
            value: Value::from_bytes(&{
                let mut bytes = [0; 64];
                bytes[..18].copy_from_slice(&end(to).to_bytes());
                bytes
            }),
            version: Version(1),
            slot: SlotId(1),
            timer: None,
        };
        let there = held(state_key::nat_out(TenantId(0), 17, end(inside)), external);
        let back = held(state_key::nat_in(TenantId(0), 17, end(external)), inside);
        let found = [there, back];
        let ends = |flow: NamedFlow| (flow.one, flow.other);
        let named = |one, other| flow(one, other).behind_nat(found.iter()).map(ends);
        assert_eq!(named(external, None), Some(ends(flow(inside, None))));
        assert_eq!(named(external, Some(web)), Some(ends(flow(inside, Some(web)))));
        assert_eq!(named(web, Some(external)), Some(ends(flow(web, Some(inside)))));
        assert_eq!(named(inside, Some(web)), None);
        assert_eq!(named(inside, Some(external)), None, "one host to another");
    }

    #[test]
    fn the_endpoint_with_a_mapping_is_the_inside_one() {
        let (inside, outside) = ("10.0.0.1:5000", "192.0.2.1:53");
        let flow = |one: &str, other: &str| NamedFlow {
            protocol: 17,
            one: one.parse().unwrap(),
            other: Some(other.parse().unwrap()),
            tenant: 0,
        };
        let mapping = state_key::nat_out(TenantId(0), 17, endpoint(inside.parse().unwrap()));
        let turned = flow(outside, inside).inside_first([&mapping].into_iter()).unwrap();
        assert_eq!((turned.one, turned.other), (inside.parse().unwrap(), outside.parse().ok()));
        assert!(flow(inside, outside).inside_first([&mapping].into_iter()).is_none());
        assert!(flow(outside, inside).inside_first([].into_iter()).is_none(), "no entry is known");
    }
}
