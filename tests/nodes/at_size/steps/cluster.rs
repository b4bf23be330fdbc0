//! Reports on the whole cluster, and the loss of nodes.

use super::{flows, load, placement, store};
use crate::at_size::answers::{assert_same, column, item, list, number, sum, texts};
use crate::at_size::items::{self, LARGE};
use crate::at_size::site::{DURABLE, NODES, Site};
use crate::at_size::size::{ENTRIES_OF_FLOW, SHARDS};
use crate::outputs::request;
use nearstate_test_rig::command::ip;
use nearstate_test_rig::guards::KillOnDrop;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Instant;

pub(super) fn names() -> Vec<String> {
    texts(NODES.map(|node| format!("n{node}")))
}

pub(super) fn status(site: &mut Site) {
    let entries = store::entries(site);
    for status in [site.json("status"), site.get("/v1/status")] {
        assert_same(column(list(&status["nodes"]), "/name"), names());
        for node in list(&status["nodes"]) {
            let shards = list(&node["shards"]).iter().filter(|it| it["shard"] != 0);
            assert_eq!(shards.map(|it| number(&it["entries"])).sum::<u64>(), entries);
        }
        let sent = &item(&status["nodes"], "name", "n1")["counters"]["packets_out"];
        assert!(number(sent) > site.size.flows().into());
    }
    let words = Vec::from_iter(site.run("status").split_whitespace().map(str::to_owned));
    assert!(
        words
            .join(" ")
            .contains(&format!("with {} sessions", site.size.tenants * site.size.peers + 1))
    );
    assert_eq!(site.run("ready --metrics 127.0.0.1:9002").trim(), "ready");
}

pub(super) fn members(site: &mut Site) {
    let members = site.get("/v1/members");
    assert_same(column(list(&members["members"]), "/name"), names());
    assert!(list(&members["members"]).iter().all(|it| it["replicas"] == json!([0, 1, 2])));
    assert_eq!(site.get("/v1/server")["node"], "n3");
    assert_same(column(list(&site.get("/v1/load")["nodes"]), "/name"), names());
    for report in [site.json("upgrade status"), site.json("upgrade confirm")] {
        assert_eq!(report["level"], report["known_level"]);
        assert_eq!(list(&report["members"]).len(), NODES.len());
    }
    for report in [site.json("slots"), site.get("/v1/slots")] {
        let slots = list(&report["shards"]).iter().flat_map(|it| list(&it["slots"]));
        assert_same(slots.map(number).collect(), (0..64).collect());
    }
    let placement = site.get("/v1/placement");
    assert_eq!(sum(list(&placement["nodes"]), "entries"), store::entries(site));
    assert_eq!(site.json("shards")["shards"], SHARDS);
}

pub(super) fn metrics(site: &mut Site) {
    let began = Instant::now();
    let page = request("127.0.0.1:9001", "GET /metrics");
    site.note("GET /metrics", began, &page);
    let values = |name: &str| {
        let lines = page.lines().filter(|line| line.starts_with(&format!("{name}{{")));
        texts(lines.filter_map(|line| line.rsplit(' ').next()))
    };
    assert_eq!(values("nearstate_bgp_session_up"), ["1"]);
    let last = format!("tenant=\"{}\"", items::tenant(site.size.tenants));
    assert!(page.contains(&last), "no series has {last}");
}

/// The dashboard has no definitions to read. Each page must show one of the items.
pub(super) fn dashboard(site: &mut Site) {
    let size = site.size;
    let pages = [
        ("/", "n3".to_owned()),
        ("/map", "n3".to_owned()),
        ("/capacity", "198.19.0.".to_owned()),
        ("/flows", items::SERVER.to_string()),
        ("/drops?filter=rule-denied", items::denied(size.rules - 1).to_string()),
        ("/alerts", "Rule 1".to_owned()),
        ("/functions", "firewall".to_owned()),
        ("/backends", items::backend(size.services - 1, 0).to_string()),
        ("/decisions", items::offender(0).to_string()),
        ("/routing", "65000".to_owned()),
        ("/edge", "10.255.0.1".to_owned()),
        ("/rules", "blocked".to_owned()),
        ("/meter", items::BUSY_HOST.to_string()),
        ("/settings", items::rule(size.rules - 1)),
        ("/tenants", LARGE.to_owned()),
        ("/tenants/t1", items::tenant_address(1).to_string()),
    ];
    let lacking = pages.iter().filter(|(path, words)| !site.get_text(path).contains(words));
    assert_eq!(Vec::from_iter(lacking), Vec::<&(&str, String)>::new());
}

