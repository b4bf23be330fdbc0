//! Tests durable replicas: stores that restart with the directories of earlier ones.

use crate::cluster::{Cluster, Node, SHARD, SumMachine, TIMEOUT, config, log};
use crate::links::{collect, transaction};
use nearstate_store::consensus::{Compaction, ProposeError};
use nearstate_store::disk::{self, DiskConfig, DiskError, Durability, SEGMENT_BYTES_MIN};
use nearstate_store::host::clock::boot_now;
use nearstate_store::link::{LinkCompletion, Undecided};
use nearstate_store::server::driver::{StartError, StoreConfig};
use nearstate_store::server::{StoppedError, StoppedReplica};
use nearstate_store::{Doorbell, Machine, NodeId};
use nearstate_test_needs::{Need, skip};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

fn home(directory: &Path, node: u64) -> PathBuf {
    directory.join(format!("n{node}"))
}

fn on(directory: PathBuf, node: u64) -> StoreConfig {
    let disk = DiskConfig { segment_bytes: SEGMENT_BYTES_MIN, ..DiskConfig::new(directory) };
    StoreConfig { durability: Durability::Disk(disk), ..config(node) }
}

async fn start(directory: &Path, node: u64, compaction: Compaction) -> Node {
    Node::start_with(StoreConfig { compaction, ..on(home(directory, node), node) }, None).await
}

/// Starts all nodes with the contents of their directories.
async fn start_all(directory: &Path, compaction: Compaction) -> Cluster {
    let nodes = [1, 2, 3].map(|node| start(directory, node, compaction));
    let nodes = futures::future::join_all(nodes).await;
    let cluster = Cluster(nodes.into_iter().map(|node| (node.id(), node)).collect());
    cluster.share_addresses();
    cluster
}

async fn form(directory: &Path, compaction: Compaction) -> Cluster {
    let cluster = start_all(directory, compaction).await;
    let voters: Vec<NodeId> = cluster.0.keys().copied().collect();
    cluster.0[&NodeId(1)].store.initialize(SHARD, &voters).await.unwrap();
    cluster
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.as_ref().unwrap().path();
        let to = to.join(entry.unwrap().file_name());
        if path.is_dir() {
            copy(&path, &to);
        } else {
            std::fs::copy(&path, &to).unwrap();
        }
    }
}

