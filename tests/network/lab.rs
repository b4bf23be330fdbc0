//! Creates a lab, runs experiments with third-party clients in it, and removes it.
//!
//! `NEARSTATE_LAB=all` also tests Linux, which must pass, and a faulty host, which must fail. It
//! kills the owner under a few hundred downloads.

use crate::rig::{PROGRAM, can_use};
use nearstate_test_needs::{Need, skip};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// Programs that every lab needs.
const PROGRAMS: &[&str] = &["nft", "ethtool", "sysctl", "conntrack", "nginx", "curl", "ping"];

/// A lab that is removed at the end of the test.
pub(crate) struct Lab {
    name: String,
    out: tempfile::TempDir,
}

impl Lab {
    pub(crate) fn up(name: &str, config: &str) -> Option<Self> {
        if !can_use(PROGRAMS) {
            return None;
        }
        let name = format!("{name}-{}", std::process::id());
        let lab = Self { name, out: tempfile::tempdir().unwrap() };
        let path = lab.out.path().join("lab.toml");
        std::fs::write(&path, config).unwrap();
        lab.says("up", &["--config", path.to_str().unwrap()]);
        Some(lab)
    }

    /// Number of packets that a steerer redirected until it ended.
    fn steered(&self, side: &str) -> u64 {
        let log =
            Path::new("/run/nearstate-lab").join(&self.name).join(format!("steer-{side}.log"));
        let said = std::fs::read_to_string(log).unwrap();
        let count = said.split_whitespace().find_map(|word| word.strip_prefix("steered="));
        count.unwrap_or_else(|| panic!("it told no counts: {said}")).parse().unwrap()
    }

    pub(crate) fn run(&self, command: &str, more: &[&str]) -> (bool, String) {
        let words = command.split(' ').chain(["--name", &self.name]);
        let output = Command::new(PROGRAM).arg("lab").args(words).args(more).output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&said).into_owned())
    }

    fn says(&self, command: &str, more: &[&str]) -> String {
        let (succeeded, said) = self.run(command, more);
        assert!(succeeded, "{command}: {said}");
        said
    }

    /// Runs an experiment, and returns its report.
    pub(crate) fn finds(&self, experiment: &str, more: &[&str]) -> Value {
        let out = self.out.path().to_str().unwrap();
        self.says(&format!("run {experiment} --out {out}"), more);
        let report = self.out.path().join(format!("lab-{experiment}.json"));
        serde_json::from_str(&std::fs::read_to_string(report).unwrap()).unwrap()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.run("down", &[]);
    }
}

fn all() -> bool {
    std::env::var("NEARSTATE_LAB").is_ok_and(|wanted| wanted == "all")
}

#[test]
fn a_lab_is_created_once_and_removed_completely() {
    let Some(lab) = Lab::up("lab-life", "") else { return };
    let (again, said) = lab.run("up", &[]);
    assert!(!again && said.contains("lab down"), "{said}");
    let clients = format!("{}-clients", lab.name);
    assert!(lab.says("status", &[]).contains(&clients));
    // A forgotten program still runs in the lab.
    let mut left =
        Command::new("ip").args(["netns", "exec", &clients, "sleep", "1000"]).spawn().unwrap();
    while !lab.says("status", &[]).contains("sleep") {}
    lab.says("down", &[]);
    assert!(!left.wait().unwrap().success(), "it was killed");
    lab.says("down", &[]);
    assert!(!Path::new("/run/netns").join(clients).exists());
    assert!(!Path::new("/run/nearstate-lab").join(&lab.name).exists());
    let (is_there, said) = lab.run("run judges", &[]);
    assert!(!is_there && said.contains("lab up"), "{said}");
}

#[test]
fn a_failed_case_changes_the_exit_code_only_with_check() {
    let Some(lab) = Lab::up("lab-check", "") else { return };
    let out = lab.out.path().to_str().unwrap();
    // The experiment has no run for this system.
    let command = format!("run failure --systems plain --out {out}");
    lab.says(&command, &[]);
    let (succeeded, said) = lab.run(&command, &["--check"]);
    assert!(!succeeded && said.contains("FAILED: no case has run"), "{said}");
}

#[test]
fn soak_refuses_what_it_cannot_run() {
    let Some(lab) = Lab::up("lab-no-soak", "nodes = 2") else { return };
    for (words, reason) in [
        ("soak", "at least `nodes = 3`"),
        ("soak --minutes 0", "`--minutes` is 0; it must be from 1"),
        ("soak --systems pair", "only the system `cluster`"),
        ("idle --seed 1", "only the experiment `soak`"),
    ] {
        let (succeeded, said) = lab.run(&format!("run {words}"), &[]);
        assert!(!succeeded && said.contains(reason), "{words}: {said}");
    }
}

