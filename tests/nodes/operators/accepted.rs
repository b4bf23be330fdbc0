//! What a cluster has accepted, its nodes serve, also after a restart. Settings that they cannot
//! use keep no node from starting.

use crate::backup::restore;
use crate::process::{Node, form, join, ready, start};
use crate::sender::Sender;
use nearstate_nf_node::DropReason;
use nearstate_placement::Side;
use nearstate_placement::messages::backup_file::{BackupReader, BackupWriter};
use nearstate_store::Endpoint;
use nearstate_store::splitmix::mix;
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::fs::File;
use std::path::Path;

const HEAD: &str = "[chain]\nfunctions = ['firewall', 'nat', 'load-balancer']\n\
                    firewall.rules = ['allow out any', 'allow in any']\n";
const CHANGES: u64 = 16;
const HOST: Endpoint = Endpoint::v4([10, 0, 0, 1], 4000);

/// A forward or a service. They overlap often, and many lie in the NAT's addresses.
#[derive(Clone, Copy, Debug)]
struct Item {
    is_service: bool,
    external: Endpoint,
    inside: Endpoint,
}

fn draw(seed: u64) -> Vec<Item> {
    let item = |at: u64| {
        let [kind, address, port, inside, ..] = mix(seed << 8 | at).to_le_bytes();
        Item {
            is_service: kind % 3 == 0,
            external: Endpoint::v4([198, 19, address % 2, 1], 8000 + u16::from(port % 3)),
            inside: Endpoint::v4([10, 0, 0, 5], 80 + u16::from(inside % 3)),
        }
    };
    (0..1 + mix(seed) % 4).map(item).collect()
}

fn document(items: &[Item]) -> String {
    let (mut forwards, mut services) = (String::new(), String::new());
    for Item { is_service, external, inside } in items {
        let backends = format!("backends = [{{ endpoint = '{inside}' }}]");
        match is_service {
            true => {
                services += &format!("{{ protocol = 'udp', address = '{external}', {backends} }},")
            }
            false => {
                forwards += &format!(
                    "{{ protocol = 'udp', external = '{external}', inside = '{inside}' }},"
                )
            }
        }
    }
    format!(
        "{HEAD}nat = {{ addresses = ['198.19.0.0/30'], static = [{forwards}] }}\n\
         load_balancer = {{ table_size = 1009, service = [{services}] }}\n"
    )
}

fn durable(config: &str) -> String {
    format!("{}durability = 'disk'\n{}", config.split_once("[chain]").unwrap().0, document(&[]))
}

fn apply(node: &Node, directory: &Path, document: &str) -> bool {
    let file = directory.join("new.toml");
    std::fs::write(&file, document).unwrap();
    node.run(&format!("config apply {}", file.display())).status.success()
}

/// Waits until each item leads a new client to its inside endpoint, and brings the answer back.
fn until_served(node: &Node, items: &[Item], clients: &mut impl Iterator<Item = Endpoint>) {
    let mut sender = Sender::new(node);
    for item in items {
        let talk = || {
            let client = clients.next().unwrap();
            let inside = sender.pass(Side::Outside, client, item.external)?.destination;
            Ok::<_, DropReason>([inside, sender.pass(Side::Inside, inside, client)?.source])
        };
        WAIT.until_answer(talk, |ends| *ends == Ok([item.inside, item.external])).unwrap();
    }
}

