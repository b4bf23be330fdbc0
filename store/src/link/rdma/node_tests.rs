//! Tests of reads by card between stores, with cards in software.

use super::card_status::CardFallback;
use super::peer_cards::ROUND_TIMEOUT_MS;
use super::soft_network::{SoftCards, SoftNetwork};
use crate::consensus::Timing;
use crate::host::clock::boot_now;
use crate::host::doorbell::Doorbell;
use crate::link::owner_reads::{AnsweredBy, OwnerReads};
use crate::link::remote_read::{RemoteAnswer, RemoteReads as _};
use crate::server::embedded::{Embedded, EmbeddedConfig, SHARD};
use crate::table::layout::KeyHash;
use crate::table::reader::READ_BURST;
use crate::transaction::Write;
use crate::types::{NodeId, SlotId};
use crate::{Entry, Key, Value};
use std::sync::Arc;
use std::time::Duration;

const CLUSTER: u64 = 0xcad;
const SLOT: SlotId = SlotId(3);
const ENTRIES: u64 = 40;
/// Ends a test that would otherwise never end.
const PATIENCE_MS: u64 = 120_000;

fn key(number: u64) -> Key {
    Key([9, 1, 2, 3, number])
}

/// Three nodes with one shard, and the reads of one that does not own it.
struct Nodes {
    all: Vec<Embedded>,
    cards: Vec<Option<Arc<SoftCards>>>,
    owner: usize,
    reader: usize,
    reads: OwnerReads,
}

impl Nodes {
    /// Starts the nodes. `has_card` tells whether the owner has a card. The others have one.
    async fn start(has_card: bool) -> Self {
        let mut all = Vec::new();
        let network = SoftNetwork::default();
        for node in (1..=3).map(NodeId) {
            let mut config = EmbeddedConfig::new(CLUSTER, node, 100);
            // The nonce is the table's hash key. A fixed one gives each run the same cells.
            config.store.nonce = 0x9e37_79b9_7f4a_7c15 ^ node.0;
            // After an election on a busy host, the reader might own the shard and use no card.
            let timing = &mut config.store.timing;
            (timing.election_min_ms, timing.election_max_ms) = (8_000, 10_000);
            all.push(config.start("127.0.0.1:0".parse().unwrap()).await.unwrap());
        }
        let owner = Embedded::form_all(&all).await.unwrap();
        let owner = all.iter().position(|one| one.node() == owner).unwrap();
        let mut cards = Vec::new();
        for (number, one) in all.iter().enumerate() {
            let card = Arc::new(network.add_host(number as u64));
            if number != owner || has_card {
                let tables = vec![(SHARD, one.reader().clone())];
                one.store().use_cards(card.clone(), tables);
                cards.push(Some(card));
            } else {
                cards.push(None);
            }
        }
        for number in 0..ENTRIES {
            let write = Write::put(key(number), Value([number; 8]));
            all[owner].commit(SLOT, [], [write]).await.unwrap();
        }
        let reader = (owner + 1) % 3;
        let bell = Arc::new(Doorbell::new().unwrap());
        let store = all[reader].store();
        let reads = OwnerReads::new(CLUSTER, 2, store.read_link(bell.clone()), false)
            .with_cards(store.card_reads(bell));
        Self { all, cards, owner, reader, reads }
    }

    /// Reads keys together. Returns the values, and the ways in which they were read.
    async fn read(&mut self, numbers: core::ops::Range<u64>) -> Vec<(Option<Entry>, AnsweredBy)> {
        let now = boot_now();
        let count = numbers.clone().count();
        for number in numbers {
            let wanted = (&key(number), KeyHash::UNKNOWN);
            let posted = self.reads.post(number, (SHARD, SLOT), wanted, (now, now.plus_ms(10_000)));
            assert_eq!(posted, Ok(None));
        }
        let mut answers = Vec::new();
        while answers.len() < count {
            self.reads.flush(boot_now());
            match self.reads.poll_answer() {
                Some((RemoteAnswer { token, found }, by)) => {
                    let (entry, until) = found.expect("the owner lives");
                    assert!(until < now.plus_ms(10_000));
                    answers.push((token, entry, by));
                }
                None => tokio::task::yield_now().await,
            }
        }
        answers.sort_by_key(|(token, ..)| *token);
        answers.into_iter().map(|(_, entry, by)| (entry, by)).collect()
    }

    /// Reads all keys and one that is absent. Each answer must be right, whatever its way. Returns
    /// whether all came in this way.
    async fn are_read_by(&mut self, way: AnsweredBy) -> bool {
        let found = self.read(0..ENTRIES + 1).await;
        for (number, (entry, _)) in (0..).zip(&found) {
            let value = entry.map(|entry| entry.value);
            let expected = (number < ENTRIES).then_some(Value([number; 8]));
            assert_eq!(value, expected, "key {number}");
        }
        found.iter().all(|(_, by)| *by == way)
    }

