//! Tests changes of groups: new members, snapshots and hand-overs.

use crate::cluster::{Cluster, Node, SHARD, config, log};
use nearstate_store::consensus::{ChangeError, Compaction, Role};
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::StoreConfig;
use nearstate_store::{NodeId, Term};

pub(crate) async fn retry<F: Future<Output = Result<(), ChangeError>>>(change: impl Fn() -> F) {
    let done = async {
        while let Err(error) = change().await {
            assert_eq!(error, ChangeError::InProgress);
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(crate::cluster::TIMEOUT, done).await.expect("the group never changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_of_one_grows_to_three_and_a_lost_voter_is_replaced() {
    let mut cluster = Cluster::form(&[1]).await;
    for number in 1..=5 {
        log(cluster.owner().await, number).await;
    }
    for id in [2, 3] {
        cluster.0.insert(NodeId(id), Node::start(config(id)).await);
        cluster.share_addresses();
        let owner = &cluster.0[&NodeId(1)];
        retry(|| owner.store.add_learner(SHARD, NodeId(id))).await;
        cluster.0[&NodeId(id)].until_sums(5).await;
    }
    let first = &cluster.0[&NodeId(1)];
    let voters = vec![NodeId(1), NodeId(2), NodeId(3)];
    retry(|| first.store.change_voters(SHARD, voters.clone())).await;
    for node in cluster.0.values() {
        node.until(|status| status.voters == voters && !status.changing).await;
    }

    // The first node dies, and a fourth replaces it.
    cluster.0.remove(&NodeId(1)).unwrap().store.shutdown().await;
    cluster.0.insert(NodeId(4), Node::start(config(4)).await);
    cluster.share_addresses();
    for id in [2, 3] {
        let gone = |status: &nearstate_store::consensus::ShardStatus| {
            status.leader.is_some_and(|leader| leader != NodeId(1))
        };
        cluster.0[&NodeId(id)].until(gone).await;
    }
    let leader = cluster.0[&NodeId(2)].status().leader.unwrap();
    let owner = &cluster.0[&leader];
    owner.until(|status| status.owns(boot_now())).await;
    log(owner, 6).await;
    retry(|| owner.store.add_learner(SHARD, NodeId(4))).await;
    cluster.0[&NodeId(4)].until_sums(6).await;
    let voters = vec![NodeId(2), NodeId(3), NodeId(4)];
    retry(|| owner.store.change_voters(SHARD, voters.clone())).await;
    let seen = cluster.0[&NodeId(4)].until(|status| status.voters == voters).await;
    assert!(seen.learners.is_empty());
    assert_eq!(cluster.0[&NodeId(4)].sums(), [1, 2, 3, 4, 5, 6]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_catches_up_from_a_snapshot() {
    let first =
        Node::start_with(StoreConfig { compaction: Compaction::after(20), ..config(1) }, None)
            .await;
    let mut cluster = Cluster::form_of(vec![first]).await;
    cluster.owner().await;
    for number in 1..=100 {
        log(&cluster.0[&NodeId(1)], number).await;
    }
    cluster.0.insert(
        NodeId(2),
        Node::start_with(StoreConfig { compaction: Compaction::after(20), ..config(2) }, None)
            .await,
    );
    cluster.share_addresses();
    let owner = &cluster.0[&NodeId(1)];
    retry(|| owner.store.add_learner(SHARD, NodeId(2))).await;
    let newcomer = &cluster.0[&NodeId(2)];
    newcomer.until_sums(100).await;
    assert_eq!(newcomer.sums(), (1..=100).collect::<Vec<u64>>());
    assert!(newcomer.held.lock().unwrap().installed >= 1, "it came by the log");
    log(owner, 101).await;
    newcomer.until_sums(101).await;
    retry(|| owner.store.remove_learner(SHARD, NodeId(2))).await;
    owner.until(|status| status.learners.is_empty()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_after_the_lease_and_nothing_is_lost() {
    let cluster = Cluster::form(&[1, 2, 3]).await;
    let owner = cluster.owner().await;
    log(owner, 1).await;
    let successor = cluster.others(owner)[0];
    successor.until_sums(1).await;
    assert_eq!(
        owner.store.transfer_leader(SHARD, NodeId(9)).await,
        Err(ChangeError::NotMember(NodeId(9)))
    );
    assert_eq!(
        successor.store.transfer_leader(SHARD, successor.id()).await,
        Err(ChangeError::NotLeader(Some(owner.id())))
    );
    let others = cluster.others(owner).iter().map(|node| node.id()).collect();
    assert_eq!(owner.store.change_voters(SHARD, others).await, Err(ChangeError::RemovesLeader));
    owner.store.transfer_leader(SHARD, successor.id()).await.unwrap();
    let now = boot_now();
    assert!(!owner.lease.is_valid(now), "the old owner's lease outlasts the hand-over");
    successor
        .until(|status| status.leader == Some(successor.id()) && status.owns(boot_now()))
        .await;
    assert_eq!(log(owner, 2).await, 3);
    assert_eq!(successor.sums(), [1, 2]);
    cluster.stop().await;
}

/// Like a table that cannot store an entry. If the replica continued, its state would differ.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_of_the_machine_stops_its_replica_and_ends_its_lease() {
    let cluster = Cluster::form(&[1]).await;
    let owner = cluster.owner().await;
    let batch = nearstate_store::encode_batch(&Default::default());
    // The test machine reads 8 bytes as a number. The sum overflows here, and the machine panics.
    for number in [u64::MAX, 1] {
        let payload = number.to_le_bytes().to_vec();
        let _ = owner.store.propose(SHARD, payload).await;
    }
    owner.until(|status| status.role == Role::Stopped).await;
    assert!(!owner.lease.is_valid(boot_now()));
    assert!(owner.store.propose(SHARD, batch).await.is_err());
    cluster.stop().await;
}

/// Two of three nodes are lost for good, and the third may not know the last term of the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_without_a_majority_continues_with_one_replica_on_request() {
    for was_owner in [true, false] {
        continue_with_one(was_owner).await;
    }
}

async fn continue_with_one(was_owner: bool) {
    let mut cluster = Cluster::form(&[1, 2, 3]).await;
    for number in 1..=5 {
        log(cluster.owner().await, number).await;
    }
    let owner = cluster.owner().await.id();
    let left = [1, 2, 3].map(NodeId).into_iter().find(|id| (*id == owner) == was_owner).unwrap();
    let gone: Vec<NodeId> = [1, 2, 3].map(NodeId).into_iter().filter(|id| *id != left).collect();
    cluster.0[&left].until_sums(5).await;
    for id in &gone {
        cluster.0.remove(id).unwrap().store.shutdown().await;
    }
    let owner = left;
    let left = &cluster.0[&owner];
    let seen = Term(left.status().term.0 + if was_owner { 0 } else { 100 });
    assert!(!left.store.go_on_without(SHARD, &[owner], seen), "a living node is not lost");
    assert!(left.store.go_on_without(SHARD, &gone, seen));
    let status = left.until(|status| status.owns(boot_now()) && status.term >= seen).await;
    assert_eq!(status.term > seen, !was_owner);
    assert_eq!(log(left, 6).await, 21);
    left.until(|status| status.voters == [owner] && !status.changing).await;

    // The group is an ordinary one again.
    cluster.0.insert(NodeId(4), Node::start(config(4)).await);
    cluster.share_addresses();
    let left = &cluster.0[&owner];
    let new = &cluster.0[&NodeId(4)];
    retry(|| left.store.add_learner(SHARD, NodeId(4))).await;
    new.until_sums(6).await;
    retry(|| left.store.change_voters(SHARD, vec![owner, NodeId(4)])).await;
    let voters = vec![owner, NodeId(4)];
    new.until(|status| status.voters == voters && !status.changing).await;
    assert_eq!(log(new, 7).await, 28);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_continues_alone_after_it_offered_its_shard_to_a_lost_member() {
    let mut cluster = Cluster::form(&[1, 2]).await;
    log(cluster.owner().await, 1).await;
    let owner = cluster.owner().await.id();
    let heir = NodeId(3 - owner.0);
    cluster.0.remove(&heir).unwrap().store.shutdown().await;
    let left = &cluster.0[&owner];
    assert!(left.store.transfer_leader(SHARD, heir).await.is_err());
    assert!(left.store.go_on_without(SHARD, &[heir], left.status().term));
    left.until(|status| status.owns(boot_now()) && status.voters == [owner]).await;
    assert_eq!(log(left, 2).await, 3);
    cluster.stop().await;
}
