//! Runs `nearstate bench locality` in its smallest form, and checks its files.

use crate::process::PROGRAM;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Output};

const SHARES: [u64; 8] = [0, 25, 50, 75, 90, 95, 99, 100];

fn run(arguments: &[&str], directory: &Path) -> Output {
    let mut command = Command::new(PROGRAM);
    command.args(["bench", "locality", "--quick", "--flows", "256"]).args(arguments);
    command.current_dir(directory).output().unwrap()
}

#[test]
fn every_share_is_measured_and_every_packet_leaves() {
    let scratch = tempfile::tempdir().unwrap();
    let output = run(&["--only", "firewall", "--json", "a.json"], scratch.path());
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{errors}");
    assert_eq!(errors, "", "no progress bar without a terminal");
    let report = std::fs::read_to_string(scratch.path().join("a.json")).unwrap();
    let report: Value = serde_json::from_str(&report).unwrap();
    let points = report["points"].as_array().unwrap();
    for remote in ["shm", "tcp", "5us", "detour", "replica"] {
        let of_remote = points.iter().filter(|point| point["remote"] == remote);
        let shares: Vec<u64> =
            of_remote.map(|point| point["local_percent"].as_u64().unwrap()).collect();
        assert_eq!(shares, SHARES, "{remote}");
    }
    for point in points {
        assert!(point["packets"].as_u64().unwrap() > 0, "{point}");
        let figure = |name: &str| point[name].as_f64().unwrap();
        let names = ["packets_per_s", "latency_p50_us", "latency_p99_us", "reads_per_packet"];
        assert!(names.iter().all(|name| figure(name).is_finite() && figure(name) > 0.0), "{point}");
        let has_remote_reads = figure("remote_reads_per_packet") > 0.0;
        let is_remote = point["local_percent"] != 100 && point["remote"] != "detour";
        // On a busy machine a follower's lease may lapse, and it then asks the owner.
        assert!(has_remote_reads == is_remote || point["remote"] == "replica", "{point}");
    }
    let largest = &report["computed_by_size"][0]["sizes"][6];
    assert!(largest["packets_per_s_and_node"]["both"].as_f64().unwrap() > 0.0, "{largest}");
    assert!(std::fs::read_dir(scratch.path()).unwrap().count() == 1, "only the wanted file");
}

#[test]
fn commits_are_measured_with_and_without_holders() {
    let scratch = tempfile::tempdir().unwrap();
    let mut command = Command::new(PROGRAM);
    command.args(["bench", "commits", "--rounds", "1", "--json", "a.json"]);
    let output = command.current_dir(scratch.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report = std::fs::read_to_string(scratch.path().join("a.json")).unwrap();
    let report: Value = serde_json::from_str(&report).unwrap();
    let ratios = [0, 1, 2].map(|at| report["figures"][at]["ratio"].as_f64().unwrap());
    assert!(ratios.iter().all(|ratio| *ratio > 0.0), "{report:#}");
}

#[test]
fn unwritable_files_and_unknown_parts_are_reported_before_the_measurement() {
    let scratch = tempfile::tempdir().unwrap();
    for (arguments, code, words) in [
        (["--html", "missing/a.html"], 1, "cannot write missing/a.html"),
        (["--only", "carrier pigeon"], 1, "carrier pigeon"),
        (["--flows", "3"], 2, "--flows"),
    ] {
        let output = run(&arguments, scratch.path());
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{errors}");
        assert!(errors.contains(words), "{errors}");
        assert!(output.stdout.is_empty());
    }
}

#[test]
fn each_value_of_remote_is_measured_in_a_cluster_of_its_own() {
    let scratch = tempfile::tempdir().unwrap();
    let output = run(&["--only", "auto tcp", "--json", "a.json"], scratch.path());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report = std::fs::read_to_string(scratch.path().join("a.json")).unwrap();
    let report: Value = serde_json::from_str(&report).unwrap();
    let choices = report["choices"].as_array().unwrap();
    let shares: Vec<_> = choices.iter().map(|choice| &choice["local_percent"]).collect();
    assert_eq!(shares, [0, 50, 90], "{report:#}");
    for (choice, rule) in
        choices.iter().flat_map(|one| [(one, "read"), (one, "forward"), (one, "auto")])
    {
        assert!(choice["packets_per_s"][rule].as_f64().unwrap() > 0.0, "{choice}");
    }
    assert!(String::from_utf8(output.stdout).unwrap().contains("auto of the best"));
}
