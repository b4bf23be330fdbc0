//! A client of a node. It reads and writes keys in every way that a packet thread can, and records
//! each operation before the request and after the answer.
//!
//! The client is a state machine without a thread. Its caller runs [`Client::turn`] when an event
//! may be pending, and at the latest at the time which that returns. One operation is in progress
//! at a time.
//!
//! The keys change over time, and all clients of all processes use the same few keys at once. So
//! there are many keys with few operations each, and all of them are contended.
//!
//! A read counts only if its lease is still valid once the value is available, as for a packet that
//! leaves. Otherwise the client discards it without a record.

mod at_follower;

pub use crate::replica::Replica;

use crate::dice::Dice;
use crate::evidence::{
    Action, KeyNumber, Kind, OpId, POOL, PORT_AT, ReadRecord, Record, Recorder, Seen, TTL_S, Way,
    give_back, port_of, value_of, writer_of,
};
use arrayvec::ArrayVec;
use at_follower::AtFollower;
use nearstate_store::flow::upkeep::{PoolPort, SOFT_STATE_MS};
use nearstate_store::link::late_reads::LateReads;
use nearstate_store::link::remote_read::{MappedReads, MappedTable, RemoteReads as _};
use nearstate_store::link::{LinkCompletion, PipeLink, ReadGrant};
use nearstate_store::mutant::{self, Mutant};
use nearstate_store::transaction::{Take, Wish};
use nearstate_store::{
    Condition, Entry, Fill, KeyHash, Outcome, Region, RegionIdentity, ShardId, SlotMap,
    TableReader, Term, Time, Transaction, TransactionId, Write,
};
use std::sync::Arc;

/// The number of the cluster that clients belong to.
pub const CLUSTER: u64 = 0xca05;
/// Number of keys that are in use at a time.
pub const WINDOW_KEYS: u64 = 12;
/// Of these keys, the first that expires and the first that holds a port.
const MORTAL: u64 = 8;
const PORT: u64 = 10;
/// Number of local reads in a row: most of the work of a resumed process before it receives
/// anything.
const BURST: usize = 6;
/// A rest that lasted this much longer means that the process was paused.
const NAP_NS: u64 = 20_000_000;
/// Number of expiring entries that a client plans to renew at their expiry.
const RENEWED: usize = 16;
/// Longest delay between an entry's lifetime and its expiry.
const ENDS_WITHIN_MS: u64 = 80;
/// Largest number of words that one step of a word-by-word read fetches from another process's
/// memory.
const FETCHED_MAX: u64 = 16;
/// Time for which a resumed client only reads in place.
const WAKING_NS: u64 = 5_000_000;
/// Timeout of a read; failed reads are not recorded.
const READ_PATIENCE_MS: u64 = 1_000;

/// Returns the key with a number; consecutive numbers are in use together.
#[must_use]
pub const fn key_at(number: u64) -> KeyNumber {
    let kind = match number % WINDOW_KEYS {
        0..MORTAL => Kind::Lasting,
        MORTAL..PORT => Kind::Mortal,
        _ => Kind::Port,
    };
    KeyNumber::new(kind, number)
}

/// Timing of the clients' operations.
#[derive(Clone, Copy, Debug)]
pub struct Habits {
    /// Time for which a key is in use.
    pub window_ns: u64,
    /// Longest rest between two operations.
    pub rest_ns: u64,
    /// Timeout of a write.
    pub patience_ms: u64,
}

/// Data that all clients of a process share.
#[derive(Clone, Debug)]
pub struct Place {
    /// The local replicas, starting with shard 1.
    pub replicas: Arc<[Replica]>,
    /// The shard of each slot, as far as this process knows.
    pub slots: SlotMap,
    /// The recorder for all operations.
    pub recorder: Recorder,
    /// The time from which the first key is in use, by the common clock.
    pub origin: Time,
    /// Timing of the operations.
    pub habits: Habits,
}

