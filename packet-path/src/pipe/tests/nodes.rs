//! Several nodes with one store. Each node has a pipe, and its reads and transactions are answered
//! at once or later. A node can fail and lose its parked packets.

use super::dice::Dice;
use crate::chain::Chain;
use crate::counters::CounterSnapshot;
use crate::frame::Mark;
use crate::frame::{Burst, Frame};
use crate::pipe::cached_flow::CacheTag;
use crate::pipe::tenants::Tenancy as _;
use crate::pipe::{Output, Pipe, PipeSettings, SteeredChain};
use crate::state::baseline::{Baseline, BaselineConfig};
use crate::state_access::{Access, Completion, QueueFull, ReadAnswer, StateAccess, Token};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::TenantId;
use nearstate_store::{Entry, Key, KeyHash, SlotId, Spot, Tally, Time, Transaction};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

pub(super) const SLOTS: u32 = 64;

/// The store of all nodes.
struct Store {
    baseline: Baseline,
    dice: Dice,
    /// Percentage of requests that are answered later.
    late_percent: u64,
    /// Whether the pipes can keep flows in their caches.
    is_cached: bool,
    now: Time,
}

enum Asked {
    Read(Token, SlotId, Key),
    Transaction(Token, Box<Transaction>),
    Answered(Completion),
}

/// The store from the view of one node.
struct Reach {
    store: Rc<RefCell<Store>>,
    asked: VecDeque<Asked>,
    /// Number of answers that the node may still get. `None` without a limit.
    answers_left: Option<usize>,
}

impl StateAccess for Reach {
    fn read(
        &mut self,
        now: Time,
        (token, slot): (Token, SlotId),
        (key, _): (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let mut store = self.store.borrow_mut();
        let late = store.late_percent;
        if store.dice.roll(100) < late {
            self.asked.push_back(Asked::Read(token, slot, *key));
            return ReadAnswer::Later;
        }
        store.baseline.read(now, (token, slot), (key, KeyHash::UNKNOWN), into)
    }

    fn spot(&self, key: &Key, stamp: u64) -> Option<Spot> {
        let store = self.store.borrow();
        store.baseline.spot(key, stamp).filter(|_| store.is_cached)
    }

    fn look_again(
        &mut self,
        seen: (Time, Tally),
        spots: &[Spot],
        alive: u8,
    ) -> Option<(Access, Time)> {
        self.store.borrow_mut().baseline.look_again(seen, spots, alive)
    }

    fn submit(
        &mut self,
        now: Time,
        token: Token,
        transaction: &Transaction,
    ) -> Result<(), QueueFull> {
        let mut store = self.store.borrow_mut();
        let late = store.late_percent;
        if store.dice.roll(100) < late {
            let asked = Asked::Transaction(token, Box::new(transaction.clone()));
            self.asked.push_back(asked);
            return Ok(());
        }
        store.baseline.submit(now, token, transaction)?;
        let decided = store.baseline.poll(now).expect("the baseline decides at once");
        self.asked.push_back(Asked::Answered(decided));
        Ok(())
    }

    fn poll(&mut self, now: Time) -> Option<Completion> {
        if let Some(left) = self.answers_left.as_mut().filter(|_| !self.asked.is_empty()) {
            *left = left.checked_sub(1)?;
        }
        let mut store = self.store.borrow_mut();
        let Some(asked) = self.asked.pop_front() else {
            assert!(store.baseline.poll(now).is_none(), "polling only expires entries");
            return None;
        };
        Some(match asked {
            Asked::Answered(decided) => decided,
            Asked::Read(token, slot, key) => {
                let mut entry = Entry::BLANK;
                let wanted = (&key, KeyHash::UNKNOWN);
                let read = store.baseline.read(now, (token, slot), wanted, &mut entry);
                let ReadAnswer::Here { found, valid_until, .. } = read else {
                    panic!("the baseline answers at once");
                };
                let entry = found.then_some(entry);
                Completion::Read { token, answer: Some((entry, Access::RemoteTcp, valid_until)) }
            }
            Asked::Transaction(token, transaction) => {
                store
                    .baseline
                    .submit(now, token, &transaction)
                    .expect("no other transaction is pending");
                store.baseline.poll(now).expect("the baseline decides at once")
            }
        })
    }
}

/// Results of packets, by tag.
#[derive(Default)]
pub(super) struct Ends {
    pub(super) left: BTreeMap<u64, (Side, Vec<u8>)>,
    pub(super) dropped: BTreeMap<u64, DropReason>,
    /// The tags of packets in the order in which they left.
    pub(super) order: Vec<u64>,
    /// Time of the wall clocks.
    pub(super) wall_s: u64,
    now: Time,
}

impl Ends {
    fn is_new(&self, tag: u64) -> bool {
        !self.left.contains_key(&tag) && !self.dropped.contains_key(&tag)
    }
}

impl Output for Ends {
    fn clock(&mut self) -> Time {
        self.now
    }