#[test]
fn speed_refuses_what_it_cannot_measure() {
    let Some(lab) = Lab::up("lab-refusal", "nodes = 1") else { return };
    for (flags, reason) in [
        ("--rounds 0", "`--rounds` is 0; it must be from 1 to 100"),
        ("--seconds 0.01", "is 10; it must be from 100 to 60000"),
        ("--seconds soon", "a number of seconds"),
        ("--systems pair", "only the systems"),
    ] {
        let (succeeded, said) = lab.run(&format!("run speed {flags}"), &[]);
        assert!(!succeeded && said.contains(reason), "{flags}: {said}");
    }
}

#[test]
#[ignore = "long: .ci/long programs"]
fn no_short_connection_fails_at_any_gateway_or_through_a_kill() {
    let Some(lab) = Lab::up("lab-short", "") else { return };
    let found = lab.finds("connections", &["--rounds", "1", "--seconds", "0.3", "--check"]);
    assert!(!found["kills"].as_array().unwrap().is_empty(), "{found}");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn connections_survive_the_active_host_only_with_the_cluster() {
    let Some(lab) = Lab::up("lab-balancer", "") else { return };
    let found = lab.finds("balancer", &["--rounds", "1", "--seconds", "1", "--check"]);
    for key in ["failed_transactions", "broken_connections"] {
        assert!(found[key]["pair"][0].as_f64() > Some(0.0), "{found}");
        assert_eq!(found[key]["cluster"][0], 0.0, "{found}");
    }
}

#[test]
#[ignore = "long: .ci/long suricata"]
fn real_clients_reach_only_allowed_domains() {
    let Some(lab) = Lab::up("lab-domains", "") else { return };
    let found = lab.finds("domains", &["--rounds", "1", "--check"]);
    let memory_mb = |list: &str| found["memory_mb"][list][0].as_f64().unwrap();
    assert!(memory_mb("100,000 names") - memory_mb("10 names") < 30.0, "{found}");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn speed_compares_each_system_with_nftables_on_the_same_route() {
    let Some(lab) = Lab::up("lab-speed", "") else { return };
    let found = lab.finds("speed", &["--rounds", "1", "--seconds", "0.3", "--check"]);
    let runs = found["runs"].as_array().unwrap();
    assert_eq!(runs.len(), 3 * 2 * 3, "loads, routes and systems: {found}");
    for run in runs {
        let is_beside = |other: &&Value| ["load", "route"].iter().all(|key| other[key] == run[key]);
        let nftables = runs.iter().filter(is_beside).find(|other| other["system"] == "nftables");
        for figure in ["throughput", "processor_time"] {
            let median = |run: &Value| run[figure]["median"].as_f64().unwrap();
            let ratio = median(run) / median(nftables.unwrap());
            assert!((run[figure]["of_nftables"].as_f64().unwrap() - ratio).abs() < 1e-6, "{run}");
        }
        let is_cluster = run["system"] == "cluster";
        assert_eq!(run["kernel_path_percent"].is_number(), is_cluster, "{run}");
        assert_eq!(run["hosts"], if is_cluster && run["route"] == "routed" { 3 } else { 1 });
    }
    assert!(lab.steered("inside") > 0 && lab.steered("outside") > 0);
}

#[test]
#[ignore = "long: .ci/long programs"]
fn inspected_downloads_survive_lost_packets() {
    let Some(lab) = Lab::up("lab-loss", "") else { return };
    let found = lab.finds("loss", &["--downloads=2", "--at-once=1", "--size-kb=3000", "--check"]);
    assert_eq!(found["runs"][1]["chain"], "firewall,nat,ips", "{found}");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn a_switch_sees_one_move_for_a_failover() {
    let Some(lab) = Lab::up("lab-switch", "").filter(|_| can_use(&["keepalived"])) else { return };
    let found = lab.finds("switch", &["--rounds=1", "--check"]);
    assert_eq!(found["nodes"][0]["failover_moves"], 1, "{found}");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn no_download_fails_between_frr_and_bird() {
    let Some(lab) = Lab::up("lab-bgp", "").filter(|_| can_use(&["bird", "vtysh"])) else { return };
    let found = lab.finds("bgp", &["--rounds=1", "--check"]);
    assert_eq!(found["steps"].as_array().unwrap().len(), 8, "{found}");
    let found = lab.finds("bgp-unnumbered", &["--rounds=1", "--check"]);
    assert_eq!(found["steps"].as_array().unwrap().len(), 8, "{found}");
    let found = lab.finds("routes", &["--check"]);
    assert_eq!([&found["node"]["routes"], &found["bird"]["routes"]], [600_000; 2], "{found}");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn the_load_adds_and_removes_nodes_and_no_packet_is_lost() {
    let Some(lab) = Lab::up("lab-elastic", "") else { return };
    let found = lab.finds("elasticity", &["--check"]);
    let steps = found["steps"].as_array().unwrap();
    let of = |cause: &str| steps.iter().find(|step| step["cause"] == cause).unwrap();
    assert!(of("overload")["serves_after_s"].is_number(), "{found}");
    assert!(of("death")["serves_after_s"].is_number(), "{found}");
    assert_eq!([&of("death")["nodes"], &of("low load")["nodes"]], [3, 1], "{found}");
}

/// Every packet goes to a random node.
#[test]
#[ignore = "long: .ci/long programs"]
fn third_party_clients_work_through_a_cluster() {
    pass_the_judges("packets");
}

/// Steerers leave packets that are too long to the kernel, which reports the MTU to their senders.
#[test]
#[ignore = "long: .ci/long programs"]
fn third_party_clients_work_behind_steerers() {
    pass_the_judges("owners");
}

fn pass_the_judges(steering: &str) {
    // PPTP clients of all namespaces meet at one socket in /var/run/pptp, so labs take turns.
    static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let config = format!("steering = \"{steering}\"");
    let Some(lab) = Lab::up(&format!("judges-{steering}"), &config) else { return };
    let systems = if all() { "nftables,wrong,cluster" } else { "cluster" };
    let found = lab.finds("judges", &["--systems", systems]);
    let cases = found["cases"].as_array().unwrap();
    assert!(cases.len() > 10);
    for case in cases {
        for (system, verdict) in case["systems"].as_object().unwrap() {
            let word = verdict["verdict"].as_str().unwrap();
            let name = &case["case"];
            if word == "not installed" {
                skip(Need::Programs, format!("{name}: {} is not installed", case["judge"]));
                continue;
            }
            let expected = if system == "wrong" { "failed" } else { "passed" };
            assert_eq!(word, expected, "{name} with {system}: {}", verdict["said"]);
        }
    }
}

/// Each packet may arrive at another node than the one that created the mapping.
#[test]
#[ignore = "long: .ci/long programs"]
fn a_nat_filters_as_configured() {
    if !can_use(&["turnutils_natdiscovery"]) {
        return;
    }
    let Some(lab) = Lab::up("lab-filter", "steering = \"packets\"") else { return };
    let more: &[&str] = if all() { &[] } else { &["--systems", "cluster"] };
    let found = lab.finds("filtering", more);
    let runs = found["runs"].as_array().unwrap();
    assert!(runs.len() >= 3);
    for run in runs {
        assert_eq!(run["judged"], run["configured"], "{run}");
        // With endpoint-independent filtering, inside hosts can use the mapping too.
        let is_open = run["configured"] == "Endpoint Independent";
        assert_eq!(run["hairpins"], is_open, "{run}");
    }
}

/// Steerers send packets to the owner of their flow while it is alive.
#[test]
#[ignore = "long: .ci/long programs"]
fn no_download_is_lost_when_the_owner_dies() {
    kill_the_owner("owners");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn a_switch_steers_by_the_map_and_no_download_is_lost() {
    if !can_use(&["ovs-vswitchd", "ovsdb-server"]) {
        return;
    }
    kill_the_owner("switch");
}

fn kill_the_owner(steering: &str) {
    let config = format!("steering = \"{steering}\"");
    let Some(lab) = Lab::up(&format!("lab-{steering}"), &config) else { return };
    let count = if all() { "500" } else { "40" };
    let size = ["--downloads", count, "--at-once", "20", "--size-kb", "1000"];
    let found = lab.finds("failure", &[&["--systems", "cluster", "--check"][..], &size].concat());
    let runs = found["runs"].as_array().unwrap();
    assert!(runs.iter().any(|run| run["accident_at_s"].is_number()), "{found}");
    for run in runs {
        assert_eq!(run["failed"], 0, "{run}");
        assert!(run["kernel_path_percent"].is_number(), "{run}");
    }
    assert_eq!(found["steering"], steering);
    assert!(lab.steered("inside") > 0 && lab.steered("outside") > 0);
}
