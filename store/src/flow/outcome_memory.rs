//! The outcomes of each client's last transactions, so that a retry takes effect once.
//!
//! The outcomes are replicated and bounded: the last [`OUTCOMES_PER_CLIENT`] serials of up to
//! [`OUTCOME_CLIENTS_MAX`] clients. A retry with an older serial is refused, because its outcome is
//! unknown. With too many clients the least recently active one is forgotten. The limit is far
//! above the number of pipes in a cluster. A client that restarts takes a new number.

use crate::limits::{OUTCOME_CLIENTS_MAX, OUTCOMES_PER_CLIENT};
use crate::mutant::{self, Mutant};
use crate::transaction::{Outcome, TransactionId};
use crate::types::SlotId;

/// The result of a search for an outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recall {
    /// The transaction is new: it may take effect.
    New,
    /// The transaction was decided with this outcome.
    Known(Outcome),
    /// The serial is too old, and the outcome is unknown.
    Forgotten,
}

#[derive(Clone, Debug)]
struct Client {
    number: u64,
    newest: u64,
    /// Serial `s` is stored at `s % OUTCOMES_PER_CLIENT`. Serial 0 marks an empty place.
    ring: Box<[Remembered]>,
}

/// The remembered outcomes of all clients.
#[derive(Clone, Debug, Default)]
pub struct OutcomeMemory {
    /// The most recently active client is the last one. Searches begin there, and are short:
    /// consecutive transactions mostly come from one client.
    clients: Vec<Client>,
}

#[derive(Clone, Copy, Debug)]
struct Remembered {
    serial: u64,
    outcome: Outcome,
    /// The transaction's slot. The outcome moves to another shard together with the slot.
    slot: SlotId,
}

const EMPTY: Remembered =
    Remembered { serial: 0, outcome: Outcome::ConditionFailed(0), slot: SlotId(0) };

const fn place(serial: u64) -> usize {
    (serial % OUTCOMES_PER_CLIENT as u64) as usize
}

impl OutcomeMemory {
    /// Searches the outcome of a transaction.
    #[must_use]
    pub fn recall(&self, id: TransactionId) -> Recall {
        if mutant::is(Mutant::RetryTakesEffect) {
            return Recall::New;
        }
        let Some(client) = self.clients.iter().rfind(|client| client.number == id.client) else {
            return Recall::New;
        };
        match client.ring[place(id.serial)] {
            Remembered { serial, outcome, .. } if serial == id.serial => Recall::Known(outcome),
            _ if id.serial.saturating_add(OUTCOMES_PER_CLIENT as u64) <= client.newest => {
                Recall::Forgotten
            }
            _ => Recall::New,
        }
    }

    /// Remembers an outcome from another shard, unless this shard knows the transaction.
    pub fn remember_late(&mut self, id: TransactionId, slot: SlotId, outcome: Outcome) {
        // An outcome that is too old for this shard is dropped. A retry is then refused as
        // forgotten.
        if self.recall(id) == Recall::New {
            self.remember(id, slot, outcome);
        }
    }

