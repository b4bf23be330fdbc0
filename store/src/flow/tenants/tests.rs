//! Tenants with equal inside addresses in two shards: quotas, ports, moves, snapshots and removal.

use super::*;
use crate::flow::FlowMachineConfig;
use crate::flow::first_state::FirstState;
use crate::flow::machine::Machine;
use crate::flow::move_steps::{MoveEntry, MoveReply, Step, TakeOut, TakenOut};
use crate::flow::upkeep::UpkeepClock;
use crate::limits::PORT_HOLD_DOWN_MS;
use crate::pools::PortRun;
use crate::table::reader::RegionIdentity;
use crate::transaction::{Fill, Outcome, Take, Transaction, TransactionId, Wish};
use crate::types::{LogIndex, ShardId, Term, Time};
use crate::{Endpoint, Key, PoolSpec, Region, Table, Value};
use core::net::Ipv4Addr;
use std::sync::Arc;

const CAPACITY: u32 = 100;
const SLOTS: u32 = 8;
const SLOT: SlotId = SlotId(4);
const RUN: SlotRun = SlotRun::new(4, 2);
const NAT: PoolId = PoolId(0).of_tenant();

struct Shard {
    machine: FlowMachine,
    serial: u64,
}

fn terms(tenant: u16, version: u64, rows: &[u8]) -> TenantTerms {
    let row = |row: &u8| {
        let run = |(at, slot): (u32, _)| PortRun::new(at * 128..(at + 1) * 128, slot, true);
        let runs = (0_u32..).zip(RUN.slots()).map(run).collect();
        let address = Ipv4Addr::new(198, 19, tenant as u8, *row);
        PoolSpec::of_tenant(PoolId(*row), NAT, address, SLOTS, runs).unwrap()
    };
    let terms = TenantTerms::new(TenantId(tenant), version, RUN).with_entries(20);
    terms.with_pools(rows.iter().map(row).collect())
}

fn key(tenant: u16, port: u16) -> Key {
    let end = Endpoint::v4([10, 0, 0, 2], port);
    Key::new(1, 17, TenantId(tenant), (end, end))
}

fn put(key: Key, fill: Fill) -> Write {
    Write::Put { key, value: Value::ZERO, fill, ttl_s: 0 }
}

impl Shard {
    fn new(slots: &[u16]) -> Self {
        let region = Arc::new(Region::anonymous(Table::bytes_for(CAPACITY).unwrap()).unwrap());
        let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
        let table = Table::format(region, identity, CAPACITY, 7).unwrap();
        let mut held = SlotSet::none(SLOTS);
        slots.iter().for_each(|slot| held.insert(SlotId(*slot)));
        let machine = FlowMachine::new(FlowMachineConfig { table, slots: held, pools: vec![] });
        Self { machine, serial: 0 }
    }

    fn order(&mut self, terms: &[TenantTerms]) {
        for entry in encode_terms(terms.iter().collect()) {
            FlowMachine::check(&entry).unwrap();
            self.machine.apply(LogIndex(1), &entry);
        }
    }

    fn write(&mut self, writes: &[Write]) -> Outcome {
        self.serial += 1;
        let transaction = Transaction {
            id: TransactionId { client: 1, serial: self.serial },
            slot: SLOT,
            writes: writes.iter().copied().collect(),
            ..Transaction::default()
        };
        self.machine.apply_one(LogIndex(self.serial), 1, &transaction)
    }

    /// Adds entries until the shard refuses one. Returns their number.
    fn fill(&mut self, tenant: u16) -> usize {
        let outcomes = (1..).map(|port| self.write(&[put(key(tenant, port), Fill::default())]));
        outcomes.take_while(|outcome| *outcome != Outcome::Refused(Refusal::TableFull)).count()
    }

    fn take(&mut self, tenant: u16, port: u16) -> Result<[u8; 6], Outcome> {
        let holder = key(tenant, port).ends().0.address.octets();
        let take = Take { pool: NAT, protocol: 17, holder, like_port: 0, dice: 1, wish: Wish::Any };
        let fill = Fill { key_at: None, value_at: Some(0) };
        match self.write(&[Write::Take(take), put(key(tenant, port), fill)]) {
            Outcome::Committed(_) => {
                let value = self.machine.table.get(&key(tenant, port)).unwrap().value;
                Ok(value.to_bytes()[..6].try_into().unwrap())
            }
            other => Err(other),
        }
    }

