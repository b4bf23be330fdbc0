//! Operations on single replicas, for returning nodes and for operators: probation, taking part,
//! ending entries, and continuing without lost members.
//!
//! An older copy of a replica's files, such as a restored backup, looks intact but lacks votes and
//! entries that the replica has acknowledged. Only other nodes can detect this. So a returning
//! replica starts on probation: until other nodes have been asked, it refuses votes, appends and
//! snapshots, and does not stand for election. It serves messages of the crates above the store.
//! The caller asks the other nodes, and ends the probation.

#![expect(clippy::disallowed_methods, reason = "starts a task, and waits")]

use super::driver::{AppHandler, ShardSetup, StartError, Store, StoreStart};
use crate::Time;
use crate::disk::DurableState;
use crate::host::clock::boot_now;
use crate::host::world::Bound;
use crate::key::Key;
use crate::net::cluster_key::ClusterKey;
use crate::net::connection::OVERDUE_MS;
use crate::types::{NodeId, ShardId, Term};
use core::time::Duration;
use futures::future::BoxFuture;
use std::sync::Arc;

impl Store {
    /// Sets whether the cluster wants a replica of a shard on this node, which is the default. A
    /// node without one does not stand for election, and learns the owner from other nodes.
    pub fn set_part(&self, shard: ShardId, has_part: bool) {
        if let Some(shard) = self.shards.get(&shard) {
            shard.set_part(has_part);
        }
    }

    /// Returns the last value given to [`Store::set_part`].
    pub fn has_part(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|shard| shard.has_part())
    }

    /// Starts a store like [`Store::start`], with all replicas on probation.
    ///
    /// # Errors
    /// If a setting is invalid or a shard does not start.
    pub fn start_on_probation(
        start: impl Into<StoreStart>,
        listener: impl Bound + 'static,
        shards: Vec<ShardSetup>,
        app: Arc<dyn AppHandler>,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Self::start(StoreStart { on_probation: true, ..start.into() }, listener, shards, app)
    }

    /// Ends a replica's probation, so that it takes part in its group.
    pub fn end_probation(&self, shard: ShardId) {
        if let Some(shard) = self.shards.get(&shard).filter(|shard| shard.is_on_probation()) {
            shard.set_probation(false);
        }
    }

    /// Returns whether a replica is on probation.
    #[must_use]
    pub fn is_on_probation(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|shard| shard.is_on_probation())
    }

    /// Returns the vote and the log end that a replica's files contain; `None` without a disk.
    #[must_use]
    pub fn durable_state(&self, shard: ShardId) -> Option<DurableState> {
        self.shards.get(&shard)?.replica.durable_state()
    }

    /// Earlier name of [`Store::durable_state`].
    #[doc(hidden)]
    #[must_use]
    pub fn kept(&self, shard: ShardId) -> Option<DurableState> {
        self.durable_state(shard)
    }

    /// Disconnects the members that are silent by now, because the caller has seen a host vanish.
    /// Their followers then replace them after a lease, and requests to them are repeated at once.
    #[doc(hidden)]
    pub async fn disconnect_silent_members(&self) {
        let silence = Duration::from_millis(self.config.timing.lease_ms.max(OVERDUE_MS));
        let since = || Time(boot_now().0.saturating_sub(silence.as_nanos() as u64));
        self.transport.close_silent_since(since());
        // The caller may have noticed the loss sooner than that.
        tokio::time::sleep(silence).await;
        self.transport.close_silent_since(since());
    }

    /// Changes the cluster's key in all connections of this node. Connections that were opened with
    /// a removed key end within a second. Returns the nodes that have such a connection. They must
    /// know one of the new keys to connect again. A cluster without a key stays without one.
    pub fn change_key(&self, newer: &ClusterKey) -> Vec<NodeId> {
        let Some(key) = &self.config.key else { return Vec::new() };
        let disconnected = self.transport.connected_without(newer);
        key.replace(newer);
        disconnected
    }

    /// Returns the names of the cluster's valid keys. The first opens connections.
    #[must_use]
    pub fn key_names(&self) -> Vec<String> {
        self.config.key.as_ref().map(ClusterKey::names).unwrap_or_default()
    }

    /// Ends entries of a shard as if they had expired, even if packets still use them. Entries that
    /// change meanwhile remain. Returns `false`, without any effect, if this node does not own the
    /// shard.
    pub async fn end_entries(&self, shard: ShardId, keys: Vec<Key>) -> bool {
        match self.shards.get(&shard) {
            Some(shard) => shard.end_entries(keys).await.is_some(),
            None => false,
        }
    }

    /// Lets this node own a shard without members that are lost for good. `gone` are these members,
    /// and `seen` is the highest term that any of them may have known. Data that only they had is
    /// lost. The operator must tell no other member the same. Returns whether this node votes in
    /// the shard.
    pub fn go_on_without(&self, shard: ShardId, gone: &[NodeId], seen: Term) -> bool {
        let Some(shard) = self.shards.get(&shard) else { return false };
        let voters = shard.status().voters;
        let votes = shard.has_part() && voters.contains(&self.node());
        if !votes || gone.contains(&self.node()) {
            return false;
        }
        for node in gone.iter().filter(|node| voters.contains(node)) {
            tracing::warn!(shard = %shard.id, node = %self.transport.names.label(*node),
                "continues without this member, as requested");
            shard.replica.absent.add(*node, seen);
        }
        // Otherwise the leader would add a member again that was heard from just before its loss.
        self.transport.forget_contacts(gone);
        // This node's log is the group's log from here on, whatever other nodes know of earlier
        // files.
        shard.set_probation(false);
        let shard = shard.clone();
        tokio::spawn(async move { shard.continue_without_lost_members().await });
        true
    }
}
