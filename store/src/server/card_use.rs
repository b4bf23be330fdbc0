//! Reads between nodes by network card: the interface for the program.

#![expect(clippy::disallowed_methods, reason = "starts the tasks for the card")]

use super::driver::Store;
use crate::host::doorbell::Doorbell;
use crate::host::lock::lock;
use crate::link::rdma::Cards;
use crate::link::rdma::card_status::{CardFallback, CardStatus};
use crate::link::rdma::peer_cards::PeerCards;
use crate::table::reader::TableReader;
use crate::types::ShardId;
use std::sync::Arc;

impl Store {
    /// Offers these tables to the network cards of other nodes, and reads theirs. Only the first
    /// call has an effect. Must be called inside the runtime, before [`Store::card_reads`].
    pub fn use_cards(&self, cards: Arc<dyn Cards>, tables: Vec<(ShardId, TableReader)>) {
        let shards: Vec<_> = tables.iter().filter_map(|(id, _)| self.shards.get(id)).collect();
        if !self.cards.set(cards, tables) {
            return;
        }
        let mut tasks = lock(&self.tasks);
        // The others have this task since their start.
        for shard in shards.into_iter().filter(|shard| !shard.maps_regions()) {
            tasks.push(tokio::spawn(self.context().grant_loop(shard.clone())));
        }
        tasks.push(tokio::spawn(self.context().register_tables()));
    }

    /// Returns reads by network card for one packet thread. `None` if the node uses no card.
    #[must_use]
    pub fn card_reads(&self, bell: Arc<Doorbell>) -> Option<PeerCards> {
        if !self.cards.is_used() {
            return None;
        }
        let queues = self.cards.new_queues();
        let shards = self.shards.keys().last().map_or(0, |last| usize::from(last.0) + 1);
        let task = self.context().run_card_queues(queues.clone(), move || bell.ring());
        lock(&self.tasks).push(tokio::spawn(task));
        Some(PeerCards::new(queues, shards))
    }

    /// Notes that this node has no card although it should read with one.
    pub fn note_missing_card(&self, reason: &str) {
        self.cards.status.fell_back(
            &self.transport.names,
            self.node(),
            CardFallback::NoCard,
            reason,
        );
    }

    /// Returns which owners are not read by card, and why.
    #[must_use]
    pub fn card_status(&self) -> &Arc<CardStatus> {
        &self.cards.status
    }
}
