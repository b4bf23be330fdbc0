//! Commands outlast the death of an owner.

use crate::api::eventually;
use crate::process::{Node, own_address};
use crate::tenants::edge::EDGE;
use crate::tenants::rig::{Wire, apply, cluster, tenant};
use nearstate_store::Epoch;
use rustix::process::Signal;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

pub(super) const SERVICE: &str = "[chain]\nfunctions = ['firewall', 'nat', 'load-balancer']\n\
    nat.addresses = ['198.19.0.0/28']\n[[chain.load_balancer.service]]\nprotocol = 'udp'\n\
    address = '198.19.9.9:53'\nbackends = [{ endpoint = '10.0.0.9:53' }]\n";

/// Starts all commands at once. Each must succeed without a gap in its report.
fn all_succeed(node: &Node, commands: &[&str]) {
    let spawn = |words| node.command(words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let running = Vec::from_iter(commands.iter().map(|words| spawn(words).unwrap()));
    for (words, running) in commands.iter().zip(running) {
        let output = running.wait_with_output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success() && !said.contains("no owner answers"), "{words}: {said}");
    }
}

#[test]
fn lists_and_changes_wait_for_the_next_owner() {
    for shard in [0, 1] {
        let directory = tempfile::tempdir().unwrap();
        let mut nodes = cluster(directory.path(), 3, "");
        let file = directory.path().join("file");
        std::fs::write(&file, SERVICE).unwrap();
        all_succeed(&nodes[0], &[&format!("config apply {}", file.display())]);
        apply(&nodes[0], &tenant(1));
        apply(&nodes[0], &tenant(3));
        all_succeed(&nodes[0], &["token create old"]);
        Wire::new(&nodes[0]).exchange(0);
        std::fs::write(&file, tenant(2)).unwrap();

        let map = nodes[0].map_with(Epoch(0), |map| map.shards[shard].owner.is_some());
        nodes.retain(|node| Some(node.id) != map.shards[shard].owner.map(|(id, _)| id));
        let commands = [
            "nat mappings",
            "nat subscribers",
            "nat pools",
            "backends",
            "tenant list",
            "watch flows --once",
            &format!("tenant apply {} --after 0", file.display()),
            "tenant remove t3",
            "token create new",
            "token revoke old",
            "slots move --from 1 --count 1 --to 2",
        ];
        all_succeed(&nodes[0], &commands);
    }
}

#[test]
fn a_file_without_a_version_is_applied_once_beside_a_frozen_owner() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = cluster(directory.path(), 3, "");
    let file = directory.path().join("file");
    std::fs::write(&file, SERVICE).unwrap();
    let map = nodes[0].map_with(Epoch(0), |map| map.shards[0].owner.is_some());
    nodes.sort_by_key(|node| Some(node.id) == map.shards[0].owner.map(|(id, _)| id));
    nodes[2].signal(Signal::STOP);
    let apply = format!("config apply {}", file.display());
    all_succeed(&nodes[0], &[&apply, "token create new", "slots move --from 1 --count 1 --to 2"]);
    assert_eq!(nodes[0].json("config history").1["versions"].as_array().unwrap().len(), 2);
}

/// Copies bytes until `passes` refuses some, or a side ends. Then it ends both directions.
fn relay(mut from: &TcpStream, mut to: &TcpStream, passes: impl Fn(&[u8]) -> bool) {
    let mut buffer = [0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if !passes(&buffer[..length]) || to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    drop(from.shutdown(Shutdown::Both));
    drop(to.shutdown(Shutdown::Both));
}

/// Runs a command through a node that seems to die: it carries out the order with this key, but the
/// connection breaks in place of the answer.
fn with_lost_answer(node: &Node, words: &str, key: &str) -> Output {
    let listener = TcpListener::bind((own_address(), 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let [has_order, has_lost, has_ended] = &[false; 3].map(AtomicBool::new);
    let listen = &node.listen;
    let serve = &|client: TcpStream| {
        let server = TcpStream::connect(listen).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                relay(&client, &server, |bytes| {
                    let is_order = String::from_utf8_lossy(bytes).contains(key);
                    has_order.fetch_or(is_order, Ordering::SeqCst);
                    true
                });
            });
            relay(&server, &client, |_| {
                !has_order.load(Ordering::SeqCst) || has_lost.swap(true, Ordering::SeqCst)
            });
        });
    };
    let output = thread::scope(|scope| {
        scope.spawn(move || {
            for client in listener.incoming().take_while(|_| !has_ended.load(Ordering::SeqCst)) {
                scope.spawn(move || serve(client.unwrap()));
            }
        });
        let output = node.run(&format!("{words} --node {address}"));
        has_ended.store(true, Ordering::SeqCst);
        drop(TcpStream::connect(address));
        output
    });
    assert!(has_lost.load(Ordering::SeqCst), "{words} has sent no {key}: {output:?}");
    output
}

#[test]
fn an_order_with_a_lost_answer_takes_effect_once_and_succeeds() {
    let directory = tempfile::tempdir().unwrap();
    let node = &cluster(directory.path(), 1, "")[0];
    let write = |name: &str, text: &str| {
        let file = directory.path().join(name);
        std::fs::write(&file, text).unwrap();
        file.display().to_string()
    };
    let succeeds = |words: &str, key| {
        let output = with_lost_answer(node, words, key);
        assert!(output.status.success(), "{words}: {output:?}");
    };
    let apply_first = format!("tenant apply {} --after 0", write("t1", &tenant(1)));
    succeeds(&apply_first, "apply-tenant");
    assert_eq!(node.json("tenant history t1").1["versions"].as_array().unwrap().len(), 1);
    succeeds("token create own", "change-records");
    succeeds("token create bound --tenant t1", "change-records");
    assert_eq!(node.json("token list").1["tokens"].as_array().unwrap().len(), 2);
    succeeds("token revoke own", "change-records");
    succeeds("token revoke t1/bound", "change-records");
    assert_eq!(node.json("token list").1["tokens"].as_array().unwrap().len(), 0);
    let chain = "[chain]\nfunctions = ['feedback', 'meter', 'firewall', 'nat']\n\
        nat.addresses = ['198.19.0.0/28']\n";
    all_succeed(node, &[&format!("config apply {}", write("chain", chain))]);
    Wire::new(node).exchange(0);
    eventually(|| (!node.run("meter").stdout.starts_with(b"no counts")).then_some(()));
    succeeds("meter --reset", "change-records");
    // A claim that stayed would refuse this one.
    all_succeed(node, &["meter --reset"]);
    succeeds("decisions add 192.0.2.7 --block", "add-decision");
    succeeds("decisions remove 192.0.2.7", "remove-decisions");

    // Orders that are wrong in any case stay refused.
    for (words, key) in [
        (&*apply_first, "apply-tenant"),
        ("tenant remove t9", "remove-tenant"),
        ("decisions remove 192.0.2.7", "remove-decisions"),
    ] {
        assert_eq!(with_lost_answer(node, words, key).status.code(), Some(1), "{words}");
    }
    succeeds("tenant remove t1", "remove-tenant");
    succeeds(&format!("edge apply {} --after 0", write("edge", EDGE)), "apply-edge");
    succeeds("edge remove", "remove-edge");
}
