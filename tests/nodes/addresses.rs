//! Gives the NAT of a running cluster other addresses and port forwards, by the commands that
//! operators use. Open flows keep their external endpoints until they end.

use crate::backup::restore;
use crate::process::{Node, form, join, ready, start};
use crate::sender::Sender;
use crate::settings::{edit, host, three_nodes, wait_for_replicas};
use nearstate_nf_node::DropReason;
use nearstate_store::{Endpoint, Epoch};
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

const OLD: &str = "198.19.0.0/28";
const NEW: &str = "203.0.113.8/30";

fn is_new(external: &Endpoint) -> bool {
    external.ipv4().is_some_and(|address| address.octets()[..3] == [203, 0, 113])
}

/// Waits until `nearstate nat pools` shows something.
fn wait_for_pools(node: &Node, is_so: impl Fn(&Value) -> bool) -> Value {
    node.json_with("nat pools --interval 0", is_so)
}

fn is_empty(list: &Value) -> bool {
    list.as_array().is_some_and(Vec::is_empty)
}

fn apply(node: &Node, file: &Path) {
    let (is_done, applied) = node.json(&format!("config apply {}", file.display()));
    assert!(is_done && applied["nodes"] == 3, "{applied:#}");
}

#[test]
fn a_nat_gets_other_addresses_and_a_forward_while_flows_go_on() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let file = scratch.path().join("settings.toml");
    let nodes = three_nodes(directory);
    let mut senders: Vec<Sender> = nodes.iter().map(Sender::new).collect();
    let open = senders[0].external_of(host(1));
    assert!(!is_new(&open));

    edit(&nodes[0], &file, OLD, NEW);
    apply(&nodes[1], &file);
    // A shard counts on closing addresses once it gives out ports by the new ones. An address
    // without mappings is soon closed, so only that of the open flow surely remains.
    let address = open.ipv4().unwrap().to_string();
    wait_for_pools(&nodes[2], |pools| {
        let mut closing = pools["closing"].as_array().unwrap().iter();
        closing.any(|one| one["address"] == *address && one["mappings"] == 1)
    });
    let later = (2..=250).find(|number| is_new(&senders[1].external_of(host(*number)))).unwrap();
    for sender in &mut senders {
        assert_eq!(sender.external_of(host(1)), open, "an open flow goes on");
    }
    // Each search ends the mappings that are left, until the NAT has lost the addresses.
    wait_for_pools(&nodes[0], |pools| {
        for one in pools["closing"].as_array().unwrap() {
            if one["mappings"] != 0 {
                nodes[0].run(&format!("end --host {}", one["address"].as_str().unwrap()));
            }
        }
        is_empty(&pools["closing"])
    });
    assert!(is_new(&senders[2].external_of(host(1))));

    // A forward waits while a host uses its port.
    let taken = senders[0].external_of(host(later));
    let forward = format!(
        "[[chain.nat.static]]\nexternal = \"{taken}\"\ninside = \"{}\"\nprotocol = \"udp\"\n\
         [chain.firewall]",
        host(99)
    );
    edit(&nodes[0], &file, "[chain.firewall]", &forward);
    apply(&nodes[0], &file);
    let pools = wait_for_pools(&nodes[1], |pools| !is_empty(&pools["waiting_forwards"]));
    assert_eq!(pools["waiting_forwards"][0], taken.to_string());
    assert_eq!(senders[1].external_of(host(later)), taken);
    assert!(nodes[2].run(&format!("end udp {}", host(later))).status.success());
    wait_for_pools(&nodes[1], |pools| is_empty(&pools["waiting_forwards"]));
    for sender in &mut senders {
        WAIT.until("the forward is not in force", || sender.external_of(host(99)) == taken);
        assert_ne!(sender.external_of(host(later)), taken);
    }
}

/// Checks that the answers to these flows reach their hosts through a node.
fn check_answers(sender: &mut Sender, flows: &[(Endpoint, Endpoint)]) {
    for (inside, external) in flows {
        let reached = WAIT.until_ok(|| match sender.answer(*external) {
            Err(why @ DropReason::NoMapping) => panic!("{external}: {why:?}"),
            outcome => outcome.map_err(|why| format!("{external}: {why:?}")),
        });
        assert_eq!(reached, *inside);
    }
}

