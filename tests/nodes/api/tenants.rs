//! Two tenants with the same host use the API with their own tokens, beside an operator.

use super::http::Client;
use super::{Served, cluster_of, eventually, output};
use crate::outputs::request;
use crate::process::{CLUSTER, Node, own_address};
use crate::tenants::rig::{self, HOST, SERVER, Wire};
use nearstate_nf_node::DropReason;
use nearstate_placement::Side::Inside;
use nearstate_store::Endpoint;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A node with the tenants t1 and t2.
pub(super) struct Site {
    pub(super) node: Node,
    pub(super) admin: Client,
    pub(super) wire: Wire,
    pub(super) metrics: String,
    directory: TempDir,
}

/// The file of a tenant. It denies the port 1000 + `number`, and alerts for each other packet.
pub(super) fn file(number: u16) -> String {
    let head = rig::tenant(number)
        .replace("\"firewall\",", "\"feedback\", \"firewall\", \"ips\",")
        .replace("[quota]\n", "[quota]\nstream_bytes = 100000\n");
    format!(
        "{head}[chain.firewall]\nrules = [\"deny out udp port {} name of-t{number}\"]\n\
         [chain.ips]\nrules = ['alert udp any any -> any any (msg:\"<img src=x> t{number}\"; \
         content:\"?\"; sid:{number};)']\n",
        1000 + number
    )
}

impl Site {
    /// Each tenant and the cluster's own chain get the same flow, and each tenant a drop.
    pub(super) fn start() -> Self {
        let (directory, metrics) = (tempfile::tempdir().unwrap(), own_address() + ":9464");
        let config = rig::config(directory.path(), "n1", None, "");
        let config = super::nat_records::recording(directory.path(), "records", &config);
        let [Served { node, client: admin }] =
            cluster_of(directory.path(), &format!("metrics = '{metrics}'\n{config}"));
        let mut wire = Wire::new(&node);
        for number in [1, 2] {
            let new = json!({ "document": file(number) });
            let added =
                admin.with("If-Match: \"0\"").send(&format!("PUT /v1/tenants/t{number}"), &new);
            assert_eq!(added.json(200)["version"], 1);
            wire.exchange(number);
            let denied =
                wire.pass(Inside, number, HOST, Endpoint { port: 1000 + number, ..SERVER });
            assert_eq!(denied, Err(DropReason::RuleDenied));
        }
        wire.exchange(0);
        Self { node, admin, wire, metrics, directory }
    }

    pub(super) fn token(&self, tenant: &str, role: &str) -> Client {
        let words = format!("token create {role} --tenant {tenant} --role {role}");
        self.admin.with_token(&output(&self.node, &words))
    }
}

/// Returns one key of all items of a list.
fn column(list: &Value, key: &str) -> Vec<String> {
    let text = |it: &Value| it[key].as_str().map_or_else(|| it[key].to_string(), str::to_owned);
    list.as_array().unwrap().iter().map(text).collect()
}

#[test]
fn a_token_of_a_tenant_opens_only_the_routes_of_that_tenant() {
    let site = Site::start();
    let (own, reader) = (site.token("t1", "administrator"), site.token("t1", "reader"));
    let document = site.admin.get("/v1/openapi.json");
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            let is_explain = path.ends_with("{tenant}/explain");
            let query = if is_explain { "?protocol=udp&source=10.0.0.5:4000" } else { "" };
            let line = |tenant: &str| {
                let path = path.replace("{tenant}", tenant).replace("{kind}", "rules");
                let path = path.replace(['{', '}'], "");
                format!("{} {path}{query}", method.to_uppercase())
            };
            let is_removal = line("t1") == "DELETE /v1/tenants/t1";
            if !path.contains("{tenant}") || is_removal {
                let is_shared =
                    ["/v1/decisions", "/v1/reports", "/v1/port-holders"].contains(&&**path);
                for query in ["", "?unknown"] {
                    let status = own.call(&(line("t1") + query)).status;
                    let is_malformed = is_removal && status == 400;
                    assert_ne!(status == 403, is_shared || is_malformed, "{path}");
                }
                continue;
            }
            let body = match path.rsplit('/').next().unwrap() {
                "tokens" => json!({ "name": "a", "role": "reader", "lifetime_s": 60 }),
                "logins" => json!({ "name": "a", "role": "reader" }),
                "{name}" if path.contains("tokens") => json!({ "role": "reader", "lifetime_s": 9 }),
                "timed" => json!({ "add": ["192.0.2.9"] }),
                _ => json!({ "document": file(1) }),
            };
            let [other, none] = ["t2", "t9"].map(|it| own.send(&line(it), &body).json(404));
            assert_eq!(other, none, "{path}");
            let status = own.send(&line("t1"), &body).status;
            let has_no_change =
                status == 409 && (path.ends_with("undo") || path.ends_with("confirm"));
            assert!(
                status < 300 || has_no_change || path.contains("{name}"),
                "{status}: {}",
                line("t1")
            );
            let needs_more = operation["security"][0]["token"][0].is_string();
            assert_eq!(reader.send(&line("t1"), &body).status == 403, needs_more, "{path}");
        }
    }
    let reports = json!({ "reports": [{ "subject": "192.0.2.9", "bad": 1 }] });
    let block = json!({ "subject": "192.0.2.9", "action": "block", "lifetime_s": 60 });
    let reporter = site.token("t1", "reporter");
    for tenant in ["t2", "t9", "default"] {
        let path = |path: &str| format!("{path}?tenant={tenant}");
        reporter
            .send(&path("POST /v1/reports"), &reports)
            .assert_problem(404, "only the tenant t1");
        own.send(&path("POST /v1/decisions"), &block).assert_problem(404, "only the tenant t1");
        own.call(&path("GET /v1/decisions")).assert_problem(404, "only the tenant t1");
    }
    reporter.send("POST /v1/reports", &reports).json(202);
    reporter.call("GET /v1/tenants/t1").assert_problem(403, "role");
    assert_eq!(own.send("POST /v1/decisions", &block).json(201)["tenant"], "t1");
    assert_eq!(site.admin.get("/v1/decisions?tenant=t2")["decisions"], json!([]));
}

