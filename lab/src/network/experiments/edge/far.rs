//! The edge at the other end of the VPN: FRR in the guest of `lab/edge-guest`, or one node.
//!
//! Both have a static transport label, and the same addresses.

use super::commands::{Edge, FAR_ADDRESS, NEAR_ADDRESS, Site};
use super::fabric::{BRIDGES, CORE_ROUTER, FAR_MAC, FAR_ON_LINK, Fabric, SWITCH, TO_NEAR};
use super::{FarEdge, Plan};
use crate::network::address_plan::Host;
use crate::network::cluster::{self, KEY_FILE, PORT};
use crate::network::error::LabError;
use crate::network::experiments::bgp::nodes::{key_file, program};
use crate::network::experiments::bgp::segments::NODES_AS;
use crate::network::namespaces::Lab;
use crate::network::switches;
use crate::network::system_under_test::{Daemon, until};
use nearstate_control::DEFAULT_CLUSTER;

const HOST: Host = Host::Added("far");
/// The switch's ports for its inside and its outside.
pub(super) const PORTS: [&str; 2] = ["far-inside", "far-outside"];
pub(super) const SITES: [Site; 2] = [
    Site { customer: "red", host: Host::Added("far-red"), vlan: 201, network: 2, target: 1 },
    Site { customer: "blue", host: Host::Added("far-blue"), vlan: 202, network: 2, target: 2 },
];
/// The labels of `lab/edge-guest-init`.
const GUEST_LABELS: [[u32; 2]; 2] = [[2014, 2016], [2024, 2026]];

/// A running far edge.
pub(super) struct Far {
    _process: Daemon,
    /// Of each site, for IPv4 and IPv6.
    pub(super) labels: [[u32; 2]; 2],
}

/// Returns the kind of edge that the options ask for and that can be had.
pub(super) fn choose(plan: &Plan) -> Result<FarEdge, LabError> {
    if plan.far == Some(FarEdge::Nearstate) || plan.guest.join("start").exists() {
        return Ok(plan.far.unwrap_or(FarEdge::Frr));
    }
    let missing =
        format!("{} has no guest: `lab/edge-guest build` makes one", plan.guest.display());
    if plan.far.is_some() {
        return Err(LabError::Failed(missing));
    }
    eprintln!("{missing}. The far edge is a Nearstate node instead of FRR.");
    Ok(FarEdge::Nearstate)
}

/// Returns the `[[peer]]` of an edge for the reflector.
pub(super) fn reflector_as_peer(
    lab: &Lab,
    reflector: &str,
    local: &str,
    families: &[&str],
) -> Result<String, LabError> {
    Ok(format!(
        "[[peer]]\naddress = '{reflector}'\nlocal = '{local}'\nasn = {NODES_AS}\n\
         families = {families:?}\nkey-file = {:?}\n",
        key_file(lab)?
    ))
}

impl Far {
    /// Boots the guest. It has its routes some time later.
    pub(super) fn in_guest(lab: &Lab, plan: &Plan) -> Result<Self, LabError> {
        for (bridge, port) in BRIDGES.into_iter().zip(PORTS) {
            lab.ip(SWITCH, &format!("tuntap add {port} mode tap\nlink set {port} up\n"))?;
            switches::configure(lab, SWITCH, &format!("add-port {bridge} {port}"))?;
        }
        let mut command = lab.command(SWITCH, &plan.guest.join("start").to_string_lossy());
        command.arg(FAR_MAC);
        Ok(Self { _process: Daemon::start(lab, command, "guest.log")?, labels: GUEST_LABELS })
    }

    pub(super) fn of_node(
        lab: &Lab,
        fabric: &Fabric<'_>,
        reflector: &str,
    ) -> Result<Self, LabError> {
        lab.add_host(HOST)?;
        for (at, side) in ["inside", "outside"].into_iter().enumerate() {
            fabric.plug(BRIDGES[at], PORTS[at], (HOST, side), "")?;
        }
        let directory = lab.directory().join("nodes/far");
        std::fs::create_dir_all(&directory).map_err(LabError::file(&directory))?;
        let text = format!(
            "cluster = '{DEFAULT_CLUSTER}'\nname = 'far'\nlisten = '127.0.0.1:{PORT}'\n\
             key-file = {:?}\ndirectory = {directory:?}\nstate-directory = {directory:?}\n\
             start = {{ form = {{ shards = 1 }} }}\n{}\
             [router.inside]\nmac = '02:00:00:00:04:02'\naddresses = ['10.4.0.2/24']\n\
             [router.outside]\nmac = '{FAR_MAC}'\naddresses = ['{FAR_ON_LINK}/24']\n",
            lab.directory().join(KEY_FILE),
            cluster::port_and_chain(&lab.config)
        );
        let mut command = lab.command(HOST, &program()?.to_string_lossy());
        command.args(["node", "--config"]).arg(lab.write("nodes/far.toml", &text)?);
        let process = Daemon::start(lab, command, "nodes/far.log")?;
        let edge = Edge::far(lab, HOST);
        until("the far node", || Ok(edge.order("status").is_ok()))?;
        // Its labels differ from those of the near edge, so a capture tells them apart.
        edge.apply(&format!(
            "labels = [2000, 2999]\n\
             [[transport]]\nto = '{NEAR_ADDRESS}/32'\nvia = '{CORE_ROUTER}'\nlabel = {TO_NEAR}\n{}",
            reflector_as_peer(lab, reflector, FAR_ADDRESS, &["vpnv4", "vpnv6"])?
        ))?;
        SITES.iter().try_for_each(|site| edge.apply_tenant(site.customer, &site.file()))?;
        let [red, blue] = SITES.map(|site| edge.labels(site.customer));
        Ok(Self { _process: process, labels: [red?, blue?] })
    }
}
