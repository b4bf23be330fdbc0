//! The store's side of reads by network card: registers this node's tables, lets the cards of other
//! nodes connect, and connects to other nodes for packet threads.
//!
//! Messages between the cards go over the connection of the two nodes. The end of that connection
//! also ends the connections of the cards.

#![expect(clippy::disallowed_methods, reason = "waits between two looks at the card")]

use super::card_status::{CardFallback, CardStatus};
use super::peer_cards::CONNECTIONS_MAX;
use super::{AcceptedCard, CardError, Cards, OpenCard};
use crate::host::lock::lock;
use crate::host::world::compute;
use crate::link::LinkContext;
use crate::net::messages::{Request, Response};
use crate::net::ways;
use crate::table::place::TablePlace;
use crate::table::reader::TableReader;
use crate::types::{NodeId, ShardId};
use core::sync::atomic::{AtomicU32, Ordering};
use core::time::Duration;
use crossbeam::queue::ArrayQueue;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;
use tokio::time::sleep;

/// Timeout of a connection's messages.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between two looks whether the card works and has all tables.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The network card of a node, if it has one and may use it.
#[derive(Debug, Default)]
pub(crate) struct CardRoom {
    cards: OnceLock<Arc<dyn Cards>>,
    pub(crate) status: Arc<CardStatus>,
    last_number: AtomicU32,
    /// The tables that other nodes can read.
    tables: OnceLock<Vec<(ShardId, TableReader)>>,
}

/// A connection that has ended, with the reason if it failed.
type Ended = (OpenCard, Option<CardFallback>);

/// The queues between a packet thread and the store.
#[derive(Debug)]
pub(crate) struct CardQueues {
    /// Distinguishes the connections of this node's packet threads.
    number: u32,
    requests: ArrayQueue<NodeId>,
    opened: ArrayQueue<(NodeId, Option<OpenCard>)>,
    ended: ArrayQueue<(NodeId, Ended)>,
    wake: Notify,
}

impl CardQueues {
    fn new(number: u32) -> Self {
        let requests = ArrayQueue::new(CONNECTIONS_MAX);
        let opened = ArrayQueue::new(2 * CONNECTIONS_MAX);
        let ended = ArrayQueue::new(2 * CONNECTIONS_MAX);
        let wake = Notify::new();
        Self { number, requests, opened, ended, wake }
    }

    /// Requests a connection. [`CardQueues::take_opened`] returns the result. `false` if there are
    /// too many requests.
    pub(crate) fn request(&self, node: NodeId) -> bool {
        let is_requested = self.requests.push(node).is_ok();
        self.wake.notify_one();
        is_requested
    }

    /// Returns the next requested connection, or `None` in its place if it failed.
    pub(crate) fn take_opened(&self) -> Option<(NodeId, Option<OpenCard>)> {
        if self.opened.is_empty() { None } else { self.opened.pop() }
    }

    /// Returns a connection, because its end takes longer than a packet thread may wait.
    pub(crate) fn end(&self, node: NodeId, ended: Ended) {
        // The store is far behind if there is no room. Then it ends here.
        let _ = self.ended.push((node, ended));
        self.wake.notify_one();
    }

    /// Wakes the store's side, after the thread's side has ended.
    pub(crate) fn close(&self) {
        self.wake.notify_one();
    }
}

/// Calls a card outside of the runtime.
async fn call<T: Send + 'static>(
    act: impl FnOnce() -> Result<T, CardError> + Send + 'static,
) -> Result<T, CardError> {
    compute(async { act() }).await.unwrap_or_else(|error| Err(CardError(error.to_string())))
}

impl CardRoom {
    /// Sets the node's card and the tables that it offers. Returns `false` if it has one already.
    pub(crate) fn set(&self, cards: Arc<dyn Cards>, tables: Vec<(ShardId, TableReader)>) -> bool {
        self.cards.set(cards).is_ok() && self.tables.set(tables).is_ok()
    }

    /// Ends the reads of other nodes.
    pub(crate) fn revoke_tables(&self) {
        let Some(cards) = self.cards.get() else { return };
        for (_, table) in self.tables.get().into_iter().flatten() {
            cards.revoke(table.region());
        }
    }

    pub(crate) fn is_used(&self) -> bool {
        self.cards.get().is_some()
    }

