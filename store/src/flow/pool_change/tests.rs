//! Changes of pools in two shards with replicas, against a model of all ports. Slots move between
//! the shards, and the changes reach the shards late and in any order.

use super::*;
use crate::batch::encode_batch;
use crate::flow::FlowMachineConfig;
use crate::flow::machine::{Machine, Reply, SnapshotError};
use crate::flow::move_steps::{MoveEntry, MoveReply, Piece, Step, TakeOut, TakenOut};
use crate::flow::snapshot_format::{SNAPSHOT_VERSION, SNAPSHOT_VERSION_MAX};
use crate::limits::PORT_HOLD_DOWN_MS;
use crate::pools::PortRun;
use crate::table::reader::RegionIdentity;
use crate::transaction::{Batch, Fill, Outcome, Transaction, TransactionId, Wish, Write};
use crate::types::{LogIndex, ShardId, TenantId};
use crate::{Endpoint, Key, Region, SlotSet, Table, Value};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

const CAPACITY: u32 = 200;
const SLOTS: u32 = 504;
/// The slots of the test. Each has two blocks of an address.
const USED: u16 = 3;
const NAT: PoolId = PoolId(0);

fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 19, 0, last)
}

fn founding() -> PoolSpec {
    PoolSpec::new(NAT, vec![address(0)], SLOTS, 2).unwrap().with_second_address(false)
}

fn machine(slots: impl Iterator<Item = u16>, hash_key: u64) -> FlowMachine {
    let region = Arc::new(Region::anonymous(Table::bytes_for(CAPACITY).unwrap()).unwrap());
    let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
    let table = Table::format(region, identity, CAPACITY, hash_key).unwrap();
    let mut held = SlotSet::none(SLOTS);
    slots.for_each(|slot| held.insert(SlotId(slot)));
    FlowMachine::new(FlowMachineConfig { table, slots: held, pools: vec![founding()] })
}

fn version_of(snapshot: &[u8]) -> u32 {
    u32::from_le_bytes(snapshot[8..12].try_into().unwrap())
}

/// A port in use.
#[derive(Clone, Copy, Debug)]
struct Used {
    slot: SlotId,
    endpoint: [u8; 6],
    key: Key,
}

struct World {
    /// Two replicas of each of two shards.
    shards: [[FlowMachine; 2]; 2],
    /// The shard of each slot.
    shard_of: [usize; USED as usize],
    /// All versions of the pools so far.
    versions: Vec<PoolSet>,
    used: Vec<Used>,
    /// Until when returned ports rest.
    resting: BTreeMap<[u8; 6], u64>,
    /// The slot of each port that was ever given out.
    slot_of: BTreeMap<[u8; 6], SlotId>,
    time_ms: u64,
    index: u64,
    moves: u64,
}

impl World {
    fn new() -> Self {
        let shard = |slots: core::ops::Range<u16>, key| {
            [machine(slots.clone(), key), machine(slots, key + 1)]
        };
        Self {
            shards: [shard(0..USED, 1), shard(USED..USED + 1, 3)],
            shard_of: [0; USED as usize],
            versions: vec![],
            used: vec![],
            resting: BTreeMap::new(),
            slot_of: BTreeMap::new(),
            time_ms: 1_000,
            index: 0,
            moves: 0,
        }
    }

    /// Applies an entry on both replicas of a shard, which have to agree.
    fn apply(&mut self, shard: usize, payload: &[u8]) -> Reply {
        FlowMachine::check(payload).unwrap();
        self.index += 1;
        let index = LogIndex(self.index);
        let [one, other] = &mut self.shards[shard];
        let reply = one.apply(index, payload);
        assert_eq!(reply, other.apply(index, payload));
        assert_eq!(one.state_hash(), other.state_hash());
        reply
    }

    fn transact(&mut self, slot: SlotId, writes: &[Write]) -> Outcome {
        let id = TransactionId { client: 1, serial: self.index + 1 };
        let writes = writes.iter().copied().collect();
        let one = Transaction { id, slot, conditions: Default::default(), writes };
        let batch = Batch { time_ms: self.time_ms, transactions: vec![one], seen: vec![] };
        match self.apply(self.shard_of[usize::from(slot.0)], &encode_batch(&batch)) {
            Reply::Outcomes(outcomes) => outcomes[0],
            other => panic!("{other:?}"),
        }
    }

