//! Translates the map into OpenFlow rules for `ovs-ofctl`, as text.
//!
//! A switch can compare fields but not compute a slot. Therefore each inside host and each range
//! of external ports gets a rule with its owner. Packets without such a rule (IPv6 hosts, echoes,
//! fragments, chains that steer by both endpoints) go to any live node, all packets of a flow to
//! the same one. So do balanced flows, except that a port of source NAT shows its slot.

use super::ranges::{self, Range};
use super::roles::{self, Role, RoleEnd};
use nearstate_nf_node::packet::headers::{tcp::PROTOCOL as TCP, udp::PROTOCOL as UDP};
use nearstate_nf_node::packet::prefix::Prefix;
use nearstate_nf_node::service::ChainSteering;
use nearstate_placement::steering::ip_protocol::Named;
use nearstate_placement::{Affinity, Side};
use nearstate_store::{Endpoint, SlotId};
use std::fmt::Write as _;
use std::ops::RangeInclusive;

/// Cookie of the rules that count all packets for nodes.
pub(super) const COUNTER: &str = "cookie=0x1";
/// Largest number of inside hosts, and of endpoints of a balancer, with rules of their own.
const HOSTS_MAX: usize = 4096;

/// The settings that do not depend on the map.
#[derive(Clone, Debug)]
pub(super) struct Wiring {
    pub(super) chain: ChainSteering,
    /// The side that packets come from.
    pub(super) side: Side,
    /// Ports of the switch on which packets arrive.
    pub(super) from: Vec<String>,
    /// Ports of the switch that lead to nodes.
    pub(super) to: Vec<String>,
}

impl Wiring {
    /// All rules for these slot owners. An owner is a position in `to`, starting at 1; 0 means no
    /// owner.
    pub(super) fn flows(&self, owners: &[u32]) -> String {
        let mut text = "table=0,priority=0,actions=NORMAL\n".to_owned();
        for from in &self.from {
            // IPv6 neighbour discovery is switched normally.
            let _ = write!(
                text,
                "table=0,priority=20,in_port={from},icmp6,icmp_type=135,actions=NORMAL\n\
                 table=0,priority=20,in_port={from},icmp6,icmp_type=136,actions=NORMAL\n\
                 table=0,priority=10,{COUNTER},in_port={from},ip,actions=resubmit(,1)\n\
                 table=0,priority=10,{COUNTER},in_port={from},ipv6,actions=resubmit(,1)\n"
            );
        }
        let mut living: Vec<u32> = owners.iter().copied().filter(|owner| *owner != 0).collect();
        living.sort_unstable();
        living.dedup();
        let any: Vec<&str> = living.iter().filter_map(|owner| self.port(*owner)).collect();
        if any.is_empty() {
            text += "table=1,priority=0,actions=NORMAL\n";
            return text;
        }
        let any = any.join(",");
        let to_any = format!("bundle(symmetric_l4,0,hrw,ofport,members:{any})");
        let _ = writeln!(text, "table=1,priority=0,actions={to_any}");
        self.write_balancer(owners, &to_any, &mut text);
        if self.chain.steering.affinity() == Affinity::InsideHost {
            if self.chain.steering.connections_of().is_none() {
                self.write_hosts(owners, &mut text);
            }
            for range in ranges::of(&self.chain, self.side) {
                self.write_range(&range, owners, &mut text);
            }
        }
        text
    }

    fn port(&self, owner: u32) -> Option<&str> {
        self.to.get(owner.checked_sub(1)? as usize).map(String::as_str)
    }

    fn owner(&self, owners: &[u32], slot: SlotId) -> Option<&str> {
        self.port(*owners.get(usize::from(slot.0))?)
    }

    /// Writes a rule for each of the first inside hosts. Protocols without ports have other slots.
    /// They take the same path, and any node serves them.
    fn write_hosts(&self, owners: &[u32], text: &mut String) {
        let word = if self.side == Side::Inside { "nw_src" } else { "nw_dst" };
        let hosts = self.chain.inside.iter().filter_map(Prefix::ipv4_addresses).flatten();
        for host in hosts.take(HOSTS_MAX) {
            if let Some(port) = self.owner(owners, ranges::slot_of_host(&self.chain, host.into())) {
                let _ =
                    writeln!(text, "table=1,priority=10,ip,{word}={host},actions=output:{port}");
            }
        }
    }

