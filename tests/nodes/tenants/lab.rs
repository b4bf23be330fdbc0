//! Short runs of `nearstate lab run tenants`. They assert no times.

use crate::process::PROGRAM;
use serde_json::Value;
use std::process::{Command, Output};

fn run(words: &str) -> (Output, Value) {
    let out = tempfile::tempdir().unwrap();
    let mut command = Command::new(PROGRAM);
    command.args(["lab", "run"]).args(words.split(' ')).arg("--out").arg(out.path());
    let output = command.output().unwrap();
    let report = std::fs::read(out.path().join("lab-tenants.json")).unwrap_or_default();
    (output, serde_json::from_slice(&report).unwrap_or_default())
}

fn report(words: &str) -> Value {
    let (output, report) = run(words);
    assert!(output.status.success(), "{}{report:#}", String::from_utf8_lossy(&output.stderr));
    report
}

#[test]
fn no_packet_crosses_and_the_usage_is_right_through_a_flood_and_a_kill() {
    let report = report("tenants --tenants 12 --parts isolation --seconds 0.5");
    assert_eq!(report["packets"]["crossed"], 0);
    assert!(report["packets"]["checked"].as_u64().unwrap() > 12 * 64, "{report:#}");
    let before = &report["usage_before_the_kill"];
    assert_eq!(before["metered"], before["at_sinks"]);
    assert_eq!(report["usage_after_an_orderly_end"]["gaps"], 1);
    assert!(report["streams_around_the_kill"]["strays"]["sent"].as_u64().unwrap() > 0);
}

#[test]
fn each_measurement_of_tenants_gives_its_figures() {
    let parts = "growth,throughput,flood,metering";
    let report = report(&format!("tenants --tenants 4 --parts {parts} --rounds 1 --seconds 0.1"));
    assert_eq!(report["idle_tenant"]["kib_by_node"].as_array().unwrap().len(), 3);
    assert_eq!(report["new_tenant"]["first_packet_ms"].as_array().unwrap().len(), 1);
    for name in [
        "packets_of_many_tenants",
        "packets_beside_a_flood",
        "new_flows_beside_a_flood",
        "packets_with_metering",
        "new_flows_with_metering",
    ] {
        for ratio in ["ratio", "ratio_by_pipe_time", "ratio_by_node_time"] {
            assert!(report[name][ratio].as_f64().unwrap() > 0.0, "{name}: {report:#}");
        }
    }
}

#[test]
fn tenants_in_the_kernel_path_stay_apart_through_changes_and_a_kill() {
    if !nearstate_test_needs::root()
        || !nearstate_test_needs::tcx()
        || !nearstate_test_needs::programs(&["ip", "tc", "ethtool", "nft", "sysctl"])
    {
        return;
    }
    let report = report("tenants --parts kernel --rounds 1 --seconds 0.2");
    assert_eq!(report["kernel_left_out"], Value::Null, "{report:#}");
}

#[test]
fn options_that_the_experiment_cannot_follow_are_refused() {
    for (words, why) in [
        ("tenants --tenants 1", "--tenants"),
        ("tenants --tenants 1901", "1900"),
        ("tenants --systems nftables", "only the system `cluster`"),
        ("speed --parts flood", "only the experiment `tenants`"),
    ] {
        let (Output { status, stderr, .. }, _) = run(words);
        let said = String::from_utf8_lossy(&stderr);
        assert!(!status.success() && said.contains(why), "{words}: {said}");
    }
}