    fn open(&mut self, slot: SlotId, holder: u8) {
        let number = self.index as u16;
        let key = Key::new(
            1,
            17,
            TenantId(0),
            (Endpoint::v4([10, 0, 0, holder], number), { Endpoint::default() }),
        );
        let protocol = 17;
        let holder = [holder; 16];
        let dice = number.into();
        let take = Take { pool: NAT, protocol, holder, like_port: number, dice, wish: Wish::Any };
        let fill = Fill { key_at: None, value_at: Some(0) };
        let put = Write::Put { key, value: Value::ZERO, fill, ttl_s: 0 };
        let Outcome::Committed(_) = self.transact(slot, &[Write::Take(take), put]) else { return };
        let machine = &self.shards[self.shard_of[usize::from(slot.0)]][0];
        let value = machine.reader().get(&key).unwrap().value.to_bytes();
        let endpoint: [u8; 6] = value[..6].try_into().unwrap();
        let [a, b, c, d, high, low] = endpoint;
        let address = Ipv4Addr::new(a, b, c, d);
        let port = u16::from_be_bytes([high, low]);
        let specs = machine.specs.pools();
        assert!(specs.iter().any(|spec| spec.gives_port(address, port)), "it is not given out");
        assert!(self.used.iter().all(|used| used.endpoint != endpoint), "two holders");
        let rests_ms = self.resting.remove(&endpoint);
        assert!(rests_ms.is_none_or(|until_ms| until_ms <= self.time_ms), "it rests");
        assert_eq!(*self.slot_of.entry(endpoint).or_insert(slot), slot, "it moved");
        self.used.push(Used { slot, endpoint, key });
    }

    fn close(&mut self, which: usize) {
        if self.used.is_empty() {
            return;
        }
        let Used { slot, endpoint, key } = self.used.swap_remove(which % self.used.len());
        let back = Write::Return { pool: NAT, protocol: 17, endpoint };
        let outcome = self.transact(slot, &[Write::Delete(key), back]);
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
        self.resting.insert(endpoint, self.time_ms + PORT_HOLD_DOWN_MS);
    }

    /// Makes the next version of the pools.
    fn plan(&mut self, what: u8, choice: u8) {
        let version = self.versions.len() as u64 + 1;
        let last = self.versions.last();
        let mut pools = last.map_or_else(|| vec![founding()], |set| set.pools().to_vec());
        let at = usize::from(choice) % pools.len();
        let pool = pools[at].clone();
        match what {
            0 if pools.len() < 5 => {
                let id = PoolId(pools.len() as u8 + 1);
                pools.push(pool.another_row(id, vec![address(id.0)]).unwrap());
            }
            1 => {
                let is_open = pool.closing().is_empty();
                let closing = pool.addresses().to_vec().into_iter().filter(|_| is_open);
                pools[at] = pool.with_closing(closing);
            }
            _ => {
                // The blocks of the used slots are the first ones.
                let port = 1024 + u16::from(choice) % 8 * 64;
                let ports = pool.addresses().to_vec().into_iter().map(|address| (address, port));
                pools[at] = pool.with_reserved(ports);
            }
        }
        // Without ports for a slot the set is invalid, and nothing changes.
        let entries_max = CAPACITY - (version % 4) as u32;
        self.versions.extend(PoolSet::new(version, entries_max, pools));
    }

    /// Lets a version reach a shard.
    fn order(&mut self, shard: usize, which: usize) {
        if self.versions.is_empty() {
            return;
        }
        let pools = self.versions[which % self.versions.len()].clone();
        self.set_pools(shard, &pools);
    }

    fn set_pools(&mut self, shard: usize, pools: &PoolSet) {
        let before = self.shards[shard][0].specs.version();
        let Reply::System(reply) = self.apply(shard, &encode_pools(pools)) else {
            panic!("not a reply to new pools");
        };
        let expected = PoolsReply::InForce(before.max(pools.version()));
        assert_eq!(PoolsReply::decode(&reply), Some(expected));
    }

