//! The table and the cases of the experiment `bgp`.

use super::{Row, Step};
use crate::network::check::Case;
use crate::network::report::LabReport;
use crate::network::system_under_test::System;
use nearstate_text::{Align, TextTable};
use serde_json::json;
use std::time::Duration;

pub(super) const fn words(step: Step) -> &'static str {
    match step {
        Step::Added => "node added",
        Step::RollingRestart => "rolling restart",
        Step::Killed => "node killed",
        Step::Stopped => "node stopped",
    }
}

fn all_ms(times: &[Duration]) -> Vec<f64> {
    times.iter().map(|time| time.as_micros() as f64 / 1e3).collect()
}

/// The times of BFD are spread evenly over an interval, so the mean is steadier than the median.
fn mean_ms(times: &[Duration]) -> Option<f64> {
    (!times.is_empty()).then(|| all_ms(times).iter().sum::<f64>() / times.len() as f64)
}

pub(super) fn of(rows: &[Row]) -> LabReport {
    let left = ["inside, outside", "step"].map(|title| (title, Align::Left));
    let right = ["downloads", "failed", "packets", "lost", "gone after ms", "BIRD", "ratio"];
    let mut table = TextTable::new(&[&left[..], &right.map(|it| (it, Align::Right))].concat());
    let mut cases = Vec::new();
    let mut steps = Vec::new();
    for Row { routers, step, downloads, packets, node_gone, bird_gone } in rows {
        let failures: Vec<_> = downloads.iter().filter_map(|it| it.failure.clone()).collect();
        let all = downloads.len() as u64;
        let failed = failures.len() as u64;
        let lost = packets.sent.saturating_sub(packets.received);
        let [node_ms, bird_ms] = [node_gone, bird_gone].map(|times| mean_ms(times));
        let ratio = node_ms.zip(bird_ms).map(|(node, bird)| node / bird);
        let figure =
            |it: Option<f64>, decimals| it.map_or("-".into(), |it| format!("{it:.decimals$}"));
        let names = [format!("{}, {}", routers[0].name(), routers[1].name()), words(*step).into()];
        let name = names.join(": ");
        let counts = [all, failed, packets.sent, lost].map(|count| count.to_string());
        let times = [figure(node_ms, 0), figure(bird_ms, 0), figure(ratio, 2)];
        table.row([&names[..], &counts, &times].concat(), failures.first().cloned());
        cases.push(Case::counted(System::Cluster, &name, failed, all, "downloads failed"));
        if step.signal().is_none() {
            let what = "packets were lost";
            cases.push(Case::counted(System::Cluster, &name, lost, packets.sent, what));
        }
        steps.push(json!({
            "inside": routers[0], "outside": routers[1], "step": step, "downloads": all,
            "downloads_failed": failed, "failures": failures, "packets": packets.sent,
            "packets_lost": lost, "node_gone_ms": all_ms(node_gone),
            "bird_gone_ms": all_ms(bird_gone), "ratio": ratio,
        }));
    }
    let json = json!({ "machine": crate::machine(), "steps": steps });
    LabReport { name: "bgp", table, json, plot: None, cases: Some(cases) }
}
