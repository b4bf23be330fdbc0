//! The API while nodes die, and the node while its API fails.

use super::http::Client;
use super::{Served, cluster, eventually, output};
use crate::process::{Starting, command, form, own_address};
use crate::sender::Sender;
use nearstate_store::Endpoint;
use rustix::process::Signal;
use serde_json::json;
use std::net::TcpListener;

#[test]
fn a_failover_is_an_event_and_without_a_majority_reads_are_stale_and_writes_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let mut all: [Served; 3] = cluster(scratch.path());
    let owner = eventually(|| all[0].client.get("/v1/slots")["shards"][0]["owner"].as_u64());
    all.sort_by_key(|it| it.node.id.0 != owner);
    let [mut first, mut second, Served { node: _node, client }] = all;
    eventually(|| client.call("GET /v1/rules").header("nearstate-stale").is_none().then_some(()));
    let mut streams = [(); 2].map(|()| client.call("GET /v1/events"));
    first.node.end_by(Signal::KILL);
    assert_eq!(streams[0].event_with(&format!("from {}", first.node.name))["kind"], "failover");
    assert_eq!(streams[1].event_with(&format!("{} is ", first.node.name))["kind"], "member");
    assert!(client.get("/v1/timeline").to_string().contains("has taken over"));
    let forget = |name| client.call_until_available(&format!("DELETE /v1/members/{name}"));
    forget(&second.node.name).assert_problem(409, "answers");
    forget(&first.node.name).bytes(204);

    second.node.end_by(Signal::KILL);
    let is_stale = |it: &super::http::Response| it.header("nearstate-stale") == Some("no-majority");
    let rules = eventually(|| Some(client.call("GET /v1/rules")).filter(is_stale));
    assert_eq!(rules.json(200)["rules"][0]["rule"], "allow out any");
    assert_ne!(client.get("/v1/status")["shards_without_majority"], json!([]));
    client
        .send("POST /v1/rules", &json!({"rule": "deny in any"}))
        .assert_problem(503, "no majority");
    for line in ["DELETE /v1/tokens/admin", "POST /v1/backups", "POST /v1/settings/confirm"] {
        let refusal = client.call(line);
        assert_eq!(refusal.header("retry-after"), Some("1"));
        refusal.assert_problem(503, "nothing has changed");
    }
}

#[test]
fn a_node_forwards_while_the_port_of_its_api_is_taken_and_serves_once_it_is_free() {
    let scratch = tempfile::tempdir().unwrap();
    let (directory, address) = (scratch.path(), format!("{}:8443", own_address()));
    let config =
        |address| format!("{}[api]\nlisten = \"{address}\"\ntls = \"off\"", form(directory));
    let starting =
        |config: &str| Starting::new(directory, "n1.toml", command(directory, "n1.toml", config));
    assert!(starting(&config("0.0.0.0:8443")).refused().contains("a loopback address"));

    let taken = TcpListener::bind(&address).unwrap();
    let starting = starting(&config(&address));
    starting.says("goes on without the API");
    let node = starting.ready();
    Sender::new(&node).external_of(Endpoint::v4([10, 0, 0, 7], 5000));
    assert!(String::from_utf8(node.run("login").stderr).unwrap().contains("`[api]`"));
    drop(taken);
    Client::new(&address).with_token(&output(&node, "token create late")).wait_until_served();
}