    fn wall_s(&mut self) -> u64 {
        self.wall_s
    }

    fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
        assert!(self.is_new(frame.tag), "a packet ends once");
        self.order.push(frame.tag);
        self.left.insert(frame.tag, (frame.side, frame.as_slice().to_vec()));
        Ok(())
    }

    fn dropped(&mut self, frame: Frame, reason: DropReason) {
        assert!(self.is_new(frame.tag), "a packet ends once");
        self.dropped.insert(frame.tag, reason);
    }
}

/// The nodes. See the module documentation.
pub(super) struct Nodes {
    store: Rc<RefCell<Store>>,
    chain: Arc<Chain>,
    pipes: Vec<Pipe<Reach>>,
    started: u64,
    parked_max: usize,
    pub(super) ends: Ends,
    sent: BTreeMap<u64, (usize, Side, Vec<u8>)>,
    /// The tenant of the next packets, and the last tag of any tenant.
    pub(super) tenant: u16,
    last_tag: u16,
}

impl Nodes {
    pub(super) fn new(count: usize, chain: &str, late_percent: u64, parked_max: usize) -> Self {
        Self::on_table(20_000, count, chain, late_percent, parked_max)
    }

    /// Returns one node with a table of this capacity.
    pub(super) fn with_capacity(chain: &str, capacity: u32) -> Self {
        Self::on_table(capacity, 1, chain, 50, 64)
    }

    fn on_table(
        capacity: u32,
        count: usize,
        chain: &str,
        late_percent: u64,
        parked_max: usize,
    ) -> Self {
        let chain = Arc::new(Chain::new(&toml::from_str(chain).unwrap(), SLOTS).unwrap());
        let baseline = Baseline::new(BaselineConfig {
            capacity,
            slots: SLOTS,
            pools: chain.pools().to_vec(),
            hash_key: 5,
            pending_max: 1,
        });
        let now = Time(1_000_000_000);
        let store = Store {
            baseline: baseline.unwrap(),
            dice: Dice::new(1),
            late_percent,
            is_cached: false,
            now,
        };
        let mut nodes = Self {
            store: Rc::new(RefCell::new(store)),
            chain,
            pipes: vec![],
            started: 0,
            parked_max,
            ends: Ends { now, ..Ends::default() },
            sent: BTreeMap::new(),
            tenant: 0,
            last_tag: 0,
        };
        for _ in 0..count {
            let pipe = nodes.start();
            nodes.pipes.push(pipe);
        }
        nodes
    }

    fn start(&mut self) -> Pipe<Reach> {
        self.started += 1;
        let reach = Reach { store: self.store.clone(), asked: VecDeque::new(), answers_left: None };
        let settings = PipeSettings {
            client: self.started,
            parked_max: self.parked_max,
            seed: self.started,
            shortcuts: 1000,
        };
        Pipe::new(SteeredChain::new(self.chain.clone(), 9), reach, settings)
    }

    /// Passes a packet to a node, without time for answers.
    pub(super) fn push(&mut self, node: usize, tag: u64, side: Side, bytes: &[u8]) {
        self.push_burst(node, &[(tag, side, bytes)]);
    }

    /// Passes several packets to a node as one burst.
    pub(super) fn push_burst(&mut self, node: usize, packets: &[(u64, Side, &[u8])]) {
        let mut burst = Burst::new();
        for (tag, side, bytes) in packets {
            self.sent.insert(*tag, (node, *side, bytes.to_vec()));
            let mut frame = Frame::new();
            (frame.side, frame.tag) = (*side, *tag);
            frame.copy_from(bytes).unwrap();
            if self.last_tag > 0 {
                frame.set_mark(Mark::of(TenantId(self.tenant)));
            }
            burst.push(frame);
        }
        let now = self.now();
        self.pipes[node].on_burst(now, &mut burst, &mut self.ends);
    }

    /// Passes a host's port mapping request to a node, without time for answers.
    pub(super) fn ask(&mut self, node: usize, tag: u64, bytes: &[u8]) {
        let mut frame = Frame { tag, ..Frame::new() };
        frame.copy_from(bytes).unwrap();
        let now = self.now();
        self.pipes[node].on_pcp_request(now, frame, &mut self.ends);
    }

    /// Gives a node the chain of a version of the settings.
    pub(super) fn load(&mut self, node: usize, version: u64, chain: &str) {
        let chain = Arc::new(Chain::new(&toml::from_str(chain).unwrap(), SLOTS).unwrap());
        let pipe = &mut self.pipes[node];
        pipe.updates().put(SteeredChain::new(chain, 9).with_version(version), false);
        assert!(pipe.take_update() && !pipe.take_update());
    }

