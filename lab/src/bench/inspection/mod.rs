//! `nearstate bench inspection`: compares the cost and the alerts of `ips` with those of Suricata.
//!
//! Both systems run inline, with the same rules and packets. Processor time counts from the first
//! packet, so it leaves out the loading of rules.

mod differences;
mod figures;
mod loads;
mod released;
mod suricata;

pub use figures::InspectionFigures;

use super::machine::machine;
use crate::demo::console::Console;
use crate::demo::evaluation::report::Counts;
use crate::demo::nodes::cluster;
use crate::demo::nodes::run::{ClusterRun, Staging};
use crate::demo::packets::frames::Frames;
use crate::demo::packets::script::{FlowRoles, Script};
use crate::demo::{self, DemoPlan, NODES_FOR_KILL};
use crate::inspection::mending::payload;
use crate::inspection::{InspectSettings, settings};
use crate::usage::own_processor_time;
use figures::{Cost, Costs, Memory};
use nearstate_inspect::generate_rules;
use nearstate_measure::local_node::LocalReplay;
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::service::signatures_of;
use nearstate_store::host::own_files::{self, PRIVATE};
use std::error::Error;
use std::path::{Path, PathBuf};
use suricata::Suricata;

type Failure = Box<dyn Error>;

const SEED: u64 = 1;
/// Packets of a flow that go in without waiting for the one before, as in a window of TCP.
const AHEAD: usize = 64;
/// A rule that costs nothing. The memory with it counts as the memory without rules.
const LONE_RULE: &str = "alert tcp any any -> any any (content:\"one rule only\"; sid:1;)\n";

/// The settings of the measurement.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct InspectionBench {
    /// The capture. The rules are drawn from its payload.
    pub capture: PathBuf,
    /// Number of generated rules.
    pub rule_count: u32,
    /// Megabytes of bulk HTTP.
    pub bulk_mb: u32,
    /// Whether Suricata runs, if it is installed.
    pub compares: bool,
    /// An existing directory for rules, captures and the alerts of both systems.
    pub directory: PathBuf,
}

/// Packets, and the settings for their inspection.
struct Load {
    name: &'static str,
    script: Script,
    settings: InspectSettings,
}

impl InspectionBench {
    /// Plans a measurement with 20,000 rules and 200 MB of bulk HTTP.
    #[must_use]
    pub const fn new(capture: PathBuf, directory: PathBuf) -> Self {
        Self { capture, rule_count: 20_000, bulk_mb: 200, compares: true, directory }
    }

