//! Tests keepalives between nodes, and how nodes find the owner after wrong information.

use crate::cluster::{CLUSTER, Cluster, Node, SHARD, TIMEOUT, config, log};
use nearstate_store::NodeId;
use nearstate_store::consensus::{ProposeError, ShardStatus};
use nearstate_store::host::clock::boot_now;
use nearstate_store::net::frame::{self, FrameKind};
use nearstate_store::net::messages::Hello;
use nearstate_store::types::Time;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

fn heard(node: &Node, of: NodeId) -> Time {
    let contacts = node.store.peer_contacts();
    contacts.iter().find(|(id, _)| *id == of).map_or(Time(0), |(_, at)| *at)
}

/// Waits until `node` has received bytes from another node `times` more times.
async fn until_heard(node: &Node, of: NodeId, times: usize) {
    let counted = async {
        let mut last = heard(node, of);
        let mut left = times;
        while left > 0 {
            tokio::task::yield_now().await;
            let now = heard(node, of);
            if now > last {
                (last, left) = (now, left - 1);
            }
        }
    };
    tokio::time::timeout(TIMEOUT, counted).await.expect("nothing was received from it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_peers_send_keepalives_and_a_hanging_peer_does_not_count_as_alive() {
    // Neither node is in a group, so there are no heartbeats.
    let one = Node::start(config(1)).await;
    let two = Node::start(config(2)).await;
    one.store.set_peers(&[(two.id(), two.address)]);
    two.store.set_peers(&[(one.id(), one.address)]);
    until_heard(&one, two.id(), 1).await;

    // A third node sends a hello and then nothing, like a process that hangs.
    let mut bytes = Vec::new();
    let hello = Hello { cluster: CLUSTER, lineage: 0, from: 3, to: 1, nonce: 7 };
    frame::encode(FrameKind::Hello, 0, &hello.encode().unwrap(), &mut bytes);
    #[expect(clippy::disallowed_methods, reason = "tests own sockets")]
    let mut silent = TcpStream::connect(one.address).await.unwrap();
    silent.write_all(&bytes).await.unwrap();
    let known = async {
        while heard(&one, NodeId(3)) == Time(0) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, known).await.expect("its hello is not heard");

    let at = heard(&one, NodeId(3));
    until_heard(&one, two.id(), 5).await;
    until_heard(&two, one.id(), 5).await;
    assert_eq!(heard(&one, NodeId(3)), at, "a silent peer counts as alive");
    drop(silent);
    one.store.shutdown().await;
    two.store.shutdown().await;
}

async fn retry(done: impl AsyncFn() -> bool) {
    let tried = async {
        while !done().await {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, tried).await.expect("never done");
}

/// A node that is no member learns the owner from other nodes only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_outside_the_group_finds_the_new_owner_after_the_old_one_died() {
    let mut cluster = Cluster::form(&[1, 2, 3]).await;
    let id = cluster.owner().await.id();
    let asker = Node::start(config(4)).await;
    let book: Vec<_> = cluster.0.values().map(|node| (node.id(), node.address)).collect();
    asker.store.set_peers(&book);
    assert_eq!(log(&asker, 5).await, 5);
    // The second call uses the owner learned from the first one.
    assert_eq!(log(&asker, 6).await, 11);
    let old = cluster.0.remove(&id).unwrap();
    old.store.shutdown().await;
    drop(old);
    let asked = async {
        // The connection may break after the request was sent. Then the outcome is unknown, and the
        // request is repeated.
        loop {
            match asker.store.propose_within(SHARD, 0_u64.to_le_bytes().to_vec(), TIMEOUT).await {
                Err(ProposeError::Unknown) => {}
                other => break other,
            }
        }
    };
    assert!(asked.await.is_ok());
    asker.store.shutdown().await;
    cluster.stop().await;
}

/// A node that was removed from the group receives no message from later leaders.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_finds_a_later_leader() {
    let mut cluster = Cluster::form(&[1, 2, 3]).await;
    let id = cluster.owner().await.id();
    cluster.0.insert(NodeId(4), Node::start(config(4)).await);
    cluster.share_addresses();
    let owner = &cluster.0[&id];
    retry(async || owner.store.add_learner(SHARD, NodeId(4)).await.is_ok()).await;
    let removed = &cluster.0[&NodeId(4)];
    removed.until(|status| status.leader == Some(id)).await;
    retry(async || owner.store.remove_learner(SHARD, NodeId(4)).await.is_ok()).await;
    owner.until(|status| status.learners.is_empty() && !status.changing).await;

    let successor = cluster.0.keys().find(|node| **node != id && node.0 != 4).copied().unwrap();
    retry(async || owner.store.transfer_leader(SHARD, successor).await.is_ok()).await;
    let leads = |status: &ShardStatus| status.leader.is_some_and(|leader| leader != id);
    owner.until(leads).await;
    let removed = &cluster.0[&NodeId(4)];
    assert_eq!(removed.status().leader, Some(id), "the removed node still names the old leader");
    assert_eq!(log(removed, 9).await, 9);
    cluster.stop().await;
}

/// The other voter that should take over is dead. The group elects another leader, and the old one
/// gets no further lease in the term of its offer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_loses_its_lease_even_if_its_successor_is_dead() {
    let mut cluster = Cluster::form(&[1, 2, 3]).await;
    let id = cluster.owner().await.id();
    let successor = cluster.0.keys().find(|node| **node != id).copied().unwrap();
    log(&cluster.0[&id], 1).await;
    cluster.0.remove(&successor).unwrap().store.shutdown().await;
    let owner = &cluster.0[&id];
    let term = owner.status().term;
    // The third node may have won an election meanwhile. Then there is nothing to offer.
    let _ = owner.store.transfer_leader(SHARD, successor).await;
    let seen = owner.status();
    assert!(seen.term > term || !owner.lease.is_valid(boot_now()), "{seen:?}");
    for node in cluster.0.values() {
        node.until(|status| status.term > term && status.leader.is_some()).await;
    }
    assert_eq!(log(cluster.owner().await, 2).await, 3);
    cluster.stop().await;
}