/// The states of a client.
#[derive(Clone, Copy, Debug)]
enum Doing {
    /// Rests until this time, by the host's clock.
    Rests(Time),
    /// Was paused: reads in place until this time, wherever a lease still seems valid.
    Wakes(Time),
    Writes(OpId, KeyNumber),
    /// Waits for the answer to a read.
    Asks {
        key: KeyNumber,
        from: Time,
        way: Way,
        then: Then,
    },
    /// Reads another process's memory word by word, as a network card does.
    Fetches {
        key: KeyNumber,
        shard: ShardId,
        from: Time,
        then: Then,
    },
}

/// The operation that follows a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    Nothing,
    /// Replaces the value that was read, if it is unchanged.
    Swap,
    /// The same, but only if this operation wrote the value.
    Renew(OpId),
    /// Deletes the entry that was read, and returns its port.
    Free,
}

/// The memory region of another process.
struct Mapped {
    grant: Arc<ReadGrant>,
    reads: MappedReads,
    late: LateReads,
}

/// A client; see the module documentation.
pub struct Client {
    link: PipeLink,
    place: Place,
    number: u64,
    serial: u64,
    /// Memory regions of other processes, by shard.
    mapped: Vec<Option<Mapped>>,
    dice: Dice,
    doing: Doing,
    /// Whether the client only reads in memory and sends no requests.
    only_reads: bool,
    /// Expiring entries that this client wrote, with their expected expiry.
    ending: ArrayVec<(Time, KeyNumber, OpId), RENEWED>,
    last: Option<(OpId, Option<Outcome>)>,
    at_follower: AtFollower,
}

fn index_of(shard: ShardId) -> usize {
    usize::from(shard.0) - 1
}

fn seen(key: KeyNumber, entry: Option<&Entry>) -> Seen {
    let Some(Entry { value, version, slot }) = entry else { return Seen::Nothing };
    match writer_of(value, key) {
        Some(op) if *slot == key.slot() => Seen::Entry(op, *version),
        _ => Seen::Nonsense,
    }
}

impl Client {
    /// Creates an idle client.
    #[must_use]
    pub fn new(place: Place, (number, seed): (u64, u64), link: PipeLink) -> Self {
        let mapped = place.replicas.iter().map(|_| None).collect();
        let doing = Doing::Rests(Time(0));
        Self {
            link,
            place,
            number,
            serial: 0,
            mapped,
            dice: Dice::new(seed),
            doing,
            only_reads: false,
            ending: ArrayVec::new(),
            last: None,
            at_follower: AtFollower::default(),
        }
    }

    /// Makes a client that only reads in memory and never waits for an answer.
    #[must_use]
    pub fn that_only_reads(self) -> Self {
        Self { only_reads: true, ..self }
    }

    /// Handles completions and continues. Returns the latest time for the next call, by the host's
    /// clock. While `ends` is set, the client starts no new operation; `None`: none is in progress.
    pub fn turn(&mut self, ends: bool) -> Option<Time> {
        while let Some(completion) = self.link.poll() {
            self.completed(completion);
        }
        let (now, _) = self.place.recorder.look();
        match self.doing {
            Doing::Rests(_) | Doing::Wakes(_) if ends => return None,
            Doing::Rests(until) if now > until.plus_ns(NAP_NS) && until > Time(0) => {
                self.doing = Doing::Wakes(now.plus_ns(WAKING_NS));
            }
            Doing::Rests(until) if now >= until => self.begin(),
            Doing::Wakes(until) if now >= until => self.rest(),
            Doing::Fetches { key, shard, from, then } => self.fetch(key, shard, from, then),
            _ => {}
        }
        if let Doing::Wakes(_) = self.doing {
            let key = self.draw_key();
            for _ in 0..BURST {
                let _ = self.read_local(key);
            }
            return Some(now.plus_ns(WAKING_NS / 8));
        }
        match self.doing {
            Doing::Rests(until) => Some(until),
            Doing::Fetches { .. } => Some(now.plus_ns(1)),
            // The link reports the completion.
            _ => Some(now.plus_ms(self.place.habits.patience_ms)),
        }
    }

    /// Starts the client's final write, to a key without other writers; see [`Client::last_word`].
    pub fn say(&mut self, key: KeyNumber) {
        self.write(key, Action::Put, None);
    }

