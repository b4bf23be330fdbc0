//! Gives the NAT of a running cluster other addresses and port forwards, by the commands that
//! operators use. Open flows keep their external endpoints until they end.

use crate::process::{Node, TIMEOUT};
use crate::sender::Sender;
use crate::settings::{edit, host, three_nodes};
use nearstate_store::Endpoint;
use serde_json::Value;
use std::path::Path;
use std::time::Instant;

const OLD: &str = "198.19.0.0/28";
const NEW: &str = "203.0.113.8/30";

fn is_new(external: &Endpoint) -> bool {
    external.ipv4().is_some_and(|address| address.octets()[..3] == [203, 0, 113])
}

/// Waits until `nearstate nat pools` shows something.
fn wait_for_pools(node: &Node, is_so: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let (_, pools) = node.json("nat pools --interval 0");
        if is_so(&pools) {
            return pools;
        }
        assert!(Instant::now() < deadline, "{pools:#}");
    }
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
    // A shard names the closing addresses once it gives out ports by the new ones. An address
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
    let deadline = Instant::now() + TIMEOUT;
    for sender in &mut senders {
        while sender.external_of(host(99)) != taken {
            assert!(Instant::now() < deadline, "the forward is not in force");
        }
        assert_ne!(sender.external_of(host(later)), taken);
    }
}
