//! Compares the ways of packets that miss their owner with steering to owners, for `--ways`.
//!
//! An experiment supplies its figures. The clusters take turns in rounds, and each is started anew.
//! Their counters show which way the packets really took.

use super::Options;
use crate::median;
use crate::network::check::Case;
use crate::network::error::LabError;
use crate::network::kernel_share::PacketCounts;
use crate::network::namespaces::Lab;
use crate::network::probes::round_trips_in_flows;
use crate::network::report::LabReport;
use crate::network::steering::Steering;
use crate::network::system_under_test::{Standing, System};
use nearstate_text::{Align, TextTable, counted};
use serde_json::{Value, json};
use std::time::Duration;

/// Flows and packets of one try to make a cluster use its way.
const WARM_UP_FLOWS: u32 = 32;
const WARM_UP_PACKETS: u32 = 20;
const WARM_UP_TRIES: u32 = 8;
/// Time after the first detour in which all other nodes find their ways too.
const PROBING: Duration = Duration::from_secs(1);

const NOTE: &str = "\
flows, packets: the routers choose a random node for each of them. replicas: followers read their \
replicas. detours: they send the frame to the owner. neither: they ask the owner over TCP. The \
last columns count the packets in the kernel path, those on a detour, and the reads over TCP, each \
for 100 packets.";

/// How routers without steering spread packets over the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Spread {
    /// A random node for each flow and direction (ECMP)
    Flows,
    /// A random node for each packet
    Packets,
}

/// What a node does with a packet if another node owns its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemoteMode {
    Replicas,
    Detours,
    Neither,
}

impl RemoteMode {
    const ALL: [Self; 3] = [Self::Replicas, Self::Detours, Self::Neither];

    const fn name(self) -> &'static str {
        match self {
            Self::Replicas => "replicas",
            Self::Detours => "detours",
            Self::Neither => "neither",
        }
    }

    const fn is_taken(self, packets: PacketCounts) -> bool {
        match self {
            Self::Replicas => packets.replica_reads > 0,
            Self::Detours => packets.detoured > 0,
            Self::Neither => packets.tcp_reads > 0,
        }
    }
}

/// A compared cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Variant {
    Steered,
    Unsteered(Spread, RemoteMode),
}

impl Variant {
    const fn steering(self) -> Steering {
        match self {
            Self::Steered => Steering::Owners,
            Self::Unsteered(Spread::Flows, _) => Steering::Flows,
            Self::Unsteered(Spread::Packets, _) => Steering::Packets,
        }
    }

    const fn way(self) -> Option<RemoteMode> {
        match self {
            Self::Steered => None,
            Self::Unsteered(_, way) => Some(way),
        }
    }

    fn name(self) -> String {
        let steering = self.steering();
        self.way().map_or_else(|| steering.to_string(), |way| format!("{steering}, {}", way.name()))
    }

    fn lab(self, whole: &Lab) -> Lab {
        let mut lab = whole.steered(self.steering());
        lab.config.replica_reads = matches!(self.way(), None | Some(RemoteMode::Replicas));
        lab.config.chain.detours = self.way() == Some(RemoteMode::Detours);
        lab
    }
}

/// The aim for a ratio to steering to owners.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    AtLeast(f64),
    AtMost(f64),
}

impl Target {
    fn is_met(self, ratio: f64) -> bool {
        match self {
            Self::AtLeast(least) => ratio >= least,
            Self::AtMost(most) => ratio <= most,
        }
    }

    fn text(self) -> String {
        match self {
            Self::AtLeast(least) => format!(">= {least}"),
            Self::AtMost(most) => format!("<= {most}"),
        }
    }
}

/// The result of one measurement.
pub(super) struct Measured {
    pub(super) value: f64,
    /// What went wrong meanwhile.
    pub(super) failure: Option<String>,
}

type Measure<'a> = dyn Fn(&Lab, &Standing<'_>) -> Result<Measured, LabError> + 'a;

