//! Large sets and many rules on real nodes: by commands and API, and over joins, restarts and
//! backups.

use super::{Client, Served, cluster, cluster_of, eventually, output};
use crate::backup::restore;
use crate::process::{Node, Starting, form, join, start};
use crate::sender::Sender;
use crate::settings::{edit, host, refusal};
use rustix::process::Signal;
use serde_json::json;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

const SET: &str = "\n[[chain.set]]\nname = 'blocked' # by a job\nfile = 'blocked.txt'\n";

fn address(number: u8) -> String {
    host(number).address.ip().to_string()
}

/// Writes a list with one inside host, and this many other prefixes.
fn write_list(directory: &Path, number: u8, others: u32) -> String {
    let others =
        (0..others).map(|at| format!("{}/24\n", Ipv4Addr::from_bits((64 << 24) + at * 512)));
    let path = directory.join("blocked.txt");
    fs::write(&path, others.collect::<String>() + &address(number)).unwrap();
    path.display().to_string()
}

/// Returns the configuration of a founder that blocks host 1 by a file.
fn founder(directory: &Path) -> String {
    write_list(directory, 1, 0);
    form(directory).replace("\"allow out any\"", "'deny out any from @blocked name list'") + SET
}

fn assert_blocks(node: &Node, number: u8) {
    let mut sender = Sender::new(node);
    sender.external_of(host(9));
    sender.be_denied(host(number));
}

#[test]
fn large_sets_and_many_rules_change_on_all_nodes() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let all = cluster_of::<3>(directory, &founder(directory));
    all.iter().for_each(|it| assert_blocks(&it.node, 1));
    let node = &all[1].node;
    Sender::new(node).external_of(host(2));
    output(node, &format!("sets add blocked {} --and-open-flows", address(2)));
    output(node, &format!("sets remove @Blocked {}", address(1)));
    assert_blocks(&all[2].node, 2);
    Sender::new(node).external_of(host(1));
    assert_eq!(output(node, "sets show blocked"), address(2));
    assert_eq!(node.run(&format!("sets test blocked {}", address(1))).status.code(), Some(1));
    assert!(refusal(node, "sets add blocked 80").contains("needs a set of ports"));
    assert_eq!(node.json("rules --used").1["rules"][0]["count"], 4);
    let explained = node.run(&format!("explain udp {}:9 192.0.2.1:9 --side inside", address(2)));
    let explained = String::from_utf8(explained.stdout).unwrap();
    assert!(explained.contains("number 1: deny out any from @blocked"), "{explained}");
    change_by_api(&all[2].client);

    output(node, &format!("sets load blocked {}", write_list(directory, 3, 100_000)));
    let rules = (1..10_000).map(|port| format!("deny out tcp port {port}\n"));
    // The text is longer than a label of a counter.
    let last = format!("reject out udp from {}", vec![address(4); 16].join(","));
    fs::write(directory.join("more"), rules.collect::<String>() + &last).unwrap();
    let file = directory.join("edited");
    edit(node, &file, "[chain.firewall]", "[chain.firewall]\nrules_file = 'more'");
    output(node, &format!("config apply {}", file.display()));
    for served in &all {
        assert_blocks(&served.node, 3);
        assert_blocks(&served.node, 4);
    }
    let listed = json!({ "position": 10_001, "rule": last, "count": 3 });
    assert_eq!(node.json("rules reject").1["rules"], json!([listed]));
    assert!(output(node, "sets list").contains("100,001"));
    output(node, "config revert 1");
    assert_eq!(output(&all[2].node, "sets show blocked"), address(1));
}

fn change_by_api(client: &Client) {
    let file = |content| client.send("PUT /v1/sets/blocked/file", &json!({ "content": content }));
    file("192.0.2.0/30\nhost").assert_problem(422, "blocked.txt, line 2");
    file("").assert_problem(422, "the file is empty");
    file("192.0.2.0/30\r\n").json(200);
    client.send("POST /v1/sets/blocked", &json!({ "remove": ["192.0.2.2/31"] })).json(200);
    assert_eq!(client.get("/v1/sets/blocked?offset=1")["elements"], json!(["192.0.2.0/31"]));
    assert_eq!(client.get("/v1/sets")["sets"][0]["size"], 2);
    assert_eq!(client.get("/v1/rules")["rules"][0]["name"], "list");
    client.call("GET /v1/sets/other").assert_problem(404, "no set");
    let page = String::from_utf8(client.call("GET /rules?filter=LIST").bytes(200)).unwrap();
    assert!(page.contains("name list") && page.contains("blocked.txt"), "{page}");
}