    /// Keeps balanced packets from the rules of hosts and ranges, which would send all flows of a
    /// backend to one node. Table 2 has the slots of source NAT's ports.
    fn write_balancer(&self, owners: &[u32], to_any: &str, text: &mut String) {
        let mut ends = roles::of(&self.chain, self.side);
        ends.retain(|it| it.end.ipv4().is_some());
        for RoleEnd { role, protocol, end } in ends.iter().take(HOSTS_MAX) {
            let protocol = Named(*protocol);
            let Endpoint { address, port } = end;
            let _ = match role {
                Role::Source => {
                    writeln!(text, "table=1,priority=50,ip,nw_dst={address},actions=resubmit(,2)")
                }
                Role::Service | Role::Backend => {
                    let end = if *role == Role::Service { "dst" } else { "src" };
                    let fields = format!("{protocol},nw_{end}={address},tp_{end}={port}");
                    writeln!(text, "table=1,priority=40,{fields},actions={to_any}")
                }
            };
        }
        if ends.iter().all(|it| it.role != Role::Source) {
            return;
        }
        let _ = writeln!(text, "table=2,priority=0,actions={to_any}");
        let mask = self.chain.steering.slots() - 1;
        for (slot, owner) in owners.iter().enumerate() {
            let Some(port) = self.port(*owner) else { continue };
            for protocol in ["tcp", "udp"] {
                let fields = format!("{protocol},tp_dst={slot:#x}/{mask:#x}");
                let _ = writeln!(text, "table=2,priority=10,{fields},actions=output:{port}");
            }
        }
    }

    /// Writes the rules for a range of external ports.
    fn write_range(&self, range: &Range, owners: &[u32], text: &mut String) {
        let priority = if range.protocol.is_some() { 30 } else { 20 };
        let mut protocols = vec![(TCP, "tcp"), (UDP, "udp")];
        protocols.retain(|(number, _)| range.protocol.is_none_or(|only| only == *number));
        let owner = |slot: SlotId| self.owner(owners, slot);
        let parts = range.parts(self.chain.steering.slots());
        for alike in parts.chunk_by(|(_, one), (_, next)| owner(*one) == owner(*next)) {
            let (first, slot) = &alike[0];
            let (last, _) = &alike[alike.len() - 1];
            let Some(port) = owner(*slot) else { continue };
            for (first, mask) in masks(*first.start()..=*last.end()) {
                for (_, protocol) in &protocols {
                    let _ = writeln!(
                        text,
                        "table=1,priority={priority},{protocol},nw_dst={},\
                         tp_dst={first:#x}/{mask:#x},actions=output:{port}",
                        range.address
                    );
                }
            }
        }
    }
}

