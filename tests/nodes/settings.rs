//! Changes the settings of a running cluster by the commands that operators use, while packets pass
//! through all nodes.

use crate::process::{Node, form, join, own_address, start};
use crate::sender::Sender;
use nearstate_placement::Side;
use nearstate_placement::system::settings::LEVEL;
use nearstate_store::splitmix::mix;
use nearstate_store::{Endpoint, Epoch};
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::path::Path;

pub(crate) const fn host(number: u8) -> Endpoint {
    Endpoint::v4([10, 0, 0, number], 4000)
}

pub(crate) fn three_nodes(directory: &Path) -> Vec<Node> {
    let mut nodes = vec![start(directory, "n1.toml", &form(directory))];
    let second = join(directory, "n2", &nodes[0].listen);
    // The cluster provides the network functions.
    let third = join(directory, "n3", &nodes[0].listen);
    let third = third.split("[chain]").next().unwrap().to_owned();
    for (name, config) in [("n2", second), ("n3", third)] {
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    nodes[0].map_with(Epoch(0), |map| map.shards.iter().all(|shard| shard.replicas.len() == 3));
    nodes
}

/// Waits until all replicas of all shards vote and have caught up.
pub(crate) fn wait_for_replicas(node: &Node) {
    node.whole_status_with(|status| {
        status["replicas_behind"].as_array().is_some_and(Vec::is_empty)
    });
}

/// Runs a command that must fail, and returns its error.
pub(crate) fn refusal(node: &Node, words: &str) -> String {
    let output = node.run(words);
    assert!(!output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Writes the document in force with a replaced part to a file.
pub(crate) fn edit(node: &Node, file: &Path, from: &str, to: &str) {
    let shown = node.printed("config show");
    assert!(shown.contains(from), "{from:?} is not in {shown}");
    std::fs::write(file, shown.replace(from, to)).unwrap();
}

#[test]
fn a_document_that_is_too_large_is_refused_with_its_size() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    let file = scratch.path().join("settings.toml");
    let letter = |at: u64| char::from(b'#' + (mix(at) % 91) as u8);
    // Such a comment is hardly compressed. The second one does not fit into a message.
    for (letters, reason) in [(300_000, "when it is compressed"), (1_040_000, "a message may have")]
    {
        let comment: String = (0..letters).map(letter).collect();
        edit(&node, &file, "[chain]\n", &format!("[chain]\n#{comment}\n"));
        let said = refusal(&node, &format!("config apply {}", file.display()));
        assert!(said.contains(reason), "{said}");
    }
}

#[test]
fn rules_change_at_all_nodes_and_open_flows_go_on() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let file = scratch.path().join("settings.toml");
    let mut nodes = three_nodes(directory);
    let name = file.display();
    let open = Sender::new(&nodes[0]).external_of(host(1));

    edit(&nodes[0], &file, "allow out any", "deny out udp port 443");
    let (_, trial) = nodes[1].json(&format!("config apply {name} --dry-run"));
    assert_eq!((&trial["applied"], &trial["version"]), (&false.into(), &1.into()));
    let (is_done, applied) = nodes[1].json(&format!("config apply {name} --note web"));
    assert!(is_done, "{applied:#}");
    assert_eq!((&applied["version"], &applied["nodes"]), (&2.into(), &3.into()));
    for (number, node) in (10..).zip(&nodes) {
        let mut sender = Sender::new(node);
        sender.be_denied(host(number));
        assert_eq!(sender.external_of(host(1)), open, "{}", node.name);
    }
    let (_, again) = nodes[2].json(&format!("config apply {name}"));
    assert_eq!((&again["applied"], &again["version"]), (&false.into(), &2.into()));
    let warning =
        || String::from_utf8(nodes[2].run(&format!("config diff {name}")).stderr).unwrap();
    assert!(!warning().contains("would refuse"), "{}", warning());
    // This file was made from version 1, and another operator has applied version 2 meanwhile.
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("port 443", "port 444")).unwrap();
    let late = refusal(&nodes[2], &format!("config apply {name}"));
    assert!(late.contains("to version 2"), "{late}");
    assert!(warning().contains("would refuse"), "{}", warning());

    // A node that was away decides by the newest version.
    let mut last = nodes.pop().unwrap();
    last.end_by(Signal::TERM);
    let config = join(directory, "n3", &nodes[0].listen);
    nodes.push(start(directory, "n3.toml", &config));
    Sender::new(&nodes[2]).be_denied(host(20));

    let (_, undone) = nodes[2].json("config undo");
    assert_eq!((&undone["version"], &undone["nodes"]), (&3.into(), &3.into()), "{undone:#}");
    Sender::new(&nodes[0]).external_of(host(10));
    edit(&nodes[0], &file, "allow out any", "deny out udp port 443");
    let (_, ended) = nodes[0].json(&format!("config apply {name} --and-open-flows"));
    assert_eq!(ended["flows_ended"], 2, "{ended:#}");
    Sender::new(&nodes[1]).be_denied(host(1));
    let (_, history) = nodes[0].json("config history");
    let notes: Vec<_> =
        history["versions"].as_array().unwrap().iter().map(|v| &v["note"]).collect();
    assert_eq!(notes, ["", "web", "", ""]);
}

