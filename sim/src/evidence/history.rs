//! The history of a cluster, combined from the records of all processes: operations of clients with
//! their answers, the nodes' log, and the owners.
//!
//! All nodes must report the same log; differences are violations. This module makes no other
//! checks.

use super::checks::Violation;
use super::record::{Action, KeyNumber, OpId, ReadRecord, Record, Way};
use nearstate_store::{LogIndex, NodeId, Outcome, ShardId, Term, Time, Version};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The position of an entry among the logs of all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogPosition {
    pub(crate) shard: ShardId,
    pub(crate) index: LogIndex,
}

impl core::fmt::Display for LogPosition {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} of {}", self.index, self.shard)
    }
}

/// A write that a client or an owner requested.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Op {
    pub key: KeyNumber,
    pub action: Action,
    pub invoked: Time,
    /// Time and outcome of the answer. `None`: there was no answer, or the outcome was unknown.
    pub answered: Option<(Time, Outcome)>,
}

/// An entry of a shard's log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entry {
    pub term: Term,
    pub payload: u64,
    pub decided: Vec<(OpId, Outcome)>,
    /// Number of mutations in the shard, after a step of a slot move.
    pub mutations: Option<Version>,
    /// Keys that got a port, with the port.
    pub given: Vec<(KeyNumber, u64)>,
    /// When the first node that recorded the entry began to apply it.
    applied: Time,
}

/// The contents of a table at the end.
#[derive(Clone, Debug, Default)]
pub(crate) struct Held {
    pub applied: LogIndex,
    pub entries: BTreeMap<KeyNumber, (OpId, Version)>,
    /// Number of entries that the table reports.
    pub count: u64,
}

/// The history of a cluster; see the module documentation.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub(crate) ops: BTreeMap<OpId, Op>,
    pub(crate) reads: Vec<(NodeId, ReadRecord)>,
    pub(crate) log: BTreeMap<LogPosition, Entry>,
    /// Nodes that received a payload, with the time. Two entries may have the same payload: a
    /// former owner was too late to write it, and the next one wrote it within the same
    /// millisecond.
    pub(crate) received: BTreeMap<u64, Vec<(Time, NodeId)>>,
    /// In the order of each node's records.
    pub(crate) owners: Vec<(NodeId, ShardId, Term)>,
    pub(crate) leaders: Vec<(ShardId, Term, NodeId)>,
    pub(crate) promoted: BTreeMap<NodeId, Time>,
    pub(crate) held: BTreeMap<(NodeId, ShardId), Held>,
    /// When the first node began to apply an entry, even if it ended before it recorded more.
    entered: BTreeMap<LogPosition, Time>,
    hashes: BTreeMap<LogPosition, u64>,
    contradictions: Vec<Violation>,
}

impl History {
    /// Returns the differences between the logs of the nodes.
    pub(crate) fn contradictions(&self) -> Vec<Violation> {
        self.contradictions.clone()
    }

