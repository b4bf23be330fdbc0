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
    let mut connect = lab.command(router, "ovs-vsctl");
    connect.arg(format!("--db=unix:{socket}")).args(["--timeout=10", "add-br", BRIDGE, "--"]);
    connect.args(["set", "bridge", BRIDGE, "datapath_type=netdev", "fail-mode=secure"]);
    for number in 1..=lab.config.nodes {
        connect.args(["--", "add-port", BRIDGE, &format!("n{number}")]);
    }
    expect(&mut connect)?;
    lab.ip(router, &segment_addresses(router))?;
    Ok([database_server, switch])
}
