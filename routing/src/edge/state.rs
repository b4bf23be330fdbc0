//! What follows from the routing log. Each node has all of it, so each can become the speaker.

use super::change::{self, Change, Entry, PeerId, SavedSession, Unreadable};
use super::tables::Tables;
use crate::bfd;
use std::collections::{BTreeMap, VecDeque};

/// The number of the first entry of a log.
pub const FIRST_ENTRY: u64 = 1;
/// The routes of one step, which takes a few milliseconds.
const STEP_ROUTES: usize = 2048;

/// Entries that have restated the whole state, between other changes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Checkpoint {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) bytes: u64,
}

pub(super) struct State {
    pub(super) tables: Tables,
    pub(super) sessions: BTreeMap<PeerId, SavedSession>,
    pub(super) bfd: BTreeMap<PeerId, bfd::Standing>,
    /// The number of the next entry.
    pub(super) position: u64,
    /// The first entry that this node has read.
    began_at: u64,
    /// False while a node that began within the log lacks a part of the state.
    pub(super) is_whole: bool,
    /// See [`Change::Exported`].
    pub(super) exported: u64,
    pub(super) checkpoint: Checkpoint,
    pub(super) bytes_since_checkpoint: u64,
    /// The beginning of a record.
    pieces: Vec<u8>,
    /// The size of the last record, and the rest of its changes.
    record_bytes: u64,
    waiting: VecDeque<Change>,
}

impl State {
    /// Returns the state before an entry that is the first of the log, or of a checkpoint.
    pub(super) fn new(position: u64, seed: u64) -> Self {
        Self {
            tables: Tables::new(seed),
            sessions: BTreeMap::new(),
            bfd: BTreeMap::new(),
            position,
            began_at: position,
            is_whole: position == FIRST_ENTRY,
            exported: 0,
            checkpoint: Checkpoint::default(),
            bytes_since_checkpoint: 0,
            pieces: Vec::new(),
            record_bytes: 0,
            waiting: VecDeque::new(),
        }
    }

    /// Takes the next entry. A record that its speaker has not finished has no effect.
    pub(super) fn take(&mut self, entry: &Entry<'_>) -> Result<(), Unreadable> {
        assert!(!self.is_busy(), "the last entry is applied first");
        let known = if entry.is_first { 0 } else { self.pieces.len() };
        self.pieces.truncate(known);
        self.pieces.extend(entry.piece);
        if entry.is_last {
            let changes = change::decode(&self.pieces).inspect_err(|_| self.pieces.truncate(known));
            self.record_bytes = self.pieces.len() as u64;
            (self.waiting, self.pieces) = (changes?.into(), Vec::new());
        }
        self.tables.entry = self.position;
        self.position += 1;
        self.bytes_since_checkpoint += entry.piece.len() as u64;
        Ok(())
    }

    pub(super) fn is_busy(&self) -> bool {
        self.tables.is_sweeping() || !self.waiting.is_empty() || self.tables.has_new_transports()
    }

    /// Does a bounded part of the work of the last entry.
    pub(super) fn step(&mut self) {
        let mut done = 0;
        while done < STEP_ROUTES {
            if self.tables.is_sweeping() {
                done += 1 + self.tables.sweep(STEP_ROUTES);
            } else if let Some(change) = self.waiting.pop_front() {
                done += 1 + self.apply(change);
            } else if self.tables.has_new_transports() {
                self.tables.follow_transports();
            } else {
                return;
            }
        }
    }

    /// Returns the number of routes in the change.
    fn apply(&mut self, change: Change) -> usize {
        match change {
            Change::Announce(routes) => return self.tables.announce(*routes),
            Change::Withdraw(source, scope, prefixes) => {
                prefixes.iter().for_each(|prefix| self.tables.withdraw(source, scope, *prefix));
                return prefixes.len();
            }
            Change::Core(core) => self.tables.set_core(core),
            Change::Table(id, plan) => self.tables.set_table(id, plan.map(|plan| *plan)),
            Change::TableWithOptions(id, mut plan, options, dead_hops) => {
                plan.dead_hops = dead_hops;
                plan.peers.iter_mut().zip(options).for_each(|(peer, it)| peer.options = it);
                self.tables.set_table(id, Some(*plan));
            }
            Change::Source(id, source) => self.tables.set_source(id, source),
            Change::Exceptions(id, exceptions) => {
                self.tables.sources.entry(id).and_modify(|it| it.exceptions = exceptions);
            }
            Change::Session(peer, Some(session)) => drop(self.sessions.insert(peer, *session)),
            Change::Session(peer, None) => drop(self.sessions.remove(&peer)),
            Change::Streams(peer, difference) => {
                self.sessions.entry(peer).and_modify(|it| it.streams.advance(difference));
            }
            Change::Debts(peer, debts) => {
                self.sessions.entry(peer).and_modify(|it| it.debts = Some(debts));
            }
            Change::Bfd(peer, Some(standing)) => drop(self.bfd.insert(peer, standing)),
            Change::Bfd(peer, None) => drop(self.bfd.remove(&peer)),
            Change::Exported(entry) => {
                self.exported = entry;
                self.tables.trim_journals(entry);
            }
            Change::Checkpoint { first, bytes } => {
                self.is_whole |= first >= self.began_at;
                let bytes = bytes.saturating_add(self.record_bytes);
                self.checkpoint = Checkpoint { first, last: self.tables.entry, bytes };
                self.bytes_since_checkpoint = 0;
            }
        }
        0
    }
}
