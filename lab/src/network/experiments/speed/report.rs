//! Turns the samples of all rounds into medians and ratios, a table and JSON.

use super::route::Route;
use super::{Candidate, Load, Rounds, Sample, bulk, datagrams};
use crate::median;
use crate::network::check::Case;
use crate::network::config::LabConfig;
use crate::network::kernel_share::{self, PacketCounts};
use crate::network::report::LabReport;
use crate::network::system_under_test::System;
use nearstate_text::{Align, TextTable, counted, grouped};
use serde_json::{Value, json};

/// The name and the units of a load.
struct Units {
    name: &'static str,
    throughput: &'static str,
    /// Converts bytes or packets per second to the unit of the throughput.
    throughput_factor: f64,
    throughput_decimals: usize,
    time: &'static str,
    /// Converts seconds per byte or packet to the unit of the processor time.
    time_factor: f64,
}

const fn units(load: Load) -> Units {
    let tcp = Units {
        name: "TCP, 1500 B",
        throughput: "Gbit/s",
        throughput_factor: 8e-9,
        throughput_decimals: 2,
        time: "ns/kB",
        time_factor: 1e12,
    };
    match load {
        Load::Tcp => tcp,
        Load::TcpLongFrames => Units { name: "TCP, long", ..tcp },
        Load::Udp => Units {
            name: "UDP, 64 B",
            throughput: "Mpps",
            throughput_factor: 1e-6,
            throughput_decimals: 3,
            time: "ns/packet",
            time_factor: 1e9,
        },
    }
}

/// The rounds of one load with one candidate, in the load's units.
struct Series {
    throughputs: Vec<f64>,
    /// Without the rounds in which nothing arrived.
    times: Vec<f64>,
    packets: PacketCounts,
}

impl Series {
    fn of(samples: &[Sample], load: Load, candidate: Candidate) -> Self {
        let units = units(load);
        let own = samples.iter().filter(|one| one.load == load && one.candidate == candidate);
        let readings = own.clone().map(|one| one.reading);
        let times = readings.clone().filter(|one| one.rate > 0.0);
        Self {
            throughputs: readings.map(|one| one.rate * units.throughput_factor).collect(),
            times: times.map(|one| one.busy_processors / one.rate * units.time_factor).collect(),
            packets: own.map(|one| one.packets).sum(),
        }
    }

    /// The difference between the fastest and the slowest round, in percent of the median.
    fn spread_percent(&self) -> Option<f64> {
        let rounds = || self.throughputs.iter().copied();
        let spread = rounds().reduce(f64::max)? - rounds().reduce(f64::min)?;
        ratio(Some(spread * 100.0), median(&self.throughputs))
    }
}

fn ratio(value: Option<f64>, base: Option<f64>) -> Option<f64> {
    Some(value? / base.filter(|base| *base > 0.0)?)
}

/// A cell with a number and its unit, or an empty one.
fn cell(value: Option<f64>, decimals: usize, unit: &str) -> String {
    let text = |value| format!("{value:.decimals$} {unit}").trim_end().to_owned();
    value.map_or_else(String::new, text)
}

/// The circumstances of a run.
pub(super) struct Run<'a> {
    pub(super) config: &'a LabConfig,
    pub(super) rounds: Rounds,
    pub(super) machine: String,
}

/// The results of one load with one candidate.
struct Row {
    /// The cells after that of the load.
    cells: Vec<String>,
    json: Value,
    case: Case,
}

