//! Tests packet threads' links: transactions, reads and read leases from any node.

use crate::cluster::{Cluster, Node, SHARD, TIMEOUT, config, log};
use nearstate_store::host::clock::boot_now;
use nearstate_store::link::{LINK_CAPACITY, LinkCompletion, LinkFull, PipeLink};
use nearstate_store::net::ways::{self, LeaseWays};
use nearstate_store::server::driver::RegionAddress;
use nearstate_store::{Doorbell, Key, Outcome, ShardId, SlotId, Time, Transaction, TransactionId};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

/// The shard and the slot of all entries.
const PLACE: (ShardId, SlotId) = (SHARD, SlotId(0));

pub(crate) fn transaction(client: u64, serial: u64) -> Transaction {
    Transaction {
        id: TransactionId { client, serial },
        slot: SlotId(0),
        conditions: Default::default(),
        writes: Default::default(),
    }
}

/// Returns a key with the log position that the test machine reads.
fn key(place: u64) -> Key {
    Key([1, 0, 0, 0, place])
}

fn soon() -> Time {
    boot_now().plus_ms(20_000)
}

/// Polls as the packet thread, and waits for the bell, until `count` completions have arrived.
pub(crate) async fn collect(
    mut link: PipeLink,
    bell: Arc<Doorbell>,
    count: usize,
) -> (PipeLink, Vec<LinkCompletion>) {
    let thread = tokio::task::spawn_blocking(move || {
        let mut all = Vec::new();
        let end = soon();
        while all.len() < count {
            let seen = bell.count();
            match link.poll() {
                Some(completion) => all.push(completion),
                None if boot_now() > end => panic!("{} of {count} completions came", all.len()),
                None => drop(bell.wait(seen, TIMEOUT)),
            }
        }
        (link, all)
    });
    thread.await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_and_reads_from_every_node_are_answered_once() {
    let cluster = Cluster::form(&[1, 2, 3]).await;
    let owner = cluster.owner().await;
    log(owner, 42).await;
    for (node, client) in cluster.0.values().zip(1..) {
        let bell = Arc::new(Doorbell::new().unwrap());
        let mut link = node.store.pipe_link(client, bell.clone());
        for serial in 1..=200 {
            link.submit(serial, SHARD, &transaction(client, serial), soon()).unwrap();
        }
        for place in 0..2 {
            link.post_read(1000 + place, PLACE, &key(place), soon()).unwrap();
        }
        let (mut link, all) = collect(link, bell, 202).await;
        assert_eq!(link.poll(), None);
        assert_eq!(link.leader(SHARD), Some(owner.id()));
        let mut outcomes = BTreeMap::new();
        let mut found = BTreeMap::new();
        for completion in all {
            match completion {
                LinkCompletion::Transaction { token, outcome } => {
                    assert!(matches!(outcome, Ok(Outcome::Committed(_))), "{outcome:?}");
                    assert_eq!(outcomes.insert(token, outcome), None);
                }
                LinkCompletion::Read { token, answer } => {
                    let (entry, until) = answer.expect("the owner lives");
                    assert!(until > Time(0) && until < soon());
                    found.insert(token, entry.map(|entry| entry.value.0[0]));
                }
            }
        }
        assert_eq!(outcomes.len(), 200);
        assert_eq!(found, BTreeMap::from([(1000, Some(42)), (1001, None)]));
    }
    assert_eq!(owner.held.lock().unwrap().done.len(), 600);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_complete_after_their_owner_died() {
    let mut cluster = Cluster::form(&[1, 2, 3]).await;
    let id = cluster.owner().await.id();
    let node = cluster.0.values().find(|node| node.id() != id).unwrap().id();
    let bell = Arc::new(Doorbell::new().unwrap());
    let mut link = cluster.0[&node].store.pipe_link(1, bell.clone());
    link.submit(1, SHARD, &transaction(1, 1), soon()).unwrap();
    let (mut link, _) = collect(link, bell.clone(), 1).await;
    let old = cluster.0.remove(&id).unwrap();
    for serial in 2..=50 {
        link.submit(serial, SHARD, &transaction(1, serial), soon()).unwrap();
    }
    old.store.shutdown().await;
    let (_, all) = collect(link, bell, 49).await;
    for completion in all {
        let LinkCompletion::Transaction { outcome, .. } = completion else {
            panic!("{completion:?}")
        };
        assert!(matches!(outcome, Ok(Outcome::Committed(_))), "{outcome:?}");
    }
    let owner = cluster.owner().await;
    assert_eq!(owner.held.lock().unwrap().done.len(), 50);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unanswered_requests_end_at_their_deadline_and_a_full_link_refuses_more() {
    let node = Node::start(config(1)).await;
    let bell = Arc::new(Doorbell::new().unwrap());
    let mut link = node.store.pipe_link(1, bell.clone());
    for token in 0..LINK_CAPACITY as u64 {
        let deadline = boot_now().plus_ms(20);
        match token % 3 {
            0 => link.post_read(token, PLACE, &key(0), deadline).unwrap(),
            1 => link.submit(token, SHARD, &transaction(1, token), deadline).unwrap(),
            _ => link.submit(token, ShardId(9), &transaction(1, token), deadline).unwrap(),
        }
    }
    assert_eq!(link.submit(0, SHARD, &transaction(1, 1), soon()), Err(LinkFull));
    assert_eq!(link.post_read(0, PLACE, &key(0), soon()), Err(LinkFull));
    let (mut link, all) = collect(link, bell, LINK_CAPACITY).await;
    assert!(all.iter().all(|completion| matches!(
        completion,
        LinkCompletion::Read { answer: None, .. }
            | LinkCompletion::Transaction { outcome: Err(_), .. }
    )));
    link.submit(0, SHARD, &transaction(1, 1), soon()).unwrap();
    node.store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_leases_are_granted_renewed_and_follow_the_owner() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let path = dir.path().join(format!("region-{id}"));
        std::fs::write(&path, b"here").unwrap();
        nodes.push(Node::start_with(config(id), Some(RegionAddress { path })).await);
    }
    let cluster = Cluster::form_of(nodes).await;
    let owner = cluster.owner().await;
    let reader = cluster.others(owner)[0];
    let bell = Arc::new(Doorbell::new().unwrap());
    let mut link = reader.store.pipe_link(1, bell);
    let wait = async |link: &mut PipeLink, owner: &Node| loop {
        if let Some(grant) = link.grant(SHARD).filter(|grant| grant.owner == owner.id()) {
            break grant;
        }
        tokio::task::yield_now().await;
    };
    let grant = tokio::time::timeout(TIMEOUT, wait(&mut link, owner)).await.unwrap();
    assert_eq!(grant.path, dir.path().join(format!("region-{}", owner.id().0)));
    assert_eq!(grant.generation, owner.status().term.0);
    assert!(grant.valid_until() <= owner.lease.until(), "a read lease outlasts its owner's");
    let first = grant.valid_until();
    let renewed = async {
        // The read lease is renewed while it is used.
        while grant.valid_until() <= first {
            assert!(link.grant(SHARD).is_some());
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, renewed).await.expect("never renewed");

    // After the hand-over: the old read lease ended before the new owner's lease started.
    owner.store.transfer_leader(SHARD, reader.id()).await.unwrap();
    assert!(grant.valid_until() <= boot_now());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_owner_names_the_ways_to_its_memory() {
    let path = PathBuf::from("/dev/shm/a-region");
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let region = RegionAddress { path: path.clone() };
        nodes.push(Node::start_with(config(id), Some(region)).await);
    }
    let cluster = Cluster::form_of(nodes).await;
    let owner = cluster.owner().await;
    let others = cluster.others(owner);
    let ask = async |node: &Node| {
        let answer = others[0].store.call(node.id(), ways::question(SHARD), TIMEOUT).await;
        LeaseWays::decode(&answer.unwrap())
    };
    let asked = boot_now();
    let lease = loop {
        // On a loaded host the lease may end for a moment.
        if let Some(lease) = ask(owner).await {
            break lease;
        }
    };
    assert_eq!(lease.way(ways::FILE), path.to_str().map(str::as_bytes));
    assert_eq!(lease.generation, owner.status().term.0);
    assert!(asked.plus_ns(lease.left_ns) <= owner.lease.until(), "it outlasts its owner's lease");
    assert_eq!(ask(others[1]).await, None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_removed_from_the_group_finds_every_later_owner() {
    let cluster = Cluster::form(&[1, 2, 3, 4]).await;
    let owner = cluster.owner().await;
    let others = cluster.others(owner);
    let gone = others[0];
    let successor = others[1];
    let rest: Vec<_> = cluster.0.keys().copied().filter(|id| *id != gone.id()).collect();
    owner.store.change_voters(SHARD, rest).await.unwrap();
    gone.store.set_part(SHARD, false);
    let bell = Arc::new(Doorbell::new().unwrap());
    let mut link = gone.store.pipe_link(1, bell.clone());
    link.submit(1, SHARD, &transaction(1, 1), soon()).unwrap();
    let (mut link, _) = collect(link, bell.clone(), 1).await;
    // Its copy of the log still names the old owner, which runs but no longer owns the shard.
    owner.store.transfer_leader(SHARD, successor.id()).await.unwrap();
    successor.until(|status| status.owns(boot_now())).await;
    let before = gone.status().term;
    link.submit(2, SHARD, &transaction(1, 2), soon()).unwrap();
    let (_, all) = collect(link, bell, 1).await;
    let [LinkCompletion::Transaction { outcome: Ok(Outcome::Committed(_)), .. }] = all[..] else {
        panic!("{all:?}")
    };
    assert_eq!(gone.status().term, before, "it does not stand for election");
    cluster.stop().await;
}