    fn give_back(&mut self, tenant: u16, port: u16, endpoint: [u8; 6]) -> Outcome {
        let back = Write::Return { pool: NAT, protocol: 17, endpoint };
        self.write(&[Write::Delete(key(tenant, port)), back])
    }

    fn step(&mut self, step: Step) -> MoveReply {
        self.machine.move_step(MoveEntry::new(1, step))
    }

    fn blocks(&self) -> Vec<u64> {
        self.machine.tenant_use().iter().map(|used| used.blocks).collect()
    }
}

#[test]
fn a_full_tenant_leaves_the_others_their_room() {
    let mut shard = Shard::new(&[4, 5]);
    shard.order(&[terms(1, 1, &[]), terms(2, 1, &[])]);
    assert_eq!(shard.fill(0), 60, "the cluster's own chain cannot take reserved room");
    assert_eq!([shard.fill(1), shard.fill(2)], [10, 10], "a slot has half of the quota");
    let update = shard.write(&[put(key(1, 1), Fill::default())]);
    assert!(matches!(update, Outcome::Committed(_)), "open flows go on");
    shard.order(&[terms(1, 2, &[]).with_entries(4)]);
    assert!(matches!(shard.write(&[Write::Delete(key(1, 1))]), Outcome::Committed(_)));
    assert_eq!(shard.fill(1), 0, "the tenant is above its new quota");
}

#[test]
fn entries_beyond_the_reserved_ones_take_only_free_room() {
    let sharing = |tenant| terms(tenant, 1, &[]).with_entries(120).with_reserved(Some(10));
    let all = [sharing(1), sharing(2), sharing(3), terms(4, 1, &[])];
    let mut shard = Shard::new(&[4, 5]);
    shard.order(&all);
    assert_eq!(Tenants::read(ByteReader(&shard.machine.tenants.section())).unwrap().all.len(), 4);
    assert_eq!(decode_terms(&encode_terms(all.iter().collect())[0]).unwrap().1, all);
    // 50 of the 90 entries for tenants are reserved, half of them in this slot.
    assert_eq!([1, 2, 4, 0].map(|tenant| shard.fill(tenant)), [45, 5, 10, 10]);
    (1..=7).for_each(|port| _ = shard.write(&[Write::Delete(key(1, port))]));
    assert_eq!(shard.fill(0), 17, "the cluster's own chain takes what has become free");
    assert_eq!(shard.fill(3), 5);
    shard.order(&[terms(3, 2, &[]).with_entries(10)]);
    assert_eq!(shard.machine.table.tenant_entries().unreserved(), 33);
}

#[test]
fn changed_quotas_leave_reserved_entries_and_the_own_chain_their_room() {
    let sharing = terms(1, 1, &[]).with_entries(120).with_reserved(Some(10));
    let mut shard = Shard::new(&[4, 5]);
    shard.order(&[sharing, terms(2, 1, &[]).with_entries(60), terms(4, 1, &[])]);
    assert_eq!(shard.fill(2), 30);
    shard.order(&[terms(2, 2, &[]).with_entries(2)]);
    assert_eq!(shard.fill(1), 34, "the 29 entries above the lower quota are no free room");
    shard.order(&[terms(3, 1, &[])]);
    assert_eq!([4, 0].map(|tenant| shard.fill(tenant)), [10, 10]);
}

#[test]
fn a_tenant_has_its_own_count_of_ports() {
    let mut shard = Shard::new(&[4, 5]);
    shard.order(&[terms(1, 1, &[1]), terms(2, 1, &[0])]);
    (1..=3).for_each(|port| _ = shard.take(1, port).unwrap());
    let count = |tenant| {
        let usage = shard.machine.count_pools(Some(TenantId(tenant)), 8);
        let pools = usage.pools.iter().map(|it| (it.pool, it.blocks_held, it.live[1]));
        (pools.collect::<Vec<_>>(), usage.holders_count)
    };
    assert_eq!(count(1), (vec![(NAT, 1, 3)], 1));
    assert_eq!([count(2), count(3)], [(vec![(NAT, 0, 0)], 0), (vec![], 0)]);
}

