//! Reads from all other owners by network card, for one packet thread.
//!
//! Each owner has a connection of its own, so a failure concerns only the reads from that owner.
//! They are handed back, and the caller asks the owner over TCP. The store sets up connections
//! (`card_room`), and tries again some time after a failure.
//!
//! **Invariant:** A card that has not completed its reads may still write to its buffer. So the
//! buffer is used again only after the completion, and otherwise ends with the card. Test:
//! `an_owner_whose_card_hangs_is_asked_over_tcp_and_read_again_later`.

use super::OpenCard;
use super::card_reads::{Asked, CardReads, CardTable, KEYS_MAX};
use super::card_room::CardQueues;
use super::card_status::CardFallback;
use crate::link::ReadGrant;
use crate::link::remote_read::{Found, RemoteError, RemoteReads as _};
use crate::table::layout::KeyHash;
use crate::types::{NodeId, Time};
use std::collections::VecDeque;
use std::sync::Arc;

/// Time after which the reads of a round are given up. Cards report most failures earlier.
pub const ROUND_TIMEOUT_MS: u64 = 250;
/// Delay between a failure and the next attempt to connect.
pub const RETRY_MS: u64 = 1000;
/// Cells of a table that are remembered.
const KNOWN_MAX: usize = 1 << 18;
/// Connections of a packet thread. Each shard has one owner, so more are not needed.
pub(crate) const CONNECTIONS_MAX: usize = 65;

/// The connection to one owner.
enum State {
    /// There is none. The next attempt may begin at this time.
    Closed(Time),
    /// The store is setting it up.
    Requested,
    /// It is used.
    Open(Box<Open>),
}

struct Open {
    reads: CardReads<OpenCard>,
    /// When the round in flight was sent.
    sent: Time,
}

/// Reads by card; see the module documentation.
pub struct PeerCards {
    queues: Arc<CardQueues>,
    shards: usize,
    connections: Vec<(NodeId, State)>,
    /// Reads that the caller must send over TCP.
    returned: VecDeque<Asked>,
    /// Time of the last flush.
    now: Time,
}

impl core::fmt::Debug for PeerCards {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("PeerCards").field("queues", &self.queues).finish_non_exhaustive()
    }
}

impl PeerCards {
    pub(crate) fn new(queues: Arc<CardQueues>, shards: usize) -> Self {
        // A failed connection returns up to this many reads without an allocation.
        let returned = VecDeque::with_capacity(KEYS_MAX);
        let connections = Vec::with_capacity(CONNECTIONS_MAX);
        Self { queues, shards, connections, returned, now: Time(0) }
    }

    /// Returns the connection to the owner that granted a read lease, if it is open. Requests one
    /// otherwise.
    fn connection(&mut self, owner: NodeId, now: Time) -> Option<&mut Open> {
        let place = match self.connections.iter().position(|(node, _)| *node == owner) {
            Some(place) => place,
            None => self.add(owner),
        };
        let state = &mut self.connections[place].1;
        if let State::Closed(until) = state
            && *until <= now
            && self.queues.request(owner)
        {
            *state = State::Requested;
        }
        match state {
            State::Open(open) => Some(open),
            State::Closed(_) | State::Requested => None,
        }
    }

    /// Requests a connection to the owner that granted a read lease, if there is none.
    pub(crate) fn connect(&mut self, grant: &ReadGrant, now: Time) {
        if grant.card.is_some() && grant.valid_until() > now {
            let _ = self.connection(grant.owner, now);
        }
    }

    /// Adds an owner. If all places are taken, it replaces one that is not connected, or the
    /// oldest.
    fn add(&mut self, owner: NodeId) -> usize {
        if self.connections.len() == CONNECTIONS_MAX {
            let is_closed = |(_, state): &(NodeId, State)| matches!(state, State::Closed(_));
            let place = self.connections.iter().position(is_closed).unwrap_or(0);
            self.end(place, None);
            self.connections.remove(place);
        }
        self.connections.push((owner, State::Closed(Time(0))));
        self.connections.len() - 1
    }

