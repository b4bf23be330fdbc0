//! The results of a sweep, as JSON and as CSV.

use super::model::Model;
use super::plan::{KINDS, Part, Remote};
use super::sizes::Sizes;
use serde_json::{Map, Value, json};
use std::fmt::Write as _;

/// What packets cost.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// Nanoseconds per packet with many packets under way.
    pub(crate) ns: f64,
    /// Number of packets behind this figure, and of dropped ones.
    pub(crate) packets: u64,
    pub(crate) dropped: u64,
    /// Median and 99th percentile with one burst under way.
    pub(crate) latency_us: [f64; 2],
    /// Reads of state per packet: all, and those of remote state.
    pub(crate) reads: [f64; 2],
    /// Processor time per packet: of the pipe's thread, and of the whole process.
    pub(crate) cpu_ns: [f64; 2],
}

impl Cost {
    /// Returns million packets per second.
    pub(crate) fn mpps(&self) -> f64 {
        1e3 / self.ns
    }
}

/// The name of a figure in files, and the way to get it.
type Figure = (&'static str, fn(&Cost) -> f64);

/// The figures of each point.
pub(crate) const FIGURES: [Figure; 7] = [
    ("packets_per_s", |cost| 1e9 / cost.ns),
    ("latency_p50_us", |cost| cost.latency_us[0]),
    ("latency_p99_us", |cost| cost.latency_us[1]),
    ("reads_per_packet", |cost| cost.reads[0]),
    ("remote_reads_per_packet", |cost| cost.reads[1]),
    ("cpu_thread_ns", |cost| cost.cpu_ns[0]),
    ("cpu_process_ns", |cost| cost.cpu_ns[1]),
];

/// The results of a part.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    pub(crate) part: Part,
    /// By the percentage of packets with local state.
    pub(crate) points: Vec<(u8, Cost)>,
    /// The function without a store.
    pub(crate) alone: Cost,
}

impl Series {
    /// Returns the cost at a percentage that was measured.
    pub(crate) fn at(&self, percent: u8) -> Option<&Cost> {
        self.points.iter().find(|(share, _)| *share == percent).map(|(_, cost)| cost)
    }

    /// Returns the share of local packets, in percent, that gives this part of the full speed. The
    /// time per packet is taken as linear between two measured points.
    pub(crate) fn percent_for(&self, part: f64) -> f64 {
        let mut above = None;
        let mut wanted = 0.0;
        for (percent, cost) in self.points.iter().rev() {
            let percent = f64::from(*percent);
            let Some((last_percent, last_ns)) = above.replace((percent, cost.ns)) else {
                wanted = cost.ns / part;
                continue;
            };
            if cost.ns > wanted {
                let way = (wanted - last_ns) / (cost.ns - last_ns);
                return last_percent - way * (last_percent - percent);
            }
        }
        0.0
    }

    /// Returns the nanoseconds per packet at a share of local packets from 0 to 1. They are taken
    /// as linear between two measured points.
    pub(crate) fn ns_at(&self, share: f64) -> f64 {
        let point = |at: usize| (f64::from(self.points[at].0) / 100.0, self.points[at].1.ns);
        let last = self.points.len() - 1;
        let upper = (1..last).find(|at| point(*at).0 >= share).unwrap_or(last);
        let (from, from_ns) = point(upper - 1);
        let (to, to_ns) = point(upper);
        from_ns + (to_ns - from_ns) * (share - from) / (to - from)
    }

    /// Fits the model to the points.
    pub(crate) fn model(&self) -> Model {
        let points =
            self.points.iter().map(|(percent, cost)| (f64::from(*percent) / 100.0, cost.ns));
        Model::fit(&points.collect::<Vec<_>>())
    }
}

/// The speeds of a cluster with each value of `remote`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Choice {
    pub(crate) via: Remote,
    pub(crate) local_percent: u8,
    /// Million packets per second with `read`, `forward` and `auto`.
    pub(crate) mpps: [f64; 3],
}

impl Choice {
    /// Returns the speed of `auto` as a share of the better fixed value.
    pub(crate) fn auto_of_best(&self) -> f64 {
        let [read, forward, auto] = self.mpps;
        auto / read.max(forward)
    }

    fn json(&self) -> Value {
        let [read, forward, auto] = self.mpps.map(|mpps| mpps * 1e6);
        json!({
            "remote": self.via.to_string(),
            "local_percent": self.local_percent,
            "packets_per_s": { "read": read, "forward": forward, "auto": auto },
            "auto_of_best": self.auto_of_best(),
        })
    }
}

/// The results of a sweep.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    pub(crate) machine: String,
    pub(crate) is_quick: bool,
    /// Number of flows that send packets.
    pub(crate) flows: u32,
    pub(crate) series: Vec<Series>,
    pub(crate) choices: Vec<Choice>,
    /// What was not measured, and what disturbed the measurement.
    pub(crate) remarks: Vec<String>,
}

/// Published figures of StatelessNF, for comparison.
pub(crate) const STATELESS_NF: &str = "\
StatelessNF, which keeps all state in a remote store, reached 1.6 million packets per second with \
one pipe and 4.6 million with three. The store answered 4.7 million reads per second, and added \
100 us of round-trip time in the median and 300 us at the 95th percentile. Source: Kablan et al., \
NSDI 2017. That was other hardware: two hosts with 2 x 12 cores, and two more for the store, on \
10 Gbit/s.";