    /// Lets the pipes use their flow caches, which read at once.
    pub(super) fn with_caches(self) -> Self {
        self.store.borrow_mut().is_cached = true;
        self
    }

    /// Gives all nodes a tenant, or another chain for it.
    pub(super) fn put_tenant(&mut self, tenant: u16, chain: &str) {
        let config = toml::from_str(&format!("tenant = {tenant}\n{chain}")).unwrap();
        let chain = SteeredChain::new(Arc::new(Chain::new(&config, SLOTS).unwrap()), 9);
        self.last_tag += 1;
        for pipe in &mut self.pipes {
            let maker = pipe.tenant_chain_maker();
            pipe.serve_tenants(&Arc::default());
            pipe.offer_pass_buffers(&mut maker.buffers());
            pipe.put_tenant(maker.make(&chain, Arc::default()), CacheTag(self.last_tag));
        }
    }

    /// Returns the new flows in the usage of a tenant.
    pub(super) fn flows_of(&self, tenant: u16) -> u64 {
        let chains = self.pipes.iter().filter_map(|pipe| pipe.tenants.get(TenantId(tenant)));
        chains.map(|chain| chain.counts.usage().flows).sum()
    }

    pub(super) fn remove_tenant(&mut self, tenant: u16) {
        self.pipes.iter_mut().for_each(|pipe| pipe.remove_tenant(TenantId(tenant)));
        self.pipes.iter_mut().for_each(Pipe::sweep_tenants);
    }

    /// Sets the percentage of requests that are answered later.
    pub(super) fn set_late(&self, percent: u64) {
        self.store.borrow_mut().late_percent = percent;
    }

    /// Discards all pending requests of a node except the first `count`.
    pub(super) fn answer_only(&mut self, node: usize, count: usize) {
        self.pipes[node].access_mut().asked.truncate(count);
    }

    pub(super) fn now(&self) -> Time {
        self.store.borrow().now
    }

    /// Delivers all answers, one by one and to each node in turn.
    pub(super) fn settle(&mut self) {
        let now = self.now();
        while self.pipes.iter_mut().any(|pipe| pipe.on_completions(now, &mut self.ends) > 0) {}
    }

    /// Delivers the next `count` answers of one node.
    pub(super) fn answer_next(&mut self, node: usize, count: usize) {
        let now = self.now();
        let pipe = &mut self.pipes[node];
        pipe.access_mut().answers_left = Some(count);
        assert_eq!(pipe.on_completions(now, &mut self.ends), count);
        pipe.access_mut().answers_left = None;
    }

    /// Advances the time of all nodes.
    pub(super) fn wait_ns(&mut self, ns: u64) {
        let now = self.now().plus_ns(ns);
        self.store.borrow_mut().now = now;
        self.ends.now = now;
        for pipe in &mut self.pipes {
            pipe.on_deadline(now, &mut self.ends);
        }
        self.settle();
    }

    /// Passes a packet to a node and delivers all answers, without advancing the time.
    pub(super) fn send(&mut self, node: usize, tag: u64, side: Side, bytes: &[u8]) {
        self.push(node, tag, side, bytes);
        self.settle();
    }

    /// Advances the time until no packet is parked.
    pub(super) fn run_dry(&mut self) {
        self.settle();
        for _ in 0..10_000 {
            if self.parked() == 0 {
                return;
            }
            let next = self.pipes.iter().filter_map(Pipe::next_deadline).min();
            let next = next.expect("a parked packet has a deadline");
            self.wait_ns(next.since_ns(self.now()));
        }
        panic!("packets stay parked forever");
    }

    /// Replaces a node. The packets that were parked there are sent again to the new one.
    pub(super) fn kill(&mut self, node: usize) {
        self.pipes[node] = self.start();
        let lost: Vec<u64> = self
            .sent
            .iter()
            .filter(|(tag, (at, ..))| *at == node && self.ends.is_new(**tag))
            .map(|(tag, _)| *tag)
            .collect();
        for tag in lost {
            let (_, side, bytes) = self.sent[&tag].clone();
            self.push(node, tag, side, &bytes);
        }
    }

    pub(super) fn parked(&self) -> usize {
        self.pipes.iter().map(Pipe::parked).sum()
    }

    /// Returns the store's entry for a key.
    pub(super) fn entry(&self, key: &Key) -> Option<Entry> {
        self.store.borrow().baseline.machine().reader().get(key)
    }

    /// Returns the number of entries in the store.
    pub(super) fn entries(&self) -> u64 {
        let store = self.store.borrow();
        store.baseline.machine().reader().entries()
    }

    pub(super) fn counters(&self) -> CounterSnapshot {
        let mut sum = CounterSnapshot::default();
        self.pipes.iter().for_each(|pipe| sum.merge(&pipe.counters().snapshot()));
        sum
    }
}