    /// Posts a read from the owner that granted this read lease. Returns whether an answer follows.
    pub(crate) fn post(&mut self, asked: Asked, grant: &Arc<ReadGrant>, now: Time) -> bool {
        let (Some(place), shards) = (grant.card, self.shards) else { return false };
        if grant.valid_until() <= now {
            return false;
        }
        let Some(open) = self.connection(grant.owner, now) else { return false };
        let Asked { token, shard, slot, key, deadline } = asked;
        match open.reads.table_mut(shard) {
            Some(table) if Arc::ptr_eq(table.grant(), grant) => {}
            Some(table) if table.is_at(&place) => table.renew(grant.clone()),
            _ => {
                assert!(usize::from(shard.0) < shards, "a shard without a place");
                let known = (place.capacity as usize).min(KNOWN_MAX);
                let Some(table) = CardTable::new(place, grant.clone(), known) else { return false };
                open.reads.set_table(shard, Some(table));
            }
        }
        let wanted = (&key, KeyHash::UNKNOWN);
        open.reads.post(token, (shard, slot), wanted, (now, deadline)).is_ok()
    }

    /// Sends posted reads, and gives up those that take too long.
    pub(crate) fn flush(&mut self, now: Time) {
        self.now = now;
        self.take_opened();
        for place in 0..self.connections.len() {
            let State::Open(open) = &mut self.connections[place].1 else { continue };
            if open.reads.is_reading() {
                // This thread may have been held up while the card worked in time.
                if now >= open.sent.plus_ms(ROUND_TIMEOUT_MS) && !open.reads.complete_round() {
                    self.end(place, Some(CardFallback::TimedOut));
                }
                continue;
            }
            open.reads.flush(now);
            open.sent = now;
        }
    }

    /// Takes new connections from the store.
    fn take_opened(&mut self) {
        while let Some((node, card)) = self.queues.take_opened() {
            let requested = self.connections.iter_mut().find(|(other, _)| *other == node);
            match (requested, card) {
                (Some((_, state @ State::Requested)), Some(card)) => {
                    let reads = CardReads::new(card, self.shards);
                    *state = State::Open(Box::new(Open { reads, sent: self.now }));
                }
                (Some((_, state @ State::Requested)), None) => {
                    *state = State::Closed(self.now.plus_ms(RETRY_MS));
                }
                // Another owner has taken its place meanwhile.
                (_, Some(card)) => self.queues.end(node, (card, None)),
                (_, None) => {}
            }
        }
    }

    /// Ends a connection and takes back its reads.
    #[cold]
    fn end(&mut self, place: usize, reason: Option<CardFallback>) {
        let (node, state) = &mut self.connections[place];
        let closed = State::Closed(self.now.plus_ms(RETRY_MS));
        if let State::Open(open) = core::mem::replace(state, closed) {
            let card = open.reads.end(|asked| self.returned.push_back(asked));
            self.queues.end(*node, (card, reason));
        }
    }

    /// Returns the next answered read. Without a result, the caller must ask the owner over TCP.
    /// This includes answers that came after the read lease had ended: the next round of a slow
    /// card would be too late as well.
    pub(crate) fn poll(&mut self) -> Option<(Asked, Option<Found>)> {
        for place in 0..self.connections.len() {
            let State::Open(open) = &mut self.connections[place].1 else { continue };
            match open.reads.take() {
                None => {}
                Some((asked, Err(RemoteError::NoAnswer))) => {
                    self.returned.push_back(asked);
                    self.end(place, Some(CardFallback::Failed));
                }
                Some((asked, found)) => {
                    return Some((asked, found.ok().filter(|(_, until)| *until > self.now)));
                }
            }
        }
        self.returned.pop_front().map(|asked| (asked, None))
    }

    /// Whether reads are in flight. Cards ring no bell, so the thread must look for their answers.
    #[inline]
    pub(crate) fn has_reads(&self) -> bool {
        let is_reading = |(_, state): &(NodeId, State)| match state {
            State::Open(open) => open.reads.has_reads(),
            State::Closed(_) | State::Requested => false,
        };
        !self.returned.is_empty() || self.connections.iter().any(is_reading)
    }

    /// Whether a shard's owner can be read now, or a connection can be expected soon.
    pub(crate) fn reaches(&self, grant: &ReadGrant) -> bool {
        let is_open = |(node, state): &(NodeId, State)| {
            *node == grant.owner && !matches!(state, State::Closed(_))
        };
        grant.card.is_some() && self.connections.iter().any(is_open)
    }
}

impl Drop for PeerCards {
    fn drop(&mut self) {
        // Wakes the store's side, which ends when this side is gone.
        self.queues.close();
    }
}
