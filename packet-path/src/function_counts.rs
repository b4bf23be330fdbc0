//! The counters and log lines of functions. A pipe writes them, and any thread reads them.
//!
//! A counter keeps its value over new settings as long as these have its name and label.

use crate::counters::raise;
use crate::frame::side_name;
use crate::outbox::Outbox;
use crate::term::Term;
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};
use crossbeam::queue::ArrayQueue;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::TenantId;
use nearstate_store::fnv::fnv;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Most log lines of a pipe that wait for their reader.
const LOG_LINES_MAX: usize = 256;
/// Most bytes of a label. A page of counters must fit into one message.
pub const LABEL_BYTES_MAX: usize = 128;

/// A counter of a function, from [`crate::extension::Setup::counter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counter(#[doc(hidden)] pub u32);

/// What identifies a counter on all pipes and nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CounterName {
    /// The function as chains list it.
    pub function: &'static str,
    /// Whether it counts the drops for a reason.
    pub is_reason: bool,
    pub term: Term,
    /// Tells counters of one term apart, such as the name of a rule. It is a user's text.
    pub label: String,
}

/// Makes a label fit into messages and terminals. A hash keeps long ones apart.
#[must_use]
pub fn short_label(text: &str) -> String {
    let mut label = text.replace(char::is_control, " ");
    if label.len() > LABEL_BYTES_MAX {
        let end = format!("... {:016x}", fnv(text));
        label.replace_range(label.floor_char_boundary(LABEL_BYTES_MAX - end.len()).., &end);
    }
    label
}

/// A packet that a function wants in the node's log.
#[derive(Clone, Debug)]
pub struct LogLine {
    pub counter: Arc<CounterName>,
    pub tenant: TenantId,
    pub side: Side,
    /// The flow as it came in.
    pub tuple: FlowTuple,
}

impl fmt::Display for LogLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CounterName { function, term, label, .. } = &*self.counter;
        write!(f, "{function} {}", term.name)?;
        if !label.is_empty() {
            write!(f, " {label:?}")?;
        }
        write!(f, ": {} from {}", self.tuple, side_name(self.side))
    }
}

type Values = BTreeMap<Arc<CounterName>, Arc<AtomicU64>>;

/// The counters of one chain in one pipe. The pipe never takes this lock while it runs.
#[derive(Debug, Default)]
pub struct CountTable(Mutex<Values>);

/// What other threads see of the functions of one pipe.
#[derive(Debug)]
pub struct Board {
    /// The counters of the cluster's own chain.
    pub values: CountTable,
    pub log: ArrayQueue<LogLine>,
    /// Log lines for which the queue had no room.
    pub lines_lost: AtomicU64,
    /// Counts beyond [`crate::extension::COUNTS_MAX`].
    pub counts_lost: AtomicU64,
    pub alerts: Outbox,
}

impl Default for Board {
    fn default() -> Self {
        Self {
            values: CountTable::default(),
            log: ArrayQueue::new(LOG_LINES_MAX),
            lines_lost: AtomicU64::new(0),
            counts_lost: AtomicU64::new(0),
            alerts: Outbox::default(),
        }
    }
}

impl Board {
    /// Returns the present counts of the cluster's own chain, sorted by name.
    pub fn snapshot(&self) -> Vec<(Arc<CounterName>, u64)> {
        self.values.snapshot()
    }
}

impl CountTable {
    fn values(&self) -> MutexGuard<'_, Values> {
        // The guarded value is complete after every statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the counters with these names, and forgets all others.
    pub fn keep_only(&self, names: &[Arc<CounterName>]) -> PipeCounts {
        let mut values = self.values();
        let kept = |name: &Arc<CounterName>| values.get(name).cloned().unwrap_or_default();
        *values = names.iter().map(|name| (name.clone(), kept(name))).collect();
        PipeCounts(names.iter().map(|name| values[name].clone()).collect())
    }

    /// Returns the present counts, sorted by name.
    pub fn snapshot(&self) -> Vec<(Arc<CounterName>, u64)> {
        let values = self.values();
        values.iter().map(|(name, value)| (name.clone(), value.load(Ordering::Relaxed))).collect()
    }
}

/// The counters of a chain's functions in one pipe, by number.
#[derive(Debug)]
pub struct PipeCounts(Box<[Arc<AtomicU64>]>);

impl PipeCounts {
    #[inline]
    pub fn add(&self, counter: Counter, amount: u64) {
        if let Some(value) = self.0.get(counter.0 as usize) {
            raise(value, amount);
        }
    }
}

impl crate::counters::Counters {
    /// Returns a counter of the functions, summed over its labels.
    #[must_use]
    pub fn function_count(&self, name: &str) -> u64 {
        let all = self.functions.snapshot().into_iter();
        all.filter(|(counter, _)| counter.term.name == name).map(|(_, count)| count).sum()
    }
}

impl CounterName {
    /// Returns a counter of the firewall with this label, for tests.
    #[inline]
    pub fn sample(label: &str) -> Arc<Self> {
        let term = Term::new("hits", "Hits.");
        let label = label.to_owned();
        Arc::new(Self { function: "firewall", is_reason: false, term, label })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_labels_become_short_and_stay_different() {
        let [one, other] = ["a", "b"].map(|end| short_label(&format!("\n{}{end}", "ü".repeat(99))));
        assert!(one != other && one.len() <= LABEL_BYTES_MAX && one.starts_with(" ü"));
    }
}
