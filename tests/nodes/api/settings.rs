//! Changes of the settings, as a whole and in parts, and their rollback.

use super::{Served, cluster, cluster_of, eventually};
use crate::process::form;
use crate::sender::Sender;
use nearstate_store::Endpoint;
use rustix::process::Signal;
use serde_json::json;
use std::io::Write;
use std::net::TcpStream;

const HOST: Endpoint = Endpoint::v4([10, 0, 0, 7], 5000);

/// Returns the configuration of a founder with a firewall and a load balancer.
pub(super) fn balancer(nat_config: &str) -> String {
    let service = "[[chain.load_balancer.service]]\nprotocol = \"tcp\"\n\
                   address = \"203.0.113.80:443\"\nbackends = [{ endpoint = \"10.0.1.1:8443\" }]";
    let config = nat_config.replace("\"nat\"", "\"load-balancer\"").replace("[chain.nat]", "");
    config.replace("addresses = [\"198.19.0.0/28\"]", service)
}

#[test]
fn settings_change_as_a_whole_and_in_parts_and_keep_their_comments() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node, client }] = cluster(scratch.path());
    let current = client.call("GET /v1/settings");
    let unchanged = client.with(&format!("If-Match: {}", current.header("etag").unwrap()));
    let old = current.json(200)["document"].as_str().unwrap().to_owned();
    let new = json!({"document": format!("# edge\n{}", old.replace("allow out", "deny out"))});
    let difference = client.send("POST /v1/settings/diff", &new).json(200);
    assert!(difference["unified"].as_str().unwrap().contains("+rules = [\"deny out any\"]"));
    assert_eq!(client.send("PUT /v1/settings?dry_run=true", &new).json(200)["applied"], false);
    assert_eq!(unchanged.send("PUT /v1/settings", &new).header("etag"), Some("\"2\""));
    let mut sender = Sender::new(&node);
    sender.be_denied(HOST);
    unchanged.send("PUT /v1/settings", &json!({"document": old})).assert_problem(412, "version 2");
    let made_from_1 = json!({"document": format!("# nearstate settings, version 1\n{old}")});
    client.send("PUT /v1/settings", &made_from_1).assert_problem(412, "version 2");
    client.send("PUT /v1/settings", &json!({"document": "[chian]"})).assert_problem(422, "chain");

    client.send("POST /v1/rules", &json!({"rule": "allow out tcp", "position": 1})).json(200);
    client.send("PUT /v1/rules/1", &json!({"rule": "allow out udp"})).json(200);
    sender.external_of(HOST);
    unchanged.call("DELETE /v1/rules/2").assert_problem(412, "");
    client.call("DELETE /v1/rules/2").json(200);
    client.call("DELETE /v1/rules/2").assert_problem(404, "no such rule");
    assert_eq!(client.get("/v1/rules")["rules"], json!([{"position": 1, "rule": "allow out udp"}]));

    let forward = "/v1/forwards/udp/203.0.113.9:53";
    client.send(&format!("PUT {forward}"), &json!({"inside": "10.0.0.5:53"})).json(200);
    let listed =
        json!([{"protocol": "udp", "external": "203.0.113.9:53", "inside": "10.0.0.5:53"}]);
    assert_eq!(client.get("/v1/forwards")["forwards"], listed);
    client.call(&format!("DELETE {forward}")).json(200);
    assert_eq!(client.get("/v1/forwards")["forwards"], json!([]));
    assert!(client.get("/v1/settings")["document"].as_str().unwrap().starts_with("# edge\n"));

    client.call("POST /v1/settings/versions/2/revert?end_denied_flows=true").json(200);
    sender.be_denied(HOST);
    let history = client.get("/v1/settings/versions");
    assert_eq!(history["versions"].as_array().unwrap().last().unwrap()["restored"], 2);
    client.call("GET /v1/settings/versions/99").assert_problem(404, "no version 99");
}

#[test]
fn backends_that_two_nodes_add_at_once_are_both_kept() {
    let scratch = tempfile::tempdir().unwrap();
    let all: [Served; 2] = cluster_of(scratch.path(), &balancer(&form(scratch.path())));
    let path = |host| format!("/v1/services/tcp/203.0.113.80:443/backends/10.0.1.{host}:8443");
    std::thread::scope(|scope| {
        for (host, Served { client, .. }) in (2..).zip(&all) {
            let line = format!("PUT {}", path(host));
            scope.spawn(move || client.send(&line, &json!({"weight": 2})).json(200));
        }
    });
    let client = &all[0].client;
    client.call(&format!("DELETE {}", path(1))).json(200);
    client.call(&format!("DELETE {}", path(1))).assert_problem(404, "no such backend");
    let backends = client.get("/v1/services")["services"][0]["backends"].take();
    assert!(backends.as_array().unwrap().iter().map(|it| &it["weight"]).eq([&json!(2); 2]));
}

#[test]
fn another_node_rolls_back_after_the_death_of_the_one_that_took_the_change() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut first, second, third] = cluster(scratch.path());
    let rule = |rule: &str| json!({"rule": rule, "position": 1});
    let open = "POST /v1/rules?confirm_within_s=3600";
    assert_eq!(first.client.send(open, &rule("deny in tcp")).json(200)["rollback"]["restores"], 1);
    second.client.send("POST /v1/rules", &rule("deny in udp")).assert_problem(409, "not confirmed");
    third.client.call("POST /v1/settings/confirm").bytes(204);
    first.client.send(open, &rule("deny in icmp")).json(200);
    second.client.call("POST /v1/settings/rollback").bytes(204);
    first.client.send(open, &rule("no rule")).assert_problem(422, "");
    let confirmed = first.client.get("/v1/rules")["rules"].take();
    assert_eq!((&confirmed[0]["rule"], &confirmed[2]), (&json!("deny in tcp"), &json!(null)));

    let mut stream = second.client.call("GET /v1/events");
    first.client.send("POST /v1/rules?confirm_within_s=2", &rule("deny out any")).json(200);
    first.node.end_by(Signal::KILL);
    stream.event_with("not confirmed in time");
    eventually(|| (third.client.get("/v1/rules")["rules"] == confirmed).then_some(()));
    Sender::new(&third.node).external_of(HOST);
    third.client.call("POST /v1/settings/confirm").assert_problem(409, "no change waits");
}

#[test]
fn a_change_runs_to_its_end_after_its_client_has_left() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node: _node, client }, _second, third] = cluster(scratch.path());
    let request =
        client.request("POST /v1/rules", "application/json", br#"{"rule":"deny in any"}"#);
    TcpStream::connect(&client.address).unwrap().write_all(&request[..request.len() - 5]).unwrap();
    // The change waits a moment for this node, and the client leaves meanwhile.
    third.node.signal(Signal::STOP);
    let mut leaving = TcpStream::connect(&client.address).unwrap();
    leaving.write_all(&request).unwrap();
    let mut log = client.with("Last-Event-ID: 0").call("GET /v1/events");
    log.event_with("version 2 of the settings");
    drop(leaving);
    assert_eq!(log.event_with("add the rule")["text"], "add the rule `deny in any`");
    assert_eq!(client.get("/v1/rules")["rules"].as_array().unwrap().len(), 2);
}