    /// Adds the records of one process.
    pub fn add(&mut self, node: NodeId, records: &[Record]) {
        let mut held = Held::default();
        let mut rest = records;
        while let Some((first, after)) = rest.split_first() {
            rest = after;
            match *first {
                Record::Invoked { at, op, key, action } => {
                    self.ops.insert(op, Op { key, action, invoked: at, answered: None });
                }
                Record::Answered { at, op, outcome } => {
                    if let (Some(asked), Some(outcome)) = (self.ops.get_mut(&op), outcome) {
                        asked.answered = Some((at, outcome));
                    }
                }
                Record::Read(read) => self.reads.push((node, read)),
                Record::Received { at, payload } => {
                    self.received.entry(payload).or_default().push((at, node));
                }
                Record::Applied { at, shard, index, term, payload } => {
                    let mut entry = Entry { term, payload, applied: at, ..Entry::default() };
                    while let Some((record, after)) = rest.split_first() {
                        match *record {
                            Record::Decided { op, outcome } => entry.decided.push((op, outcome)),
                            Record::Expired { op, key, version } => {
                                self.add_owner_operation(op, key, Action::Expire(version), at);
                            }
                            Record::Ended { op, key, version } => {
                                self.add_owner_operation(op, key, Action::End(version), at);
                            }
                            Record::Given { key, port } => entry.given.push((key, port)),
                            Record::Moved { mutations } => entry.mutations = Some(mutations),
                            _ => break,
                        }
                        rest = after;
                    }
                    self.add_entry(node, rest.is_empty(), LogPosition { shard, index }, entry);
                }
                Record::Owner { shard, term, .. } => self.owners.push((node, shard, term)),
                Record::Leader { shard, term, leader, .. } => {
                    self.leaders.push((shard, term, leader));
                }
                Record::Promoted { at, node } => {
                    // Only the first record counts: the node may have voted since then.
                    self.promoted.entry(node).or_insert(at);
                }
                Record::Final { key, op, version } => {
                    held.entries.insert(key, (op, version));
                }
                Record::FinalEnd { shard, applied, entries } => {
                    (held.applied, held.count) = (applied, entries);
                    self.held.insert((node, shard), std::mem::take(&mut held));
                }
                Record::Entered { at, shard, index } => {
                    let first = self.entered.entry(LogPosition { shard, index }).or_insert(at);
                    *first = at.min(*first);
                }
                Record::Hashed { shard, index, hash } => {
                    self.add_hash(node, LogPosition { shard, index }, hash)
                }
                // The branch for their entry has read them already.
                Record::Decided { .. }
                | Record::Expired { .. }
                | Record::Ended { .. }
                | Record::Moved { .. }
                | Record::Given { .. } => {}
            }
        }
    }

    fn add_hash(&mut self, node: NodeId, at: LogPosition, hash: u64) {
        let known = *self.hashes.entry(at).or_insert(hash);
        if known != hash {
            let text = format!("{node} has a different state at {at}");
            self.contradictions.push(Violation { property: "R1", text });
        }
    }

    /// Adds an operation that an owner requested. It has no answer, and counts as requested when
    /// the first node began to apply it.
    fn add_owner_operation(&mut self, op: OpId, key: KeyNumber, action: Action, at: Time) {
        let asked = Op { key, action, invoked: at, answered: None };
        let asked = self.ops.entry(op).or_insert(asked);
        asked.invoked = asked.invoked.min(at);
    }

    /// Adds an entry. `cut`: it is the node's last record, so a part of it may be missing.
    fn add_entry(&mut self, node: NodeId, cut: bool, at: LogPosition, new: Entry) {
        let Some(known) = self.log.get_mut(&at) else {
            self.log.insert(at, new);
            return;
        };
        known.applied = known.applied.min(new.applied);
        let common = known.decided.len().min(new.decided.len());
        let agrees = (known.term, known.payload) == (new.term, new.payload)
            && known.decided[..common] == new.decided[..common];
        if new.decided.len() > known.decided.len() {
            // Either the node that recorded the known entry was killed meanwhile, or the logs
            // differ.
            (known.decided, known.given) = (new.decided, new.given);
        } else if agrees && (cut || common == known.decided.len()) {
            return;
        }
        if !agrees {
            let text = format!("{node} applied a different entry at {at}");
            self.contradictions.push(Violation { property: "C4", text });
        }
    }

    /// Returns when the first node began to apply an entry.
    pub(crate) fn applied(&self, at: LogPosition, entry: &Entry) -> Time {
        self.entered.get(&at).map_or(entry.applied, |entered| entry.applied.min(*entered))
    }

    /// Returns the log of all shards in the order in which it took effect. A slot's entries in its
    /// old shard come before those in the new one, which adopts the slot only after a node has
    /// applied the others.
    pub(crate) fn in_order(&self) -> Vec<(LogPosition, &Entry)> {
        let mut all: Vec<_> = self.log.iter().map(|(at, entry)| (*at, entry)).collect();
        all.sort_by_key(|(at, entry)| (self.applied(*at, entry), *at));
        all
    }

