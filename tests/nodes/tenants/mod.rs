//! Tenants on running nodes: their packets, their changes, their quotas and their usage.

pub(crate) mod edge;
mod functions;
mod health;
mod lab;
mod nat_records;
pub(crate) mod rig;
mod undo;

use crate::backup::restore;
use crate::process::{Node, command, own_address, ready};
use nearstate_nf_node::DropReason;
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::Endpoint;
use nearstate_test_rig::wait::WAIT;
use rig::{HOST, PACKET_BYTES, SERVER, Wire, apply, cluster, config, tenant, try_apply};
use rustix::process::Signal;
use serde_json::Value;

/// Waits until a command prints what the test expects.
fn until(node: &Node, words: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    WAIT.until_ok(|| {
        let output = node.run(&format!("{words} --json"));
        let said = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if is_wanted(&said) { Ok(said) } else { Err(format!("{words}: {said:#} {output:?}")) }
    })
}

/// Waits for the usage of a tenant with one flow, and so many packets in each direction.
fn usage(node: &Node, name: &str, packets: u64) -> Value {
    until(node, &format!("usage --from 2020-01-01 --tenant {name}"), |said| {
        let keys = ["packets_out", "bytes_out", "packets_in", "bytes_in", "flows"];
        let counts = keys.map(|key| said["lines"][0][key].as_u64().unwrap_or(0));
        let expected = [packets, packets * PACKET_BYTES, packets, packets * PACKET_BYTES, 1];
        assert!(counts.iter().zip(expected).all(|(count, most)| *count <= most), "{said:#}");
        counts == expected
    })
}

#[test]
fn tenants_with_equal_addresses_get_only_their_own_packets() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 3, "");
    let own_outside = "[router.outside]\nvlan = 30\naddresses = [\"192.0.2.2/24\"]\n\
        neighbours = [\"192.0.2.1 at 02:00:00:00:03:01\"]\n[chain]\n";
    assert!(apply(&nodes[0], &tenant(1)).contains("keep their state only in memory"));
    apply(&nodes[1], &tenant(2));
    apply(&nodes[2], &tenant(3).replace("[chain]\n", own_outside));
    let mut wires: Vec<_> = nodes.iter().map(Wire::new).collect();
    let first = [0, 1, 2].map(|vlan| wires[0].exchange(vlan));
    assert_eq!([first[1], first[2]].map(|it| it.ipv4().unwrap().octets()[3]), [1, 2]);
    for round in 0..12 {
        assert_eq!([0, 1, 2].map(|vlan| wires[round % 3].exchange(vlan)), first);
    }
    for (name, vlan) in [("default", 0), ("t1", 1), ("t2", 2)] {
        assert_eq!(usage(&nodes[vlan], name, 13)["gaps"], serde_json::json!([]));
    }
    let out = wires[0].deliver(Inside, 3, HOST, SERVER);
    assert_eq!((out.side, out.vlan), (Outside, 30));
    assert_eq!(wires[1].deliver(Outside, 30, SERVER, out.tuple.source).vlan, 3);
    let (_, said) = nodes[0].json("neighbours --tenant t3");
    let macs: Vec<_> =
        said["neighbours"].as_array().unwrap().iter().map(|it| &it["neighbour"]["mac"]).collect();
    assert_eq!(macs, ["02:00:00:00:01:05", "02:00:00:00:03:01"], "{said:#}");
    assert_eq!(nodes[0].json("routes --tenant t1").1["routes"].as_array().unwrap().len(), 1);
    // The outside of one tenant leads to no other, and an unknown VLAN to none.
    assert!(wires[1].pass(Outside, 30, SERVER, first[1]).is_err());
    assert!(wires[1].pass(Outside, 0, SERVER, out.tuple.source).is_err());
    assert_eq!(wires[1].pass(Inside, 4, HOST, SERVER), Err(DropReason::OtherVlan));
    // Between two tenants both firewalls decide, as if the packet went through the outside.
    assert!(wires[2].pass(Inside, 1, HOST, first[2]).is_err());
    let between = wires[0].deliver(Inside, 2, HOST, first[1]);
    assert_eq!(
        (between.vlan, between.tuple.source, between.tuple.destination),
        (1, first[2], HOST)
    );
    nodes[0].replicas_agree(3);
}

