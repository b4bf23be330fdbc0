//! Rules find the same flows as Suricata in the cases of `ids/`, whichever nodes get the packets.

use super::replayed::{self, Assignment};
use nearstate_nf_node::extension::TestCluster;
use nearstate_test_needs::capture;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// A capture with its rules, and the number of flows in which each rule raises an alert.
struct Case {
    directory: PathBuf,
    expected: Value,
}

fn cases() -> Vec<Case> {
    let Some(all) = capture("ids") else { return Vec::new() };
    let read = |entry: std::io::Result<std::fs::DirEntry>| {
        let directory = entry.unwrap().path();
        let text = std::fs::read(directory.join("expected.json")).unwrap();
        Case { directory, expected: serde_json::from_slice(&text).unwrap() }
    };
    let cases: Vec<_> = std::fs::read_dir(all).unwrap().map(read).collect();
    assert!(cases.len() >= 30, "cases are missing");
    cases
}

impl Case {
    fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.expected["vars"].as_object().into_iter().flatten();
        all.map(|(name, value)| (name.as_str(), value.as_str().unwrap()))
    }

    /// Returns how the pairs of rule and flow differ from the expected ones.
    fn fault(&self, way: &str, found: &BTreeSet<(u64, u64)>) -> Option<String> {
        let wanted = self.expected["flows"].as_object().unwrap().iter();
        let wanted = wanted.map(|(sid, flows)| (sid.parse().unwrap(), flows.as_u64().unwrap()));
        let wanted: BTreeMap<u64, u64> = wanted.filter(|(_, flows)| *flows > 0).collect();
        let mut flows = BTreeMap::new();
        found.iter().for_each(|(sid, _)| *flows.entry(*sid).or_default() += 1);
        (flows != wanted)
            .then(|| format!("{}, {way}: {flows:?}, not {wanted:?}", self.expected["name"]))
    }

    fn in_pipes(&self, way: Assignment) -> Option<String> {
        let text = std::fs::read_to_string(self.directory.join("rules")).unwrap();
        let variables = self.variables().map(|(name, value)| (name.to_owned(), value.into()));
        let variables: toml::Table = variables.collect();
        let settings = toml::toml! {
            [chain]
            functions = ["ips"]
            [chain.ips]
            mode = "alert-only"
            rules = [text]
            variables = variables
        };
        let mut cluster = TestCluster::new(&settings.to_string()).unwrap();
        let mut found = BTreeSet::new();
        let packets = replayed::read(&self.directory.join("input.pcap"));
        replayed::send(&packets, &mut cluster, way, |cluster, _| {
            found.extend(cluster.take_alerts().iter().map(|it| (it.rule.sid.into(), it.flow_id)));
        });
        self.fault(&format!("{way:?}"), &found)
    }

    /// Runs the command. Returns its lines, and what it has told.
    fn inspect(&self, flags: &str) -> (Vec<Value>, String) {
        let output = Command::new(env!("CARGO_BIN_EXE_nearstate"))
            .args(["inspect", "--rules", "rules", "--pcap", "input.pcap"])
            .args(self.variables().map(|(name, value)| format!("--var={name}={value}")))
            .args(flags.split_whitespace())
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{} {flags}: {told}", self.expected["name"]);
        let lines = String::from_utf8(output.stdout).unwrap();
        (lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect(), told)
    }

    fn by_command(&self, flags: &str) -> Option<String> {
        let (lines, told) = self.inspect(flags);
        assert_eq!(told.contains("killing"), flags.contains("--kill"), "{flags}: {told}");
        let number = |value: &Value| value.as_u64().unwrap();
        let pair =
            |line: &Value| (number(&line["alert"]["signature_id"]), number(&line["flow_id"]));
        self.fault(flags, &lines.iter().map(pair).collect())
    }
}

#[test]
fn all_cases_have_their_flows_with_random_pipes_and_kills() {
    let faults: Vec<_> =
        cases().iter().filter_map(|case| case.in_pipes(Assignment::Killed)).collect();
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
#[ignore = "long: .ci/long captures"]
fn all_cases_have_their_flows_at_one_node_at_three_and_with_a_kill() {
    let ways = ["", "--nodes 3 --steer random", "--nodes 3 --steer random --kill 50"];
    let faults = |case: &Case| ways.map(|flags| case.by_command(flags));
    let faults: Vec<_> = cases().iter().flat_map(faults).flatten().collect();
    assert!(faults.is_empty(), "{faults:#?}");
}
