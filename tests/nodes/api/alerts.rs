//! Loads signatures into real nodes under traffic, and finds their alerts in files, commands, API,
//! dashboard and metrics, also after a kill.

use super::{Served, cluster_of, eventually, output};
use crate::backup::restore;
use crate::outputs::request;
use crate::process::{CLUSTER, Starting, command, form, own_address};
use crate::sender::Sender;
use crate::settings::{host, refusal};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// The last rule has a byte that is not UTF-8.
const RULES: &[u8] = b"alert udp any any -> any any (msg:\"<b>\"; unheard_of; sid:1;)\n\
    drop udp $BAD any -> any any (content:\"?\"; priority:1; sid:2;)\n\
    alert udp 10.0.0.3 any -> any any (msg:\"<img src=x> caf\xe9\"; content:\"?\"; sid:3;)\n";
const TABLE: &str = "\n[chain.ips]\nrules_file = ['own.rules', 'many.rules']\n\
                     variables = { BAD = ['10.0.0.2'] }\n";

fn with_ips(document: &str) -> String {
    document.replace("\"firewall\",", "\"firewall\", \"ips\",") + TABLE
}

/// Writes the rule files. `NEARSTATE_SIGNATURES` sets the number of rules that never match.
fn write_rules(directory: &Path) -> u64 {
    let count = std::env::var("NEARSTATE_SIGNATURES").map_or(500, |it| it.parse().unwrap());
    let rule = |sid: u64| {
        let (word, message) = (sid.wrapping_mul(0x9e37_79b9_7f4a_7c15), "m".repeat(420));
        format!(
            "alert tcp any any -> any any (msg:\"{message}\"; content:\"{word:x}\"; sid:{sid};)\n"
        )
    };
    fs::write(directory.join("many.rules"), (100..100 + count).map(rule).collect::<String>())
        .unwrap();
    fs::write(directory.join("own.rules"), RULES).unwrap();
    count + 2
}

