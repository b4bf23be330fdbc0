//! Writes the log lines of functions to the node's log, at a limited rate.
//!
//! Packets from outside cause these lines, so a flood must not fill the disk or delay the store.

use crate::counters::Counters;
use crate::function_counts::LogLine;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use nearstate_store::TenantId;
use nearstate_store::host::clock::on_beat;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name by which `NEARSTATE_LOG` selects these lines.
const TARGET: &str = "nearstate::functions";
/// Time between two rounds.
const ROUND: Duration = Duration::from_millis(200);
/// Most lines in a round.
const LINES_MAX: usize = 20;
/// Rounds between two reports of lost lines.
const ROUNDS_PER_REPORT: usize = 50;

/// The reader of the pipes' log lines.
#[derive(Debug, Default)]
pub(crate) struct FunctionLog {
    /// Lines beyond [`LINES_MAX`].
    skipped: AtomicU64,
}

impl FunctionLog {
    /// Writes the lines of these pipes, each with the name of a further tenant. Never ends.
    #[expect(clippy::disallowed_methods, reason = "the edge: waits for the next round")]
    pub(crate) async fn run(
        &self,
        pipes: &[Arc<Counters>],
        name_of: impl Fn(TenantId) -> Option<Arc<str>>,
    ) {
        let mut reported = 0;
        loop {
            for _ in 0..ROUNDS_PER_REPORT {
                tokio::time::sleep(on_beat(ROUND)).await;
                for line in self.take(pipes) {
                    let tenant = name_of(line.tenant);
                    tracing::info!(target: TARGET, tenant = tenant.as_deref(), "{line}");
                }
            }
            let lines = self.lost(pipes) - reported;
            if lines > 0 {
                tracing::warn!(target: TARGET, lines, "functions log too much: lines are left out");
                reported += lines;
            }
        }
    }

    /// Returns the number of lines that were not written.
    pub(crate) fn lost(&self, pipes: &[Arc<Counters>]) -> u64 {
        let counts = pipes.iter().map(|pipe| &pipe.functions.lines_lost).chain([&self.skipped]);
        counts.map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// Empties the queues, and returns the lines of one round.
    fn take(&self, pipes: &[Arc<Counters>]) -> Vec<LogLine> {
        let queues = pipes.iter().map(|pipe| &pipe.functions.log);
        let mut lines: Vec<_> =
            queues.flat_map(|queue| (0..queue.len()).map_while(|_| queue.pop())).collect();
        if lines.len() > LINES_MAX {
            // Counters take turns, so that a busy rule leaves room for a rare one.
            let mut turns = BTreeMap::<_, usize>::new();
            let mut turn = |line: &LogLine| {
                *turns.entry(line.counter.clone()).and_modify(|turn| *turn += 1).or_default()
            };
            let mut ranked: Vec<_> = lines.into_iter().map(|line| (turn(&line), line)).collect();
            ranked.sort_by_key(|(turn, _)| *turn);
            self.skipped.fetch_add((ranked.len() - LINES_MAX) as u64, Ordering::Relaxed);
            lines = ranked.into_iter().take(LINES_MAX).map(|(_, line)| line).collect();
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::function_counts::CounterName;
    use nearstate_placement::{FlowTuple, Side};
    use nearstate_store::Endpoint;

    #[test]
    fn a_flood_is_cut_and_counted_and_leaves_room_for_a_rare_line() {
        let log = FunctionLog::default();
        let pipes = [Arc::new(Counters::default())];
        let end = Endpoint::v4([10, 0, 0, 1], 53);
        let tuple = FlowTuple { protocol: 17, source: end, destination: end };
        for label in ["flood"; 99].into_iter().chain(["rare"]) {
            let line = LogLine {
                counter: CounterName::sample(label),
                tenant: TenantId(0),
                side: Side::Inside,
                tuple,
            };
            pipes[0].functions.log.push(line).unwrap();
        }
        let lines = log.take(&pipes);
        assert_eq!((lines.len(), log.lost(&pipes)), (LINES_MAX, 80));
        assert!(lines.iter().any(|line| line.counter.label == "rare"));
        assert!(log.take(&pipes).is_empty());
    }
}