#[test]
fn all_nodes_serve_each_accepted_change_and_restart_with_it() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let mut nodes = vec![start(directory, "n1.toml", &durable(&form(directory)))];
    for name in ["n2", "n3"] {
        let config = durable(&join(directory, name, &nodes[0].listen));
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    nodes[0].replicas_agree(3);
    // The ports repeat, so that a long wait does not fill the tables.
    let mut clients = (1..200).cycle().map(|port| Endpoint::v4([192, 0, 2, 1], port));
    let mut accepted = 0;
    for items in (0..CHANGES).map(draw) {
        if !apply(&nodes[0], directory, &document(&items)) {
            continue;
        }
        accepted += 1;
        nodes.iter().for_each(|node| until_served(node, &items, &mut clients));
        let mut last = nodes.pop().unwrap();
        last.end_by(Signal::KILL);
        let file = format!("{}.toml", last.name);
        let config = std::fs::read_to_string(directory.join(&file)).unwrap();
        nodes.push(start(directory, &file, &config));
        until_served(&nodes[2], &items, &mut clients);
    }
    assert!((CHANGES / 4..CHANGES).contains(&accepted), "{accepted} changes were accepted");
}

/// Writes a copy of a backup with a further version of the settings, which no node has checked.
fn with_version(backup: &Path, copy: &Path, document: String) {
    let mut old = BackupReader::open(File::open(backup).unwrap()).unwrap();
    let mut facts = old.facts().clone();
    let mut new = BackupWriter::begin(File::create(copy).unwrap()).unwrap();
    for (place, shard) in std::mem::take(&mut facts.shards).into_iter().enumerate() {
        new.add(shard, &old.state(place).unwrap()).unwrap();
    }
    let mut version = facts.settings.newest().unwrap().clone();
    (version.number, version.document) = (version.number + 1, document);
    facts.settings.versions.push(version);
    new.finish(facts).unwrap();
}

#[test]
fn a_node_with_unusable_settings_starts_says_so_and_takes_the_correction() {
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let node = start(old.path(), "n1.toml", &durable(&form(old.path())));
    let external = Sender::new(&node).external_of(HOST);
    let [backup, copy] = ["backup", "copy"].map(|name| old.path().join(name));
    assert!(node.run(&format!("backup {}", backup.display())).status.success());
    let service = Item { is_service: true, ..draw(0)[0] };
    with_version(&backup, &copy, document(&[service, service]));

    let (directory, config) = (new.path(), durable(&form(new.path())));
    let mut node = ready(directory, "n1.toml", restore(directory, &config, &copy).spawn().unwrap());
    node.end_by(Signal::KILL);
    let node = start(directory, "n1.toml", &config);
    let problems = || node.json("status --strict").1["problems"].to_string();
    WAIT.until_answer(problems, |said| said.contains("cannot use the newest settings"));
    assert_eq!(Sender::new(&node).send(HOST), Err(DropReason::OtherCluster));
    assert!(apply(&node, directory, &document(&[])));
    assert_eq!(Sender::new(&node).external_of(HOST), external);
    WAIT.until_answer(problems, |said| !said.contains("settings"));
}

#[test]
fn a_change_cannot_take_the_address_of_a_next_hop_or_of_the_router_inside() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = crate::tenants::rig::cluster(directory.path(), 1, "");
    let file = directory.path().join("file");
    for (old, new, refusal) in [
        ("198.19.9.9", "192.0.2.1", "192.0.2.1 is a next hop"),
        ("protocol", "source_nat = ['192.0.2.1']\nprotocol", "192.0.2.1 is a next hop"),
        ("198.19.9.9", "10.0.0.1", "address 10.0.0.1 inside"),
        ("198.19.0.0/28", "192.0.2.255", "is the broadcast address"),
        ("198.19.0.0/28", "255.255.255.255", "no host can have"),
        ("10.0.0.9", "224.0.0.1", "224.0.0.1"),
        ("10.0.0.9", "10.0.0.1", "is the router's own address"),
        ("10.0.0.9", "192.0.2.1", "is a next hop outside"),
        ("198.19.9.9", "192.0.2.2", ""),
    ] {
        std::fs::write(&file, super::new_owner::SERVICE.replace(old, new)).unwrap();
        let output = nodes[0].run(&format!("config apply {}", file.display()));
        assert_eq!(output.status.success(), refusal.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(refusal), "{output:?}");
    }
}