/// Covers ports with the fewest pairs of a first port and a mask.
fn masks(ports: RangeInclusive<u16>) -> impl Iterator<Item = (u16, u16)> {
    let mut next = u32::from(*ports.start());
    let end = u32::from(*ports.end()) + 1;
    std::iter::from_fn(move || {
        let first = next;
        let bits = first.trailing_zeros().min((end - first).checked_ilog2()?);
        next += 1 << bits;
        Some((first as u16, (u32::MAX << bits) as u16))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steerer::tests::{Numbers, chain, with_balancer};
    use nearstate_placement::FlowTuple;
    use std::net::Ipv4Addr;

    const NODES: [&str; 3] = ["n1", "n2", "n3"];

    fn wiring(side: Side, affinity: Affinity) -> Wiring {
        let chain = chain(affinity, &mut Numbers(3));
        Wiring { chain, side, from: vec!["LOCAL".to_owned()], to: NODES.map(str::to_owned).into() }
    }

    /// A rule that sends packets with one address to one node.
    struct Output<'a> {
        priority: &'a str,
        protocol: &'a str,
        is_of_source: bool,
        address: Ipv4Addr,
        first_port: u16,
        mask: u16,
        node: &'a str,
    }

    fn output(line: &str) -> Option<Output<'_>> {
        let (fields, node) = line.strip_prefix("table=1,")?.split_once(",actions=output:")?;
        let words: Vec<_> = fields.split([',', '=', '/']).collect();
        let hex =
            |at| words.get(at).map_or(0, |it: &&str| u16::from_str_radix(&it[2..], 16).unwrap());
        Some(Output {
            priority: words[1],
            protocol: words[2],
            is_of_source: words[3] == "nw_src",
            address: words[4].parse().unwrap(),
            first_port: hex(6),
            mask: hex(7),
            node,
        })
    }

    /// The node to which a switch with these rules sends a packet; `None` for any node.
    fn sent<'a>(rules: &[Output<'a>], tuple: &FlowTuple) -> Option<&'a str> {
        let protocol = if tuple.protocol == TCP { "tcp" } else { "udp" };
        let fitting = rules.iter().filter(|rule| {
            let end = if rule.is_of_source { &tuple.source } else { &tuple.destination };
            tuple.destination.port & rule.mask == rule.first_port
                && end.ipv4() == Some(rule.address)
                && ["ip", protocol].contains(&rule.protocol)
        });
        let mut fitting: Vec<_> = fitting.map(|rule| (rule.priority, rule.node)).collect();
        fitting.sort_unstable();
        assert!(fitting.is_sorted_by(|one, next| one.0 < next.0), "of one priority: {fitting:?}");
        fitting.last().map(|(_, node)| *node)
    }

    #[test]
    fn a_switch_sends_both_directions_to_the_owner_of_the_slot() {
        let owners: Vec<u32> = (0..1024).map(|slot| slot / 25 % 3 + 1).collect();
        let server = Endpoint::v4([192, 0, 2, 10], 443);
        let mut numbers = Numbers(4);
        for side in [Side::Inside, Side::Outside] {
            let wiring = wiring(side, Affinity::InsideHost);
            let ChainSteering { steering, tenant, .. } = &wiring.chain;
            let flows = wiring.flows(&owners);
            let rules: Vec<_> = flows.lines().filter_map(output).collect();
            for protocol in [TCP, UDP].repeat(500) {
                let end = numbers.end_v4();
                let address = end.ipv4().unwrap();
                let outwards = FlowTuple { protocol, source: end, destination: server };
                let tuple = if side == Side::Inside { outwards } else { outwards.reversed() };
                let is_external = steering.static_map().inside_of(protocol, &end).is_some()
                    || steering.pools().iter().any(|it| it.slot_of(address, end.port).is_some());
                let has_rule = address.is_private() || side == Side::Outside && is_external;
                let owner = wiring.owner(&owners, steering.slot(*tenant, side, &tuple));
                assert_eq!(sent(&rules, &tuple), owner.filter(|_| has_rule), "{tuple}");
            }
        }
    }

    #[test]
    fn balanced_packets_are_spread_and_ports_of_source_nat_lead_to_their_owners() {
        let mut wiring = wiring(Side::Inside, Affinity::InsideHost);
        wiring.chain = with_balancer(wiring.chain, &Numbers(5));
        let flows = wiring.flows(&[1, 3, 0]);
        let map = wiring.chain.steering.service_map().unwrap();
        let (_, Endpoint { address, port }) = map.backends()[0];
        for rule in [
            &format!("priority=40,tcp,nw_src={address},tp_src={port},actions=bundle"),
            &format!("priority=50,ip,nw_dst={},actions=resubmit(,2)", map.sources()[0]),
            "table=2,priority=10,udp,tp_dst=0x1/0x3ff,actions=output:n3",
        ] {
            assert!(flows.contains(rule), "{rule}");
        }
        assert!(!flows.contains("tp_dst=0x2/0x3ff"), "a slot without an owner has no rule");
    }

    #[test]
    fn packets_without_a_rule_go_to_any_live_node() {
        let flows = wiring(Side::Inside, Affinity::FiveTuple).flows(&[1, 3, 3, 0]);
        assert!(flows.contains("members:n1,n3)") && !flows.contains("output"), "{flows}");
        let without_owners = wiring(Side::Inside, Affinity::InsideHost).flows(&[0; 4]);
        assert!(without_owners.contains("table=1,priority=0,actions=NORMAL"), "{without_owners}");
    }
}