/// Returns the lines in the file of a node.
fn written(directory: &Path, node: &str) -> Vec<Value> {
    let text = fs::read_to_string(directory.join(format!("{CLUSTER}.{node}.eve.json"))).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Applies the rules while new flows pass.
fn apply_under_traffic(directory: &Path, all: &[Served; 3], loaded: u64) {
    let (node, file) = (&all[0].node, directory.join("settings.toml"));
    let apply = format!("config apply {}", file.display());
    let document = with_ips(&output(node, "config show"));
    fs::write(&file, format!("{document}unsupported = 'refuse'")).unwrap();
    assert!(refusal(node, &apply).contains("own.rules:1:"));
    fs::write(&file, document.replace("'many.rules'", "'settings.toml'")).unwrap();
    assert!(refusal(node, &apply).contains("no rule of settings.toml can be loaded"));
    assert!(!directory.join(format!("{CLUSTER}.n1.eve.json")).exists());

    fs::write(&file, document).unwrap();
    let mut sender = Sender::new(&all[1].node);
    let report = std::thread::scope(|scope| {
        let applying = scope.spawn(|| node.json(&apply).1);
        for port in (5000..5100).cycle().take_while(|_| !applying.is_finished()) {
            sender.external_of(nearstate_store::Endpoint { port, ..host(9) });
        }
        applying.join().unwrap()
    });
    assert_eq!(report["effects"][1], format!("ips: {loaded} rules loaded, 1 skipped"), "{report}");
    let warning = report["warnings"][0].as_str().unwrap();
    assert!(warning.starts_with("own.rules:1:") && warning.contains("unheard_of"), "{report}");
}

#[test]
fn alerts_of_new_rules_are_seen_everywhere_and_outlast_their_node() {
    let scratch = tempfile::tempdir().unwrap();
    let (directory, metrics) = (scratch.path(), format!("{}:9464", own_address()));
    let loaded = write_rules(directory);
    let mut all =
        cluster_of::<3>(directory, &format!("metrics = '{metrics}'\n{}", form(directory)));
    apply_under_traffic(directory, &all, loaded);

    // The file has the line as soon as the packet has left.
    Sender::new(&all[2].node).external_of(host(3));
    all[2].node.end_by(Signal::KILL);
    let lines = written(directory, "n3");
    assert_eq!(lines[0]["alert"]["signature"], "<img src=x> café");
    assert!(lines[0]["src_ip"] == "10.0.0.3" && lines[0]["host"] == "n3", "{lines:?}");

    let Served { node, client } = &all[0];
    let mut sender = Sender::new(node);
    sender.external_of(host(3));
    sender.be_denied(host(2));
    let blocked = eventually(|| {
        let listed = node.run("watch alerts --once --json --count 1 action=blocked severity=1");
        serde_json::from_slice::<Value>(&listed.stdout).ok()
    });
    assert!(blocked["sid"] == 2 && blocked["id"] == blocked["eve"]["alert_id"], "{blocked}");
    assert!(written(directory, "n1").contains(&blocked["eve"]));
    let text = node.printed("watch alerts --once sid=3");
    assert!(text.contains("allowed 3 ") && !text.contains("blocked"), "{text}");

    let list = client.get("/v1/alerts?filter=host%3D10.0.0.2");
    assert_eq!(list["alerts"][0], blocked);
    let later = client.get(&format!("/v1/alerts?cursor={}", list["next"].as_str().unwrap()));
    assert_eq!(later["alerts"], json!([]));
    let rules = &client.get("/v1/signatures")["signatures"];
    assert!(rules["loaded"] == loaded && rules["first_skipped"][0]["line"] == 1, "{rules}");
    let page = String::from_utf8(client.call("GET /alerts").bytes(200)).unwrap();
    assert!(page.contains("&lt;img src=x&gt; café") && page.contains("unheard_of"), "{page}");
    let scraped = request(&metrics, "GET /metrics");
    for series in [
        "nearstate_signature_alerts_total{sid=\"2\"} ",
        "nearstate_signatures{state=\"skipped\"} 1\n",
        "nearstate_alert_file_failing 0\n",
    ] {
        assert!(scraped.contains(series), "{series} is not in {scraped}");
    }
    assert!(!scraped.contains("nearstate_alerts_total{action=\"blocked\",severity=\"1\"} 0"));
}

#[test]
fn the_rules_of_a_founder_are_checked_and_reach_joining_nodes_and_backups() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let loaded = write_rules(directory);
    let founder = format!("alerts-file = 'missing/eve.json'\n{}", with_ips(&form(directory)));
    let checked = command(directory, "n1.toml", &founder).arg("--check").output().unwrap();
    assert!(String::from_utf8_lossy(&checked.stdout).contains(&format!("{loaded} rules loaded")));
    assert!(String::from_utf8_lossy(&checked.stderr).contains("warning: own.rules:1:"));
    // The founder cannot write its alerts, which stops no packet.
    let all = cluster_of::<2>(directory, &founder);
    for Served { node, .. } in &all {
        let mut sender = Sender::new(node);
        sender.external_of(host(3));
        sender.be_denied(host(2));
    }
    assert!(written(directory, "n2").iter().any(|line| line["alert"]["action"] == "blocked"));

    let (elsewhere, backup) = (tempfile::tempdir().unwrap(), directory.join("backup"));
    output(&all[1].node, &format!("backup {}", backup.display()));
    drop(all);
    let command = restore(elsewhere.path(), &form(elsewhere.path()), &backup);
    let restored = Starting::new(elsewhere.path(), "n1.toml", command).ready();
    let mut sender = Sender::new(&restored);
    sender.external_of(host(4));
    sender.be_denied(host(2));
}

#[test]
fn an_expired_flow_is_logged_and_a_skipped_drop_is_a_problem() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let [Served { node, .. }] = &cluster_of::<1>(directory, &form(directory));
    let mut document: toml::Table = with_ips(&output(node, "config show")).parse().unwrap();
    document["chain"].as_table_mut().unwrap().extend(toml::toml! {
        firewall = { log_flows = true }
        timeouts = { udp_s = 3, dns_s = 3 }
        ips = { rules_file = "rules", dataset_file = "names" }
    });
    let rules = "drop ip any any -> any any (odd; sid:1;)\n\
        pass tls any any -> any any (tls.sni; dataset:isset,a,type string,load names; sid:2;)";
    fs::write(directory.join("rules"), rules).unwrap();
    fs::write(directory.join("names"), "YS50ZXN0").unwrap();
    let file = directory.join("settings.toml");
    fs::write(&file, document.to_string()).unwrap();
    output(node, &format!("config apply {}", file.display()));
    Sender::new(node).external_of(host(3));

    let line: Value = eventually(|| {
        let text = fs::read_to_string(directory.join(format!("{CLUSTER}.n1.eve.json"))).ok()?;
        text.lines().next()?.parse().ok()
    });
    assert!(line["event_type"] == "flow" && line["src_ip"] == "10.0.0.3", "{line}");
    assert!(line["flow"]["reason"] == "timeout" && line["community_id"].is_string(), "{line}");
    assert!(line["flow"]["end"].as_str() < line["timestamp"].as_str(), "{line}");
    let status = node.run("status --strict");
    assert!(
        !status.status.success() && String::from_utf8_lossy(&status.stdout).contains("ips skips")
    );
}
