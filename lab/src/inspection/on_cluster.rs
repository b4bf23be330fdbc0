//! Inspects a capture on a cluster of real node processes.
//!
//! Nodes stamp alerts with their own clock. So the packets also pass one node in this process,
//! which gives each alert the time of its packet, and shows whether the cluster has missed one.

use super::{InspectError, InspectSettings, Source};
use crate::demo::console::Console;
use crate::demo::evaluation::alerts::NodeAlert;
use crate::demo::nodes::cluster;
use crate::demo::nodes::run::Staging;
use crate::demo::packets::capture::check_size;
use crate::demo::packets::frames::Frames;
use crate::demo::packets::script::{FRAME_BYTES_MAX, FlowRoles, Script};
use crate::demo::sending::outcome::Outcome;
use crate::demo::{self, DemoError, DemoPlan, NODES_FOR_KILL, Steer};
use nearstate_measure::local_node::{Line, LocalReplay};
use nearstate_text::counted;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

/// The cluster of an inspection.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct InspectCluster {
    /// Number of nodes.
    pub nodes: u8,
    /// How packets are distributed over the nodes.
    pub steer: Steer,
    /// Share of the packets after which a node is killed, in percent.
    pub kill_percent: Option<u8>,
    /// Seed of the steering.
    pub seed: u64,
}

impl Default for InspectCluster {
    fn default() -> Self {
        Self { nodes: NODES_FOR_KILL, steer: Steer::Owner, kill_percent: None, seed: 1 }
    }
}

/// Inspects a capture on a cluster. Writes each alert of the nodes once, in the capture's order.
///
/// # Errors
/// As [`super::inspect`], and if the cluster fails.
pub fn inspect_on_cluster(
    settings: &InspectSettings,
    capture: &Path,
    nodes: InspectCluster,
    sink: &mut dyn Write,
) -> Result<(), InspectError> {
    let mut source = Source::open(capture, FRAME_BYTES_MAX, settings.verifies_checksums)?;
    let mut plan = DemoPlan::new(demo::Source::Capture(capture.to_owned()), settings.chain());
    InspectCluster {
        nodes: plan.nodes,
        steer: plan.steer,
        kill_percent: plan.kill_percent,
        seed: plan.seed,
    } = nodes;
    plan.check()?;
    let chain = super::load_rules(settings)?;
    let mut shared = settings.clone();
    for path in shared.side_files.values_mut().flatten().chain(&mut shared.rules) {
        *path = for_nodes(path)?;
    }
    plan.chain = shared.chain();
    let (frames, alone) = read(&mut source, LocalReplay::new(chain.clone())?)?;
    let script = Script::new(frames, &FlowRoles::inside_initiators());
    let staging = Staging::with_packets_after_kill(script.len(), plan.kill_percent);
    let staging = Staging { is_persistent: true, ..staging };
    let run = cluster::run(&plan, &script, &chain, staging, &mut Console::begin(true))?;
    let merged = merge(&run.alerts, &alone);
    let mut lines = merged.lines.iter().map(|line| source.mender.with_originals(line.clone()));
    let written = lines.try_for_each(|line| writeln!(sink, "{line}"));
    written.and_then(|()| sink.flush()).map_err(InspectError::Output)?;
    source.tell();
    let mut drops = BTreeMap::new();
    for number in 0..script.len() as u32 {
        if let Outcome::Dropped(reason) = run.outcomes.get(number) {
            *drops.entry(reason).or_default() += 1;
        }
    }
    super::tell_drops(drops.into_iter());
    eprintln!("{}", merged.comparison());
    super::tell_totals(source.reader.packets(), merged.lines.len());
    Ok(())
}

/// Returns the path by which a node finds a rule file.
fn for_nodes(path: &Path) -> Result<PathBuf, InspectError> {
    let found = path.canonicalize().ok().filter(|path| path.is_file());
    found.ok_or_else(|| InspectError::NoFile(path.to_owned()))
}

/// Returns all packets, and the alerts that they raise at a single node.
fn read(source: &mut Source, mut replay: LocalReplay) -> Result<(Frames, Vec<Line>), DemoError> {
    let mut frames = Frames::default();
    let mut lines = Vec::new();
    while let Some((side, packet)) = source.next()? {
        lines.extend(replay.send(side, &packet.bytes, packet.time_ns));
        frames.push(&packet.bytes, packet.original_len, packet.time_ns / 1_000);
        check_size(&frames)?;
    }
    lines.extend(replay.finish());
    Ok((frames, lines))
}

/// The alerts of a cluster beside those of a single node.
struct Merged {
    lines: Vec<String>,
    only_cluster: usize,
    only_alone: usize,
}

fn merge(of_nodes: &[NodeAlert], alone: &[Line]) -> Merged {
    let mut rest: BTreeMap<_, _> = of_nodes.iter().map(|alert| (alert.id, &alert.line)).collect();
    let with_time = |own: &Line| {
        // The timestamp is the first key, and has no comma.
        let (time, _) = own.text.split_once(',')?;
        let (_, line) = rest.remove(&own.id)?.split_once(',')?;
        Some(format!("{time},{line}"))
    };
    let mut lines: Vec<_> = alone.iter().filter_map(with_time).collect();
    let only_cluster = rest.len();
    let only_alone = alone.len() - lines.len();
    lines.extend(rest.into_values().cloned());
    Merged { lines, only_cluster, only_alone }
}

impl Merged {
    fn comparison(&self) -> String {
        if self.only_cluster + self.only_alone == 0 {
            return "a single node raises the same alerts".to_owned();
        }
        format!(
            "a single node raises {} that the cluster does not, and lacks {}, which stand last \
             with their node's time. The cluster does not keep the capture's pauses, so \
             thresholds and timeouts may differ",
            counted(self.only_alone, "alert"),
            self.only_cluster
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_alerts_of_the_cluster_are_printed_with_the_order_and_the_times_of_the_capture() {
        let of_nodes = [3, 1, 4].map(|id| NodeAlert { id, line: format!("now,node{id}") });
        let alone = [3, 2, 1].map(|id| Line { id, text: format!("then{id},alone") });
        let merged = merge(&of_nodes, &alone);
        assert_eq!(merged.lines, ["then3,node3", "then1,node1", "now,node4"]);
        assert_eq!((merged.only_cluster, merged.only_alone), (1, 1));
    }
}