    /// Returns the leader of each shard in each term, according to all records.
    pub(crate) fn leaders(&self) -> impl Iterator<Item = ((ShardId, Term), NodeId)> + '_ {
        self.leaders.iter().map(|(shard, term, leader)| ((*shard, *term), *leader))
    }

    /// Counts the client operations with an unknown outcome.
    pub fn unknown(&self) -> usize {
        let is_a_clients = |op: &&Op| !op.action.is_an_owners();
        self.ops.values().filter(is_a_clients).filter(|op| op.answered.is_none()).count()
    }

    /// Counts the entries that an operator ended.
    pub fn ended(&self) -> u64 {
        let is_end = |op| matches!(self.ops.get(op), Some(Op { action: Action::End(_), .. }));
        let decided = self.log.values().flat_map(|entry| &entry.decided);
        let ended = decided.filter(|(op, o)| matches!(o, Outcome::Committed(_)) && is_end(op));
        ended.count() as u64
    }

    /// Counts all reads and writes.
    pub fn operations(&self) -> usize {
        self.ops.len() + self.reads.len()
    }

    /// Returns whether clients used every way to read.
    #[must_use]
    pub fn every_way_was_taken(&self) -> bool {
        Way::ALL.into_iter().all(|way| self.reads_of_owners(way) > 0)
    }

    /// Counts the reads that an owner's table has answered in one way.
    fn reads_of_owners(&self, way: Way) -> usize {
        let is_one = |read: &ReadRecord| read.way == way && read.term != ReadRecord::AT_FOLLOWER;
        self.reads.iter().filter(|(_, read)| is_one(read)).count()
    }

    /// Counts the reads that followers have answered from their own replicas.
    #[must_use]
    pub fn reads_at_followers(&self) -> usize {
        self.reads.iter().filter(|(_, read)| read.term == ReadRecord::AT_FOLLOWER).count()
    }

    /// Describes the number of operations of each kind.
    pub fn summary(&self) -> String {
        let mut text = String::new();
        let mut count = |what: &str, of: &dyn Fn(&Op) -> bool| {
            let _ = write!(text, "{what} {}, ", self.ops.values().filter(|op| of(op)).count());
        };
        count("puts", &|op| op.action == Action::Put);
        count("creates", &|op| op.action == Action::Create);
        count("swaps", &|op| matches!(op.action, Action::Swap(..)));
        count("deletes", &|op| op.action == Action::Delete);
        count("frees", &|op| matches!(op.action, Action::Free(..)));
        count("expiries", &|op| matches!(op.action, Action::Expire(_)));
        count("ends", &|op| matches!(op.action, Action::End(_)));
        for way in Way::ALL {
            let _ = write!(text, "reads {way} {}, ", self.reads_of_owners(way));
        }
        let _ = write!(text, "reads at followers {}, ", self.reads_at_followers());
        let _ = write!(text, "unknown {}, ", self.unknown());
        let keys: std::collections::BTreeSet<_> = self.ops.values().map(|op| op.key).collect();
        let _ = write!(text, "keys {}, log entries {}", keys.len(), self.log.len());
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(index: u64, payload: u64) -> [Record; 2] {
        let at = Time(1);
        let index = LogIndex(index);
        let outcome = Outcome::Committed(index);
        [
            Record::Applied { at, shard: ShardId(1), index, term: Term(1), payload },
            Record::Decided { op: OpId::new(1, index.0), outcome },
        ]
    }

    #[test]
    fn differing_logs_or_states_are_contradictions() {
        let mut history = History::default();
        history.add(NodeId(1), &[applied(1, 7), applied(2, 8)].concat());
        history.add(NodeId(2), &[applied(1, 7), applied(2, 8)].concat());
        // The node was killed during the write: the transaction is missing.
        history.add(NodeId(3), &[&applied(1, 7)[..], &applied(2, 8)[..1]].concat());
        assert_eq!(history.contradictions(), []);
        history.add(NodeId(4), &[applied(1, 7), applied(2, 9)].concat());
        assert_eq!(history.contradictions().len(), 1);
        let hashed = |hash| Record::Hashed { shard: ShardId(1), index: LogIndex(2), hash };
        history.add(NodeId(1), &[hashed(3)]);
        history.add(NodeId(2), &[hashed(3)]);
        assert_eq!(history.contradictions().len(), 1);
        history.add(NodeId(3), &[hashed(4)]);
        assert_eq!(history.contradictions().len(), 2);
    }
}
