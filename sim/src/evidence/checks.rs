//! Checks C2 to C7: compares what clients observed with the nodes' log.
//!
//! Every check looks at all operations, in nearly linear time.

use super::Voters;
use super::history::LogPosition;
use super::history::{Entry, Held, History};
use super::record::{Kind, OpId, ReadRecord, SHARDS, Seen, Way};
use super::replay::{Decision, Replayed, is_redirected};
use crate::words;
use nearstate_store::Version;
use nearstate_store::{NodeId, Outcome, ShardId, Term, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The majority of three voters.
pub(super) const QUORUM: usize = 2;

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the property.
    pub property: &'static str,
    /// What happened.
    pub text: String,
}

fn violation(property: &'static str, text: String) -> Violation {
    Violation { property, text }
}

/// C2: a pipe is told no more commits than the logs have of its client number. Otherwise it got the
/// outcome of another pipe's transaction.
pub(crate) fn check_commits<'a>(
    histories: impl Iterator<Item = &'a History>,
    told: &BTreeMap<u64, u64>,
) -> Vec<Violation> {
    let mut logged: BTreeMap<u64, u64> = BTreeMap::new();
    for history in histories {
        let decided = history.log.values().flat_map(|entry| &entry.decided);
        let committed = decided.filter(|(_, outcome)| matches!(outcome, Outcome::Committed(_)));
        for op in committed.map(|(op, _)| op).collect::<BTreeSet<_>>() {
            *logged.entry(op.0 >> 32).or_default() += 1;
        }
    }
    let exceeds = |(client, told): (&u64, &u64)| {
        let logged = logged.get(client).copied().unwrap_or(0);
        let text =
            || format!("client {client} was told {told} commits, but the logs have {logged}");
        (*told > logged).then(|| violation("C2", text()))
    };
    told.iter().filter_map(exceeds).collect()
}

/// C2: a client's answer equals the outcome of its operation's first decision in the log, and no
/// operation is refused. The replay of the log finds operations that took effect twice.
pub(crate) fn once(history: &History) -> Vec<Violation> {
    let mut first: BTreeMap<OpId, Outcome> = BTreeMap::new();
    for (_, entry) in history.in_order() {
        for (op, outcome) in entry.decided.iter().filter(|(_, outcome)| !is_redirected(*outcome)) {
            first.entry(*op).or_insert(*outcome);
        }
    }
    let mut found = Vec::new();
    for (op, asked) in &history.ops {
        let Some((_, told)) = asked.answered else { continue };
        if matches!(told, Outcome::Refused(_)) && asked.key.kind() != Kind::Port {
            found.push(violation("C2", format!("{op} was refused")));
        }
        if let Some(outcome) = first.get(op).filter(|outcome| **outcome != told) {
            found.push(violation(
                "C2",
                format!(
                    "{op} was {outcome}, but answered {told}",
                    outcome = words::outcome(*outcome),
                    told = words::outcome(told)
                ),
            ));
        }
    }
    found
}

/// Returns the owner of each shard in each term, according to the first record of it.
pub(super) fn owners(history: &History) -> BTreeMap<(ShardId, Term), NodeId> {
    let own = history.owners.iter().map(|(node, shard, term)| (*shard, *term, *node));
    let mut owners = BTreeMap::new();
    for (shard, term, node) in own.chain(history.leaders.iter().copied()) {
        owners.entry((shard, term)).or_insert(node);
    }
    owners
}

/// Counts the nodes that had an entry at a moment. Only nodes count that had been asked for their
/// vote, and only from the time when the owner had the entry.
pub(super) fn holders(history: &History, owner: Option<&NodeId>, entry: &Entry, at: Time) -> usize {
    let Some(received) = history.received.get(&entry.payload) else { return 0 };
    let by_owner = received.iter().filter(|(_, node)| Some(node) == owner).map(|(at, _)| *at);
    let written = by_owner.min().unwrap_or_default();
    let votes = |node: &NodeId| history.promoted.get(node).is_some_and(|since| *since <= at);
    let had = received.iter().filter(|(since, node)| (written..=at).contains(since) && votes(node));
    had.map(|(_, node)| node).collect::<BTreeSet<_>>().len()
}

/// C3: before a client learns an outcome or a value, a quorum has the deciding entry and a node has
/// begun to apply it.
pub(crate) fn released_after_commit(history: &History, replayed: &Replayed) -> Vec<Violation> {
    let owners = owners(history);
    let mut found = Vec::new();
    let mut look = |what: &str, op: &OpId, at: Time| {
        // Another check reports operations that are missing in the log.
        let Some(Decision { at: place, .. }) = replayed.decisions.get(op) else { return };
        let Some(entry) = history.log.get(place) else { return };
        let holders = holders(history, owners.get(&(place.shard, entry.term)), entry, at);
        if holders < QUORUM {
            let text = format!(
                "{what} of {op} at {at} when {holders} nodes had it",
                at = words::seconds(at)
            );
            found.push(violation("C3", text));
        }
        let applied = history.applied(*place, entry);
        if applied > at {
            let text = format!(
                "{what} of {op} at {at}, applied at {applied}",
                at = words::seconds(at),
                applied = words::seconds(applied)
            );
            found.push(violation("C3", text));
        }
    };
    for (op, asked) in &history.ops {
        if let Some((at, _)) = asked.answered {
            look("answer", op, at);
        }
    }
    for (_, read) in &history.reads {
        if let Seen::Entry(op, _) = read.seen {
            look("read", &op, read.to);
        }
    }
    found
}

