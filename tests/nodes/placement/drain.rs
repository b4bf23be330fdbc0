//! Spreads replicas over domains, and drains nodes.

use super::traffic::Traffic;
use super::{member, printed, shards_with, start_with};
use crate::process::Node;
use crate::settings::refusal;
use rustix::process::Signal;
use serde_json::Value;

const ANY_ROLE: [&str; 3] = ["owner", "leader", "follower"];

fn warnings(status: &Value) -> Vec<&str> {
    let all = status["placement_warnings"].as_array().unwrap().iter();
    all.map(|warning| warning.as_str().unwrap()).collect()
}

/// Ignores the exit code, because a shard may lack its owner for a moment on a busy host.
fn status_text(node: &Node) -> String {
    node.printed("status")
}

#[test]
fn replicas_are_spread_over_domains_and_a_drain_outlives_its_node() {
    let scratch = tempfile::tempdir().unwrap();
    let start = |nodes: &[_], name, domain| {
        start_with(scratch.path(), nodes, name, 2, &format!("domain = \"{domain}\""))
    };
    let mut nodes = Vec::new();
    for (name, domain) in [("n1", "a"), ("n2", "a"), ("n3", "b")] {
        nodes.push(start(&nodes, name, domain));
    }
    let status = nodes[0].whole_status_with(|status| warnings(status).len() == 1);
    let words = "The domain a holds a majority of the replicas of shard-0, shard-1, shard-2";
    assert!(warnings(&status)[0].starts_with(words), "{status:#}");
    assert!(status_text(&nodes[0]).contains("The domain a holds a majority"));
    let preview = printed(&nodes[0], "drain n3 --dry-run");
    assert!(preview.contains("n3 keeps its replicas of shard-0, shard-1, shard-2"), "{preview}");

    nodes.push(start(&nodes, "n4", "c"));
    nodes[0].whole_status_with(|status| {
        let is_spread = shards_with(status, "n4", &ANY_ROLE).len() == 3;
        is_spread && warnings(status).is_empty() && member(status, "n3")["drained"] == false
    });
    let traffic = Traffic::open(&nodes[0]);
    let drained = traffic.during(&nodes, || printed(&nodes[0], "drain n3"));
    assert!(drained.contains("shard-1: a replica moves from n3 to "), "{drained}");
    assert!(drained.contains("warning: The domain a holds a majority"), "{drained}");
    let has_nothing = |status: &Value| shards_with(status, "n3", &ANY_ROLE).is_empty();
    nodes[0].whole_status_with(has_nothing);
    assert!(!traffic.send_round(&nodes).contains_key(&nodes[2].id), "it gets no packets");

    nodes.remove(2).end_by(Signal::TERM);
    nodes.push(start(&nodes, "n3", "b2"));
    let status = nodes[3].whole_status_with(|status| member(status, "n3")["domain"] == "b2");
    assert!(member(&status, "n3")["drained"] == true && has_nothing(&status), "{status:#}");
    assert!(status_text(&nodes[0]).contains("alive, drained"));
    traffic.during(&nodes, || {
        assert_eq!(printed(&nodes[0], "undrain n3"), "n3 takes work again\n");
        nodes[0].whole_status_with(|status| warnings(status).is_empty());
    });
}

#[test]
fn unknown_nodes_and_the_last_one_are_not_drained() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start_with(scratch.path(), &[], "n1", 2, "");
    for (words, said) in [
        ("drain n1", "n1 is the last node that takes work"),
        ("drain <b>", "the cluster has no node \"<b>\""),
        ("undrain n2", "the cluster has no node \"n2\""),
    ] {
        let told = refusal(&node, words);
        assert!(told.contains(said), "{told}");
    }
    assert_eq!(printed(&node, "undrain n1"), "n1 was not drained\n");
    assert!(warnings(&node.json("status").1).is_empty(), "no node names a domain");
}
