//! Failure domains, drains and rebalances of real nodes, while packets flow.

mod drain;
mod rebalance;
mod traffic;

use crate::process::{Node, form, join, start};
use serde_json::Value;
use std::path::Path;

/// Starts a node with further keys. `n1` forms a cluster of this many shards, and others join.
fn start_with(directory: &Path, nodes: &[Node], name: &str, shards: u16, keys: &str) -> Node {
    let config = match nodes.first() {
        Some(seed) => join(directory, name, &seed.listen),
        None => form(directory).replace("shards = 2", &format!("shards = {shards}")),
    };
    start(
        directory,
        &format!("{name}.toml"),
        &config.replacen("[chain]", &format!("{keys}\n[chain]"), 1),
    )
}

/// The live member of this name in a status.
fn member<'a>(status: &'a Value, name: &str) -> &'a Value {
    let mut nodes = status["nodes"].as_array().unwrap().iter();
    nodes.rfind(|node| node["name"] == name).unwrap()
}

/// The shards in which a node has one of these roles.
fn shards_with(status: &Value, name: &str, roles: &[&str]) -> Vec<u64> {
    let replicas = member(status, name)["shards"].as_array().into_iter().flatten();
    let found = replicas.filter(|replica| roles.iter().any(|role| replica["role"] == *role));
    found.map(|replica| replica["shard"].as_u64().unwrap()).collect()
}

/// Runs a command that has to succeed, and returns all that it prints.
fn printed(node: &Node, words: &str) -> String {
    let output = node.run(words);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{words}: {text}");
    println!("$ nearstate {words}\n{text}");
    text
}
