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
use crate::net::messages::{Append, Ballot, Position};
use crate::types::NodeId;
use core::cmp::min_by_key;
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
    sent: BTreeMap<NodeId, Sent>,
}

/// The furthest append to a follower.
#[derive(Clone, Copy, Debug)]
struct Sent {
    ballot: Ballot,
    end: Option<Position>,
    /// The commit that the follower has got, or is owed.
    commit: Option<Position>,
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
        let is_owed = index_of(end) <= index_of(commit);
        let told =
            if is_owed { end } else { min_by_key(commit, state.applied, |it| index_of(*it)) };
        let sent = Sent { ballot: append.ballot, end, commit: told };
        let known = state.sent.entry(to).or_insert(sent);
        if known.ballot != sent.ballot || index_of(known.end) <= index_of(end) {
            *known = sent;
        }
        if index_of(commit) <= index_of(state.applied) || AnyMutant::NoClamp.is_present() {
            return;
        }
        append.commit = state.applied;
        if index_of(state.applied) < index_of(end) && is_owed {
            let report = Append { ballot: append.ballot, prev: end, entries: vec![], commit: end };
            state.owed.entry(to).or_insert(report);
        }
    }

    /// Returns a report of the applied position, if the follower has got that entry and no report.
    pub(super) fn early_report(&self, to: NodeId) -> Option<Append> {
        let mut state = lock(&self.0);
        let applied = state.applied;
        let sent = state.sent.get_mut(&to)?;
        let is_news = index_of(sent.commit) < index_of(applied)
            && index_of(applied) <= index_of(sent.end)
            && applied?.term == sent.ballot.term;
        is_news.then(|| {
            sent.commit = applied;
            Append { ballot: sent.ballot, prev: applied, entries: vec![], commit: applied }
        })
    }

    /// Whether a follower has got a commit, or will get it after the apply.
    pub(super) fn has_reported(&self, to: NodeId, commit: Option<Position>) -> bool {
        lock(&self.0).sent.get(&to).is_some_and(|sent| index_of(sent.commit) >= index_of(commit))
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
    fn an_early_report_follows_the_entry_and_its_apply_and_comes_once() {
        let clamp = Clamp::default();
        clamp.note_applied(at(4));
        assert_eq!(clamp.early_report(FOLLOWER), None);
        lowered(&clamp, report(5, 4));
        assert_eq!(clamp.early_report(FOLLOWER), None, "the owner has not applied the entry");
        clamp.note_applied(at(5));
        assert_eq!(clamp.early_report(FOLLOWER), Some(report(5, 5)));
        assert_eq!(clamp.early_report(FOLLOWER), None);
        clamp.note_applied(at(6));
        assert_eq!(clamp.early_report(FOLLOWER), None, "the follower has not got the entry");
        lowered(&clamp, report(8, 6));
        clamp.note_applied(Position { term: 2, index: 7 });
        assert_eq!(clamp.early_report(FOLLOWER), None, "another leader has written the entry");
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
