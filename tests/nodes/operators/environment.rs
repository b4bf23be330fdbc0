//! One configuration for all nodes, which each completes from its environment and its host.

use crate::process::{PROGRAM, command, form, ready};
use nearstate_nf_node::config::node::NodeConfig;
use nearstate_nf_node::config::warnings;
use nearstate_nf_node::service;
use nearstate_store::ClusterKey;
use std::process::Command;

#[test]
fn a_node_and_its_commands_complete_the_configuration() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let config = form(directory)
        .replace("name = \"n1\"", "name = \"${NODE}\"")
        .replace("127.0.0.1:0", "%lo:${PORT:-0}")
        .replace("table-capacity = 1024", "table-capacity = ${ENTRIES}");
    let refused = command(directory, "n1.toml", &config).env("NODE", "a").output().unwrap();
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(said.contains("line 7: the environment has no variable ENTRIES"), "{said}");

    let variables = [("NODE", "from-outside"), ("ENTRIES", "2048")];
    let child = command(directory, "n1.toml", &config).envs(variables).spawn().unwrap();
    let node = ready(directory, "n1.toml", child);
    let status = node.status().unwrap();
    assert_eq!((&*status.name, status.shards[1].capacity), ("from-outside", 2048));

    // A command finds the node through the same file.
    let (_, port) = node.listen.split_once("127.0.0.1:").unwrap();
    let file = directory.join("n1.toml");
    let mut diff = Command::new(PROGRAM);
    diff.args(["config", "diff"]).arg(&file).env("NEARSTATE_CONFIG", &file);
    let output = diff.envs(variables).env("PORT", port).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_configuration_of_compose_is_valid_without_warnings() {
    let scratch = tempfile::tempdir().unwrap();
    let key = scratch.path().join("cluster.key");
    ClusterKey::create(&key).unwrap();
    let text = include_str!("../../../packaging/compose/node.toml");
    let config = NodeConfig::parse(&text.replace("${HOSTNAME}", "n1")).unwrap();
    assert_eq!(warnings::of(&config), [""; 0]);
    service::check(&NodeConfig { key_file: Some(key), ..config }).unwrap();
}

#[test]
fn a_key_is_made_only_if_it_is_missing() {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("cluster.key");
    let make = || {
        let output = Command::new(PROGRAM).args(["key", "--if-missing"]).arg(&file).output();
        (output.unwrap().status.success(), std::fs::read_to_string(&file).unwrap())
    };
    let first = make();
    assert!(first.0 && make() == first);
    std::fs::write(&file, "no key").unwrap();
    assert_eq!(make(), (false, "no key".to_owned()));
}
