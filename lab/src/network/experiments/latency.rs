//! Measures the round-trip time of single packets, for a known flow and for new flows (figure 4.6
//! of Kablan's dissertation).

use super::Options;
use super::ways::{self, Figure, Measured, RemoteMode, Spread, Target, Variant};
use crate::network::check::Case;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::probes::{Flows, RoundTrips, round_trips, round_trips_in_flows};
use crate::network::report::LabReport;
use crate::network::steering::Steering;
use crate::network::system_under_test::{Standing, System};
use crate::plot::{Line, Plot};
use nearstate_text::{Align, TextTable};
use serde_json::json;

/// Default systems.
const SYSTEMS: &[System] =
    &[System::Forwarding, System::Nftables, System::Plain, System::Baseline, System::Cluster];
const KNOWN: u32 = 20_000;
const NEW: u32 = 2_000;
/// Flows, and packets of each, when ways are compared. One flow could meet its owner by chance.
const COMPARED_FLOWS: u32 = 64;
const COMPARED_PACKETS: u32 = 150;
const COMPARED_NEW: u32 = 500;
/// Percentile up to which the plot goes. The slowest packets would hide the others.
const SHOWN: f64 = 99.0;

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    let systems = if options.systems.is_empty() { SYSTEMS } else { &options.systems };
    let mut rows = Vec::new();
    for system in systems {
        measure(lab, *system, system.name().to_owned(), &mut rows)?;
        if *system == System::Cluster && lab.config.steering != Steering::Packets {
            // With three nodes, two of three packets arrive at a node that does not own their flow.
            let lab = lab.steered(Steering::Packets);
            measure(&lab, *system, "cluster, random nodes".to_owned(), &mut rows)?;
        }
    }
    Ok(report(&rows))
}

/// Compares the ways of packets by the medians of their round trips.
pub(super) fn compare_ways(lab: &Lab, options: &Options) -> LabReport {
    let median = |lab: &Lab, per_flow, count| {
        let RoundTrips { times, lost } = round_trips_in_flows(lab, per_flow, count)?;
        let failure = (lost > 0).then(|| format!("{lost} of {count} packets were lost"));
        Ok(Measured { value: times.value_at_percentile(50.0) as f64 / 1e3, failure })
    };
    let figures = [
        Figure {
            name: "known flows, us",
            decimals: 1,
            targets: &[
                (Variant::Unsteered(Spread::Flows, RemoteMode::Replicas), Target::AtMost(1.2)),
                (Variant::Unsteered(Spread::Flows, RemoteMode::Detours), Target::AtMost(1.6)),
            ],
            measure: &|lab, _| median(lab, COMPARED_PACKETS, COMPARED_FLOWS * COMPARED_PACKETS),
        },
        Figure {
            name: "new flows, us",
            decimals: 1,
            targets: &[],
            measure: &|lab, _| median(lab, 1, COMPARED_NEW),
        },
    ];
    ways::compare(lab, options, "latency-ways", &figures)
}

fn measure(lab: &Lab, system: System, name: String, rows: &mut Vec<Row>) -> Result<(), LabError> {
    let _standing = Standing::start(lab, system)?;
    eprintln!("{name}: {} packets, one at a time ...", KNOWN + NEW);
    for (flows, words, count) in
        [(Flows::Long, "known flow", KNOWN), (Flows::Short, "new flows", NEW)]
    {
        let trips = round_trips(lab, flows, count)?;
        rows.push(Row { system, name: format!("{name}, {words}"), trips });
    }
    Ok(())
}

/// The round trips of one kind of flows through one system.
struct Row {
    system: System,
    name: String,
    trips: RoundTrips,
}

fn report(rows: &[Row]) -> LabReport {
    let number = |title| (title, Align::Right);
    let mut table = TextTable::new(&[
        ("round trip, us", Align::Left),
        number("p50"),
        number("p90"),
        number("p99"),
        number("p99.9"),
        number("longest"),
        number("lost"),
    ]);
    let mut found = Vec::new();
    let mut lines = Vec::new();
    let mut cases = Vec::new();
    for Row { system, name, trips: RoundTrips { times, lost } } in rows {
        let sent = times.len() + lost;
        cases.push(Case::counted(*system, name, *lost, sent, "packets were lost"));
        let at = |share| times.value_at_percentile(share) as f64 / 1e3;
        let shares = [50.0, 90.0, 99.0, 99.9, 100.0].map(at);
        let cells = shares.map(|us| format!("{us:.1}"));
        let cells = std::iter::once(name.clone()).chain(cells).chain([lost.to_string()]);
        table.row(cells.collect(), None);
        let [p50, p90, p99, p999, most] = shares;
        found.push(json!({
            "name": name, "lost": lost,
            "us": { "p50": p50, "p90": p90, "p99": p99, "p99.9": p999, "most": most },
        }));
        let points = (0..=100).map(|step| f64::from(step) * SHOWN / 100.0);
        lines.push(Line { name: name.clone(), points: points.map(|s| (at(s), s)).collect() });
    }
    let plot =
        Plot { title: "Round-trip time".to_owned(), axes: ["microseconds", "% of packets"], lines };
    LabReport {
        name: "latency",
        table,
        json: json!({ "runs": found }),
        plot: Some(plot),
        cases: Some(cases),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_packet_fails_the_check() {
        let failures = |lost| {
            let mut times = hdrhistogram::Histogram::new(3).unwrap();
            times.record(50_000).unwrap();
            let trips = RoundTrips { times, lost };
            report(&[Row { system: System::Cluster, name: "cluster".into(), trips }]).failures()
        };
        assert!(failures(0).is_empty());
        assert_eq!(failures(1), ["cluster: 1 of 2 packets were lost"]);
    }
}
