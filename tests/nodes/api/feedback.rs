//! The feedback of real nodes, by command, API, dashboard, metrics and fail2ban.

use super::{Client, Served, cluster, cluster_of, eventually, output};
use crate::outputs::request;
use crate::process::{self, form, own_address};
use crate::sender::Sender;
use crate::settings::{edit, refusal};
use nearstate_nf_node::DropReason;
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use nearstate_test_rig::guards::KillOnDrop;
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Command, Stdio};

const SERVICE: Endpoint = Endpoint::v4([203, 0, 113, 80], 53);

/// Returns a node's configuration with a service of four backends, and rounds of one second.
fn with_feedback(config: &str) -> String {
    let backends = [1, 2, 3, 4].map(|host| format!("{{ endpoint = '10.0.1.{host}:53' }}"));
    let head = config.split_once("[chain]").unwrap().0.lines();
    let head: Vec<_> = head.filter(|line| !line.contains("table-capacity")).collect();
    format!(
        "table-capacity = 65536\n{}\n[chain]\nfunctions = ['load-balancer', 'feedback']\n\
         feedback = {{ interval_s = 1, mode = 'show' }}\n[[chain.load_balancer.service]]\n\
         protocol = 'udp'\naddress = '{SERVICE}'\nbackends = [{}]\n",
        head.join("\n"),
        backends.join(", ")
    )
}

fn alone(directory: &Path) -> Served {
    let [served] = cluster_of(directory, &with_feedback(&form(directory)));
    served
}

/// Opens flows of one client. All backends answer them but the first.
struct Flows {
    sender: Sender,
    port: u16,
}

impl Flows {
    fn at(served: &Served) -> Self {
        Self { sender: Sender::new(&served.node), port: 1024 }
    }

    /// Returns the last byte of the backend's address.
    fn open(&mut self, host: u8) -> Result<u8, DropReason> {
        self.port = self.port % 20_000 + 1;
        let client = Endpoint::v4([198, 51, 100, host], self.port);
        let backend = self.sender.pass(Side::Outside, client, SERVICE)?.destination;
        let number = backend.address.octets()[15];
        if number != 1 {
            self.sender.pass(Side::Inside, backend, client)?;
        }
        Ok(number)
    }

    fn until_blocked(&mut self, host: u8, is_blocked: bool) {
        eventually(|| {
            let fate = self.open(host);
            (if is_blocked { fate == Err(DropReason::RuleDenied) } else { fate.is_ok() })
                .then_some(())
        });
    }
}

fn decisions(client: &Client) -> Vec<Value> {
    client.call_until_available("GET /v1/decisions").json(200)["decisions"]
        .as_array()
        .unwrap()
        .clone()
}

#[test]
fn a_silent_backend_is_first_shown_and_then_lowered_also_after_a_kill() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let [first] = cluster_of(directory, &with_feedback(&form(directory)));
    let metrics = format!("{}:9464", own_address());
    let others = ["n2", "n3"].map(|name| {
        let mut config = with_feedback(&process::join(directory, name, &first.node.listen));
        config.insert_str(
            0,
            &if name == "n2" { format!("metrics = '{metrics}'\n") } else { "".into() },
        );
        process::start(directory, &format!("{name}.toml"), &config)
    });
    crate::settings::wait_for_replicas(&first.node);
    let node = &others[0];
    let mut flows = Flows { sender: Sender::new(node), port: 1024 };
    let mut lower_to = |percent| {
        eventually(|| {
            (0..40).for_each(|_| _ = flows.open(1));
            let list = node.json("decisions list").1;
            let found = list["decisions"][0]["percent"].as_u64()?;
            (found <= percent).then_some(list)
        })
    };
    let list = lower_to(50);
    let decision = &list["decisions"][0];
    assert_eq!([&list["mode"], &decision["subject"]], ["show", "10.0.1.1:53"]);
    assert_eq!(decision["is_in_force"], false);
    assert!(output(node, "decisions list").contains("of new flows get no answer"));
    let kept =
        r#"_kept_ratio{backend="10.0.1.1:53",service="udp 203.0.113.80:53",tenant="default"}"#;
    let keeps = |share| request(&metrics, "GET /metrics").contains(&format!("{kept} {share}\n"));
    assert!(keeps("1"));

    let file = directory.join("settings.toml");
    edit(node, &file, "show", "act");
    output(node, &format!("config apply {}", file.display()));
    drop(first);
    lower_to(10);
    eventually(|| keeps("0.1").then_some(()));
    let reached = (0..300).map(|_| eventually(|| flows.open(1).ok()));
    assert!(reached.filter(|backend| *backend == 1).count() < 30);
}

