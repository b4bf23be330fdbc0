//! The table, the JSON and the checks of `lab run connections`.

use super::clients::Protocol;
use super::gateways::Gateway;
use super::{Function, Kill, LOADS, Sample, Setting};
use crate::median::median;
use crate::network::check::Case;
use crate::network::report::LabReport;
use crate::network::system_under_test::System;
use nearstate_text::{Align, TextTable};
use serde::Serialize;
use serde_json::json;

/// Most commits that hold a packet, for each connection.
const WAITS_MAX: f64 = 1.1;
/// A connection that takes longer may need one more, because its pipe has settled the handshake.
const SLOW_US: u32 = 250_000;
const LEGEND: &str = "Medians of the rounds. \"ratio\" compares with nftables. The last five \
    columns count for one connection: processor time of the whole machine, commits that hold a \
    packet, all commits, reads at another node, and frames between nodes. On a \"switch\" one node \
    gets all packets; \"strict\" has the check of handshakes.";

/// The medians of one setting.
#[derive(Serialize)]
struct Figures {
    function: &'static str,
    gateway: &'static str,
    protocol: &'static str,
    at_once: usize,
    per_second: f64,
    of_nftables: Option<f64>,
    median_us: f64,
    p99_us: f64,
    processor_us: f64,
    waits: f64,
    #[serde(skip)]
    slow_share: f64,
    commits: f64,
    remote_reads: f64,
    frames_between_nodes: f64,
    kernel_percent: f64,
    answered: u64,
    failed: u64,
}

fn quantile_us(sample: &Sample, share: f64) -> f64 {
    let mut times = sample.exchanges.times_us.clone();
    times.sort_unstable();
    times.get((times.len() as f64 * share) as usize).map_or(0.0, |time| f64::from(*time))
}

impl Figures {
    fn of(setting: Setting, samples: &[Sample]) -> Option<Self> {
        let rounds = |setting| samples.iter().filter(move |it| it.setting == setting);
        let rate = |setting| median(&Vec::from_iter(rounds(setting).map(|it| it.reading.rate)));
        let middle =
            |figure: &dyn Fn(&Sample) -> f64| median(&Vec::from_iter(rounds(setting).map(figure)));
        let each = |count: fn(&Sample) -> u64| {
            middle(&|it| count(it) as f64 / it.exchanges.times_us.len().max(1) as f64)
        };
        let per_second = rate(setting)?;
        Some(Self {
            function: setting.function.name(),
            gateway: setting.gateway.name(),
            protocol: if setting.load.protocol == Protocol::Http { "HTTP" } else { "DNS" },
            at_once: setting.load.at_once,
            per_second,
            of_nftables: rate(Setting { gateway: Gateway::Nftables, ..setting })
                .map(|it| per_second / it),
            median_us: middle(&|it| quantile_us(it, 0.5))?,
            p99_us: middle(&|it| quantile_us(it, 0.99))?,
            processor_us: middle(&|it| {
                it.reading.busy_processors * 1e6 / it.reading.rate.max(1.0)
            })?,
            waits: each(|it| it.counts.commits)?,
            slow_share: each(|it| {
                it.exchanges.times_us.iter().filter(|us| **us >= SLOW_US).count() as u64
            })?,
            commits: each(|it| it.counts.commits + it.counts.deferred_commits)?,
            remote_reads: each(|it| it.counts.tcp_reads)?,
            frames_between_nodes: each(|it| it.control_frames)?,
            kernel_percent: middle(&|it| it.counts.kernel_percent().unwrap_or(0.0))?,
            answered: rounds(setting).map(|it| it.exchanges.times_us.len() as u64).sum(),
            failed: rounds(setting).map(|it| it.exchanges.failed).sum(),
        })
    }

    fn title(&self) -> String {
        format!("{}, {} {}", self.function, self.at_once, self.protocol)
    }

    fn cells(&self, gateway: Gateway) -> Vec<String> {
        let ratio = self.of_nftables.map_or_else(String::new, |ratio| format!("{ratio:.2}"));
        let mut cells =
            vec![format!("  {}", self.gateway), format!("{:.0}", self.per_second), ratio];
        cells.extend([self.median_us, self.p99_us, self.processor_us].map(|it| format!("{it:.0}")));
        if gateway.system() == System::Cluster {
            let counts = [self.waits, self.commits, self.remote_reads, self.frames_between_nodes];
            cells.extend(counts.map(|it| format!("{it:.2}")));
        }
        cells
    }

    fn failure(&self, gateway: Gateway) -> Option<String> {
        if self.failed > 0 || self.answered == 0 {
            return Some(format!(
                "{} of {} requests failed",
                self.failed,
                self.answered + self.failed
            ));
        }
        let waits_often = gateway != Gateway::Strict && self.waits > WAITS_MAX + self.slow_share;
        waits_often.then(|| format!("a connection waits for {:.2} commits", self.waits))
    }
}

pub(super) fn of(samples: &[Sample], kills: &[Kill]) -> LabReport {
    let numbers =
        ["per s", "ratio", "p50 us", "p99 us", "CPU us", "waits", "commits", "reads", "frames"];
    let mut columns = vec![("requests at once", Align::Left)];
    columns.extend(numbers.map(|title| (title, Align::Right)));
    let mut table = TextTable::new(&columns);
    let mut cases = Vec::new();
    let mut rows: Vec<Figures> = Vec::new();
    for (function, load) in Function::ALL.into_iter().flat_map(|it| LOADS.map(|load| (it, load))) {
        for &gateway in Gateway::all_for(function) {
            let Some(row) = Figures::of(Setting { function, gateway, load }, samples) else {
                continue;
            };
            if rows.last().is_none_or(|last| last.title() != row.title()) {
                table.row(vec![row.title()], None);
            }
            table.row(row.cells(gateway), row.failure(gateway));
            let name = format!("{}, {}", row.title(), row.gateway);
            cases.push(Case::new(gateway.system(), &name, row.failure(gateway)));
            rows.push(row);
        }
    }
    let mut killed = Vec::new();
    for Kill { setting: Setting { function, gateway, .. }, exchanges } in kills {
        let name = format!("{}, {}", function.name(), gateway.name());
        let failed = exchanges.failed;
        let all = exchanges.times_us.len() as u64 + failed;
        let longest_ms = exchanges.times_us.iter().max().map_or(0, |time| time / 1000);
        let note = format!("{failed} of {all} requests failed; the longest took {longest_ms} ms");
        table.row(vec![format!("kill: {name}")], Some(note));
        cases.push(Case::counted(System::Cluster, &name, failed, all, "requests failed in a kill"));
        killed.push(
            json!({ "name": name, "requests": all, "failed": failed, "longest_ms": longest_ms }),
        );
    }
    table.row(Vec::new(), Some(LEGEND.to_owned()));
    let json = json!({ "rows": rows, "kills": killed });
    LabReport { name: "connections", table, json, plot: None, cases: Some(cases) }
}