#[test]
fn a_tenant_changes_and_goes_while_the_others_go_on() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 2, "");
    let (node, mut wire) = (&nodes[0], Wire::new(&nodes[1]));
    (1..=2).for_each(|number| drop(apply(node, &tenant(number))));
    let first = [1, 2].map(|vlan| wire.exchange(vlan));
    let other_port = Endpoint { port: 4001, ..HOST };

    let strict = format!("{}[chain.firewall]\nrules = [\"deny out udp\"]", tenant(1));
    assert!(apply(node, &strict).contains("firewall rules: 1 new"));
    assert!(apply(node, &strict).contains("is unchanged, at version 2"));
    assert_eq!(wire.pass(Inside, 1, other_port, SERVER), Err(DropReason::RuleDenied));
    wire.deliver(Inside, 2, other_port, SERVER);
    assert_eq!([1, 2].map(|vlan| wire.exchange(vlan)), first);
    let earlier = node.run("tenant show t1 --version 1").stdout;
    assert_eq!(String::from_utf8(earlier).unwrap(), tenant(1));

    // The mappings of a closing address go on, and one without mappings goes.
    apply(node, &tenant(1).replace("113.1\"", "113.11\""));
    apply(node, &tenant(1).replace("113.1\"", "113.12\""));
    assert_eq!(wire.exchange(1), first[0]);
    until(node, "nat pools --interval 0 --tenant t1", |said| {
        let closing =
            serde_json::json!([{ "address": "203.0.113.1", "mappings": 1, "counted": true }]);
        said["closing"] == closing
    });
    until(node, "tenant show t1", |said| {
        said["closing_addresses"] == serde_json::json!(["203.0.113.1"])
    });
    let new = wire.deliver(Inside, 1, Endpoint::v4([10, 0, 0, 6], 1), SERVER).tuple.source;
    assert_eq!(new.ipv4(), Some([203, 0, 113, 12].into()));
    let taken =
        "[chain]\nfunctions = ['firewall', 'nat']\n[chain.nat]\naddresses = ['203.0.113.0/30']";
    std::fs::write(directory.path().join("taken"), taken).unwrap();
    let refused = node.run(&format!("config apply {}/taken", directory.path().display()));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("of the tenant t1"), "{refused:?}");

    assert!(node.run("tenant remove t1").status.success());
    assert_eq!(wire.pass(Inside, 1, HOST, SERVER), Err(DropReason::OtherVlan));
    apply(node, &tenant(1));
    assert!(wire.pass(Outside, 0, SERVER, first[0]).is_err(), "the new tenant has no old flow");
    assert_eq!(wire.exchange(2), first[1]);
    assert_eq!(nodes[0].replicas_agree(2), 2, "only the ports of t2 are left");
}

#[test]
fn quotas_stop_only_their_own_tenant() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 1, "");
    let quotas = ["entries = 64", "ports = 256", "new_flows_per_s = 1", "packets_per_s = 1", ""];
    let reasons = [DropReason::TableFull, DropReason::PortsExhausted];
    let mut wire = Wire::new(&nodes[0]);
    for (vlan, quota) in (1..).zip(quotas) {
        let quota = if vlan == 1 { quota.to_owned() } else { format!("entries = 2400\n{quota}") };
        apply(&nodes[0], &tenant(vlan).replace("entries = 800", &quota));
        wire.exchange(vlan);
        let mut outcomes = (1..150)
            .map(|port| wire.pass(Inside, vlan, Endpoint { port: 5000 + port, ..HOST }, SERVER));
        let expected = reasons.get(usize::from(vlan) - 1).unwrap_or(&DropReason::QuotaReached);
        assert_eq!(outcomes.find_map(Result::err), (vlan < 5).then_some(*expected), "{quota}");
    }
    let (_, said) = nodes[0].json("tenant show t1");
    assert!((10..=16).contains(&said["entries"].as_u64().unwrap()), "{said:#}");
    assert_eq!(said["drops"][DropReason::TableFull.name()], 1);
}

#[test]
fn default_tables_take_200_tenants_and_each_may_use_free_room() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path(), "n1", None, "")
        .replace("table-capacity = 8192", "")
        .replace("shards = 2", "shards = 3");
    assert!(!config.contains("table-capacity") && config.contains("shards = 3"), "{config}");
    let node = crate::process::start(directory.path(), "n1.toml", &config);
    let file = |number: u16| tenant(number).replace("entries = 800", "");
    let paths = (1..=200).map(|number| {
        let path = directory.path().join(format!("t{number}"));
        std::fs::write(&path, file(number)).unwrap();
        path.display().to_string()
    });
    let output = node.run(&format!("tenant apply {}", Vec::from_iter(paths).join(" ")));
    let said = String::from_utf8_lossy(&output.stdout).replace('\n', " ");
    assert!(output.status.success(), "{output:?}");
    // Nine tenths of three tables, less 200 times 500.
    assert!(said.contains("room: 76,946 entries") && said.contains("nearstate capacity"), "{said}");
    let quota = node.json("tenant show t200").1["quota"].take();
    assert_eq!([&quota["entries"], &quota["reserved_entries"]], [20_000, 500]);
    let mut wire = Wire::new(&node);
    for port in 1..=400 {
        wire.deliver(Inside, 200, Endpoint { port: 5000 + port, ..HOST }, SERVER);
    }
    assert!(node.json("tenant show t200").1["entries"].as_u64() >= Some(1200));
    let greedy = try_apply(&node, &tenant(201).replace("800", "1000000"));
    assert!(String::from_utf8_lossy(&greedy.stderr).contains("`nearstate capacity`"), "{greedy:?}");
}

