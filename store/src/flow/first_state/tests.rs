//! Flow machines of an ended cluster, and the machines of a new one that start with their state.

use super::*;
use crate::flow::machine::Machine;
use crate::flow::{FlowMachine, FlowMachineConfig};
use crate::pools::allotment::PortRun;
use crate::table::reader::RegionIdentity;
use crate::transaction::{Fill, Outcome, Take, Transaction, TransactionId, Wish, Write};
use crate::types::PoolId;
use crate::types::{LogIndex, ShardId, SlotId, TenantId};
use crate::{Endpoint, Entry, Key, Region, Table, Value};
use core::net::Ipv4Addr;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const CAPACITY: u32 = 200;
/// Each slot has two blocks of ports.
const SLOTS: u32 = 504;
const THEIR_TIME_MS: u64 = 5_000_000;
const TIME_MS: u64 = 1_800_000_000_000;
/// How long a returned port rests.
const REST_MS: u64 = crate::limits::PORT_HOLD_DOWN_MS;

fn specs() -> Vec<PoolSpec> {
    vec![PoolSpec::new(PoolId(4), vec![Ipv4Addr::new(198, 19, 0, 1)], SLOTS, 1).unwrap()]
}

/// The slots that shard `number` of `shards` holds.
fn slots_of(number: u32, shards: u32) -> SlotSet {
    let mut slots = SlotSet::none(SLOTS);
    let held = (0..SLOTS).filter(|slot| slot % shards == number);
    held.for_each(|slot| slots.insert(SlotId(slot as u16)));
    slots
}

fn machine(slots: SlotSet) -> FlowMachine {
    let region = Arc::new(Region::anonymous(Table::bytes_for(CAPACITY).unwrap()).unwrap());
    let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
    let table = Table::format(region, identity, CAPACITY, 7).unwrap();
    FlowMachine::new(FlowMachineConfig { table, slots, pools: specs() })
}

fn cluster(shards: u32) -> Vec<FlowMachine> {
    (0..shards).map(|number| machine(slots_of(number, shards))).collect()
}

/// A transaction that maps an inside endpoint to an external port, or ends the mapping.
fn mapping(serial: u64, host: u8, port: u16, ends: Option<[u8; 6]>) -> Transaction {
    let inside = Endpoint::v4([10, 0, 0, host], port);
    let key = Key::new(1, 17, TenantId(0), (inside, Endpoint::default()));
    let pool = PoolId(4);
    let protocol = 17;
    let writes: &[Write] = match ends {
        Some(endpoint) => &[Write::Return { pool, protocol, endpoint }, Write::Delete(key)],
        None => {
            let holder = [host; 16];
            let like_port = port;
            let take = Take { pool, protocol, holder, like_port, dice: 0, wish: Wish::Any };
            let fill = Fill { key_at: None, value_at: Some(0) };
            &[Write::Take(take), Write::Put { key, value: Value([serial; 8]), fill, ttl_s: 30 }]
        }
    };
    Transaction {
        id: TransactionId { client: 1 << 32, serial },
        slot: SlotId(u16::from(host)),
        writes: writes.iter().copied().collect(),
        ..Transaction::default()
    }
}

fn apply(machines: &mut [FlowMachine], time_ms: u64, asked: &Transaction) -> Outcome {
    let shard = usize::from(asked.slot.0) % machines.len();
    machines[shard].apply_one(LogIndex(asked.id.serial), time_ms, asked)
}

fn entries(machines: &[FlowMachine]) -> BTreeMap<Key, (Entry, Life)> {
    let all = machines.iter().flat_map(|machine| machine.table.iter_living());
    all.map(|(key, entry, life)| (key, (entry, life))).collect()
}

/// The external endpoints of all mappings.
fn external(machines: &[FlowMachine]) -> Vec<[u8; 6]> {
    let of = |(entry, _): &(Entry, Life)| entry.value.to_bytes()[..6].try_into().unwrap();
    entries(machines).values().map(of).collect()
}

/// Builds the state of a shard of the new cluster from all copies.
fn first_state(slots: SlotSet, copies: &[Vec<u8>]) -> Result<Vec<u8>, SnapshotError> {
    let specs = specs();
    let mut state = FirstState::new(slots, 64, &specs, TIME_MS);
    copies.iter().try_for_each(|copy| state.add(copy))?;
    state.finish()
}

fn restored(copies: &[Vec<u8>], shards: u32) -> Vec<FlowMachine> {
    let mut machines = cluster(shards);
    for (number, machine) in (0..).zip(&mut machines) {
        let state = first_state(slots_of(number, shards), copies).unwrap();
        machine.install(&state).unwrap();
    }
    machines
}