    /// Returns the outcome of the last write, once it is answered.
    #[must_use]
    pub fn last_word(&self) -> Option<(OpId, Option<Outcome>)> {
        self.last.filter(|_| !matches!(self.doing, Doing::Writes(..)))
    }

    /// Returns the key of a write without an answer yet.
    #[must_use]
    pub const fn awaits(&self) -> Option<KeyNumber> {
        if let Doing::Writes(_, key) = self.doing { Some(key) } else { None }
    }

    /// Draws one of the keys in use. One of eight draws takes a key of the previous window.
    fn draw_key(&mut self) -> KeyNumber {
        let (_, now) = self.place.recorder.look();
        let window_ns = self.place.habits.window_ns;
        let window = now.since_ns(self.place.origin) / window_ns;
        let back = u64::from(self.dice.below(8) == 0);
        let key = self.dice.below(WINDOW_KEYS);
        key_at(window.saturating_sub(back) * WINDOW_KEYS + key)
    }

    fn rest(&mut self) {
        let longest = self.place.habits.rest_ns / if self.only_reads { 3 } else { 1 };
        let rest = self.dice.below(longest + 1);
        let (now, _) = self.place.recorder.look();
        self.doing = Doing::Rests(now.plus_ns(rest));
    }

    /// Notes the expected expiry of an entry that was just written.
    fn expect_end(&mut self, op: OpId, key: KeyNumber) {
        let ttl_ms = u64::from(TTL_S) * 1_000 + SOFT_STATE_MS;
        let (now, _) = self.place.recorder.look();
        let ends = now.plus_ms(ttl_ms + self.dice.below(ENDS_WITHIN_MS));
        self.ending.retain(|(_, other, _)| *other != key);
        if self.ending.is_full() {
            self.ending.remove(0);
        }
        self.ending.push((ends, key, op));
    }

    fn begin(&mut self) {
        let (now, at) = self.place.recorder.look();
        let key = self.draw_key();
        self.rest();
        self.keep_alive(at);
        if let Some((_, key, op)) = self.ending.first().copied().filter(|(ends, ..)| *ends <= now) {
            self.ending.remove(0);
            return self.read(key, Then::Renew(op));
        }
        match (self.dice.below(10), key.kind()) {
            _ if self.only_reads => self.read(key, Then::Nothing),
            (0..5, _) => self.read(key, Then::Nothing),
            (5..8, Kind::Port) => self.write(key, Action::Create, None),
            (_, Kind::Port) => self.read(key, Then::Free),
            (5..7, _) => self.write(key, Action::Put, None),
            (7, _) => self.write(key, Action::Create, None),
            (8, _) => self.read(key, Then::Swap),
            _ => self.write(key, Action::Delete, None),
        }
    }

    fn completed(&mut self, completion: LinkCompletion) {
        match (completion, self.doing) {
            (LinkCompletion::Transaction { outcome, .. }, Doing::Writes(op, key)) => {
                let outcome = outcome.ok();
                let (_, at) = self.place.recorder.look();
                self.place.recorder.write(&[Record::Answered { at, op, outcome }]);
                self.last = Some((op, outcome));
                if key.kind() == Kind::Mortal && matches!(outcome, Some(Outcome::Committed(_))) {
                    self.expect_end(op, key);
                }
                self.rest();
            }
            (LinkCompletion::Read { answer, .. }, Doing::Asks { key, from, way, then }) => {
                self.rest();
                let Some((entry, valid_until)) = answer else { return };
                let (now, to) = self.place.recorder.look();
                if now < valid_until {
                    let seen = seen(key, entry.as_ref());
                    let shard = self.shard_of(key);
                    let term = Term(0);
                    self.told(ReadRecord { from, to, key, shard, way, seen, term });
                    self.follow(key, entry, then);
                }
            }
            (other, doing) => panic!("{other:?} answers {doing:?}"),
        }
    }