/// C4: the log contains every acknowledged write.
pub(crate) fn acknowledged_is_logged(history: &History, replayed: &Replayed) -> Vec<Violation> {
    let is_lost = |op: &&OpId| !replayed.decisions.contains_key(*op);
    let answered = history.ops.iter().filter(|(_, asked)| asked.answered.is_some());
    let lost = answered.map(|(op, _)| op).filter(is_lost);
    lost.map(|op| violation("C4", format!("{op} was answered, but is in no log"))).collect()
}

/// C4: at the end every voter's table equals the result of the log.
pub(crate) fn acknowledged_stays(
    history: &History,
    replayed: &Replayed,
    voters: &Voters,
) -> Vec<Violation> {
    let mut found = Vec::new();
    // The final shard of a slot does not matter here, as long as only one shard holds each key.
    let mut held_at_all = BTreeMap::new();
    for shard in (1..=SHARDS).map(ShardId) {
        // Owners continue to write after the last client: they expire entries, and log soft state.
        let asked = |(op, _): &(&OpId, &Decision)| {
            history.ops.get(*op).is_some_and(|op| !op.action.is_an_owners())
        };
        let decided = replayed.decisions.iter().filter(asked).map(|(_, decision)| decision.at);
        let last = decided.filter(|at| at.shard == shard).map(|at| at.index).max();
        let mut first: Option<&Held> = None;
        for node in voters.get(&shard).into_iter().flatten() {
            let Some(held) = history.held.get(&(*node, shard)) else {
                found.push(violation(
                    "C4",
                    format!("{node} did not report the contents of {shard}"),
                ));
                continue;
            };
            let all = held.entries.len() as u64;
            if first.is_some_and(|first| first.entries != held.entries) || held.count != all {
                let text = format!("{node} holds {} entries of {shard}, {all} known", held.count);
                found.push(violation("C4", format!("{text}, which differ from another voter")));
            }
            if last.is_some_and(|last| held.applied < last) {
                found.push(violation("C4", format!("{node} is behind the log of {shard}")));
            }
            first = first.or(Some(held));
        }
        for (key, held) in first.into_iter().flat_map(|first| &first.entries) {
            if held_at_all.insert(*key, *held).is_some() {
                found.push(violation("C6", format!("{key} is held by two shards")));
            }
        }
    }
    let expected = replayed.end();
    if let Some(wrong) = expected
        .keys()
        .chain(held_at_all.keys())
        .find(|key| expected.get(key) != held_at_all.get(key))
    {
        let seen = |held: Option<&(OpId, Version)>| {
            held.map_or(Seen::Nothing, |held| Seen::Entry(held.0, held.1))
        };
        let log = seen(expected.get(wrong));
        let held = seen(held_at_all.get(wrong));
        let text = format!("{wrong} holds {held}, but the log gives {log}");
        found.push(violation("C4", text));
    }
    found
}

/// The latest span of a key that clients have observed, over time.
#[derive(Default)]
struct Floor(Vec<(Time, usize)>);

impl Floor {
    /// Notes an observed span. Calls must be in the order of time.
    fn raise(&mut self, at: Time, span: usize) {
        let highest = self.0.last().map_or(0, |(_, span)| *span);
        self.0.push((at, highest.max(span)));
    }

    /// Returns the oldest span that an operation may observe if it begins at this time.
    fn at(&self, from: Time) -> usize {
        let before = self.0.partition_point(|(at, _)| *at < from);
        before.checked_sub(1).map_or(0, |last| self.0[last].1)
    }
}

/// An observation of a client.
enum Told {
    Decided(OpId),
    Read(Way, Seen),
}