#[test]
fn a_reporter_can_only_report_and_reports_lead_to_decisions() {
    let scratch = tempfile::tempdir().unwrap();
    let Served { node, client: admin } = alone(scratch.path());
    let reporter = admin.with_token(&output(&node, "token create shop --role reporter"));
    for (path, operations) in admin.get("/v1/openapi.json")["paths"].as_object().unwrap() {
        for method in operations.as_object().unwrap().keys().filter(|_| path != "/v1/reports") {
            let line = format!("{} {}", method.to_uppercase(), path.replace(['{', '}'], ""));
            reporter.call(&line).assert_problem(403, "reporter");
        }
    }
    assert_eq!(reporter.call("GET /decisions").status, 403);
    assert!(refusal(&node, "login --role reporter").contains("token"));

    let send = |report: Value| reporter.send("POST /v1/reports", &json!({ "reports": [report] }));
    for (report, status, words) in [
        (json!({"subject": "10.0.1.1:53", "bad": -1}), 400, "invalid value"),
        (json!({"subject": "10.0.1.1:53", "bad": 1e15}), 422, "report 1: give at most"),
        (json!({"subject": "10.0.1.1:53", "latency_ms": -0.5}), 422, "negative"),
        (json!({"subject": "10.0.1.1:53", "latency_ms": 1e300}), 422, "10 minutes"),
        (json!({"subject": "10.0.9.9:53", "good": 1}), 422, "no service has"),
        (json!({"subject": "shop", "good": 1}), 422, "IP:PORT"),
    ] {
        send(report).assert_problem(status, words);
    }
    let many = json!({ "reports": vec![json!({"subject": "198.51.100.7"}); 5000] });
    reporter.send("POST /v1/reports", &many).assert_problem(422, "at most 256");
    reporter.send("POST /v1/reports?tenant=other", &json!({"reports": []})).assert_problem(404, "");

    let times = [(1, 20), (2, 20), (3, 900), (4, 20)].map(|(host, latency_ms)| {
        json!({"subject": format!("10.0.1.{host}:53"), "good": 100, "latency_ms": latency_ms})
    });
    reporter.send("POST /v1/reports", &json!({ "reports": times })).json(202);
    assert_eq!(send(json!({"subject": "198.51.100.7", "bad": 25})).json(202)["reports"], 1);
    let mut made = eventually(|| Some(decisions(&admin)).filter(|all| all.len() == 2));
    made.sort_by_key(|it| it["subject"].to_string());
    assert_eq!([&made[0]["subject"], &made[1]["action"]], ["10.0.1.3:53", "limit"]);
}

#[test]
fn operators_add_and_remove_decisions_and_those_expire() {
    let scratch = tempfile::tempdir().unwrap();
    let served = alone(scratch.path());
    let (mut flows, Served { node, client }) = (Flows::at(&served), &served);
    output(node, "decisions add 198.51.100.0/28 --block --reason <b>scans</b>");
    flows.until_blocked(1, true);
    flows.until_blocked(16, false);
    let page = String::from_utf8(client.call("GET /decisions").bytes(200)).unwrap();
    assert!(page.contains("&lt;b&gt;scans") && page.contains("198.51.100.0/28"), "{page}");
    // New settings build a new chain, which must know the block.
    let file = scratch.path().join("settings.toml");
    edit(node, &file, "show", "act");
    output(node, &format!("config apply {}", file.display()));
    assert!(flows.open(1).is_err());
    assert!(refusal(node, "decisions remove 198.51.100.0/28 --by other").contains("no such"));
    let form = |line, fields: &str| {
        client
            .try_send(line, "application/x-www-form-urlencoded", fields.as_bytes())
            .unwrap()
            .status
    };
    assert_eq!(form("POST /decisions/remove", "subject=198.51.100.0%2F28&by=operator"), 303);
    flows.until_blocked(1, false);
    assert_eq!(form("POST /decisions", "subject=198.51.100.2&lifetime=soon"), 422);
    assert_eq!(form("POST /decisions", "subject=198.51.100.2&lifetime=1h"), 303);
    flows.until_blocked(2, true);
    assert!(output(node, "decisions remove 198.51.100.2").starts_with("removed 1 decision"));

    let mut new = json!({"subject": "198.51.100.3", "action": "limit", "lifetime_s": 2});
    client.send("POST /v1/decisions", &new).assert_problem(422, "flows_per_s");
    new["action"] = json!("block");
    client.send("POST /v1/decisions", &new).json(201);
    flows.until_blocked(3, false);
    assert!(decisions(client).is_empty());
    assert!(client.get("/v1/audit").to_string().contains("decide on 198.51.100.3"));
    assert!(refusal(node, "decisions list --tenant other").contains("no tenant"));
}