impl Run<'_> {
    pub(super) fn report(&self, candidates: &[Candidate], samples: &[Sample]) -> LabReport {
        let texts = ["load", "route", "gateway"].map(|title| (title, Align::Left));
        let numbers = [
            "throughput",
            "of nftables",
            "spread %",
            "processor time",
            "of nftables",
            "kernel path %",
        ];
        let numbers = numbers.map(|title| (title, Align::Right));
        let mut table = TextTable::new(&[&texts[..], &numbers].concat());
        let mut found = Vec::new();
        let mut cases = Vec::new();
        for load in Load::ALL {
            let mut title = units(load).name;
            for candidate in candidates {
                let Row { mut cells, json, case } = self.row(samples, load, *candidate);
                cells.insert(0, core::mem::take(&mut title).to_owned());
                table.row(cells, None);
                found.push(json);
                cases.push(case);
            }
        }
        self.notes().into_iter().for_each(|note| table.row(Vec::new(), Some(note)));
        let json = json!({
            "runs": found, "rounds": self.rounds.count, "seconds": self.rounds.time.as_secs_f64(),
            "steering": self.config.steering, "kernel_path": self.config.kernel_path,
            "machine": self.machine,
        });
        LabReport { name: "speed", table, json, plot: None, cases: Some(cases) }
    }

    fn row(&self, samples: &[Sample], load: Load, candidate: Candidate) -> Row {
        let Candidate { route, system } = candidate;
        let units = units(load);
        let own = Series::of(samples, load, candidate);
        let nftables = Series::of(samples, load, Candidate { route, system: System::Nftables });
        let throughput = median(&own.throughputs);
        let throughput_ratio = ratio(throughput, median(&nftables.throughputs));
        let time = median(&own.times);
        let time_ratio = ratio(time, median(&nftables.times));
        let name = candidate.name(self.config.nodes);
        let empty_rounds = (own.throughputs.len() - own.times.len()) as u64;
        let case_name = format!("{name}, {}, {}", route.name(), units.name);
        let rounds = self.rounds.count.into();
        let case = Case::counted(system, &case_name, empty_rounds, rounds, "rounds passed nothing");
        let cells = vec![
            route.name().to_owned(),
            name,
            cell(throughput, units.throughput_decimals, units.throughput),
            cell(throughput_ratio, 2, ""),
            cell(own.spread_percent(), 0, ""),
            cell(time, 0, units.time),
            cell(time_ratio, 2, ""),
            own.packets.kernel_percent_text(),
        ];
        let json = json!({
            "load": units.name, "route": route.name(), "system": system.name(),
            "hosts": candidate.hosts(self.config.nodes),
            "throughput": {
                "unit": units.throughput, "median": throughput, "of_nftables": throughput_ratio,
                "rounds": own.throughputs,
            },
            "processor_time": {
                "unit": units.time, "median": time, "of_nftables": time_ratio, "rounds": own.times,
            },
            "kernel_path_percent": own.packets.kernel_percent(),
        });
        Row { cells, json, case }
    }

    fn notes(&self) -> [String; 3] {
        let [direct, routed] = Route::ALL.map(Route::name);
        [
            format!(
                "{direct}: client - gateway - server, joined by veth. {routed}: client - router - \
                 gateway - router - server. {} Each ratio is to nftables on the same route.",
                self.config.steering.description()
            ),
            format!(
                "TCP: {} downloads, in frames of 1500 bytes or in long frames of many segments. \
                 UDP: {} flows, at most {} packets under way. Processor time is that of the whole \
                 machine, with the generators. {}",
                bulk::DOWNLOADS,
                grouped(datagrams::FLOWS.into()),
                datagrams::WINDOW,
                kernel_share::note(self.config)
            ),
            format!(
                "Medians of {} of {} s; the spread is from the slowest round to the fastest. {}.",
                counted(self.rounds.count as usize, "round"),
                self.rounds.time.as_secs_f64(),
                self.machine
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::super::meter::Reading;
    use super::*;

    /// The report of three rounds with these rates in each load.
    fn report(rates: &[(Route, System, [f64; 3])]) -> LabReport {
        let mut candidates = Vec::new();
        let mut samples = Vec::new();
        for (route, system, rates) in rates.iter().copied() {
            let candidate = Candidate { route, system };
            candidates.push(candidate);
            for rate in rates {
                let reading = Reading { rate, busy_processors: 2.0 };
                let packets = PacketCounts::default();
                samples.extend(Load::ALL.map(|load| Sample { candidate, load, reading, packets }));
            }
        }
        let rounds = Rounds::new(Some(3), None).unwrap();
        let run = Run { config: &LabConfig::default(), rounds, machine: String::new() };
        run.report(&candidates, &samples)
    }

    #[test]
    fn medians_are_compared_with_nftables_on_the_same_route() {
        let report = report(&[
            (Route::Direct, System::Nftables, [4e6, 1e6, 5e6]),
            (Route::Direct, System::Cluster, [9e6, 8e6, 2e6]),
            (Route::Routed, System::Nftables, [2e6, 2e6, 2e6]),
            (Route::Routed, System::Cluster, [1e6, 1e6, 7e6]),
        ]);
        let runs = &report.json["runs"];
        assert_eq!(runs[1]["throughput"]["of_nftables"], 2.0);
        assert_eq!(runs[1]["processor_time"]["of_nftables"], 0.5);
        assert_eq!(runs[3]["throughput"]["of_nftables"], 0.5);
        let text = report.table.render(100);
        let words: Vec<&str> = text.split_whitespace().collect();
        assert!(words.join(" ").contains("1 node 8.000 Mpps 2.00 88 250 ns/packet 0.50"), "{text}");
        assert!(report.failures().is_empty());
    }

    #[test]
    fn a_round_without_traffic_fails_the_check_and_ratios_need_nftables() {
        let report = report(&[(Route::Routed, System::Cluster, [1e6, 0.0, 1e6])]);
        assert!(report.json["runs"][0]["throughput"]["of_nftables"].is_null());
        let failure = "3 nodes, routed, TCP, 1500 B: 1 of 3 rounds passed nothing";
        assert_eq!(report.failures()[0], failure);
    }
}