    /// The remembered outcomes of a slot's transactions.
    pub fn of_slot(&self, slot: SlotId) -> impl Iterator<Item = (TransactionId, Outcome)> + '_ {
        self.iter().filter(move |(_, of, _)| *of == slot).map(|(id, _, outcome)| (id, outcome))
    }

    /// Remembers the outcome of a new transaction (serial not 0). Returns whether another client
    /// was forgotten to make room.
    #[inline]
    pub fn remember(&mut self, id: TransactionId, slot: SlotId, outcome: Outcome) -> bool {
        assert!(id.serial != 0, "serials count from 1");
        let is_recent = self.clients.last().is_some_and(|client| client.number == id.client);
        let has_forgotten = !is_recent && self.make_recent(id.client);
        let client = self.clients.last_mut().expect("the client is the most recent one");
        client.newest = client.newest.max(id.serial);
        client.ring[place(id.serial)] = Remembered { serial: id.serial, outcome, slot };
        has_forgotten
    }

    /// Makes a client the most recent one. Returns whether another one was forgotten for it.
    fn make_recent(&mut self, number: u64) -> bool {
        let client = match self.clients.iter().rposition(|client| client.number == number) {
            Some(at) => self.clients.remove(at),
            None => Client { number, newest: 0, ring: vec![EMPTY; OUTCOMES_PER_CLIENT].into() },
        };
        let is_full = self.clients.len() == OUTCOME_CLIENTS_MAX;
        if is_full {
            self.clients.remove(0);
        }
        self.clients.push(client);
        is_full
    }

    /// Number of remembered clients.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// All outcomes, with the least recently active client first and rising serials. Passing them
    /// to [`OutcomeMemory::remember`] in this order makes an equal memory.
    pub fn iter(&self) -> impl Iterator<Item = (TransactionId, SlotId, Outcome)> + '_ {
        self.clients.iter().flat_map(|client| {
            // The place after the newest outcome holds the oldest one.
            let (newer, older) = client.ring.split_at(place(client.newest) + 1);
            older.iter().chain(newer).filter(|known| known.serial != 0).map(|known| {
                let id = TransactionId { client: client.number, serial: known.serial };
                (id, known.slot, known.outcome)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogIndex;

    fn id(client: u64, serial: u64) -> TransactionId {
        TransactionId { client, serial }
    }

    #[test]
    fn outcomes_are_known_until_they_are_too_old() {
        let mut memory = OutcomeMemory::default();
        let last = OUTCOMES_PER_CLIENT as u64 + 10;
        for serial in 1..=last {
            if serial != 500 {
                assert_eq!(memory.recall(id(7, serial)), Recall::New);
                memory.remember(id(7, serial), SlotId(3), Outcome::Committed(LogIndex(serial)));
            }
        }
        for (serial, known) in [
            (1, Recall::Forgotten),
            (10, Recall::Forgotten),
            (11, Recall::Known(Outcome::Committed(LogIndex(11)))),
            (500, Recall::New),
            (last, Recall::Known(Outcome::Committed(LogIndex(last)))),
            (last + 1, Recall::New),
            (u64::MAX, Recall::New),
        ] {
            assert_eq!(memory.recall(id(7, serial)), known, "serial {serial}");
        }
        assert_eq!(memory.recall(id(8, 1)), Recall::New);
    }

    #[test]
    fn the_least_recently_active_client_makes_room() {
        let mut memory = OutcomeMemory::default();
        for client in 0..OUTCOME_CLIENTS_MAX as u64 {
            assert!(!memory.remember(id(client, 1), SlotId(3), Outcome::ConditionFailed(0)));
        }
        assert!(!memory.remember(id(0, 2), SlotId(3), Outcome::ConditionFailed(1)));
        assert!(memory.remember(id(9999, 1), SlotId(3), Outcome::ConditionFailed(2)));
        assert_eq!(memory.clients(), OUTCOME_CLIENTS_MAX);
        assert_eq!(memory.recall(id(0, 2)), Recall::Known(Outcome::ConditionFailed(1)));
        assert_eq!(memory.recall(id(1, 1)), Recall::New);
        assert_eq!(memory.recall(id(2, 1)), Recall::Known(Outcome::ConditionFailed(0)));
    }

    #[test]
    fn a_copy_made_from_the_items_behaves_like_the_original() {
        let mut memory = OutcomeMemory::default();
        for serial in 1..3000 {
            memory.remember(
                id(serial % 300, serial),
                SlotId(3),
                Outcome::ConditionFailed(serial as u8),
            );
        }
        let mut copy = OutcomeMemory::default();
        for (id, slot, outcome) in memory.iter() {
            copy.remember(id, slot, outcome);
        }
        assert!(memory.iter().eq(copy.iter()));
        for client in 1000..1100 {
            memory.remember(id(client, 1), SlotId(3), Outcome::ConditionFailed(0));
            copy.remember(id(client, 1), SlotId(3), Outcome::ConditionFailed(0));
        }
        assert!(memory.iter().eq(copy.iter()));
    }
}
