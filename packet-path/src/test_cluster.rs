//! Real pipes on one state machine, for unit tests of functions. It has no threads and no clock.

use crate::chain::Chain;
use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use crate::config::settings_change::{keeps_decisions, number_parts};
use crate::counters::CounterSnapshot;
use crate::extension::Refused;
use crate::frame::{BURST_MAX, Burst, Frame};
use crate::packet::reset;
use crate::pipe::{Output, Pipe, PipeSettings, SteeredChain};
use crate::state::baseline::{Baseline, BaselineConfig};
use crate::state_access::{Access, Completion, QueueFull, ReadAnswer, StateAccess, Token};
use crate::tail::TailSize;
use crate::verdict::DropReason;
use core::cell::RefCell;
use nearstate_placement::Side;
use nearstate_store::large::{LargeAnswer, LargeEdit, LargeRequest};
use nearstate_store::{Entry, Key, KeyHash, SlotId, Spot, TableScan, Tally, Time, Transaction};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

const SLOTS: u32 = 16;
const SEED: u32 = 7;
const ENTRIES_MAX: u32 = 1 << 14;
const PARKED_MAX: usize = 256;
/// The node that reads by messages, as one without access to the owner's memory does.
const FAR_NODE: usize = 2;

/// What has become of a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fate {
    /// This frame has left to this side.
    Left(Side, Vec<u8>),
    /// The packet was dropped silently, for the reason with this name.
    Dropped(&'static str),
    /// The packet was rejected for this reason. A TCP segment got this reset.
    Rejected(&'static str, Option<Vec<u8>>),
}

/// Three nodes with one chain. Nodes 0 and 1 read in place, and node 2 waits for each read.
#[derive(Debug)]
pub struct TestCluster {
    chain: SteeredChain,
    store: Rc<RefCell<Baseline>>,
    pipes: Vec<Pipe<Link>>,
    starts: u64,
    config: ChainConfig,
    tail: TailSize,
    tail_payload: Vec<u8>,
    now: Time,
}

impl TestCluster {
    /// The number of nodes.
    pub const NODES: usize = 3;

    /// Starts nodes with a document of settings, which begins with `[chain]`.
    ///
    /// # Errors
    /// Returns the message for invalid settings.
    #[inline]
    pub fn new(settings: &str) -> Result<Self, String> {
        let (config, chain) = chain_of(settings, 1)?;
        let store = Baseline::new(BaselineConfig {
            capacity: ENTRIES_MAX,
            slots: SLOTS,
            pools: chain.chain().pools().to_vec(),
            hash_key: SEED.into(),
            pending_max: 1,
        });
        let store = Rc::new(RefCell::new(store.map_err(|error| error.to_string())?));
        let now = Time(0).plus_ms(1_000);
        let mut cluster = Self {
            chain,
            store,
            pipes: Vec::new(),
            starts: 0,
            config,
            tail: TailSize::NONE,
            tail_payload: Vec::new(),
            now,
        };
        cluster.pipes = (0..Self::NODES).map(|node| cluster.start(node)).collect();
        Ok(cluster)
    }

    #[inline]
    fn start(&mut self, node: usize) -> Pipe<Link> {
        self.starts += 1;
        let client = self.starts;
        let settings =
            PipeSettings { client, parked_max: PARKED_MAX, seed: client, shortcuts: 1024 };
        let (answers, waiting, loads, has_current_replica) = Default::default();
        let link = Link {
            store: self.store.clone(),
            is_far: node == FAR_NODE,
            answers_left: usize::MAX,
            has_current_replica,
            answers,
            waiting,
            loads,
        };
        Pipe::new(self.chain.clone(), link, settings)
    }

    /// Gives all nodes new settings.
    ///
    /// # Errors
    /// Returns the message for invalid settings.
    #[inline]
    pub fn apply(&mut self, settings: &str) -> Result<(), String> {
        self.apply_as(settings, self.chain.version() + 1)
    }

    /// Does the same with a chosen version. That of a feed's chain stays.
    #[inline]
    pub(crate) fn apply_as(&mut self, settings: &str, version: u64) -> Result<(), String> {
        let (config, chain) = chain_of(settings, version)?;
        let keeps_decisions = keeps_decisions(&self.config, &config);
        (self.config, self.chain) = (config, chain);
        for pipe in &mut self.pipes {
            pipe.updates().put(self.chain.clone(), keeps_decisions);
            pipe.take_update();
        }
        Ok(())
    }

    /// Replaces a node by one without its flow cache, memory and counters.
    #[inline]
    pub fn kill(&mut self, node: usize) {
        self.pipes[node] = self.start(node);
    }

    /// Lets time pass, and entries expire. Before that, entries get their packet counts.
    #[inline]
    pub fn advance_ms(&mut self, span_ms: u64) {
        self.store.borrow_mut().store_tallies(self.now);
        let end = self.now.plus_ms(span_ms);
        while self.now < end {
            let due = self.pipes.iter().filter_map(Pipe::next_deadline).fold(end, Time::min);
            self.begin_due(due.clamp(self.now, self.now.plus_ms(1_000)));
            let mut fates = self.fates(0);
            for pipe in &mut self.pipes {
                while pipe.on_completions(self.now, &mut fates) > 0 {}
            }
            self.store.borrow_mut().poll(self.now);
        }
    }

    /// Sets the time, and lets the pipes send what is due then. The store does not answer yet.
    #[inline]
    pub(crate) fn begin_due(&mut self, now: Time) {
        self.now = now;
        let mut fates = self.fates(0);
        self.pipes.iter_mut().for_each(|pipe| pipe.on_deadline(now, &mut fates));
    }

    fn fates(&self, frames: usize) -> Fates {
        let tail_payload = self.tail_payload.clone();
        Fates { now: self.now, tail: self.tail, tail_payload, all: vec![None; frames] }
    }

    /// Commits a transaction of another client. Returns whether its conditions held.
    #[cfg(test)]
    pub(crate) fn commit(&mut self, changes: &Transaction) -> bool {
        use nearstate_store::{Outcome, TransactionId};
        self.starts += 1;
        let id = TransactionId { client: self.starts, serial: 1 };
        let mut store = self.store.borrow_mut();
        store.submit(self.now, Token(0), &Transaction { id, ..changes.clone() }).unwrap();
        let answer = store.poll(self.now);
        matches!(answer, Some(Completion::Transaction { outcome: Ok(Outcome::Committed(_)), .. }))
    }

    /// Lets the far node assume what a replica would lack: a current one, or an empty one.
    #[cfg(test)]
    pub(crate) fn give_far_node_a_replica(&mut self, is_current: bool) {
        self.pipes[FAR_NODE].access_mut().has_current_replica = Some(is_current);
    }

    /// Makes each further frame the head of a long frame with this tail.
    pub const fn set_tail(&mut self, tail: TailSize) {
        self.tail = tail;
    }

    /// Does the same with a tail that has these bytes, for heads with so many bytes of payload.
    pub fn set_tail_payload(&mut self, payload: &[u8], segment_bytes: u16) {
        let payload_bytes = payload.len() as u16;
        let segments = payload_bytes.div_ceil(segment_bytes);
        self.set_tail(TailSize { segments, payload_bytes, segment_bytes });
        self.tail_payload = payload.to_vec();
    }

    /// Gives a frame to a node, and returns its fate.
    #[inline]
    pub fn send(&mut self, node: usize, side: Side, frame: &[u8]) -> Fate {
        self.send_all(&[(node, side, frame)]).remove(0)
    }

    /// Gives frames to their nodes before any gets an answer. Returns their fates in that order.
    ///
    /// # Panics
    /// If a frame is too long, or a function uses a key with two slots.
    #[inline]
    pub fn send_all(&mut self, frames: &[(usize, Side, impl AsRef<[u8]>)]) -> Vec<Fate> {
        let mut fates = self.fates(frames.len());
        self.deliver(frames, &mut fates);
        self.finish(fates)
    }

    /// Gives a frame to the far node and to another. The far one first gets only so many answers.
    #[cfg(test)]
    pub(crate) fn send_overtaken(&mut self, side: Side, frame: &[u8], answers: usize) -> Vec<Fate> {
        let mut fates = self.fates(2);
        self.deliver(&[(FAR_NODE, side, frame), (0, side, frame)], &mut fates);
        self.pipes[FAR_NODE].access_mut().answers_left = answers;
        for node in [FAR_NODE, 0] {
            while self.pipes[node].on_completions(self.now, &mut fates) > 0 {}
        }
        self.pipes[FAR_NODE].access_mut().answers_left = usize::MAX;
        self.finish(fates)
    }

    #[inline]
    fn deliver(&mut self, frames: &[(usize, Side, impl AsRef<[u8]>)], fates: &mut Fates) {
        for (node, pipe) in self.pipes.iter_mut().enumerate() {
            let own = (0..).zip(frames).filter(|(_, (to, ..))| to % Self::NODES == node);
            let mut own = own.map(|(tag, (_, side, bytes))| {
                let mut frame = Frame { side: *side, tag, ..Frame::new() };
                frame.copy_from(bytes.as_ref()).expect("the frame fits");
                frame
            });
            while let Some(first) = own.next() {
                let mut burst: Burst =
                    [first].into_iter().chain(&mut own).take(BURST_MAX).collect();
                pipe.on_burst(self.now, &mut burst, fates);
            }
        }
    }

    #[inline]
    fn finish(&mut self, mut fates: Fates) -> Vec<Fate> {
        while self.pipes.iter().any(|pipe| pipe.parked() > 0)
            && let Some(deadline) = self.pipes.iter().filter_map(Pipe::next_deadline).min()
        {
            let answered = self.pipes.iter_mut().map(|it| it.on_completions(self.now, &mut fates));
            if answered.sum::<usize>() == 0 {
                self.now = self.now.max(deadline);
                fates.now = self.now;
                self.pipes.iter_mut().for_each(|pipe| pipe.on_deadline(self.now, &mut fates));
            }
        }
        fates.all.into_iter().map(|fate| fate.expect("every packet has an end")).collect()
    }

    /// Returns the sum over all nodes of a function's counter or drop reason.
    #[must_use]
    #[inline]
    pub fn count(&self, name: &str, label: &str) -> u64 {
        let all = self.pipes.iter().flat_map(|pipe| pipe.counters().functions.snapshot());
        all.filter(|(it, _)| it.term.name == name && it.label == label).map(|it| it.1).sum()
    }

    /// Returns the counts of all pipes together.
    #[must_use]
    #[inline]
    pub fn pipe_counts(&self) -> CounterSnapshot {
        let all: Vec<_> = self.pipes.iter().map(|pipe| pipe.counters().snapshot()).collect();
        CounterSnapshot::of_node(&all)
    }

    /// Takes the log lines of all nodes.
    #[inline]
    pub fn take_log(&mut self) -> Vec<String> {
        let all = self.pipes.iter().map(Pipe::counters);
        let lines = all.flat_map(|all| core::iter::from_fn(move || all.functions.log.pop()));
        lines.map(|line| line.to_string()).collect()
    }

    /// Takes the alerts of all nodes. A killed node's are lost, so take them before.
    #[inline]
    pub fn take_alerts(&mut self) -> Vec<nearstate_inspect::Alert> {
        self.pipes.iter().flat_map(|pipe| pipe.counters().take_alerts()).collect()
    }

    #[cfg(test)]
    pub(crate) fn counters(&self, node: usize) -> Arc<crate::Counters> {
        self.pipes[node].counters()
    }

    /// Returns the entries of one kind.
    #[must_use]
    pub fn entries(&self, kind: u8) -> Vec<(Key, Entry)> {
        let scan = TableScan { from: 0, entries_max: usize::MAX, cells_max: u32::MAX, slot: None };
        let (all, _) = scan.run(&self.store.borrow().machine().reader());
        all.into_iter().filter(|it| it.key.kind() == kind).map(|it| (it.key, it.entry)).collect()
    }

    /// Returns the chain of all nodes.
    #[must_use]
    pub const fn chain(&self) -> &SteeredChain {
        &self.chain
    }

    /// Returns the time of all nodes.
    #[must_use]
    pub const fn now(&self) -> Time {
        self.now
    }
}

#[inline]
fn chain_of(settings: &str, version: u64) -> Result<(ChainConfig, SteeredChain), String> {
    let mut config = ClusterDocument::parse(settings).map_err(|error| error.to_string())?.chain;
    number_parts(&mut config, version);
    let chain = Chain::new(&config, SLOTS).map_err(|error| error.to_string())?;
    Ok((config, SteeredChain::new(Arc::new(chain), SEED).with_version(version)))
}

/// The fates of frames, by their tags.
struct Fates {
    now: Time,
    tail: TailSize,
    tail_payload: Vec<u8>,
    all: Vec<Option<Fate>>,
}

impl Output for Fates {
    fn clock(&mut self) -> Time {
        self.now
    }

    fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
        self.all[frame.tag as usize] = Some(Fate::Left(frame.side, frame.as_slice().to_vec()));
        Ok(())
    }

    fn tail_of(&self, _: &Frame) -> TailSize {
        self.tail
    }

    fn tail_payload(&self, _: &Frame) -> &[u8] {
        &self.tail_payload
    }

    fn dropped(&mut self, frame: Frame, reason: DropReason) {
        self.all[frame.tag as usize] = Some(Fate::Dropped(reason.name()));
    }

    fn refused(&mut self, mut frame: Frame, refused: Refused) {
        let name = refused.reason.map_or(refused.class.name(), |term| term.name);
        let reset = (reset::answer(&mut frame) == Some(true)).then(|| frame.as_slice().to_vec());
        self.all[frame.tag as usize] = Some(match refused.tells_sender {
            true => Fate::Rejected(name, reset),
            false => Fate::Dropped(name),
        });
    }
}

