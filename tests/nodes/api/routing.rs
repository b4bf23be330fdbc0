//! Reads the routing of a real node by command, API, dashboard and metrics.

use super::{Client, eventually, output};
use crate::outputs::request;
use crate::process::{form, own_address, start};

/// Its peer and its gateway never answer.
const ROUTER: &str = "
[router.inside]
addresses = ['10.0.0.1/24']
[router.outside]
addresses = ['192.0.2.2/24']
node-addresses = ['192.0.2.11']
routes = ['default via 192.0.2.1']
[router.bgp]
as = 65001
[[router.bgp.peer]]
as = 65000
address = '192.0.2.1'
";

#[test]
fn routes_neighbours_and_sessions_are_seen_everywhere() {
    let (scratch, ip) = (tempfile::tempdir().unwrap(), own_address());
    let config = format!(
        "metrics = '{ip}:9464'\n{}\n{ROUTER}[api]\nlisten = '{ip}:8443'\ntls = 'off'",
        form(scratch.path())
    );
    let node = start(scratch.path(), "n1.toml", &config);
    let peer = eventually(|| node.json("bgp").1["speakers"][0]["bgp"]["peers"].get(0).cloned());
    assert!(peer["attachment"] == "outside" && peer["state"] != "established", "{peer}");
    assert!(!node.run("bgp").status.success());
    let status = node.printed("status");
    let status = status.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(status.contains("no BGP session with 1 of its peers"), "{status}");

    for (address, prefix) in [("203.0.113.7", "0.0.0.0/0"), ("10.0.0.9", "10.0.0.0/24")] {
        let report = node.json(&format!("routes {address}")).1;
        let first = &report["routes"][0]["route"];
        assert!(first["prefix"] == prefix && first["is_used"] == true, "{report}");
    }
    assert!(output(&node, "routes --limit 1").contains("cut at its limit for n1"));
    assert!(!output(&node, "routes 10.0.0.0/8").contains("192.0.2"));
    assert!(output(&node, "neighbors").contains("unresolved"));
    assert!(!node.run("routes --only n9").status.success());

    let client = Client::new(&format!("{ip}:8443")).with_token(&output(&node, "token create eye"));
    client.wait_until_served();
    assert_eq!(client.get("/v1/routes?to=10.0.0.9")["routes"][0]["route"]["origin"], "connected");
    assert_eq!(client.get("/v1/neighbours")["attachments"][1]["attachment"]["name"], "outside");
    assert_eq!(client.get("/v1/bgp")["speakers"][0]["bgp"]["asn"], 65001);
    assert!(String::from_utf8_lossy(&client.call("GET /routing").bytes(200)).contains("65000"));
    let metrics = request(&format!("{ip}:9464"), "GET /metrics");
    let series = r#"nearstate_bgp_session_up{attachment="outside",peer="192.0.2.1"} 0"#;
    assert!(metrics.contains(series) && !metrics.contains("nearstate_bfd_"), "{metrics}");

    assert_eq!(client.call("PUT /v1/bgp/outside/shut").status, 403);
    let operator = client.with_token(&output(&node, "token create hand --role operator"));
    for line in
        ["POST /v1/bgp/192.0.2.1/clear", "PUT /v1/bgp/outside/shut", "DELETE /v1/bgp/outside/shut"]
    {
        assert_eq!(operator.call(line).json(200)["nodes"][0], "n1");
    }
    for line in [
        "DELETE /v1/bgp/outside/shut",
        "POST /v1/bgp/inside/clear",
        "PUT /v1/bgp/outside/shut?tenant=x",
    ] {
        assert_eq!(operator.call(line).status, 404, "{line}");
    }
}

#[test]
fn a_node_without_a_router_says_so() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    for command in ["routes", "neighbours", "bgp"] {
        assert!(output(&node, command).starts_with("No `[router]` is configured on n1"));
    }
}
