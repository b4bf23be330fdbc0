//! Ends all nodes of a cluster in memory, and checks with which settings the next one starts.

use crate::process::{Node, Starting, command, form, join, own_address, start};
use crate::sender::Sender;
use crate::settings::{edit, host, refusal};
use nearstate_placement::messages::backup_file::{BackupReader, BackupWriter};
use nearstate_placement::system::settings::Settings;
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};

const ALLOW: &str = "\"allow out any\"";

/// Adds a rule that denies a UDP port, and returns the report of the change.
fn deny(node: &Node, directory: &Path, port: u16) -> Value {
    change(node, directory, ALLOW, &format!("\"deny out udp port {port}\", {ALLOW}"))
}

fn change(node: &Node, directory: &Path, from: &str, to: &str) -> Value {
    let file = directory.join("edited");
    edit(node, &file, from, to);
    let (is_done, report) = node.json(&format!("config apply {}", file.display()));
    assert!(is_done, "{report:#}");
    report
}

fn shown(node: &Node) -> String {
    node.printed("config show")
}

/// Returns the path of the newest saved settings of a node.
fn saved_file(directory: &Path, name: &str) -> PathBuf {
    let mut paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let is_wanted =
        |path: &str| path.contains(&format!(".{name}.")) && path.ends_with(".settings.toml");
    paths.find(|path| is_wanted(path.to_str().unwrap())).unwrap()
}

/// Removes all that tells nodes of their earlier cluster, except the saved settings.
fn forget_cluster(directory: &Path) {
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        let kind = path.extension().unwrap_or_default();
        if ["formed", "joined", "last-known"].iter().any(|mark| kind == *mark) {
            fs::remove_file(path).unwrap();
        }
    }
}

#[test]
fn a_new_cluster_takes_the_saved_settings_until_the_founders_chain_is_edited() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let config = form(directory);
    let mut node = start(directory, "n1.toml", &config);
    change(&node, directory, "198.19.0.0/28", "198.19.7.0/28");
    // An edit before the last change does not count.
    let synced = config.replace("198.19.0.0/28", "198.19.5.0/28");
    fs::write(directory.join("n1.toml"), &synced).unwrap();
    deny(&node, directory, 25);
    for _ in 0..2 {
        node.end_by(Signal::TERM);
        node = start(directory, "n1.toml", &synced);
        let external = Sender::new(&node).external_of(host(1));
        assert_eq!(external.address.ipv4().unwrap().octets()[2], 7, "the first flow");
        assert!(shown(&node).contains("port 25"));
        assert_eq!(node.json("config history").1["versions"][1]["source"], "saved");
    }

    node.end_by(Signal::TERM);
    let edited = command(directory, "n1.toml", &synced.replace("out any", "out udp"));
    let starting = Starting::new(directory, "n1.toml", edited);
    let line = starting.says("was edited since");
    let node = starting.ready();
    assert!(shown(&node).contains("allow out udp") && !shown(&node).contains("port 25"));
    // The named file outlasts the changes of the new cluster.
    change(&node, directory, "out udp", "out tcp");
    assert!(
        node.run(line.rsplit('`').nth(1).unwrap().trim_start_matches("nearstate "))
            .status
            .success()
    );
    assert!(shown(&node).contains("port 25"));
}

#[test]
fn the_newest_settings_come_from_a_node_that_starts_before_or_after_the_founder() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let address = own_address();
    let [first, second] = [7001, 7002].map(|port| format!("{address}:{port}"));
    let founder = form(directory).replace("127.0.0.1:0", &first);
    let founder = founder.replace("shards = 2", &format!("shards = 2, seeds = [\"{second}\"]"));
    let joiner = join(directory, "n2", &first).replace("127.0.0.1:0", &second);
    let start_both = || {
        [("n1.toml", &founder), ("n2.toml", &joiner)]
            .map(|(file, config)| start(directory, file, config))
    };
    // The founder misses the last change, and then all nodes end.
    let change_and_crash = |nodes: [Node; 2], port| {
        let older = fs::read(saved_file(directory, "n1")).unwrap();
        deny(&nodes[1], directory, port);
        drop(nodes);
        fs::write(saved_file(directory, "n1"), older).unwrap();
        forget_cluster(directory);
    };
    let nodes = start_both();
    deny(&nodes[0], directory, 21);
    change_and_crash(nodes, 22);

    let nodes = start_both();
    let has_them = |node| shown(node).contains("port 22");
    WAIT.until("the late node gives its settings", || nodes.iter().all(has_them));
    change_and_crash(nodes, 23);

    let early = Starting::new(directory, "n2.toml", command(directory, "n2.toml", &joiner));
    WAIT.until("n2 listens", || std::net::TcpStream::connect(&second).is_ok());
    let nodes = [start(directory, "n1.toml", &founder), early.ready()];
    let (_, history) = nodes[0].json("config history");
    let versions = history["versions"].as_array().unwrap();
    assert_eq!(versions.len(), 2, "older settings never decide: {history:#}");
    assert!(shown(&nodes[0]).contains("port 23"));
}

