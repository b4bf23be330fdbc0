//! `/livez`, `/readyz` and `nearstate ready`, while a cluster forms and loses its majority.

use crate::process::{PROGRAM, Starting, closed_address, command, form, own_address, start};
use nearstate_test_rig::stall::StalledPipe;
use nearstate_test_rig::wait::eventually;
use serde_json::Value;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

/// Runs `nearstate ready` for the node of a file. Returns its output, as an error if it fails.
fn probe(directory: &Path, node: &str, flags: &str) -> Result<String, String> {
    let mut ready = Command::new(PROGRAM);
    ready.env("NEARSTATE_CONFIG", directory.join(format!("{node}.toml")));
    let output = ready.arg("ready").args(flags.split_whitespace()).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(said) } else { Err(said) }
}

/// Waits until the probe of n1 fails with these words.
fn fails_with(directory: &Path, flags: &str, words: &str) {
    eventually(|| match probe(directory, "n1", flags) {
        Err(said) if said.contains(words) => Ok(()),
        Ok(said) | Err(said) => Err(said),
    });
}

#[test]
fn a_node_is_live_without_a_majority_and_ready_only_as_a_voter() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let listens = [closed_address(), closed_address()];
    let metrics = [0, 1].map(|_| format!("{}:9464", own_address()));
    let launch = |index: usize| {
        let (name, own, other) = (["n1", "n2"][index], &listens[index], &listens[1 - index]);
        let waits = format!("shards = 2, wait-for-majority = true, seeds = [\"{other}\"]");
        let config = form(directory)
            .replace("\"n1\"", &format!("\"{name}\""))
            .replace("n1.ring", &format!("{name}.ring"))
            .replace("127.0.0.1:0\"", &format!("{own}\"\nmetrics = \"{}\"", metrics[index]))
            .replace("shards = 2", &waits);
        let file = format!("{name}.toml");
        Starting::new(directory, &file, command(directory, &file, &config))
    };
    let first = launch(0);
    assert_eq!(probe(directory, "n1", "--live --wait 2m").as_deref(), Ok("live\n"));
    assert!(probe(directory, "n1", "").unwrap_err().contains("not ready: the node is starting"));

    let second = launch(1);
    assert_eq!(probe(directory, "n2", "--wait 2m").as_deref(), Ok("ready\n"));
    let (first, second) = (first.ready(), second.ready());
    let (_, status) = first.json("status");
    let nodes = status["nodes"].as_array().unwrap();
    let shards = nodes.iter().flat_map(|node| node["shards"].as_array().unwrap());
    let has_voter =
        |shard: &&Value| shard["voters"].as_array().unwrap().contains(&second.id.0.into());
    let mut voted: Vec<_> = shards.filter(has_voter).map(|it| it["shard"].as_u64()).collect();
    voted.sort_unstable();
    voted.dedup();
    assert_eq!(voted, [0, 1, 2].map(Some), "{status:#}");

    drop(second);
    let _idle: Vec<_> = (0..100).map(|_| TcpStream::connect(&metrics[0]).unwrap()).collect();
    fails_with(directory, "", "not ready: the node hears no majority");
    assert_eq!(probe(directory, "n1", "--live --wait 5s").as_deref(), Ok("live\n"));
    assert!(probe(directory, "n2", "--live").unwrap_err().contains("no node answers at"));
}

#[test]
fn a_node_with_a_stalled_pipe_is_not_live() {
    if !nearstate_test_needs::root() || !nearstate_test_needs::programs(&["python3"]) {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let metrics = format!("metrics = \"{}:9464\"\nlisten =", own_address());
    let node = start(directory, "n1.toml", &form(directory).replace("listen =", &metrics));
    let stall = StalledPipe::of(&node.child).unwrap();
    fails_with(directory, "--live", "not live: a packet thread has stalled");
    drop(stall);
    assert_eq!(probe(directory, "n1", "--wait 2m").as_deref(), Ok("ready\n"));
}

#[test]
fn a_node_may_stop_only_while_its_shards_keep_a_majority_without_it() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let config = format!("metrics = '{}:9464'\n{}", own_address(), form(directory));
    let first = start(directory, "n1.toml", &config);
    let is_needed =
        || probe(directory, "n1", "--to-stop").is_err_and(|it| it.contains("would remain"));
    let until_needed = || eventually(|| if is_needed() { Ok(()) } else { Err("it may stop") });
    until_needed();
    let [_second, third] = ["n2", "n3"].map(|name| {
        let config = crate::process::join(directory, name, &first.listen);
        start(directory, &format!("{name}.toml"), &config)
    });
    assert_eq!(probe(directory, "n1", "--to-stop --wait 2m").as_deref(), Ok("ready to stop\n"));
    drop(third);
    until_needed();
}
