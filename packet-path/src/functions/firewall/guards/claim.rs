//! The transactions of one packet with the accounts of its limits.
//!
//! If a limit refuses a packet, the packet returns the units that it has taken from other limits.

use super::ledger::{Account, LimitUnit, Rate};
use super::limit::{Bound, Limit};
use super::passage::Turn;
use crate::extension::{Call, Counter, Halt};
use crate::verdict::DropReason;
use nearstate_store::splitmix::mix;
use nearstate_store::table::lifetimes::TTL_MAX_S;
use nearstate_store::{Bucket, SlotId};

/// A flow in the cache renews its units so often. A unit outlives its flow by as much.
pub(super) const RENEWAL_S: u32 = 2;
/// A pipe remembers the refusals of so many accounts.
const PAUSES: usize = 1024;
/// Each pause has the hash of its account, and its end.
pub(super) const MEMORY_WORDS: usize = 2 * PAUSES;

/// What a packet has to do with one limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) unit: LimitUnit,
    pub(super) slot: SlotId,
    /// Whether the flow counts before the packet.
    counted: bool,
    /// Whether the flow counts after the packet.
    pub(super) counts: bool,
    /// The bound, if the packet needs a unit.
    takes: Option<Bound<u32>>,
    /// The bound, if the packet ends a handshake, and so must find a unit.
    confirms: Option<Bound<u32>>,
    /// The bound, if the packet draws on a rate.
    draws: Option<Bound<Rate>>,
    pub(super) admitted: Counter,
}

/// Why a limit does not refuse a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Room {
    Free,
    /// The limit is reached, but the packet's flow has one of its units.
    Held,
}

impl Claim {
    /// Returns `None` if the packet has nothing to do with a limit that matches its flow.
    pub(super) fn new(limit: &Limit, turn: &Turn, call: &Call<'_>) -> Option<Self> {
        let counted = turn.before.is_some_and(|value| limit.counts(&value));
        let counts = limit.counts(&turn.after);
        let draws = limit.rate.filter(|_| turn.opens);
        if !counted && !counts && draws.is_none() {
            return None;
        }
        let tenant = call.tenant();
        let prefix = limit.prefix_of(&turn.opening);
        let account = Account { tenant, limit: limit.identity, prefix: prefix.unwrap_or_default() };
        let slot = match prefix {
            // Behind a NAT, the flows of an inside host have this slot too.
            Some(prefix) => call.steering().slot_of_host(tenant, &prefix.address),
            None => call.slot_of(&account.count_key()),
        };
        let unit = LimitUnit {
            account,
            opening: turn.opening,
            opened_from: turn.opened_from,
            is_beside_flow: prefix.is_some() && slot == call.slot(),
            ttl_s: (turn.ttl_s.unwrap_or(0) + RENEWAL_S).min(TTL_MAX_S),
        };
        // A connection that goes on after a reset needs a unit again.
        let takes = limit.connections.filter(|_| counts && (turn.opens || !counted));
        let confirms = limit.connections.filter(|_| counts && turn.ends_handshake());
        Some(Self { unit, slot, counted, counts, takes, confirms, draws, admitted: limit.admitted })
    }

    /// Releases the unit of a flow that counts no more, or gives it the flow's new lifetime.
    pub(super) fn settle(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        if !self.counted {
            return Ok(());
        }
        match self.stored_unit(call)? {
            Some(_) if !self.counts => Err(call.commit(self.slot, |all| self.unit.release(all))),
            // Lifetimes only grow, so two packets never undo each other's work.
            Some(stored) if !stored.is_beside_flow && stored.ttl_s < self.unit.ttl_s => {
                Err(call.commit(self.slot, |changes| self.unit.retime(changes)))
            }
            Some(_) => Ok(()),
            None => self.confirms.map_or(Ok(()), |bound| self.take_again(bound, call)),
        }
    }

    /// Replaces a unit that has expired during the handshake, or that a second SYN has returned.
    fn take_again(&self, bound: Bound<u32>, call: &mut Call<'_>) -> Result<(), Halt> {
        let count = self.stored_count(call)?;
        if count >= Some(bound.most.into()) {
            return Err(bound.refusal);
        }
        // The connection may have closed meanwhile. If not, the next pass extends the lifetime.
        let unit = LimitUnit { ttl_s: RENEWAL_S, ..self.unit };
        Err(call.commit(self.slot, |changes| unit.take(bound.most, count.is_some(), changes)))
    }

    fn stored_unit(&self, call: &mut Call<'_>) -> Result<Option<LimitUnit>, Halt> {
        let key = self.unit.key();
        Ok(call.peek(self.slot, &key)?.and_then(|entry| LimitUnit::decode(&key, &entry.value)))
    }

    fn stored_count(&self, call: &mut Call<'_>) -> Result<Option<u64>, Halt> {
        let count = call.peek(self.slot, &self.unit.account.count_key())?;
        Ok(count.map(|entry| Bucket::decode(&entry.value).level))
    }

    /// Refuses the packet if it needs a unit, and none is free.
    ///
    /// The count is read before the unit. In the other order, a copy of the packet could take the
    /// last unit between the two reads.
    fn check_room(&self, call: &mut Call<'_>) -> Result<Room, Halt> {
        match self.takes {
            Some(bound) if self.stored_count(call)? >= Some(bound.most.into()) => {
                self.stored_unit(call)?.map(|_| Room::Held).ok_or_else(|| self.refuse(bound, call))
            }
            _ => Ok(Room::Free),
        }
    }