    fn step(&mut self, shard: usize, step: Step) -> MoveReply {
        let entry = MoveEntry { time_ms: self.time_ms, number: self.moves, step };
        match self.apply(shard, &entry.encode()) {
            Reply::System(bytes) => MoveReply::decode(&bytes).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn taken(&mut self, shard: usize, ask: TakeOut) -> TakenOut {
        self.shards[shard][0].take_out(ask)
    }

    /// Moves a slot to the other shard, which may lack the last pools of the source.
    fn move_slot(&mut self, slot: SlotId) {
        let from = self.shard_of[usize::from(slot.0)];
        let to = 1 - from;
        self.moves += 1;
        for attempt in 1.. {
            assert!(attempt < 3, "the target knows the pools now");
            self.taken(from, TakeOut::Watch(slot));
            assert_eq!(self.step(to, Step::Begin { attempt, slot }), MoveReply::Done);
            let seal = Step::Seal { slot, to: ShardId(to as u16) };
            assert_eq!(self.step(from, seal), MoveReply::Done);
            let mut last = loop {
                match self.taken(from, TakeOut::Next) {
                    TakenOut::Piece(piece, true) => break *piece,
                    TakenOut::Piece(piece, false) => {
                        assert_eq!(*piece, Piece { mutations: piece.mutations, ..Piece::default() })
                    }
                    other => panic!("{other:?}"),
                }
            };
            let number = self.moves;
            let TakenOut::Pools(pools) = self.taken(from, TakeOut::Pools { number }) else {
                panic!("the slot is sealed");
            };
            last.pools = pools;
            match self.step(to, Step::Show { attempt, pieces: 0, last }) {
                MoveReply::Done => {
                    assert_eq!(self.step(from, Step::Close { slot }), MoveReply::Done);
                    assert_eq!(self.step(to, Step::Adopt { attempt }), MoveReply::Done);
                    break;
                }
                MoveReply::OutOfTurn => {
                    let pools = self.shards[from][0].changed_pools().expect("only later pools");
                    self.set_pools(to, &pools);
                }
                other => panic!("{other:?}"),
            }
        }
        let keys = self.used.iter().filter(|used| used.slot == slot).map(|used| used.key);
        let drop = Step::Drop { keys: keys.collect(), is_last: true };
        assert_eq!(self.step(from, drop), MoveReply::Done);
        self.shard_of[usize::from(slot.0)] = to;
    }

    /// Replaces a replica by one that starts with the founding pools and a snapshot.
    fn replace(&mut self, shard: usize) {
        let snapshot = self.shards[shard][0].snapshot();
        let is_changed = self.shards[shard][0].specs.version() > 0;
        let has_tables = self.shards[shard][0].specs.has_tables();
        let version = SNAPSHOT_VERSION + u32::from(is_changed) + u32::from(has_tables);
        assert_eq!(version_of(&snapshot), version);
        let mut copy = machine(0..0, 9 + self.index);
        copy.install(&snapshot).unwrap();
        assert_eq!(copy.state_hash(), self.shards[shard][0].state_hash());
        assert_eq!(copy.snapshot().len(), snapshot.len());
        self.shards[shard].swap(0, 1);
        self.shards[shard][0] = copy;
    }

    /// The machines' ports are those of the model.
    fn check(&self) {
        let live = |machine: &FlowMachine| {
            let counts = machine.pool_counts().into_iter();
            let held = counts.filter(|((_, slot), _)| machine.slots.contains(*slot));
            held.map(|(_, counts)| counts.live).sum::<u64>()
        };
        let all: u64 = self.shards.iter().map(|[one, _]| live(one)).sum();
        assert_eq!(all, self.used.len() as u64);
        let usage = self.shards.each_ref().map(|[one, _]| one.pool_usage(9).pools);
        assert!(usage.iter().all(|pools| pools.len() == 1), "operators see one pool for each NAT");
        assert_eq!(usage.iter().flatten().map(|pool| pool.live[1]).sum::<u64>(), all);
        assert!(usage.iter().flatten().all(|pool| pool.blocks_held <= pool.blocks));
        for [machine, _] in &self.shards {
            for ClosingAddress { address, live, .. } in machine.find_ports_left().closing {
                let here = self.used.iter().filter(|used| machine.slots.contains(used.slot));
                let on = here.filter(|used| used.endpoint[..4] == address.octets());
                assert_eq!(live, on.count() as u64, "{address}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]
    #[test]
    fn ports_keep_their_holder_and_slot_through_changes_and_moves(
        actions in proptest::collection::vec((0_u8..20, any::<u8>()), 0..150),
    ) {
        let mut world = World::new();
        for (action, choice) in actions {
            let slot = SlotId(u16::from(choice) % USED);
            let which = usize::from(choice) / 2;
            world.time_ms += u64::from(choice) * 100;
            match action {
                0..9 => world.open(slot, choice / 3 % 4),
                9..12 => world.close(which),
                12..14 => world.plan(action - 12, choice),
                14 => world.plan(2, choice),
                15..18 => world.order(usize::from(choice) % 2, which),
                18 => world.move_slot(slot),
                _ => world.replace(usize::from(choice) % 2),
            }
            world.check();
        }
        // All ports come back.
        while !world.used.is_empty() {
            world.close(0);
        }
        world.check();
    }
}

#[test]
fn pools_that_would_move_ports_are_refused_and_late_ones_change_nothing() {
    let mut machine = machine(0..1, 1);
    let first = founding();
    let row = |id: u8| first.another_row(PoolId(id), vec![address(id)]).unwrap();
    let mut set = |version, pools: Vec<PoolSpec>| {
        let before = machine.state_hash();
        let reply = machine.change_pools(PoolSet::new(version, CAPACITY, pools).unwrap());
        (reply, machine.state_hash() != before)
    };
    assert_eq!(set(2, vec![first.clone(), row(4)]), (PoolsReply::InForce(2), true));
    for version in [1, 2] {
        assert_eq!(set(version, vec![first.clone()]), (PoolsReply::InForce(2), false));
    }
    let more = PoolSpec::new(NAT, vec![address(0), address(9)], SLOTS, 2).unwrap();
    let more = more.with_second_address(false);
    let refused = |id| (PoolsReply::Refused(PoolId(id)), false);
    assert_eq!(set(3, vec![more]), refused(0), "other blocks");
    assert_eq!(set(3, vec![first.clone()]), refused(4), "a pool is missing");
    assert_eq!(set(3, vec![first.clone(), row(3), row(4)]), refused(4), "an id in between");
    let slots = PoolSpec::new(NAT, vec![address(0)], 8, 2).unwrap();
    assert_eq!(set(3, vec![slots]), refused(0), "other slots");
    assert_eq!(set(3, vec![first.clone(), row(4), row(5)]), (PoolsReply::InForce(3), true));
}

/// Pools in which slots 0 and 1 have two blocks each at first, and these runs instead of those of
/// slot 0.
fn with_table(version: u64, runs: &[(core::ops::Range<u32>, u16, bool)]) -> PoolSet {
    let run = |(ports, slot, is_open)| PortRun::new(ports, SlotId(slot), is_open);
    let others = (1..SLOTS).map(|slot| (slot * 128..(slot + 1) * 128, slot as u16, true));
    let runs = runs.iter().cloned().chain(others).map(run).collect();
    let pool = founding().with_runs(vec![address(0)], runs).unwrap();
    PoolSet::new(version, CAPACITY, vec![pool]).unwrap()
}

#[test]
fn ports_pass_to_another_slot_only_after_their_rest() {
    let mut world = World::new();
    let drained = |world: &World| {
        let ranges = world.shards[0][0].find_drained_ports().ranges.into_iter();
        ranges.map(|(_, ports)| (ports.start, ports.end)).collect::<Vec<_>>()
    };
    let position = |used: &Used| u16::from_be_bytes([used.endpoint[4], used.endpoint[5]]) - 1024;
    // The flow's port can only be in the upper half of the first block.
    world
        .set_pools(0, &with_table(1, &[(0..32, 0, false), (32..64, 0, true), (64..128, 0, false)]));
    world.open(SlotId(0), 1);
    assert!((32..64).contains(&position(&world.used[0])));
    world.set_pools(0, &with_table(2, &[(0..16, 0, true), (16..128, 0, false)]));
    assert_eq!(drained(&world), [(64, 128)]);

    let passed = with_table(3, &[(0..16, 0, true), (16..128, 1, true)]);
    let is_refused = |world: &mut World| {
        world.apply(0, &encode_pools(&passed)) == Reply::System(PoolsReply::Refused(NAT).encode())
    };
    assert!(is_refused(&mut world), "the port is in use");
    world.close(0);
    world.replace(0);
    assert!(is_refused(&mut world), "the port rests");
    world.time_ms += PORT_HOLD_DOWN_MS;
    world.open(SlotId(0), 1);
    assert_eq!(drained(&world), [(16, 128)]);
    assert!(!is_refused(&mut world));

    // Two slots share the first block now, also in different shards.
    world.slot_of.clear();
    world.move_slot(SlotId(1));
    world.set_pools(1, &passed);
    for holder in 0..4 {
        (0..20).for_each(|_| world.open(SlotId(1), holder));
        (0..8).for_each(|_| world.open(SlotId(0), 1));
    }
    let is_low = |used: &Used| position(used) < 16;
    assert!(world.used.iter().all(|used| is_low(used) == (used.slot == SlotId(0))));
    assert_eq!(world.used.iter().filter(|used| is_low(used)).count(), 16);
    assert!(world.used.iter().any(|used| (16..64).contains(&position(used))));
    world.check();
}

#[test]
fn a_holder_keeps_its_address_when_its_block_passes() {
    let pools = |version, runs: &[(core::ops::Range<u32>, bool)]| {
        let own =
            runs.iter().map(|(ports, is_open)| PortRun::new(ports.clone(), SlotId(0), *is_open));
        let of_others =
            |slot| PortRun::new(slot * 64 + 80_000..slot * 64 + 80_064, SlotId(slot as u16), true);
        let runs = own.chain((1..SLOTS).map(of_others)).collect();
        let pool = founding().with_runs(vec![address(0), address(1)], runs).unwrap();
        PoolSet::new(version, CAPACITY, vec![pool]).unwrap()
    };
    let mut world = World::new();
    world.set_pools(0, &pools(1, &[(0..64, true)]));
    world.open(SlotId(0), 1);
    // The second address has more free blocks.
    world.set_pools(0, &pools(2, &[(0..64, false), (64..128, true), (64_512..65_152, true)]));
    world.open(SlotId(0), 1);
    world.open(SlotId(0), 2);
    assert_eq!(world.used.iter().map(|used| used.endpoint[3]).collect::<Vec<_>>(), [0, 0, 1]);
}

#[test]
fn a_used_block_keeps_its_address() {
    let mut world = World::new();
    world.open(SlotId(0), 1);
    let table = with_table(1, &[(0..128, 0, true)]);
    let runs = table.pools()[0].allotted_runs().unwrap().to_vec();
    let other = founding().with_runs(vec![address(7)], runs).unwrap();
    let machine = &mut world.shards[0][0];
    let moved = PoolSet::new(1, CAPACITY, vec![other]).unwrap();
    assert_eq!(machine.change_pools(moved), PoolsReply::Refused(NAT));
    assert_eq!(machine.change_pools(table), PoolsReply::InForce(1));
}

#[test]
fn an_early_snapshot_brings_back_the_founding_pools() {
    let mut early = machine(0..1, 1);
    let mut late = machine(0..1, 2);
    let row = founding().another_row(PoolId(2), vec![address(2)]).unwrap();
    late.change_pools(PoolSet::new(1, CAPACITY, vec![founding(), row]).unwrap());
    let snapshot = early.snapshot();
    late.install(&snapshot).unwrap();
    assert_eq!((late.specs.version(), late.state_hash()), (0, early.state_hash()));
    let mut newer = snapshot;
    newer[8] = SNAPSHOT_VERSION_MAX as u8 + 1;
    let version = SnapshotError::Version { found: 10, expected: SNAPSHOT_VERSION_MAX };
    assert_eq!(late.install(&newer), Err(version));
}

#[test]
fn a_shard_takes_as_many_entries_as_its_log_allows_and_no_table_counts() {
    let put = |machine: &mut FlowMachine, number: u64| {
        let write = Write::Put {
            key: Key([1, number, 0, 0, 0]),
            value: Value::ZERO,
            fill: Fill::default(),
            ttl_s: 60,
        };
        let transaction = Transaction {
            id: TransactionId { client: 1, serial: number + 1 },
            slot: SlotId(0),
            conditions: Default::default(),
            writes: [write].into_iter().collect(),
        };
        matches!(machine.apply_one(LogIndex(number), 1, &transaction), Outcome::Committed(_))
    };
    let mut machine = machine(0..1, 1).with_entries_max(2);
    let accepted = |machine: &mut FlowMachine, numbers: core::ops::Range<u64>| {
        numbers.filter(|number| put(machine, *number)).count()
    };
    assert_eq!(accepted(&mut machine, 0..4), 2);
    let pools = |version, entries_max| PoolSet::new(version, entries_max, vec![founding()]);
    machine.change_pools(pools(1, 5).unwrap());
    assert_eq!(accepted(&mut machine, 10..20), 3);
    assert_eq!(machine.moves.entries_max(), 5);
    // A lower limit removes nothing, and a replica with another table agrees.
    machine.change_pools(pools(2, 4).unwrap());
    let mut other = self::machine(0..1, 2);
    other.install(&machine.snapshot()).unwrap();
    assert_eq!((machine.table.len(), machine.state_hash()), (5, other.state_hash()));
    assert_eq!((accepted(&mut machine, 20..22), accepted(&mut other, 20..22)), (0, 0));
}

#[test]
fn replies_are_decoded_as_they_were_encoded() {
    for reply in [PoolsReply::InForce(1 << 40), PoolsReply::Refused(PoolId(7))] {
        assert_eq!(PoolsReply::decode(&reply.encode()), Some(reply));
    }
    for bytes in [&[][..], &[0; 8], &[2; 9], &[1; 9], &[0; 10]] {
        assert_eq!(PoolsReply::decode(bytes), None);
    }
}
