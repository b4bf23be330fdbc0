//! Two flow machines and a slot that moves between them, against a model without shards. Steps may
//! be repeated, late or lost. No data may be lost, and no effect may happen twice.

mod holdings;
mod limits;

use super::*;
use crate::flow::FlowMachineConfig;
use crate::flow::machine::Machine;
use crate::pools::spec::PoolSpec;
use crate::table::reader::RegionIdentity;
use crate::transaction::{Condition, Fill, Refusal, Take, Wish, Write};
use crate::types::{LogIndex, TenantId, Version};
use crate::{Endpoint, PoolId, Region, SlotSet, Table, Value};
use arrayvec::ArrayVec;
use core::net::Ipv4Addr;
use proptest::prelude::*;
use std::sync::Arc;

const CAPACITY: u32 = 60;
const SLOTS: u32 = 504;
/// The slot that moves, and a slot that stays at the source.
const MOVING: SlotId = SlotId(1);
const STAYS: SlotId = SlotId(2);
/// The indexes of the two shards.
const SOURCE: usize = 0;
const TARGET: usize = 1;

fn machine(slots: &[u16], hash_key: u64) -> FlowMachine {
    let region = Arc::new(Region::anonymous(Table::bytes_for(CAPACITY).unwrap()).unwrap());
    let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
    let table = Table::format(region, identity, CAPACITY, hash_key).unwrap();
    let mut held = SlotSet::none(SLOTS);
    slots.iter().for_each(|slot| held.insert(SlotId(*slot)));
    let addresses = vec![Ipv4Addr::new(198, 19, 0, 1)];
    let pools = vec![PoolSpec::new(PoolId(4), addresses, SLOTS, 1).unwrap()];
    FlowMachine::new(FlowMachineConfig { table, slots: held, pools })
}

fn key(slot: SlotId, number: u16) -> Key {
    let end = Endpoint::v4([10, 0, slot.0 as u8, 1], number);
    Key::new(1, 17, TenantId(0), (end, Endpoint::default()))
}

/// Both machines, the expected content of the moving slot, and the driver of the move.
struct World {
    machines: [FlowMachine; 2],
    index: u64,
    time_ms: u64,
    /// Values of the moving slot's keys, and the last known version, which stays after a removal.
    model: BTreeMap<u16, (Option<u64>, u64)>,
    /// Decided transactions of the moving slot.
    done: Vec<(Transaction, Outcome)>,
    /// Transactions without a decision.
    open: Vec<Transaction>,
    /// All ports that were given out. None becomes free again during the test.
    ports: BTreeSet<[u8; 6]>,
    live: u64,
    serial: u64,
    driver: Driver,
    /// Steps that may arrive again later.
    late: Vec<(usize, MoveEntry)>,
    number: u64,
    attempts: u64,
    /// Pieces that the driver has sent in this attempt. The driver does not ask the target, because
    /// the target's count may come from a late step.
    sent: u32,
    /// Whether a step was late or a move was cancelled.
    is_disturbed: bool,
}

/// The next action of the move's driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Driver {
    Watch,
    Begin,
    Copy,
    Seal,
    Rest,
    Show,
    Close,
    Adopt,
    Drop,
    Dropping,
    /// Cancels the move, first at the target.
    GiveUp,
    Unseal,
    Over,
}

impl World {
    fn new() -> Self {
        Self {
            machines: [machine(&[MOVING.0, STAYS.0], 1), machine(&[3], 2)],
            index: 0,
            time_ms: 1_000,
            model: BTreeMap::new(),
            done: vec![],
            open: vec![],
            ports: BTreeSet::new(),
            live: 0,
            serial: 0,
            driver: Driver::Watch,
            late: vec![],
            number: 1,
            attempts: 1,
            sent: 0,
            is_disturbed: false,
        }
    }

