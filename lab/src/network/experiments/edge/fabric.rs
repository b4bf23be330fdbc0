//! The links around a provider edge.
//!
//! ```text
//!  sites ── bridge `sites` ── inner ── n1, n2, n3 ── outer ── bridge `core` ── reflectors
//! ```
//!
//! Both bridges belong to one Open vSwitch in user space, because not every kernel has VLANs and
//! MPLS. `sites` tags frames, and `core` is a router that removes transport labels. `inner` and
//! `outer` give each frame for the nodes' shared Ethernet address to a random node.

use super::commands::{FAR_ADDRESS, NEAR_ADDRESS, Site};
use crate::network::address_plan::Host;
use crate::network::error::LabError;
use crate::network::experiments::bgp::segments::SEGMENTS;
use crate::network::namespaces::{Lab, expect};
use crate::network::switches::{self, cable};
use crate::network::system_under_test::Daemon;

pub(super) const SWITCH: Host = Host::Added("switch");
/// The addresses of both edges and of the router on the core's link.
pub(super) const NEAR_ON_LINK: &str = "10.5.0.1";
pub(super) const FAR_ON_LINK: &str = "10.5.0.2";
pub(super) const CORE_ROUTER: &str = "10.5.0.253";
pub(super) const FAR_MAC: &str = "02:00:00:00:05:02";
/// The transport labels that lead to each edge.
pub(super) const TO_FAR: u32 = 300;
pub(super) const TO_NEAR: u32 = 301;
/// The bridges for the nodes' inside and outside.
pub(super) const BRIDGES: [&str; 2] = ["sites", "core"];

/// See the module's text.
pub(super) struct Fabric<'a> {
    lab: &'a Lab,
    _switch: [Daemon; 2],
}

impl<'a> Fabric<'a> {
    pub(super) fn new(lab: &'a Lab) -> Result<Self, LabError> {
        lab.add_host(SWITCH)?;
        let fabric = Self { lab, _switch: switches::start_empty(lab, SWITCH)? };
        // It stands for hardware, which loses no frames when this machine is busy.
        let pid = rustix::process::Pid::from_raw(fabric._switch[1].id().cast_signed());
        let _ = rustix::process::setpriority_process(pid, -15);
        for (segment, bridge) in SEGMENTS.iter().zip(BRIDGES) {
            segment.create(lab)?;
            // The kernel removes the cable of an earlier run some time after its host.
            let _ = lab.ip(segment.router, "link del trunk\n");
            switches::configure(lab, SWITCH, &switches::new_bridge(bridge))?;
            fabric.plug(bridge, segment.side, (segment.router, "trunk"), "")?;
            lab.ip(segment.router, "link set trunk master segment\n")?;
        }
        for host in 1..=lab.config.nodes {
            // XDP sees only the tags that are in the frame itself.
            let mut command = lab.command(Host::Inner, "ethtool");
            expect(command.args(["-K", &format!("n{host}"), "txvlan", "off"]))?;
        }
        let addresses = SEGMENTS[1].networks(253).map(|it| format!("addr add {it} dev core\n"));
        lab.ip(SWITCH, &format!("link set core up\n{}", addresses.concat()))?;
        Ok(fabric)
    }

    /// Gives a bridge a port with these settings, and joins it to an interface of a host.
    pub(super) fn plug(
        &self,
        bridge: &str,
        port: &str,
        end: (Host, &str),
        settings: &str,
    ) -> Result<(), LabError> {
        cable(self.lab, [(SWITCH, port), end])?;
        switches::configure(self.lab, SWITCH, &format!("add-port {bridge} {port} {settings}"))
    }

    /// Adds the host of a site, with the edge as its gateway.
    pub(super) fn add_site(&self, site: &Site) -> Result<(), LabError> {
        self.lab.add_host(site.host)?;
        let tag = format!("tag={}", site.vlan);
        self.plug(BRIDGES[0], &site.host.to_string(), (site.host, "eth0"), &tag)?;
        let line = |at: usize| {
            format!(
                "addr add {} dev eth0\naddr add {} dev lo\nroute add default via {}\n",
                site.networks(2)[at],
                site.behind()[at],
                site.addresses(1)[at]
            )
        };
        self.lab.ip(site.host, &(line(0) + &line(1)))
    }

    /// Adds a host on the core's link.
    pub(super) fn add_to_core(&self, host: Host, address: &str) -> Result<(), LabError> {
        self.lab.add_host(host)?;
        self.plug(BRIDGES[1], &host.to_string(), (host, "eth0"), "")?;
        let lines = format!(
            "addr add {address}/24 dev eth0\nroute add {NEAR_ADDRESS} via {NEAR_ON_LINK}\n\
             route add {FAR_ADDRESS} via {FAR_ON_LINK}\n"
        );
        self.lab.ip(host, &lines)
    }

    /// Lets the core's router remove the transport labels, as the last router before each edge.
    pub(super) fn switch_labels(&self, far_port: &str) -> Result<(), LabError> {
        let rule = |label: u32, mac: &str, port: &str| {
            format!(
                "mpls,mpls_label={label},mpls_bos=0,\
                 actions=pop_mpls:0x8847,mod_dl_dst:{mac},output:{port}\n"
            )
        };
        let near = &SEGMENTS[1];
        let rules = rule(TO_FAR, FAR_MAC, far_port) + &rule(TO_NEAR, near.mac, near.side);
        switches::add_rules(self.lab, SWITCH, BRIDGES[1], &rules)
    }

    /// Spreads the frames for the shared addresses over the nodes of these hosts.
    pub(super) fn spread(&self, hosts: &[u16]) -> Result<(), LabError> {
        let places = hosts.iter().enumerate().map(|(at, host)| format!("{at} : \"n{host}\""));
        let count = hosts.len();
        let places = Vec::from_iter(places).join(", ");
        SEGMENTS.iter().try_for_each(|segment| {
            let rules = format!(
                "table netdev spread {{\n}}\ndelete table netdev spread\n\
                 table netdev spread {{\n chain trunk {{\n  \
                 type filter hook ingress device \"trunk\" priority 0\n  \
                 ether daddr {} fwd to numgen random mod {count} map {{ {places} }}\n }}\n}}\n",
                segment.mac
            );
            self.lab.nft(segment.router, &rules)
        })
    }
}