#[test]
fn all_addresses_but_one_are_removed_and_no_host_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("settings.toml");
    let nodes = three_nodes(scratch.path());
    let mut senders: Vec<Sender> = nodes.iter().map(Sender::new).collect();
    let mut open = |hosts: std::ops::Range<u8>| -> Vec<(Endpoint, Endpoint)> {
        hosts.map(|number| (host(number), senders[0].external_of(host(number)))).collect()
    };
    let mut flows = open(1..21);
    let kept = flows[0].1.ipv4().unwrap();

    edit(&nodes[0], &file, OLD, &kept.to_string());
    apply(&nodes[1], &file);
    flows.extend(open(21..41));
    // A slot that still gives out a closing address has 252 blocks there.
    wait_for_pools(&nodes[2], |pools| {
        is_empty(&pools["no_answer"]) && pools["pools"][0]["blocks"].as_u64() <= Some(1008)
    });
    let is_kept = |(_, external): &(Endpoint, Endpoint)| external.ipv4() == Some(kept);
    assert!(!flows.iter().all(is_kept), "some flows have closing addresses");
    let later = open(41..81);
    assert!(later.iter().all(is_kept), "{later:?}");
    flows.extend(later);
    senders.iter_mut().for_each(|sender| check_answers(sender, &flows));
    let externals: BTreeSet<_> = flows.iter().map(|(_, external)| external.to_string()).collect();
    assert_eq!(externals.len(), flows.len());
}

#[test]
fn addresses_are_added_more_often_than_there_are_rows() {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("settings.toml");
    // A spare table must not delay the change.
    let node = start(scratch.path(), "n1.toml", &format!("tables = 4\n{}", form(scratch.path())));
    let mut sender = Sender::new(&node);
    let mut flows = vec![(host(1), sender.external_of(host(1)))];
    let shown = node.printed("config show");
    let (_, document) = shown.split_once('\n').unwrap();
    for last in 1..=66 {
        let more = format!("{OLD}\", \"203.0.113.1-203.0.113.{last}");
        std::fs::write(&file, document.replace(OLD, &more)).unwrap();
        let output = node.run(&format!("config apply {}", file.display()));
        assert!(output.status.success(), "addition {last}: {output:?}");
    }
    wait_for_pools(&node, |pools| pools["pools"][0]["blocks"] == (16 + 66) * 1008);
    // New hosts prefer the first addresses, of which their slots have most blocks.
    edit(&node, &file, &format!("\"{OLD}\", "), "");
    assert!(node.run(&format!("config apply {}", file.display())).status.success());
    wait_for_pools(&node, |pools| pools["pools"][0]["blocks"] == 66 * 1008);
    flows.extend((2..40).map(|number| (host(number), sender.external_of(host(number)))));
    assert!(flows[1..].iter().all(|(_, external)| is_new(external)));
    check_answers(&mut sender, &flows);
}

#[test]
fn a_backup_brings_back_the_pools_of_changed_addresses() {
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [file, backup] = ["settings.toml", "backup"].map(|name| old.path().join(name));
    let node = start(old.path(), "n1.toml", &form(old.path()));
    let open = |node: &Node, hosts: std::ops::Range<u8>| -> Vec<(Endpoint, Endpoint)> {
        let mut sender = Sender::new(node);
        hosts.map(|number| (host(number), sender.external_of(host(number)))).collect()
    };
    edit(&node, &file, OLD, NEW);
    assert!(node.run(&format!("config apply {}", file.display())).status.success());
    let is_changed =
        |pools: &Value| is_empty(&pools["closing"]) && pools["pools"][0]["blocks"] == 4 * 1008;
    wait_for_pools(&node, is_changed);
    let mut flows = open(&node, 1..21);
    let before = wait_for_pools(&node, is_changed);
    assert!(node.run(&format!("backup {}", backup.display())).status.success());
    drop(node);

    let config = form(new.path()).replace("shards = 2", "shards = 3");
    let node = ready(new.path(), "n1.toml", restore(new.path(), &config, &backup).spawn().unwrap());
    let after = wait_for_pools(&node, |pools| is_empty(&pools["no_answer"]));
    for key in ["addresses", "blocks", "live"] {
        assert!(!before["pools"][0][key].is_null(), "{key}: {before:#}");
        assert_eq!(after["pools"][0][key], before["pools"][0][key], "{key}");
    }
    // An answer finds its flow only if the shards and the chain have the same table of ports.
    flows.extend(open(&node, 21..61));
    assert!(flows.iter().all(|(_, external)| is_new(external)), "{flows:?}");
    check_answers(&mut Sender::new(&node), &flows);
}

