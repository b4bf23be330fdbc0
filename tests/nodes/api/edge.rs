//! An operator and a customer use the provider edge by API, dashboard and metrics.

use super::eventually;
use super::tenants::Site;
use crate::outputs::request;
use crate::tenants::edge::{EDGE, RED, blue};
use serde_json::json;

#[test]
fn a_customer_sees_only_its_own_part_of_the_edge() {
    let site = Site::start();
    let (admin, file) = (&site.admin, |document: &str| json!({ "document": document }));
    admin.call("GET /v1/edge").json(404);
    let edge = EDGE.replace("# labels = [100000, 199999]", "labels = [16, 19]");
    assert_eq!(admin.send("PUT /v1/edge?dry_run=true", &file(&edge)).json(200)["version"], 0);
    admin.with("If-Match: \"0\"").send("PUT /v1/edge", &file(&edge)).json(200);
    admin.with("If-Match: \"0\"").send("PUT /v1/edge", &file(EDGE)).json(412);
    admin.send("PUT /v1/edge", &file("as = 1")).json(422);
    let red = RED.replace("# import = [\"65000:900\"]", "import = ['65000:2']");
    let blue =
        blue().replace("10.1.9.0", "10.2.9.0").replace("# prepend", "key-file = '/of-blue' #");
    admin.send("PUT /v1/tenants/red", &file(&red)).json(200);
    admin.send("PUT /v1/tenants/blue", &file(&blue)).json(200);
    let third = RED.replace("\"red\"", "'green'").replace("101", "103").replace(":1\"", ":3\"");
    admin.send("PUT /v1/tenants/green", &file(&third)).json(422);
    assert_eq!(admin.get("/v1/edge")["labels_held"], 4);
    eventually(|| admin.get("/v1/edge/sessions")["sessions"].get(2).cloned());
    eventually(|| admin.get("/v1/edge/tables")["nodes"][0]["tables"].get(2).cloned());
    assert_eq!(admin.get("/v1/edge/routes?to=192.0.2.7")["paths"][0]["kind"], "own");
    let to_blue = "/v1/tenants/red/routes?to=10.2.9.7";
    assert_eq!(eventually(|| admin.get(to_blue)["paths"].get(0).cloned())["from_table"], "blue");
    assert_eq!(admin.send("PUT /v1/edge/speaker", &json!({ "node": "n1" })).status, 202);
    assert_eq!(admin.call("DELETE /v1/edge/speaker").status, 204);
    admin.call("DELETE /v1/edge").json(422);

    let own = site.token("red", "operator");
    assert_eq!(own.get(to_blue)["paths"][0]["kind"], "vpn");
    assert_eq!(own.get("/v1/tenants/red/sessions")["sessions"].as_array().unwrap().len(), 1);
    let paths = ["", "/routes", "/sessions"].map(|it| format!("/v1/tenants/red{it}"));
    for path in paths.iter().map(String::as_str).chain(["/tenants/red/edge"]) {
        let text = String::from_utf8(own.call(&format!("GET {path}")).bytes(200)).unwrap();
        assert!(text.contains("10.1.0."), "{path}: {text}");
        assert!(["blue", "n1", "10.255."].iter().all(|it| !text.contains(it)), "{path}: {text}");
    }
    let refused = own.send("PUT /v1/tenants/red", &file(RED)).json(422);
    assert!(refused["detail"].as_str().unwrap().contains("`vpn` must stay"), "{refused}");

    let page = String::from_utf8(admin.call("GET /edge").bytes(200)).unwrap();
    assert!(["takes the routes of blue", "10.255.0.9", "18,19"].iter().all(|it| page.contains(it)));
    let metrics = request(&site.metrics, "GET /metrics");
    for series in [
        r#"nearstate_edge_session_up{peer="10.1.0.2",tenant="red"} 0"#,
        r#"nearstate_edge_prefixes{tenant="blue"}"#,
        "nearstate_edge_speaker 1",
        "nearstate_edge_labels_exhausted_total 1",
    ] {
        assert!(metrics.contains(series), "{series}: {metrics}");
    }
}