    fn transaction(&mut self, slot: SlotId, choice: u8) -> Transaction {
        self.serial += 1;
        let key = key(slot, u16::from(choice % 7));
        let value = Value([self.serial; 8]);
        let mut writes = ArrayVec::new();
        let mut put = Write::Put { key, value, fill: Fill::default(), ttl_s: 30 };
        match choice / 7 % 4 {
            0 => writes.push(Write::Delete(key)),
            1 => {
                let fill = Fill { key_at: None, value_at: Some(8) };
                put = Write::Put { key, value, fill, ttl_s: 0 };
                let protocol = 17;
                let holder = [choice % 3; 16];
                let take = Take {
                    pool: PoolId(4),
                    protocol,
                    holder,
                    like_port: self.serial as u16,
                    dice: 0,
                    wish: Wish::Any,
                };
                writes.extend([Write::Take(take), put]);
            }
            _ => writes.push(put),
        }
        // A client's serials are spread over shards. The moving slot gets a part of them.
        let id = TransactionId { client: u64::from(choice % 2), serial: self.serial };
        Transaction { id, slot, conditions: ArrayVec::new(), writes }
    }

    fn apply(&mut self, shard: usize, transaction: &Transaction) -> Outcome {
        self.index += 1;
        self.time_ms += 1;
        self.machines[shard].apply_one(LogIndex(self.index), self.time_ms, transaction)
    }

    /// Sends an undecided transaction to one of the shards.
    fn try_open(&mut self, shard: usize, which: usize) {
        if self.open.is_empty() {
            return;
        }
        let transaction = self.open[which % self.open.len()].clone();
        let outcome = self.apply(shard, &transaction);
        match outcome {
            Outcome::Elsewhere(_) | Outcome::Refused(Refusal::NotThisSlot) => return,
            Outcome::Committed(_) => self.committed(shard, &transaction),
            Outcome::ConditionFailed(_) | Outcome::Refused(_) => {}
        }
        self.open.retain(|other| other.id != transaction.id);
        self.done.push((transaction, outcome));
    }

    fn committed(&mut self, shard: usize, transaction: &Transaction) {
        let number = (0..7).find(|n| {
            transaction.writes.iter().any(|write| match write {
                Write::Put { key: other, .. } | Write::Delete(other) => *other == key(MOVING, *n),
                _ => false,
            })
        });
        let number = number.unwrap();
        let entry = self.machines[shard].reader().get(&key(MOVING, number));
        let before = self.model.get(&number).map_or(0, |(_, version)| *version);
        let is_put = transaction.writes.iter().any(|write| matches!(write, Write::Put { .. }));
        assert_eq!(entry.is_some(), is_put);
        if let Some(entry) = entry {
            assert!(entry.version.0 > before, "versions of a key rise");
            if let [Write::Take(_), ..] = transaction.writes[..] {
                let bytes = entry.value.to_bytes();
                let port: [u8; 6] = bytes[8..14].try_into().unwrap();
                assert!(self.ports.insert(port), "a port has one holder, and rests after it");
                self.live += 1;
            }
        }
        let value = entry.map(|entry| entry.value.0[0]);
        self.model.insert(number, (value, entry.map_or(before, |entry| entry.version.0)));
    }

    /// Sends a decided transaction again.
    fn repeat(&mut self, shard: usize, which: usize) {
        if self.done.is_empty() {
            return;
        }
        let (transaction, outcome) = self.done[which % self.done.len()].clone();
        match self.apply(shard, &transaction) {
            Outcome::Elsewhere(_) | Outcome::Refused(Refusal::NotThisSlot) => {}
            again => assert_eq!(again, outcome, "a retry is recognised"),
        }
    }