proptest! {
    #[test]
    fn shards_of_another_cluster_become_any_number_of_new_ones(
        opened in prop::collection::btree_set((0..12_u8, 0..8_u16), 1..60),
        ended in prop::collection::vec(any::<prop::sample::Index>(), 0..10),
        shards in 1..5_u32,
        new_shards in 1..5_u32,
    ) {
        let opened: Vec<_> = opened.into_iter().collect();
        let mut old = cluster(shards);
        for (serial, &(host, port)) in (1..).zip(&opened) {
            let done = apply(&mut old, THEIR_TIME_MS, &mapping(serial, host, port, None));
            prop_assert!(matches!(done, Outcome::Committed(_)), "{done:?}");
        }
        let mut serial = 1000;
        let mut resting = BTreeSet::new();
        for which in ended {
            let (host, port) = *which.get(&opened);
            let inside = Endpoint::v4([10, 0, 0, host], port);
            let key = Key::new(1, 17, TenantId(0), (inside, Endpoint::default()));
            let Some((entry, _)) = entries(&old).remove(&key) else { continue };
            let endpoint: [u8; 6] = entry.value.to_bytes()[..6].try_into().unwrap();
            serial += 1;
            apply(&mut old, THEIR_TIME_MS, &mapping(serial, host, port, Some(endpoint)));
            resting.insert(endpoint);
        }
        let copies: Vec<_> = old.iter_mut().map(Machine::snapshot).collect();
        let mut new = restored(&copies, new_shards);

        // All entries are there. Their lifetimes start again.
        let kept = |machines: &[FlowMachine]| -> Vec<_> {
            entries(machines).into_iter().map(|(k, (e, life))| (k, e, life.ttl_s())).collect()
        };
        prop_assert_eq!(kept(&new), kept(&old));
        prop_assert!(entries(&new).values().all(|(_, life)| life.seen_ms() == TIME_MS));
        let ports = |machines: &[FlowMachine]| {
            let all = machines.iter().flat_map(FlowMachine::pool_counts);
            all.map(|(of, counts)| (of, (counts.live, counts.resting))).collect::<BTreeMap<_, _>>()
        };
        prop_assert_eq!(ports(&new), ports(&old));

        // New flows take effect, although the old cluster used their ids. They get free ports.
        let taken: BTreeSet<_> = external(&new).into_iter().collect();
        prop_assert_eq!(taken.len(), external(&new).len());
        for host in 0..12 {
            let asked = mapping(1 + u64::from(host), host, 99, None);
            let done = apply(&mut new, TIME_MS + REST_MS - 1, &asked);
            prop_assert!(matches!(done, Outcome::Committed(_)), "{done:?}");
        }
        let after: BTreeSet<_> = external(&new).into_iter().collect();
        prop_assert_eq!(after.len(), taken.len() + 12);
        prop_assert!(after.is_disjoint(&resting), "a port still rests");
        // Afterwards the returned ports are free again.
        for host in 0..12 {
            apply(&mut new, TIME_MS + REST_MS, &mapping(50 + u64::from(host), host, 98, None));
        }
        prop_assert!(new.iter().flat_map(FlowMachine::pool_counts).all(|(_, c)| c.resting == 0));
    }

    #[test]
    fn damaged_copies_are_refused(at in any::<prop::sample::Index>(), bit in 0..8_u8) {
        let mut old = cluster(1);
        apply(&mut old, THEIR_TIME_MS, &mapping(1, 1, 1, None));
        let mut copy = old[0].snapshot();
        let at = at.index(copy.len());
        prop_assert!(CopyFacts::read(&copy[..at]).is_err());
        copy[at] ^= 1 << bit;
        prop_assert!(CopyFacts::read(&copy).is_err());
        prop_assert!(first_state(slots_of(0, 1), &[copy]).is_err());
    }
}

#[test]
fn each_slot_comes_from_exactly_one_copy() {
    let copies: Vec<_> = cluster(2).iter_mut().map(Machine::snapshot).collect();
    let facts = CopyFacts::read(&copies[1]).unwrap();
    assert_eq!(facts, CopyFacts { slots: slots_of(1, 2), entries: 0 });
    let all = || SlotSet::all(SLOTS);
    assert!(first_state(all(), &copies).is_ok());
    let missing = first_state(all(), &copies[..1]).unwrap_err().to_string();
    assert!(missing.contains("no copy contains"), "{missing}");
    let twice = [copies.clone(), copies].concat();
    let twice = first_state(all(), &twice).unwrap_err().to_string();
    assert!(twice.contains("two copies"), "{twice}");
    let other = machine(SlotSet::all(SLOTS)).snapshot();
    assert!(first_state(SlotSet::all(512), &[other]).is_err());
}

#[test]
fn changed_pools_are_those_of_the_new_shards() {
    let founding = specs().remove(0);
    let row = founding.another_row(PoolId(5), vec![Ipv4Addr::new(198, 19, 0, 9)]).unwrap();
    let runs = vec![PortRun::new(0..96, SlotId(3), true), PortRun::new(96..640, SlotId(8), false)];
    let addresses = vec![Ipv4Addr::new(198, 19, 0, 11), Ipv4Addr::new(198, 19, 0, 10)];
    let table = founding.another_row(PoolId(6), addresses.clone()).unwrap();
    let table = table.with_runs(addresses, runs.clone()).unwrap();
    let changed = PoolSet::new(3, 64, vec![founding, row, table]).unwrap();
    let mut old = cluster(2);
    // One shard of the old cluster has not got the change yet.
    old[1].set_specs(changed.clone());
    let copies: Vec<_> = old.iter_mut().map(Machine::snapshot).collect();
    for machine in restored(&copies, 3) {
        assert_eq!(machine.specs, changed);
        assert_eq!(machine.specs.pools()[2].allotted_runs(), Some(&runs[..]));
    }
}