/// A node's way to the shared state.
#[derive(Debug)]
struct Link {
    store: Rc<RefCell<Baseline>>,
    is_far: bool,
    answers_left: usize,
    /// `None` without a replica.
    has_current_replica: Option<bool>,
    answers: VecDeque<Completion>,
    waiting: VecDeque<(Token, Transaction, Option<LargeEdit>)>,
    loads: VecDeque<(Token, LargeRequest)>,
}

impl Link {
    fn deliver(
        &mut self,
        answer: ReadAnswer,
        token: Token,
        slot: SlotId,
        entry: &Entry,
    ) -> ReadAnswer {
        let ReadAnswer::Here { found, valid_until, .. } = answer else { return answer };
        assert!(!found || entry.slot == slot, "a key is used with {slot} and {}", entry.slot);
        if !self.is_far {
            return answer;
        }
        let answer = Some((found.then_some(*entry), Access::RemoteTcp, valid_until));
        self.answers.push_back(Completion::Read { token, answer });
        ReadAnswer::Later
    }
}

impl StateAccess for Link {
    fn read(
        &mut self,
        now: Time,
        request: (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let answer = self.store.borrow_mut().read(now, request, wanted, into);
        self.deliver(answer, request.0, request.1, into)
    }

    fn read_seen(
        &mut self,
        seen: (Time, Tally),
        request: (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        if !self.is_far {
            self.saw(seen, request.1, wanted.0);
        }
        self.read(seen.0, request, wanted, into)
    }

    fn saw(&mut self, seen: (Time, Tally), slot: SlotId, key: &Key) {
        self.store.borrow_mut().saw(seen, slot, key);
    }

    fn probably_lacks(&self, _: Time, _: SlotId, key: &Key, _: bool) -> bool {
        let is_absent = || self.store.borrow().machine().reader().get(key).is_none();
        self.has_current_replica.is_some_and(|is_current| !is_current || is_absent())
    }

    fn spot(&self, key: &Key, stamp: u64) -> Option<Spot> {
        self.store.borrow().spot(key, stamp)
    }

    fn look_again(
        &mut self,
        seen: (Time, Tally),
        spots: &[Spot],
        alive: u8,
    ) -> Option<(Access, Time)> {
        self.store.borrow_mut().look_again(seen, spots, alive)
    }

    fn submit(&mut self, _: Time, token: Token, changes: &Transaction) -> Result<(), QueueFull> {
        self.waiting.push_back((token, changes.clone(), None));
        Ok(())
    }

    fn submit_large(
        &mut self,
        _: Time,
        token: Token,
        transaction: &Transaction,
        edit: &LargeEdit,
    ) -> Result<(), QueueFull> {
        self.waiting.push_back((token, transaction.clone(), Some(edit.clone())));
        Ok(())
    }

    fn load_large(
        &mut self,
        _: Time,
        token: Token,
        request: &LargeRequest,
    ) -> Result<(), QueueFull> {
        self.loads.push_back((token, request.clone()));
        Ok(())
    }

    fn poll_large(&mut self, now: Time) -> Option<(Token, Option<LargeAnswer>)> {
        let (token, request) = self.loads.pop_front()?;
        let mut store = self.store.borrow_mut();
        store.load_large(now, token, &request).ok()?;
        store.poll_large(now)
    }

    fn recycle_large(&mut self, answer: LargeAnswer) {
        self.store.borrow_mut().recycle_large(answer);
    }

    fn poll(&mut self, now: Time) -> Option<Completion> {
        self.answers_left = self.answers_left.checked_sub(1)?;
        self.answers.pop_front().or_else(|| {
            let (token, changes, edit) = self.waiting.pop_front()?;
            let mut store = self.store.borrow_mut();
            match edit {
                Some(edit) => store.submit_large(now, token, &changes, &edit).ok()?,
                None => store.submit(now, token, &changes).ok()?,
            }
            store.poll(now)
        })
    }
}
