//! Generates the routes and rules by which the routers `inner` and `outer` choose a host for each
//! packet.
//!
//! Any host may get any packet, so every choice is correct. The choices differ in how often a
//! packet reaches the owner of its flow. Each change is atomic: one route with all its next hops,
//! or one complete rule set.

use super::address_plan::{
    CONTROL, GATEWAY_INSIDE, GATEWAY_INSIDE_V6, GATEWAY_OUTSIDE, GATEWAY_OUTSIDE_V6, Host, INNER,
    INNER_V6, INSIDE, INSIDE_V6, OUTER, OUTER_V6, POOL_NETWORK,
};
use core::fmt;
use serde::{Deserialize, Serialize};
use std::fmt::Write as _;

/// How the routers choose a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Steering {
    /// All packets of a flow and direction go to one host, chosen by the kernel's hash (ECMP)
    Flows,
    /// Every packet goes to a random host
    Packets,
    /// An XDP program sends each packet to the owner of its flow, by the cluster map
    #[default]
    Owners,
    /// An Open vSwitch between router and nodes sends each packet to the owner of its flow
    Switch,
}

impl Steering {
    /// Says for a report what the routers do with the packets for a cluster.
    pub(crate) fn description(self) -> String {
        let choice = match self {
            Self::Flows => "the routers choose a node by their hash of each flow",
            Self::Packets => "the routers send each packet to a random node",
            Self::Owners => "`nearstate steer` on the routers sends each packet to its owner",
            Self::Switch => "an Open vSwitch at each router sends each packet to its owner",
        };
        format!("Steering \"{self}\": {choice}.")
    }
}

impl fmt::Display for Steering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Flows => "flows",
            Self::Packets => "packets",
            Self::Owners => "owners",
            Self::Switch => "switch",
        })
    }
}

/// Number of the routing table for host 0. The table of host N leads only to N, and packets with
/// the mark N use it.
const TABLES: u16 = 100;

/// How the hosts are connected to the routers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Middle<'a> {
    /// Each host has a link of its own, and all have the gateway's address. Packets go to the
    /// listed hosts.
    Cables(Steering, &'a [u16]),
    /// All hosts share one segment, and one host at a time has the gateway's address.
    Segment(&'a [u16]),
}

/// The destinations behind the hosts, with their gateway.
pub(crate) fn towards(router: Host) -> &'static [(&'static str, &'static str)] {
    match router {
        Host::Inner => &[("0.0.0.0/0", GATEWAY_INSIDE), ("::/0", GATEWAY_INSIDE_V6)],
        _ => &[
            (INSIDE, GATEWAY_OUTSIDE),
            (POOL_NETWORK, GATEWAY_OUTSIDE),
            (INSIDE_V6, GATEWAY_OUTSIDE_V6),
        ],
    }
}

/// The interface on which a router receives the packets for the hosts.
const fn origin(router: Host) -> &'static str {
    match router {
        Host::Inner => "clients",
        _ => "servers",
    }
}

/// Routing tables with one host each, for `ip -batch`. They are created once per lab.
pub(crate) fn tables(router: Host, nodes: u16) -> String {
    let mut text = String::new();
    for number in 1..=nodes {
        let table = TABLES + number;
        // Answers to health checks go to the node that has asked.
        let _ = writeln!(text, "route add throw {CONTROL} table {table}");
        for any in ["0.0.0.0/0", "::/0"] {
            let _ = writeln!(text, "rule add from {any} fwmark {number} lookup {table}");
        }
        for (destination, gateway) in towards(router) {
            let _ = writeln!(
                text,
                "route add {destination} table {table} via {gateway} dev n{number} onlink"
            );
        }
    }
    text
}

/// Routes of a router to the hosts, for `ip -batch`.
pub(crate) fn routes(router: Host, middle: Middle<'_>) -> String {
    let mut text = String::new();
    for (destination, gateway) in towards(router) {
        let _ = write!(text, "route replace {destination}");
        match middle {
            Middle::Segment(_) => {
                let _ = write!(text, " via {gateway} dev segment onlink");
            }
            // A route with one next hop would be added beside the others in IPv6, so every route
            // lists its next hops.
            Middle::Cables(_, hosts) => {
                for number in hosts {
                    let _ = write!(text, " nexthop via {gateway} dev n{number} onlink");
                }
            }
        }
        text.push('\n');
    }
    text
}

/// Rules of a router, for `nft -f`. They replace the earlier rules.
pub(crate) fn rules(router: Host, middle: Middle<'_>) -> String {
    let mut text = "table inet steer {\n}\ndelete table inet steer\n".to_owned();
    let Middle::Cables(Steering::Packets, hosts) = middle else { return text };
    let places = hosts.iter().enumerate().map(|(place, number)| format!("{place} : {number}"));
    let places = places.collect::<Vec<_>>().join(", ");
    let _ = write!(
        text,
        "table inet steer {{\n chain spray {{\n  type filter hook prerouting priority mangle\n  \
         iifname \"{}\" fib daddr type != local meta mark set numgen random mod {} map {{ \
         {places} }}\n }}\n}}\n",
        origin(router),
        hosts.len(),
    );
    text
}

/// Joins the links of a router to these hosts into one segment, or separates them again. For `ip
/// -batch`.
pub(crate) fn segment(router: Host, hosts: &[u16], together: bool) -> String {
    if !together {
        return "link del dev segment\n".to_owned();
    }
    let addresses = segment_addresses(router);
    let mut text = format!("link add name segment type bridge\n{addresses}");
    for number in hosts {
        let _ = writeln!(text, "link set n{number} master segment");
    }
    text
}

/// Addresses of the router on the segment, for `ip -batch`.
pub(crate) fn segment_addresses(router: Host) -> String {
    let (v4, v6) = if router == Host::Inner { (INNER, INNER_V6) } else { (OUTER, OUTER_V6) };
    format!(
        "link set segment up\naddr add {v4}/24 dev segment\naddr add {v6}/64 dev segment nodad\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_and_rules_list_every_host() {
        let all = Middle::Cables(Steering::Flows, &[1, 3]);
        let text = routes(Host::Inner, all);
        assert!(text.contains(
            "route replace 0.0.0.0/0 nexthop via 10.2.0.1 dev n1 onlink nexthop via 10.2.0.1 dev \
             n3 onlink\n"
        ));
        assert!(!rules(Host::Inner, all).contains("spray"));
        let sprayed = rules(Host::Outer, Middle::Cables(Steering::Packets, &[1, 3]));
        assert!(sprayed.contains("iifname \"servers\""), "{sprayed}");
        assert!(sprayed.contains("numgen random mod 2 map { 0 : 1, 1 : 3 }"), "{sprayed}");
        let paired = routes(Host::Outer, Middle::Segment(&[1, 2]));
        assert!(paired.contains("203.0.113.0/27 via 10.3.0.1 dev segment"), "{paired}");
    }
}
