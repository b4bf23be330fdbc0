//! Tests reads by card from an owner that is paused. Its card still answers, and its memory still
//! names it as the owner, so only the read lease protects the reader.

use super::Cards;
use super::soft_network::SoftNetwork;
use crate::consensus::Timing;
use crate::host::clock::boot_now;
use crate::host::doorbell::Doorbell;
use crate::link::owner_reads::{AnsweredBy, OwnerReads};
use crate::link::remote_read::RemoteReads as _;
use crate::server::embedded::{Embedded, EmbeddedConfig, SHARD};
use crate::table::layout::KeyHash;
use crate::transaction::Write;
use crate::types::{NodeId, SlotId};
use crate::{Key, Value};
use std::sync::{Arc, mpsc};
use tokio::runtime::{Builder, Runtime};

const CLUSTER: u64 = 0xcae;
const SLOT: SlotId = SlotId(3);
const KEY: Key = Key([9, 1, 2, 3, 4]);
const OLD: Value = Value([1; 8]);
const NEW: Value = Value([2; 8]);

/// A node that runs its store on a separate thread.
struct Node {
    store: Embedded,
    reads: OwnerReads,
    runtime: Runtime,
}

impl Node {
    fn commit(&self, value: Value) {
        self.runtime.block_on(self.store.commit(SLOT, [], [Write::put(KEY, value)])).unwrap();
    }

    /// Returns the value and the way of the read. `None` without an answer in time.
    fn read(&mut self) -> Option<(Value, AnsweredBy)> {
        let now = boot_now();
        let wanted = (&KEY, KeyHash::UNKNOWN);
        self.reads.post(0, (SHARD, SLOT), wanted, (now, now.plus_ms(500))).unwrap();
        loop {
            self.reads.flush(boot_now());
            if let Some((answer, by)) = self.reads.poll_answer() {
                return answer.found.ok().map(|(entry, _)| (entry.unwrap().value, by));
            }
            std::thread::yield_now();
        }
    }

    /// Reads until the card answers. Each answer must have this value.
    fn read_by_card(&mut self, expected: Value) {
        loop {
            let Some((value, by)) = self.read() else { continue };
            assert_eq!(value, expected, "read by {by:?}");
            if by == AnsweredBy::Card {
                return;
            }
        }
    }

    /// Stops the store's thread until the result is dropped.
    fn pause(&self) -> mpsc::Sender<()> {
        let (go_on, wait) = mpsc::channel();
        let (stopped, is_stopped) = mpsc::channel();
        self.runtime.spawn(async move {
            stopped.send(()).unwrap();
            wait.recv().unwrap_err();
        });
        is_stopped.recv().unwrap();
        go_on
    }
}

/// Starts a cluster with the usual times multiplied by `slower`. The first node is the owner.
fn start(cards: [Arc<dyn Cards>; 3], slower: u64) -> Vec<Node> {
    let usual = Timing::default();
    let timing = Timing {
        heartbeat_ms: usual.heartbeat_ms * slower,
        election_min_ms: usual.election_min_ms * slower,
        election_max_ms: usual.election_max_ms * slower,
        lease_ms: usual.lease_ms * slower,
        lease_margin_ms: usual.lease_margin_ms * slower,
    };
    let runtimes = [(); 3]
        .map(|()| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
    let start = |(runtime, node): (&Runtime, u64)| {
        let mut config = EmbeddedConfig::new(CLUSTER, NodeId(node), 100);
        config.store.timing = timing;
        let store = runtime.block_on(config.start("127.0.0.1:0".parse().unwrap()));
        store.unwrap()
    };
    let stores: Vec<_> = runtimes.iter().zip(1..).map(start).collect();
    let addresses: Vec<_> = stores.iter().map(|one| (one.node(), one.address())).collect();
    for (store, runtime) in stores.iter().zip(&runtimes) {
        // The tasks of a node must run on its own thread.
        runtime.block_on(async { store.meet(&addresses) });
    }
    let owner = runtimes[0].block_on(Embedded::form_all(&stores)).unwrap();
    let with_card = |((store, runtime), card): ((Embedded, Runtime), Arc<dyn Cards>)| {
        let reads = runtime.block_on(async {
            let bell = Arc::new(Doorbell::new().unwrap());
            let inner = store.store();
            inner.use_cards(card, vec![(SHARD, store.reader().clone())]);
            OwnerReads::new(CLUSTER, 2, inner.read_link(bell.clone()), false)
                .with_cards(inner.card_reads(bell))
        });
        Node { store, reads, runtime }
    };
    let mut nodes: Vec<_> = stores.into_iter().zip(runtimes).zip(cards).map(with_card).collect();
    nodes.sort_by_key(|node| node.store.node() != owner);
    nodes
}

/// Pauses the owner while both other nodes read, until its successor has changed the value.
pub(super) fn read_beside_a_paused_owner(cards: [Arc<dyn Cards>; 3], slower: u64) {
    let mut nodes = start(cards, slower);
    let (owner, others) = nodes.split_first_mut().unwrap();
    owner.commit(OLD);
    others.iter_mut().for_each(|node| node.read_by_card(OLD));

    let pause = owner.pause();
    while !others.iter().any(|node| node.store.is_owner()) {
        others.iter_mut().filter_map(Node::read).for_each(|(value, _)| assert_eq!(value, OLD));
    }
    others.sort_by_key(|node| !node.store.is_owner());
    let [successor, reader] = others else { unreachable!() };
    successor.commit(NEW);
    assert_eq!(owner.store.reader().get(&KEY).unwrap().value, OLD);
    reader.read_by_card(NEW);

    drop(pause);
    owner.read_by_card(NEW);
    reader.read_by_card(NEW);
    nodes.iter().for_each(|node| node.runtime.block_on(node.store.shutdown()));
}

#[test]
fn the_memory_of_a_paused_owner_is_not_believed_after_its_lease() {
    let network = SoftNetwork::default();
    let cards = [0, 1, 2].map(|host| Arc::new(network.add_host(host)) as Arc<dyn Cards>);
    // A busy host must not cause further elections.
    read_beside_a_paused_owner(cards, 10);
}
