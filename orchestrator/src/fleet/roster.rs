//! The roster, and the rule by which several orchestrators share it. Pure.
//!
//! An orchestrator acts only after it has written the roster's record, on the condition that the
//! record is unchanged. That gives it the *turn*. Others wait until they have seen no write for
//! [`TURN_MS`]. So an idle orchestrator writes nothing, and a dead one blocks nothing.

use super::event::FleetEvent;
use nearstate_store::Time;
use serde::{Deserialize, Serialize};

/// Key of the record. It describes the nodes of one cluster, so a restore drops it.
pub(super) const RECORD: &str = "transient/orchestrator/roster";
/// Length of a turn. Its holder writes again after half of it.
pub(super) const TURN_MS: u64 = 4_000;

/// The nodes that should run, and what is left to do after the last change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Roster {
    pub(super) nodes: Vec<String>,
    /// Nodes that an orchestrator drains.
    pub(super) drained: Vec<String>,
    /// Those of them that an operator has drained before. No orchestrator ends such a drain.
    pub(super) drained_before: Vec<String>,
    pub(super) needs_rebalance: bool,
}

/// A long operation on the cluster. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Drain(String),
    Undrain(String),
    Rebalance,
}

impl Roster {
    /// Whether the roster still has the entry that a job is for.
    pub(super) fn lists(&self, job: &Job) -> bool {
        match job {
            Job::Drain(name) | Job::Undrain(name) => self.drained.contains(name),
            Job::Rebalance => self.needs_rebalance,
        }
    }

    /// Returns the nodes that an orchestrator has added and removed.
    pub(super) fn changes_since(&self, before: &Self, holder: &str) -> Vec<FleetEvent> {
        let why = || format!("the orchestrator {holder} has decided so");
        let added = self.nodes.iter().filter(|name| !before.nodes.contains(name)).cloned();
        let removed = before.nodes.iter().filter(|name| !self.nodes.contains(name)).cloned();
        let added = added.map(|name| FleetEvent::Added { name, why: why() });
        added.chain(removed.map(|name| FleetEvent::Removed { name, why: why() })).collect()
    }
}

/// The value of the record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stored {
    /// The orchestrator that wrote it.
    pub(super) holder: String,
    pub(super) roster: Roster,
}

/// One version of the record.
#[derive(Clone, Debug)]
pub(super) struct Version {
    /// 0 if there is no record.
    pub(super) revision: u64,
    pub(super) stored: Option<Stored>,
}

/// Whether an orchestrator may act.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// It may act on the stored roster.
    Held,
    /// It must first write the record, which has this revision.
    Free(u64),
    /// The turn is that of this orchestrator.
    Other(String),
}

/// The newest version of the record in one cluster, and when it was first seen.
#[derive(Clone, Debug)]
pub(super) struct Ledger {
    pub(super) version: Version,
    pub(super) since: Time,
}

impl Ledger {
    /// Returns whether the orchestrator `me` may act on this roster.
    pub(super) fn turn(&self, me: &str, roster: &Roster, now: Time) -> Turn {
        let age_ms = now.since_ns(self.since) / 1_000_000;
        match &self.version.stored {
            Some(Stored { holder, .. }) if holder != me && age_ms < TURN_MS => {
                Turn::Other(holder.clone())
            }
            Some(it) if it.holder == me && it.roster == *roster && age_ms < TURN_MS / 2 => {
                Turn::Held
            }
            _ => Turn::Free(self.version.revision),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_ends_for_its_holder_before_it_begins_for_another() {
        let roster = Roster::default();
        let stored = Some(Stored { holder: "a".to_owned(), roster: roster.clone() });
        let ledger = Ledger { version: Version { revision: 7, stored }, since: Time(0) };
        let turns = |ms| ["a", "b"].map(|me| ledger.turn(me, &roster, Time(0).plus_ms(ms)));
        let other = Turn::Other("a".to_owned());
        assert_eq!(turns(0), [Turn::Held, other.clone()]);
        assert_eq!(turns(TURN_MS / 2), [Turn::Free(7), other]);
        assert_eq!(turns(TURN_MS), [Turn::Free(7), Turn::Free(7)]);
        let changed = Roster { needs_rebalance: true, ..Roster::default() };
        assert_eq!(ledger.turn("a", &changed, Time(0)), Turn::Free(7));
    }
}