    /// Starts the operation that follows a read.
    fn follow(&mut self, key: KeyNumber, entry: Option<Entry>, then: Then) {
        let (Seen::Entry(op, version), Some(entry)) = (seen(key, entry.as_ref()), entry) else {
            return;
        };
        match then {
            Then::Nothing => {}
            Then::Renew(wrote) if wrote != op => {}
            Then::Swap | Then::Renew(_) => self.write(key, Action::Swap(op, version), None),
            Then::Free => {
                let (pool, protocol) = POOL;
                let endpoint = port_of(&entry.value);
                let port = PoolPort { pool, protocol, endpoint };
                self.write(key, Action::Free(op, version), Some(port));
            }
        }
    }

    fn write(&mut self, key: KeyNumber, action: Action, port: Option<PoolPort>) {
        self.serial += 1;
        let id = TransactionId { client: self.number, serial: self.serial };
        let op = OpId::new(id.client, id.serial);
        let transaction = transaction(id, key, action, port);
        let (now, at) = self.place.recorder.look();
        self.place.recorder.write(&[Record::Invoked { at, op, key, action }]);
        let deadline = now.plus_ms(self.place.habits.patience_ms);
        let submitted = self.link.submit(self.serial, self.shard_of(key), &transaction, deadline);
        submitted.expect("one operation is in progress");
        self.doing = Doing::Writes(op, key);
    }

    fn shard_of(&self, key: KeyNumber) -> ShardId {
        self.place.slots.shard_of(key.slot())
    }

    fn told(&self, read: ReadRecord) {
        self.place.recorder.write(&[Record::Read(read)]);
    }

    /// Reads a key once or several times, in a way that is possible now.
    fn read(&mut self, key: KeyNumber, then: Then) {
        let (now, at) = self.place.recorder.look();
        let owns = now < self.place.replicas[index_of(self.shard_of(key))].lease.until();
        if !owns
            && self.tries_replica(at)
            && let Some(entry) = self.read_replica(key)
        {
            return self.follow(key, Some(entry), then);
        }
        let found = match (owns, self.dice.below(4)) {
            (_, 0) if !self.only_reads => return self.ask(key, owns, then),
            (true, _) if self.only_reads => self.read_local(key),
            (true, _) => (0..BURST).filter_map(|_| self.read_local(key)).reduce(|_, last| last),
            (false, _) => self.read_mapped(key, then),
        };
        if let Some(entry) = found {
            self.follow(key, entry, then);
        }
    }

    /// Reads as a pipe at the owner does: checks the lease again after the read.
    fn read_local(&self, key: KeyNumber) -> Option<Option<Entry>> {
        let shard = self.shard_of(key);
        let replica = &self.place.replicas[index_of(shard)];
        let (now, from) = self.place.recorder.look();
        let valid_until = replica.lease.until();
        // With this mutant only `read` checks the lease.
        let is_over = |now| now >= valid_until && !mutant::is(Mutant::LeaseBeforeRead);
        if is_over(now) {
            return None;
        }
        let entry = replica.reader.get(&key.key());
        if !replica.reader.holds(key.slot()) && !mutant::is(Mutant::NoSlotCheck) {
            return None;
        }
        let term = Term(replica.reader.generation());
        let (now, to) = self.place.recorder.look();
        if is_over(now) {
            return None;
        }
        let way = Way::Local;
        let seen = seen(key, entry.as_ref());
        self.told(ReadRecord { from, to, key, shard, way, seen, term });
        Some(entry)
    }

    /// Returns the memory region that the owner's read grant names. A new grant is mapped first.
    fn map(&mut self, shard: ShardId) -> Option<&mut Mapped> {
        let grant = self.link.grant(shard)?;
        let place = &mut self.mapped[index_of(shard)];
        if !place.as_ref().is_some_and(|old| Arc::ptr_eq(&old.grant, &grant)) {
            let identity = RegionIdentity { cluster: CLUSTER, shard };
            // The region may have disappeared with its owner.
            let region = Region::open_read_only(&grant.path).ok()?;
            let reader = TableReader::open(Arc::new(region), identity).ok()?;
            let table = || MappedTable::new(reader.clone(), grant.clone());
            let reads = MappedReads::new(table(), 64);
            let late = LateReads::new(table());
            *place = Some(Mapped { grant, reads, late });
        }
        place.as_mut()
    }

