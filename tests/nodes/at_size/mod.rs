//! Runs every command and every reading route against one large cluster, and judges the answers.
//!
//! `docs/development/size.md` describes the check, and how a feature adds to it.

mod answers;
mod definitions;
mod items;
mod network;
mod report;
mod site;
mod size;
mod steps;
mod switch;

use nearstate_test_needs as needs;
use report::Report;
use site::Site;
use size::Size;

/// The commands that no step runs, each with its reason. An entry includes the subcommands.
const EXEMPT: &[(&str, &str)] = &[
    ("demo", "starts a cluster of its own"),
    ("orchestrate", "starts a cluster of its own"),
    ("lab", "starts clusters of its own"),
    ("bench", "starts clusters of its own"),
    ("sim", "simulates clusters of its own"),
    ("inspect", "reads a capture, without a cluster or with its own"),
    ("init", "starts a cluster of its own"),
    ("invite", "copies one node's file, whatever the cluster has"),
    ("join", "starts a node with that copy"),
    ("import", "reads files, without a cluster"),
    ("take-over", "needs a silent cluster; tests/network/walk has one"),
    ("completion", "describes only the program"),
    ("manual", "describes only the program"),
];

fn check(mut size: Size) {
    if let Ok(flows) = std::env::var("NEARSTATE_FLOWS") {
        size.hosts = flows.parse::<u32>().unwrap() / size.flows_of_host;
    }
    if !(needs::root() && needs::programs(network::PROGRAMS)) {
        return;
    }
    // The thread moves into a network namespace, so it must not be one of the test runner.
    let run = move || {
        let mut site = Site::new(size);
        let mut report = Report::default();
        let is_loaded = steps::LOAD.iter().all(|step| report.run(step, &mut site));
        if is_loaded {
            let selection = std::env::var("NEARSTATE_STEPS").unwrap_or_default();
            for step in steps::CHECKS {
                if selection.split(',').any(|start| step.name.starts_with(start)) {
                    report.run(step, &mut site);
                }
            }
            if selection.is_empty() {
                report.failures.extend(definitions::forgotten(&site));
            }
        }
        report.print_times();
        report.failures
    };
    let failures = std::thread::spawn(run).join().unwrap();
    assert!(failures.is_empty(), "{} failures:\n\n{}", failures.len(), failures.join("\n\n"));
}

#[test]
fn all_answers_are_right_beyond_the_limits_of_messages() {
    check(Size::SMALL);
}

#[test]
#[ignore = "long: .ci/long size"]
fn all_answers_are_right_at_real_size() {
    check(Size::FULL);
}