#[test]
fn a_chain_without_feedback_refuses_decisions_until_it_gets_the_function() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node, client }] = cluster(scratch.path());
    assert_eq!(client.get("/v1/decisions")["mode"], "off");
    assert!(refusal(&node, "decisions add 198.51.100.1 --block").contains("add \"feedback\""));
    let file = scratch.path().join("settings.toml");
    edit(&node, &file, "\"firewall\",", "\"feedback\", \"firewall\",");
    output(&node, &format!("config apply {}", file.display()));
    eventually(|| node.run("decisions add 198.51.100.1 --block").status.success().then_some(()));
}

/// Starts a fail2ban with one jail. All its files are in the test's directory.
fn start_fail2ban(directory: &Path, address: &str, token: &str) -> KillOnDrop {
    let place = directory.display();
    let action = include_str!("../../../packaging/fail2ban/nearstate.conf");
    let daemon = format!(
        "[Definition]\nloglevel = ERROR\nlogtarget = STDERR\nsyslogsocket = auto\n\
         socket = {place}/socket\npidfile = {place}/pid\ndbfile = None\ndbpurgeage = 1d\n\
         allowipv6 = yes\n"
    );
    let jail = format!(
        "[shop]\nenabled = true\nfilter = shop\nlogpath = {place}/shop.log\nbackend = polling\n\
         usedns = no\nignoreself = false\nmaxretry = 2\nfindtime = 600\nbantime = -1\n\
         action = nearstate[url=\"http://{address}\", header_file=\"{place}/header\", \
         curl_options=\"--noproxy '*'\"]\n"
    );
    let filter = "[Definition]\nfailregex = failed login from <ADDR>$\ndatepattern = EPOCH\n";
    let now_s = nearstate_store::host::clock::wall_ms() / 1000;
    let failures =
        ["198.51.100.7", "2001:db8::7"].map(|host| format!("{now_s} failed login from {host}\n"));
    for (name, text) in [
        ("fail2ban.conf", &*daemon),
        ("jail.conf", &jail),
        ("filter.d/shop.conf", filter),
        ("action.d/nearstate.conf", action),
        ("header", &format!("Authorization: Bearer {token}\n")),
        ("shop.log", &failures.concat().repeat(2)),
    ] {
        let path = directory.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let mut server = Command::new("fail2ban-server");
    server.arg("-c").arg(directory).args(["-f", "start"]).stdin(Stdio::null());
    KillOnDrop(server.spawn().unwrap())
}

#[test]
fn fail2ban_adds_and_removes_blocks_with_the_shipped_action() {
    if !nearstate_test_needs::programs(&["fail2ban-server", "fail2ban-client", "curl"]) {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let (served, files) = (alone(scratch.path()), scratch.path().join("fail2ban"));
    let token = output(&served.node, "token create fail2ban --role operator");
    let _fail2ban = start_fail2ban(&files, &served.client.address, &token);
    let made = eventually(|| Some(decisions(&served.client)).filter(|all| all.len() == 2));
    assert_eq!(
        [&made[0]["by"], &made[0]["reason"]],
        ["fail2ban-shop", "2 failures in the jail shop"]
    );
    let mut flows = Flows::at(&served);
    flows.until_blocked(7, true);

    output(&served.node, "decisions add 2001:db8::7 --block");
    let mut unban = Command::new("fail2ban-client");
    assert!(unban.arg("-c").arg(&files).args(["unban", "--all"]).status().unwrap().success());
    flows.until_blocked(7, false);
    let left = eventually(|| Some(decisions(&served.client)).filter(|all| all.len() == 1));
    assert_eq!(left[0]["by"], "operator");
}
