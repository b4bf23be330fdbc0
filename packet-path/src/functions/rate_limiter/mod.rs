//! The rate limiter: drops the packets of a class or a host that exceed a rate over all nodes.
//!
//! Each limit and direction has a bucket in the store (`limit`). Pipes draw slices of tokens from
//! it, and pay for packets from their own accounts (`account`), also in the flow cache.
//!
//! **Invariant:** A packet leaves only on tokens that a bucket has granted, and pays once under one
//! version of the settings. Test: `three_nodes_pass_as_much_as_one_exact_bucket`.

mod account;
mod limit;
mod rate;
#[cfg(test)]
mod tests;

use super::classifier::{Class, Classes, Per};
use crate::extension::ticket::{ACCOUNT_WORDS, Ticket};
use crate::extension::{
    CachedPacket, Call, Counter, Definition, Halt, Loss, Note, PacketFunction, SettingsError,
    Setup, State, Term,
};
use crate::packet::headers::udp::{self, UdpDatagram};
use crate::packet::parsed::Transport;
use crate::verdict::DropReason;
use account::{Account, HOST_ACCOUNTS_MAX, Step};
use limit::{Limit, LimitSettings};
use nearstate_placement::Side;
use nearstate_store::Tally;
use serde::Deserialize;

/// Most limits of a chain.
const LIMITS_MAX: usize = 256;
/// Most limits of one packet. Each may need two of the packet's transactions.
const STACKED_MAX: usize = 3;

const BUCKET: State = State::new(64, "rate-bucket", "The used burst of a limit in one direction.")
    .lifetime("until some seconds after it has drained")
    .named_by(limit::subject)
    .described_by(limit::describe);
const DRAWS: Term = Term::new("draws", "Commits by which pipes got tokens, by limit.");
const DISPLACED: Term =
    Term::new("displaced", "Times that a pipe had no room for the tokens of an active host.");
const RATE_LIMITED: Term = Term::new("rate-limited", "The packet exceeds the rate of a limit.");

pub(super) static RATE_LIMITER: Definition =
    Definition::new("rate-limiter", "Limits bits or packets a second for all nodes.", build)
        .states(&[BUCKET])
        .counters(&[DRAWS, DISPLACED])
        .reasons(&[RATE_LIMITED])
        .losses(&[
            Loss::of_node("its unused tokens; traffic waits until its bucket has a new owner"),
            Loss::of_majority("all traffic stops that has its bucket in the shard"),
        ]);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    #[serde(default)]
    limit: Vec<LimitSettings>,
}

#[derive(Debug)]
struct RateLimiter {
    classes: Classes,
    limits: Vec<Limit>,
    /// For each class and side: the indexes of its limits, those for hosts first.
    stacks: Vec<[Vec<usize>; 2]>,
    displaced: Counter,
}

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let Settings { limit: all } = setup.settings()?;
    if !(1..=LIMITS_MAX).contains(&all.len()) {
        let table = "[[chain.rate_limiter.limit]] with `name` and `rate`";
        return Err(SettingsError::new("", format!("give 1 to {LIMITS_MAX} tables {table}")));
    }
    let classes = Classes::for_function(setup.chain(), RATE_LIMITER.name)?;
    let mut limits = Vec::new();
    for settings in &all {
        limits.push(Limit::new(settings, &limits, &classes, setup)?);
    }
    // A host beyond its own limit must not reach the tokens that it shares with others.
    limits.sort_by_key(|limit| limit.scope.per == Per::Class);
    let mut stacks = Vec::new();
    for (class, name) in classes.names.iter().enumerate() {
        let sides: [Vec<_>; 2] = [Side::Inside, Side::Outside].map(|side| {
            (0..limits.len()).filter(|at| limits[*at].applies_to(Class(class), side)).collect()
        });
        if sides.iter().any(|stack| stack.len() > STACKED_MAX) {
            let cause = format!("more than {STACKED_MAX} limits apply to packets of class {name}");
            return Err(SettingsError::new("limit", format!("{cause}: remove or narrow some")));
        }
        stacks.push(sides);
    }
    let displaced = setup.counter(&DISPLACED, "");
    setup.add_with_tickets(RateLimiter { classes, limits, stacks, displaced });
    Ok(())
}

/// What a packet remembers over its passes.
#[derive(Clone, Copy)]
struct Memo {
    /// The number of limits that it has paid.
    paid: usize,
    /// The slice that it has ordered at the next limit, in grains.
    order: Option<u32>,
}

impl Memo {
    const PAID_BITS: u32 = 2;
    const GRAINS_MAX: u64 = 1 << 29;

    const fn decode(word: u32) -> Self {
        let paid = word as usize % (1 << Self::PAID_BITS);
        Self { paid, order: (word >> Self::PAID_BITS).checked_sub(1) }
    }

    fn encode(self) -> u32 {
        self.order.map_or(0, |grains| grains + 1) << Self::PAID_BITS | self.paid as u32
    }
}

const _: () = assert!(STACKED_MAX < 1 << Memo::PAID_BITS);

