//! Checks H1 and H2: the entries that followers serve under their replica leases.
//!
//! H1: a follower's hit equals the owner's entry at that instant. An owner may be dead or deposed,
//! so this means three things. No replica has replaced the entry, and none has given up its slot.
//! Each node with an owner's lease has the entry too, so the follower is not ahead. The check runs
//! at each hit. It also *probes* followers after each change and each turn, because a packet could
//! arrive at any instant.
//!
//! H2: an entry does not expire while clients keep it alive at followers.
//!
//! A process that is held up works ahead of the others within one turn. So each change counts from
//! its own true time, never from the moment at which the simulation has executed it.

use crate::evidence::{SLOTS, TTL_S, Violation};
use crate::log;
use crate::replica::Replica;
use crate::words::seconds;
use crate::world::host::ClockRate;
use core::fmt;
use nearstate_store::flow::upkeep::SOFT_STATE_MS;
use nearstate_store::{
    Condition, Entry, EntryRules, Key, LogIndex, NodeId, ShardId, SlotId, Spot, TableReader, Time,
    Write, decode_batch,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// Number of recently written keys of a shard that are probed after each turn.
const PROBED_KEYS: usize = 6;
/// Violations after the first few only repeat them.
const VIOLATIONS_MAX: usize = 5;
/// The lifetime of the clients' expiring entries.
const TTL_MS: u64 = TTL_S as u64 * 1_000;
/// A use of an entry counts once it has lasted so long, because reports take time.
const USE_COUNTS_MS: u64 = 3 * SOFT_STATE_MS / 2;

/// One version of an entry in one of the simulation's clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stamped {
    cluster: u8,
    stamp: u64,
}

/// A shard of one of the simulation's clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    cluster: u8,
    shard: ShardId,
}

/// A log entry by which a shard has got or given up a slot.
#[derive(Clone, Copy, Debug)]
struct SlotChange {
    is_held: bool,
    /// The earliest time at which a replica has applied it.
    at: Time,
}

/// A series of marking hits without a long gap, in true time.
#[derive(Clone, Copy, Debug)]
struct Use {
    first: Time,
    last: Time,
}

/// A process, as far as the checks look into it.
#[derive(Debug)]
struct Watched {
    member: log::Member,
    clock: ClockRate,
    replicas: Weak<[Replica]>,
}

/// What a replica serves, at one instant of true time.
#[derive(Clone, Copy, Debug)]
struct Hit {
    at: Time,
    node: NodeId,
    group: Group,
    stamp: u64,
    /// Missing if only the stamp was checked, and the entry is no longer in the table.
    content: Option<(Key, Entry)>,
}

#[derive(Debug)]
struct Ledger {
    rules: Arc<dyn EntryRules>,
    /// By the number of the process.
    processes: BTreeMap<u64, Watched>,
    /// The earliest time at which a replica has replaced or removed an entry.
    replaced: BTreeMap<Stamped, Time>,
    slots: BTreeMap<(Group, SlotId), BTreeMap<LogIndex, SlotChange>>,
    recent: BTreeMap<Group, VecDeque<(Key, SlotId)>>,
    uses: BTreeMap<Stamped, Use>,
    hits: FollowerHits,
    violations: Vec<Violation>,
}

/// Numbers of checked hits at followers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FollowerHits {
    /// Entries that clients and pipes have read.
    pub reads: u64,
    /// Entries that flow caches have confirmed.
    pub cached: u64,
    /// Entries that kernel paths have confirmed.
    pub in_kernel: u64,
    /// Entries that clients have kept alive for longer than their lifetime.
    pub kept_alive: u64,
}

impl FollowerHits {
    /// Adds the hits of another simulation.
    pub const fn add_all(&mut self, other: &Self) {
        self.reads += other.reads;
        self.cached += other.cached;
        self.in_kernel += other.in_kernel;
        self.kept_alive += other.kept_alive;
    }
}

impl fmt::Display for FollowerHits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reads, cached, in_kernel, kept_alive } = self;
        write!(f, "at followers: {reads} reads, {cached} hits of flow caches, ")?;
        write!(f, "{in_kernel} of kernel paths, {kept_alive} entries kept alive")
    }
}

impl Watched {
    fn replica(&self, group: Group) -> Option<Replica> {
        let replicas = self.replicas.upgrade().filter(|_| self.member.cluster == group.cluster)?;
        replicas.get(usize::from(group.shard.0) - 1).cloned()
    }

