//! Sets, ended flows and counts of connections, for tenants with equal names and addresses.

use super::rig::{HOST, SERVER, Wire, apply, cluster, tenant};
use super::until;
use nearstate_nf_node::DropReason;
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::Endpoint;
use rustix::process::Signal;
use serde_json::json;

const BLOCKED: &str = "[chain.firewall]\nrules = ['deny out any from @blocked']\n\
                       [[chain.set]]\nname = 'blocked' # by a job\nelements = ['10.9.0.0/31']\n";

#[test]
fn a_ban_and_a_revoked_rule_end_only_the_flows_of_their_tenant() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 2, "");
    let node = &nodes[0];
    let mut wire = Wire::new(&nodes[1]);
    (1..=2).for_each(|number| drop(apply(node, &(tenant(number) + BLOCKED))));
    let externals = [0, 1, 2].map(|vlan| wire.exchange(vlan));
    let mut open = || externals.map(|to| wire.pass(Outside, 0, SERVER, to).is_ok());

    let ban = "sets add blocked 10.0.0.5 --tenant t1";
    assert!(node.output(&format!("{ban} --and-open-flows --dry-run")).contains("would end"));
    node.output(ban);
    assert_eq!(open(), [true; 3]);
    assert!(node.output(&format!("{ban} --and-open-flows")).contains("1 denied flow ended"));
    assert_eq!(open(), [true, false, true]);
    assert_eq!(node.output("sets show blocked --tenant t2"), "10.9.0.0/31\n");
    assert!(!node.run("sets show blocked").status.success());

    let file = directory.path().join("file");
    std::fs::write(&file, tenant(2) + &BLOCKED.replace(" from @blocked", "")).unwrap();
    node.output(&format!("tenant apply {} --and-open-flows", file.display()));
    assert_eq!(open(), [true, false, false]);

    std::fs::write(&file, "10.0.0.4/31\n").unwrap();
    node.output(&format!("sets load blocked {} --tenant t1", file.display()));
    node.output("sets remove blocked 10.0.0.5 10.9.0.1 --tenant t1");
    assert_eq!(node.output("sets show blocked --tenant t1"), "10.0.0.4\n10.9.0.0\n");
    assert!(node.output("tenant show t1 --file").contains("# by a job"));
    wire.deliver(Inside, 1, HOST, SERVER);
    let listed = Endpoint::v4([10, 0, 0, 4], 1);
    assert_eq!(wire.pass(Inside, 1, listed, SERVER), Err(DropReason::RuleDenied));
}

#[test]
fn pools_subscribers_and_explained_drops_are_those_of_their_tenant() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 2, "");
    let (node, mut wire) = (&nodes[0], Wire::new(&nodes[1]));
    (1..=2).for_each(|number| drop(apply(node, &(tenant(number) + BLOCKED))));
    for (vlan, name) in (0..).zip(["default", "t1", "t2"]) {
        for port in 0..=vlan {
            wire.deliver(Inside, vlan, Endpoint { port: 5000 + port, ..HOST }, SERVER);
        }
        let pool =
            node.json(&format!("nat pools --interval 0 --tenant {name}")).1["pools"][0].take();
        assert_eq!([&pool["pool"], &pool["blocks_held"], &pool["live"]["udp"]], [0, 1, vlan + 1]);
        let hosts = node.json(&format!("nat subscribers --tenant {name}")).1["subscribers"].take();
        assert!(hosts[0]["live"] == vlan + 1 && hosts[1].is_null(), "{hosts}");
        assert!(vlan == 0 || pool["addresses"] == json!([format!("203.0.113.{vlan}")]), "{pool}");
    }
    let blocked = Endpoint::v4([10, 9, 0, 1], 7);
    assert_eq!(wire.pass(Inside, 1, blocked, SERVER), Err(DropReason::RuleDenied));
    let drops = ["default", "t1", "t2"].map(|name| {
        let report = node.json(&format!("explain udp {blocked} {SERVER} --tenant {name}")).1;
        report["dropped"].as_array().map(Vec::len)
    });
    assert_eq!(drops, [Some(0), Some(1), Some(0)]);
    // The nodes' own routes do not have this address inside.
    let said = node.json(&format!("explain udp {blocked} {SERVER} --tenant t2")).1.to_string();
    assert!(said.contains("from the inside") && !said.contains("same-side"), "{said}");
    let hint = |words: &str| node.run(&format!("explain udp {SERVER} 203.0.113.2:9{words}")).stderr;
    assert!(String::from_utf8_lossy(&hint("")).contains("add `--tenant t2`"));
    assert!(hint(" --tenant t2").is_empty());
}

/// The file of a tenant with a service of two backends, of which the second has this weight.
fn balancer(number: u16, weight: u16) -> String {
    format!(
        "{}[chain]\nfunctions = ['load-balancer']\n[[chain.load_balancer.service]]\n\
         protocol = 'udp'\naddress = '203.0.113.{number}:80'\nmethod = 'least-connections'\n\
         backends = [{{ endpoint = '10.0.0.5:1' }},\n\
         {{ endpoint = '10.0.0.5:2', weight = {weight} }}]",
        tenant(number).split_once("[chain]").unwrap().0
    )
}

#[test]
fn least_connections_of_a_tenant_follows_its_own_counts_through_a_kill() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 3, "");
    let mut wires = Vec::from_iter(nodes.iter().map(Wire::new));
    let mut open = |node: usize, tenant: u8, port| {
        let service = Endpoint::v4([203, 0, 113, tenant], 80);
        wires[node].deliver(Outside, 0, Endpoint { port, ..SERVER }, service).tuple.destination.port
    };
    let until_counts = |name: &str, counts: [u32; 2]| {
        until(&nodes[1], &format!("backends --tenant {name}"), |said| {
            let found = [0, 1].map(|at| &said["services"][0]["backends"][at]["connections"]);
            said["no_answer"] == json!([]) && found == counts
        })
    };
    (1..=2).for_each(|number| drop(apply(&nodes[0], &balancer(number, 0))));
    (1000..1090).for_each(|port| assert_eq!(open(0, 1, port), 1));
    (1000..1005).for_each(|port| assert_eq!(open(0, 2, port), 1));
    until_counts("t1", [90, 0]);
    apply(&nodes[1], &balancer(1, 1));
    nodes[0].signal(Signal::KILL);
    until_counts("t1", [90, 0]);
    until_counts("t2", [5, 0]);
    // This node has seen none of these flows. Without their counts it would take turns.
    let mut counts = [90, 0];
    let mut run = 0;
    for port in 2000..2100 {
        let backend = open(2, 1, port);
        counts[usize::from(backend) - 1] += 1;
        run = if backend == 2 { run + 1 } else { 0 };
        until_counts("t1", counts);
        if run == 12 {
            return;
        }
    }
    panic!("the idle backend does not catch up: {counts:?}");
}
