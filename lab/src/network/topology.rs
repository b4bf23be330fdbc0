//! The links, addresses and routes of a lab, as lines for `ip -batch`. This module only creates
//! text.
//!
//! Interfaces are created inside their namespaces, so the host never sees them.

pub(super) mod segment;

use super::address_plan::{
    CLIENTS_ROUTER, Host, INNER, INNER_CONTROL, INNER_V6, OUTER, OUTER_V6, SERVER, SERVER_DEAF,
    SERVER_SECOND, SERVER_V6, SERVERS_ROUTER, client, client_v6, control,
};
use super::config::LabConfig;

/// Kernel settings of every namespace: forwarding, no reverse path filter, one route per flow, and
/// IPv6 addresses that are usable at once.
pub(crate) const SETTINGS: &[&str] = &[
    "net.ipv4.ip_forward=1",
    "net.ipv6.conf.all.forwarding=1",
    "net.ipv4.conf.all.rp_filter=0",
    "net.ipv4.conf.default.rp_filter=0",
    "net.ipv4.fib_multipath_hash_policy=1",
    "net.ipv6.fib_multipath_hash_policy=1",
    "net.ipv6.conf.all.accept_dad=0",
    "net.ipv6.conf.default.accept_dad=0",
    "net.ipv6.conf.default.dad_transmits=0",
    "net.ipv6.conf.default.accept_ra=0",
    "net.ipv6.conf.default.router_solicitations=0",
];

/// Host and interface at both ends of every link.
pub(crate) fn cables(nodes: u16) -> Vec<[(Host, String); 2]> {
    let cable = |a: Host, a_name: &str, b: Host, b_name: &str| {
        [(a, a_name.to_owned()), (b, b_name.to_owned())]
    };
    let mut all = vec![
        cable(Host::Clients, "eth0", Host::Inner, "clients"),
        cable(Host::Servers, "eth0", Host::Outer, "servers"),
        cable(Host::Inner, "control", Host::Control, "inner"),
        cable(Host::Outer, "control", Host::Control, "outer"),
    ];
    for number in 1..=nodes {
        let node = Host::Node(number);
        let peer = format!("n{number}");
        all.push(cable(node, "inside", Host::Inner, &peer));
        all.push(cable(node, "outside", Host::Outer, &peer));
        all.push(cable(node, "control", Host::Control, &peer));
    }
    all
}

/// The lines that create the links. `namespace` returns the namespace of a host.
pub(crate) fn wiring(nodes: u16, namespace: impl Fn(Host) -> String) -> String {
    let line = |[(a, a_name), (b, b_name)]: &[(Host, String); 2]| {
        let a = namespace(*a);
        let b = namespace(*b);
        format!("link add name {a_name} netns {a} type veth peer name {b_name} netns {b}\n")
    };
    cables(nodes).iter().map(line).collect()
}

/// Addresses and routes of a host. Hosts in the middle get theirs from the system that runs there.
pub(crate) fn settings_of(host: Host, config: &LabConfig) -> String {
    let mut lines = vec!["link set lo up".to_owned()];
    let mut add = |line: String| lines.push(line);
    match host {
        Host::Clients => {
            add("link set eth0 up".to_owned());
            for number in 0..config.clients {
                add(format!("addr add {}/24 dev eth0", client(number)));
                add(format!("addr add {}/64 dev eth0 nodad", client_v6(number)));
            }
            add(format!("route add default via {CLIENTS_ROUTER}"));
            add("route add default via 2001:db8:1::1".to_owned());
        }
        Host::Servers => {
            add("link set eth0 up".to_owned());
            add(format!("addr add {SERVER}/24 dev eth0"));
            add(format!("addr add {SERVER_SECOND}/24 dev eth0"));
            add(format!("addr add {SERVER_DEAF}/24 dev eth0"));
            add(format!("addr add {SERVER_V6}/64 dev eth0 nodad"));
            add(format!("route add default via {SERVERS_ROUTER}"));
            add("route add default via 2001:db8:2::1".to_owned());
        }
        Host::Inner => {
            add("link set clients up".to_owned());
            add(format!("addr add {CLIENTS_ROUTER}/24 dev clients"));
            add("addr add 2001:db8:1::1/64 dev clients nodad".to_owned());
            add("link set control up".to_owned());
            add(format!("addr add {INNER_CONTROL}/24 dev control"));
            router_links(config.nodes, INNER, INNER_V6, &mut lines);
        }
        Host::Outer => {
            add("link set servers up".to_owned());
            add(format!("addr add {SERVERS_ROUTER}/24 dev servers"));
            add("addr add 2001:db8:2::1/64 dev servers nodad".to_owned());
            // The path to the second address has a smaller MTU, for path MTU discovery.
            add(format!("route add {SERVER_SECOND}/32 dev servers mtu lock 1300"));
            add("link set control up".to_owned());
            add("addr add 172.31.0.252/24 dev control".to_owned());
            router_links(config.nodes, OUTER, OUTER_V6, &mut lines);
        }
        Host::Node(number) => {
            add("link set control up".to_owned());
            add(format!("addr add {}/24 dev control", control(number)));
        }
        Host::Added(_) => {}
        Host::Control => {
            add("link add name bridge type bridge".to_owned());
            add("link set bridge up".to_owned());
            add("addr add 172.31.0.254/24 dev bridge".to_owned());
            add("link set inner master bridge up".to_owned());
            add("link set outer master bridge up".to_owned());
            for number in 1..=config.nodes {
                add(format!("link set n{number} master bridge up"));
            }
        }
    }
    lines.push(String::new());
    lines.join("\n")
}

/// The links of a router to the middle. They share one address, because the middle is one gateway.
fn router_links(nodes: u16, v4: &str, v6: &str, lines: &mut Vec<String>) {
    for number in 1..=nodes {
        lines.push(format!("link set n{number} up"));
        lines.push(format!("addr add {v4}/24 dev n{number} noprefixroute"));
        lines.push(format!("addr add {v6}/64 dev n{number} nodad noprefixroute"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_interface_is_the_end_of_one_cable_and_is_set_up_by_its_host() {
        let config = LabConfig { nodes: 4, ..LabConfig::default() };
        let cables = cables(config.nodes);
        let ends: BTreeSet<_> = cables.iter().flatten().collect();
        assert_eq!(ends.len(), cables.len() * 2);
        for (host, interface) in ends {
            let text = settings_of(*host, &config);
            let is_up = text.lines().any(|line| {
                line.starts_with(&format!("link set {interface} ")) && line.ends_with("up")
            });
            // The system in the middle brings these interfaces up.
            let is_of_the_middle = ["inside", "outside"].contains(&interface.as_str());
            assert!(is_up != is_of_the_middle, "{host} {interface}");
        }
        let wiring = wiring(2, |host| format!("lab-{host}"));
        assert!(wiring.contains("name inside netns lab-n2 type veth peer name n2 netns lab-inner"));
    }
}
