//! The report of a soak: a table of verdicts, the whole history as JSON, and a plot of the memory.

use super::history::{History, Process};
use super::judge::{Outcome, Verdict, judge};
use crate::network::check::Case;
use crate::network::report::LabReport;
use crate::network::system_under_test::System;
use crate::plot::{Line, Plot};
use nearstate_text::{Align, TextTable};
use serde::Serialize;
use serde_json::json;

/// A part of the soak that this run lacks.
#[derive(Clone, Debug, Serialize)]
pub(super) struct LeftOut {
    pub(super) name: String,
    /// The kind of the reason, for the table.
    pub(super) cause: &'static str,
    pub(super) reason: String,
}

pub(super) fn report(
    seed: u64,
    minutes: u32,
    history: &History,
    left_out: &[LeftOut],
) -> LabReport {
    let verdicts = judge(history);
    let case = |verdict: &Verdict| {
        let name = format!("{} \"{}\"", verdict.group, verdict.name);
        match &verdict.outcome {
            Outcome::Passed => Some(Case::new(System::Cluster, &name, None)),
            Outcome::Failed(why) => Some(Case::new(System::Cluster, &name, Some(why.clone()))),
            Outcome::NotJudged => None,
        }
    };
    LabReport {
        name: "soak",
        table: table(&verdicts, left_out),
        json: json!({
            "seed": seed,
            "minutes": minutes,
            "verdicts": verdicts,
            "left_out": left_out,
            "history": history,
        }),
        plot: Some(plot(&history.processes)),
        cases: Some(verdicts.iter().filter_map(case).collect()),
    }
}

fn table(verdicts: &[Verdict], left_out: &[LeftOut]) -> TextTable {
    let mut table =
        TextTable::new(&["kind", "name", "figures", "result"].map(|title| (title, Align::Left)));
    for Verdict { group, name, figures, outcome } in verdicts {
        let (result, note) = match outcome {
            Outcome::Passed => ("ok", None),
            Outcome::Failed(why) => ("FAILED", Some(why.clone())),
            Outcome::NotJudged => ("not judged", None),
        };
        table.row([group, &**name, figures, result].map(str::to_owned).into(), note);
    }
    for LeftOut { name, cause, reason } in left_out {
        let cells = ["left out", name, cause, "not judged"];
        table.row(cells.map(str::to_owned).into(), Some(reason.clone()));
    }
    table
}

/// Draws a line for each node. It falls to 0 between two processes.
fn plot(processes: &[Process]) -> Plot {
    let line = |node| {
        let mut points = Vec::new();
        for process in processes.iter().filter(|process| process.node == node) {
            let minute = |at_ms: u64| at_ms as f64 / 60_000.0;
            if let Some((&(last, _), first)) = points.last().zip(process.samples.first()) {
                points.extend([(last, 0.0), (minute(first.at_ms), 0.0)]);
            }
            let samples = process.samples.iter();
            points.extend(samples.map(|it| (minute(it.at_ms), (it.private_bytes >> 20) as f64)));
        }
        Line { name: format!("n{node}"), points }
    };
    let nodes = processes.iter().map(|process| process.node).max().unwrap_or(0);
    Plot {
        title: "Private memory of the nodes".to_owned(),
        axes: ["minutes", "MiB"],
        lines: (1..=nodes).map(line).collect(),
    }
}
