//! The table, the JSON and the cases of the experiment `tenants`.

use super::Plan;
use super::rates::Reading;
use super::sinks::Sinks;
use super::stream::Tally;
use crate::median;
use crate::network::check::Case;
use crate::network::report::LabReport;
use crate::network::system_under_test::System;
use nearstate_text::{Align, TextTable, grouped};
use serde_json::{Value, json};

/// The readings of all rounds, without a difference and with it.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    pub(super) without: Vec<Reading>,
    pub(super) with: Vec<Reading>,
}

/// Selects the time by which packets are divided.
type Clock = fn(&Reading) -> f64;

fn median_of(readings: &[Reading], figure: impl Fn(&Reading) -> f64) -> f64 {
    median(&readings.iter().map(figure).collect::<Vec<_>>()).unwrap_or_default()
}

fn rate(reading: &Reading, clock: Clock) -> f64 {
    reading.streams[0].passed as f64 / clock(reading)
}

impl Comparison {
    /// Returns the ratio of each round.
    fn ratios(&self, clock: Clock) -> Vec<f64> {
        let rounds = self.with.iter().zip(&self.without);
        rounds.map(|(with, without)| rate(with, clock) / rate(without, clock)).collect()
    }

    /// Returns the packets a second that the other streams have sent and passed, as text.
    pub(super) fn beside_per_s(&self) -> [String; 2] {
        let counts: [fn(&Tally) -> u64; 2] = [|it| it.sent, |it| it.passed];
        counts.map(|count| {
            let per_s =
                |it: &Reading| it.streams[1..].iter().map(count).sum::<u64>() as f64 / it.seconds;
            grouped(median_of(&self.with, per_s) as u64)
        })
    }
}

/// What the parts have found so far.
pub(super) struct Findings {
    table: TextTable,
    json: Value,
    cases: Vec<Case>,
}

impl Findings {
    pub(super) fn new(plan: &Plan) -> Self {
        let right = ["result", "ratio", "pipe", "node"].map(|title| (title, Align::Right));
        let columns = [&[("figure", Align::Left)], &right[..], &[("target", Align::Left)]].concat();
        let rounds = plan.rounds.count;
        let seconds = plan.rounds.time.as_secs_f64();
        let json = json!({ "tenants": plan.tenants, "rounds": rounds, "seconds": seconds });
        Self { table: TextTable::new(&columns), json, cases: Vec::new() }
    }

    /// Adds a row without ratios.
    pub(super) fn figure(
        &mut self,
        name: &str,
        result: String,
        target: &str,
        note: Option<String>,
    ) {
        self.table.row([name, &result, "", "", "", target].map(str::to_owned).into(), note);
    }

    /// Adds a row with only the ratio by the clock.
    pub(super) fn ratio(&mut self, name: &str, result: &str, ratio: f64, aim: &str, note: String) {
        let cells = [name, result, &format!("{ratio:.2}"), "", "", aim];
        self.table.row(cells.map(str::to_owned).into(), Some(note));
    }

    /// Adds a case that has a row of its own.
    pub(super) fn verdict(&mut self, name: &str, failure: Option<String>) {
        let result = if failure.is_some() { "failed" } else { "ok" };
        self.figure(name, result.to_owned(), "", failure.clone());
        self.json["verdicts"][name] = result.into();
        self.case(name, failure);
    }

    /// Adds to the JSON. The key is the name, with an underscore between its words.
    pub(super) fn detail(&mut self, name: &str, value: Value) {
        self.json[name.replace("/s", "").replace(' ', "_")] = value;
    }

    pub(super) fn case(&mut self, name: &str, failure: Option<String>) {
        self.cases.push(Case::new(System::Cluster, name, failure));
    }

    pub(super) fn judge_sinks(&mut self, part: &str, sinks: &Sinks) {
        let Sinks { checked, wrong, first_wrong, .. } = sinks;
        let told = |first| format!("{wrong} of {checked} packets are wrong; the first: {first}");
        self.case(part, first_wrong.as_ref().map(told));
    }

    /// Adds a row with the medians of the rounds' ratios. A missed target is no failure.
    pub(super) fn compare(&mut self, name: &str, both: &Comparison, target: &str, note: &str) {
        let clocks: [Clock; 3] = [|it| it.seconds, |it| it.pipe_seconds, |it| it.node_seconds];
        let ratios = clocks.map(|clock| median(&both.ratios(clock)).unwrap_or_default());
        let [with, without] =
            [&both.with, &both.without].map(|all| median_of(all, |it| rate(it, clocks[0])));
        let mut of_rounds = both.ratios(clocks[0]);
        of_rounds.sort_unstable_by(f64::total_cmp);
        let busy = 100.0 * median_of(&both.without, |it| it.generator_seconds / it.seconds);
        let note = format!(
            "{note}; rounds from {:.2} to {:.2}; generator {busy:.0} % busy",
            of_rounds[0],
            of_rounds[of_rounds.len() - 1]
        );
        let result = format!("{} of {}", grouped(with as u64), grouped(without as u64));
        let cells =
            [name.to_owned(), result].into_iter().chain(ratios.map(|it| format!("{it:.2}")));
        self.table.row(cells.chain([target.to_owned()]).collect(), Some(note));
        let is_empty = [with, without].contains(&0.0);
        self.case(name, is_empty.then(|| "no packet has passed".to_owned()));
        let [ratio, by_pipe, by_node] = ratios;
        let figures = json!({
            "per_s": with, "per_s_without": without,
            "ratio": ratio, "ratio_by_pipe_time": by_pipe, "ratio_by_node_time": by_node,
            "rounds": both.with, "rounds_without": both.without,
        });
        self.detail(name, figures);
    }

    pub(super) fn into_report(self) -> LabReport {
        let Self { table, mut json, cases } = self;
        json["failures"] = crate::network::check::failures(&cases).into();
        LabReport { name: "tenants", table, json, plot: None, cases: Some(cases) }
    }
}
