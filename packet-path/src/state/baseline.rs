//! Flow state in a local table, without a store, as in a traditional appliance.
//!
//! The table, the pools and the transaction rules are the store's own ([`FlowMachine`]), but there
//! is no log, no lease and no other node. The baseline decides the transactions of a burst when the
//! pipe polls for completions. The cost of the store is the difference between a pipe with a
//! baseline and a pipe with a cluster.
//!
//! Entries expire and ports rest as in the store. The pipe's own thread does this upkeep in small
//! steps. All state is lost when the process ends.

use crate::functions::entry_rules::FunctionRules;
use crate::state_access::{Access, Completion, QueueFull, ReadAnswer, StateAccess, Token};
use nearstate_store::flow::upkeep::{Upkeep, UpkeepClock};
use nearstate_store::flow::{FlowMachine, FlowMachineConfig};
use nearstate_store::large::{LargeAnswer, LargeEdit, LargeRequest};
use nearstate_store::slot_set::SlotSet;
use nearstate_store::table::lifetimes::MARK_NS;
use nearstate_store::transaction::Batch;
use nearstate_store::{
    Entry, Key, KeyHash, LogIndex, Machine, Outcome, PoolSpec, Region, RegionError, RegionIdentity,
    ShardId, SlotId, Spot, Table, TableError, TableReader, Tally, Term, Time, Transaction,
    TransactionId, encode_batch,
};
use std::collections::VecDeque;
use std::sync::Arc;
use thiserror::Error;

/// Most upkeep steps in one call.
const UPKEEP_PIECES: u32 = 4;
/// Most answers to loads that wait for a poll.
const LOADS_MAX: usize = 256;
/// Client number of expiries. Pipes have other numbers.
const EXPIRY_CLIENT: u64 = u64::MAX;
const IDENTITY: RegionIdentity = RegionIdentity { cluster: 0, shard: ShardId(1) };

