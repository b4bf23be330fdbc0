//! Shared parts of the pipe's tests: a store that follows a script, a chain that detects errors in
//! packet order or commits, and packets for this chain.

use crate::frame::{Burst, Frame};
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::packet;
use crate::pipe::{Output, Pipe, PipeSettings, Stages};
use crate::state_access::{Access, Completion, QueueFull, ReadAnswer, StateAccess, Token};
use crate::verdict::{DropReason, Verdict};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::link::Undecided;
use nearstate_store::{
    Condition, Endpoint, Entry, Fill, Key, KeyHash, LogIndex, Outcome, Refusal, SlotId, Tally,
    TenantId, Time, Transaction, Value, Version, Write,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

pub(super) const FLOW: u8 = 1;
pub(super) const HOST: u8 = 2;

/// How the store handles a read.
#[derive(Clone, Copy, Debug)]
pub(super) enum OnRead {
    Here { lease_ns: u64 },
    Later { after_ns: u64, lease_ns: u64 },
    LaterFailed { after_ns: u64 },
    NeverAnswered,
    Unavailable,
}

/// How the store handles a transaction.
#[derive(Clone, Copy, Debug)]
pub(super) enum OnSubmit {
    Decide {
        after_ns: u64,
    },
    /// A condition fails, as if another transaction was faster.
    Fail {
        after_ns: u64,
    },
    Refuse(Refusal),
    /// There is no answer. `applied` says whether the transaction took effect.
    Unknown {
        applied: bool,
    },
    /// A retry comes too late: the store has forgotten the outcome of the first attempt.
    Forgotten {
        applied: bool,
    },
    Full,
    /// The owner's disk was full until the deadline.
    DiskFull,
    /// The store accepts the transaction and never answers.
    NeverAnswered,
}

/// Decides the store's next answers.
pub(super) trait Script {
    fn on_read(&mut self) -> OnRead;
    fn on_submit(&mut self) -> OnSubmit;
    /// Returns the time that passes during processing.
    fn on_clock(&mut self) -> u64;
}

enum Pending {
    Read { token: Token, key: Key, lease_ns: Option<u64> },
    Decide(Token, Box<Transaction>),
    Answer(Token, Result<Outcome, Undecided>),
}

pub(super) struct ScriptedStore {
    pub(super) now: Time,
    pub(super) entries: BTreeMap<Key, Entry>,
    pub(super) script: Box<dyn Script>,
    pending: Vec<(Time, Pending)>,
    version: u64,
    serial: u64,
    /// The result of each packet, by tag.
    pub(super) ends: BTreeMap<u64, Result<FlowTuple, DropReason>>,
    /// The tags of packets in the order in which they left.
    pub(super) left: Vec<u64>,
    /// Number of packets that may leave.
    pub(super) room: usize,
    /// Time that a packet needs to leave.
    pub(super) leaves_in_ns: u64,
    /// The tally of each entry.
    pub(super) counted: BTreeMap<Key, Tally>,
    /// Called for each packet that leaves, with the entry of its flow.
    pub(super) on_leave: fn(&Packet<'_>, Option<&Entry>),
}

impl ScriptedStore {
    pub(super) fn new(script: impl Script + 'static) -> Self {
        Self {
            now: Time(1_000_000_000),
            entries: BTreeMap::new(),
            script: Box::new(script),
            pending: vec![],
            version: 0,
            serial: 0,
            ends: BTreeMap::new(),
            left: vec![],
            room: usize::MAX,
            leaves_in_ns: 0,
            counted: BTreeMap::new(),
            on_leave: |_, _| {},
        }
    }

    fn decide(&mut self, transaction: &Transaction) -> Outcome {
        for (number, condition) in transaction.conditions.iter().enumerate() {
            let holds = match condition {
                Condition::Absent(key) => !self.entries.contains_key(key),
                Condition::Present(key) => self.entries.contains_key(key),
                Condition::Version(key, version) => {
                    self.entries.get(key).is_some_and(|entry| entry.version == *version)
                }
                Condition::Expired(..) => panic!("packets request no expiry"),
            };
            if !holds {
                return Outcome::ConditionFailed(number as u8);
            }
        }
        for write in &transaction.writes {
            let Write::Put { key, value, .. } = write else {
                panic!("the test functions only put entries")
            };
            self.version += 1;
            let version = Version(self.version);
            self.entries.insert(*key, Entry { value: *value, version, slot: transaction.slot });
        }
        Outcome::Committed(LogIndex(self.version))
    }

    /// Returns the time of the next answer.
    pub(super) fn next_answer(&self) -> Option<Time> {
        self.pending.iter().map(|(at, _)| *at).min()
    }
}

/// The store, shared by the pipe and its driver.
#[derive(Clone)]
pub(super) struct Shared(pub(super) Rc<RefCell<ScriptedStore>>);

impl StateAccess for Shared {
    fn read(
        &mut self,
        now: Time,
        (token, _): (Token, SlotId),
        (key, _): (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let mut store = self.0.borrow_mut();
        let is_same = |pending: &Pending| match pending {
            Pending::Read { token: other, .. }
            | Pending::Decide(other, _)
            | Pending::Answer(other, _) => *other == token,
        };
        // This token may have several requests. They belong to packets that could not be parked.
        let is_busy = token.0 != u64::MAX && store.pending.iter().any(|(_, p)| is_same(p));
        assert!(!is_busy, "a packet has only one pending request");
        let (after_ns, lease_ns) = match store.script.on_read() {
            OnRead::Here { lease_ns } => {
                let found = store.entries.get(key).map(|entry| *into = *entry).is_some();
                return ReadAnswer::Here {
                    found,
                    access: Access::Local,
                    valid_until: now.plus_ns(lease_ns),
                };
            }
            OnRead::Unavailable => return ReadAnswer::Unavailable,
            OnRead::NeverAnswered => return ReadAnswer::Later,
            OnRead::Later { after_ns, lease_ns } => (after_ns, Some(lease_ns)),
            OnRead::LaterFailed { after_ns } => (after_ns, None),
        };
        let pending = Pending::Read { token, key: *key, lease_ns };
        store.pending.push((now.plus_ns(after_ns), pending));
        ReadAnswer::Later
    }

    fn read_seen(
        &mut self,
        (now, tally): (Time, Tally),
        (token, slot): (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let answer = self.read(now, (token, slot), wanted, into);
        if let ReadAnswer::Here { found: true, .. } = answer {
            self.saw((now, tally), slot, wanted.0);
        }
        answer
    }

    fn saw(&mut self, (_, tally): (Time, Tally), _: SlotId, key: &Key) {
        let mut store = self.0.borrow_mut();
        let counted = store.counted.entry(*key).or_default();
        *counted = counted.plus(tally);
    }

    fn submit(
        &mut self,
        now: Time,
        token: Token,
        transaction: &Transaction,
    ) -> Result<(), QueueFull> {
        let mut store = self.0.borrow_mut();
        let (after_ns, pending) = match store.script.on_submit() {
            OnSubmit::Full => return Err(QueueFull),
            OnSubmit::NeverAnswered => {
                store.serial += 1;
                return Ok(());
            }
            OnSubmit::Decide { after_ns } => {
                (after_ns, Pending::Decide(token, Box::new(transaction.clone())))
            }
            OnSubmit::Fail { after_ns } => {
                (after_ns, Pending::Answer(token, Ok(Outcome::ConditionFailed(0))))
            }
            OnSubmit::DiskFull => (0, Pending::Answer(token, Err(Undecided::DiskFull))),
            OnSubmit::Refuse(refusal) => (0, Pending::Answer(token, Ok(Outcome::Refused(refusal)))),
            OnSubmit::Forgotten { applied } => {
                if applied {
                    store.decide(transaction);
                }
                (0, Pending::Answer(token, Ok(Outcome::Refused(Refusal::IdForgotten))))
            }
            OnSubmit::Unknown { applied } => {
                if applied {
                    store.decide(transaction);
                }
                (0, Pending::Answer(token, Err(Undecided::Silence)))
            }
        };
        // A repeated request has a new id.
        assert_eq!(transaction.id.serial, store.serial + 1, "serials rise by one");
        assert_eq!(transaction.id.client, CLIENT);
        store.serial += 1;
        store.pending.push((now.plus_ns(after_ns), pending));
        Ok(())
    }

    fn poll(&mut self, now: Time) -> Option<Completion> {
        let mut store = self.0.borrow_mut();
        let due = store.pending.iter().enumerate().filter(|(_, (at, _))| *at <= now);
        let next = due.min_by_key(|(_, (at, _))| *at)?.0;
        Some(match store.pending.remove(next).1 {
            Pending::Read { token, key, lease_ns } => {
                let entry = store.entries.get(&key).copied();
                let answer = lease_ns.map(|ns| (entry, Access::RemoteTcp, now.plus_ns(ns)));
                Completion::Read { token, answer }
            }
            Pending::Decide(token, transaction) => {
                let outcome = Ok(store.decide(&transaction));
                Completion::Transaction { token, outcome }
            }
            Pending::Answer(token, outcome) => Completion::Transaction { token, outcome },
        })
    }
}

impl Output for Shared {
    fn clock(&mut self) -> Time {
        let mut store = self.0.borrow_mut();
        let passes = store.script.on_clock();
        store.now = store.now.plus_ns(passes);
        store.now
    }

    fn leave(&mut self, frame: Frame, valid_until: Time) -> Result<(), (Frame, DropReason)> {
        let mut store = self.0.borrow_mut();
        if store.left.len() == store.room {
            return Err((frame, DropReason::OutputFull));
        }
        assert!(
            store.now <= valid_until || store.leaves_in_ns > 0,
            "a lease ends only at a slow port"
        );
        store.now = store.now.plus_ns(store.leaves_in_ns);
        if store.now > valid_until {
            return Err((frame, DropReason::LeaseOver));
        }
        assert_eq!(frame.side, Side::Outside, "packets from inside leave outside");
        let parsed = packet::parse(frame.as_slice()).expect("packets that leave are valid");
        let before = store.ends.insert(frame.tag, Ok(parsed.tuple));
        assert_eq!(before, None, "a packet ends once");
        store.left.push(frame.tag);
        let bytes = frame.as_slice();
        let side = Side::Inside;
        let translated = &mut None;
        let packet = Packet::new((bytes, side), &parsed, TENANT, translated);
        (store.on_leave)(&packet, store.entries.get(&flow_key(&packet)));
        Ok(())
    }

    fn dropped(&mut self, frame: Frame, reason: DropReason) {
        let before = self.0.borrow_mut().ends.insert(frame.tag, Err(reason));
        assert_eq!(before, None, "a packet ends once");
    }
}

const TENANT: TenantId = TenantId(0);
const CLIENT: u64 = 77;

/// Test functions. `Flow` stores the number of a flow's last *marking* packet and shows it as the
/// destination port. `Host` stores once that a host was seen.
#[derive(Clone, Copy, Debug)]
pub(super) enum Toy {
    Flow,
    Host,
    /// Has no state.
    Blind,
}

/// Returns the flow key of a test packet. It contains only the source, because the destination port
/// is translated.
pub(super) fn flow_key(packet: &Packet<'_>) -> Key {
    Key::new(FLOW, 17, packet.tenant, (packet.tuple().source, Endpoint::default()))
}

/// Returns the number of a test packet, and whether it sets a mark.
pub(super) fn number_of(packet: &Packet<'_>) -> (u64, bool) {
    let payload = &packet.frame[42..];
    (u64::from(u16::from_be_bytes([payload[0], payload[1]])), payload[2] == 1)
}

/// Returns the destination port of a flow with this last mark.
pub(super) const fn port_of(mark: u64) -> u16 {
    1000 + mark as u16
}

/// Whether this mark closes its flow.
pub(super) const fn is_closed_by(mark: u64) -> bool {
    mark % 7 == 3
}

impl NetworkFunction for Toy {
    fn name(&self) -> &'static str {
        "toy"
    }

    fn key(&self, packet: &Packet<'_>) -> Option<Key> {
        let host = Endpoint { port: 0, ..packet.tuple().source };
        match self {
            Self::Flow => Some(flow_key(packet)),
            Self::Host => Some(Key::new(HOST, 0, packet.tenant, (host, Endpoint::default()))),
            Self::Blind => None,
        }
    }

    fn process(
        &self,
        _: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
    ) -> Verdict {
        let Some(key) = self.key(packet) else { return Verdict::Forward };
        let (number, marks) = number_of(packet);
        let last = state.map_or(0, |entry| entry.value.0[0]);
        let wanted = match self {
            Self::Flow if marks && number > last => Some(number),
            Self::Host if state.is_none() => Some(1),
            _ => None,
        };
        if let Some(wanted) = wanted {
            changes.conditions.push(match state {
                Some(entry) => Condition::Version(key, entry.version),
                None => Condition::Absent(key),
            });
            let value = Value([wanted, 0, 0, 0, 0, 0, 0, 0]);
            changes.writes.push(Write::Put { key, value, fill: Fill::default(), ttl_s: 0 });
            return if number % 2 == 0 { Verdict::Commit } else { Verdict::Forward };
        }
        if matches!(self, Self::Flow) {
            assert!(last <= number, "packet {last} overtook packet {number}");
            packet.tuple_mut().destination.port = port_of(last);
            if is_closed_by(last) {
                return Verdict::Drop(DropReason::RuleDenied);
            }
        }
        Verdict::Forward
    }
}

pub(super) struct ToyChain(pub(super) Vec<Toy>);

impl Stages for ToyChain {
    type Function = Toy;

    fn function(&self, _: Side, stage: usize) -> Option<&Toy> {
        self.0.get(stage)
    }

    fn tenant(&self) -> TenantId {
        TENANT
    }

    fn slot(&self, _: Side, tuple: &FlowTuple) -> SlotId {
        SlotId(tuple.source.port)
    }
}

/// Creates a packet with its number in the flow (from 1). `marks` says whether it marks the flow
/// with its number.
pub(super) fn toy_frame(tag: u64, flow: u8, number: u16, marks: bool) -> Frame {
    let mut bytes = [0; 64];
    bytes[12] = 8;
    bytes[14..24].copy_from_slice(&[0x45, 0, 0, 50, 0, 0, 0, 0, 64, 17]);
    // Each host has two flows.
    bytes[26..34].copy_from_slice(&[10, 1, 0, 1 + flow / 2, 192, 0, 2, 1]);
    let words = bytes[14..34].as_chunks::<2>().0.iter();
    let sum: u32 = words.map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    let folded = !((sum & 0xffff) + (sum >> 16)) as u16;
    bytes[24..26].copy_from_slice(&folded.to_be_bytes());
    bytes[34..36].copy_from_slice(&(2000 + u16::from(flow)).to_be_bytes());
    bytes[36..40].copy_from_slice(&[0, 53, 0, 30]);
    bytes[42..44].copy_from_slice(&number.to_be_bytes());
    bytes[44] = u8::from(marks);
    let mut frame = Frame::new();
    frame.copy_from(&bytes).unwrap();
    frame.side = Side::Inside;
    frame.tag = tag;
    frame
}

pub(super) type ToyPipe = Pipe<Shared, ToyChain>;

pub(super) fn toy_pipe(toys: &[Toy], store: ScriptedStore, parked_max: usize) -> (ToyPipe, Shared) {
    let shared = Shared(Rc::new(RefCell::new(store)));
    let settings = PipeSettings { client: CLIENT, parked_max, seed: 3, shortcuts: 16 };
    (Pipe::new(ToyChain(toys.to_vec()), shared.clone(), settings), shared)
}

/// Runs one round of a driver: a burst, the answers and the deadlines.
pub(super) fn turn(pipe: &mut ToyPipe, shared: &mut Shared, burst: &mut Burst) {
    let now = shared.0.borrow().now;
    pipe.on_burst(now, burst, shared);
    assert!(burst.is_empty());
    let now = shared.0.borrow().now;
    while pipe.on_completions(now, shared) > 0 {}
    let now = shared.0.borrow().now;
    pipe.on_deadline(now, shared);
    assert!(pipe.next_deadline().is_none_or(|at| at > now), "no deadline is overdue");
    assert_eq!(pipe.next_deadline().is_some(), pipe.parked() > 0, "a parked packet has a deadline");
}

/// Runs rounds until no packet is parked. Before each, sets the clock to the next event.
pub(super) fn run_dry(pipe: &mut ToyPipe, shared: &mut Shared) {
    for _ in 0..1_000_000 {
        if pipe.parked() == 0 {
            return;
        }
        let answer = shared.0.borrow().next_answer();
        let next = pipe.next_deadline().into_iter().chain(answer).min();
        let mut store = shared.0.borrow_mut();
        store.now = store.now.max(next.expect("an answer or a deadline"));
        drop(store);
        turn(pipe, shared, &mut Burst::new());
    }
    panic!("packets stay parked forever");
}
