//! Downloads files through a firewall and a NAT, and stops the active host after half of the bytes
//! (figure 4.7 of Kablan's dissertation).

use super::Options;
use super::ways::{self, Figure, Measured, RemoteMode, Spread, Target, Variant};
use crate::network::check::Case;
use crate::network::cluster::Accident;
use crate::network::config::LabConfig;
use crate::network::downloads::{self, BIN_MS, Downloads, InjectFailure};
use crate::network::error::LabError;
use crate::network::kernel_share::{self, PacketCounts};
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::servers::{CONTENT, WebServer};
use crate::network::slow_link::SlowLink;
use crate::network::system_under_test::{Standing, System};
use crate::plot::{Line, Plot};
use nearstate_text::{Align, TextTable};
use serde_json::json;
use std::collections::BTreeMap;

/// The compared systems, and the failure injected into each.
const RUNS: &[(System, Option<Accident>)] = &[
    (System::Nftables, None),
    (System::Standby, Some(Accident::Kill)),
    (System::Pair, Some(Accident::Kill)),
    (System::Cluster, None),
    (System::Cluster, Some(Accident::Kill)),
    (System::Cluster, Some(Accident::Pause)),
];

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    let wanted = options.downloads;
    let server = WebServer::start(lab, u64::from(wanted.size_kb) * 1000)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| LabError::Failed(error.to_string()))?;
    let _slow = SlowLink::set(lab, wanted)?;
    let is_wanted = |system| options.systems.is_empty() || options.systems.contains(&system);
    let mut rows = Vec::new();
    for (system, accident) in RUNS.iter().copied().filter(|(system, _)| is_wanted(*system)) {
        let standing = &Standing::start(lab, system)?;
        let name = match accident {
            None => system.name().to_owned(),
            Some(Accident::Kill) => format!("{}, killed", system.name()),
            Some(Accident::Pause) => format!("{}, stopped", system.name()),
        };
        eprintln!("{name}: {} downloads ...", wanted.count);
        let mut inject = accident.map(|accident| move || standing.harm(accident));
        let accident = inject.as_mut().map(|inject| inject as &mut InjectFailure<'_>);
        let all =
            runtime.block_on(downloads::run(lab, wanted, server.checksum, CONTENT, accident))?;
        rows.push(Row { system, name, all, packets: standing.packet_counts()? });
    }
    Ok(report(&rows, &lab.config))
}

/// Compares the ways of packets by the time of all downloads: undisturbed, and then with a kill.
pub(super) fn compare_ways(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    let wanted = options.downloads;
    let server = WebServer::start(lab, u64::from(wanted.size_kb) * 1000)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| LabError::Failed(error.to_string()))?;
    let _slow = SlowLink::set(lab, wanted)?;
    let download = |lab: &Lab, standing: &Standing<'_>, accident: Option<Accident>| {
        let mut inject = accident.map(|accident| move || standing.harm(accident));
        let accident = inject.as_mut().map(|inject| inject as &mut InjectFailure<'_>);
        let all =
            runtime.block_on(downloads::run(lab, wanted, server.checksum, CONTENT, accident))?;
        let failed = all.failures().count();
        let failure = all.failures().next().map(|why| format!("{failed} downloads failed ({why})"));
        Ok(Measured { value: all.took.as_secs_f64(), failure })
    };
    let figures = [
        Figure {
            name: "downloads, s",
            decimals: 2,
            targets: &[(
                Variant::Unsteered(Spread::Packets, RemoteMode::Replicas),
                Target::AtMost(1.3),
            )],
            measure: &|lab, standing| download(lab, standing, None),
        },
        Figure {
            name: "with a kill, s",
            decimals: 2,
            targets: &[],
            measure: &|lab, standing| download(lab, standing, Some(Accident::Kill)),
        },
    ];
    Ok(ways::compare(lab, options, "failure-ways", &figures))
}

/// The downloads through one system.
struct Row {
    system: System,
    name: String,
    all: Downloads,
    packets: PacketCounts,
}

fn empty_table() -> TextTable {
    let right = |title| (title, Align::Right);
    TextTable::new(&[
        ("in the middle", Align::Left),
        right("done"),
        right("failed"),
        right("seconds"),
        right("of nftables"),
        right("kernel path %"),
        right("start p99 ms"),
        right("gap p50 ms"),
        right("p99 ms"),
        right("most ms"),
    ])
}

