//! Runs the program of `examples/port_knocking.rs` on three nodes, and kills one between knocks.

use crate::process::{CLUSTER, Node, command_of, ready};
use crate::sender::Sender;
use crate::settings::wait_for_replicas;
use nearstate_nf_node::DropReason;
use nearstate_placement::Side;
use nearstate_store::{Endpoint, Epoch};
use nearstate_test_rig::node_file::{self, NodeFile};
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::path::Path;
use std::process::Command;

const CHAIN: &str = r#"
    [chain]
    functions = ["port-knocking"]
    port_knocking = { knocks = [7000, 8000, 9000], port = 22, open_s = 600 }
"#;
/// So many hosts knock that each shard has some of them.
const HOSTS: u8 = 24;

fn start(program: &Path, directory: &Path, name: &str, start: &str) -> Node {
    let config = NodeFile { rest: CHAIN, ..NodeFile::new(CLUSTER, name, directory, start) };
    let file = format!("{name}.toml");
    let child = command_of(program, directory, &file, &config.to_string()).spawn().unwrap();
    ready(directory, &file, child)
}

/// Sends a packet until the gate decides on it. Returns whether it has passed.
fn passes(sender: &mut Sender, host: u8, port: u16) -> bool {
    let from = Endpoint::v4([192, 0, 2, host], 4000);
    WAIT.until_ok(|| match sender.pass(Side::Outside, from, Endpoint::v4([10, 0, 0, 1], port)) {
        Ok(_) => Ok(true),
        Err(DropReason::RuleDenied) => Ok(false),
        Err(why) => Err(why),
    })
}

#[test]
fn knocks_at_different_nodes_open_the_gate_across_a_kill() {
    assert!(include_str!("../../../examples/port_knocking.rs").lines().count() <= 150);
    let Some(program) = nearstate_test_needs::example("port_knocking") else { return };
    let scratch = tempfile::tempdir().unwrap();
    let mut first = start(&program, scratch.path(), "n1", &node_file::form(3));
    let join = node_file::join(&first.listen);
    let others = ["n2", "n3"].map(|name| start(&program, scratch.path(), name, &join));
    first.map_with(Epoch(0), |map| map.shards.iter().all(|shard| shard.replicas.len() == 3));
    wait_for_replicas(&first);
    let mut senders = [&first, &others[0], &others[1]].map(Sender::new);

    let knocks_right = |host: u8| !host.is_multiple_of(4);
    for host in 1..=HOSTS {
        assert!(!passes(&mut senders[1], host, 7000));
        assert!(!passes(&mut senders[0], host, if knocks_right(host) { 8000 } else { 9000 }));
        assert!(!passes(&mut senders[2], host, 22));
    }
    first.end_by(Signal::KILL);
    for host in 1..=HOSTS {
        assert!(!passes(&mut senders[2], host, 9000));
        assert_eq!(passes(&mut senders[1], host, 22), knocks_right(host), "host {host}");
        assert!(passes(&mut senders[1], host, 80));
    }

    for (words, wanted) in [
        ("explain udp 192.0.2.1:4000 10.0.0.1:22", "admitted"),
        ("explain udp 192.0.2.4:4000 10.0.0.1:22", "gate-closed"),
        ("nf counters", "openings"),
    ] {
        let output = Command::new(&program).args(others[0].command(words).get_args()).output();
        let said = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(said.contains(wanted), "{words} lacks {wanted}:\n{said}");
    }
}
