//! Measures the packets per second that get through, by frame size, for long and for short flows
//! (figures 4.4 and 4.5 of Kablan's dissertation).
//!
//! Sender, servers and the tested system share the processors of one machine. Therefore only ratios
//! between rows are meaningful.

use super::Options;
use crate::network::check::Case;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::probes::{Flows, Load, packet_rate};
use crate::network::report::LabReport;
use crate::network::system_under_test::{Standing, System};
use crate::network::traffic_mix::read_mix;
use crate::plot::{Line, Plot};
use nearstate_text::{Align, TextTable};
use serde_json::json;
use std::time::Duration;

/// Default systems.
const SYSTEMS: &[System] =
    &[System::Forwarding, System::Nftables, System::Plain, System::Baseline, System::Cluster];
/// Name, frame size in bytes, and kind of flows.
const LOADS: [(&str, usize, Flows); 5] = [
    ("64 B", 64, Flows::Long),
    ("512 B", 512, Flows::Long),
    ("1024 B", 1024, Flows::Long),
    ("1518 B", 1518, Flows::Long),
    ("64 B, short flows", 64, Flows::Short),
];
const TIME: Duration = Duration::from_secs(2);

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    let systems = if options.systems.is_empty() { SYSTEMS } else { &options.systems };
    let mix = options.mix.as_deref().map(read_mix).transpose()?;
    let alike = LOADS.map(|(name, bytes, flows)| (name, Load::Alike(flows, bytes)));
    let loads = alike.into_iter().chain(mix.as_deref().map(|mix| ("the mix", Load::Mix(mix))));
    let loads: Vec<(&str, Load<'_>)> = loads.collect();
    let mut columns = vec![("thousand packets/s", Align::Left)];
    columns.extend(loads.iter().map(|(name, _)| (*name, Align::Right)));
    let mut table = TextTable::new(&columns);
    let mut found = Vec::new();
    let mut lines = Vec::new();
    let mut cases = Vec::new();
    for system in systems {
        let _standing = Standing::start(lab, *system)?;
        eprintln!("{}: {} loads ...", system.name(), loads.len());
        let mut rates = Vec::new();
        for (name, load) in &loads {
            rates.push((*name, *load, packet_rate(lab, *load, TIME)?));
        }
        cases.extend(rates.iter().map(|(load, _, rate)| case(*system, load, *rate)));
        let cells = rates.iter().map(|(.., rate)| format!("{:.0}", rate / 1e3));
        table.row(std::iter::once(system.name().to_owned()).chain(cells).collect(), None);
        let point = |(_, load, rate): &(&str, Load<'_>, f64)| match load {
            Load::Alike(Flows::Long, bytes) => Some((*bytes as f64, rate / 1e3)),
            _ => None,
        };
        let points = rates.iter().filter_map(point).collect();
        lines.push(Line { name: system.name().to_owned(), points });
        let rates = rates.iter().map(|(name, _, rate)| json!({ "load": name, "rate": rate }));
        found.push(json!({ "system": system.name(), "rates": rates.collect::<Vec<_>>() }));
    }
    let plot = Plot {
        title: "Throughput".to_owned(),
        axes: ["frame size in bytes", "thousand packets/s"],
        lines,
    };
    Ok(LabReport {
        name: "throughput",
        table,
        json: json!({ "runs": found }),
        plot: Some(plot),
        cases: Some(cases),
    })
}

/// Any rate passes, because it depends on the machine.
fn case(system: System, load: &str, rate: f64) -> Case {
    let failure = (rate <= 0.0).then(|| "no packet got through".to_owned());
    Case::new(system, &format!("{}, {load}", system.name()), failure)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::check::failures;

    #[test]
    fn a_load_without_a_packet_fails_the_check() {
        let cases = [case(System::Cluster, "64 B", 0.0), case(System::Cluster, "512 B", 1.0)];
        assert_eq!(failures(&cases), ["cluster, 64 B: no packet got through"]);
    }
}
