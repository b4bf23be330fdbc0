//! The results as tables for a terminal.

use super::plan::{KINDS, SHARES};
use super::results::{Choice, Report, STATELESS_NF, Series};
use super::sizes::{self, Sizes};
use nearstate_measure::locality::WINDOW;
use nearstate_text::{Align, TextTable, wrapped};
use std::fmt::Write as _;

/// Width of the tables in columns.
const WIDTH: usize = 100;
/// The example of the prediction, in percent.
pub(super) const EXAMPLE: u8 = 97;
/// The wanted part of the full speed, in percent.
pub(super) const WANTED: u8 = 90;

/// Titles of the columns for [`SHARES`].
const SHARE_TITLES: [&str; SHARES.len()] =
    ["0 %", "25 %", "50 %", "75 %", "90 %", "95 %", "99 %", "all"];

/// Title of the comparison of the values of `remote`.
pub(super) const CHOICES_TITLE: &str =
    "Read, forward or auto: million packets per second through a NAT of two nodes";
/// Explanation of that comparison.
pub(super) const CHOICES_NOTE: &str = "\
Each value of `remote` has a cluster of two node processes, and the clusters take turns. The nodes \
and the sender share the processors, so compare only within a row. No slot moves here.";
/// Titles of the columns of [`choice_cells`].
pub(super) const CHOICE_COLUMNS: [&str; 6] =
    ["via", "local", "read", "forward", "auto", "auto of the best"];

/// Returns a row of the comparison.
pub(super) fn choice_cells(choice: &Choice) -> Vec<String> {
    let name = [choice.via.to_string(), format!("{} %", choice.local_percent)];
    let share = format!("{:.0} %", choice.auto_of_best() * 100.0);
    name.into_iter().chain(choice.mpps.map(speed)).chain([share]).collect()
}

/// Returns a speed with up to three digits.
pub(super) fn speed(mpps: f64) -> String {
    if mpps < 9.995 { format!("{mpps:.2}") } else { format!("{mpps:.1}") }
}

/// Returns a time with up to two digits after the point.
pub(super) fn short(time: f64) -> String {
    match time {
        ..0.995 => format!("{time:.2}"),
        ..9.95 => format!("{time:.1}"),
        _ => format!("{time:.0}"),
    }
}

/// Returns paragraphs that explain the figures.
pub(super) fn notes(report: &Report) -> Vec<String> {
    vec![
        format!(
            "{} flows send packets of 64 bytes. The state of a flow is at the node where its \
             packets arrive (local) or at another node (remote). One thread forwards the packets, \
             from memory to memory, with up to {WINDOW} under way. Alone: the same function \
             without a store, measured in turn.",
            report.flows
        ),
        "Speed: packets per second of processor time of that thread, so that other programs \
         disturb it less. With tcp the thread also sleeps, so there it is the time on the clock."
            .to_owned(),
        "Via: remote state is read in shared memory (shm), by asking its owner over TCP (tcp), by \
         RDMA card (rdma), or by an emulated card that answers after 2 us, 5 us and so on. Both \
         nodes run in one process, so tcp has no network between them."
            .to_owned(),
        "Detour: the frame goes to its owner. The thread does the work of both nodes, without \
         their ports and without a link. Replica: the node is a follower of the other, and reads \
         its own replica under a lease."
            .to_owned(),
        sizes::NOTE.to_owned(),
        "Latency: the time from the arrival of a burst until a packet of it leaves, with one burst \
         under way. CPU: processor time of the forwarding thread / of the whole process with both \
         stores. The thread polls while an emulated card reads."
            .to_owned(),
        format!(
            "Model: ns per packet = a + b x share of remote packets. Error: its largest deviation \
             from a measured point. ~{EXAMPLE} %: the speed that it predicts for {EXAMPLE} % local \
             packets. Needs: the share of local packets for {WANTED} % of the full speed, between \
             the measured points.",
        ),
    ]
}

impl Report {
    /// Returns the tables, with explanations.
    pub(crate) fn text(&self) -> String {
        let mut text = format!("{}\n", self.machine);
        for kind in KINDS {
            let series: Vec<&Series> =
                self.series.iter().filter(|one| one.part.kind.0 == kind.0).collect();
            if !series.is_empty() {
                let _ = write!(
                    text,
                    "\n{}: million packets per second, by the share of local packets (measured)\n\
                     \n{}\n\
                     {}: latency in us (median/99th percentile), then reads and CPU ns per packet\n\
                     \n{}",
                    kind.1,
                    speeds(&series),
                    kind.1,
                    costs(&series)
                );
            }
            text.extend(Sizes::of(self, kind).as_ref().map(by_size));
        }
        if !self.choices.is_empty() {
            let align = |title| (title, if title == "via" { Align::Left } else { Align::Right });
            let mut table = TextTable::new(&CHOICE_COLUMNS.map(align));
            self.choices.iter().for_each(|choice| table.row(choice_cells(choice), None));
            let note = wrapped(CHOICES_NOTE, WIDTH).join("\n");
            let _ = write!(text, "\n{CHOICES_TITLE}\n\n{}\n{note}\n", table.render(WIDTH));
        }
        let notes = notes(self).into_iter().chain([STATELESS_NF.into()]);
        let notes = notes.filter(|_| !self.series.is_empty());
        for note in self.remarks.iter().cloned().chain(notes) {
            let _ = write!(text, "\n{}\n", wrapped(&note, WIDTH).join("\n"));
        }
        text
    }
}

