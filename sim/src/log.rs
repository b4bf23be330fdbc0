//! The log of a simulation, in order: the records of all processes and the actions of the
//! simulation.
//!
//! A thread simulates one cluster at a time, so the log belongs to the thread. A process writes to
//! it from anywhere, and so does [`Machine::check`](nearstate_store::Machine::check), which has no
//! access to a recorder.
//!
//! **Invariant:** Node ids and records count only together with the number of their cluster
//! (`Member`), because a simulation may have several clusters, one after the other.

use crate::dice::mix;
use crate::evidence::memory_times::MemoryTimes;
use crate::evidence::{History, Record, Scribe};
use core::cell::{Cell, RefCell};
use core::fmt;
use nearstate_store::host::clock;
use nearstate_store::{NodeId, Time};
use std::collections::BTreeMap;

/// An event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A record that a process wrote.
    Record(Record),
    /// An action of the simulation, or a note about a process.
    Note(String),
}

/// A node of one of the simulation's clusters. Node ids are unique only within a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member {
    /// Number of the cluster in the order of formation, from 1; 0: no cluster.
    pub(crate) cluster: u8,
    /// The node's id; 0: the simulation itself.
    pub(crate) node: NodeId,
}

impl From<NodeId> for Member {
    /// Creates the name of a node without a cluster.
    fn from(node: NodeId) -> Self {
        Self { cluster: 0, node }
    }
}

impl fmt::Display for Member {
    /// Prints only the node's id in the first cluster, since most simulations have no other.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self { cluster: 0 | 1, node } => f.pad(&node.0.to_string()),
            Self { cluster, node } => f.pad(&format!("{cluster}/{}", node.0)),
        }
    }
}

/// A line of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// True time.
    at: Time,
    member: Member,
    event: Event,
}

impl fmt::Display for Line {
    /// docs/development/simulation.md explains the columns.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, member, event } = self;
        write!(f, "{:>12.6} {member:>3} ", at.0 as f64 / 1e9)?;
        match event {
            Event::Note(text) => write!(f, "* {text}"),
            Event::Record(record) => record.fmt(f),
        }
    }
}

thread_local! {
    static LINES: RefCell<Vec<Line>> = const { RefCell::new(Vec::new()) };
    /// True time and the running node.
    static HERE: Cell<(Time, Member)> = const { Cell::new((Time(0), NO_MEMBER)) };
    /// The lineages of all clusters, in the order of formation.
    static LINEAGES: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
    /// Start of the running process's current turn.
    static TURN: Cell<Time> = const { Cell::new(Time(0)) };
}

const NO_MEMBER: Member = Member { cluster: 0, node: NodeId(0) };

pub(crate) fn here() -> (Time, NodeId) {
    let (now, Member { node, .. }) = HERE.get();
    (now, node)
}

/// Returns the number of a cluster, from 1. An unknown lineage gets the next number.
pub(crate) fn cluster_of(lineage: u64) -> u8 {
    LINEAGES.with_borrow_mut(|known| {
        let at = known.iter().position(|other| *other == lineage).unwrap_or_else(|| {
            known.push(lineage);
            known.len() - 1
        });
        at as u8 + 1
    })
}

/// True time.
pub(crate) fn now() -> Time {
    HERE.get().0
}

/// Sets the true time for the running process.
pub(crate) fn set_now(now: Time) {
    HERE.set((now, HERE.get().1));
}

/// Returns the running process's node.
pub(crate) fn member() -> Member {
    HERE.get().1
}

/// Sets the node id of the running process.
pub(crate) fn set_member(member: Member) {
    HERE.set((now(), member));
}

/// Notes that a process begins a turn.
pub(crate) fn begin_turn(now: Time) {
    TURN.set(now);
}

/// Runs a closure. Its events belong to a node.
pub(crate) fn as_member<T>(member: impl Into<Member>, work: impl FnOnce() -> T) -> T {
    let before = HERE.get().1;
    HERE.set((now(), member.into()));
    let done = work();
    HERE.set((now(), before));
    done
}

fn push(event: Event) {
    let (at, member) = HERE.get();
    LINES.with_borrow_mut(|lines| lines.push(Line { at, member, event }));
}

/// Notes an event of the running process.
pub(crate) fn note(text: String) {
    push(Event::Note(text));
}

/// Notes an action on a node, or on all.
pub(crate) fn note_for(member: impl Into<Member>, text: String) {
    as_member(member, || push(Event::Note(text)));
}

/// Notes a long hold-up of the running process.
pub(crate) fn held_up(ns: u64) {
    note(format!("{HELD_UP} {} ms", ns / 1_000_000));
}

const HELD_UP: &str = "held up for";

/// Counts the long hold-ups.
pub(crate) fn hold_ups(lines: &[Line]) -> u64 {
    let is_one =
        |line: &&Line| matches!(&line.event, Event::Note(text) if text.starts_with(HELD_UP));
    lines.iter().filter(is_one).count() as u64
}

/// Takes the log of this thread, and starts an empty one.
pub(crate) fn take() -> Vec<Line> {
    HERE.set((Time(0), NO_MEMBER));
    LINEAGES.take();
    LINES.take()
}

/// Returns a hash of the log: equal logs have equal hashes.
pub(crate) fn hash(lines: &[Line]) -> u64 {
    let fold = |hash: u64, word: u64| mix(hash ^ word).wrapping_add(1);
    lines.iter().fold(0, |hash, Line { at, member, event }| {
        let hash = fold(fold(fold(hash, at.0), member.cluster.into()), member.node.0);
        match event {
            Event::Record(record) => record.to_words().into_iter().fold(hash, fold),
            Event::Note(text) => text.bytes().fold(hash, |hash, byte| fold(hash, byte.into())),
        }
    })
}

/// Returns the history of each cluster.
pub(crate) fn histories(lines: &[Line]) -> BTreeMap<u8, History> {
    let mut records: BTreeMap<Member, Vec<Record>> = BTreeMap::new();
    let mut memories: BTreeMap<u8, MemoryTimes> = BTreeMap::new();
    for Line { member, event, .. } in lines {
        if let Event::Record(record) = event {
            let record = memories.entry(member.cluster).or_default().date(member.node, *record);
            records.entry(*member).or_default().push(record);
        }
    }
    let mut histories: BTreeMap<u8, History> = BTreeMap::new();
    for (Member { cluster, node }, records) in &records {
        histories.entry(*cluster).or_default().add(*node, records);
    }
    histories
}

/// A recorder that writes to the thread's log.
#[derive(Debug)]
pub(crate) struct Here;

impl Scribe for Here {
    fn look(&self) -> (Time, Time) {
        // The order matters: reading the host's clock may hold up the process.
        let shown = clock::boot_now();
        (shown, now())
    }

    fn shared_since(&self, at: Time) -> Time {
        at.min(TURN.get())
    }

    fn write(&self, records: &[Record]) {
        records.iter().for_each(|record| push(Event::Record(*record)));
    }
}
