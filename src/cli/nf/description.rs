//! The texts of `nearstate nf list` and `nearstate nf show`.

use crate::cli::report_text::screen_width;
use nearstate_control::{FunctionList, FunctionReport, FunctionState, FunctionTerm};
use nearstate_text::wrapped;

/// Least width of the texts beside the names.
const TEXT_WIDTH_MIN: usize = 30;

/// Prints names in one column, and their texts in a second one that wraps.
fn print_section(heading: &str, rows: impl Iterator<Item = (&'static str, String)> + Clone) {
    let Some(width) = rows.clone().map(|(name, _)| name.len()).max() else { return };
    let room = screen_width().saturating_sub(width + 4).max(TEXT_WIDTH_MIN);
    println!("{heading}:");
    for (mut name, text) in rows {
        for line in text.lines().flat_map(|line| wrapped(line, room)) {
            println!("  {:width$}  {line}", core::mem::take(&mut name));
        }
    }
}

pub(super) fn print_list(list: &FunctionList) {
    print_section("Functions", list.functions.iter().map(|it| (it.name, it.summary.to_owned())));
    println!("\n`nearstate nf show NAME` describes the state of one, and what failures cost.");
}

pub(super) fn print(report: &FunctionReport) {
    let FunctionReport { name, summary, table, .. } = report;
    println!("{name}: {summary}\nSettings: [{table}]");
    let term = |term: &FunctionTerm| (term.name, term.meaning.to_owned());
    let state = |&FunctionState { name, meaning, class, lifetime, .. }| {
        (name, format!("{meaning}\n{class} state; lifetime: {lifetime}"))
    };
    print_section("\nParts, which run if the settings use them", report.parts.iter().map(term));
    if report.states.is_empty() {
        println!("\nIt keeps no state in the store.");
    }
    print_section("\nState", report.states.iter().map(state));
    print_section("\nCounters", report.counters.iter().map(term));
    print_section("\nDrop reasons", report.reasons.iter().map(term));
    let losses = report.losses.iter().map(|loss| {
        let part = loss.part.map(|part| format!("{part}: ")).unwrap_or_default();
        (loss.failure, part + loss.lost)
    });
    print_section("\nFailures, and what is lost", losses);
}
