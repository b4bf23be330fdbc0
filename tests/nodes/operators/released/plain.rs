//! Checks that commands still print every JSON key of release 53fb18f, with the same type of value.
//!
//! `tests/released_items/53fb18f/json-keys.txt` has the keys that the release printed in this very
//! test. `NEARSTATE_RECORD=FILE` writes those of the present build, for the next release.

use crate::process::{Node, PROGRAM, TIMEOUT, form, join, start};
use crate::sender::Sender;
use crate::settings::{edit, host, wait_for_replicas};
use nearstate_store::{Endpoint, Epoch};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

const RELEASED: &str = include_str!("../../released_items/53fb18f/json-keys.txt");
const FLOW: &str = "udp 10.0.0.1:4000 192.0.2.1:443";

/// Lines such as `status: .nodes[].name string`.
#[derive(Default)]
struct Keys(BTreeSet<String>);

impl Keys {
    fn add(&mut self, path: &str, value: &Value) {
        let kind = match value {
            Value::Null => None,
            Value::Bool(_) => Some("boolean"),
            Value::Number(_) => Some("number"),
            Value::String(_) => Some("string"),
            Value::Array(items) => {
                items.iter().for_each(|item| self.add(&format!("{path}[]"), item));
                Some("list")
            }
            Value::Object(fields) => {
                fields.iter().for_each(|(key, item)| self.add(&format!("{path}.{key}"), item));
                Some("object")
            }
        };
        self.0.insert(kind.map_or_else(|| path.to_owned(), |kind| format!("{path} {kind}")));
    }

    /// Returns the keys of the release that begin with `start` and were not printed yet.
    fn missing(&self, start: &str) -> Vec<&'static str> {
        // A key that was null in the release has no type here, and may have any value.
        let has_type = |key: &str| self.0.iter().any(|seen| seen.starts_with(&format!("{key} ")));
        let is_missing = |key: &&str| !self.0.contains(*key) && !has_type(key);
        RELEASED.lines().filter(|key| key.starts_with(start)).filter(is_missing).collect()
    }

    /// Runs a command that changes the cluster.
    fn once(&mut self, node: &Node, command: &str, arguments: &str) {
        let (_, said) = node.json(&format!("{command} {arguments}"));
        self.add(&format!("{command}: "), &said);
    }

    /// Repeats a command until it has printed all keys: some are absent while an owner changes.
    fn until_complete(&mut self, node: &Node, command: &str, arguments: &str) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = node.run(&format!("{command} {arguments} --json"));
            if let Ok(said) = serde_json::from_slice(&output.stdout) {
                self.add(&format!("{command}: "), &said);
            }
            if self.missing(&format!("{command}: ")).is_empty() || Instant::now() > deadline {
                return;
            }
        }
    }

    /// Runs a command that needs no node.
    fn alone(&mut self, command: &str, arguments: &str) {
        let words = format!("{command} {arguments}");
        let output = Command::new(PROGRAM).args(words.split_whitespace()).output().unwrap();
        let said = serde_json::from_slice(&output.stdout);
        self.add(&format!("{command}: "), &said.unwrap_or_else(|_| panic!("{words}: {output:?}")));
    }
}

fn durable_cluster(directory: &Path) -> Vec<Node> {
    let durable = |config: String| config.replacen("[chain]", "durability = \"disk\"\n[chain]", 1);
    let mut nodes = vec![start(directory, "n1.toml", &durable(form(directory)))];
    for name in ["n2", "n3"] {
        let config = durable(join(directory, name, &nodes[0].listen));
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    nodes[0].map_with(Epoch(0), |map| map.shards.iter().all(|shard| shard.replicas.len() == 3));
    wait_for_replicas(&nodes[0]);
    nodes
}

fn inspect(keys: &mut Keys, node: &Node) {
    for command in ["status", "config show", "upgrade status", "slots", "store stat", "store hash"]
    {
        keys.until_complete(node, command, "");
    }
    for command in ["nat subscribers", "nat mappings", "shards"] {
        keys.until_complete(node, command, "");
    }
    keys.until_complete(node, "store scan", "--shard 1");
    keys.until_complete(node, "store get", FLOW);
    keys.until_complete(node, "nat pools", "--interval 0");
    keys.until_complete(node, "explain", FLOW);
    keys.until_complete(node, "end --dry-run", "--host 10.0.0.2");
}

fn change(keys: &mut Keys, node: &Node, directory: &Path) {
    let file = directory.join("settings.toml");
    edit(node, &file, "allow out any", "allow out udp");
    let file = file.display().to_string();
    keys.until_complete(node, "config diff", &file);
    keys.until_complete(node, "config apply --dry-run", &file);
    keys.once(node, "config apply", &format!("{file} --note why"));
    keys.once(node, "config undo", "");
    keys.until_complete(node, "config history", "");
    keys.until_complete(node, "upgrade confirm", "");
    keys.until_complete(node, "reload", "");
    keys.once(node, "end", FLOW);
    keys.until_complete(node, "backup", &directory.join("flows.backup").display().to_string());
    keys.once(node, "slots move", "--from 1 --count 2 --to 2");
    keys.until_complete(node, "slots cancel", "");
    keys.until_complete(node, "capacity 1024", "");
    keys.until_complete(node, "replicas 3", "");
    keys.once(node, "shards 3", "");
}

#[test]
fn commands_print_all_json_keys_of_the_last_release() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let mut nodes = durable_cluster(directory);
    let mut sender = Sender::new(&nodes[0]);
    let external = (1..=20).map(|number| sender.external_of(host(number))).last().unwrap();
    sender.be_refused(Endpoint::v4([192, 0, 2, 9], 9), external);
    let mut keys = Keys::default();
    inspect(&mut keys, &nodes[0]);
    change(&mut keys, &nodes[0], directory);
    nodes[2].end_by(Signal::KILL);
    keys.until_complete(&nodes[0], "status --all", "");
    drop(nodes);
    let place = directory.display();
    keys.alone("backup --show", &format!("{place}/flows.backup --json"));
    keys.alone("store verify", &format!("{place} --json"));
    keys.alone("demo", "--flows 100 --packets 3000 --moves 1 --json -");
    if let Some(file) = std::env::var_os("NEARSTATE_RECORD") {
        std::fs::write(file, keys.0.iter().fold(String::new(), |all, key| all + key + "\n"))
            .unwrap();
    }
    let missing = keys.missing("");
    assert!(missing.is_empty(), "these keys are no longer printed:\n{}", missing.join("\n"));
}