    pub(crate) fn new_queues(&self) -> Arc<CardQueues> {
        Arc::new(CardQueues::new(self.last_number.fetch_add(1, Ordering::Relaxed)))
    }

    /// Accepts a connection of another node's card.
    pub(crate) async fn accept(
        &self,
        message: Vec<u8>,
    ) -> Result<(AcceptedCard, Vec<u8>), CardError> {
        let none = || CardError("it does not use a network card".to_owned());
        let cards = self.cards.get().ok_or_else(none)?.clone();
        call(move || cards.accept(&message)).await
    }
}

impl LinkContext {
    /// Registers this node's tables with its card, and again after the card has failed.
    pub(crate) async fn register_tables(self) {
        let CardRoom { cards, tables, .. } = &*self.cards;
        let (Some(cards), Some(tables)) = (cards.get(), tables.get()) else { return };
        loop {
            let mut result = Ok(());
            for (id, table) in tables {
                let Some(shard) = self.shards.get(id) else { continue };
                let cards = cards.clone();
                let region = table.region().clone();
                let registered = call(move || cards.register(&region)).await;
                let place = registered.as_ref().ok().map(|key| TablePlace::of(table, *key));
                if core::mem::replace(&mut *lock(&shard.card), place) != place {
                    tracing::info!(shard = %id, is_offered = place.is_some(), "table for RDMA");
                }
                result = result.and(registered.map(drop));
            }
            let status = &self.cards.status;
            if let Err(error) = &result {
                status.fell_back(&self.transport.names, self.node, CardFallback::NoCard, &error.0);
            }
            let members = self.transport.contacts();
            status.keep_known(|node| match node == self.node {
                true => result.is_err(),
                false => members.iter().any(|(member, _)| *member == node),
            });
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Sets up connections for one packet thread until its side is gone.
    pub(crate) async fn run_card_queues(self, queues: Arc<CardQueues>, ring: impl Fn() + Send) {
        let mut begun = FuturesUnordered::new();
        while Arc::strong_count(&queues) > 1 {
            tokio::select! {
                () = queues.wake.notified() => {}
                Some((node, opened)) = begun.next(), if !begun.is_empty() => {
                    let card = self.note_opened(node, opened);
                    // A result without room is lost, and its card ends.
                    let _ = queues.opened.push((node, card));
                    ring();
                }
            }
            while let Some((node, (card, reason))) = queues.ended.pop() {
                if let Some(reason) = reason {
                    self.cards.status.fell_back(
                        &self.transport.names,
                        node,
                        reason,
                        "it is tried again soon",
                    );
                }
                drop(compute(async { drop(card) }));
            }
            while let Some(node) = queues.requests.pop() {
                let connecting = self.clone().connect_card(node, queues.number);
                begun.push(async move { (node, connecting.await) });
            }
        }
    }

    fn note_opened(
        &self,
        node: NodeId,
        opened: Result<OpenCard, (CardFallback, String)>,
    ) -> Option<OpenCard> {
        match opened {
            Ok(card) => {
                self.cards.status.opened_to(&self.transport.names, node);
                Some(card)
            }
            Err((reason, detail)) => {
                self.cards.status.fell_back(&self.transport.names, node, reason, &detail);
                None
            }
        }
    }

    /// Connects this node's card to that of another node.
    async fn connect_card(
        self,
        node: NodeId,
        number: u32,
    ) -> Result<OpenCard, (CardFallback, String)> {
        let own = |error: CardError| (CardFallback::NoCard, error.0);
        let Some(cards) = self.cards.cards.get().cloned() else {
            return Err(own(CardError("this node has none".to_owned())));
        };
        let (begun, message) = call(move || cards.begin()).await.map_err(own)?;
        let request = Request::App(ways::connection(number, &message));
        let answer = self.transport.call(node, &request, CONNECT_TIMEOUT).await;
        let answer = match answer {
            Ok(Response::App(answer)) => answer,
            Ok(_) => return Err((CardFallback::Refused, "an unexpected answer".to_owned())),
            Err(error) => return Err((CardFallback::Refused, error.to_string())),
        };
        match ways::read_connected(&answer) {
            None => Err((CardFallback::NotOffered, "it does not know the question".to_owned())),
            Some(Err(reason)) => Err((CardFallback::Refused, reason)),
            Some(Ok(message)) => {
                let message = message.to_vec();
                call(move || begun.finish(&message)).await.map_err(own)
            }
        }
    }
}