#[test]
fn a_rollback_keeps_what_commands_have_changed_in_sets_meanwhile() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let [Served { node, client }] = cluster_of::<1>(directory, &founder(directory));
    let risky = json!({ "add": [format!("{}/31", address(8))] });
    client.send("POST /v1/sets/blocked?confirm_within_s=3600", &risky).json(200);
    output(&node, &format!("sets load blocked {}", write_list(directory, 2, 0)));
    output(&node, &format!("sets add blocked {}", address(4)));
    output(&node, &format!("sets remove blocked {}", address(8)));
    client.call("POST /v1/settings/rollback").bytes(204);
    assert_blocks(&node, 2);
    assert_blocks(&node, 4);

    let rule = json!({ "rule": "deny in tcp" });
    client.send("POST /v1/rules?confirm_within_s=3600", &rule).json(200);
    let ban = |number| output(&node, &format!("sets add blocked 64.0.{number}.1"));
    std::thread::scope(|scope| {
        // The rollback may lose several races. After a timeout, the server goes on by itself.
        scope.spawn(|| client.call("POST /v1/settings/rollback"));
        (0..8).map(ban).for_each(drop);
    });
    eventually(|| client.get("/v1/settings")["rollback"].is_null().then_some(()));
    assert!(!output(&node, "config show").contains("deny in tcp"));
    assert_eq!(client.get("/v1/sets")["sets"][0]["size"], 10);

    client.send("POST /v1/rules?confirm_within_s=3600", &rule).json(200);
    let file = directory.join("edited");
    edit(&node, &file, "deny in tcp", "deny in udp");
    output(&node, &format!("config apply {}", file.display()));
    client.call("POST /v1/settings/rollback").bytes(204);
    assert!(output(&node, "config show").contains("deny in udp"));

    client.send("POST /v1/rules?confirm_within_s=3600", &rule).json(200);
    edit(&node, &file, "# by a job", "# by the night's job");
    let (_, report) = node.json(&format!("config apply {}", file.display()));
    assert!(report["warnings"].to_string().contains("cancels its rollback"), "{report}");
    client.call("POST /v1/settings/rollback").bytes(204);
    assert!(output(&node, "config show").contains("night"));
}

#[test]
fn another_node_rolls_back_after_more_bans_than_the_history_keeps() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let [first, second] = cluster_of::<2>(directory, &founder(directory));
    let ban = |number| output(&first.node, &format!("sets add blocked 64.0.{number}.1"));
    // The history keeps the first version in any case.
    ban(0);
    let rule = json!({ "rule": "deny in tcp" });
    first.client.send("POST /v1/rules?confirm_within_s=3600", &rule).json(200);
    (1..=70).map(ban).for_each(drop);
    assert!(refusal(&first.node, "config revert 3").contains("there is no version 3"));
    // A server that starts now lacks the earlier version, and leaves the work to the others.
    let late =
        super::start(directory, "n3", &join(directory, "n3", &first.node.listen), "tls = 'off'");
    let client = late.client.with_token(&output(&first.node, "token create late --role operator"));
    client.wait_until_served();
    client.call("POST /v1/settings/rollback").bytes(204);
    assert!(!output(&second.node, "config show").contains("deny in tcp"));
    assert_eq!(second.client.get("/v1/sets")["sets"][0]["size"], 72);
}

#[test]
fn files_survive_restarts_joins_and_backups() {
    for durability in ["memory", "disk"] {
        let scratch = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [here, elsewhere] = scratch.each_ref().map(|it| it.path());
        let config = format!("durability = '{durability}'\n{}", founder(here));
        let mut node = start(here, "n1.toml", &config);
        output(&node, &format!("sets load blocked {}", write_list(here, 2, 20_000)));
        write_list(here, 3, 0);
        node.end_by(Signal::TERM);
        let node = start(here, "n1.toml", &config);
        assert_blocks(&node, 2);
        let backup = elsewhere.join("backup");
        output(&node, &format!("backup {}", backup.display()));
        drop(node);
        let command = restore(elsewhere, &form(elsewhere), &backup);
        let first = Starting::new(elsewhere, "n1.toml", command).ready();
        assert_blocks(&start(elsewhere, "n2.toml", &join(elsewhere, "n2", &first.listen)), 2);
    }
}

#[test]
fn a_version_needs_its_files_on_a_majority() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let all = cluster::<3>(directory);
    let node = &all[0].node;
    let cluster = crate::process::CLUSTER;
    let obstacles = ["n2", "n3"].map(|name| directory.join(format!("{cluster}.{name}.files")));
    obstacles.iter().for_each(|path| fs::write(path, "no directory").unwrap());
    write_list(directory, 1, 0);
    let file = directory.join("edited");
    fs::write(&file, output(node, "config show") + SET).unwrap();
    let apply = format!("config apply {}", file.display());
    assert!(refusal(node, &apply).contains("cannot save a file"));
    fs::remove_file(&obstacles[0]).unwrap();
    let report = node.json(&apply).1;
    assert!(report["version"] == 2 && report["warnings"].to_string().contains("n3"), "{report}");
    output(node, "sets add blocked 192.0.2.1 192.0.2.9");
    let shown = output(node, "config show");
    assert!(shown.contains("# by a job") && shown.contains(r#"["192.0.2.1", "192.0.2.9"]"#));
}