    /// Returns the table of a shard, if the process has a replica lease for it.
    fn leased(&self, group: Group, at: Time) -> Option<TableReader> {
        let reader = self.replica(group)?.reader;
        (self.clock.shows(at) < reader.replica_lease_end()).then_some(reader)
    }

    /// Returns the table of a shard, if the process has the owner's lease.
    fn owned(&self, group: Group, at: Time) -> Option<TableReader> {
        let Replica { reader, lease } = self.replica(group)?;
        lease.is_valid(self.clock.shows(at)).then_some(reader)
    }

    /// Returns the hits that readers of these keys would get. Leaves no mark.
    fn probe(&self, group: Group, at: Time, keys: impl Iterator<Item = (Key, SlotId)>) -> Vec<Hit> {
        let Some(reader) = self.leased(group, at) else { return Vec::new() };
        let read = |(key, slot): (Key, SlotId)| {
            let wanted = (&key, reader.hash(&key));
            let mut entry = Entry::BLANK;
            reader.get_as_follower(self.clock.shows(at), slot, wanted, None, &mut entry)?;
            let node = self.member.node;
            let stamp = entry.stamp();
            Some(Hit { at, node, group, stamp, content: Some((key, entry)) })
        };
        keys.filter_map(read).collect()
    }
}

impl Ledger {
    fn report(&mut self, property: &'static str, text: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(Violation { property, text });
        }
    }

    /// Checks H1. `how` says whether the hit has happened.
    fn check(&mut self, hit: &Hit, how: &str) {
        let Some(flaw) = self.flaw_of_past(hit).or_else(|| self.flaw_by_owner(hit)) else { return };
        let Hit { at, node, group: Group { shard, .. }, stamp, .. } = *hit;
        let version = stamp >> 16;
        let slot = Spot { cell: 0, stamp }.slot();
        let at = seconds(at);
        self.report("H1", format!("{node} {how} v{version} of {slot} in {shard} at {at}: {flaw}"));
    }

    fn flaw_of_past(&self, &Hit { at, group, stamp, .. }: &Hit) -> Option<String> {
        let replaced = self.replaced.get(&Stamped { cluster: group.cluster, stamp });
        if let Some(since) = replaced.filter(|since| **since <= at) {
            return Some(format!("the entry was replaced at {}", seconds(*since)));
        }
        let changes = self.slots.get(&(group, Spot { cell: 0, stamp }.slot()))?;
        let last = changes.values().rfind(|change| change.at <= at)?;
        (!last.is_held).then(|| format!("the slot has left at {}", seconds(last.at)))
    }

    fn flaw_by_owner(&self, &Hit { at, group, stamp, content, .. }: &Hit) -> Option<String> {
        let (key, entry) = content?;
        // An owner that works ahead may have replaced the entry or given up the slot already.
        if self.replaced.contains_key(&Stamped { cluster: group.cluster, stamp }) {
            return None;
        }
        self.processes.values().find_map(|process| {
            let table = process.owned(group, at).filter(|table| table.holds(entry.slot))?;
            let theirs = table.get(&key).map(|theirs| self.without_counts(&key, theirs));
            let has = theirs.map_or("no entry".to_owned(), |theirs| theirs.version.to_string());
            (theirs != Some(self.without_counts(&key, entry)))
                .then(|| format!("the owner {} has {has}", process.member.node))
        })
    }

    fn without_counts(&self, key: &Key, mut entry: Entry) -> Entry {
        if let Some(counts) = self.rules.tally(key).and_then(|at| entry.value.0.get_mut(at..at + 2))
        {
            counts.fill(0);
        }
        entry
    }

    /// Notes that a replica has replaced an entry, and probes all followers for it.
    fn note_replaced(&mut self, group: Group, at: Time, key: Key, old: &Entry) {
        let stamped = Stamped { cluster: group.cluster, stamp: old.stamp() };
        let earliest = self.replaced.entry(stamped).or_insert(at);
        *earliest = at.min(*earliest);
        let probe = |it: &Watched| it.probe(group, at, [(key, old.slot)].into_iter());
        let hits: Vec<Hit> = self.processes.values().flat_map(probe).collect();
        hits.iter()
            .filter(|hit| hit.stamp == old.stamp())
            .for_each(|hit| self.check(hit, "offers"));
    }

    /// Notes that a replica has got or given up a slot. No follower may go on to serve it then.
    fn note_slot(&mut self, group: Group, slot: SlotId, index: LogIndex, change: SlotChange) {
        let changes = self.slots.entry((group, slot)).or_default();
        let known = changes.entry(index).or_insert(change);
        known.at = known.at.min(change.at);
        // A replica that catches up also passes slots that have come back since.
        if change.is_held || changes.range(index..).count() > 1 {
            return;
        }
        let serves = |it: &&Watched| it.leased(group, change.at).is_some_and(|it| it.holds(slot));
        if let Some(Watched { member, .. }) = self.processes.values().find(serves) {
            let node = member.node;
            let shard = group.shard;
            let at = seconds(change.at);
            self.report("H1", format!("{node} offers {slot}, which has left {shard} at {at}"));
        }
    }

    /// Checks H2 for an entry that has expired.
    fn note_expired(&mut self, stamped: Stamped, at: Time) {
        let Some(Use { first, last }) = self.uses.remove(&stamped) else { return };
        // The owner's clock may be fast.
        if at >= first.plus_ms(USE_COUNTS_MS) && at < last.plus_ms(TTL_MS - TTL_MS / 8) {
            let version = stamped.stamp >> 16;
            let [at, first, last] = [at, first, last].map(seconds);
            let text = format!("v{version} expired at {at}, used at followers {first} to {last}");
            self.report("H2", text);
        }
    }
}

