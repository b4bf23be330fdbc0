//! Accounts of tokens in a function's memory, from which the pipe itself pays for cached packets.
//!
//! A call of a watcher costs a cached packet a quarter of its time. A ticket needs no call, and
//! fits into the flow's line of the cache. See [`super::Setup::add_with_tickets`].
//!
//! **Invariant:** A ticket pays only from an account that holds this ticket. So the empty memory of
//! a new chain pays for nothing. Test: `cached_flows_pay_also_after_new_settings`.

use nearstate_store::Tally;

/// Words of an account. It begins with its ticket, its balance, and the reserve of that balance.
pub(crate) const ACCOUNT_WORDS: usize = 8;
/// Tokens for a bit or a packet. So a rate per second equals its tokens per millisecond.
const TOKENS_EACH: u64 = 1_000;

/// What a rate counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Bits = 0,
    Packets = 1,
}

impl Unit {
    /// Returns the tokens that these packets cost.
    #[inline(always)]
    pub(crate) const fn cost(self, tally: Tally) -> u64 {
        match self {
            Self::Bits => tally.bytes() * 8 * TOKENS_EACH,
            Self::Packets => tally.packets() * TOKENS_EACH,
        }
    }
}

/// Names an account: a hash of its bucket's key, the unit, and its place. It is never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket(pub(crate) u64);

impl Ticket {
    const PLACE_BITS: u32 = 17;

    pub(crate) const fn new(hash: u64, unit: Unit, place: usize) -> Self {
        Self(((hash | 1) << 1 | unit as u64) << Self::PLACE_BITS | place as u64)
    }

    #[inline(always)]
    pub(crate) const fn place(self) -> usize {
        self.0 as usize & ((1 << Self::PLACE_BITS) - 1)
    }

    #[inline(always)]
    pub(crate) const fn cost(self, tally: Tally) -> u64 {
        let unit = if self.0 >> Self::PLACE_BITS & 1 == 0 { Unit::Bits } else { Unit::Packets };
        unit.cost(tally)
    }

    /// Pays for packets, if that leaves the account's reserve. Returns whether it did.
    #[inline(always)]
    pub(crate) fn pay(self, memory: &mut [u64], tally: Tally) -> bool {
        let account = memory.as_chunks_mut::<ACCOUNT_WORDS>().0.get_mut(self.place());
        let Some([ticket, balance, reserve, ..]) = account else { return false };
        let Some(left) = balance.checked_sub(self.cost(tally)) else { return false };
        let can_pay = *ticket == self.0 && left >= *reserve;
        if can_pay {
            *balance = left;
        }
        can_pay
    }
}