#[test]
fn a_founder_gets_the_files_of_the_settings_from_a_starting_node() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let address = own_address();
    let [first, second] = [7001, 7002].map(|port| format!("{address}:{port}"));
    let founder = form(directory).replace("127.0.0.1:0", &first);
    let founder = founder.replace("shards = 2", &format!("shards = 2, seeds = [\"{second}\"]"));
    let joiner = join(directory, "n2", &first).replace("127.0.0.1:0", &second);
    let nodes = [start(directory, "n1.toml", &founder), start(directory, "n2.toml", &joiner)];
    fs::write(directory.join("more"), "# more than one part\n".repeat(10_000)).unwrap();
    change(&nodes[0], directory, "[chain.firewall]", "[chain.firewall]\nrules_file = 'more'");
    drop(nodes);
    fs::remove_dir_all(directory.join(format!("{}.n1.files", crate::process::CLUSTER))).unwrap();
    forget_cluster(directory);

    // Each member would offer its saved settings itself, so only the founder's log is a proof.
    let _early = Starting::new(directory, "n2.toml", command(directory, "n2.toml", &joiner));
    WAIT.until("n2 listens", || std::net::TcpStream::connect(&second).is_ok());
    let starting = Starting::new(directory, "n1.toml", command(directory, "n1.toml", &founder));
    let line = starting.says("the saved settings of an earlier one");
    assert!(line.contains("the cluster takes"), "{line}");
    assert!(shown(&starting.ready()).contains("more@sha256"));
}

#[test]
fn a_failed_save_is_reported_and_repeated() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let node = start(directory, "n1.toml", &form(directory));
    assert_eq!(deny(&node, directory, 21)["warnings"], Value::Array(Vec::new()));
    let file = saved_file(directory, "n1");
    let obstacle = file.with_extension("toml.tmp");
    fs::create_dir(&obstacle).unwrap();
    let report = deny(&node, directory, 22);
    assert!(report["warnings"][0].as_str().unwrap().contains("cannot save"), "{report:#}");
    let is_unsaved = || node.json("status").1["nodes"][0]["counters"]["settings_unsaved"] == 1;
    assert!(is_unsaved());
    fs::remove_dir(obstacle).unwrap();
    WAIT.until("the node saves again", || !is_unsaved());
    assert!(fs::read_to_string(file).unwrap().contains("port 22"));
}

/// Rewrites a backup as one of a cluster at level 0.
fn remove_settings(path: &Path) {
    let mut reader = BackupReader::open(Cursor::new(fs::read(path).unwrap())).unwrap();
    let mut writer = BackupWriter::begin(fs::File::create(path).unwrap()).unwrap();
    let mut facts = reader.facts().clone();
    facts.settings = Settings::default();
    for (place, shard) in std::mem::take(&mut facts.shards).into_iter().enumerate() {
        writer.add(shard, &reader.state(place).unwrap()).unwrap();
    }
    writer.finish(facts).unwrap();
}

#[test]
fn a_backup_wins_against_saved_settings() {
    restore_after_a_change(|_| {});
    restore_after_a_change(remove_settings);
}

fn restore_after_a_change(prepare: fn(&Path)) {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let backup = directory.join("backup");
    let mut node = start(directory, "n1.toml", &form(directory));
    assert!(node.run(&format!("backup {}", backup.display())).status.success());
    prepare(&backup);
    deny(&node, directory, 25);
    node.end_by(Signal::TERM);
    let mut restore = command(directory, "n1.toml", &form(directory));
    restore.arg("--restore").arg(backup);
    let starting = Starting::new(directory, "n1.toml", restore);
    starting.says("does not take the saved settings");
    let node = starting.ready();
    assert!(!shown(&node).contains("port 25"));
    let saved = || fs::read_to_string(saved_file(directory, "n1")).unwrap();
    WAIT.until("the next cluster gets the settings of the backup", || !saved().contains("port 25"));
}

#[test]
fn a_new_cluster_refuses_outdated_files_and_an_undo_of_all_earlier_changes() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let [outdated, current] = ["outdated", "current"].map(|name| directory.join(name));
    let mut node = start(directory, "n1.toml", &form(directory));
    deny(&node, directory, 21);
    edit(&node, &outdated, "out any", "out udp");
    deny(&node, directory, 25);
    edit(&node, &current, "out any", "out udp");
    node.end_by(Signal::TERM);
    let node = start(directory, "n1.toml", &form(directory));
    assert_eq!(node.json("config show").1["version"], 2, "the number of the outdated file");
    let told = refusal(&node, &format!("config apply {}", outdated.display()));
    assert!(told.contains("a version 2 that this cluster does not have"), "{told}");
    assert!(refusal(&node, "config undo").contains("config revert 1"));
    assert_eq!(node.json(&format!("config apply {}", current.display())).1["applied"], true);
    assert_eq!(node.json("config undo").1["restored"], 2);
    assert!(refusal(&node, "config undo").contains("*.settings.N.toml"));
    assert!(shown(&node).contains("port 25"));
}
