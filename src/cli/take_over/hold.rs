//! Keeps the old gateway from opening flows, and from speaking for the addresses that move.
//!
//! The gateway keeps its addresses, routes and entries, and still forwards its open flows with the
//! same ports as the cluster. So these never pause, and two tables of nftables are all to undo.

use super::relay::GROUP;
use crate::cli::setup::Fallible;
use crate::cli::setup::host::{HostLink, joined, output_of};
use nearstate_nf_node::Frame;
use nearstate_nf_node::packet::headers::ethernet::MacAddress;
use nearstate_nf_node::port::interface::Interface;
use nearstate_nf_node::router::vrf::write_announcement;
use rustix::net::{SendFlags, send};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

const TABLE: &str = "nearstate-take-over";
/// A hold that is not made final ends after this time, even if all processes are killed.
pub(super) const LEASE: Duration = Duration::from_secs(30);
const ANNOUNCEMENTS: usize = 3;
const ANNOUNCEMENT_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct OldGateway {
    pub(super) links: Vec<HostLink>,
    /// The addresses that both it and the cluster have.
    pub(super) moved: BTreeSet<IpAddr>,
}

fn nft(script: &str) -> Fallible<()> {
    output_of("nft", &["-f", "-"], script).map(drop)
}

fn removal() -> String {
    ["inet", "arp"]
        .map(|it| format!("add table {it} {TABLE}\ndelete table {it} {TABLE}\n"))
        .concat()
}

impl OldGateway {
    pub(super) fn beside(cluster: &[IpAddr]) -> Fallible<Self> {
        let links = HostLink::all()?;
        let moved = cluster
            .iter()
            .copied()
            .filter(|address| links.iter().any(|it| it.has(*address)))
            .collect();
        Ok(Self { links, moved })
    }

    /// Returns the gateway as its hold describes it, if it has one.
    pub(super) fn held() -> Fallible<Option<Self>> {
        if !output_of("nft", &["list", "tables"], "")?.contains(TABLE) {
            return Ok(None);
        }
        let list = |set| output_of("nft", &["list", "set", "inet", TABLE, set], "");
        let listing = list("v4")? + &list("v6")?;
        let addresses = listing.split([' ', ',', '\t', '\n']).filter_map(|it| it.parse().ok());
        Self::beside(&Vec::from_iter(addresses)).map(Some)
    }

    /// Returns the interfaces with an address that moves.
    pub(super) fn moved_links(&self) -> impl Iterator<Item = &HostLink> {
        self.links.iter().filter(|link| self.moved.iter().any(|it| link.has(*it)))
    }

    fn script(&self, lease: Option<Duration>) -> String {
        let timeout = lease.map(|it| format!(" timeout {}s", it.as_secs())).unwrap_or_default();
        let set = |name: &str, kind: &str, all: Vec<String>| {
            let elements = (!all.is_empty()).then(|| {
                format!(
                    "elements = {{ {} }};",
                    joined(all.iter().map(|it| format!("{it}{timeout}")), ", ")
                )
            });
            format!("set {name} {{ type {kind}; flags timeout; {} }}", elements.unwrap_or_default())
        };
        let addresses = |is_ipv4| {
            self.moved.iter().filter(|it| it.is_ipv4() == is_ipv4).map(IpAddr::to_string).collect()
        };
        let v4 = set("v4", "ipv4_addr", addresses(true));
        let v6 = set("v6", "ipv6_addr", addresses(false));
        let links = set(
            "links",
            "iface_index",
            self.moved_links().map(|it| it.index.to_string()).collect(),
        );
        format!(
            "{}table inet {TABLE} {{
                {v4}\n{v6}\n{links}
                chain forward {{
                    type filter hook forward priority -300;
                    iif @links oif @links ct state invalid drop
                    iif @links oif @links ct state new ct status & confirmed == 0 drop
                    iif @links oif @links tcp flags syn drop
                }}
                chain input {{
                    type filter hook input priority -300;
                    iif != lo ip daddr @v4 drop
                    iif != lo ip6 daddr @v6 drop
                }}
                chain output {{
                    type filter hook output priority -300;
                    oif != lo ip saddr @v4 drop
                    oif != lo ip6 saddr @v6 drop
                }}
            }}
            table arp {TABLE} {{
                {v4}
                chain output {{ type filter hook output priority 0; arp saddr ip @v4 drop; }}
            }}\n",
            removal()
        )
    }

    /// Returns the rules that give the relay its packets, after conntrack and before the NAT.
    fn logging() -> String {
        let log = format!("log group {GROUP} queue-threshold 1");
        let new = "iif @links meta pkttype host ct state new ct status & confirmed == 0";
        format!(
            "table inet {TABLE} {{ chain relay {{
                type filter hook prerouting priority -190;
                ip6 saddr @v6 icmpv6 type nd-neighbor-advert {log} prefix \"node\"
                {new} ip daddr @v4 {log}
                {new} fib daddr type unicast fib daddr oif @links {log}
            }}; }}
            table arp {TABLE} {{ chain relay {{
                type filter hook input priority 0;
                arp saddr ip @v4 arp daddr ip @v4 {log} prefix \"node\"
            }}; }}\n"
        )
    }

    /// Checks that the kernel would take the hold.
    pub(super) fn check(&self) -> Fallible<()> {
        output_of("nft", &["--check", "-f", "-"], &self.script(Some(LEASE))).map(drop)
    }

    /// Begins a hold that ends after [`LEASE`]. Not each kernel has the log.
    pub(super) fn hold(&self) -> Fallible<()> {
        let script = self.script(Some(LEASE));
        nft(&(script.clone() + &Self::logging())).or_else(|_| nft(&script))
    }

    pub(super) fn hold_for_good(&self) -> Fallible<()> {
        nft(&self.script(None))
    }

    /// Draws the known flows back, while others still wait. `release` repeats it, and reports.
    pub(super) fn serve_known_flows(&self) {
        let _ = nft(&format!("delete table arp {TABLE}\n"));
        self.moved_links().for_each(|it| drop(self.announce(it)));
    }

    /// Ends the hold, and draws the traffic back. Neighbours that miss it ask again soon.
    pub(super) fn release(&self) -> Fallible<()> {
        nft(&removal())?;
        for round in 0..ANNOUNCEMENTS {
            std::thread::sleep(if round == 0 { Duration::ZERO } else { ANNOUNCEMENT_PAUSE });
            for link in self.moved_links().filter(|it| it.name != "lo") {
                if let Err(error) = self.announce(link)
                    && round == 0
                {
                    eprintln!("warning: the addresses of {} are not announced: {error}", link.name);
                }
            }
        }
        Ok(())
    }

    fn announce(&self, link: &HostLink) -> Fallible<()> {
        let mac = MacAddress(link.mac_octets()?);
        let socket = Interface::find(&link.name)?.packet_socket()?;
        for address in self.moved.iter().filter(|it| link.has(**it)) {
            let mut frame = Frame::new();
            write_announcement(&mut frame, mac, &(*address).into());
            send(&socket, frame.as_slice(), SendFlags::empty())?;
        }
        Ok(())
    }
}
