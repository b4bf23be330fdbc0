//! Flow state in a cluster, for one pipe: reads this node's tables in place, and the other tables
//! at their owners ([`nearstate_store::link::owner_reads`]).
//!
//! A local read needs the owner's lease, or a replica lease, under which a follower answers only
//! hits. A one-sided read needs a read lease. All of them also need the shard to hold the slot
//! after the value was read. The end of the lease is returned as
//! `valid_until`, and the pipe sends no dependent packet later. An owner that gives up its lease
//! early first waits until all `valid_until` times have passed, so they stay true. No call blocks.
//! Memory is mapped and allocated only after a change of owner.

use super::remote_choice::{RemoteChoice, Way};
use super::usual_shard::UsualShard;
use crate::state_access::{Access, Completion, QueueFull, Reach, ReadAnswer, StateAccess, Token};
use nearstate_store::large::{LargeAnswer, LargeEdit, LargeRequest};
use nearstate_store::link::PipeLink;
use nearstate_store::link::owner_reads::{AnsweredBy, OwnerReads};
use nearstate_store::link::remote_read::{
    Found, MappedTable, RemoteAnswer, RemoteFull, RemoteReads as _,
};
use nearstate_store::mutant::AnyMutant;
use nearstate_store::shard::lease::LeaseCell;
use nearstate_store::{
    Entry, Key, KeyHash, ShardId, SlotId, SlotMap, Spot, TableReader, Tally, Time, Transaction,
};
use std::sync::Arc;

/// Timeout of a read or a transaction. After it, the packet is dropped.
pub const STORE_PATIENCE_MS: u64 = 2_000;

/// Time for which the renewal of a read lease may be late on a busy host.
const LAPSE_MS: u64 = 1_000;

/// Time in which an owner on this host is mapped after the first read.
const MAPPING_MS: u64 = 100;

/// This node's replica of a shard.
#[derive(Clone)]
pub struct LocalShard {
    /// Its table.
    pub reader: TableReader,
    /// The end of this node's ownership.
    pub lease: Arc<LeaseCell>,
}

/// The [`StateAccess`] of a pipe in a cluster.
pub struct ClusterAccess {
    slots: SlotMap,
    /// Indexed by shard number. The system shard has no replica here.
    local: Vec<Option<LocalShard>>,
    usual: UsualShard,
    remote: OwnerReads,
    link: PipeLink,
    /// Chooses which packets other nodes get. Without one, owners without mapped memory get them.
    choice: Option<RemoteChoice>,
    reads_replicas: bool,
    /// For each shard, the first of the latest reads that found the owner's table not mapped.
    unmapped_since: Vec<Option<Time>>,
    /// Reads under a replica lease that the pipe has not counted yet.
    replica_reads: u64,
}

impl ClusterAccess {
    /// Creates the access for one pipe from the local replicas, the link for transactions and the
    /// reader for other owners.
    #[must_use]
    pub const fn new(
        slots: SlotMap,
        local: Vec<Option<LocalShard>>,
        link: PipeLink,
        remote: OwnerReads,
    ) -> Self {
        Self {
            slots,
            local,
            usual: UsualShard::NONE,
            remote,
            link,
            choice: None,
            reads_replicas: false,
            unmapped_since: Vec::new(),
            replica_reads: 0,
        }
    }

    /// Sets whether the pipe reads this node's replicas of shards that other nodes own.
    #[must_use]
    pub fn with_replica_reads(self, reads_replicas: bool) -> Self {
        Self { reads_replicas, unmapped_since: vec![None; self.local.len()], ..self }
    }

    /// Returns whether this node reads its replica of a shard, or will as soon as packets need it.
    #[inline]
    #[must_use]
    pub fn serves_as_follower(&self, shard: ShardId) -> bool {
        let local = self.local.get(usize::from(shard.0)).and_then(Option::as_ref);
        self.reads_replicas && local.is_some_and(|local| local.reader.may_get_replica_lease())
    }

    /// Adds the choice between reads and forwarded packets by measured delays.
    #[must_use]
    pub fn with_choice(self, choice: Option<RemoteChoice>) -> Self {
        Self { choice, ..self }
    }

    #[inline]
    fn shard_of(&self, slot: SlotId) -> ShardId {
        self.slots.shard_of(slot)
    }