#[test]
fn a_tenant_decides_on_its_own_changes_and_never_on_those_of_the_operator() {
    let mut site = Site::start();
    let own = site.token("t1", "operator");
    let denying =
        |port: u16| json!({ "document": file(1).replace("port 1001", &format!("port {port}")) });
    let put = "PUT /v1/tenants/t1?confirm_within_s=3600";
    let report = own.send(&format!("{put}&end_denied_flows=true"), &denying(SERVER.port)).json(200);
    assert!(report["effects"].to_string().contains("1 denied flow ended"), "{report}");
    assert!(report["free_entries"].is_null() && report["rollback_at_ms"].is_u64(), "{report}");
    assert_eq!(site.wire.pass(Inside, 1, HOST, SERVER), Err(DropReason::RuleDenied));
    own.send("PUT /v1/tenants/t1", &denying(1)).assert_problem(422, "is not confirmed");
    let stale = own.call("POST /v1/tenants/t1/confirm?deadline_ms=1").json(409).to_string();
    assert!(stale.contains("no such change") && !stale.contains("127.0."), "{stale}");
    assert_eq!(own.call("POST /v1/tenants/t1/undo").json(200)["version"], 3);
    site.wire.exchange(1);

    let report = site.admin.with("If-Match: \"3\"").send(put, &denying(2)).json(200);
    own.call("POST /v1/tenants/t1/confirm").assert_problem(409, "of the operator");
    own.call("POST /v1/tenants/t1/undo").assert_problem(422, "of the operator");
    let confirm = format!("POST /v1/tenants/t1/confirm?deadline_ms={}", report["rollback_at_ms"]);
    assert_eq!([(); 2].map(|()| site.admin.call(&confirm).status), [204; 2]);

    for port in [SERVER.port, 3] {
        own.send("PUT /v1/tenants/t1", &denying(port)).json(200);
    }
    site.wire.exchange(1);
    let report = own.call("POST /v1/tenants/t1/undo?end_denied_flows=true").json(200);
    assert!(report["effects"].to_string().contains("1 denied flow ended"), "{report}");
    assert_eq!(site.wire.pass(Inside, 1, HOST, SERVER), Err(DropReason::RuleDenied));
}

fn ports_and_drops_are_those_of(number: u16, get: impl Fn(&str) -> serde_json::Value) {
    assert_eq!(get("/pools")["pools"][0]["addresses"], json!([format!("203.0.113.{number}")]));
    assert_eq!(column(&get("/subscribers")["subscribers"], "live"), ["1"]);
    let flow = format!("/explain?protocol=udp&source={HOST}&destination=192.0.2.1:100{number}");
    let explained = get(&flow);
    assert_eq!(column(&explained["dropped"], "reason"), ["denied"]);
    assert!(!explained.to_string().contains("node-1"), "{explained}");
    assert!(
        explained["packets"][0]["trace"].to_string().contains(&format!("of-t{number}")),
        "{explained}"
    );
}

