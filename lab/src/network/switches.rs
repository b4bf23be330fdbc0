//! Runs an Open vSwitch between a router and the tested hosts, for steering by OpenFlow.
//!
//! Its two processes work in user space and keep their files in the lab's directory. The switch
//! forwards nothing until a steerer adds rules.

use super::address_plan::Host;
use super::error::LabError;
use super::namespaces::{Lab, expect, find_program};
use super::steering::segment_addresses;
use super::system_under_test::{Daemon, until};
use std::path::{Path, PathBuf};

/// Name of the bridge, and of the interface that connects the router to it.
pub(crate) const BRIDGE: &str = "segment";
/// Schema of the Open vSwitch database, at its path on Debian.
const SCHEMA: &str = "/usr/share/openvswitch/vswitch.ovsschema";

/// Control socket of a router's switch.
pub(crate) fn orders(lab: &Lab, router: Host) -> String {
    directory(lab, router).join(format!("{BRIDGE}.mgmt")).display().to_string()
}

fn directory(lab: &Lab, router: Host) -> PathBuf {
    lab.directory().join(format!("switch-{router}"))
}

/// Starts a switch, and connects it to the router's links.
pub(crate) fn start(lab: &Lab, router: Host) -> Result<[Daemon; 2], LabError> {
    let daemons = start_empty(lab, router)?;
    let ports = (1..=lab.config.nodes).map(|number| format!(" -- add-port {BRIDGE} n{number}"));
    let bridge = format!("{} fail-mode=secure{}", new_bridge(BRIDGE), String::from_iter(ports));
    configure(lab, router, &bridge)?;
    lab.ip(router, &segment_addresses(router))?;
    Ok(daemons)
}

/// Joins two hosts. The switch completes no checksums, so neither end leaves them to its card.
pub(crate) fn cable(lab: &Lab, ends: [(Host, &str); 2]) -> Result<(), LabError> {
    let [(host, name), (other, other_name)] = ends;
    let other = lab.namespace(other);
    lab.ip(
        host,
        &format!("link add name {name} type veth peer name {other_name} netns {other}\n"),
    )?;
    for (host, name) in ends {
        lab.ip(host, &format!("link set {name} up\n"))?;
        expect(lab.command(host, "ethtool").args(["-K", name, "tx", "off", "txvlan", "off"]))?;
    }
    Ok(())
}

/// Returns the words for [`configure`] that add a bridge. Further settings of it may follow.
pub(crate) fn new_bridge(name: &str) -> String {
    format!("-- add-br {name} -- set bridge {name} datapath_type=netdev")
}

/// Runs `ovs-vsctl` with these words.
pub(crate) fn configure(lab: &Lab, host: Host, words: &str) -> Result<(), LabError> {
    let mut command = lab.command(host, "ovs-vsctl");
    command.env("OVS_RUNDIR", directory(lab, host)).arg("--timeout=10");
    expect(command.args(words.split_whitespace())).map(drop)
}

/// Adds OpenFlow rules to a bridge, one for each line.
pub(crate) fn add_rules(lab: &Lab, host: Host, bridge: &str, rules: &str) -> Result<(), LabError> {
    let file = lab.write(&format!("switch-{host}/rules"), rules)?;
    let mut command = lab.command(host, "ovs-ofctl");
    command.env("OVS_RUNDIR", directory(lab, host)).args(["-O", "OpenFlow14", "--bundle"]);
    expect(command.args(["add-flows", bridge]).arg(file)).map(drop)
}

/// Starts the database and the switch of a host, without a bridge.
pub(crate) fn start_empty(lab: &Lab, router: Host) -> Result<[Daemon; 2], LabError> {
    for program in ["ovsdb-tool", "ovsdb-server", "ovs-vswitchd", "ovs-vsctl"] {
        find_program(program)?;
    }
    let directory = directory(lab, router);
    // Removes the files of an earlier run.
    let _ = std::fs::remove_dir_all(&directory);
    std::fs::create_dir_all(&directory).map_err(LabError::file(&directory))?;
    let file = |name: &str| directory.join(name).display().to_string();
    let database = file("conf.db");
    let socket = file("db.sock");
    expect(std::process::Command::new("ovsdb-tool").args(["create", &database, SCHEMA]))?;
    let run = |program: &str, arguments: &[&str]| {
        let mut command = lab.command(router, program);
        command.env("OVS_RUNDIR", &directory).args(arguments).args(["--no-chdir", "-vsyslog:off"]);
        let control = format!("--unixctl={}", file(&format!("{program}.ctl")));
        Daemon::start(
            lab,
            {
                command.arg(control);
                command
            },
            &format!("{program}-{router}.log"),
        )
    };
    let database_server = run("ovsdb-server", &[&database, &format!("--remote=punix:{socket}")])?;
    until("a switch's database", || Ok(Path::new(&socket).exists()))?;
    let switch = run("ovs-vswitchd", &[&format!("unix:{socket}")])?;
    Ok([database_server, switch])
}
