//! The tokens that one pipe has drawn from each bucket. They lie in the function's memory.

use super::limit::Limit;
use crate::extension::ticket::{ACCOUNT_WORDS, Ticket, Unit};
use nearstate_store::splitmix::mix;
use nearstate_store::{Key, Tally, Time};

/// Most accounts of hosts in one pipe.
pub(super) const HOST_ACCOUNTS_MAX: usize = 1 << 16;
/// The account of a host is in one of so many places.
const WAYS: usize = 4;
/// Time after which a pipe no longer expects the slice that a packet has ordered.
const ORDER_TIMEOUT_MS: u64 = 100;
/// The slice grows by one of so many drawn tokens. So a pipe with little traffic hoards little.
const GROWTH_ONE_OF: u64 = 4;

impl Ticket {
    /// Returns the ticket of an account that has a place of its own.
    pub(super) const fn fixed(unit: Unit, place: usize) -> Self {
        Self::new(0, unit, place)
    }

    /// Finds the account of a host, or the least used place for it. Such places end the memory.
    pub(super) fn of_host(memory: &[u64], seed: u32, key: &Key, unit: Unit) -> Self {
        let hash = key.0.iter().fold(seed.into(), |hash, word| mix(hash ^ word));
        let set = (hash >> 48) as usize % (HOST_ACCOUNTS_MAX / WAYS);
        let first = memory.len() / ACCOUNT_WORDS - HOST_ACCOUNTS_MAX + set * WAYS;
        let ways = (first..first + WAYS).map(|place| Self::new(hash, unit, place));
        let rank = |ticket: &Self| {
            let account = Account::at(memory, ticket.place());
            (account.ticket != *ticket, account.used_at)
        };
        ways.min_by_key(rank).unwrap_or(Self::new(hash, unit, first))
    }

    /// Returns the tokens for packets that another limit has stopped.
    pub(super) fn refund(self, memory: &mut [u64], tally: Tally) {
        let account = Account::at(memory, self.place());
        if account.ticket == self {
            Account { balance: account.balance + self.cost(tally), ..account }.store(memory);
        }
    }

    /// Whether another host, which has drawn tokens in the last second, has the place.
    pub(super) fn displaces(self, memory: &[u64], now: Time) -> bool {
        let Account { ticket, used_at, .. } = Account::at(memory, self.place());
        ticket != self && ticket.0 != 0 && now < used_at.plus_ms(1_000)
    }
}

/// What a packet does at one limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Pass,
    Drop,
    /// It draws its own cost and the pipe's next slice.
    Order,
    /// It draws only its own cost, because another packet has ordered the slice.
    Draw,
}

/// What a pipe knows of one bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Account {
    ticket: Ticket,
    balance: u64,
    /// The packet that reaches this balance orders the next slice. Other flows go on meanwhile.
    reserve: u64,
    pub(super) slice: u64,
    used_at: Time,
    /// No packet orders a slice before this time.
    orders_at: Time,
    /// The bucket has refused tokens lately. Until this time, only orders go to the store.
    scarce_until: Time,
}

impl Account {
    fn at(memory: &[u64], place: usize) -> Self {
        Self::decode(memory.as_chunks().0[place])
    }

    fn decode([ticket, balance, reserve, slice, times @ .., _]: [u64; ACCOUNT_WORDS]) -> Self {
        let [used_at, orders_at, scarce_until] = times.map(Time);
        Self { ticket: Ticket(ticket), balance, reserve, slice, used_at, orders_at, scarce_until }
    }

    /// Returns the account of a ticket, or an empty one.
    pub(super) fn open(memory: &[u64], ticket: Ticket, now: Time) -> Self {
        let found = Self::at(memory, ticket.place());
        let own = if found.ticket == ticket { found } else { Self::decode([0; ACCOUNT_WORDS]) };
        Self { ticket, used_at: now, ..own }
    }

    pub(super) fn store(self, memory: &mut [u64]) {
        let Self { ticket, balance, reserve, slice, used_at, orders_at, scarce_until } = self;
        memory.as_chunks_mut().0[ticket.place()] =
            [ticket.0, balance, reserve, slice, used_at.0, orders_at.0, scarce_until.0, 0];
    }

    /// Decides on a packet that has ordered nothing.
    pub(super) fn charge(&mut self, cost: u64, now: Time) -> Step {
        if self.balance >= cost + self.reserve {
            self.balance -= cost;
            return Step::Pass;
        }
        if now >= self.orders_at {
            (self.reserve, self.orders_at) = (0, now.plus_ms(ORDER_TIMEOUT_MS));
            return Step::Order;
        }
        if now < self.scarce_until { Step::Drop } else { Step::Draw }
    }

    /// Takes the slice that a packet with this cost has ordered.
    pub(super) fn on_grant(&mut self, limit: &Limit, slice: u64, cost: u64) {
        // Orders overlap if the store is slow. The cap keeps the stated error then.
        self.balance = (self.balance + slice).min(cost + 2 * limit.slice_max());
        self.slice = (self.slice + (slice + cost) / GROWTH_ONE_OF).min(limit.slice_max());
        (self.reserve, self.orders_at) = (slice / 2, Time(0));
    }

    /// Decides on a packet for which the bucket had no room.
    pub(super) fn on_refusal(&mut self, limit: &Limit, cost: u64, now: Time) -> Step {
        (self.reserve, self.orders_at) = (0, now.plus_ms(limit.pause_ms()));
        self.scarce_until = now.plus_ms(limit.burst_ms / 2);
        self.charge(cost, now)
    }
}
