//! The routes that show flows and the cluster, and those that act on them.

use super::http::Client;
use super::{Served, cluster, eventually, output};
use crate::sender::Sender;
use nearstate_store::Endpoint;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A UDP datagram from 10.0.0.7:5000 to 192.0.2.1:443.
const FRAME: &str = "AgAAAAACAgAAAAABCABFAAAcAAAAAEARrskKAAAHwAACAROIAbsACAAA";

fn length(list: &Value) -> usize {
    list.as_array().unwrap().len()
}

/// Returns the items of each page of a list.
fn pages(client: &Client, list: &str, query: &str) -> Vec<Vec<Value>> {
    let page = |cursor: &str| client.get(&format!("/v1/{list}?{query}&cursor={cursor}"));
    let all = std::iter::successors(Some(page("")), |last| last["next"].as_str().map(page));
    all.map(|page| page[list].as_array().unwrap().clone()).collect()
}

#[test]
fn flows_are_listed_explained_traced_saved_and_ended() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node, client }] = cluster(scratch.path());
    let mut sender = Sender::new(&node);
    let external = sender.external_of(Endpoint::v4([10, 0, 0, 7], 5000)).to_string();
    for host in 10..34 {
        sender.external_of(Endpoint::v4([10, 0, 0, host], 5000));
    }
    for (list, key) in [("flows", "source"), ("mappings", "inside")] {
        let all = pages(&client, list, "limit=4");
        assert!(all.iter().all(|page| page.len() <= 4));
        let ends: Vec<_> = all.iter().flatten().map(|it| it[key].to_string()).collect();
        assert_eq!((ends.len(), BTreeSet::from_iter(&ends).len()), (25, 25), "{list}");
    }
    assert_eq!(pages(&client, "mappings", "inside=10.0.0.7").concat()[0]["external"], external);
    assert_eq!(pages(&client, "flows", "filter=not+host%3D10.0.0.0/28").concat().len(), 18);
    client.call("GET /v1/flows?cursor=x").assert_problem(422, "`cursor`");
    sender.be_refused(Endpoint::v4([192, 0, 2, 9], 443), Endpoint::v4([10, 0, 0, 7], 53));
    eventually(|| client.get("/v1/drops?filter=port%3D53")["drops"].get(0).cloned());
    eventually(|| (client.get("/v1/load")["nodes"][0]["name"] == "n1").then_some(()));
    assert_eq!(client.get("/v1/pools")["pools"][0]["live"]["udp"], 25);
    assert_eq!(length(&client.get("/v1/subscribers?limit=3")["subscribers"]), 3);
    let report =
        client.get("/v1/explain?protocol=udp&source=10.0.0.7:5000&destination=192.0.2.1:443");
    assert_eq!(report["packets"][0]["leaves"]["source"], external);
    let trace = client.send("POST /v1/trace", &json!({"side": "inside", "frame": FRAME})).json(200);
    assert_eq!(trace["leaves"]["source"], external, "{trace}");

    let backup = scratch.path().join("api.backup");
    std::fs::write(&backup, client.call("POST /v1/backups").bytes(200)).unwrap();
    let saved = nearstate_control::read_backup(&backup).unwrap();
    assert!(saved.entries() >= 50, "{saved:?}");

    let preview = client.get("/v1/plans/end?host=10.0.0.7");
    assert_eq!(
        client.call("DELETE /v1/flows?host=10.0.0.7").json(200)["ended"].as_array().unwrap().len(),
        length(&preview["would_end"])
    );
    assert_eq!(client.get("/v1/pools")["pools"][0]["live"]["udp"], 24);
}

#[test]
fn slots_move_and_the_status_is_that_of_the_command() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node, client }] = cluster(scratch.path());
    let keys = |report: &Value| report.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    let printed: Value = serde_json::from_str(&output(&node, "status --json")).unwrap();
    assert_eq!(keys(&client.get("/v1/status")), keys(&printed));
    assert_eq!(client.get("/v1/members")["members"][0]["replicas"], json!([0, 1, 2]));
    client.send("POST /v1/slots/moves", &json!({"slots": [0, 2], "to": 9})).assert_problem(422, "");
    client.send("POST /v1/slots/moves", &json!({"slots": [0, 2], "to": 2})).json(202);
    eventually(|| (client.get("/v1/slots")["shards"][1]["count"] == 34).then_some(()));
    client.call("DELETE /v1/slots/moves").json(200);
}

#[test]
fn a_node_is_drained_and_a_plan_is_carried_out() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node: _node, client }, _second] = cluster(scratch.path());
    client.call("GET /v1/plans/drain/n9").assert_problem(404, "no node");
    assert_eq!(client.get("/v1/plans/drain/n1")["is_drained"], false);
    client.call("PUT /v1/members/n1/drain").json(202);
    client.call("PUT /v1/members/n2/drain").assert_problem(409, "last node");
    eventually(|| (client.get("/v1/plans/drain/n1")["is_done"] == true).then_some(()));
    assert_eq!(client.get("/v1/placement")["nodes"][1]["slots"], 64);
    let outdated = client.get("/v1/plans/rebalance");
    client.call("DELETE /v1/members/n1/drain").bytes(204);
    client.send("POST /v1/plans/rebalance", &outdated).assert_problem(422, "");
    client.call("PUT /v1/members/n1/drain").json(202);
    assert_eq!(client.send("POST /v1/plans/rebalance", &outdated).json(202), outdated);
}