fn report(rows: &[Row], config: &LabConfig) -> LabReport {
    let mut table = empty_table();
    let nftables = rows.iter().find(|row| row.system == System::Nftables);
    let mut found = Vec::new();
    let mut lines = Vec::new();
    let mut cases = Vec::new();
    for Row { system, name, all, packets } in rows {
        let failures = all.failures().count();
        let completed = all.each.len() - failures;
        let count = all.each.len() as u64;
        cases.push(Case::counted(*system, name, failures as u64, count, "downloads failed"));
        let seconds = all.took.as_secs_f64();
        let ratio = nftables.map(|row| seconds / row.all.took.as_secs_f64());
        let mbit = all.received.iter().sum::<u64>() as f64 * 8.0 / 1e6 / seconds;
        let gaps = [0.5, 0.99, 1.0].map(|share| all.gap(share).as_millis() as u64);
        let first_byte_ms = all.first_byte(0.99).as_millis() as u64;
        let mut reasons = BTreeMap::new();
        for reason in all.failures() {
            *reasons.entry(reason).or_insert(0) += 1;
        }
        let killed = all.accident.map(|at| at.as_secs_f64());
        let cells = [
            name.clone(),
            completed.to_string(),
            failures.to_string(),
            format!("{seconds:.1}"),
            ratio.map_or_else(String::new, |ratio| format!("{ratio:.2}")),
            packets.kernel_percent_text(),
            first_byte_ms.to_string(),
        ];
        let note = reasons.iter().map(|(reason, count)| format!("{count} times: {reason}"));
        let note = note.collect::<Vec<_>>().join("; ");
        let note = (!note.is_empty()).then_some(note);
        table.row(cells.into_iter().chain(gaps.map(|gap| gap.to_string())).collect(), note);
        found.push(json!({
            "system": name, "accident_at_s": killed, "completed": completed, "failed": failures,
            "seconds": seconds, "mbit_s": mbit, "failures": reasons,
            "seconds_of_nftables": ratio, "kernel_path_percent": packets.kernel_percent(),
            "first_byte_p99_ms": first_byte_ms,
            "longest_gap_ms": { "p50": gaps[0], "p99": gaps[1], "most": gaps[2] },
        }));
        lines.push(Line { name: name.clone(), points: speeds(&all.received) });
    }
    if rows.iter().any(|row| row.system == System::Cluster) {
        let note = format!("{} {}", config.steering.description(), kernel_share::note(config));
        table.row(Vec::new(), Some(note));
    }
    let plot = Plot {
        title: "Downloads; the host in the middle dies when half is through".to_owned(),
        axes: ["seconds", "Mbit/s"],
        lines,
    };
    LabReport {
        name: "failure",
        table,
        json: json!({
            "runs": found, "steering": config.steering, "kernel_path": config.kernel_path,
        }),
        plot: Some(plot),
        cases: Some(cases),
    }
}

/// Received data as points in seconds and Mbit/s.
fn speeds(received: &[u64]) -> Vec<(f64, f64)> {
    let seconds = BIN_MS as f64 / 1e3;
    let point =
        |(at, bytes): (usize, &u64)| (at as f64 * seconds, *bytes as f64 * 8.0 / 1e6 / seconds);
    received.iter().enumerate().map(point).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::downloads::Download;
    use std::time::Duration;

    fn row(system: System, failure: Option<&str>) -> Row {
        let each = vec![Download::ended(None), Download::ended(failure)];
        let all =
            Downloads { each, took: Duration::from_secs(1), received: vec![1], accident: None };
        Row {
            system,
            name: format!("{}, killed", system.name()),
            all,
            packets: PacketCounts::default(),
        }
    }

    #[test]
    fn a_failed_download_of_the_cluster_fails_the_check() {
        let failures = |failure| {
            let rows = [row(System::Standby, Some("reset")), row(System::Cluster, failure)];
            report(&rows, &LabConfig::default()).failures()
        };
        assert!(failures(None).is_empty());
        assert_eq!(failures(Some("reset")), ["cluster, killed: 1 of 2 downloads failed"]);
    }
}
