//! The problems that `nearstate status` finds, as a metric of the system shard's owner.
//!
//! A client judges a cluster, so the program that runs the node supplies the judge.

use super::families::Family;
use crate::service::scrape::Scrape;
use crate::service::state::node_state::NodeState;
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// The labels of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct ProblemLabels {
    /// How urgent it is.
    pub severity: &'static str,
    /// What it is about.
    pub subject: &'static str,
}

/// Judges the cluster beside a node.
#[doc(hidden)]
pub trait Judge: Send + Sync {
    /// Returns the last judgement without a wait, and begins the next one.
    fn problems(&self) -> Vec<ProblemLabels>;
    /// Drops the last judgement, because another node reports now.
    fn forget(&self);
}

static JUDGE: OnceLock<Box<dyn Judge>> = OnceLock::new();

/// Sets the judge for the metrics of this process. Only the first call has an effect.
#[doc(hidden)]
pub fn set_judge(judge: Box<dyn Judge>) {
    JUDGE.get_or_init(|| judge);
}

pub(super) fn add_to(scrape: &mut Scrape, state: &NodeState) {
    let Some(judge) = JUDGE.get() else { return };
    if !state.cluster.owns_system_shard() {
        return judge.forget();
    }
    let mut counts = BTreeMap::new();
    for labels in judge.problems() {
        *counts.entry(labels).or_insert(0) += 1;
    }
    for (ProblemLabels { severity, subject }, count) in counts {
        scrape.add(Family::Problems, &[&severity, &subject], count);
    }
}
