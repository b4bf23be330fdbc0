//! The network around the nodes: the routes to them, and hosts on VLANs of their inside links.
//!
//! ```text
//!  dmz, tenants ── switch ── trunk ── inner ── n1, n2, n3
//! ```
//!
//! An Open vSwitch in user space adds and removes the tags, because not every kernel has VLANs. The
//! router `inner` passes tagged frames between the trunk and a random node.

use crate::network::address_plan::Host;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::steering::Middle;
use crate::network::switches::{self, cable};
use crate::network::system_under_test::{Daemon, route_to};
use crate::network::topology::segment;
use std::fmt::Write as _;
use std::sync::{Mutex, PoisonError};

/// A host on a VLAN.
pub(super) struct Site {
    pub(super) host: Host,
    pub(super) vlan: u16,
    pub(super) gateway: &'static str,
    address: &'static str,
}

pub(super) const DMZ: Site =
    Site { host: Host::Added("dmz"), vlan: 20, gateway: "10.20.0.1", address: "10.20.0.2" };
pub(super) const TENANT: Site =
    Site { host: Host::Added("tenant"), vlan: 100, gateway: "10.1.0.1", address: "10.1.0.2" };
pub(super) const SHOP: Site = Site { host: Host::Added("shop"), vlan: 102, ..TENANT };
pub(super) const POOLED: Site = Site { host: Host::Added("pool"), vlan: 103, ..TENANT };
const SITES: [Site; 4] = [DMZ, TENANT, SHOP, POOLED];
const SWITCH: Host = Host::Added("switch");

/// Dropping it removes the added hosts.
pub(super) struct Network<'a> {
    lab: &'a Lab,
    /// The nodes that get packets. The list is never empty.
    routed: Mutex<Vec<u16>>,
    switch: Vec<Daemon>,
}

impl<'a> Network<'a> {
    pub(super) fn build(lab: &'a Lab) -> Result<Self, LabError> {
        let mut network = Self { lab, routed: Mutex::default(), switch: Vec::new() };
        lab.add_host(SWITCH)?;
        network.switch.extend(switches::start_empty(lab, SWITCH)?);
        // The kernel removes the cable of an earlier run some time after its host.
        let _ = lab.ip(Host::Inner, "link del trunk\n");
        cable(lab, [(SWITCH, "trunk"), (Host::Inner, "trunk")])?;
        let mut bridge = switches::new_bridge("sites") + " -- add-port sites trunk";
        for Site { host, vlan, gateway, address } in SITES {
            lab.add_host(host)?;
            cable(lab, [(SWITCH, &host.to_string()), (host, "eth0")])?;
            let lines =
                format!("addr add {address}/24 dev eth0\nroute add default via {gateway}\n");
            lab.ip(host, &lines)?;
            let _ = write!(bridge, " -- add-port sites {host} tag={vlan}");
        }
        switches::configure(lab, SWITCH, &bridge)?;
        lab.nft(Host::Outer, &segment::rules(Host::Outer, lab.config.nodes))?;
        network.route_to_all_but(None).map(|()| network)
    }

    /// Lets the routers and the trunk send their packets to all nodes, or to all but one.
    pub(super) fn route_to_all_but(&self, avoided: Option<u16>) -> Result<(), LabError> {
        let config = &self.lab.config;
        let nodes: Vec<u16> = (1..=config.nodes).filter(|node| Some(*node) != avoided).collect();
        route_to(self.lab, Middle::Cables(config.steering, &nodes))?;
        self.lab.nft(Host::Inner, &trunk_rules(config.nodes, &nodes))?;
        *self.routed.lock().unwrap_or_else(PoisonError::into_inner) = nodes;
        Ok(())
    }

    pub(super) fn routed(&self) -> Vec<u16> {
        self.routed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Network<'_> {
    fn drop(&mut self) {
        self.switch.clear();
        // The next experiment tries both again.
        let _ = self.lab.clear();
        let _ = self.lab.remove_added_hosts();
    }
}

/// Extends the table of [`segment::rules`], which the lab removes before each experiment.
fn trunk_rules(nodes: u16, routed: &[u16]) -> String {
    let mut text = segment::rules(Host::Inner, nodes);
    text += "add chain netdev members trunk \
             { type filter hook ingress device \"trunk\" priority 0; }\n";
    for node in 1..=nodes {
        let mac = segment::node_mac(Host::Inner, node);
        let _ = write!(
            text,
            "add rule netdev members from_n{node} ether type vlan fwd to \"trunk\"\n\
             add rule netdev members trunk ether daddr {mac} fwd to \"n{node}\"\n"
        );
    }
    let places = routed.iter().enumerate().map(|(at, node)| format!("{at} : \"n{node}\""));
    format!(
        "{text}add rule netdev members trunk ether type vlan \
         fwd to numgen random mod {} map {{ {} }}\n",
        routed.len(),
        Vec::from_iter(places).join(", ")
    )
}
