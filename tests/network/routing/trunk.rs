//! A switch that puts hosts into VLANs.
//!
//! Open vSwitch tags the frames in user space, because not every kernel has devices for VLANs.

use crate::rig::{NODES, Rig, Running};
use std::process::Stdio;

/// Gives a host a link with an address. The other end is a cable for [`switch`].
pub(crate) fn connect(rig: &Rig, cable: &str, host: &str, link: &str, address: &str) {
    let space = rig.name(host);
    rig.run(NODES, &format!("ip link add {cable} up type veth peer name {link} netns {space}"));
    rig.run(host, &format!("ip addr add {address}/24 dev {link}"));
    rig.run(host, &format!("ip link set {link} up"));
    // The switch completes no checksums.
    rig.run(host, &format!("ethtool -K {link} tx off"));
}

/// Connects hosts to the trunk `eth1`, each in its VLAN. VLAN 1 has no tag there.
pub(crate) fn switch(rig: &Rig, vlans: &[(&str, u16)]) -> Vec<Running> {
    let mut running = Vec::new();
    rig.run(NODES, "ip link add eth1 up type veth peer name trunk");
    rig.run(NODES, "ip link set trunk up");
    rig.run(NODES, "ethtool -K eth1 tx off");
    rig.run(NODES, "ovsdb-tool create db /usr/share/openvswitch/vswitch.ovsschema");
    for words in ["ovsdb-server db --remote=punix:socket", "ovs-vswitchd unix:socket"] {
        let mut daemon = rig.command(NODES, &format!("{words} --no-chdir -vsyslog:off"));
        let child = daemon.env("OVS_RUNDIR", rig.directory.path()).stderr(Stdio::null()).spawn();
        running.push(Running { child: child.unwrap().into(), line: words.to_owned() });
    }
    let port = |(name, vlan): &(&str, u16)| format!(" -- add-port lan {name} tag={vlan}");
    let socket = rig.directory.path().join("socket");
    let words = format!(
        "ovs-vsctl --retry --timeout=60 --db=unix:{} add-br lan -- set bridge lan \
         datapath_type=netdev -- add-port lan trunk tag=1 vlan_mode=native-untagged{}",
        socket.display(),
        String::from_iter(vlans.iter().map(port)),
    );
    rig.run(NODES, &words);
    running
}
