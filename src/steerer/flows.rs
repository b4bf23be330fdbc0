//! Translates the map into OpenFlow rules for `ovs-ofctl`, as text.
//!
//! A switch can compare fields but not compute a slot. Therefore each inside host and each port
//! block gets a rule with its owner. Packets without such a rule (IPv6 hosts, echoes, fragments,
//! chains that steer by both endpoints) go to any live node, all packets of a flow to the same one.

use nearstate_placement::steering::steer::{Affinity, Steering};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, SlotId, TenantId};
use std::fmt::Write as _;
use std::net::Ipv4Addr;

/// Cookie of the rules that count all packets for nodes.
pub(super) const COUNTER: &str = "cookie=0x1";

/// The settings that do not depend on the map.
#[derive(Clone, Debug)]
pub(super) struct Wiring {
    pub(super) steering: Steering,
    pub(super) tenant: TenantId,
    /// The side that packets come from.
    pub(super) side: Side,
    /// The inside hosts that get rules of their own.
    pub(super) hosts: Vec<Ipv4Addr>,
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
        let _ = writeln!(
            text,
            "table=1,priority=0,actions=bundle(symmetric_l4,0,hrw,ofport,members:{any})"
        );
        if self.steering.affinity() == Affinity::InsideHost {
            let word = if self.side == Side::Inside { "nw_src" } else { "nw_dst" };
            for host in &self.hosts {
                let slot = self.slot_of(*host);
                if let Some(port) = self.owner(owners, slot) {
                    let _ = writeln!(
                        text,
                        "table=1,priority=10,ip,{word}={host},actions=output:{port}"
                    );
                }
            }
            if self.side == Side::Outside {
                self.write_blocks(owners, &mut text);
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

    fn slot_of(&self, host: Ipv4Addr) -> SlotId {
        let end = Endpoint::v4(host.octets(), 0);
        // The slot of a protocol with ports. Other protocols take the same path, and any node
        // serves them.
        let tuple = FlowTuple { protocol: 6, source: end, destination: end };
        self.steering.slot(self.tenant, Side::Inside, &tuple)
    }

    /// Writes a rule for each port range of the NAT addresses, with the node that owns its port
    /// blocks.
    fn write_blocks(&self, owners: &[u32], text: &mut String) {
        for pool in self.steering.pools() {
            for address in pool.addresses() {
                let owner = |port| self.owner(owners, pool.slot_of(*address, port)?);
                let mut first = 0_u32;
                while first <= u32::from(u16::MAX) {
                    let of_first = owner(first as u16);
                    let mut bits = first.trailing_zeros().min(16);
                    // Finds the largest aligned range with a single owner.
                    while bits > 0 && !is_alike(first, bits, |port| owner(port) == of_first) {
                        bits -= 1;
                    }
                    if let Some(port) = of_first {
                        let mask = u32::from(u16::MAX) << bits & u32::from(u16::MAX);
                        for protocol in ["tcp", "udp"] {
                            let _ = writeln!(
                                text,
                                "table=1,priority=10,{protocol},nw_dst={address},\
                                 tp_dst={first:#x}/{mask:#x},actions=output:{port}"
                            );
                        }
                    }
                    first += 1 << bits;
                }
            }
        }
    }
}

/// Whether `holds` is true for the first port of every block in an aligned range.
fn is_alike(first: u32, bits: u32, holds: impl Fn(u16) -> bool) -> bool {
    let end = first + (1 << bits);
    (first..end).step_by(64).all(|port| holds(port as u16))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::{PoolId, PoolSpec};

    const SLOTS: u32 = 1024;
    const NODES: [&str; 3] = ["n1", "n2", "n3"];

    fn wiring(side: Side, affinity: Affinity) -> Wiring {
        let addresses = (1..4).map(|last| [203, 0, 113, last].into()).collect();
        let pool = PoolSpec::new(PoolId(0), addresses, SLOTS, 4).unwrap();
        Wiring {
            steering: Steering::new(7, SLOTS, affinity, vec![pool]),
            tenant: TenantId(0),
            side,
            hosts: (2..40).map(|last| [10, 1, 0, last].into()).collect(),
            from: vec!["LOCAL".to_owned()],
            to: NODES.map(str::to_owned).to_vec(),
        }
    }

    /// The port to which a switch with these rules sends a UDP packet; `None` for any node.
    fn sent(flows: &str, source: [u8; 4], destination: [u8; 4], port: u16) -> Option<&str> {
        let matches = |field: &str| match field.split_once('=') {
            Some(("nw_src", host)) => host == Ipv4Addr::from(source).to_string(),
            Some(("nw_dst", host)) => host == Ipv4Addr::from(destination).to_string(),
            Some(("tp_dst", range)) => {
                let hex = |text: &str| u16::from_str_radix(&text[2..], 16).unwrap();
                let (first, mask) = range.split_once('/').unwrap();
                port & hex(mask) == hex(first)
            }
            _ => ["table=1", "priority=10", "ip", "udp"].contains(&field),
        };
        let mut fitting = flows.lines().filter_map(|line| {
            let (fields, action) = line.split_once(",actions=")?;
            fields.split(',').all(matches).then_some(action.strip_prefix("output:")?)
        });
        let first = fitting.next();
        assert_eq!(fitting.next(), None, "two rules of one priority match");
        first
    }

    #[test]
    fn a_switch_sends_both_directions_to_the_owner_of_the_slot() {
        let owners: Vec<u32> = (0..SLOTS).map(|slot| slot / 5 % 4).collect();
        let name = |slot: SlotId| match owners[usize::from(slot.0)] {
            0 => None,
            owner => Some(NODES[owner as usize - 1]),
        };
        let server = Endpoint::v4([192, 0, 2, 10], 443);
        for side in [Side::Inside, Side::Outside] {
            let wiring = wiring(side, Affinity::InsideHost);
            let flows = wiring.flows(&owners);
            for number in 0..4000_u32 {
                let port = (number * 17) as u16;
                let (source, destination) = match side {
                    Side::Inside => {
                        (Endpoint::v4([10, 1, 0, 2 + (number % 38) as u8], port), server)
                    }
                    Side::Outside => (
                        server,
                        Endpoint::v4([203, 0, 113, 1 + (number % 3) as u8], port.max(1024)),
                    ),
                };
                let tuple = FlowTuple { protocol: 17, source, destination };
                let slot = wiring.steering.slot(wiring.tenant, side, &tuple);
                let of = |end: Endpoint| end.ipv4().unwrap().octets();
                let found = sent(&flows, of(source), of(destination), destination.port);
                assert_eq!(found, name(slot), "{tuple:?}");
            }
        }
    }

    #[test]
    fn packets_without_a_rule_go_to_any_live_node() {
        let flows = wiring(Side::Inside, Affinity::FiveTuple).flows(&[1, 3, 3, 0]);
        assert!(flows.contains("members:n1,n3)") && !flows.contains("output"), "{flows}");
        let without_owners = wiring(Side::Inside, Affinity::InsideHost).flows(&[0; 4]);
        assert!(without_owners.contains("table=1,priority=0,actions=NORMAL"), "{without_owners}");
    }
}