/// Writes at least a hundred numbers, and more until every node has a snapshot on disk, if
/// compaction is enabled. Returns the last number. Nodes check only periodically whether a snapshot
/// is due.
async fn fill(directory: &Path, nodes: &[u64], owner: &Node, compaction: Compaction) -> u64 {
    let has_snapshot = |node: &u64| {
        let shard = home(directory, *node).join("shard-1");
        let mut names = std::fs::read_dir(shard).unwrap().map(|entry| entry.unwrap().file_name());
        names.any(|name| name.to_str().is_some_and(|name| name.starts_with("snapshot-")))
    };
    let compacts = compaction != Compaction::default();
    let mut last = 0;
    while last < 100 || compacts && !nodes.iter().all(has_snapshot) {
        last += 1;
        log(owner, last).await;
    }
    last
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_restores_all_data_after_a_full_stop() {
    // More bytes than the payloads of all entries, because each entry counts with its overhead.
    let by_bytes = Compaction { bytes: 2_000, ..Compaction::default() };
    for compaction in [Compaction::default(), Compaction::after(20), by_bytes] {
        let scratch = tempfile::tempdir().unwrap();
        let cluster = form(scratch.path(), compaction).await;
        let owner = cluster.owner().await;
        let mut last = fill(scratch.path(), &[1, 2, 3], owner, compaction).await;
        let term = owner.status().term;
        cluster.stop().await;

        let cluster = start_all(scratch.path(), compaction).await;
        let owner = cluster.owner().await;
        assert!(owner.status().term > term, "the vote was forgotten");
        last += 1;
        assert_eq!(log(owner, last).await, last * (last + 1) / 2);
        for node in cluster.0.values() {
            node.until_sums(last as usize).await;
            assert_eq!(node.sums(), (1..=last).collect::<Vec<_>>());
            let installed = node.held.lock().unwrap().installed;
            assert_eq!(installed > 0, compaction != Compaction::default(), "{compaction:?}");
        }
        cluster.stop().await;
        let report = disk::verify(&home(scratch.path(), 1)).unwrap();
        assert!(report.is_usable(), "{report:?}");
        assert_eq!(report.shards[0].name, "shard-1");
        assert!(report.shards[0].last.is_some_and(|at| at.0 >= last), "{report:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_of_a_stopped_replica_can_be_inspected() {
    for compaction in [Compaction::default(), Compaction::after(20)] {
        let scratch = tempfile::tempdir().unwrap();
        let home = home(scratch.path(), 1);
        let node = start(scratch.path(), 1, compaction).await;
        node.store.initialize(SHARD, &[node.id()]).await.unwrap();
        node.until(|status| status.owns(boot_now())).await;
        let last = fill(scratch.path(), &[1], &node, compaction).await;
        let refused = StoppedReplica::open(&home, SHARD);
        assert!(matches!(refused, Err(StoppedError::Disk(DiskError::InUse(_)))), "{refused:?}");
        let live = node.store.inspect(SHARD, true).await.unwrap();
        node.store.shutdown().await;

        for _ in 0..2 {
            let replica = StoppedReplica::open(&home, SHARD).unwrap();
            assert_eq!((replica.identity().node, replica.last_log()), (node.id(), live.applied));
            let mut machine = SumMachine(std::sync::Arc::default());
            assert_eq!(replica.play(&mut machine).unwrap(), live.applied);
            assert_eq!(Some(Machine::state_hash(&machine)), live.state_hash);
            let held = machine.0.lock().unwrap();
            assert_eq!(held.sums, (1..=last).collect::<Vec<_>>());
            assert_eq!(
                held.installed > 0,
                compaction == Compaction::after(20),
                "whether from a snapshot"
            );
        }
        let other = StoppedReplica::open(&home, nearstate_store::ShardId(9));
        assert!(matches!(other, Err(StoppedError::Empty)), "{other:?}");
        assert!(!home.join("shard-9").exists(), "an inspection creates no files");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_are_in_the_files_at_once() {
    let scratch = tempfile::tempdir().unwrap();
    let cluster = form(scratch.path(), Compaction::default()).await;
    let owner = cluster.owner().await;
    for number in 1..=30 {
        log(owner, number).await;
    }
    // A copy of the files at this moment stands for the death of all nodes.
    let image = tempfile::tempdir().unwrap();
    copy(scratch.path(), image.path());
    for number in 31..=40 {
        log(owner, number).await;
    }
    cluster.stop().await;
    let cluster = start_all(image.path(), Compaction::default()).await;
    let owner = cluster.owner().await;
    assert_eq!(log(owner, 1000).await, 465 + 1000);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_accepts_one_process_and_one_replica() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), 1, Compaction::default()).await;
    let again = Node::try_start(on(home(scratch.path(), 1), 1), None).await;
    let said = again.err().unwrap().to_string();
    assert!(said.contains("in use by another process"), "{said}");
    node.store.shutdown().await;
    let other = StoreConfig { nonce: 77, ..on(home(scratch.path(), 1), 1) };
    let Err(error) = Node::try_start(other, None).await else { panic!("it started") };
    assert!(error.to_string().contains("incarnation"), "{error}");
    let lost = Durability::Disk(DiskConfig {
        must_exist: true,
        ..DiskConfig::new(scratch.path().join("nowhere"))
    });
    let lost = StoreConfig { durability: lost, ..config(1) };
    let Err(error) = Node::try_start(lost, None).await else { panic!("it started") };
    let StartError::Disk { source, .. } = error else { panic!("{error}") };
    assert!(source.is_loss(), "{source}");
    start(scratch.path(), 1, Compaction::default()).await.store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_replica_does_not_start_and_its_host_rejoins_under_a_new_id() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = form(scratch.path(), Compaction::default()).await;
    let owner = cluster.owner().await;
    for number in 1..=50 {
        log(owner, number).await;
    }
    let victim = cluster.others(owner)[0].id();
    cluster.0[&victim].until_sums(50).await;
    cluster.0.remove(&victim).unwrap().store.shutdown().await;
    let directory = home(scratch.path(), victim.0);
    let segment = directory.join("shard-1/log-0000000000000001.segment");
    let mut bytes = std::fs::read(&segment).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&segment, bytes).unwrap();

    let started = Node::try_start(on(directory.clone(), victim.0), None).await;
    let Err(StartError::Disk { source, .. }) = started else { panic!("it started") };
    assert!(source.is_loss(), "{source}");
    assert!(source.to_string().contains("byte"), "{source}");
    assert!(!disk::verify(&directory).unwrap().is_usable());
    let aside = disk::set_aside(&directory).unwrap();
    assert!(aside.to_string_lossy().ends_with(".damaged"));
    assert!(aside.join("shard-1/log-0000000000000001.segment").exists());

    // A new node on the same host.
    cluster.0.insert(NodeId(4), start(scratch.path(), 4, Compaction::default()).await);
    cluster.share_addresses();
    let owner = cluster.owner_of_those_that_know().await;
    let learning = async {
        while owner.store.add_learner(SHARD, NodeId(4)).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, learning).await.unwrap();
    cluster.0[&NodeId(4)].until_sums(50).await;
    cluster.stop().await;
}

/// A file system of one megabyte. Mounting it requires root.
struct Small(tempfile::TempDir);

impl Small {
    fn new() -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        // The system call is used instead of the `mount` program: a child process briefly inherits
        // all open files of this process, and with them the locks of other tests' stores.
        let flags = MountFlags::empty();
        let options = c"size=1m";
        match mount("small", directory.path(), "tmpfs", flags, options) {
            Ok(()) => Some(Self(directory)),
            Err(error) => {
                skip(Need::Root, format!("a small file system cannot be mounted: {error}"));
                None
            }
        }
    }

    /// Fills the remaining room.
    fn fill(&self) -> PathBuf {
        use std::io::Write;
        let path = self.0.path().join("filler");
        let mut file = std::fs::File::create(&path).unwrap();
        while file.write_all(&[0; 4096]).is_ok() {}
        path
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let _ = unmount(self.0.path(), UnmountFlags::DETACH);
    }
}

/// Writes until the disk is full. Returns the number of successful writes.
async fn write_until_full(node: &Node) -> u64 {
    let timeout = std::time::Duration::from_millis(300);
    for number in 0..5_000_u64 {
        let payload = number.to_le_bytes().to_vec();
        match node.store.propose_within(SHARD, payload, timeout).await {
            Ok(_) => {}
            Err(ProposeError::DiskFull) => return number,
            Err(other) => panic!("{number}: {other}"),
        }
    }
    panic!("the disk never became full");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_writes_and_recovers_without_a_restart() {
    let Some(small) = Small::new() else { return };
    let node = Node::start_with(on(small.0.path().join("n1"), 1), None).await;
    let cluster = Cluster::form_of(vec![node]).await;
    let owner = cluster.owner().await;
    log(owner, 7).await;
    let filler = small.fill();
    let written = write_until_full(owner).await;
    assert!(owner.store.disk_is_full(SHARD));
    let counts = owner.store.disk_counts();
    assert_eq!(counts.became_full.load(Ordering::Relaxed), 1);
    assert!(counts.refused_full.load(Ordering::Relaxed) >= 1);
    // Packet threads get the reason too.
    let bell = Arc::new(Doorbell::new().unwrap());
    let mut link = owner.store.pipe_link(1, bell.clone());
    link.submit(1, SHARD, &transaction(1, 1), boot_now().plus_ms(300)).unwrap();
    let (_, told) = collect(link, bell, 1).await;
    let outcome = Err(Undecided::DiskFull);
    assert_eq!(told, [LinkCompletion::Transaction { token: 1, outcome }]);
    // The node still leads, because there is no other. No refused write has taken effect.
    assert!(owner.status().owns(boot_now()));
    assert_eq!(owner.sums().len() as u64, written + 1);
    std::fs::remove_file(filler).unwrap();
    log(owner, 9).await;
    assert_eq!(counts.healed.load(Ordering::Relaxed), 1);
    assert_eq!(counts.failures.load(Ordering::Relaxed), 0);
    let sums = owner.sums();
    cluster.stop().await;
    let node = Node::start_with(on(small.0.path().join("n1"), 1), None).await;
    node.until_sums(sums.len()).await;
    assert_eq!(node.sums(), sums);
    node.store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_with_a_full_disk_hands_its_shard_over() {
    let Some(small) = Small::new() else { return };
    let scratch = tempfile::tempdir().unwrap();
    let first = Node::start_with(on(small.0.path().join("n1"), 1), None).await;
    let mut nodes = vec![first];
    for node in [2, 3] {
        nodes.push(start(scratch.path(), node, Compaction::default()).await);
    }
    let cluster = Cluster::form_of(nodes).await;
    let first = &cluster.0[&NodeId(1)];
    // The first node must own the shard, whichever was elected.
    let owner = cluster.owner().await;
    if owner.id() != first.id() {
        first.until_sums(0).await;
        owner.store.transfer_leader(SHARD, first.id()).await.unwrap();
    }
    first.until(|status| status.owns(boot_now())).await;
    let filler = small.fill();
    let mut total = 0;
    while !first.store.disk_is_full(SHARD) {
        log(first, 1).await;
        total += 1;
        assert!(total < 5_000, "the disk never became full");
    }
    // Writes continue, because another node takes over the shard.
    let sum = log(first, 1).await;
    assert!(sum > total);
    let successor = first.until(|status| status.leader.is_some_and(|id| id != NodeId(1))).await;
    let successor = &cluster.0[&successor.leader.unwrap()];
    let back = successor.store.transfer_leader(SHARD, first.id()).await;
    assert!(back.is_err(), "a node without room was made the owner");
    std::fs::remove_file(filler).unwrap();
    let sum = log(successor, 1).await;
    first.until_sums(sum as usize).await;
    cluster.stop().await;
}