#[test]
fn each_list_has_only_what_belongs_to_its_tenant() {
    let Site { node, admin, metrics, directory, .. } = &Site::start();
    for number in [1, 2] {
        let (name, address) = (format!("t{number}"), format!("203.0.113.{number}:"));
        let own = admin.with_token(&output(node, &format!("token create ci --tenant {name}")));
        let get = |list: &str| {
            let answer = own.get(&format!("/v1/tenants/{name}{list}"));
            let hidden = ["\"n1".to_owned(), format!("t{}", 3 - number), node.listen.clone()];
            assert!(!hidden.iter().any(|it| answer.to_string().contains(it)), "{answer}");
            answer
        };
        for list in ["flows", "mappings"] {
            let found =
                eventually(|| Some(get(&format!("/{list}"))).filter(|page| page["next"].is_null()));
            let external = column(&found[list], "external");
            assert!(external.len() == 1 && external[0].starts_with(&address), "{found}");
        }
        assert_eq!(
            column(&get("/drops?filter=rule-denied")["drops"], "destination"),
            [format!("192.0.2.1:100{number}")]
        );
        ports_and_drops_are_those_of(number, get);
        let alerts =
            eventually(|| Some(get("/alerts")["alerts"].take()).filter(|it| it[0].is_object()));
        assert!(column(&alerts, "sid").iter().all(|sid| *sid == number.to_string()), "{alerts}");
        assert_eq!(alerts[0]["eve"]["tenant"], name);
        assert_eq!(get("/signatures")["signatures"]["loaded"], 1);
        assert_eq!(column(&get("/rules")["rules"], "count"), ["1"]);
        assert!(column(&get("/counters")["counters"], "label").contains(&format!("of-{name}")));
        assert_eq!(column(&get("/functions")["functions"], "name").len(), 4);
        assert_eq!(get("")["drops"]["rule-denied"], 1);
        let usage =
            eventually(|| Some(get("/usage")["lines"].take()).filter(|it| it[0].is_object()));
        assert_eq!(column(&usage, "tenant"), [name.as_str()]);
        let csv = own.call(&format!("GET /v1/tenants/{name}/usage?format=csv&by=hour")).bytes(200);
        assert!(csv.starts_with(b"tenant,from,"));
        own.call(&format!("GET /v1/tenants/{name}/drops?filter=node%3Dn1"))
            .assert_problem(422, "node");
        for (words, part) in [
            ("watch flows --once", &*address),
            ("nat mappings", &address),
            ("watch drops --once", &format!(":100{number}")),
            ("watch alerts --once", &format!("> {name}")),
            ("rules", &format!("of-{name}")),
            ("nf counters", &format!("of-{name}")),
        ] {
            assert!(output(node, &format!("{words} --tenant {name}")).contains(part), "{words}");
            assert!(!output(node, words).contains(part), "{words}");
        }
    }
    assert_eq!(column(&admin.get("/v1/tenants")["tenants"], "name"), ["t1", "t2"]);
    assert_eq!(admin.get("/v1/mappings")["mappings"].as_array().unwrap().len(), 1);
    assert!(!output(node, "nat subscribers").contains("203.0.113"));
    assert!(
        column(&admin.get("/v1/usage")["lines"], "tenant").ends_with(&["t1".into(), "t2".into()])
    );
    admin.call("GET /v1/tenants/t3").assert_problem(404, "did you mean");
    let eve = std::fs::read_to_string(directory.path().join(format!("{CLUSTER}.n1.eve.json")));
    assert!(eve.unwrap().lines().all(|line| line.contains("\"tenant\":\"t")));
    let scraped = request(metrics, "GET /metrics");
    for series in [
        "nearstate_tenant_packets_total{direction=\"out\",tenant=\"t1\"} 1",
        "nearstate_tenant_dropped_packets_total{reason=\"rule-denied\",tenant=\"t2\"} 1",
        "nearstate_tenant_quota{resource=\"entries\",tenant=\"t1\"} 800",
    ] {
        assert!(scraped.contains(series), "{series}: {scraped}");
    }
}

#[test]
fn the_end_of_flows_spares_the_equal_flows_of_other_tenants() {
    let Site { node, admin, .. } = &Site::start();
    let flows = |tenant: &str| {
        output(node, &format!("watch flows --once --json --tenant {tenant}")).lines().count()
    };
    let rule = json!({ "rule": "deny out udp" });
    admin.send("POST /v1/rules?end_denied_flows=true", &rule).json(200);
    assert_eq!(["default", "t1", "t2"].map(flows), [0, 1, 1]);
    output(node, "end --host 10.0.0.5 --tenant t1");
    assert_eq!(["t1", "t2"].map(flows), [0, 1]);
}

