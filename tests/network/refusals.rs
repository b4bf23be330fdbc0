//! Unusable interfaces. The node reports the cause and a remedy, and leaves nothing behind.

use crate::cluster::until;
use crate::ports::FORM;
use crate::rig::{CLIENT, NODES, Rig, Running, can_use};
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

#[test]
fn unusable_interfaces_are_refused_with_a_remedy() {
    if !can_use(&["sysctl", "setpriv", "prlimit"]) {
        return;
    }
    let rig = Rig::new(1);
    let kinds = ["auto", "af-xdp", "af-packet"];
    for (kinds, before, after, as_user, said) in [
        (
            // The node waits for it, in the same way with each kind of port.
            &kinds[..1],
            "ip link set in1 name elsewhere",
            "ip link set elsewhere name in1",
            "",
            "there is no interface `in1`",
        ),
        (
            &kinds,
            "ip link set out1 mtu 12000",
            "ip link set out1 mtu 1500",
            "",
            "`ip link set out1 mtu 9000`",
        ),
        (
            &kinds,
            "true",
            "true",
            "setpriv --reuid 65534 --clear-groups --inh-caps=-all ",
            "run the node as root",
        ),
        (
            &kinds[1..2],
            "true",
            "true",
            "prlimit --memlock=65536 setpriv --bounding-set=-ipc_lock --inh-caps=-ipc_lock ",
            "cap_ipc_lock",
        ),
    ] {
        rig.run(NODES, before);
        for kind in kinds {
            let run = rig.configure(1, kind, FORM);
            rig.run(NODES, &format!("chmod -R a+rwX {}", rig.directory.path().display()));
            let (started, told) = rig.attempt(NODES, &format!("{as_user}{run}"));
            assert!(!started && told.contains(said), "{kind}: {told:?} does not say {said:?}");
        }
        rig.run(NODES, after);
    }
    // No XDP program is left, and the node can start.
    assert!(!rig.run(NODES, "ip -d link show in1").contains("xdp"));
    drop(rig.form("auto"));
}

/// During boot, services may start some seconds before addresses and interfaces exist.
#[test]
fn a_node_waits_for_late_addresses_and_interfaces() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    rig.run(NODES, "ip addr del 127.0.0.1/8 dev lo");
    rig.run(NODES, "ip link set in1 down");
    rig.run(NODES, "ip link set out1 name elsewhere");
    let mut command = rig.command(NODES, &rig.configure(1, "auto", FORM));
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    for (missing, mend) in [
        ("no address 127.0.0.1", "ip addr add 127.0.0.1/8 dev lo"),
        ("`in1` is down", "ip link set in1 up"),
        ("no interface `out1`", "ip link set elsewhere name out1"),
    ] {
        let line = log.find(|line| line.contains("the host is not ready")).expect("it waits");
        assert!(line.contains(missing), "{line}");
        rig.run(NODES, mend);
    }
    let node = Running::of(child, "the node that has waited");
    assert!(node.line.starts_with("ready "), "{}", node.line);
}

#[test]
fn a_removed_interface_ends_the_node_with_a_message() {
    if !can_use(&["ping", "sysctl"]) {
        return;
    }
    for kind in ["af-packet", "af-xdp"] {
        let rig = Rig::new(1);
        let run = rig.configure(1, kind, FORM);
        let mut command = rig.command(NODES, &run);
        let log = std::fs::File::create(rig.directory.path().join("log")).unwrap();
        let child = command.stdout(std::process::Stdio::piped()).stderr(log).spawn().unwrap();
        let mut node = crate::rig::Running::of(child, &run);
        rig.run(CLIENT, "ping -n -c 1 -W 5 10.0.0.1");
        // An interface that is down does not end the node.
        rig.run(NODES, "ip link set in1 down");
        until(&rig, |status| status["nodes"][0]["counters"]["interfaces_down"] == 1);
        rig.run(NODES, "ip link set in1 up");
        until(&rig, |status| status["nodes"][0]["counters"]["interfaces_down"] == 0);
        rig.run(CLIENT, "ping -n -c 1 -w 20 10.0.0.1");
        rig.run(NODES, "ip link delete in1");
        assert!(!node.outcome());
        let mut told = String::new();
        std::fs::File::open(rig.directory.path().join("log"))
            .unwrap()
            .read_to_string(&mut told)
            .unwrap();
        assert!(told.contains("the interface `in1` was removed"), "{kind}: {told}");
    }
}
