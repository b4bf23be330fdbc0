//! Refuses the new flows of blocked clients, and those beyond the rate of limited ones.
//!
//! A rate is a bucket in the store, so it holds for all nodes together.
//!
//! The list exists twice. A task writes the unused one and then switches, so a pipe always gets one
//! of them at once: it never waits, and frees no memory.

use super::decision::{Action, Decision, Subject};
use super::memo;
use crate::extension::{Call, Halt, Reason, Setup, State, Term};
use crate::packet::prefix::Prefix;
use crate::packet::prefix_ranges::PrefixRanges;
use crate::verdict::DropReason;
use core::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use nearstate_store::{Address, Bucket, Condition, Endpoint, Fill, Key, Write};
use std::sync::{PoisonError, RwLock};

pub(super) const RATE: State =
    State::new(104, "client-rate", "The recent new flows of a client that a decision limits.")
        .lifetime("until some seconds after the client's last new flow")
        .named_by(subject);
pub(super) const BLOCKED: Term =
    Term::new("client-blocked", "A decision blocks the client: see `nearstate decisions list`.");
pub(super) const LIMITED: Term = Term::new(
    "client-limited",
    "The client opens more flows than a decision allows: see `nearstate decisions list`.",
);

/// A flow weighs so much in a bucket, which loses its rate in each millisecond.
const FLOW_WEIGHT: u64 = 1000;
const BUCKET_TTL_S: u32 = 10;

#[derive(Debug)]
pub(super) struct Gate {
    spared: PrefixRanges,
    lists: [RwLock<List>; 2],
    current: AtomicUsize,
    is_used: AtomicBool,
    blocked: Reason,
    limited: Reason,
}

#[derive(Debug, Default)]
struct List {
    index: PrefixRanges,
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    clients: Prefix,
    /// 0 for a block.
    flows_per_s: u32,
    /// This node does not ask the full bucket before this time, so a flood causes few commits.
    closed_until: AtomicU64,
}

impl Gate {
    pub(super) fn new(spared: &[Prefix], setup: &mut Setup<'_>) -> Self {
        Self {
            spared: PrefixRanges::new(spared),
            lists: Default::default(),
            current: AtomicUsize::new(0),
            is_used: AtomicBool::new(false),
            blocked: setup.reason(&BLOCKED),
            limited: setup.reason(&LIMITED),
        }
    }

    /// Replaces the limits and blocks. Only one thread may call this at a time.
    pub(super) fn set(&self, decisions: &[Decision]) {
        let rows = decisions.iter().filter_map(|decision| {
            let Subject::Client(clients) = decision.subject else { return None };
            let flows_per_s = match decision.action {
                Action::Block => 0,
                Action::Limit { flows_per_s } => flows_per_s,
                Action::Weight { .. } => return None,
            };
            Some(Row { clients, flows_per_s, closed_until: AtomicU64::new(0) })
        });
        let rows: Vec<_> = rows.collect();
        let index = PrefixRanges::new(&rows.iter().map(|row| row.clients).collect::<Vec<_>>());
        let unused = 1 - self.current.load(Ordering::Relaxed);
        let is_used = !rows.is_empty();
        *self.lists[unused].write().unwrap_or_else(PoisonError::into_inner) = List { index, rows };
        self.current.store(unused, Ordering::Release);
        self.is_used.store(is_used, Ordering::Release);
    }

    /// Decides on a packet that opens a flow. The strictest decision on its client counts.
    pub(super) fn admit(&self, call: &mut Call<'_>, client: Address) -> Result<(), Halt> {
        if !self.is_used.load(Ordering::Acquire) || self.spared.longest(&client).is_some() {
            return Ok(());
        }
        let current = self.current.load(Ordering::Acquire);
        let list = [current, 1 - current].iter().find_map(|at| self.lists[*at].try_read().ok());
        let Some(list) = list else { return Ok(()) };
        let rows = list.index.holding(&client).map(|at| &list.rows[at]);
        let Some(row) = rows.min_by_key(|row| row.flows_per_s) else { return Ok(()) };
        if row.flows_per_s == 0 {
            call.remark(|| format!("a decision blocks {}", row.clients));
            return Err(self.blocked.drop());
        }
        self.charge(call, row)
    }

    fn charge(&self, call: &mut Call<'_>, row: &Row) -> Result<(), Halt> {
        if *call.memo() & memo::HAS_PAID != 0 {
            return Ok(());
        }
        let Row { clients, flows_per_s, closed_until } = row;
        call.remark(|| format!("a decision limits {clients} to {flows_per_s} new flows/s"));
        match call.take_outcome() {
            Some(Ok(())) => {
                *call.memo() |= memo::HAS_PAID;
                Ok(())
            }
            Some(Err(DropReason::QuotaReached)) => {
                let room_at = call.now().plus_ns(1_000_000_000 / u64::from(*flows_per_s));
                closed_until.store(room_at.0, Ordering::Relaxed);
                Err(self.limited.drop())
            }
            Some(Err(reason)) => Err(reason.into()),
            None if call.now().0 < closed_until.load(Ordering::Relaxed) => Err(self.limited.drop()),
            None => Err(row.draw(call)?),
        }
    }
}

impl Row {
    /// Requests room for one flow. The bucket holds the flows of one second.
    fn draw(&self, call: &mut Call<'_>) -> Result<Halt, Halt> {
        let rate = u64::from(self.flows_per_s);
        let clients = Endpoint::new(self.clients.address(), self.clients.length().into());
        // Another rate has another key, so nodes with different decisions never rewrite a bucket.
        let shape = Endpoint { address: Address::from_words([0, rate]), port: 0 };
        let key = RATE.key(call.tenant(), 0, clients, shape);
        let slot = call.slot_of(&key);
        let exists = call.peek(slot, &key)?.is_some();
        Ok(call.try_commit(slot, |changes| {
            if exists {
                changes.conditions.push(Condition::Present(key));
            } else {
                let value = Bucket::new(rate * FLOW_WEIGHT, rate).encode();
                let fill = Fill::default();
                changes.conditions.push(Condition::Absent(key));
                changes.writes.push(Write::Put { key, value, fill, ttl_s: BUCKET_TTL_S });
            }
            changes.writes.push(Bucket::add(key, FLOW_WEIGHT as i64));
        }))
    }
}

fn subject(key: &Key) -> String {
    let (clients, shape) = key.ends();
    let flows_per_s = shape.address.words()[1];
    format!("the limit of {flows_per_s} new flows/s for {}/{}", clients.address, clients.port)
}
