//! Undo and timed rollback of a tenant's changes.

use super::rig::{HOST, SERVER, Wire, apply, cluster, tenant};
use super::until;
use crate::process::Node;
use nearstate_nf_node::DropReason;
use nearstate_placement::Side::Inside;
use nearstate_store::Endpoint;
use rustix::process::Signal;

/// The file of a tenant that denies one port, and the hosts of a set.
fn denying(port: u16) -> String {
    format!(
        "{}[chain.firewall]\nrules = ['deny out udp port {port}', 'deny out any from @blocked']\n\
         [[chain.set]]\nname = 'blocked'\nelements = ['10.9.0.1']\n",
        tenant(1)
    )
}

fn said(node: &Node, words: &str, succeeds: bool) -> String {
    let output = node.run(words);
    assert_eq!(output.status.success(), succeeds, "{words}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn apply_within(node: &Node, text: &str, time: &str, succeeds: bool) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    said(node, &format!("tenant apply {} --confirm-within {time}", file.path().display()), succeeds)
}

#[test]
fn each_undo_goes_one_change_further_back() {
    let directory = tempfile::tempdir().unwrap();
    let node = &cluster(directory.path(), 1, "")[0];
    let file = || said(node, "tenant show t1 --file", true);
    assert!(apply_within(node, &denying(1), "1h", false).contains("no version to return to"));
    (1..=3).for_each(|port| drop(apply(node, &denying(port))));
    assert!(said(node, "tenant undo t1 --dry-run", true).contains("can return to version 2"));
    for port in [2, 1] {
        said(node, "tenant undo t1", true);
        assert_eq!(file(), denying(port));
    }
    assert!(said(node, "tenant undo t1", false).contains("no earlier version"));

    assert!(apply_within(node, &denying(4), "1h", true).contains("tenant confirm t1"));
    assert!(apply_within(node, &denying(5), "1h", false).contains("is not confirmed"));
    assert!(apply_within(node, &denying(4), "2m", true).contains("no new deadline"));
    assert!(said(node, "tenant list", true).contains("is not confirmed"));
    assert!(said(node, "tenant confirm t1", true).contains("keeps version 6"));
    assert!(said(node, "tenant confirm t1", false).contains("no change of t1 waits"));
    apply_within(node, &denying(5), "1h", true);
    said(node, "tenant undo t1", true);
    assert_eq!(file(), denying(4));
    apply_within(node, &denying(6), "1h", true);
    assert!(apply(node, &denying(7)).contains("will not return"));
    assert!(node.json("tenant show t1").1["rollback_at_ms"].is_null());
}

#[test]
fn a_rollback_waits_for_its_vlan_and_restores_the_reservation() {
    let directory = tempfile::tempdir().unwrap();
    let node = &cluster(directory.path(), 1, "")[0];
    let on = |vlan: u16, name: &str, more: &str| {
        format!(
            "name = '{name}'\naddresses = ['203.0.113.{}']\n{more}\n[router.inside]\n\
             vlan = {vlan}\naddresses = ['10.0.0.1/24']\n\
             [chain]\nfunctions = ['firewall']\n",
            name.as_bytes()[0]
        )
    };
    let reserved = || node.json("tenant show a").1["quota"]["reserved_entries"].clone();
    apply(node, &on(100, "a", ""));
    apply_within(node, &on(101, "a", "quota.entries = 600"), "1h", true);
    assert_eq!(reserved(), 600);
    apply(node, &on(100, "b", ""));
    assert!(said(node, "tenant undo a", false).contains("100"));
    assert!(node.json("tenant show a").1["rollback_at_ms"].is_u64());
    said(node, "tenant remove b", true);
    said(node, "tenant undo a", true);
    assert_eq!(reserved(), 500);
}

#[test]
fn an_unconfirmed_change_of_a_tenant_is_taken_back_after_a_kill() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 3, "");
    let mut wire = Wire::new(&nodes[2]);
    apply(&nodes[0], &denying(1));
    apply_within(&nodes[0], &denying(SERVER.port), "8", true);
    said(&nodes[0], "sets add blocked 10.0.0.6 --tenant t1", true);
    nodes[0].signal(Signal::KILL);
    let history = until(&nodes[1], "tenant history t1", |said| {
        said["versions"].as_array().is_some_and(|all| all.iter().any(|it| it["restores"] == 1))
    });
    assert_eq!(history["versions"].as_array().unwrap().len(), 4, "{history:#}");
    until(&nodes[2], "tenant show t1", |said| said["problems"] == serde_json::json!([]));
    wire.deliver(Inside, 1, HOST, SERVER);
    let banned = Endpoint::v4([10, 0, 0, 6], 1);
    assert_eq!(wire.pass(Inside, 1, banned, SERVER), Err(DropReason::RuleDenied), "the ban stays");
    assert!(said(&nodes[1], "tenant confirm t1", false).contains("no change of t1 waits"));
}