    /// Returns this node's table of a shard if reads will probably use it. Only for prefetches.
    #[inline]
    fn probable_table(&self, shard: ShardId) -> Option<&TableReader> {
        let local = self.local.get(usize::from(shard.0))?.as_ref()?;
        (local.lease.until().max(local.reader.replica_lease_end()) > Time(0))
            .then_some(&local.reader)
    }

    /// Reads in this node's memory. Returns `None` unless this node owns the shard.
    #[inline]
    fn read_local(
        &self,
        now: Time,
        shard: ShardId,
        slot: SlotId,
        get: impl FnOnce(&TableReader) -> bool,
    ) -> Option<ReadAnswer> {
        let local = self.local.get(usize::from(shard.0))?.as_ref()?;
        let valid_until = local.lease.until();
        if now >= valid_until {
            return None;
        }
        let found = get(&local.reader);
        // Must follow the read: another shard may have changed the value after the slot moved.
        local.reader.holds(slot).then_some(ReadAnswer::Here {
            found,
            access: Access::Local,
            valid_until,
        })
    }

    /// Reads an entry of a shard that this node does not own: in its replica, or at the owner.
    /// With `seen`, the packet keeps the entry alive.
    #[inline]
    fn read_elsewhere(
        &mut self,
        (now, seen): (Time, Option<Tally>),
        (token, slot): (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let shard = self.shard_of(slot);
        let replica = self.local.get(usize::from(shard.0)).and_then(Option::as_ref);
        let replica = replica.map(|replica| &replica.reader).filter(|_| self.reads_replicas);
        if let Some(replica) = replica {
            if let Some(valid_until) = replica.get_as_follower(now, slot, wanted, seen, into) {
                replica.want_replica_lease();
                self.replica_reads += 1;
                return ReadAnswer::Here { found: true, access: Access::Local, valid_until };
            }
            let valid_until = replica.replica_lease_end();
            if AnyMutant::MissesAnswered.is_present()
                && now < valid_until
                && replica.get(wanted.0).is_none()
            {
                return ReadAnswer::Here { found: false, access: Access::Local, valid_until };
            }
            // Shared memory also answers misses, and no change waits for its readers.
            let since = &mut self.unmapped_since[usize::from(shard.0)];
            if self.remote.mapped(shard).is_some_and(|table| is_current(table, now)) {
                *since = None;
            } else if !self.remote.maps() || now >= since.get_or_insert(now).plus_ms(MAPPING_MS) {
                replica.want_replica_lease();
            }
        }
        let times = (now, now.plus_ms(STORE_PATIENCE_MS));
        let answer = answer_of(self.remote.post(token.0, (shard, slot), wanted, times), into);
        self.note_read(now, shard, token, &answer);
        if let (ReadAnswer::Here { found: true, .. }, Some(tally)) = (answer, seen) {
            self.link.note_seen(shard, wanted.0, (now, tally));
        }
        answer
    }

    /// Measures the delay of a read that is answered later.
    #[inline]
    fn note_read(&mut self, now: Time, shard: ShardId, token: Token, answer: &ReadAnswer) {
        if let (ReadAnswer::Later, Some(choice)) = (answer, &mut self.choice) {
            choice.begin_read(now, shard, token.0);
        }
    }

    /// Does [`StateAccess::look_again`] in the mapped memory of another owner.
    #[inline(never)]
    fn look_again_elsewhere(
        &mut self,
        shard: ShardId,
        now: Time,
        tally: Tally,
        spots: &[Spot],
        alive: u8,
    ) -> Option<(Access, Time)> {
        let table = self.remote.at_hand(shard)?;
        let until = table.check_spots(now, spots)?;
        for (_, spot) in spots.iter().enumerate().filter(|(at, _)| alive >> at & 1 == 1) {
            self.link.note_spot((shard, table.reader()), *spot, (now, tally));
        }
        Some((Access::RemoteShm, until))
    }
}

/// Whether a mapped table is the owner's. It stays mapped after the shard has left this host.
fn is_current(table: &MappedTable, now: Time) -> bool {
    now < table.grant().valid_until().plus_ms(LAPSE_MS)
}

/// Returns the answer to a read at another owner. Copies an entry that was found at once.
fn answer_of(posted: Result<Option<Found>, RemoteFull>, into: &mut Entry) -> ReadAnswer {
    match posted {
        Ok(Some((entry, valid_until))) => {
            let found = entry.map(|entry| *into = entry).is_some();
            ReadAnswer::Here { found, access: Access::RemoteShm, valid_until }
        }
        Ok(None) => ReadAnswer::Later,
        Err(RemoteFull) => ReadAnswer::Unavailable,
    }
}

impl StateAccess for ClusterAccess {
    #[inline]
    fn prefetch(&self, slot: SlotId, key: &Key) -> KeyHash {
        let shard = self.shard_of(slot);
        if let Some(reader) = self.probable_table(shard) {
            let hash = reader.hash(key);
            reader.prefetch_tags(hash);
            return hash;
        }
        self.remote.mapped(shard).map_or(KeyHash::UNKNOWN, |table| table.prefetch(key))
    }