/// Why a baseline could not be created.
#[derive(Debug, Error)]
pub enum BaselineError {
    /// There is no memory for the table.
    #[error("cannot allocate the baseline's table: {0}")]
    Region(#[from] RegionError),
    /// The table could not be created in the memory.
    #[error("cannot create the baseline's table: {0}")]
    Table(#[from] TableError),
}

/// Settings of a baseline.
#[derive(Clone, Debug)]
pub struct BaselineConfig {
    /// Capacity of the table in entries.
    pub capacity: u32,
    /// Number of slots. The pools are divided among them, as in a cluster.
    pub slots: u32,
    /// The chain's pools.
    pub pools: Vec<PoolSpec>,
    /// Key of the table's hash. Choose it at random.
    pub hash_key: u64,
    /// Most transactions that wait for a poll: the pipe's parking capacity.
    pub pending_max: usize,
}

/// State access for one pipe, with its own table.
#[derive(Debug)]
pub struct Baseline {
    machine: FlowMachine,
    reader: TableReader,
    /// Transactions to decide. Only the first `tokens.len()` are in use; the rest are buffers.
    waiting: Vec<Transaction>,
    tokens: Vec<Token>,
    outcomes: VecDeque<(Token, Outcome)>,
    loaded: VecDeque<(Token, Option<LargeAnswer>)>,
    /// Used answers, as buffers for the next ones.
    used: Vec<LargeAnswer>,
    transactions: u64,
    upkeep: Upkeep,
    next_upkeep: Time,
    expiries: u64,
}

impl Baseline {
    /// Creates a baseline with an empty table.
    ///
    /// # Errors
    /// If there is not enough memory.
    pub fn new(config: BaselineConfig) -> Result<Self, BaselineError> {
        let region = Arc::new(Region::anonymous(Table::bytes_for(config.capacity)?)?);
        Self::in_region(region, config)
    }

    /// Creates a baseline with its table in a new region.
    ///
    /// # Errors
    /// If the region is too small.
    pub fn in_region(region: Arc<Region>, config: BaselineConfig) -> Result<Self, BaselineError> {
        let table = Table::format(region, IDENTITY, config.capacity, config.hash_key)?;
        Ok(Self::on_table(table, config))
    }

    /// Creates a baseline with a table that the kernel path can read.
    #[cfg(test)]
    pub(crate) fn exported(
        config: BaselineConfig,
        export: Option<nearstate_store::TableExport>,
    ) -> Self {
        let BaselineConfig { capacity, hash_key, .. } = config;
        let region = Arc::new(Region::anonymous(Table::bytes_for(capacity).unwrap()).unwrap());
        let table = Table::format_exported(region, IDENTITY, capacity, hash_key, export);
        Self::on_table(table.unwrap(), config)
    }

    fn on_table(table: Table, config: BaselineConfig) -> Self {
        let slots = SlotSet::all(config.slots);
        let machine = FlowMachine::new(FlowMachineConfig { table, slots, pools: config.pools })
            .with_rules(Arc::new(FunctionRules::default()));
        Self {
            reader: machine.reader(),
            machine,
            waiting: vec![Transaction::default(); config.pending_max],
            tokens: Vec::with_capacity(config.pending_max),
            outcomes: VecDeque::with_capacity(config.pending_max),
            loaded: VecDeque::with_capacity(LOADS_MAX),
            used: Vec::with_capacity(LOADS_MAX),
            transactions: 0,
            upkeep: Upkeep::new(),
            next_upkeep: Time(0),
            expiries: 0,
        }
    }

    /// Returns the state machine, with its table and pools.
    #[must_use]
    pub const fn machine(&self) -> &FlowMachine {
        &self.machine
    }

    /// Adds the counted packets to the values of their entries, as the reports of an owner do.
    pub(crate) fn store_tallies(&mut self, now: Time) {
        let clock = UpkeepClock { time_ms: now.as_ms(), now, term: Term(1) };
        let mut work = Upkeep { tells_all_from: Some(0), is_more: true, ..Upkeep::default() };
        while core::mem::take(&mut work.is_more) {
            self.machine.upkeep(&clock, &mut work);
            let seen = core::mem::take(&mut work.seen);
            let batch = Batch { time_ms: clock.time_ms, transactions: Vec::new(), seen };
            self.transactions += 1;
            self.machine.apply(LogIndex(self.transactions), &encode_batch(&batch));
        }
    }

    /// Decides the waiting transactions in order.
    fn decide(&mut self, now: Time) {
        let Self { machine, waiting, tokens, outcomes, transactions, .. } = self;
        let waiting = &waiting[..tokens.len()];
        let mut tokens = tokens.drain(..);
        machine.apply_each(LogIndex(*transactions + 1), now.as_ms(), waiting, |outcome| {
            if let Some(token) = tokens.next() {
                outcomes.push_back((token, outcome));
            }
        });
        *transactions += waiting.len() as u64;
    }

    /// Expires old entries, up to a limit. The next call continues.
    #[cold]
    fn expire_entries(&mut self, now: Time) {
        let clock = UpkeepClock { time_ms: now.as_ms(), now, term: Term(1) };
        self.next_upkeep = now.plus_ns(MARK_NS);
        for _ in 0..UPKEEP_PIECES {
            self.upkeep.clear();
            self.machine.upkeep(&clock, &mut self.upkeep);
            for expiry in self.upkeep.expiries.drain(..) {
                self.transactions += 1;
                self.expiries += 1;
                let id = TransactionId { client: EXPIRY_CLIENT, serial: self.expiries };
                let transaction = expiry.into_transaction(id);
                let index = LogIndex(self.transactions);
                let _ = self.machine.apply_one(index, now.as_ms(), &transaction);
            }
            if !self.upkeep.is_more {
                return;
            }
        }
        self.next_upkeep = now;
    }
}

impl StateAccess for Baseline {
    #[inline]
    fn prefetch(&self, _: SlotId, key: &Key) -> KeyHash {
        let hash = self.reader.hash(key);
        self.reader.prefetch_tags(hash);
        hash
    }

    #[inline(always)]
    fn prefetch_entry(&self, _: SlotId, hash: KeyHash) -> KeyHash {
        self.reader.prefetch_cell(hash)
    }

    #[inline]
    fn read(
        &mut self,
        _: Time,
        _: (Token, SlotId),
        (key, hash): (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        ReadAnswer::Here {
            found: self.reader.get_hashed(key, hash, into),
            access: Access::Local,
            valid_until: Time(u64::MAX),
        }
    }

    #[inline(always)]
    fn read_seen(
        &mut self,
        seen: (Time, Tally),
        _: (Token, SlotId),
        (key, hash): (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        ReadAnswer::Here {
            found: self.reader.get_seen(key, hash, seen, into),
            access: Access::Local,
            valid_until: Time(u64::MAX),
        }
    }

    fn saw(&mut self, seen: (Time, Tally), _: SlotId, key: &Key) {
        let mut entry = Entry::BLANK;
        self.reader.get_seen(key, KeyHash::UNKNOWN, seen, &mut entry);
    }

    fn spot(&self, key: &Key, stamp: u64) -> Option<Spot> {
        self.reader.spot(key, stamp)
    }

    #[inline]
    fn prefetch_spot(&self, spot: Spot) {
        self.reader.prefetch_spot(spot);
    }

    #[inline(always)]
    fn look_again(
        &mut self,
        seen: (Time, Tally),
        spots: &[Spot],
        alive: u8,
    ) -> Option<(Access, Time)> {
        let slot = spots.first()?.slot();
        let stand = self.reader.look_again(slot, (spots, alive), seen);
        stand.then_some((Access::Local, Time(u64::MAX)))
    }

    #[inline]
    fn submit(
        &mut self,
        _: Time,
        token: Token,
        transaction: &Transaction,
    ) -> Result<(), QueueFull> {
        let at = self.tokens.len();
        if at + self.outcomes.len() >= self.waiting.len() {
            return Err(QueueFull);
        }
        self.waiting[at].copy_from(transaction);
        self.tokens.push(token);
        Ok(())
    }

    fn submit_large(
        &mut self,
        now: Time,
        token: Token,
        transaction: &Transaction,
        edit: &LargeEdit,
    ) -> Result<(), QueueFull> {
        if self.tokens.len() + self.outcomes.len() >= self.waiting.len() {
            return Err(QueueFull);
        }
        // Deciding at once saves a copy of the edit. Earlier transactions come first.
        self.decide(now);
        self.transactions += 1;
        let index = LogIndex(self.transactions);
        let outcome = self.machine.apply_large(index, now.as_ms(), transaction, edit);
        self.outcomes.push_back((token, outcome));
        Ok(())
    }

    fn load_large(
        &mut self,
        _: Time,
        token: Token,
        request: &LargeRequest,
    ) -> Result<(), QueueFull> {
        if self.loaded.len() >= LOADS_MAX {
            return Err(QueueFull);
        }
        let mut answer = self.used.pop().unwrap_or_default();
        let is_loaded = self.machine.load_large(request, &mut answer);
        self.loaded.push_back((token, is_loaded.then_some(answer)));
        Ok(())
    }

    #[inline]
    fn poll_large(&mut self, _: Time) -> Option<(Token, Option<LargeAnswer>)> {
        self.loaded.pop_front()
    }

    fn recycle_large(&mut self, answer: LargeAnswer) {
        if self.used.len() < LOADS_MAX {
            self.used.push(answer);
        }
    }

    #[inline]
    fn poll(&mut self, now: Time) -> Option<Completion> {
        if now >= self.next_upkeep {
            self.expire_entries(now);
        }
        if !self.tokens.is_empty() {
            self.decide(now);
        }
        let (token, outcome) = self.outcomes.pop_front()?;
        Some(Completion::Transaction { token, outcome: Ok(outcome) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::Chain;
    use crate::config::chain::ChainConfig;
    use crate::counters::Event;
    use crate::frame::{Burst, Frame};
    use crate::packet::{self, PacketBuilder};
    use crate::pipe::{Output, Pipe, PipeSettings, SteeredChain};
    use crate::verdict::DropReason;
    use nearstate_placement::{FlowTuple, Side};
    use nearstate_store::Endpoint;

    #[derive(Default)]
    struct Ends {
        left: Vec<(Side, FlowTuple)>,
        dropped: Vec<DropReason>,
    }

    impl Output for Ends {
        fn clock(&mut self) -> Time {
            Time::from_ms(1000)
        }

        fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
            self.left.push((frame.side, packet::parse(frame.as_slice()).unwrap().tuple));
            Ok(())
        }

        fn dropped(&mut self, _: Frame, reason: DropReason) {
            self.dropped.push(reason);
        }
    }

    fn pipe(functions: &[&str]) -> Pipe<Baseline> {
        let chain = Chain::new(&ChainConfig::named(functions).unwrap(), 64).unwrap();
        let baseline = Baseline::new(BaselineConfig {
            capacity: 1000,
            slots: 64,
            pools: chain.pools().to_vec(),
            hash_key: 5,
            pending_max: 16,
        });
        let settings = PipeSettings { client: 1, parked_max: 16, seed: 1, shortcuts: 64 };
        Pipe::new(SteeredChain::new(Arc::new(chain), 9), baseline.unwrap(), settings)
    }

    fn send(pipe: &mut Pipe<Baseline>, side: Side, tuple: &FlowTuple, count: usize) -> Ends {
        send_at(pipe, Time::from_ms(1000), side, tuple, count)
    }

    fn send_at(
        pipe: &mut Pipe<Baseline>,
        now: Time,
        side: Side,
        tuple: &FlowTuple,
        count: usize,
    ) -> Ends {
        let bytes = PacketBuilder::udp(tuple.source, tuple.destination).build();
        let mut burst = Burst::new();
        for _ in 0..count {
            let mut frame = Frame::new();
            frame.side = side;
            frame.copy_from(&bytes).unwrap();
            burst.push(frame);
        }
        let mut ends = Ends::default();
        pipe.on_burst(now, &mut burst, &mut ends);
        while pipe.on_completions(now, &mut ends) > 0 {}
        assert_eq!(pipe.parked(), 0);
        ends
    }

    #[test]
    fn a_flow_passes_firewall_and_nat_in_both_directions() {
        let mut pipe = pipe(&["firewall", "nat"]);
        let inside = Endpoint::v4([10, 0, 0, 7], 4000);
        let outside = Endpoint::v4([192, 0, 2, 1], 53);
        let there = FlowTuple { protocol: 17, source: inside, destination: outside };
        let ends = send(&mut pipe, Side::Inside, &there, 3);
        assert_eq!(ends.left.len(), 3, "{:?}", ends.dropped);
        let (side, translated) = ends.left[0];
        assert_eq!(side, Side::Outside);
        assert_eq!(translated.destination, outside);
        assert_ne!(translated.source, inside);
        assert!(ends.left.iter().all(|left| *left == (side, translated)));
        let ends = send(&mut pipe, Side::Outside, &translated.reversed(), 2);
        assert_eq!(ends.left, vec![(Side::Inside, there.reversed()); 2], "{:?}", ends.dropped);
        let stranger = FlowTuple { source: Endpoint::v4([192, 0, 2, 9], 53), ..translated };
        let stranger = FlowTuple { destination: translated.source, ..stranger };
        let ends = send(&mut pipe, Side::Outside, &stranger, 1);
        assert_eq!(ends.left.len(), 0, "the firewall has no such flow");
        assert_eq!(ends.dropped.len(), 1);
        let counts = pipe.counters().snapshot();
        assert_eq!(counts.event(Event::PacketsIn), 6);
        assert_eq!(counts.event(Event::PacketsOut), 5);
        assert_eq!(counts.accesses(Access::RemoteShm), 0);
    }

    /// N9, N5: outbound packets keep a mapping alive; packets of both directions keep a flow
    /// alive. When both have expired, the port rests.
    #[test]
    fn unused_entries_expire_and_their_port_becomes_free() {
        let mut pipe = pipe(&["firewall", "nat"]);
        let inside = Endpoint::v4([10, 0, 0, 7], 4000);
        let outside = Endpoint::v4([192, 0, 2, 1], 5000);
        let there = FlowTuple { protocol: 17, source: inside, destination: outside };
        let at = |s: u64| Time::from_ms(1000 * s);
        // Returns the numbers of entries, ports in use and resting ports.
        let held = |pipe: &mut Pipe<Baseline>| {
            let machine = pipe.access_mut().machine();
            let report = machine.pool_check().unwrap();
            (machine.reader().entries(), report.live, report.resting)
        };
        let pass = |pipe: &mut Pipe<Baseline>, s| {
            assert_eq!(pipe.on_completions(at(s), &mut Ends::default()), 0);
            held(pipe)
        };
        let (_, translated) = send_at(&mut pipe, at(1), Side::Inside, &there, 1).left[0];
        send_at(&mut pipe, at(201), Side::Inside, &there, 1);
        assert_eq!(pass(&mut pipe, 500), (3, 1, 0), "last packet 299 s ago");
        let answer = translated.reversed();
        let ends = send_at(&mut pipe, at(500), Side::Outside, &answer, 1);
        assert_eq!(ends.left.len(), 1);
        assert_eq!(
            pass(&mut pipe, 503),
            (1, 0, 1),
            "an answer keeps the flow alive, not the mapping"
        );
        assert_eq!(pass(&mut pipe, 799), (1, 0, 1));
        assert_eq!(pass(&mut pipe, 802), (0, 0, 0), "the flow has ended, and the port has rested");
        let expired = pipe.access_mut().machine().stats().expired;
        assert_eq!(expired, 2, "each entry once");
    }

    #[test]
    fn a_full_table_is_a_counted_drop() {
        let mut pipe = pipe(&["firewall"]);
        let mut forwarded = 0;
        for host in 0..1100u32 {
            let [_, _, high, low] = host.to_be_bytes();
            let source = Endpoint::v4([10, 1, high, low], 4000);
            let destination = Endpoint::v4([192, 0, 2, 1], 53);
            let tuple = FlowTuple { protocol: 17, source, destination };
            let ends = send(&mut pipe, Side::Inside, &tuple, 1);
            assert!(ends.dropped.is_empty() || ends.dropped == [DropReason::TableFull]);
            forwarded += ends.left.len();
        }
        assert_eq!(forwarded, 1000, "the capacity of the table");
        assert_eq!(pipe.counters().snapshot().drops(DropReason::TableFull), 100);
    }
}
