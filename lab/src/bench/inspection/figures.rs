//! The results of `nearstate bench inspection`, and their text.

use super::differences::Differences;
use nearstate_text::{Align, TextTable, grouped};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

const WIDTH: usize = 100;

/// The figures of one measurement. They print as tables.
#[derive(Clone, Debug, Serialize)]
pub struct InspectionFigures {
    pub(super) machine: String,
    /// The version of Suricata, if it has run.
    pub(super) suricata: Option<String>,
    pub(super) rules_loaded: u64,
    pub(super) rules_skipped: u64,
    pub(super) capture: Costs,
    pub(super) bulk: Costs,
    pub(super) released: Vec<Released>,
    pub(super) memory: Memory,
    pub(super) alerts: Option<Differences>,
}

/// What one load costs each system.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Costs {
    pub(super) packets: usize,
    pub(super) suricata: Option<Cost>,
    /// The pipe on a local table, with one packet in each burst.
    pub(super) pipe: Option<Cost>,
    pub(super) one_node: Option<Cost>,
    pub(super) three_replicas: Cost,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Cost {
    /// The time of all threads of all processes of the system.
    pub(super) processor_s: f64,
    pub(super) alerts: usize,
    /// Dropped packets by reason. Suricata does not tell them.
    pub(super) drops: BTreeMap<&'static str, u64>,
}

/// The time for a packet of a flow after its inspection.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Released {
    pub(super) chain: String,
    pub(super) without_ips_ns: f64,
    pub(super) with_ips_ns: f64,
}

/// The memory for the rules.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Memory {
    /// What the process of a node has more than with a single rule.
    pub(super) node_bytes: u64,
    /// The part of it that the engine counts.
    pub(super) engine_bytes: u64,
    /// What the process of Suricata has more than with a single rule.
    pub(super) suricata_bytes: Option<u64>,
}

/// Returns a ratio as text, or a dash if it has no value.
fn ratio(value: Option<f64>, base: Option<f64>) -> String {
    let known = value.zip(base).filter(|(value, base)| *value > 0.0 && *base > 0.0);
    known.map_or("-".to_owned(), |(value, base)| format!("{:.2}", value / base))
}

fn table(first: &'static str, others: &[&'static str]) -> TextTable {
    let others = others.iter().map(|title| (*title, Align::Right));
    TextTable::new(&[(first, Align::Left)].into_iter().chain(others).collect::<Vec<_>>())
}

impl InspectionFigures {
    fn speeds(&self) -> TextTable {
        let titles = ["processor s", "packets per processor s", "of Suricata", "alerts"];
        let mut table = table("inline", &titles);
        for (load, costs) in [("capture", &self.capture), ("bulk HTTP", &self.bulk)] {
            let systems = [
                ("Suricata", costs.suricata.as_ref()),
                ("pipe without a store", costs.pipe.as_ref()),
                ("one node", costs.one_node.as_ref()),
                ("three replicas", Some(&costs.three_replicas)),
            ];
            for (system, cost) in systems.into_iter().filter_map(|(name, it)| Some((name, it?))) {
                let rate =
                    (cost.processor_s > 0.0).then(|| costs.packets as f64 / cost.processor_s);
                let cells = vec![
                    format!("{load}, {system}"),
                    format!("{:.3}", cost.processor_s),
                    rate.map_or("-".to_owned(), |rate| grouped(rate as u64)),
                    ratio(costs.suricata.as_ref().map(|it| it.processor_s), Some(cost.processor_s)),
                    grouped(cost.alerts as u64),
                ];
                let drops = cost.drops.iter().map(|(reason, count)| format!("{count} {reason}"));
                let drops = drops.collect::<Vec<_>>().join(", ");
                table.row(cells, (!drops.is_empty()).then(|| format!("dropped: {drops}")));
            }
        }
        table
    }

    fn after_inspection(&self) -> TextTable {
        let mut table = table("after the inspection", &["ns without ips", "ns with ips", "speed"]);
        for &Released { ref chain, without_ips_ns, with_ips_ns } in &self.released {
            let [without, with] = [without_ips_ns, with_ips_ns].map(|ns| format!("{ns:.1}"));
            let speed = ratio(Some(without_ips_ns), Some(with_ips_ns));
            table.row(vec![chain.clone(), without, with, speed], None);
        }
        table
    }

    fn memory(&self) -> TextTable {
        let mut table = table("memory for the rules", &["MB", "of Suricata"]);
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        let Memory { node_bytes, engine_bytes, suricata_bytes } = self.memory;
        let own = [("a node", node_bytes), ("its engine alone", engine_bytes)];
        for (name, bytes) in suricata_bytes.map(|bytes| ("Suricata", bytes)).into_iter().chain(own)
        {
            let share = ratio(Some(megabytes(bytes)), suricata_bytes.map(megabytes));
            table.row(vec![name.to_owned(), format!("{:.1}", megabytes(bytes)), share], None);
        }
        table
    }
}

impl fmt::Display for InspectionFigures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.machine)?;
        writeln!(f, "{} rules loaded, {} skipped", grouped(self.rules_loaded), self.rules_skipped)?;
        match &self.suricata {
            Some(version) => writeln!(f, "Suricata {version}")?,
            None => {
                writeln!(f, "Suricata has not run: with the package `suricata` its figures appear")?
            }
        }
        for table in [self.speeds(), self.after_inspection(), self.memory()] {
            write!(f, "\n{}", table.render(WIDTH))?;
        }
        let Some(Differences { equal, only_nearstate, only_suricata }) = &self.alerts else {
            return Ok(());
        };
        let ours = only_nearstate.len();
        let theirs = only_suricata.len();
        writeln!(
            f,
            "\nalerts by rule and flow: {equal} equal, {ours} only here, {theirs} only of Suricata"
        )?;
        for (name, all) in [("only here", only_nearstate), ("only of Suricata", only_suricata)] {
            all.iter()
                .try_for_each(|one| writeln!(f, "  {name}: sid {}, {}", one.sid, one.flow))?;
        }
        Ok(())
    }
}