impl Report {
    /// Returns the costs by cluster size, for each function with the series for them.
    pub(super) fn sizes(&self) -> Vec<Sizes<'_>> {
        KINDS.into_iter().filter_map(|kind| Sizes::of(self, kind)).collect()
    }

    /// Returns the report as JSON.
    pub(crate) fn json(&self) -> Value {
        let points = self.series.iter().flat_map(|series| {
            series.points.iter().map(|(percent, cost)| {
                let mut point = named(series);
                point.insert("local_percent".into(), json!(percent));
                point.insert("packets".into(), json!(cost.packets));
                point.insert("packets_dropped".into(), json!(cost.dropped));
                point.extend(figures(cost));
                point.insert("no_store".into(), Value::Object(figures(&series.alone)));
                Value::Object(point)
            })
        });
        let models = self.series.iter().map(|series| {
            let Model { local_ns, more_ns, error } = series.model();
            let mut row = named(series);
            row.insert("local_ns".into(), json!(local_ns));
            row.insert("more_ns".into(), json!(more_ns));
            row.insert("largest_error".into(), json!(error));
            Value::Object(row)
        });
        json!({
            "machine": self.machine,
            "quick": self.is_quick,
            "flows": self.flows,
            "points": points.collect::<Vec<_>>(),
            "models": models.collect::<Vec<_>>(),
            "choices": self.choices.iter().map(Choice::json).collect::<Vec<_>>(),
            "computed_by_size": self.sizes().iter().map(Sizes::json).collect::<Vec<_>>(),
            "remarks": self.remarks,
            "stateless_nf": STATELESS_NF,
        })
    }

    /// Returns a line for each point, with the figures of the function without a store at its end.
    pub(crate) fn csv(&self) -> String {
        let names = FIGURES.map(|(name, _)| name).join(",");
        let without = FIGURES.map(|(name, _)| format!("no_store_{name}")).join(",");
        let mut text = format!("function,remote,burst,local_percent,{names},{without}\n");
        for Series { part, points, alone } in &self.series {
            for (percent, cost) in points {
                let _ = write!(text, "{},{},{},{percent}", part.kind.0, part.remote, part.burst);
                for cost in [cost, alone] {
                    text.extend(FIGURES.map(|(_, of)| format!(",{:.4}", of(cost))));
                }
                text.push('\n');
            }
        }
        text
    }
}

fn named(Series { part, .. }: &Series) -> Map<String, Value> {
    let row = json!({
        "function": part.kind.0, "remote": part.remote.to_string(), "burst": part.burst,
    });
    row.as_object().cloned().unwrap_or_default()
}

fn figures(cost: &Cost) -> Map<String, Value> {
    FIGURES.iter().map(|(name, of)| ((*name).to_owned(), json!(of(cost)))).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::plan::{SHARES, parts};
    use super::*;

    /// A report in which every figure is different.
    pub(in super::super) fn report() -> Report {
        let mut number = 100.0;
        let mut cost = || {
            number += 1.0;
            let latency_us = [number / 10.0, number];
            let reads = [1.0, 0.5];
            Cost {
                ns: number,
                packets: 7,
                dropped: 0,
                latency_us,
                reads,
                cpu_ns: [number, number * 2.0],
            }
        };
        let series = parts(true, "").into_iter().map(|part| {
            let points = SHARES.map(|percent| (percent, cost())).to_vec();
            Series { part, points, alone: cost() }
        });
        Report {
            machine: "<b>\"CPU\" & more</b>".into(),
            is_quick: true,
            flows: 64,
            series: series.collect(),
            choices: vec![Choice { via: Remote::Tcp, local_percent: 50, mpps: [0.5, 0.8, 0.76] }],
            remarks: vec!["no card & co".into()],
        }
    }

    #[test]
    fn the_needed_share_lies_between_measured_points() {
        let mut series = report().series.remove(0);
        let times = [800.0, 500.0, 400.0, 300.0, 200.0, 180.0, 120.0, 90.0];
        series.points.iter_mut().zip(times).for_each(|((_, cost), ns)| cost.ns = ns);
        // 100 ns are a third of the way from 90 ns at 100 % to 120 ns at 99 %.
        assert!((series.percent_for(0.9) - (100.0 - 1.0 / 3.0)).abs() < 1e-9);
        assert!((series.percent_for(0.5) - 95.0).abs() < 1e-9);
        assert!(series.percent_for(0.1) == 0.0);
    }

    #[test]
    fn json_and_csv_have_every_point() {
        let report = report();
        let json = report.json();
        let csv = report.csv();
        let points = json["points"].as_array().unwrap();
        assert_eq!(points.len(), 24 * SHARES.len());
        assert_eq!(json["models"].as_array().unwrap().len(), 24);
        assert_eq!(csv.lines().count(), 1 + points.len());
        for (point, line) in points.iter().zip(csv.lines().skip(1)) {
            let fields: Vec<&str> = line.split(',').collect();
            assert_eq!(fields.len(), csv.lines().next().unwrap().split(',').count());
            assert_eq!(point["function"], fields[0]);
            assert_eq!(point["remote"], fields[1]);
            assert_eq!(point["local_percent"].to_string(), fields[3]);
            let speed: f64 = fields[4].parse().unwrap();
            assert!((point["packets_per_s"].as_f64().unwrap() - speed).abs() < 1.0);
        }
        assert!((json["choices"][0]["auto_of_best"].as_f64().unwrap() - 0.95).abs() < 1e-9);
        assert_eq!(json["machine"], report.machine);
    }
}
