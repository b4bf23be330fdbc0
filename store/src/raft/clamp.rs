//! Keeps followers from applying an entry before their leader has applied it.
//!
//! A follower that is ahead could find a flow which the owner does not find a moment later. So
//! appends carry the leader's applied position as their commit. The library ignores a lower value
//! than it knows.
//!
//! The library reports each commit once. If that report was lowered, this file repeats it after the
//! apply. The follower takes it like a late append of the library.

use crate::host::lock::lock;
use crate::mutant::AnyMutant;
use crate::net::messages::{Append, Position};
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Clamp(Mutex<ClampState>);

#[derive(Debug, Default)]
struct ClampState {
    applied: Option<Position>,
    /// For each follower, the last lowered report that no later one will replace.
    owed: BTreeMap<NodeId, Append>,
}

fn index_of(position: Option<Position>) -> Option<u64> {
    position.map(|position| position.index)
}

impl Clamp {
    /// Lowers the commit of an append to a follower.
    pub(super) fn lower(&self, to: NodeId, append: &mut Append) {
        let mut state = lock(&self.0);
        let commit = append.commit;
        let end = append.entries.last().map(|entry| entry.at).or(append.prev);
        // The library reports the commit of later entries.
        let is_replaced = |owed: &Append| {
            index_of(owed.prev) < index_of(end)
                || owed.prev == end && index_of(end) <= index_of(commit)
        };
        if state.owed.get(&to).is_some_and(is_replaced) {
            state.owed.remove(&to);
        }
        if index_of(commit) <= index_of(state.applied) || AnyMutant::NoClamp.is_present() {
            return;
        }
        append.commit = state.applied;
        if index_of(state.applied) < index_of(end) && index_of(end) <= index_of(commit) {
            let report = Append { ballot: append.ballot, prev: end, entries: vec![], commit: end };
            state.owed.entry(to).or_insert(report);
        }
    }

    /// Notes an applied entry. Returns the reports that are now due.
    pub(super) fn note_applied(&self, applied: Position) -> Vec<(NodeId, Append)> {
        let mut state = lock(&self.0);
        state.applied = Some(applied);
        let is_due = |_: &NodeId, owed: &mut Append| index_of(owed.commit) <= Some(applied.index);
        state.owed.extract_if(.., is_due).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::messages::Ballot;

    const FOLLOWER: NodeId = NodeId(2);

    const fn at(index: u64) -> Position {
        Position { term: 1, index }
    }

    fn report(prev: u64, commit: u64) -> Append {
        let ballot = Ballot { term: 1, node: 1, committed: true };
        Append { ballot, prev: Some(at(prev)), entries: Vec::new(), commit: Some(at(commit)) }
    }

    fn lowered(clamp: &Clamp, mut append: Append) -> Append {
        clamp.lower(FOLLOWER, &mut append);
        append
    }

    #[test]
    fn a_lowered_commit_is_reported_once_after_its_apply() {
        let clamp = Clamp::default();
        assert_eq!(lowered(&clamp, report(0, 0)).commit, None);
        assert_eq!(clamp.note_applied(at(4)), [(FOLLOWER, report(0, 0))]);
        assert_eq!(lowered(&clamp, report(6, 6)), report(6, 4));
        // A heartbeat knows only the acknowledged entries.
        assert_eq!(lowered(&clamp, report(5, 6)), report(5, 4));
        assert_eq!(clamp.note_applied(at(5)), []);
        assert_eq!(clamp.note_applied(at(6)), [(FOLLOWER, report(6, 6))]);
        assert_eq!(lowered(&clamp, report(6, 6)), report(6, 6));
        assert_eq!(lowered(&clamp, report(8, 7)), report(8, 6));
        assert_eq!(clamp.note_applied(at(8)), [], "the library reports the commit of entry 8");
    }
}