#[test]
fn an_access_list_and_a_policer_come_before_the_chain_and_show_in_a_trace() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 1, "");
    let filters = "[access-list]\nrules = ['deny out udp to 9.9.9.9', 'deny in udp from 9.9.9.8']\n\
        [policer]\nbits-per-s = 8000\nburst-bytes = 1500\n[chain]\n";
    apply(&nodes[0], &tenant(1).replace("[chain]\n", filters));
    let mut wire = Wire::new(&nodes[0]);
    let (external, denied) = (wire.exchange(1), Endpoint::v4([9, 9, 9, 9], 53));
    assert_eq!(wire.pass(Inside, 1, HOST, denied), Err(DropReason::RuleDenied));
    let stranger = Endpoint::v4([9, 9, 9, 8], 53);
    assert_eq!(wire.pass(Outside, 0, stranger, external), Err(DropReason::RuleDenied));
    let refused = (0..10_000).find_map(|_| wire.pass(Inside, 1, HOST, SERVER).err());
    assert_eq!(refused, Some(DropReason::QuotaReached));
    let (_, said) = nodes[0].json("tenant show t1");
    assert_eq!([&said["drops"]["access-list"], &said["drops"]["policer"]], [2, 1], "{said:#}");
    for (side, from, to, wanted) in [
        ("inside", HOST, SERVER, "rewritten: source"),
        ("inside", HOST, denied, "list      rule number 1: deny out udp to 9.9.9.9"),
        ("outside", SERVER, external, "(connected) on the attachment inside"),
        ("outside", SERVER, Endpoint::v4([198, 19, 0, 1], 53), "leads to this one"),
    ] {
        let frame = nearstate_nf_node::packet::PacketBuilder::udp(from, to).build();
        let hex: String = frame.iter().map(|byte| format!("{byte:02x}")).collect();
        let output = nodes[0].run(&format!("trace --tenant t1 --side {side} --hex {hex}"));
        assert!(String::from_utf8_lossy(&output.stdout).contains(wanted), "{output:?}");
    }
}

#[test]
fn of_two_tenants_that_want_one_vlan_at_once_one_gets_it() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 2, "");
    for vlan in 1..=4 {
        let want = |at: usize| {
            let number = vlan + 10 * at as u16;
            let file =
                tenant(number).replace(&format!("vlan = {number}"), &format!("vlan = {vlan}"));
            try_apply(&nodes[at], &file).status.success()
        };
        let both = std::thread::scope(|scope| {
            [scope.spawn(|| want(0)), scope.spawn(|| want(1))].map(|it| it.join().unwrap())
        });
        assert!(both[0] != both[1]);
    }
}

#[test]
fn tenants_and_usage_survive_the_end_of_all_nodes_and_are_in_a_backup() {
    let (directory, address) = (tempfile::tempdir().unwrap(), own_address());
    let mut nodes: Vec<Node> = Vec::new();
    let mut configs = Vec::new();
    let spawn = |at: usize, text: &str| {
        command(directory.path(), &format!("n{at}.toml"), text).spawn().unwrap()
    };
    for at in 1..=3 {
        let text =
            config(directory.path(), &format!("n{at}"), nodes.first(), "durability = \"disk\"");
        configs.push(text.replace("127.0.0.1:0", &format!("{address}:0")));
        nodes.push(ready(directory.path(), &format!("n{at}.toml"), spawn(at, &configs[at - 1])));
    }
    nodes[0].replicas_agree(3);
    assert!(!apply(&nodes[0], &tenant(1)).contains("warning"));
    let mut external = None;
    for (round, signal) in (1..).zip([Signal::TERM, Signal::KILL]) {
        for node in &nodes {
            assert_eq!(
                Wire::new(node).exchange(1),
                *external.get_or_insert_with(|| Wire::new(node).exchange(1))
            );
        }
        // An orderly end loses nothing, even of the last moment.
        if signal == Signal::KILL {
            assert_eq!(usage(&nodes[0], "t1", 3 * round + 1)["gaps"], serde_json::json!([]));
        }
        nodes.iter().for_each(|node| node.signal(signal));
        nodes.iter_mut().for_each(|node| drop(node.child.wait()));
        let started: Vec<_> = (1..).zip(&configs).map(|(at, text)| (at, spawn(at, text))).collect();
        nodes = started
            .into_iter()
            .map(|(at, it)| ready(directory.path(), &format!("n{at}.toml"), it))
            .collect();
        until(&nodes[0], "tenant show t1", |said| {
            said["problems"] == serde_json::json!([]) && said["ports"] == 64
        });
    }
    until(&nodes[0], "usage --from 2020-01-01", |said| said["gaps"][2]["kind"] == "crash");
    let file = directory.path().join("backup");
    assert!(nodes[1].run(&format!("backup {}", file.display())).status.success());
    drop(nodes);

    let new = tempfile::tempdir().unwrap();
    let founder = restore(new.path(), &config(new.path(), "n1", None, ""), &file).spawn().unwrap();
    let node = ready(new.path(), "n1.toml", founder);
    assert_eq!(Some(Wire::new(&node).exchange(1)), external);
    usage(&node, "t1", 8);
}