    /// Whether the packet must pay. Another packet of its flow may have done that.
    fn is_due(&self, call: &mut Call<'_>) -> Result<bool, Halt> {
        match self.takes {
            Some(_) => Ok(self.stored_unit(call)?.is_none()),
            None => Ok(self.draws.is_some()),
        }
    }

    /// Requests the unit and the draw on the rate.
    fn pay(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let account = self.unit.account;
        let has_count = self.takes.is_some() && self.stored_count(call)?.is_some();
        let has_rate = match self.draws {
            Some(bound) => call.read(self.slot, &account.rate_key(bound.most))?.is_some(),
            None => false,
        };
        Err(call.try_commit(self.slot, |changes| {
            if let Some(bound) = self.takes {
                self.unit.take(bound.most, has_count, changes);
            }
            if let Some(bound) = self.draws {
                account.draw(bound.most, has_rate, changes);
            }
        }))
    }

    /// Drops a packet after a refused payment. The store does not name the full bucket.
    fn blame(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        match (self.takes, self.draws) {
            (_, Some(rate)) => self.check_room(call).and_then(|_| Err(self.refuse(rate, call))),
            (Some(bound), None) => Err(self.refuse(bound, call)),
            (None, None) => Ok(()),
        }
    }

    /// Begins the pause of a bound, and returns its refusal.
    fn refuse<T>(&self, bound: Bound<T>, call: &mut Call<'_>) -> Halt {
        if bound.pause_ms > 0 {
            let hash = self.hash();
            *pause(hash, call) = [hash, call.now().plus_ms(bound.pause_ms).0];
        }
        bound.refusal
    }

    /// Refuses the packet during a pause of its account. Only one bound of a limit has pauses.
    fn check_pause(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let of_units = self.takes.filter(|bound| bound.pause_ms > 0).map(|bound| bound.refusal);
        let Some(refusal) = self.draws.map(|rate| rate.refusal).or(of_units) else { return Ok(()) };
        let hash = self.hash();
        let [paused, until] = *pause(hash, call);
        if paused == hash && call.now().0 < until { Err(refusal) } else { Ok(()) }
    }

    fn hash(&self) -> u64 {
        self.unit.account.count_key().0.into_iter().fold(0, |hash, word| mix(hash ^ word))
    }
}

fn pause<'a>(hash: u64, call: &'a mut Call<'_>) -> &'a mut [u64; 2] {
    &mut call.memory().as_chunks_mut().0[hash as usize % PAUSES]
}

/// Takes a packet's next step with its claims. Returns `Ok` when all are paid.
pub(super) fn pay_all(claims: &[Claim], call: &mut Call<'_>) -> Result<(), Halt> {
    let [paid, tried, refused, had_room] = call.memo().to_le_bytes();
    let mut payment = Payment { paid, tried, is_refused: refused == 1, had_room };
    let ended = payment.advance(claims, call);
    let Payment { paid, tried, is_refused, had_room } = payment;
    *call.memo() = u32::from_le_bytes([paid, tried, is_refused.into(), had_room]);
    ended
}

/// What a packet remembers from pass to pass.
#[derive(Clone, Copy, Debug)]
struct Payment {
    /// A bit for each claim that the packet has paid.
    paid: u8,
    /// The number of the claim that it has tried last.
    tried: u8,
    /// Whether the store has refused that one.
    is_refused: bool,
    /// A bit for each claim that had a free unit. Only the store may refuse it after that.
    had_room: u8,
}

impl Payment {
    fn advance(&mut self, claims: &[Claim], call: &mut Call<'_>) -> Result<(), Halt> {
        match call.take_outcome() {
            Some(Ok(())) => self.paid |= 1 << self.tried,
            Some(Err(DropReason::QuotaReached)) => self.is_refused = true,
            Some(Err(reason)) => return Err(reason.into()),
            None => {}
        }
        if self.is_refused {
            self.give_back(claims, call)?;
            claims.get(usize::from(self.tried)).map_or(Ok(()), |claim| claim.blame(call))?;
        }
        let held = if self.paid == 0 { self.check_early(claims, call)? } else { 0 };
        for (number, claim) in (0..).zip(claims) {
            if (self.paid | held) >> number & 1 == 0 && claim.is_due(call)? {
                self.tried = number;
                claim.pay(call)?;
            }
        }
        Ok(())
    }

    /// Finds the refusals that need no transaction. Returns a bit for each [`Room::Held`].
    fn check_early(&mut self, claims: &[Claim], call: &mut Call<'_>) -> Result<u8, Halt> {
        claims.iter().try_for_each(|claim| claim.check_pause(call))?;
        let mut held = 0;
        for (number, claim) in claims.iter().enumerate() {
            if self.had_room >> number & 1 == 0 {
                match claim.check_room(call)? {
                    Room::Free => self.had_room |= 1 << number,
                    Room::Held => held |= 1 << number,
                }
            }
        }
        Ok(held)
    }

    fn give_back(self, claims: &[Claim], call: &mut Call<'_>) -> Result<(), Halt> {
        for (number, claim) in (0..).zip(claims) {
            if self.has_paid(number) && claim.takes.is_some() && claim.stored_unit(call)?.is_some()
            {
                return Err(call.commit(claim.slot, |changes| claim.unit.release(changes)));
            }
        }
        Ok(())
    }

    const fn has_paid(self, number: u8) -> bool {
        self.paid >> number & 1 == 1
    }
}
