//! Looks at network functions by commands, API, dashboard and metrics, also at one that the
//! program of the commands lacks.

use super::{Client, eventually, output};
use crate::outputs::request;
use crate::process::{
    CLUSTER, Node, PROGRAM, Starting, command, command_of, form, own_address, ready,
};
use crate::sender::Sender;
use crate::settings::{edit, host, refusal, wait_for_replicas};
use nearstate_nf_node::DropReason;
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use nearstate_test_rig::node_file::{self, NodeFile};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

const FIREWALL: &str = r#"functions = ["firewall"]"#;
const GATE: &str = r#"functions = ["firewall", "port-knocking"]
    port_knocking = { knocks = [7000], port = 22, open_s = 600 }"#;

#[test]
fn each_function_is_described_without_a_cluster() {
    let nf = |words: &[&str]| Command::new(PROGRAM).arg("nf").args(words).output().unwrap();
    let list: Value = serde_json::from_slice(&nf(&["list", "--json"]).stdout).unwrap();
    let listed = String::from_utf8(nf(&["list"]).stdout).unwrap();
    for function in list["functions"].as_array().unwrap() {
        let name = function["name"].as_str().unwrap();
        let shown = String::from_utf8(nf(&["show", name]).stdout).unwrap();
        assert!(listed.contains(name) && shown.contains("what is lost"), "{shown}");
    }
    let shown = String::from_utf8(nf(&["show", "Load_Balancer"]).stdout).unwrap();
    for words in ["[chain.load_balancer]", "hard state", "udp_s", "no-backend", "majority"] {
        assert!(shown.contains(words), "{words}: {shown}");
    }
    let unknown = nf(&["show", "firewal"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("only firewall, "), "{unknown:?}");
}

#[test]
fn a_rule_writes_to_the_log_and_many_rules_are_listed_over_several_pages() {
    let scratch = tempfile::tempdir().unwrap();
    let (directory, log) = (scratch.path(), scratch.path().join("log"));
    let rules = (1..=1_100).map(|port| format!("'deny in tcp port {port}', ")).collect::<String>();
    let config =
        form(directory).replace("\"allow out any\"", &(rules + "'deny out udp name quic log'"));
    let mut node = command(directory, "n1.toml", &config);
    node.env("NEARSTATE_LOG", "info").stderr(File::create(&log).unwrap());
    let node = ready(directory, "n1.toml", node.spawn().unwrap());
    Sender::new(&node).be_denied(host(1));
    let is_logged = |text: &String| text.contains("firewall denied \"quic\": udp 10.0.0.1:4000");
    eventually(|| fs::read_to_string(&log).ok().filter(is_logged));
    assert_eq!(node.json("nf counters firewall").1["counters"][0]["label"], "quic");
    let (_, all) = node.json("nf counters --zeros --match tcp");
    assert_eq!(all["counters"].as_array().unwrap().len(), 1_100);
}

/// Starts a node with its metrics and its API at an address.
fn begin(program: &Path, directory: &Path, name: &str, start: &str, ip: &str) -> Starting {
    let rest = &format!(
        "[api]\nlisten = '{ip}:8443'\ntls = 'off'\n\
         [chain]\n{FIREWALL}\nfirewall.rules = ['allow in any']"
    );
    let config = NodeFile { rest, ..NodeFile::new(CLUSTER, name, directory, start) };
    let (file, config) = (format!("{name}.toml"), format!("metrics = '{ip}:9464'\n{config}"));
    Starting::new(directory, &file, command_of(program, directory, &file, &config))
}

/// Sends a packet until the gate decides on it. Returns whether it has passed.
fn passes(node: &Node, port: u16) -> bool {
    let (from, to) = (Endpoint::v4([192, 0, 2, 9], 4000), Endpoint::v4([10, 0, 0, 1], port));
    let mut sender = Sender::new(node);
    eventually(|| match sender.pass(Side::Outside, from, to) {
        Ok(_) => Some(true),
        Err(reason) => (reason == DropReason::RuleDenied).then_some(false),
    })
}

#[test]
fn a_function_of_another_program_needs_all_members_and_is_seen_everywhere() {
    let Some(own) = nearstate_test_needs::example("port_knocking") else { return };
    let (scratch, stock, ip) = (tempfile::tempdir().unwrap(), Path::new(PROGRAM), own_address());
    let first = begin(&own, scratch.path(), "n1", &node_file::form(2), &ip).ready();
    let seed = node_file::join(&first.listen);
    let join = |program, name| begin(program, scratch.path(), name, &seed, &own_address());
    let (second, mut third) = (join(&own, "n2").ready(), join(stock, "n3").ready());
    wait_for_replicas(&first);

    let file = scratch.path().join("settings.toml");
    edit(&first, &file, FIREWALL, GATE);
    let words = format!("config apply {}", file.display());
    assert!(refusal(&first, &words).contains("run the command with that program"));
    let apply = || Command::new(&own).args(first.command(&words).get_args()).output().unwrap();
    let said = String::from_utf8(apply().stderr).unwrap();
    assert!(said.contains("n3 (id 3) lacks the function port-knocking"), "{said}");
    third.end_by(Signal::TERM);
    eventually(|| apply().status.success().then_some(()));
    let said = join(stock, "n4").refused();
    assert!(said.contains("that this program lacks: port-knocking"), "{said}");
    let status = first.json("status").1.to_string();
    assert!(status.contains("\"n2") && !status.contains("\"n4"), "{status}");
    assert!(output(&first, "config show").contains("port_knocking"));
    assert!(output(&first, "config history").contains("version 2"));

    assert!(!passes(&first, 22) && !passes(&second, 22) && !passes(&second, 7000));
    assert!(passes(&first, 22));
    commands_show_the_gate(&first);
    servers_show_the_gate(&first, &ip);
    // The host's knocks end with its flows.
    eventually(|| {
        first.run("end --host 192.0.2.9");
        (!passes(&first, 22)).then_some(())
    });
}

/// Repeats a command until it succeeds. Shards change their owners after a node has left.
fn output_with_owners(node: &Node, words: &str) -> String {
    let output = eventually(|| Some(node.run(words)).filter(|it| it.status.success()));
    String::from_utf8(output.stdout).unwrap()
}

fn commands_show_the_gate(node: &Node) {
    let (is_complete, sums) = node.json("nf counters port-knocking --match CLOSED");
    let closed = json!({
        "function": "port-knocking", "name": "gate-closed", "is_reason": true, "label": "",
        "value": 2,
    });
    assert_eq!((is_complete, &sums["counters"]), (true, &json!([closed])));
    let scan = |shard, host| output(node, &format!("store scan --shard {shard} --host {host}"));
    let has_knocks = |host| [1, 2].into_iter().any(|shard| scan(shard, host).contains("kind 128"));
    assert!(has_knocks("192.0.2.9") && !has_knocks("10.0.0.1"));
    assert!(refusal(node, "nf counters knocking").contains("port-knocking"));
    for (words, part) in [
        ("nf counters", "dropped: gate-closed"),
        ("nf counters --limit 1", "--limit"),
        ("watch drops --once rule-denied", "gate-closed"),
        ("explain udp 192.0.2.9:4000 10.0.0.1:22", "gate-closed"),
        ("store get udp 192.0.2.9", "an entry of kind 128"),
    ] {
        let text = output_with_owners(node, words);
        assert!(text.contains(part), "{words}: {text}");
    }
}

fn servers_show_the_gate(node: &Node, ip: &str) {
    let client = Client::new(&format!("{ip}:8443")).with_token(&output(node, "token create eye"));
    client.wait_until_served();
    assert_eq!(client.get("/v1/functions/port-knocking")["states"][0]["class"], "hard");
    let counters = "/v1/counters?function=port-knocking&limit=2";
    let cursor = client.get(counters)["next"].take();
    let last = client.get(&format!("{counters}&cursor={}", cursor.as_str().unwrap()));
    assert!(last["counters"][0]["name"] == "knock" && last["next"].is_null(), "{last}");
    assert_eq!(client.get("/v1/drops?filter=knock")["drops"].as_array().unwrap().len(), 1);
    let flow = "protocol=udp&source=192.0.2.9:4000&destination=10.0.0.1:22&side=outside";
    for (path, status, part) in [
        ("/v1/functions", 200, "port-knocking"),
        ("/v1/counters?function=gate", 404, "no function"),
        (&format!("/v1/counters?match={}", "x".repeat(5_000)), 200, "\"counters\":[]"),
        (&format!("/v1/explain?{flow}"), 200, "\"kind\":\"knocks\""),
        (&format!("/v1/explain?{flow}"), 200, "\"kind\":\"admitted\""),
        (&format!("/why?{}", flow.replace("2.9", "2.8")), 200, "is dropped: gate-closed"),
        ("/drops", 200, "The sender has not knocked."),
        ("/functions", 200, "dropped: gate-closed"),
        ("/functions?function=port-knocking", 200, "knocks that were on their way"),
        ("/functions?function=%3Cb%3E", 404, "&lt;b&gt;"),
        ("/functions?cursor=x", 400, "the cursor is invalid"),
    ] {
        let text = String::from_utf8(client.call(&format!("GET {path}")).bytes(status)).unwrap();
        assert!(text.contains(part), "{path}: {text}");
    }
    let scraped = request(&format!("{ip}:9464"), "GET /metrics");
    for series in [
        r#"dropped_packets_total{function="port-knocking",label="",reason="gate-closed"} 1"#,
        r#"events_total{counter="openings",function="port-knocking",label=""} 0"#,
        r#"outputs_lost_total{output="line"} 0"#,
    ] {
        assert!(scraped.contains(&format!("\nnearstate_function_{series}\n")), "{scraped}");
    }
}
