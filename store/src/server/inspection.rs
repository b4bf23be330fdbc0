//! Reports the contents of a running shard's machine, for operators.
//!
//! An inspection runs between two log entries, so its result belongs to one applied index and can
//! be compared between replicas. Commits of the shard wait meanwhile; connections and heartbeats do
//! not. An inspection changes nothing.

use super::driver::Store;
use crate::disk::Durability;
use crate::flow::holdings::HoldingFeed;
use crate::flow::pool_check::{PoolLeak, PoolReport};
use crate::flow::pool_use::PoolUsage;
use crate::flow::upkeep::EntryTimer;
use crate::flow::{FlowMachine, FlowMachineStats};
use crate::host::clock::{boot_now, wall_ms};
use crate::key::Key;
use crate::transaction::{Refusal, Transaction};
use crate::types::{LogIndex, ShardId, TenantId};
use core::net::Ipv4Addr;
use std::collections::BTreeMap;

/// The contents of a replica's machine at one log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The last applied log entry.
    pub applied: LogIndex,
    /// Outcomes of transactions that are remembered, so that a retry takes effect once.
    pub outcomes_remembered: u64,
    /// Decisions since this process started; `None` for the system shard.
    pub decisions: Option<FlowMachineStats>,
    /// A hash of the state, if requested. Replicas that have applied the same index have equal
    /// hashes.
    pub state_hash: Option<u64>,
    /// The use of the shard's ports, or a detected leak. Only if the hash was requested and the
    /// shard has pools.
    pub pools: Option<Result<PoolReport, PoolLeak>>,
}

impl Store {
    /// Returns whether the store's logs survive the end of the process.
    #[must_use]
    pub const fn is_durable(&self) -> bool {
        matches!(self.config.durability, Durability::Disk(_))
    }

    /// Returns the bytes that the large values of this node's replica of a flow shard count for.
    #[must_use]
    pub fn large_bytes(&self, shard: ShardId) -> Option<u64> {
        let parts = &self.shards.get(&shard)?.parts;
        parts.reads.as_ref().map(|_| parts.moves.large_bytes())
    }

    /// Returns the use of a shard's port pools, with at most `holders_max` holders.
    pub async fn pool_usage(&self, shard: ShardId, holders_max: usize) -> Option<PoolUsage> {
        let replica = &self.shards.get(&shard)?.replica;
        Some(replica.inspect(move |machine| machine.pool_usage(holders_max)).await?.1)
    }

    /// Does [`Self::pool_usage`] for a tenant, and counts the mappings of its closing addresses.
    #[doc(hidden)]
    pub async fn tenant_pool_usage(
        &self,
        shard: ShardId,
        tenant: TenantId,
        holders_max: usize,
    ) -> Option<(PoolUsage, BTreeMap<Ipv4Addr, u64>)> {
        let count = move |flows: &FlowMachine| {
            (flows.count_pools(Some(tenant), holders_max), flows.count_closing(tenant))
        };
        self.shards.get(&shard)?.replica.inspect(move |it| it.flows().map(count)).await?.1
    }

    /// Starts a feed of the holdings in this node's replica, in place of an earlier one. `kind` is
    /// that of the entries which map protocols without ports.
    pub async fn follow_holdings(&self, shard: ShardId, kind: u8) -> Option<HoldingFeed> {
        self.follow_holdings_and_connections(shard, kind, 0).await
    }

    /// Does the same, and also follows the entries of a second kind that have two endpoints.
    #[doc(hidden)]
    pub async fn follow_holdings_and_connections(
        &self,
        shard: ShardId,
        kind: u8,
        connection_kind: u8,
    ) -> Option<HoldingFeed> {
        let replica = &self.shards.get(&shard)?.replica;
        replica
            .inspect(move |machine| {
                let flows = machine.flows()?;
                flows.follow_connections(connection_kind);
                Some(flows.follow_holdings(kind, wall_ms))
            })
            .await?
            .1
    }

    /// Returns the remaining lifetime of entries of a shard.
    pub async fn entry_timers(
        &self,
        shard: ShardId,
        keys: Vec<Key>,
    ) -> Option<Vec<Option<EntryTimer>>> {
        let replica = &self.shards.get(&shard)?.replica;
        let now = boot_now();
        let time_ms = replica.time().read(now);
        Some(replica.inspect(move |machine| machine.entry_timers(&keys, (time_ms, now))).await?.1)
    }

    /// Evaluates a transaction without applying it (see
    /// [`crate::flow::machine::Machine::dry_run`]). Returns `None` if this node has no such shard
    /// or the shard has stopped.
    pub async fn dry_run(
        &self,
        shard: ShardId,
        transaction: Transaction,
    ) -> Option<Result<Option<[u8; 6]>, Refusal>> {
        let replica = &self.shards.get(&shard)?.replica;
        let time_ms = replica.time().read(boot_now());
        Some(replica.inspect(move |machine| machine.dry_run(&transaction, time_ms)).await?.1)
    }

    /// Inspects a shard's machine. The hash and the pool check scan all its contents, which takes
    /// about 100 ms per million entries. Returns `None` if this node has no such shard or the shard
    /// has stopped.
    pub async fn inspect(&self, shard: ShardId, with_hash: bool) -> Option<Inspection> {
        let replica = &self.shards.get(&shard)?.replica;
        let looked = replica.inspect(move |machine| {
            let scanned = with_hash.then(|| (machine.state_hash(), machine.check_pools()));
            ((machine.outcomes_remembered(), machine.decisions()), scanned)
        });
        let (applied, ((outcomes_remembered, decisions), scanned)) = looked.await?;
        let (state_hash, pools) = scanned.unzip();
        let pools = pools.flatten();
        Some(Inspection { applied, outcomes_remembered, decisions, state_hash, pools })
    }
}