fn durable(config: &str) -> String {
    config.replacen("[chain]", "durability = \"disk\"\n[chain]", 1)
}

fn join_durably(directory: &Path, name: &str, first: &Node) -> Node {
    start(directory, &format!("{name}.toml"), &durable(&join(directory, name, &first.listen)))
}

/// Starts three durable nodes, and kills the third.
fn two_of_three(directory: &Path) -> [Node; 2] {
    let first = start(directory, "n1.toml", &durable(&form(directory)));
    let [second, mut third] = ["n2", "n3"].map(|name| join_durably(directory, name, &first));
    wait_for_replicas(&first);
    third.end_by(Signal::KILL);
    first.map_with(Epoch(0), |map| {
        map.shards.iter().all(|shard| shard.owner.is_some_and(|(owner, _)| owner != third.id))
    });
    [first, second]
}

#[test]
fn forwards_change_without_a_member_and_free_their_ports_with_it() {
    let scratch = tempfile::tempdir().unwrap();
    let [first, _second] = two_of_three(scratch.path());
    let blocks = |pools: &Value| pools["pools"][0]["blocks"].as_u64().unwrap();
    let change = |words: &str| {
        let said = first.printed(words);
        assert!(!said.contains("wait for n3"), "{said}");
        wait_for_pools(&first, |pools| is_empty(&pools["waiting_forwards"]));
        blocks(&first.json("nat pools --interval 0").1)
    };
    let all = blocks(&first.json("nat pools --interval 0").1);
    assert_eq!(change("forward add web external=198.19.0.1:8080 inside=10.0.0.5"), all - 1);
    // The member may be paused, and would then still translate the old port.
    assert_eq!(change("forward change web external=198.19.0.1:9090"), all - 2);
    assert_eq!(change("config undo"), all - 2);
    assert!(first.printed("forward list").contains("8080"));
    assert_eq!(change("forward remove web"), all - 2);
    let _third = join_durably(scratch.path(), "n3", &first);
    wait_for_pools(&first, |pools| blocks(pools) == all);
}

#[test]
fn a_change_of_addresses_names_the_member_that_it_waits_for() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let file = directory.join("settings.toml");
    let [first, _second] = two_of_three(directory);
    edit(&first, &file, OLD, NEW);
    let applied = first.printed(&format!("config apply {}", file.display()));
    assert!(applied.contains("external addresses waits for n3"), "{applied}");
    let pools = first.printed("nat pools --interval 0");
    for part in [
        "addresses: 203.0.113.8-203.0.113.11; closing: 198.19.0.0-198.19.0.15\n",
        "closing: 16 addresses; the shards have not counted",
        "external addresses waits for n3",
    ] {
        assert!(pools.contains(part), "{part:?} is not in {pools}");
    }

    let mut third = join_durably(directory, "n3", &first);
    wait_for_pools(&first, |pools| is_empty(&pools["closing"]));
    // The ports that have passed to other slots are a last version of the pools.
    // It may follow the one that closes the addresses.
    let version = || first.json("config show").1["version"].clone();
    let has_pools = |node: &Value| node["counters"]["pools_version"] == version();
    first.json_with("status", |status| status["nodes"].as_array().unwrap().iter().all(has_pools));
    third.end_by(Signal::KILL);
    assert!(!first.printed("nat pools --interval 0").contains("waits"), "the change is complete");
    edit(&first, &file, NEW, "203.0.113.8/29");
    assert!(first.printed(&format!("config apply {}", file.display())).contains("waits for n3"));
    let history = first.printed("config history");
    let added = "    + chain.nat.addresses: 203.0.113.12-203.0.113.15\n";
    assert!(
        history.ends_with(added) && !history.contains("- chain.nat.addresses: 203"),
        "{history}"
    );
}