/// The steerer must get the settings, and find room for them in its tables.
pub(super) fn steerer(site: &mut Site) {
    let mut words = "steer --side outside --from from0".to_owned();
    for link in ["from", "n1-", "n2-", "n3-"] {
        ip(&format!("link add {link}0 up type veth peer name {link}1"));
        ip(&format!("link set {link}1 up"));
    }
    words.extend(names().iter().map(|name| format!(" --to {name}={name}-0")));
    // The steerer reads /sys, which must show the interfaces of this namespace.
    let own_sysfs =
        ["unshare", "--mount", "sh", "-ec", "mount -t sysfs sysfs /sys; exec \"$@\"", "sh"];
    let began = Instant::now();
    let mut steerer =
        KillOnDrop(site.command(&own_sysfs, &words).stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(steerer.stdout.take().unwrap()).lines().map(Result::unwrap);
    let said = Vec::from_iter(lines.by_ref().take(2)).join("; ");
    site.note(&words, began, &said);
    kill_process(Pid::from_child(&steerer), Signal::TERM).unwrap();
    steerer.wait().unwrap();
    assert!(said.ends_with("to 3 members; steering by version 1 of the settings"));
}

/// Kills the founder, which has its state only in memory, and lets it join again.
pub(super) fn lose_first_node(site: &mut Site) {
    let entries = store::entries(site);
    site.kill(1);
    flows::assert_answered(site, 2, flows::SAMPLE);
    site.until("status", |it| item(&it["nodes"], "name", "n1")["state"] != "alive");
    let forgotten = site.json("forget n1");
    site.start(1, &site.joining(1), &[]);
    placement::wait_for_own_shards(site);
    assert!(forgotten["applied"] == true && list(&forgotten["lost_shards"]).is_empty());
    load::routes(site);
    flows::assert_answered(site, 1, flows::SAMPLE);
    assert!(store::entries(site) >= entries);
}

/// Kills the durable node, reads its files, and starts it with them.
pub(super) fn restart_durable_node(site: &mut Site) {
    let entries = store::entries(site);
    site.kill(DURABLE);
    // The commands read a copy, because the cluster waits for the node for only 30 s.
    let mut copy = Command::new("cp");
    copy.args(["-a", &format!("test.n{DURABLE}.disk"), "copy"]).current_dir(site.directory());
    assert!(copy.status().unwrap().success());
    site.start(DURABLE, &site.joining(DURABLE), &[]);
    let verified = site.attempt("store verify copy --json");
    let tables = site.attempt("store stat --directory copy --json");
    placement::wait_for_own_shards(site);
    assert_eq!([verified.code, tables.code], [Some(0); 2], "{}{}", verified.errors, tables.errors);
    // Its files may lack the last changes, but not the flows.
    let stored = store::entries_in(&serde_json::from_str(&tables.output).unwrap());
    assert!(
        stored >= u64::from(ENTRIES_OF_FLOW) * site.flows.len() as u64,
        "{stored} of {entries} entries"
    );
    flows::assert_answered(site, DURABLE, flows::SAMPLE);
    site.api().wait_until_served();
}

/// A node logs an error if it cannot send an answer, even if the command then finds another way.
pub(super) fn logs(site: &mut Site) {
    for node in NODES {
        let log = site.log(node);
        let errors = log.lines().filter(|line| line.contains("ERROR") || line.contains("panicked"));
        assert_eq!(Vec::from_iter(errors.take(3)), [""; 0], "n{node}");
    }
}
