//! Tests reads at followers in real stores, with readers on threads of their own.

use nearstate_store::host::clock::boot_now;
use nearstate_store::server::embedded::SHARD;
use nearstate_store::{
    Condition, Embedded, EmbeddedConfig, Endpoint, Entry, Key, KeyHash, NodeId, Outcome, SlotId,
    TableReader, Tally, TenantId, Value, Write,
};
use nearstate_test_rig::stores::{PATIENT_TIMING, until};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const SLOT: SlotId = SlotId(0);

fn key(number: u16) -> Key {
    Key::new(1, 17, TenantId(0), (Endpoint::v4([10, 0, 0, 1], number), Endpoint::default()))
}

/// Returns three stores, the owner first.
async fn form() -> Vec<Embedded> {
    let mut stores = Vec::new();
    for node in 1..=3 {
        let mut config = EmbeddedConfig::new(1, NodeId(node), 1000);
        config.store.timing = PATIENT_TIMING;
        stores.push(config.start("127.0.0.1:0".parse().unwrap()).await.unwrap());
    }
    let owner = Embedded::form_all(&stores).await.unwrap();
    stores.sort_by_key(|store| store.node() != owner);
    stores
}

async fn put(store: &Embedded, key: Key, number: u64) {
    let outcome = store.commit(SLOT, [], [Write::put(key, Value([number; 8]))]).await;
    assert!(matches!(outcome, Ok(Outcome::Committed(_))), "{outcome:?}");
}

/// Reads as a pipe does, and checks the lease afterwards.
fn hit(reader: &TableReader, key: Key, seen: Option<Tally>) -> Option<u64> {
    reader.want_replica_lease();
    let mut entry = Entry::BLANK;
    let wanted = (&key, KeyHash::UNKNOWN);
    let until = reader.get_as_follower(boot_now(), SLOT, wanted, seen, &mut entry)?;
    (boot_now() < until).then_some(entry.value.0[0])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_serve_no_value_older_than_the_last_commit_and_none_that_the_owner_lacks() {
    const LAST: u64 = 200;
    let stores = form().await;
    let committed = Arc::new(AtomicU64::new(0));
    let read = |follower: &Embedded| {
        let (reader, owner) = (follower.reader().clone(), stores[0].reader().clone());
        let committed = committed.clone();
        tokio::task::spawn_blocking(move || {
            let mut found = None;
            while found != Some(LAST) {
                let least = committed.load(Ordering::SeqCst);
                found = hit(&reader, key(0), None);
                assert!(found.is_none_or(|found| found >= least), "{found:?} after {least}");
                let new = key(least as u16 + 1);
                assert!(hit(&reader, new, None).is_none() || owner.get(&new).is_some());
                std::thread::yield_now();
            }
        })
    };
    let readers = [read(&stores[1]), read(&stores[2])];
    for number in 1..=LAST {
        let new = key(number as u16);
        let insertion = [Write::put(new, Value::ZERO)];
        stores[0].commit(SLOT, [Condition::Absent(new)], insertion).await.unwrap();
        put(&stores[0], key(0), number).await;
        committed.store(number, Ordering::SeqCst);
        if number % 8 == 0 {
            until(|| hit(stores[1].reader(), key(0), None)).await;
        }
    }
    for reader in readers {
        reader.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_waits_until_the_lease_of_a_silent_holder_is_over() {
    let stores = form().await;
    let [owner, holder, _] = &stores[..] else { unreachable!() };
    put(owner, key(0), 1).await;
    assert_eq!(owner.store().replica_leases(SHARD).unwrap().holders, []);
    until(|| hit(holder.reader(), key(0), None)).await;
    assert_eq!(owner.store().replica_leases(SHARD).unwrap().holders, [holder.node()]);
    assert!(holder.store().replica_leases(SHARD).unwrap().is_held);
    // The holder runs on, without its connections.
    holder.meet(&[]);
    put(owner, key(0), 2).await;
    assert_ne!(hit(holder.reader(), key(0), None), Some(1));
    assert_eq!(owner.store().replica_leases(SHARD).unwrap().holders, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_gets_a_lease_from_the_next_owner_and_reports_its_packets() {
    let stores = form().await;
    let [old, holder, new] = &stores[..] else { unreachable!() };
    put(old, key(0), 1).await;
    until(|| hit(holder.reader(), key(0), None)).await;
    old.store().transfer_leader(SHARD, new.node()).await.unwrap();
    put(holder, key(0), 2).await;
    for store in [holder, old] {
        assert_eq!(until(|| hit(store.reader(), key(0), None)).await, 2);
    }
    until(|| hit(holder.reader(), key(0), Some(Tally::new(3, 300)))).await;
    until(|| (new.store().upkeep_counts(SHARD)?.told > 0).then_some(())).await;
    assert_eq!(holder.reader().unreported_packets(&key(0)), 0);
}