/// The checks of one simulation. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct FollowerChecks(Arc<Mutex<Ledger>>);

impl FollowerChecks {
    pub(crate) fn new(rules: Arc<dyn EntryRules>) -> Self {
        Self(Arc::new(Mutex::new(Ledger {
            rules,
            processes: BTreeMap::new(),
            replaced: BTreeMap::new(),
            slots: BTreeMap::new(),
            recent: BTreeMap::new(),
            uses: BTreeMap::new(),
            hits: FollowerHits::default(),
            violations: Vec::new(),
        })))
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the checks for the process with this number.
    pub(crate) fn witness(&self, process: u64, clock: ClockRate) -> Witness {
        Witness { checks: self.clone(), process, clock }
    }

    pub(crate) fn hits(&self) -> FollowerHits {
        self.ledger().hits
    }

    pub(crate) fn take_violations(&self) -> Vec<Violation> {
        core::mem::take(&mut self.ledger().violations)
    }
}

/// The part of a table that a log entry may alter, before its apply.
pub(crate) struct Before {
    written: Vec<(Key, SlotId, Option<Entry>)>,
    /// Keys that the owner has proposed to expire.
    expiring: Vec<Key>,
    /// Which slots were held; empty for a batch of transactions.
    held: Vec<bool>,
}

impl Before {
    pub(crate) fn of(table: &TableReader, payload: &[u8]) -> Self {
        let mut before = Self { written: Vec::new(), expiring: Vec::new(), held: Vec::new() };
        let Ok(batch) = decode_batch(payload) else {
            before.held.extend((0..SLOTS as u16).map(|slot| table.holds(SlotId(slot))));
            return before;
        };
        for transaction in batch.transactions {
            for write in &transaction.writes {
                if let Write::Put { key, .. }
                | Write::Add { key, .. }
                | Write::Delete(key)
                | Write::Touch(key) = write
                {
                    before.written.push((*key, transaction.slot, table.get(key)));
                }
            }
            for condition in &transaction.conditions {
                if let (Condition::Expired(key, _), true) = (condition, before.written.len() == 1) {
                    before.expiring.push(*key);
                }
            }
        }
        before
    }
}

/// One process's way to the checks.
#[derive(Clone, Debug)]
pub(crate) struct Witness {
    checks: FollowerChecks,
    process: u64,
    clock: ClockRate,
}

impl Witness {
    /// Lets the checks look into the process, and probes the keys that were written last.
    pub(crate) fn after_turn(&self, member: log::Member, replicas: &Arc<[Replica]>, at: Time) {
        let ledger = &mut *self.checks.ledger();
        let watched = Watched { member, clock: self.clock, replicas: Arc::downgrade(replicas) };
        let probe = |(group, keys): (&Group, &VecDeque<(Key, SlotId)>)| {
            watched.probe(*group, at, keys.iter().copied())
        };
        let hits: Vec<Hit> = ledger.recent.iter().flat_map(probe).collect();
        ledger.processes.insert(self.process, watched);
        hits.iter().for_each(|hit| ledger.check(hit, "offers"));
    }

    /// Forgets a process that has ended.
    pub(crate) fn end(&self) {
        self.checks.ledger().processes.remove(&self.process);
    }