#[test]
fn a_denied_flow_ends_at_the_load_balancer_too() {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("settings.toml");
    let chain = "[chain]\nfunctions = ['firewall', 'load-balancer']\n\
                 firewall.rules = ['allow in any']\n[[chain.load_balancer.service]]\n\
                 protocol = 'udp'\naddress = '203.0.113.80:53'\nsource_nat = '10.0.0.1'\n\
                 backends = [{ endpoint = '10.0.1.1:53' }]";
    let config = form(scratch.path()).split_once("[chain]").unwrap().0.to_owned() + chain;
    let node = start(scratch.path(), "n1.toml", &config);
    let mut sender = Sender::new(&node);
    for client in [1, 2].map(|host| Endpoint::v4([192, 0, 2, host], 4000)) {
        let service = Endpoint::v4([203, 0, 113, 80], 53);
        WAIT.until(&format!("no packet of {client} passes"), || {
            sender.pass(Side::Outside, client, service).is_ok()
        });
    }
    std::fs::write(&file, chain.replace("['allow", "['deny in any from 192.0.2.1', 'allow"))
        .unwrap();
    let (_, report) = node.json(&format!("config apply {} --and-open-flows", file.display()));
    assert_eq!(report["flows_ended"], 1, "{report:#}");
    let left = [1, 2]
        .map(|shard| node.json(&format!("store scan --shard {shard}")).1.to_string())
        .concat();
    assert!(left.contains("192.0.2.2:") && !left.contains("192.0.2.1:"), "{left}");
    assert_eq!(node.json("backends").1["services"][0]["backends"][0]["connections"], 1);
}

#[test]
fn undo_and_revert_name_the_version_that_they_restore() {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("settings.toml");
    let apply = format!("config apply {}", file.display());
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    edit(&node, &file, "198.19.0.0/28", "198.19.7.0/28");
    assert_eq!(node.json(&apply).1["version"], 2);
    edit(&node, &file, "\"allow out any\"", "\"allow out any\", \"deny out udp\"");
    // The addresses close, and more shards add a version. The file stays valid.
    node.json_with("config show --version 2", |said| said["version"] == 3);
    assert!(node.run("shards 3").status.success());
    let (_, applied) = node.json(&apply);
    assert_eq!(applied["version"], 5);
    assert!(applied["warnings"][0].as_str().unwrap().contains("rule 2"), "{applied:#}");

    assert!(node.printed("config undo").starts_with("restores the settings of version 2\n"));
    assert_eq!(node.json("config undo").1["restored"], 1);
    assert!(refusal(&node, "config undo").contains("nothing to undo"));
    assert_eq!(node.json("config revert 5").1["restored"], 5);
    assert!(node.printed("config show").contains("deny out udp"));
    assert!(refusal(&node, "config revert 99").contains("no version 99"));
    let history = node.printed("config history");
    for part in [
        ", applied as version 2\n",
        "3 shards\n  no setting changed\n",
        "+ chain.firewall.rules: deny out udp\n",
        ", undo, restores version 2\n",
        ", revert, restores version 5\n",
    ] {
        assert!(history.contains(part), "{part:?} is not in {history}");
    }
}

#[test]
fn a_document_that_cannot_be_used_is_refused_as_a_whole() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let file = scratch.path().join("settings.toml");
    let node = start(directory, "n1.toml", &form(directory));
    for (from, to, reason) in [
        ("rules", "ruels", "`rules`"),
        ("allow out any", "allow out anything", "anything"),
        ("\"firewall\", \"nat\"", "\"firewall\"", "chain.functions"),
        ("[chain]\n", "[chain]\ntenant = 7\n", "tenant"),
    ] {
        edit(&node, &file, from, to);
        let told = refusal(&node, &format!("config apply {}", file.display()));
        assert!(told.contains(reason), "{to}: {told}");
    }
    let (_, history) = node.json("config history");
    assert_eq!(history["versions"].as_array().unwrap().len(), 1);
    let (_, levels) = node.json("upgrade status");
    assert_eq!(
        (&levels["level"], &levels["next"]),
        (&LEVEL.into(), &"nothing is left to do".into())
    );
}

#[test]
fn a_durable_node_returns_at_another_address_and_keeps_its_id() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let durable =
        |config: String| config.replace("table-capacity", "durability = \"disk\"\ntable-capacity");
    // Each node decides by itself whether it has a disk.
    let first = start(directory, "n1.toml", &form(directory));
    let second = start(directory, "n2.toml", &join(directory, "n2", &first.listen));
    let config = durable(join(directory, "n3", &first.listen));
    let mut third = start(directory, "n3.toml", &config);
    wait_for_replicas(&first);
    let id = third.id;
    let before = third.listen.clone();
    third.end_by(Signal::TERM);
    let elsewhere = config.replace("127.0.0.1:0", &format!("{}:0", own_address()));
    let third = start(directory, "n3.toml", &elsewhere);
    assert_eq!(third.id, id, "it is the same member");
    assert_ne!(third.listen, before);
    first.map_with(Epoch(0), |map| {
        map.member(id).is_some_and(|member| member.address.to_string() == third.listen)
    });
    wait_for_replicas(&first);
    drop(second);
    // The two others are a majority only if they reach each other.
    Sender::new(&third).external_of(host(7));
}
