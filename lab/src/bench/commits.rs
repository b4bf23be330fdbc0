//! `nearstate bench commits`: what writers pay while followers hold replica leases.
//!
//! Groups with and without holders take turns, and each is started anew. The report has the medians
//! of the rounds.

use super::machine::machine;
use crate::median;
use core::fmt;
use nearstate_measure::commits::Group;
use nearstate_text::{Align, TextTable, counted, wrapped};
use serde::Serialize;
use std::error::Error;
use std::time::Duration;

type Failure = Box<dyn Error>;

/// Commits of a round: one after the other, and with full links.
const SINGLE_COMMITS: usize = 2_048;
const COMMITS: u64 = 300_000;
/// The kills of a run are spread over this time, and so over the time between two heartbeats.
const KILL_SPAN: Duration = Duration::from_millis(48);
const WIDTH: usize = 100;

/// Names of the figures, and the aims for their ratios. Only the first should be high.
const FIGURES: [(&str, f64); 3] =
    [("commits/s", 0.9), ("median commit, us", 1.25), ("failover, ms", 1.05)];

/// The measurement of one figure in one round.
#[derive(Clone, Copy, Debug)]
struct Sample {
    value: f64,
    /// Whether both followers had a lease: after commits, or before the kill.
    had_holders: bool,
}

/// Measures all figures with a new group.
fn take_turn(with_holders: bool, kill_delay: Duration) -> Result<[Sample; 3], Failure> {
    let mut group = Group::start()?;
    let prepare = |group: &Group| if with_holders { group.get_leases() } else { Ok(()) };
    prepare(&group)?;
    let value = median(&group.one_by_one(SINGLE_COMMITS)?).ok_or("there are commits")?;
    let time = Sample { value, had_holders: group.has_holders() };
    prepare(&group)?;
    let rate = Sample { value: group.rate(COMMITS)?, had_holders: group.has_holders() };
    prepare(&group)?;
    std::thread::sleep(kill_delay);
    let had_holders = group.has_holders();
    Ok([rate, time, Sample { value: group.kill_owner()?, had_holders }])
}

/// One figure with and without holders.
#[derive(Clone, Debug, Serialize)]
struct Row {
    figure: &'static str,
    without_holders: f64,
    with_holders: f64,
    ratio: f64,
    target: String,
    target_met: bool,
    /// Owners refuse slow followers for a while, so some rounds may have lacked them.
    rounds_with_both_holders: usize,
    rounds_without_holders: Vec<f64>,
    rounds_with_holders: Vec<f64>,
}

impl Row {
    /// Creates the row of the figure at a position, from at least one round.
    fn new(at: usize, without: &[[Sample; 3]], with: &[[Sample; 3]]) -> Self {
        let (figure, aim) = FIGURES[at];
        let values = |rounds: &[[Sample; 3]]| rounds.iter().map(|it| it[at].value).collect();
        let rounds: [Vec<f64>; 2] = [without, with].map(values);
        let [without_holders, with_holders] =
            rounds.each_ref().map(|values| median(values).unwrap_or(f64::NAN));
        let ratio = with_holders / without_holders;
        let (sign, target_met) = if at == 0 { (">=", ratio >= aim) } else { ("<=", ratio <= aim) };
        let [rounds_without_holders, rounds_with_holders] = rounds;
        Self {
            figure,
            without_holders,
            with_holders,
            ratio,
            target: format!("{sign} {aim}"),
            target_met,
            rounds_with_both_holders: with.iter().filter(|it| it[at].had_holders).count(),
            rounds_without_holders,
            rounds_with_holders,
        }
    }
}

/// The rate and the time of commits and the time of a failover, with and without replica leases.
#[derive(Clone, Debug, Serialize)]
pub struct CommitFigures {
    machine: String,
    rounds: u32,
    figures: Vec<Row>,
}

impl CommitFigures {
    /// Measures in at least one round, and prints the progress to standard error.
    ///
    /// # Errors
    /// If the stores do not start, or a transaction fails.
    pub fn measure(rounds: u32) -> Result<Self, Box<dyn Error>> {
        let rounds = rounds.max(1);
        let mut without = Vec::new();
        let mut with = Vec::new();
        for round in 1..=rounds {
            eprintln!("round {round} of {rounds} ...");
            let kill_delay = KILL_SPAN + KILL_SPAN * round / rounds;
            without.push(take_turn(false, kill_delay)?);
            with.push(take_turn(true, kill_delay)?);
        }
        let figures = (0..FIGURES.len()).map(|at| Row::new(at, &without, &with)).collect();
        Ok(Self { machine: machine(), rounds, figures })
    }
}

impl fmt::Display for CommitFigures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = ["no holders", "two holders", "ratio", "target", "rounds with both"];
        let numbers = numbers.map(|title| (title, Align::Right));
        let mut table = TextTable::new(&[&[("figure", Align::Left)][..], &numbers].concat());
        for row in &self.figures {
            let cells = vec![
                row.figure.to_owned(),
                format!("{:.1}", row.without_holders),
                format!("{:.1}", row.with_holders),
                format!("{:.2}", row.ratio),
                format!("{} {}", row.target, if row.target_met { "met" } else { "missed" }),
                row.rounds_with_both_holders.to_string(),
            ];
            table.row(cells, None);
        }
        let note = format!(
            "Medians of {}. Three replicas run in this process, with TCP on loopback and logs in \
             memory. Each flow is inserted, changed twice and deleted. A failover lasts from the \
             end of the owner's threads to the next commit. Rounds with both: those in which both \
             followers had their lease; owners refuse slow ones for a while.",
            counted(self.rounds as usize, "round")
        );
        let note = wrapped(&note, WIDTH).join("\n");
        writeln!(f, "{}\n\n{}\n{note}", self.machine, table.render(WIDTH))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_should_be_high_and_times_low() {
        let round = |value, had_holders| [Sample { value, had_holders }; 3];
        let without = [round(100.0, false)];
        let with = [round(120.0, true), round(500.0, false), round(110.0, true)];
        let rows = [0, 1, 2].map(|at| Row::new(at, &without, &with));
        assert_eq!(rows.each_ref().map(|row| row.target_met), [true, true, false]);
        assert_eq!(rows[0].rounds_with_both_holders, 2);
    }
}