impl RateLimiter {
    fn ticket(&self, call: &mut Call<'_>, at: usize) -> Ticket {
        let limit = &self.limits[at];
        if limit.scope.per == Per::Class {
            let place = 2 * at + usize::from(call.side() == Side::Outside);
            return Ticket::fixed(limit.rate.unit, place);
        }
        let key = limit.key(call);
        let seed = call.steering().seed();
        Ticket::of_host(call.memory(), seed, &key, limit.rate.unit)
    }

    /// Lets a packet pay at its next limit.
    fn charge(&self, call: &mut Call<'_>, limit: &Limit, ticket: Ticket) -> Result<(), Halt> {
        let now = call.now();
        let cost = limit.rate.unit.cost(size_of_datagram(call));
        let grain = limit.slice_max() / Memo::GRAINS_MAX + 1;
        let mut memo = Memo::decode(*call.memo());
        if ticket.displaces(call.memory(), now) {
            call.count_commit(self.displaced, 1);
        }
        let mut account = Account::open(call.memory(), ticket, now);
        let step = match (call.take_outcome(), memo.order) {
            (None, None) => account.charge(cost, now),
            (None, Some(_)) => Step::Order,
            (Some(Ok(())), None) => Step::Pass,
            (Some(Ok(())), Some(grains)) => {
                account.on_grant(limit, u64::from(grains) * grain, cost);
                Step::Pass
            }
            (Some(Err(DropReason::QuotaReached)), _) => account.on_refusal(limit, cost, now),
            (Some(Err(reason)), _) => return Err(reason.into()),
        };
        account.store(call.memory());
        memo.paid += usize::from(step == Step::Pass);
        memo.order = (step == Step::Order).then(|| (account.slice / grain) as u32);
        *call.memo() = memo.encode();
        match step {
            Step::Pass => Ok(()),
            Step::Drop => Err(limit.exceeded.drop()),
            Step::Order | Step::Draw => {
                let key = limit.key(call);
                let slice = u64::from(memo.order.unwrap_or(0)) * grain;
                Err(limit.draw(call, key, cost + slice))
            }
        }
    }
}

impl PacketFunction for RateLimiter {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let Class(class) = self.classes.of(call.side(), call.packet().tuple());
        let stack = &self.stacks[class][usize::from(call.side() == Side::Outside)];
        let mut tickets = Note::default();
        for (rank, at) in stack.iter().enumerate() {
            let ticket = self.ticket(call, *at);
            let is_paid = call.has_passed_cached() || rank < Memo::decode(*call.memo()).paid;
            if !is_paid && let Err(halt) = self.charge(call, &self.limits[*at], ticket) {
                if halt.dropped_as().is_some() {
                    let size = size_of_datagram(call);
                    refund(&tickets[..rank], call.memory(), size);
                    // The pipe may run a dropped packet again.
                    *call.memo() = 0;
                }
                return Err(halt);
            }
            tickets[rank] = ticket.0;
        }
        if !stack.is_empty() {
            call.watch(tickets);
        }
        Ok(())
    }

    fn memory_words(&self) -> usize {
        let has_hosts = self.limits.iter().any(|limit| limit.scope.per != Per::Class);
        ACCOUNT_WORDS * (2 * self.limits.len() + if has_hosts { HOST_ACCOUNTS_MAX } else { 0 })
    }

    fn passes_cached(&self, packet: &mut CachedPacket<'_>) -> bool {
        let size = packet.tail.tally(packet.frame);
        Ticket(packet.note[0]).pay(packet.memory, size)
            && (packet.note[1] == 0 || pay_further_limits(packet, size))
    }
}

/// Pays at the limits after the first one. If one lacks tokens, the packet pays at none.
#[inline(never)]
fn pay_further_limits(packet: &mut CachedPacket<'_>, size: Tally) -> bool {
    let CachedPacket { note, memory, .. } = packet;
    let mut ranks = (1..STACKED_MAX).take_while(|rank| note[*rank] != 0);
    let unpaid = ranks.find(|rank| !Ticket(note[*rank]).pay(memory, size));
    unpaid.inspect(|rank| refund(&note[..*rank], memory, size)).is_none()
}

#[cold]
fn refund(tickets: &[u64], memory: &mut [u64], size: Tally) {
    tickets.iter().for_each(|ticket| Ticket(*ticket).refund(memory, size));
}

/// Returns the size of a packet. Later fragments pass no chain, so UDP's first one stands for all.
fn size_of_datagram(call: &Call<'_>) -> Tally {
    let packet = call.packet();
    let own = call.tally();
    let is_fragment = !call.is_whole() && call.tail().segments == 0;
    let headers = packet.parsed.transport_at;
    let part = packet.frame.get(headers.into()..packet.parsed.end.into()).unwrap_or_default();
    if !is_fragment || packet.parsed.transport != Transport::Udp || part.len() < udp::HEADER_BYTES {
        return own;
    }
    let rest = UdpDatagram::new_unchecked(part).length().saturating_sub(part.len());
    let fragments = rest.div_ceil(part.len()) as u64;
    own.plus(Tally::new(fragments, rest as u64 + fragments * u64::from(headers)))
}