/// Returns the table of the costs by cluster size, and what follows from it.
fn by_size(sizes: &Sizes<'_>) -> String {
    let mut table = TextTable::new(&sizes::COLUMNS.map(|title| (title, Align::Right)));
    sizes.rows().iter().for_each(|size| table.row(size.cells(), None));
    let verdict = wrapped(&sizes.verdict(), WIDTH).join("\n");
    format!("\n{}: {}\n\n{}\n{verdict}\n", sizes.kind.1, sizes::TITLE, table.render(WIDTH))
}

/// Returns the cell that names a series. Two cells would make the tables too wide.
fn name(series: &Series) -> Vec<String> {
    vec![format!("{:<7} {:>2}", series.part.remote.to_string(), series.part.burst)]
}

/// Returns the table of speeds, with the model at the end of each row.
fn speeds(series: &[&Series]) -> String {
    let mut columns = vec![("via, burst", Align::Left)];
    columns.extend(SHARE_TITLES.map(|title| (title, Align::Right)));
    let model = ["alone", "a", "b", "error", "~97 %", "needs"];
    columns.extend(model.map(|title| (title, Align::Right)));
    let mut table = TextTable::new(&columns);
    for one in series {
        let mut row = name(one);
        let model = one.model();
        row.extend(one.points.iter().map(|(_, cost)| speed(cost.mpps())));
        row.extend([
            speed(one.alone.mpps()),
            format!("{:.0}", model.local_ns),
            format!("{:.0}", model.more_ns),
            format!("{:.0} %", model.error * 100.0),
            speed(model.mpps(f64::from(EXAMPLE) / 100.0)),
            format!("{:.1} %", one.percent_for(f64::from(WANTED) / 100.0)),
        ]);
        table.row(row, None);
    }
    table.render(WIDTH)
}

/// Returns the table of latencies, reads and processor times.
fn costs(series: &[&Series]) -> String {
    let columns = [
        ("via, burst", Align::Left),
        ("0 %", Align::Right),
        ("90 %", Align::Right),
        ("99 %", Align::Right),
        ("all", Align::Right),
        ("alone", Align::Right),
        ("reads", Align::Right),
        ("CPU 0 %", Align::Right),
        ("CPU all", Align::Right),
    ];
    let mut table = TextTable::new(&columns);
    for one in series {
        let latency = |[median, high]: [f64; 2]| format!("{}/{}", short(median), short(high));
        let remote = one.at(0);
        let local = one.at(100);
        let cpu = |[thread, process]: [f64; 2]| format!("{thread:.0}/{process:.0}");
        let mut row = name(one);
        let shown = [0, 90, 99, 100].map(|percent| one.at(percent));
        row.extend(shown.map(|cost| cost.map_or(String::new(), |cost| latency(cost.latency_us))));
        row.push(latency(one.alone.latency_us));
        row.push(remote.map_or(String::new(), |cost| format!("{:.1}", cost.reads[0])));
        row.extend([remote, local].map(|cost| cost.map_or(String::new(), |cost| cpu(cost.cpu_ns))));
        table.row(row, None);
    }
    table.render(WIDTH)
}

#[cfg(test)]
mod tests {
    use super::super::plan::parts;
    use super::super::results::tests::report;
    use super::*;

    #[test]
    fn the_tables_fit_a_terminal_and_have_every_series() {
        let mut report = report();
        let text = report.text();
        assert!(text.lines().skip(1).all(|line| line.chars().count() <= WIDTH), "{text}");
        for part in parts(true, "") {
            let row = format!("{} ", part.remote);
            let rests = text.lines().filter_map(|line| line.strip_prefix(&row));
            let rows = rests.filter(|rest| rest.trim().starts_with(char::is_numeric)).count();
            let choices = report.choices.iter().filter(|choice| choice.via == part.remote).count();
            assert_eq!(rows, 2 * KINDS.len() + choices, "{text}");
        }
        assert!(!text.contains('…'), "{text}");
        assert_eq!(text.matches("Steering pays").count(), KINDS.len(), "{text}");
        report.series.truncate(1);
        assert!(!report.text().contains("Firewall"));
    }

    #[test]
    fn figures_are_short() {
        assert_eq!([0.034, 9.994, 9.996, 12.34].map(speed), ["0.03", "9.99", "10.0", "12.3"]);
        assert_eq!(
            [0.034, 0.996, 9.949, 9.96, 123.4].map(short),
            ["0.03", "1.0", "9.9", "10", "123"]
        );
    }
}
