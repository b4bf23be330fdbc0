//! The table, the plot and the cases of the experiment `feedback`.

use super::load::{GREEDY, LONG_FLOWS, Second};
use super::script::{Phase, Script};
use super::{Run, Seen};
use crate::network::check::Case;
use crate::network::report::LabReport;
use crate::network::system_under_test::System;
use crate::plot::{Line, Plot};
use core::ops::Range;
use nearstate_text::{Align, TextTable};
use serde_json::json;

/// Slow answers must be below this share from so many seconds on.
const SLOW_PERCENT_MAX: f64 = 5.0;
const SETTLED_S: u64 = 30;
/// Good clients must get so many of their answers in the last seconds of the greedy one.
const SERVED_PERCENT_MIN: f64 = 90.0;
const LAST_S: u64 = 10;
/// By so many points two equal runs may differ.
const CHANCE_PERCENT: f64 = 1.5;

impl Run {
    /// Returns the share of some requests among all of these seconds.
    fn percent(&self, seconds: Range<u64>, part: fn(&Second) -> u64) -> f64 {
        let seconds = &self.measured.seconds[seconds.start as usize..seconds.end as usize];
        let all: u64 = seconds.iter().map(|it| it.fast + it.slow + it.failed).sum();
        100.0 * seconds.iter().map(part).sum::<u64>() as f64 / all.max(1) as f64
    }

    /// A request without an answer counts as slow.
    fn slow_percent(&self, seconds: Range<u64>) -> f64 {
        self.percent(seconds, |it| it.slow + it.failed)
    }

    fn decisions_before(&self, second: u64) -> usize {
        self.decisions.iter().filter(|it| it.second < second).count()
    }

    /// Adds a case, if the run has the loop.
    fn expect(&self, cases: &mut Vec<Case>, passes: bool, failure: String) {
        if self.balancer.has_loop() {
            cases.push(Case::new(System::Cluster, self.name, (!passes).then_some(failure)));
        }
    }

    fn story(&self) -> Option<String> {
        let told = self.decisions.iter().map(|Seen { second, decision }| {
            format!("{second} s: {} for {}", decision.effect(), decision.subject)
        });
        told.reduce(|all, one| format!("{all}; {one}"))
    }
}

pub(super) fn of(trouble: &[Run], controls: &[Run]) -> LabReport {
    let titles = ["slow before", "at first", "after 30 s", "served beside greedy", "broken flows"];
    let titles = titles.map(|title| (title, Align::Right));
    let mut table = TextTable::new(&[&[("balancer", Align::Left)], &titles[..]].concat());
    let mut cases = Vec::new();
    trouble.iter().for_each(|run| judge_trouble(run, &mut table, &mut cases));
    if let [without, with] = controls {
        judge_controls(without, with, &mut table, &mut cases);
    }
    let line = |run: &Run| {
        let point = |second| (second as f64, run.slow_percent(second..second + 1));
        Line { name: run.name.into(), points: (0..Script::TROUBLE.length_s()).map(point).collect() }
    };
    let [slow, greedy] = [Phase::OneSlow, Phase::Greedy].map(|it| Script::TROUBLE.seconds_of(it));
    let plot = Plot {
        title: format!(
            "A slow backend from {} s, a greedy client from {} s",
            slow.start, greedy.start
        ),
        axes: ["time (s)", "slow or missing answers (%)"],
        lines: trouble.iter().map(line).collect(),
    };
    let json = json!({ "runs": trouble, "controls": controls });
    LabReport { name: "feedback", table, json, plot: Some(plot), cases: Some(cases) }
}

fn judge_trouble(run: &Run, table: &mut TextTable, cases: &mut Vec<Case>) {
    let [slow, greedy] = [Phase::OneSlow, Phase::Greedy].map(|it| Script::TROUBLE.seconds_of(it));
    let before = run.slow_percent(0..slow.start);
    let first = run.slow_percent(slow.start..slow.start + 3);
    let settled = run.slow_percent(slow.start + SETTLED_S..slow.end);
    let served = run.percent(greedy.end - LAST_S..greedy.end, |it| it.fast + it.slow);
    let broken = run.measured.broken_flows;
    let figures = [before, first, settled, served].map(|percent| format!("{percent:.1} %"));
    let cells = [&[run.name.to_owned()], &figures[..], &[format!("{broken} of {LONG_FLOWS}")]];
    table.row(cells.concat(), run.story());
    let is_wronged =
        |it: &&Seen| it.decision.action != "weight" && it.decision.subject != GREEDY.to_string();
    let wronged = run.decisions.iter().filter(is_wronged).count();
    let overload = format!("{before:.1} % are slow without a cause: the machine is overloaded");
    run.expect(cases, before < SLOW_PERCENT_MAX, overload);
    run.expect(cases, settled < SLOW_PERCENT_MAX, format!("{settled:.1} % of answers stay slow"));
    run.expect(cases, served >= SERVED_PERCENT_MIN, format!("good clients get {served:.1} %"));
    run.expect(cases, wronged == 0, "a good client is limited or blocked".to_owned());
    run.expect(cases, broken == 0, format!("{broken} open flows broke"));
}

fn judge_controls(without: &Run, with: &Run, table: &mut TextTable, cases: &mut Vec<Case>) {
    let [all_slow, flapping] =
        [Phase::AllSlow, Phase::Flapping].map(|it| Script::CONTROLS.seconds_of(it));
    let steady = with.decisions_before(all_slow.start);
    let slow = with.decisions_before(all_slow.end) - steady;
    let [before, after] = [without, with].map(|run| run.slow_percent(flapping.clone()));
    let flaps =
        format!("a flapping backend: {after:.1} % slow, and {before:.1} % without the loop");
    let note = format!("steady: {steady} decisions; all slow: {slow} decisions; {flaps}");
    let broken = format!("{} of {LONG_FLOWS}", with.measured.broken_flows);
    let cells = ["controls", "-", "-", "-", "-", &broken].map(str::to_owned);
    table.row(cells.into(), Some(note));
    with.expect(cases, steady == 0, "a steady load has caused a decision".to_owned());
    with.expect(cases, slow == 0, "a decision was made while all were slow".to_owned());
    with.expect(cases, after <= before + CHANCE_PERCENT, flaps);
    with.expect(cases, with.measured.broken_flows == 0, format!("{broken} open flows broke"));
}
