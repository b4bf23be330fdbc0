//! Lets the routers pass frames between the nodes' own Ethernet addresses, which detours need.
//!
//! Each node has a cable of its own to each router. A rule at the router's end does the work of a
//! switch for these frames. So all other packets take the same path with and without detours.

use crate::network::address_plan::Host;
use std::fmt::Write as _;

/// Removes the rules, if they exist.
pub(crate) const NO_RULES: &str = "table netdev members {\n}\ndelete table netdev members\n";

/// The own Ethernet address of a host's node on the side of a router.
pub(crate) fn node_mac(router: Host, number: u16) -> String {
    format!("06:00:00:00:0{}:{number:02x}", u8::from(router == Host::Outer))
}

/// Rules of a router, for `nft -f`. They replace the earlier rules.
pub(crate) fn rules(router: Host, nodes: u16) -> String {
    let mut text = format!("{NO_RULES}table netdev members {{\n");
    for from in 1..=nodes {
        let _ = writeln!(
            text,
            " chain from_n{from} {{\n  type filter hook ingress device \"n{from}\" priority 0"
        );
        for to in (1..=nodes).filter(|to| *to != from) {
            let _ = writeln!(text, "  ether daddr {} fwd to \"n{to}\"", node_mac(router, to));
        }
        text.push_str(" }\n");
    }
    text + "}\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cable_leads_to_all_others_and_not_back() {
        let text = rules(Host::Outer, 3);
        assert_eq!(text.matches("ether daddr 06:00:00:00:01:02 fwd to \"n2\"").count(), 2);
        assert_eq!(text.matches("fwd to").count(), 6);
    }
}