/// C5: an operation never observes an older state than one that was observed before it began. It
/// also never observes a write that no client had requested yet.
pub(crate) fn no_read_is_old(history: &History, replayed: &Replayed) -> Vec<Violation> {
    let mut told: BTreeMap<_, Vec<(Time, Time, Told)>> = BTreeMap::new();
    for (op, asked) in &history.ops {
        if let Some((at, _)) = asked.answered {
            told.entry(asked.key).or_default().push((at, asked.invoked, Told::Decided(*op)));
        }
    }
    for (_, read) in &history.reads {
        let item = (read.to, read.from, Told::Read(read.way, read.seen));
        told.entry(read.key).or_default().push(item);
    }
    let mut found = Vec::new();
    for (key, mut told) in told {
        told.sort_by_key(|(to, ..)| *to);
        let spans = replayed.spans.get(&key).map_or(&[][..], Vec::as_slice);
        let mut floor = Floor::default();
        for (to, from, what) in told {
            let least = floor.at(from);
            let span = match what {
                Told::Decided(op) => replayed.decisions.get(&op).map(|decision| decision.span),
                Told::Read(_, Seen::Entry(op, version)) => replayed.span_of(key, op, version),
                Told::Read(_, Seen::Nothing) => (least..spans.len().max(1))
                    .find(|at| spans.get(*at).is_none_or(|span| span.holds.is_none()))
                    // The key has had entries since then, so an earlier empty state is old.
                    .or(Some(0)),
                Told::Read(_, Seen::Nonsense) => None,
            };
            // Another check reports operations that are missing in the log.
            let Some(span) = span else { continue };
            let name = match what {
                Told::Decided(op) => format!("{op}"),
                Told::Read(way, seen) => format!("a read {way} that saw {seen}"),
            };
            if span < least {
                let text = format!(
                    "{name} of {key} from {} to {to}: {span} after {least}",
                    words::seconds(from),
                    to = words::seconds(to)
                );
                found.push(violation("C5", text));
                continue;
            }
            let by = spans.get(span).and_then(|span| span.by);
            let asked = by.and_then(|by| history.ops.get(&by));
            if asked.is_some_and(|asked| asked.invoked > to) {
                found.push(violation(
                    "C5",
                    format!("{name} of {key} was not requested by {to}", to = words::seconds(to)),
                ));
            }
            floor.raise(to, span);
        }
    }
    found
}

/// C6: each term of a shard has one owner, according to owners, followers and readers. Terms rise,
/// and the owner of a term wrote the log entries of that term.
pub(crate) fn one_owner(history: &History) -> Vec<Violation> {
    let owners = owners(history);
    let mut found = Vec::new();
    let mut last: BTreeMap<(NodeId, ShardId), Term> = BTreeMap::new();
    for (node, shard, term) in &history.owners {
        if last.insert((*node, *shard), *term).is_some_and(|last| last >= *term) {
            found.push(violation("C6", format!("{node} owns {shard} in {term}, not a later term")));
        }
    }
    let own = history.owners.iter().map(|(node, shard, term)| (*shard, *term, *node));
    for (shard, term, node) in own.chain(history.leaders.iter().copied()) {
        let owner = owners[&(shard, term)];
        if owner != node {
            let text = format!("{shard} has two owners in {term}: {owner} and {node}");
            found.push(violation("C6", text));
        }
    }
    found.extend(written_by_owners(history, &owners));
    let has_term = |read: &ReadRecord| ![Term(0), ReadRecord::AT_FOLLOWER].contains(&read.term);
    for (node, read) in history.reads.iter().filter(|(_, read)| has_term(read)) {
        let owner = owners.get(&(read.shard, read.term));
        let fits = if read.way == Way::Local { owner == Some(node) } else { owner.is_some() };
        if !fits {
            let text = format!(
                "{node} read under {}, owned by {owner}: {read}",
                read.term,
                owner = words::optional(owner)
            );
            found.push(violation("C6", text));
        }
    }
    found
}

/// C6 for the log: terms rise, and the owner of an entry's term had the entry before any node
/// applied it. Other nodes may have had the same payload earlier: a former owner may have been too
/// late to write it, and may have led too briefly to be recorded.
fn written_by_owners(
    history: &History,
    owners: &BTreeMap<(ShardId, Term), NodeId>,
) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut before = (ShardId(0), Term(0));
    for (at @ LogPosition { shard, index }, entry) in &history.log {
        let term = entry.term;
        if before.0 == *shard && term < before.1 {
            let text = format!("{index} of {shard} is of {term}, after {}", before.1);
            found.push(violation("C6", text));
        }
        before = (*shard, term);
        let Some(owner) = owners.get(&(*shard, term)) else { continue };
        let Some(received) = history.received.get(&entry.payload) else { continue };
        let by_owner = received.iter().filter(|(_, node)| node == owner).map(|(at, _)| *at);
        let written = by_owner.min().unwrap_or(Time(u64::MAX));
        if written > history.applied(*at, entry) {
            let text = format!("{index} of {shard} was applied before {owner} of {term} had it");
            found.push(violation("C6", text));
        }
    }
    found
}

/// C7: every value that was read had been written to that key, with the version that it got.
pub(crate) fn only_intact_values(history: &History, replayed: &Replayed) -> Vec<Violation> {
    let is_wrong = |seen, key| match seen {
        Seen::Nothing => false,
        Seen::Entry(op, version) => replayed.span_of(key, op, version).is_none(),
        Seen::Nonsense => true,
    };
    let wrong = history.reads.iter().filter(|(_, read)| is_wrong(read.seen, read.key));
    wrong.map(|(node, read)| violation("C7", format!("{node}: {read}"))).collect()
}