    /// Measures, and tells its progress on standard error.
    ///
    /// # Errors
    /// If a file cannot be used, or a system fails.
    pub fn run(&self) -> Result<InspectionFigures, Failure> {
        let machine = machine();
        let frames = loads::read(&self.capture)?;
        let payloads = (0..frames.len() as u32).filter_map(|number| payload(frames.frame(number)));
        let payloads: Vec<_> = payloads.filter(|bytes| !bytes.is_empty()).collect();
        let rules = generate_rules(&payloads, self.rule_count as usize, SEED);
        let rules = self.write("generated.rules", &rules)?;
        let lone_rule = self.write("lone.rules", LONE_RULE)?;
        let bulk = loads::bulk(&payloads, self.bulk_mb);
        let bulk = Load::new("bulk", bulk, &rules, Some(0));
        let idle = Load::new("idle", loads::bulk(&[], 0), &lone_rule, None);
        let mix = Load::new("capture", frames, &rules, None);
        let (config, chain) = settings::built(mix.settings.chain_of(&["ips"], "inline"))?;
        let loaded = signatures_of(&config).ok_or("the chain has no rules")?;
        let (pipe, own_alerts) = mix.in_process(chain)?;
        self.write("nearstate.eve.json", &own_alerts)?;
        let one = mix.on_nodes(1)?;
        let idle_node = idle.on_nodes(1)?;
        let mut capture = Costs::of(&mix, Cost::of(&mix.on_nodes(NODES_FOR_KILL)?));
        (capture.pipe, capture.one_node) = (Some(pipe), Some(Cost::of(&one)));
        let mut bulk_costs = Costs::of(&bulk, Cost::of(&bulk.on_nodes(NODES_FOR_KILL)?));
        let node_bytes = one.usage.private_bytes.saturating_sub(idle_node.usage.private_bytes);
        let mut memory =
            Memory { node_bytes, engine_bytes: loaded.memory_bytes, suricata_bytes: None };
        let released = released::measure(&lone_rule)?;
        let suricata = Suricata::find(&self.directory).filter(|_| self.compares);
        let mut alerts = None;
        if let Some(suricata) = &suricata {
            let run = suricata.run(&mix)?;
            let idle = suricata.run(&idle)?;
            memory.suricata_bytes = Some(run.private_bytes.saturating_sub(idle.private_bytes));
            capture.suricata = Some(run.cost);
            bulk_costs.suricata = Some(suricata.run(&bulk)?.cost);
            alerts = Some(differences::compare(&own_alerts, &run.alerts));
        }
        Ok(InspectionFigures {
            machine,
            suricata: suricata.map(|it| it.version),
            rules_loaded: loaded.loaded,
            rules_skipped: loaded.skipped,
            capture,
            bulk: bulk_costs,
            released,
            memory,
            alerts,
        })
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf, Failure> {
        let path = std::path::absolute(self.directory.join(name))?;
        own_files::write(&path, PRIVATE, text.as_bytes())
            .map_err(|error| format!("{} cannot be written: {error}", path.display()))?;
        Ok(path)
    }
}

impl Load {
    fn new(name: &'static str, frames: Frames, rules: &Path, depth_bytes: Option<u32>) -> Self {
        let rules = vec![rules.to_owned()];
        let settings = InspectSettings { rules, depth_bytes, ..InspectSettings::default() };
        Self { name, script: Script::new(frames, &FlowRoles::inside_initiators()), settings }
    }

    /// Returns the cost in this process, at the times of the capture, and the lines of EVE.
    fn in_process(&self, chain: Chain) -> Result<(Cost, String), Failure> {
        let script = &self.script;
        let mut replay = LocalReplay::new(chain)?;
        let mut lines = Vec::new();
        let before = own_processor_time();
        for number in 0..script.len() as u32 {
            let time_ns = script.at_us(number) * 1_000;
            lines.extend(replay.send(script.side(number), script.frame(number), time_ns));
        }
        lines.extend(replay.finish());
        let processor_s = (own_processor_time() - before).as_secs_f64();
        let counts = replay.node.counters.snapshot();
        let drops = counts.drop_reasons().map(|(reason, count)| (reason.name(), count)).collect();
        let text = lines.iter().flat_map(|line| [&line.text, "\n"]).collect();
        Ok((Cost { processor_s, alerts: lines.len(), drops }, text))
    }

    fn on_nodes(&self, nodes: u8) -> Result<ClusterRun, Failure> {
        let console = &mut Console::begin(true);
        console.print(&format!("{}: {}", self.name, nearstate_text::counted(nodes.into(), "node")));
        let config = self.settings.chain_of(&["ips"], "inline");
        let (_, chain) = settings::built(config.clone())?;
        let plan =
            DemoPlan { nodes, ..DemoPlan::new(demo::Source::Capture(self.name.into()), config) };
        let staging = Staging { ahead: AHEAD, ..Staging::default() };
        Ok(cluster::run(&plan, &self.script, &chain, staging, console)?)
    }
}

impl Cost {
    fn of(run: &ClusterRun) -> Self {
        Self {
            processor_s: run.usage.processor_time.as_secs_f64(),
            alerts: run.alerts.len(),
            drops: Counts::of(&run.outcomes).drops,
        }
    }
}

impl Costs {
    fn of(load: &Load, three_replicas: Cost) -> Self {
        let packets = load.script.len();
        Self { packets, suricata: None, pipe: None, one_node: None, three_replicas }
    }
}