#[test]
fn a_tenant_changes_its_chain_within_its_grant_and_its_tokens_end_with_it() {
    let mut site = Site::start();
    let (own, put) = (site.token("t1", "administrator"), "PUT /v1/tenants/t1");
    let with = |old: &str, new: &str| json!({ "document": file(1).replace(old, new) });
    for (old, new, words) in [
        ("entries = 800", "entries = 801", "`quota` must stay"),
        ("203.0.113.1", "203.0.113.2", "no address of the tenant"),
        ("\"t1\"", "\"t2\"", "`name` must be"),
    ] {
        let refusal = own.send(put, &with(old, new)).json(422).to_string();
        assert!(refusal.contains(words) && !refusal.contains(&site.node.listen), "{refusal}");
    }
    site.admin.send(put, &with("\"t1\"", "\"t2\"")).assert_problem(422, "as in the path");
    let (change, web) = (with("port 1001", "port 80"), Endpoint { port: 80, ..SERVER });
    assert_eq!(own.send(&format!("{put}?dry_run=true"), &change).json(200)["version"], 1);
    let of_first = own.with("If-Match: \"1\"");
    assert_eq!(of_first.send(&format!("{put}?note=no+web"), &change).json(200)["version"], 2);
    of_first.send(put, &change).assert_problem(412, "version 2");
    assert_eq!(site.wire.pass(Inside, 1, HOST, web), Err(DropReason::RuleDenied));
    site.wire.deliver(Inside, 2, HOST, web);
    let last = own.get("/v1/tenants/t1/versions")["versions"][1].take();
    assert_eq!((&last["note"], &last["is_by_tenant"]), (&json!("no web"), &json!(true)));
    assert!(!site.admin.get("/v1/audit").to_string().contains("no web"));

    let new = json!({ "name": "ci", "role": "reader", "lifetime_s": 60 });
    let issued = own.send("POST /v1/tenants/t1/tokens", &new).json(201);
    let made = own.with_token(issued["secret"].as_str().unwrap());
    made.call("GET /v1/status").assert_problem(403, "t1/ci belongs to a tenant");
    site.token("t2", "reader");
    let tokens = own.get("/v1/tenants/t1/tokens");
    assert_eq!(column(&tokens["tokens"], "name"), ["t1/administrator", "t1/ci"]);
    own.call("DELETE /v1/tenants/t1/tokens/admin").assert_problem(404, "t1/admin");
    own.call("DELETE /v1/tenants/t1/tokens/ci").bytes(204);
    made.call("GET /v1/tenants/t1").assert_problem(401, "revoked");

    // A program may remove a tenant, and leave the record with its tokens.
    let target = nearstate_control::Target::new(CLUSTER, vec![site.node.listen.parse().unwrap()]);
    let program = nearstate_control::ClusterClient::new(target);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(program.remove_tenant("t1")).unwrap();
    rig::apply(&site.node, &file(1));
    own.call("GET /v1/tenants/t1").assert_problem(401, "was removed");
    assert_eq!(column(&site.admin.get("/v1/tokens")["tokens"], "name"), ["admin", "t2/reader"]);
    site.admin.call("DELETE /v1/tenants/t2").json(200);
    site.admin.call("DELETE /v1/tenants/t2").assert_problem(404, "no tenant");
    eventually(|| {
        let problem = own.call("GET /v1/tenants/t1").json(401);
        problem["detail"].as_str().unwrap().contains("is unknown").then_some(())
    });
}

#[test]
fn the_administrator_of_a_tenant_finds_only_its_own_port_holders() {
    let mut site = Site::start();
    let [first, second] = [1, 2].map(|vlan| site.wire.exchange(vlan));
    let own = site.token("t1", "administrator");
    let path = |end: Endpoint, at: &str| {
        format!("/v1/port-holders?endpoint={}:{}&at={at}", end.ip(), end.port)
    };
    let judged = |client: &Client, end| {
        let is_certain =
            |it: &Value| !["gap", "partly-held"].iter().any(|not| it["verdict"] == *not);
        eventually(|| Some(client.get(&path(end, "now"))).filter(is_certain))
    };
    assert_eq!(judged(&own, first)["holders"][0]["tenant"], "t1");
    assert_eq!(judged(&site.admin, second)["holders"][0]["tenant"], "t2");
    let foreign = judged(&own, second);
    assert_eq!((&foreign["verdict"], &foreign["holders"]), (&json!("not-of-tenant"), &json!([])));
    let get = |end, at| format!("GET {}", path(end, at));
    own.call(&get(second, "now&tenant=t2")).assert_problem(404, "only the tenant t1");
    own.call(&get(first, "now&margin_s=7200")).assert_problem(422, "exists since");
    site.token("t1", "operator").call(&get(first, "now")).assert_problem(403, "administrator");
}
