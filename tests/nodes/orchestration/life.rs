//! Nodes and orchestrators that start, die and return.

use super::site::{NAT, Site, until};
use nearstate_store::{ClusterKey, Endpoint, NodeId};
use rustix::process::Signal;

const ALL: [&str; 3] = ["a", "b", "c"];
const CLIENT: Endpoint = Endpoint::v4([10, 0, 0, 7], 4000);

#[test]
fn nodes_outlive_their_orchestrator_and_two_others_replace_a_dead_one_once() {
    let site = Site::new("", "domain = 'rack-1'", NAT);
    let first = site.orchestrate();
    site.has_nodes(&ALL);
    until("the domain of a", || {
        let a = site.status()?.members.into_iter().find(|it| it.member.name == "a")?;
        (a.domain? == "rack-1").then_some(())
    });
    let external = site.sender("a").external_of(CLIENT);
    let pids = ALL.map(|name| site.pid(name));
    assert_eq!(first.end(), Some(0));

    let others = [site.orchestrate(), site.orchestrate()];
    for other in &others {
        other.says("adopts b");
        other.says("b is ready");
    }
    site.signal("b", Signal::KILL);
    until("another process", || site.pid("b").filter(|pid| Some(*pid) != pids[1]));
    let members = site.has_nodes(&ALL).map.members;
    assert_eq!(members.last().unwrap().id, NodeId(4), "only one node has joined");
    assert_eq!(site.sender("b").external_of(CLIENT), external);
    assert_eq!([site.pid("a"), site.pid("c")], [pids[0], pids[2]]);
    assert!(others.iter().any(|other| other.log().contains("b has died")));

    drop(others);
    let stopped = site.stop();
    let said = String::from_utf8(stopped.stdout).unwrap();
    assert_eq!(said, "a has stopped\nb has stopped\nc has stopped\n");
    assert!(stopped.status.success() && site.status().is_none());
}

#[test]
#[ignore = "long: .ci/long containers"]
fn a_node_that_hangs_is_killed_once_the_cluster_has_given_it_up() {
    let site = Site::new("", "", NAT);
    let orchestrator = site.orchestrate();
    site.has_nodes(&ALL);
    orchestrator.says("c is ready");
    site.signal("c", Signal::STOP);
    orchestrator.says("stops c: the cluster has given it up");
    site.has_nodes(&ALL);
}

#[test]
#[ignore = "long: .ci/long containers"]
fn a_durable_node_that_hangs_is_killed_and_returns_with_its_files() {
    let site = Site::new("", "", &format!("durability = 'disk'{NAT}"));
    let orchestrator = site.orchestrate();
    site.has_nodes(&ALL);
    orchestrator.says("c is ready");
    site.signal("c", Signal::STOP);
    orchestrator.says("stops c: it does not answer the cluster");
    assert_eq!(site.has_nodes(&ALL).map.members.len(), 3, "no new member has joined");
}

#[test]
#[ignore = "long: .ci/long containers"]
fn a_durable_cluster_returns_with_its_flows_after_all_processes_were_killed() {
    let site = Site::new("", "", &format!("durability = 'disk'{NAT}"));
    let first = site.orchestrate();
    let before = site.has_nodes(&ALL).map;
    let external = site.sender("a").external_of(CLIENT);
    drop(first);
    ALL.iter().for_each(|name| site.signal(name, Signal::KILL));

    let _second = site.orchestrate();
    assert_eq!(site.has_nodes(&ALL).map.lineage, before.lineage);
    let mut sender = site.sender("c");
    assert_eq!(until("an answer", || sender.answer(external).ok()), CLIENT);
}

#[test]
#[ignore = "long: .ci/long containers"]
fn an_orchestrator_with_the_wrong_key_says_so_and_ends_no_node() {
    let site = Site::new("size.min = 1", "", NAT);
    let first = site.orchestrate();
    site.has_nodes(&["a"]);
    drop(first);
    let pid = site.pid("a");

    ClusterKey::create(&site.path("other.key")).unwrap();
    site.edit("other.toml", "cluster.key", "other.key");
    let line = site.orchestrate_by("other.toml").says("no member answers");
    assert!(line.contains("key"), "{line}");
    site.has_nodes(&["a"]);
    assert_eq!(ALL.map(|name| site.pid(name)), [pid, None, None]);
}

#[test]
fn a_node_that_does_not_start_is_reported_and_moves_to_another_host() {
    let command = "command = ['sh', '-c', 'echo error: no such interface; exit 1']";
    let site = Site::new("size.min = 1", command, NAT);
    let orchestrator = site.orchestrate();
    orchestrator.says("a did not start (exit code 1): error: no such interface");
    orchestrator.says("adds b: it replaces a");
    site.has_nodes(&["b"]);
}

#[test]
#[ignore = "long: .ci/long containers"]
fn no_cluster_is_formed_while_a_docker_engine_does_not_answer() {
    let empty = tempfile::tempdir().unwrap();
    let engine = format!("unix://{}/docker.sock", empty.path().display());
    let site = Site::new("size.min = 1\ndocker.image = 'x'", &format!("engine = '{engine}'"), NAT);
    let orchestrator = site.orchestrate();
    orchestrator.says(&format!("host a: the Docker Engine at {engine} does not answer"));
    orchestrator.says("forms no cluster, because one may run on host a");
    assert_eq!(site.pid("b"), None);
    let stopped = site.stop();
    assert!(String::from_utf8_lossy(&stopped.stderr).contains("nodes may still run on host a"));
    assert_eq!(stopped.status.code(), Some(1));
}
