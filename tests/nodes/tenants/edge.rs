//! The settings of a provider edge on running nodes. Its peers never answer.

use super::rig::{apply, cluster, config, try_apply};
use super::until;
use crate::backup::restore;
use crate::process::{Node, ready};
use serde_json::{Value, json};
use std::process::Output;

pub(crate) const EDGE: &str = include_str!("../../../examples/edge.toml");
pub(crate) const RED: &str = include_str!("../../../examples/customer.toml");

/// Returns a second customer with the addresses of the first.
pub(crate) fn blue() -> String {
    RED.replace("\"red\"", "\"blue\"").replace("= 101", "= 102").replace("65000:1", "65000:2")
}

fn apply_edge(node: &Node, text: &str) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    node.run(&format!("edge apply {}", file.path().display()))
}

/// Returns all that a command has printed, with single spaces.
fn said(Output { status, stdout, stderr }: Output, is_success: bool) -> String {
    let text = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert_eq!(status.success(), is_success, "{text}");
    println!("{text}");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Waits until so many nodes have these labels in the tables of their customers.
fn wait_for_labels(node: &Node, nodes: usize, wanted: &Value) {
    let labels = |node: &Value| {
        let tables = node["tables"].as_array().unwrap().iter().filter(|it| it["id"] != 0);
        tables.map(|it| (it["name"].as_str().unwrap().to_owned(), it["labels"].clone())).collect()
    };
    until(node, "edge tables", |said| {
        let all = said["nodes"].as_array().map_or(&[][..], Vec::as_slice);
        all.len() == nodes && all.iter().all(|node| Value::Object(labels(node)) == *wanted)
    });
}

#[test]
fn an_operator_sets_up_an_edge_moves_its_speaker_and_removes_it() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 3, "");
    let run = |words: &str, is_success| said(nodes[0].run(words), is_success);
    assert!(run("edge show", false).contains("has no edge"));
    assert!(said(try_apply(&nodes[0], RED), false).contains("first run `nearstate edge apply"));
    assert!(said(apply_edge(&nodes[1], EDGE), true).contains("the edge is added"));
    assert!(said(apply_edge(&nodes[2], EDGE), true).contains("unchanged, at version 1"));
    assert_eq!(nodes[0].run("edge show --file").stdout, EDGE.as_bytes());
    apply(&nodes[1], RED);
    let leaking = blue().replace("# import = [\"65000:900\"]", "import = ['65000:1']");
    let warnings = apply(&nodes[2], &leaking.replace("# prepend", "key-file = '/missing' #"));
    assert!(warnings.contains("blue takes the routes of red"), "{warnings}");
    assert!(warnings.contains("n3 finds no key"), "{warnings}");
    assert!(run("edge show", true).contains("4 held, from 100000 to 199999 warning: the customer"));
    let labels = json!({ "red": [100_000, 100_001], "blue": [100_002, 100_003] });
    wait_for_labels(&nodes[0], 3, &labels);
    assert!(run("edge tables", true).contains("red 65000:1 65000:1 65000:1 100000,100001"));
    assert!(run("edge routes --tenant red 10.1.9.7", true).contains("10.1.9.0/24 own"));

    for name in ["n3", "n2"] {
        assert!(run(&format!("edge move {name}"), true).contains("done"));
        let sessions = until(&nodes[0], "edge sessions", |it| it["sessions"][2].is_object());
        assert_eq!(sessions["speaker"], name);
    }
    assert!(run("edge sessions --tenant red", false).contains("0 of 1 session established"));
    let status = run("status", true);
    assert!(status.contains("speaker of the edge, with 3 sessions and 4 labels"), "{status}");
    assert!(status.contains("the edge has no BGP session with 3 of its peers"), "{status}");
    let red = run("tenant show red", true);
    assert!(red.contains("65000:1, with the labels 100000, 100001 session 10.1.0.2:"), "{red}");
    assert!(!red.contains("unknown"), "{red}");
    run("drain n2", true);
    assert!(run("edge move n2", false).contains("n2 is drained"));
    assert!(run("edge move n9", false).contains("no node \"n9\""));
    run("undrain n2", true);
    until(&nodes[0], "edge sessions", |it| it["speaker"] == "n2");
    run("edge move --anywhere", true);
    assert_eq!(nodes[1].json("edge show").1["chosen_speaker"], Value::Null);
    wait_for_labels(&nodes[0], 3, &labels);

    assert!(run("edge remove", false).contains("still has the customer blue and 1 more"));
    for words in ["tenant remove red", "tenant remove blue", "edge remove"] {
        run(words, true);
    }
    until(&nodes[0], "edge tables --only n1", |it| it["nodes"][0]["tables"] == json!([]));
}

#[test]
fn a_long_list_of_routes_comes_in_parts() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 1, "");
    let transport = |at: u32| {
        let to = std::net::Ipv4Addr::from_bits(0xac10_0000 + at * 97);
        format!("{{ to = '{to}', via = '192.0.2.1' }},\n")
    };
    let transports: String = (0..1020).map(transport).collect();
    let covering = "{ to = '172.16.0.0/12', via = '192.0.2.1' }";
    let edge = format!("as = 1\naddress = '10.255.0.1'\ntransport = [{transports}{covering}]");
    said(apply_edge(&nodes[0], &edge), true);
    let count = |said: &Value| said["paths"].as_array().map_or(0, Vec::len);
    let all = until(&nodes[0], "edge routes 172.0.0.0/8 --limit 5000", |it| count(it) > 0);
    assert_eq!((count(&all), &all["is_cut"]), (1021, &json!(false)));
    let first = nodes[0].json("edge routes --limit 1010").1;
    assert_eq!((count(&first), &first["is_cut"]), (1010, &json!(true)));
}

#[test]
fn a_backup_has_the_edge_and_the_labels() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 1, "");
    let backup = directory.path().join("backup");
    said(apply_edge(&nodes[0], EDGE), true);
    apply(&nodes[0], &blue());
    apply(&nodes[0], RED);
    said(nodes[0].run("tenant remove blue"), true);
    said(nodes[0].run(&format!("backup {}", backup.display())), true);
    drop(nodes);

    let new = tempfile::tempdir().unwrap();
    let founder = restore(new.path(), &config(new.path(), "n1", None, ""), &backup).spawn();
    let node = ready(new.path(), "n1.toml", founder.unwrap());
    assert_eq!(node.run("edge show --file").stdout, EDGE.as_bytes());
    apply(&node, &blue());
    wait_for_labels(&node, 1, &json!({ "red": [100_002, 100_003], "blue": [100_004, 100_005] }));
    until(&node, "edge sessions", |it| it["sessions"][2].is_object());
}