    async fn read_until(&mut self, way: AnsweredBy) {
        let limit = boot_now().plus_ms(PATIENCE_MS);
        while !self.are_read_by(way).await {
            let is_owner = self.all[self.reader].is_owner();
            assert!(way == AnsweredBy::Owner || !is_owner, "the reader has become the owner");
            assert!(boot_now() < limit, "not read by {way:?}; fallbacks: {:?}", self.fallbacks());
        }
    }

    /// Reads until the owner answers for this reason. It also answers while a read lease is late.
    async fn read_until_fallback(&mut self, reason: CardFallback) {
        let limit = boot_now().plus_ms(PATIENCE_MS);
        while !self.are_read_by(AnsweredBy::Owner).await || self.fallbacks()[reason as usize] == 0 {
            assert!(boot_now() < limit, "no {reason:?}; fallbacks: {:?}", self.fallbacks());
        }
    }

    fn fallbacks(&self) -> [u64; CardFallback::ALL.len()] {
        let status = self.all[self.reader].store().card_status();
        CardFallback::ALL.map(|reason| status.fallbacks(reason))
    }

    async fn stop(self) {
        for one in &self.all {
            one.shutdown().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_card_that_disappears_is_replaced_by_tcp_until_it_is_back() {
    let mut nodes = Nodes::start(true).await;
    nodes.read_until(AnsweredBy::Card).await;
    assert_eq!(nodes.all[nodes.reader].store().card_status().asked(), []);
    let card = nodes.cards[nodes.owner].clone().unwrap();
    card.set_lost(true);
    nodes.read_until_fallback(CardFallback::Failed).await;
    card.set_lost(false);
    nodes.read_until(AnsweredBy::Card).await;
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_whose_card_hangs_is_asked_over_tcp_and_read_again_later() {
    let mut nodes = Nodes::start(true).await;
    nodes.read_until(AnsweredBy::Card).await;
    let card = nodes.cards[nodes.owner].clone().unwrap();
    card.set_hanging(true);
    nodes.read_until_fallback(CardFallback::TimedOut).await;
    card.set_hanging(false);
    nodes.read_until(AnsweredBy::Card).await;
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "no event tells that a read lease has ended")]
async fn reads_that_outlive_their_read_lease_are_answered_over_tcp() {
    let mut nodes = Nodes::start(true).await;
    nodes.read_until(AnsweredBy::Card).await;
    let card = nodes.cards[nodes.owner].clone().unwrap();
    card.set_hanging(true);
    let go_on = async {
        // Longer than a read lease, and shorter than the timeout of the card.
        tokio::time::sleep(Duration::from_millis(2 * Timing::default().lease_ms)).await;
        card.set_hanging(false);
    };
    let (found, ()) = tokio::join!(nodes.read(0..READ_BURST as u64), go_on);
    assert!(found.iter().all(|(entry, by)| entry.is_some() && *by == AnsweredBy::Owner));
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_that_was_held_up_keeps_its_connection() {
    let mut nodes = Nodes::start(true).await;
    nodes.read_until(AnsweredBy::Card).await;
    let opened = |nodes: &Nodes| nodes.all[nodes.reader].store().card_status().opened();
    let mut is_kept = false;
    // The card in software sometimes needs a second look, and is then rightly given up.
    for _ in 0..30 {
        let before = opened(&nodes);
        let now = boot_now();
        let wanted = (&key(0), KeyHash::UNKNOWN);
        nodes.reads.post(0, (SHARD, SLOT), wanted, (now, now.plus_ms(10_000))).unwrap();
        nodes.reads.flush(now);
        let is_by_card = nodes.reads.must_poll();
        nodes.reads.flush(now.plus_ms(ROUND_TIMEOUT_MS));
        while nodes.reads.poll_answer().is_none() {
            tokio::task::yield_now().await;
            nodes.reads.flush(boot_now());
        }
        nodes.read_until(AnsweredBy::Card).await;
        is_kept = is_by_card && opened(&nodes) == before;
        if is_kept {
            break;
        }
    }
    assert!(is_kept);
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_without_a_card_is_asked_over_tcp() {
    let mut nodes = Nodes::start(false).await;
    nodes.read_until(AnsweredBy::Owner).await;
    let owner = nodes.all[nodes.owner].node();
    while nodes.fallbacks()[CardFallback::NotOffered as usize] == 0 {
        nodes.read_until(AnsweredBy::Owner).await;
    }
    let asked = nodes.all[nodes.reader].store().card_status().asked();
    assert_eq!(asked, [(owner, CardFallback::NotOffered)]);
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_in_flight_from_an_owner_that_dies_are_answered_by_its_successor() {
    let mut nodes = Nodes::start(true).await;
    nodes.read_until(AnsweredBy::Card).await;
    nodes.all[nodes.owner].shutdown().await;
    let successor = loop {
        let _ = nodes.are_read_by(AnsweredBy::Card).await;
        if let Some(at) = (0..3).find(|at| *at != nodes.owner && nodes.all[*at].is_owner()) {
            break at;
        }
    };
    // The reader itself may be the successor. Its own store then answers.
    let is_owner = successor == nodes.reader;
    nodes.read_until(if is_owner { AnsweredBy::Owner } else { AnsweredBy::Card }).await;
    nodes.stop().await;
}
