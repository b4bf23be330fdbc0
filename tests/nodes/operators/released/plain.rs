//! Checks the JSON of the commands for a cluster with a firewall and a NAT.

use super::keys::Keys;
use crate::process::{Node, form, join, start};
use crate::sender::Sender;
use crate::settings::{edit, host, wait_for_replicas};
use nearstate_store::{Endpoint, Epoch};
use rustix::process::Signal;
use std::path::Path;

const FLOW: &str = "udp 10.0.0.1:4000 192.0.2.1:443";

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
fn commands_print_all_json_keys_of_each_release() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let mut nodes = durable_cluster(directory);
    let mut sender = Sender::new(&nodes[0]);
    let external = (1..=20).map(|number| sender.external_of(host(number))).last().unwrap();
    sender.be_refused(Endpoint::v4([192, 0, 2, 9], 9), external);
    let mut keys = Keys::of("json-keys.txt");
    inspect(&mut keys, &nodes[0]);
    change(&mut keys, &nodes[0], directory);
    nodes[2].end_by(Signal::KILL);
    keys.until_complete(&nodes[0], "status --all", "");
    drop(nodes);
    let place = directory.display();
    keys.alone("backup --show", &format!("{place}/flows.backup --json"));
    keys.alone("store verify", &format!("{place} --json"));
    keys.alone("demo", "--flows 100 --packets 3000 --moves 1 --json -");
    keys.conclude();
}