    /// Notes what a log entry has altered in the running process's table.
    pub(crate) fn applied(
        &self,
        (shard, index): (ShardId, LogIndex),
        before: Before,
        table: &TableReader,
    ) {
        let ledger = &mut *self.checks.ledger();
        let at = log::now();
        let group = Group { cluster: log::member().cluster, shard };
        for (key, slot, old) in before.written {
            let new = table.get(&key).map(|new| new.stamp());
            if let Some(old) = old.filter(|old| Some(old.stamp()) != new) {
                ledger.note_replaced(group, at, key, &old);
                if before.expiring.contains(&key) {
                    ledger.note_expired(Stamped { cluster: group.cluster, stamp: old.stamp() }, at);
                }
            }
            let recent = ledger.recent.entry(group).or_default();
            recent.retain(|(other, _)| *other != key);
            recent.push_front((key, slot));
            recent.truncate(PROBED_KEYS);
        }
        for (slot, was_held) in (0..).map(SlotId).zip(before.held) {
            if table.holds(slot) != was_held {
                ledger.note_slot(group, slot, index, SlotChange { is_held: !was_held, at });
            }
        }
    }

    /// Returns whether a lease of the running process still holds. Never holds the process up.
    pub(crate) fn is_before(&self, until: Time) -> bool {
        self.clock.shows(log::now()) < until
    }

    /// Checks an entry that the running process has read as a follower, under a valid lease.
    pub(crate) fn read(&self, shard: ShardId, key: &Key, entry: &Entry) {
        let ledger = &mut *self.checks.ledger();
        let log::Member { cluster, node } = log::member();
        let group = Group { cluster, shard };
        let content = Some((*key, *entry));
        ledger.hits.reads += 1;
        ledger.check(&Hit { at: log::now(), node, group, stamp: entry.stamp(), content }, "reads");
    }

    /// Checks a follower's answer that a key is absent.
    pub(crate) fn missed(&self, shard: ShardId, key: &Key) {
        let ledger = &mut *self.checks.ledger();
        let log::Member { cluster, node } = log::member();
        let group = Group { cluster, shard };
        let at = log::now();
        if let Some(entry) = ledger.processes.values().find_map(|it| it.owned(group, at)?.get(key))
        {
            let at = seconds(at);
            let Entry { version, slot, .. } = entry;
            ledger.report("H1", format!("{node} misses {version} of {slot} in {shard} at {at}"));
        }
    }

    /// Checks entries that a flow cache has confirmed under a replica lease.
    pub(crate) fn cached(&self, shard: ShardId, spots: &[Spot]) {
        self.confirmed(log::member(), shard, spots, "has cached");
        self.checks.ledger().hits.cached += spots.len() as u64;
    }

    /// Checks entries that a kernel path has confirmed under a replica lease.
    pub(crate) fn in_kernel(&self, member: log::Member, shard: ShardId, spots: &[Spot]) {
        self.confirmed(member, shard, spots, "forwards in the kernel by");
        self.checks.ledger().hits.in_kernel += spots.len() as u64;
    }

    fn confirmed(&self, member: log::Member, shard: ShardId, spots: &[Spot], how: &str) {
        let ledger = &mut *self.checks.ledger();
        let group = Group { cluster: member.cluster, shard };
        // The kernel path of a killed process has only the stamps.
        let replica = ledger.processes.get(&self.process).and_then(|it| it.replica(group));
        for spot in spots {
            let content = replica.as_ref().and_then(|Replica { reader, .. }| {
                let key = reader.key_at(*spot)?;
                Some((key, reader.get(&key)?))
            });
            let hit = Hit { at: log::now(), node: member.node, group, stamp: spot.stamp, content };
            ledger.check(&hit, how);
        }
    }

    /// Notes that a client has marked an expiring entry at a follower.
    pub(crate) fn marked(&self, entry: &Entry) {
        let ledger = &mut *self.checks.ledger();
        let at = log::now();
        let stamped = Stamped { cluster: log::member().cluster, stamp: entry.stamp() };
        let used = ledger.uses.entry(stamped).or_insert(Use { first: at, last: at });
        if at > used.last.plus_ms(TTL_MS / 2) {
            used.first = at;
        }
        let expiry = used.first.plus_ms(TTL_MS + SOFT_STATE_MS);
        ledger.hits.kept_alive += u64::from(used.last < expiry && expiry <= at);
        used.last = used.last.max(at);
    }
}