#[test]
fn ports_of_tenants_survive_snapshots_backups_and_changed_rows() {
    let mut shard = Shard::new(&[4, 5]);
    assert_eq!(shard.take(1, 1), Err(Outcome::Refused(Refusal::NotThisSlot)));
    shard.order(&[terms(1, 1, &[3]), terms(2, 1, &[3])]);
    let [first, second] = [1, 2].map(|tenant| shard.take(tenant, 1).unwrap());
    assert_eq!((&first[..4], &second[..4]), (&[198, 19, 1, 3][..], &[198, 19, 2, 3][..]));
    shard.order(&[terms(1, 3, &[2, 3]), terms(2, 1, &[9])]);
    shard.order(&[terms(1, 2, &[])]);
    assert_eq!(shard.take(1, 2).unwrap()[..4], first[..4], "the host keeps its block");
    assert!(matches!(shard.give_back(2, 1, second), Outcome::Committed(_)));

    let snapshot = shard.machine.snapshot();
    let mut backup = FirstState::new(shard.machine.slots.clone(), CAPACITY, &[], 1);
    backup.add(&snapshot).unwrap();
    for (state, is_replica) in [(snapshot, true), (backup.finish().unwrap(), false)] {
        let mut other = Shard::new(&[]);
        other.machine.install(&state).unwrap();
        assert!(!is_replica || other.machine.state_hash() == shard.machine.state_hash());
        assert_eq!(other.machine.tenant_use(), shard.machine.tenant_use());
        other.machine.advance_time(PORT_HOLD_DOWN_MS + 1);
        assert_eq!(other.blocks(), [1, 0], "the returned port has rested");
    }
}

#[test]
fn a_slot_takes_the_ports_of_its_tenants_along() {
    let (mut from, mut to) = (Shard::new(&[4]), Shard::new(&[5]));
    from.order(&[terms(1, 1, &[3]), terms(2, 1, &[3])]);
    let ports = [1, 2].map(|tenant| from.take(tenant, 1).unwrap());
    from.machine.take_out(TakeOut::Watch(SLOT));
    assert_eq!(from.step(Step::Seal { slot: SLOT, to: ShardId(2) }), MoveReply::Done);
    let TakenOut::Piece(mut last, true) = from.machine.take_out(TakeOut::Next) else { panic!() };
    let TakenOut::Pools(pools) = from.machine.take_out(TakeOut::Pools { number: 1 }) else {
        panic!("the slot is sealed")
    };
    last.pools = pools;
    let show = |to: &mut Shard, attempt| {
        while to.step(Step::Begin { attempt, slot: SLOT }) == MoveReply::More {}
        to.step(Step::Show { attempt, pieces: 0, last: (*last).clone() })
    };
    assert_eq!(show(&mut to, 1), MoveReply::OutOfTurn, "the target lacks the terms");
    to.order(&[terms(1, 1, &[3]), TenantTerms::removal(TenantId(2), 2)]);
    assert_eq!(show(&mut to, 2), MoveReply::Done);
    assert_eq!(to.step(Step::Adopt { attempt: 2 }), MoveReply::Done);
    to.serial = from.serial;
    assert_eq!((to.blocks(), to.machine.tenant_use()[0].entries), (vec![1], 1));
    let further = to.take(1, 2).unwrap();
    assert!(further != ports[0] && further[..4] == ports[0][..4]);
}

#[test]
fn a_removed_tenant_loses_its_entries_and_ports() {
    let mut shard = Shard::new(&[4, 5]);
    shard.order(&[terms(1, 1, &[3]), terms(2, 1, &[3])]);
    let port = shard.take(1, 1).unwrap();
    assert_eq!([shard.fill(1), shard.fill(2)], [10, 10]);
    shard.order(&[TenantTerms::removal(TenantId(1), 2)]);
    assert!(matches!(shard.give_back(1, 1, port), Outcome::Committed(_)), "a late expiry");
    assert_eq!(shard.fill(1), 0);
    let mut work = Upkeep::new();
    shard.machine.upkeep(&UpkeepClock { time_ms: 1, now: Time(1), term: Term(1) }, &mut work);
    work.expiries.iter().for_each(|expiry| _ = shard.write(&expiry.writes));
    let left: Vec<_> = shard.machine.table.iter().map(|(key, _)| key.tenant()).collect();
    assert_eq!((left, shard.blocks()), (vec![TenantId(2); 10], vec![0]));
    assert_eq!(shard.fill(0), 80, "its room is free");
}