    fn read_mapped(&mut self, key: KeyNumber, then: Then) -> Option<Option<Entry>> {
        let recorder = self.place.recorder.clone();
        let shard = self.shard_of(key);
        let is_late = self.dice.below(4) == 0;
        let Mapped { reads, late, .. } = self.map(shard)?;
        let (now, from) = recorder.look();
        if is_late {
            late.post(now, key.slot(), &key.key());
            let from = recorder.shared_since(from);
            self.doing = Doing::Fetches { key, shard, from, then };
            return None;
        }
        let of = (shard, key.slot());
        let times = (now, now.plus_ms(READ_PATIENCE_MS));
        let wanted = (&key.key(), KeyHash::UNKNOWN);
        reads.post(0, of, wanted, times).expect("one operation is in progress");
        reads.flush(now);
        let answer = reads.poll().expect("flushed reads are answered");
        let (entry, valid_until) = answer.found.ok()?;
        self.found_mapped(key, shard, recorder.shared_since(from), entry, valid_until)
    }

    /// Records a one-sided read that began at `from`, if its lease is still valid.
    fn found_mapped(
        &self,
        key: KeyNumber,
        shard: ShardId,
        from: Time,
        entry: Option<Entry>,
        valid_until: Time,
    ) -> Option<Option<Entry>> {
        let term = Term(self.mapped[index_of(shard)].as_ref()?.grant.generation);
        let (now, to) = self.place.recorder.look();
        if now >= valid_until {
            return None;
        }
        let way = Way::Mapped;
        let seen = seen(key, entry.as_ref());
        self.told(ReadRecord { from, to, key, shard, way, seen, term });
        Some(entry)
    }

    /// Continues a word-by-word read.
    fn fetch(&mut self, key: KeyNumber, shard: ShardId, from: Time, then: Then) {
        let words = 1 + self.dice.below(FETCHED_MAX) as usize;
        let mapped = self.mapped[index_of(shard)].as_mut();
        let Some(answer) = mapped.and_then(|mapped| mapped.late.fetch(words)) else { return };
        self.rest();
        let found = answer
            .ok()
            .and_then(|(entry, until)| self.found_mapped(key, shard, from, entry, until));
        if let Some(entry) = found {
            self.follow(key, entry, then);
        }
    }

    fn ask(&mut self, key: KeyNumber, owns: bool, then: Then) {
        let (now, from) = self.place.recorder.look();
        let deadline = now.plus_ms(READ_PATIENCE_MS);
        let place = (self.shard_of(key), key.slot());
        self.link.post_read(0, place, &key.key(), deadline).expect("one operation is in progress");
        let way = if owns { Way::Asked } else { Way::Tcp };
        self.doing = Doing::Asks { key, from, way, then };
    }
}

fn transaction(
    id: TransactionId,
    number: KeyNumber,
    action: Action,
    port: Option<PoolPort>,
) -> Transaction {
    let key = number.key();
    let value = value_of(OpId::new(id.client, id.serial), number);
    let kind = number.kind();
    let ttl_s = if kind == Kind::Mortal { TTL_S } else { 0 };
    let fill = Fill { value_at: (kind == Kind::Port).then_some(PORT_AT), ..Fill::default() };
    let put = Write::Put { key, value, fill, ttl_s };
    let (condition, write) = match action {
        Action::Put => (None, put),
        Action::Create => (Some(Condition::Absent(key)), put),
        Action::Swap(_, version) => (Some(Condition::Version(key, version)), put),
        Action::Delete => (Some(Condition::Present(key)), Write::Delete(key)),
        Action::Free(_, version) => (Some(Condition::Version(key, version)), Write::Delete(key)),
        Action::Expire(_) | Action::End(_) => unreachable!("only owners end entries: our own bug"),
    };
    let (pool, protocol) = POOL;
    let take = Write::Take(Take {
        pool,
        protocol,
        holder: [7; 16],
        like_port: 0,
        dice: 0,
        wish: Wish::Any,
    });
    let takes = (kind == Kind::Port && action == Action::Create).then_some(take);
    Transaction {
        id,
        slot: number.slot(),
        conditions: ArrayVec::from_iter(condition),
        writes: takes.into_iter().chain([write]).chain(port.map(give_back)).collect(),
    }
}