    fn step(&mut self, shard: usize, step: Step) -> MoveReply {
        let entry = MoveEntry { time_ms: self.time_ms, number: self.number, step };
        let payload = entry.encode();
        FlowMachine::check(&payload).unwrap();
        self.index += 1;
        match self.machines[shard].apply(LogIndex(self.index), &payload) {
            crate::Reply::System(bytes) => {
                self.late.push((shard, entry));
                MoveReply::decode(&bytes).unwrap()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Applies an old step again.
    fn apply_late_step(&mut self, which: usize) {
        if self.late.is_empty() {
            return;
        }
        let (shard, entry) = self.late[which % self.late.len()].clone();
        self.index += 1;
        self.machines[shard].apply(LogIndex(self.index), &entry.encode());
    }

    fn send_piece(&mut self) -> Option<bool> {
        let (piece, is_all) = match self.machines[SOURCE].take_out(TakeOut::Next) {
            TakenOut::Piece(piece, is_all) => (*piece, is_all),
            _ => return None,
        };
        let attempt = self.attempts;
        let place = self.sent;
        match self.step(TARGET, Step::Piece { attempt, place, piece }) {
            MoveReply::Done => {
                self.sent += 1;
                Some(is_all)
            }
            _ => None,
        }
    }

    /// Performs the driver's next step. After a failure the driver starts the stage again.
    fn drive(&mut self) {
        use Driver as D;
        let slot = MOVING;
        let number = self.number;
        let again = D::Watch;
        self.driver = match self.driver {
            D::Watch => {
                self.machines[SOURCE].take_out(TakeOut::Watch(slot));
                (self.attempts, self.sent) = (self.attempts + 1, 0);
                D::Begin
            }
            D::Begin => match self.step(TARGET, Step::Begin { attempt: self.attempts, slot }) {
                MoveReply::Done => D::Copy,
                MoveReply::More => D::Begin,
                MoveReply::Shown => D::Close,
                MoveReply::Over { holds: true } => D::Drop,
                other => panic!("{other:?}"),
            },
            D::Copy => match self.send_piece() {
                Some(true) => D::Seal,
                Some(false) => D::Copy,
                None => again,
            },
            D::Seal => match self.step(SOURCE, Step::Seal { slot, to: ShardId(2) }) {
                MoveReply::Done => D::Rest,
                other => panic!("{other:?}"),
            },
            D::Rest => {
                let TakenOut::Pools(pools) =
                    self.machines[SOURCE].take_out(TakeOut::Pools { number })
                else {
                    panic!("the slot is sealed");
                };
                let attempt = self.attempts;
                let place = self.sent;
                let piece = Piece { pools, ..Piece::default() };
                match self.step(TARGET, Step::Piece { attempt, place, piece }) {
                    MoveReply::Done => {
                        self.sent += 1;
                        D::Show
                    }
                    _ => again,
                }
            }
            D::Show => {
                let attempt = self.attempts;
                let pieces = self.sent;
                match self.machines[SOURCE].take_out(TakeOut::Next) {
                    TakenOut::Piece(last, true) => {
                        match self.step(TARGET, Step::Show { attempt, pieces, last: *last }) {
                            MoveReply::Done => D::Close,
                            _ => again,
                        }
                    }
                    _ => again,
                }
            }
            D::Close => match self.step(SOURCE, Step::Close { slot }) {
                MoveReply::Done => D::Adopt,
                other => panic!("{other:?}"),
            },
            D::Adopt => match self.step(TARGET, Step::Adopt { attempt: self.attempts }) {
                MoveReply::Done => D::Drop,
                _ => again,
            },
            D::Drop | D::Dropping | D::GiveUp | D::Unseal | D::Over => self.drive_end(),
        };
    }

    /// Performs the last steps of a completed or cancelled move.
    fn drive_end(&mut self) -> Driver {
        use Driver as D;
        let slot = MOVING;
        match self.driver {
            D::Drop => {
                self.machines[SOURCE].take_out(TakeOut::Watch(slot));
                D::Dropping
            }
            D::Dropping => match self.machines[SOURCE].take_out(TakeOut::Next) {
                TakenOut::Piece(piece, is_last) => {
                    let keys = piece.entries.iter().map(|moved| moved.key).collect();
                    match self.step(SOURCE, Step::Drop { keys, is_last }) {
                        MoveReply::Done | MoveReply::Over { .. } => D::Over,
                        MoveReply::More => D::Dropping,
                        other => panic!("{other:?}"),
                    }
                }
                _ => D::Drop,
            },
            D::GiveUp => match self.step(TARGET, Step::GiveUp { slot }) {
                MoveReply::More => D::GiveUp,
                MoveReply::Over { holds: true } => D::Drop,
                _ => D::Unseal,
            },
            D::Unseal => match self.step(SOURCE, Step::Unseal { slot }) {
                MoveReply::Done | MoveReply::Over { .. } => {
                    self.number += 1;
                    D::Watch
                }
                other => panic!("{other:?}"),
            },
            other => other,
        }
    }

    /// Replaces the driver. The new one starts the stage again, or continues to cancel the move.
    fn restart_driver(&mut self) {
        self.driver = match self.driver {
            Driver::Drop | Driver::Dropping => Driver::Drop,
            end @ (Driver::GiveUp | Driver::Unseal | Driver::Over) => end,
            _ => Driver::Watch,
        };
    }

    fn cancel_move(&mut self) {
        if !matches!(self.driver, Driver::Drop | Driver::Dropping | Driver::Over | Driver::Unseal) {
            self.driver = Driver::GiveUp;
        }
    }

    /// Replaces a machine by a replica made from its snapshot.
    fn replace(&mut self, shard: usize) {
        let snapshot = self.machines[shard].snapshot();
        let mut copy = machine(&[9], 77 + self.index);
        copy.install(&snapshot).unwrap();
        assert_eq!(copy.state_hash(), self.machines[shard].state_hash());
        assert_eq!(copy.snapshot().len(), snapshot.len());
        self.machines[shard] = copy;
    }

    fn check(&self) {
        let writers: Vec<&FlowMachine> =
            self.machines.iter().filter(|machine| machine.slots.contains(MOVING)).collect();
        assert!(writers.len() <= 1, "two shards hold the slot");
        let readers: Vec<&FlowMachine> =
            self.machines.iter().filter(|machine| machine.reader().holds(MOVING)).collect();
        assert!(!readers.is_empty() || self.is_disturbed, "the slot is read throughout");
        for (number, (value, version)) in &self.model {
            for reader in &readers {
                let entry = reader.reader().get(&key(MOVING, *number));
                assert_eq!(entry.map(|entry| entry.value.0[0]), *value, "key {number}");
                assert!(entry.is_none_or(|entry| entry.version.0 == *version));
            }
        }
        let Some(writer) = writers.first() else {
            let is_going = self.machines[SOURCE].moving.moving_to(MOVING);
            assert_eq!(is_going, Some(ShardId(2)), "it is on its way");
            return;
        };
        assert!(writer.reader().holds(MOVING));
        assert_eq!(readers.len(), 1, "only the shard that is written is read");
        let counts = writer.pool_counts();
        let counts = counts.get(&(PoolId(4), MOVING)).copied().unwrap_or_default();
        assert_eq!(counts.live, self.live, "ports move with their slot");
    }

    fn finish(&mut self) {
        for _ in 0..10_000 {
            self.drive();
            self.check();
            if self.driver == Driver::Over {
                break;
            }
        }
        assert_eq!(self.driver, Driver::Over, "a move comes to an end");
        while !self.open.is_empty() {
            self.try_open(TARGET, 0);
        }
        self.check();
        let at_source = self.machines[SOURCE].table.iter();
        assert!(at_source.filter(|(_, e)| e.slot == MOVING).count() == 0, "nothing is left behind");
        for which in 0..self.done.len() {
            self.repeat(TARGET, which);
        }
        self.check();
        (0..2).for_each(|shard| self.replace(shard));
        self.check();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]
    #[test]
    fn a_slot_moves_completely_despite_repeated_late_and_lost_steps(
        actions in proptest::collection::vec((0_u8..24, any::<u8>()), 0..120),
    ) {
        let mut world = World::new();
        for (action, choice) in actions {
            let shard = usize::from(choice) % 2;
            let which = usize::from(choice) / 2;
            world.is_disturbed |= matches!(action, 16 | 18);
            match action {
                0..7 => {
                    let transaction = world.transaction(MOVING, choice);
                    world.open.push(transaction);
                }
                7..13 => world.try_open(shard, which),
                13 | 14 => {
                    // Other transactions move entries within the table.
                    let transaction = world.transaction(STAYS, choice);
                    let outcome = world.apply(SOURCE, &transaction);
                    assert!(!matches!(outcome, Outcome::Elsewhere(_)), "{outcome:?}");
                }
                15 => world.repeat(shard, which),
                16 => world.apply_late_step(which),
                17 => world.restart_driver(),
                18 if choice < 60 => world.cancel_move(),
                19 if choice < 60 => world.replace(shard),
                _ => world.drive(),
            }
            world.check();
        }
        world.finish();
    }
}
