//! The hosts, the server and the switch of the part `kernel`.
//!
//! ```text
//!  hosts 10.0.0.2, each on its VLAN ──┬── switch ── trunks ── n1, n2, n3
//!  server, on the VLAN of the outside ┘
//! ```
//!
//! The switch is a bridge with `tags.bpf.c` at its ports. One in user space would limit the rate.

use super::super::failed;
use super::super::sinks::Counts;
use super::space::Space;
use crate::network::error::LabError;
use nearstate_nf_node::config::tenant::DEFAULT_TENANT;
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

pub(super) const NODES: u16 = 3;
pub(super) const HOST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
pub(super) const SERVER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 9);
const OUTSIDE_VLAN: u8 = 99;
/// The Ethernet address that the nodes share.
const MAC: &str = "02:00:00:00:00:02";
const TAGS: &[u8] = include_bytes!("tags.bpf.o");

/// A tenant with one host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Site {
    pub(super) name: &'static str,
    /// Also the last byte of its external address.
    pub(super) vlan: u8,
}

pub(super) const SITES: [Site; 3] = [
    Site { name: DEFAULT_TENANT, vlan: 10 },
    Site { name: "red", vlan: 11 },
    Site { name: "blue", vlan: 12 },
];

impl Site {
    pub(super) const fn external(self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, 0, self.vlan)
    }

    fn tables(self) -> String {
        format!(
            "vlan = {}\naddresses = ['10.0.0.1/24']\n\
             [chain]\nfunctions = ['firewall', 'nat']\n[chain.nat]\naddresses = ['{}']\n",
            self.vlan,
            self.external()
        )
    }

    /// Returns the file for `nearstate tenant apply`.
    pub(super) fn file(self) -> String {
        format!("name = '{}'\n[router.inside]\n{}", self.name, self.tables())
    }
}

/// Returns the router and the chain of a node.
pub(super) fn node_tables() -> String {
    format!(
        "[router.outside]\nmac = '{MAC}'\nvlan = {OUTSIDE_VLAN}\naddresses = ['192.0.2.2/24']\n\
         [router.inside]\nmac = '{MAC}'\n{}",
        SITES[0].tables()
    )
}

/// The namespace of a site.
pub(super) struct Host {
    pub(super) site: Site,
    pub(super) space: Space,
}

/// See the module's text.
pub(super) struct Network {
    /// In the order of [`SITES`].
    pub(super) hosts: Vec<Host>,
    pub(super) server: Space,
    /// Has a trunk for each node, with the node's name.
    pub(super) nodes: Space,
    switch: Space,
}

impl Network {
    /// Builds the network. The switch sends to the first node.
    pub(super) fn build() -> Result<Self, LabError> {
        let host = |site| Space::new().map(|space| Host { site, space });
        let hosts = SITES.into_iter().map(host).collect::<Result<_, _>>()?;
        let network =
            Self { hosts, server: Space::new()?, nodes: Space::new()?, switch: Space::new()? };
        let Self { hosts, server, nodes, switch } = &network;
        switch.ip("link add name lan up type bridge mcast_snooping 0\n")?;
        for number in 1..=NODES {
            let end = format!("peer name n{number} netns {}", nodes.path());
            switch.ip(&format!("link add name n{number} up master lan type veth {end}\n"))?;
            nodes.ip(&format!("link set n{number} up\n"))?;
        }
        network.plug(server, OUTSIDE_VLAN, SERVER, "192.0.2.2")?;
        for Host { site, space } in hosts {
            network.plug(space, site.vlan, HOST, "10.0.0.1")?;
            space.nft(&counter(*site, SERVER))?;
            server.nft(&counter(*site, site.external()))?;
        }
        network.spread(1..=1).map(|()| network)
    }

    /// Connects a host to a VLAN of the switch.
    fn plug(&self, host: &Space, vlan: u8, own: Ipv4Addr, gateway: &str) -> Result<(), LabError> {
        self.switch.ip(&format!(
            "link add name v{vlan} index {vlan} up master lan type veth peer name eth0 netns {}\n",
            host.path()
        ))?;
        let mut object = tempfile::NamedTempFile::new().map_err(failed)?;
        object.write_all(TAGS).map_err(failed)?;
        let path = object.path().display();
        let filters = ["ingress", "egress"].map(|hook| {
            format!(
                "filter add dev v{vlan} {hook} bpf direct-action obj \"{path}\" sec tc/{hook}\n"
            )
        });
        self.switch.tc(&format!("qdisc add dev v{vlan} clsact\n{}", filters.concat()))?;
        // Without offloads, hosts verify checksums, and count each segment as the usage does.
        host.run("ethtool", &["-K", "eth0", "tx", "off", "rx", "off"])?;
        host.ip(&format!(
            "link set eth0 up\naddr add {own}/24 dev eth0\nroute add default via {gateway}\n"
        ))
    }

    /// Lets the switch give each frame for the shared address to a random one of these nodes.
    pub(super) fn spread(&self, nodes: RangeInclusive<u16>) -> Result<(), LabError> {
        let count = nodes.len();
        let places = nodes.enumerate().map(|(at, node)| format!("{at} : \"n{node}\""));
        let places = Vec::from_iter(places).join(", ");
        let mut rules = "add table netdev spread\nflush table netdev spread\n".to_owned();
        for vlan in SITES.iter().map(|site| site.vlan).chain([OUTSIDE_VLAN]) {
            let _ = write!(
                rules,
                "add chain netdev spread v{vlan} \
                 {{ type filter hook ingress device \"v{vlan}\" priority 0; }}\n\
                 add rule netdev spread v{vlan} ether daddr {MAC} \
                 fwd to numgen random mod {count} map {{ {places} }}\n"
            );
        }
        self.switch.nft(&rules)
    }

    /// Returns the IP packets and bytes of a site that the server has got, and those of its host.
    pub(super) fn arrived(&self, host: &Host) -> Result<Counts, LabError> {
        let [packets_out, bytes_out] = counted(&self.server, host.site)?;
        let [packets_in, bytes_in] = counted(&host.space, host.site)?;
        Ok([packets_out, bytes_out, packets_in, bytes_in])
    }
}

fn counter(Site { name, .. }: Site, source: Ipv4Addr) -> String {
    format!(
        "table ip of_{name} {{\n chain arriving {{\n type filter hook prerouting priority -500\n \
         ip saddr {source} counter\n }}\n}}\n"
    )
}

/// Returns the packets and bytes of a [`counter`].
fn counted(space: &Space, Site { name, .. }: Site) -> Result<[u64; 2], LabError> {
    let said = space.run("nft", &["list", "table", "ip", &format!("of_{name}")])?;
    let mut words = said.split_whitespace().skip_while(|word| *word != "packets");
    match [(); 2].map(|()| words.nth(1)?.parse().ok()) {
        [Some(packets), Some(bytes)] => Ok([packets, bytes]),
        _ => Err(failed(format!("nft shows no counter: {said}"))),
    }
}