    #[inline]
    fn prefetch_entry(&self, slot: SlotId, hash: KeyHash) -> KeyHash {
        let shard = self.shard_of(slot);
        if let Some(reader) = self.probable_table(shard) {
            return reader.prefetch_cell(hash);
        }
        self.remote.mapped(shard).map_or(hash, |table| table.prefetch_entry(hash))
    }

    #[inline]
    fn read(
        &mut self,
        now: Time,
        (token, slot): (Token, SlotId),
        (key, hash): (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let shard = self.shard_of(slot);
        match self.read_local(now, shard, slot, |reader| reader.get_hashed(key, hash, into)) {
            Some(answer) => answer,
            None => self.read_elsewhere((now, None), (token, slot), (key, hash), into),
        }
    }

    #[inline]
    fn read_seen(
        &mut self,
        (now, tally): (Time, Tally),
        (token, slot): (Token, SlotId),
        (key, hash): (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let shard = self.shard_of(slot);
        match self
            .read_local(now, shard, slot, |reader| reader.get_seen(key, hash, (now, tally), into))
        {
            Some(answer) => answer,
            None => self.read_elsewhere((now, Some(tally)), (token, slot), (key, hash), into),
        }
    }

    #[inline]
    fn probably_lacks(&self, now: Time, slot: SlotId, key: &Key, is_syn: bool) -> bool {
        let shard = self.shard_of(slot);
        let local = self.local.get(usize::from(shard.0)).and_then(Option::as_ref);
        if local.is_some_and(|local| now < local.lease.until())
            || self.remote.mapped(shard).is_some_and(|table| is_current(table, now))
        {
            return false;
        }
        let replica = local.map(|it| &it.reader).filter(|it| now < it.replica_lease_end());
        replica.map_or(is_syn, |replica| replica.lacks_as_follower(key))
    }

    fn spot(&self, key: &Key, stamp: u64) -> Option<Spot> {
        let shard = self.shard_of(Spot { cell: 0, stamp }.slot());
        match self.probable_table(shard) {
            Some(reader) => reader.spot(key, stamp),
            None => self.remote.mapped(shard)?.reader().spot(key, stamp),
        }
    }

    #[inline(always)]
    fn prefetch_spot(&self, spot: Spot) {
        if let Some(table) = self.usual.table() {
            return table.prefetch_spot(spot);
        }
        let shard = self.shard_of(spot.slot());
        match self.probable_table(shard) {
            Some(reader) => reader.prefetch_spot(spot),
            None => {
                self.remote
                    .mapped(shard)
                    .into_iter()
                    .for_each(|table| table.reader().prefetch_spot(spot));
            }
        }
    }

    #[inline(always)]
    fn look_again(
        &mut self,
        (now, tally): (Time, Tally),
        spots: &[Spot],
        alive: u8,
    ) -> Option<(Access, Time)> {
        if let Some(until) = self.usual.look_again((now, tally), spots, alive) {
            return Some((Access::Local, until));
        }
        let slot = spots.first()?.slot();
        let shard = self.shard_of(slot);
        let local = self.local.get(usize::from(shard.0))?.as_ref();
        self.usual.note(now, shard, local);
        // No branch on the role, because packets of several shards come in random order. The stamps
        // keep a follower from changing entries.
        let owns_until = local.map_or(Time(0), |local| local.lease.until());
        let until = |local: &LocalShard| owns_until.max(local.reader.replica_lease_end());
        let Some((local, until)) = local.map(|it| (it, until(it))).filter(|it| now < it.1) else {
            return self.look_again_elsewhere(shard, now, tally, spots, alive);
        };
        let stand = local.reader.look_again(slot, (spots, alive), (now, tally));
        let by_replica = u64::from(stand & (now >= owns_until)).wrapping_mul(spots.len() as u64);
        self.replica_reads = self.replica_reads.wrapping_add(by_replica);
        stand.then_some((Access::Local, until))
    }

    #[inline]
    fn saw(&mut self, seen: (Time, Tally), slot: SlotId, key: &Key) {
        self.link.note_seen(self.shard_of(slot), key, seen);
    }

    fn looks_at_burst(&mut self, now: Time, packets: usize) -> bool {
        self.choice.as_mut().is_none_or(|choice| choice.looks_at_burst(now, packets))
    }

    fn count_arrivals(&mut self, slot: SlotId, packets: u32) {
        self.choice.iter().for_each(|choice| choice.count_many(slot, packets));
    }

    fn reach(&mut self, now: Time, slot: SlotId) -> Reach {
        let shard = self.shard_of(slot);
        let local = self.local.get(usize::from(shard.0)).and_then(Option::as_ref);
        if local.is_some_and(|local| now < local.lease.until()) || self.serves_as_follower(shard) {
            return Reach::Here;
        }
        let reads = self.remote.at_hand(shard).is_some_and(|table| is_current(table, now)) || {
            let has_card = self.remote.has_card(shard);
            match &mut self.choice {
                Some(choice) => choice.choose(now, (shard, slot), has_card) == Way::Read,
                None => has_card,
            }
        };
        if reads { Reach::Mapped(shard) } else { Reach::Far(shard) }
    }

    #[inline]
    fn shard(&self, slot: SlotId) -> (usize, bool) {
        // The list includes the system shard, which has no slots.
        (self.shard_of(slot).0.into(), self.local.len() > 2)
    }

    #[inline]
    fn submit(
        &mut self,
        now: Time,
        token: Token,
        transaction: &Transaction,
    ) -> Result<(), QueueFull> {
        let shard = self.shard_of(transaction.slot);
        self.link
            .submit(token.0, shard, transaction, now.plus_ms(STORE_PATIENCE_MS))
            .map_err(|_| QueueFull)
    }

    fn submit_large(
        &mut self,
        now: Time,
        token: Token,
        transaction: &Transaction,
        edit: &LargeEdit,
    ) -> Result<(), QueueFull> {
        let shard = self.shard_of(transaction.slot);
        let deadline = now.plus_ms(STORE_PATIENCE_MS);
        self.link.submit_large(token.0, shard, transaction, edit, deadline).map_err(|_| QueueFull)
    }

    fn load_large(
        &mut self,
        now: Time,
        token: Token,
        request: &LargeRequest,
    ) -> Result<(), QueueFull> {
        let shard = self.shard_of(request.slot());
        let deadline = now.plus_ms(STORE_PATIENCE_MS);
        self.link.load_large(token.0, shard, request, deadline).map_err(|_| QueueFull)
    }

    #[inline]
    fn poll_large(&mut self, _: Time) -> Option<(Token, Option<LargeAnswer>)> {
        self.link.poll_large().map(|(token, answer)| (Token(token), answer))
    }

    fn recycle_large(&mut self, answer: LargeAnswer) {
        self.link.recycle_large(answer);
    }

    fn poll(&mut self, now: Time) -> Option<Completion> {
        self.remote.flush(now);
        if let Some((RemoteAnswer { token, found }, by)) = self.remote.poll_answer() {
            if let Some(choice) = &mut self.choice {
                choice.end_read(now, token, found.is_err());
            }
            let access = match by {
                AnsweredBy::Owner => Access::RemoteTcp,
                AnsweredBy::Card => Access::RemoteRdma,
            };
            let answer = found.ok().map(|(entry, until)| (entry, access, until));
            return Some(Completion::Read { token: Token(token), answer });
        }
        let (token, outcome) = self.link.poll_transaction()?;
        Some(Completion::Transaction { token: Token(token), outcome })
    }

    fn report_old_counts(&mut self, now: Time) {
        self.link.report_old_counts(now);
    }

    fn take_replica_reads(&mut self) -> u64 {
        core::mem::take(&mut self.replica_reads)
    }

    #[inline]
    fn must_poll(&self) -> bool {
        self.remote.must_poll() || self.link.must_poll()
    }
}