/// Something that an experiment measures with each cluster.
pub(super) struct Figure<'a> {
    /// With the unit at its end.
    pub(super) name: &'static str,
    pub(super) decimals: usize,
    pub(super) targets: &'a [(Variant, Target)],
    pub(super) measure: &'a Measure<'a>,
}

struct Sample {
    variant: Variant,
    figure: &'static str,
    value: f64,
    packets: PacketCounts,
}

/// The samples and the cases of all turns so far.
#[derive(Default)]
struct Results {
    samples: Vec<Sample>,
    cases: Vec<Case>,
    failures: Vec<String>,
}

/// Measures the figures in their order with each cluster. A cluster that fails is a failed case.
pub(super) fn compare(
    lab: &Lab,
    options: &Options,
    name: &'static str,
    figures: &[Figure<'_>],
) -> LabReport {
    let mut variants = vec![Variant::Steered];
    for spread in [Spread::Flows, Spread::Packets] {
        if options.ways.contains(&spread) {
            variants.extend(RemoteMode::ALL.map(|way| Variant::Unsteered(spread, way)));
        }
    }
    let rounds = options.rounds.count;
    let mut results = Results::default();
    for round in 1..=rounds {
        for &variant in &variants {
            eprintln!("round {round} of {rounds}: {} ...", variant.name());
            let ended = results.take_turn(&variant.lab(lab), variant, figures);
            results.note(variant, ended.err().map(|error| error.to_string()));
        }
    }
    let mut report = results.report(name, &variants, figures);
    let machine = crate::machine();
    let nodes = counted(lab.config.nodes.into(), "node");
    let note = format!("{nodes}; medians of {}. {machine}.", counted(rounds as usize, "round"));
    report.table.row(Vec::new(), Some(note));
    report.json["machine"] = json!(machine);
    report.json["nodes"] = json!(lab.config.nodes);
    report.json["kernel_path"] = json!(lab.config.kernel_path);
    report
}

/// Sends packets until some take the way. Returns whether they did.
fn warm_up(lab: &Lab, standing: &Standing<'_>, way: Option<RemoteMode>) -> Result<bool, LabError> {
    for _ in 0..WARM_UP_TRIES {
        round_trips_in_flows(lab, WARM_UP_PACKETS, WARM_UP_FLOWS * WARM_UP_PACKETS)?;
        let packets = standing.packet_counts()?;
        if way.is_none_or(|way| way.is_taken(packets)) {
            if way == Some(RemoteMode::Detours) {
                std::thread::sleep(PROBING);
            }
            return Ok(true);
        }
    }
    Ok(false)
}

impl Results {
    fn take_turn(
        &mut self,
        lab: &Lab,
        variant: Variant,
        figures: &[Figure<'_>],
    ) -> Result<(), LabError> {
        let standing = Standing::start(lab, System::Cluster)?;
        if !warm_up(lab, &standing, variant.way())? {
            return Err(LabError::Failed("no packet took this way".to_owned()));
        }
        let mut counted = standing.packet_counts()?;
        for figure in figures {
            let Measured { value, failure } = (figure.measure)(lab, &standing)?;
            let before = core::mem::replace(&mut counted, standing.packet_counts()?);
            let packets = counted.since(before);
            self.samples.push(Sample { variant, figure: figure.name, value, packets });
            self.note(variant, failure.map(|why| format!("{}: {why}", figure.name)));
        }
        Ok(())
    }

    fn note(&mut self, variant: Variant, failure: Option<String>) {
        let name = variant.name();
        self.failures.extend(failure.iter().map(|why| format!("{name}: {why}")));
        self.cases.push(Case::new(System::Cluster, &name, failure));
    }

    fn report(self, name: &'static str, variants: &[Variant], figures: &[Figure<'_>]) -> LabReport {
        let texts = ["figure", "cluster"].map(|title| (title, Align::Left));
        let numbers = ["median", "of owners", "target", "kernel", "detour", "TCP"];
        let numbers = numbers.map(|title| (title, Align::Right));
        let mut table = TextTable::new(&[&texts[..], &numbers].concat());
        let mut found = Vec::new();
        for figure in figures {
            let mut title = figure.name;
            for variant in variants {
                let (mut cells, json) = self.row(figure, *variant);
                cells.insert(0, core::mem::take(&mut title).to_owned());
                table.row(cells, None);
                found.push(json);
            }
        }
        for note in self.failures.iter().cloned().chain([NOTE.to_owned()]) {
            table.row(Vec::new(), Some(note));
        }
        let json = json!({ "runs": found, "failures": self.failures });
        LabReport { name, table, json, plot: None, cases: Some(self.cases) }
    }

    /// Returns the cells after that of the figure, and the same as JSON.
    fn row(&self, figure: &Figure<'_>, variant: Variant) -> (Vec<String>, Value) {
        let of = |variant| {
            self.samples.iter().filter(move |it| it.variant == variant && it.figure == figure.name)
        };
        let values = |variant| of(variant).map(|sample| sample.value).collect::<Vec<_>>();
        let value = median(&values(variant));
        let steered = median(&values(Variant::Steered)).filter(|steered| *steered > 0.0);
        let ratio = value.zip(steered).map(|(value, steered)| value / steered);
        let target = figure.targets.iter().find(|(of, _)| *of == variant).map(|(_, it)| *it);
        let is_met = target.zip(ratio).map(|(target, ratio)| target.is_met(ratio));
        let packets: PacketCounts = of(variant).map(|sample| sample.packets).sum();
        let detoured = packets.percent(packets.detoured);
        let tcp_reads = packets.percent(packets.tcp_reads);
        let cell = |value: Option<f64>, decimals: usize| {
            value.map_or_else(String::new, |value| format!("{value:.decimals$}"))
        };
        let verdict = is_met.map_or("", |is_met| if is_met { " met" } else { " missed" });
        let cells = vec![
            variant.name(),
            cell(value, figure.decimals),
            cell(ratio, 2),
            target.map_or_else(String::new, |target| target.text() + verdict),
            cell(packets.kernel_percent(), 1),
            cell(detoured, 1),
            cell(tcp_reads, 1),
        ];
        let json = json!({
            "figure": figure.name, "steering": variant.steering(),
            "way": variant.way().map(RemoteMode::name), "median": value, "rounds": values(variant),
            "of_owners": ratio, "target": target.map(Target::text), "target_met": is_met,
            "kernel_path_percent": packets.kernel_percent(), "detoured_percent": detoured,
            "tcp_reads_percent": tcp_reads,
        });
        (cells, json)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_are_compared_with_steering_and_only_failures_fail_the_check() {
        let [replicas, detours, neither] =
            RemoteMode::ALL.map(|it| Variant::Unsteered(Spread::Flows, it));
        let figure = Figure {
            name: "known flows, us",
            decimals: 0,
            targets: &[(replicas, Target::AtMost(1.2)), (detours, Target::AtMost(1.6))],
            measure: &|_, _| unreachable!("a report measures nothing"),
        };
        let mut results = Results::default();
        for (variant, values) in
            [(Variant::Steered, [40, 90, 30]), (replicas, [44, 44, 1]), (detours, [80, 80, 80])]
        {
            let packets = PacketCounts::default();
            let sample = |value| Sample { variant, figure: figure.name, value, packets };
            results.samples.extend(values.map(f64::from).map(sample));
            results.note(variant, None);
        }
        results.note(neither, Some("no packet took this way".to_owned()));
        let report = results.report("test", &[replicas, detours, neither], &[figure]);
        let text = report.table.render(100);
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains("flows, replicas 44 1.10 <= 1.2 met"), "{text}");
        assert!(words.contains("flows, detours 80 2.00 <= 1.6 missed"), "{text}");
        assert!(report.json["runs"][2]["of_owners"].is_null());
        assert_eq!(report.failures(), ["flows, neither: no packet took this way"]);
    }
}
