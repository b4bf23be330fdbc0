//! Orders changes of the pools of flow shards, and reports how far they are.
//!
//! A change is in force in a shard once the shard's log contains it. It is in force everywhere once
//! each flow shard has answered. Any node may order a change, any number of times, also after
//! another node has failed to complete it.
//!
//! A slot's move also takes the pools of the source to the target, because ports of the slot may be
//! in a pool that the target does not know yet ([`super::slot_mover`]).

use super::driver::Store;
use crate::consensus::ProposeError;
use crate::flow::FlowMachine;
use crate::flow::pool_change::{DrainedPorts, PoolSet, PoolsReply, PortsLeft, encode_pools};
use crate::flow::tenants::{TenantTerms, TenantUse, encode_terms};
use crate::payload::Reply;
use crate::types::{PoolId, ShardId};
use core::time::Duration;
use thiserror::Error;

/// Timeout of one order.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Reasons why new pools are not in force in a shard.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PoolsError {
    /// The shard did not answer. The order may still take effect, and should be repeated.
    #[error("{shard} has not confirmed its new address pools: {source}; the order is repeated")]
    Again {
        /// The shard.
        shard: ShardId,
        /// What the shard's owner answered.
        source: ProposeError,
    },
    /// The new pools contradict those of the shard. Repeating the order does not help.
    #[error("{shard} keeps its address pools, because ports of {pool} would change their place")]
    Refused {
        /// The shard.
        shard: ShardId,
        /// The pool.
        pool: PoolId,
    },
}

impl Store {
    /// Orders the pools of a flow shard, here or at the shard's owner. Returns the version that is
    /// then in force: the ordered one or a later one. All nodes of the cluster must know the log
    /// entries of [`crate::flow::pool_change`], and this node needs a replica of the shard.
    ///
    /// # Errors
    /// If the shard does not answer in time or refuses the pools.
    pub async fn set_pools(&self, shard: ShardId, pools: &PoolSet) -> Result<u64, PoolsError> {
        self.set_pools_within(shard, pools, TIMEOUT).await
    }

    pub(super) async fn set_pools_within(
        &self,
        shard: ShardId,
        pools: &PoolSet,
        timeout: Duration,
    ) -> Result<u64, PoolsError> {
        let reply = self.propose_within(shard, encode_pools(pools), timeout).await;
        let reply = reply.map_err(|source| PoolsError::Again { shard, source })?;
        let reply =
            if let Reply::System(bytes) = reply { PoolsReply::decode(&bytes) } else { None };
        match reply {
            Some(PoolsReply::InForce(version)) => Ok(version),
            Some(PoolsReply::Refused(pool)) => Err(PoolsError::Refused { shard, pool }),
            None => Err(PoolsError::Again { shard, source: ProposeError::Unknown }),
        }
    }

    /// Orders the pools of all flow shards. Returns once they are in force everywhere.
    ///
    /// # Errors
    /// Returns the first shard in which they are not in force. Other shards may have them.
    pub async fn set_pools_everywhere(&self, pools: &PoolSet) -> Result<(), PoolsError> {
        let is_flow = |shard: &ShardId| self.shards[shard].parts.reads.is_some();
        for shard in self.shards.keys().copied().filter(is_flow) {
            self.set_pools(shard, pools).await?;
        }
        Ok(())
    }

    /// Orders the terms of tenants in a flow shard. The cluster must be at level 2.
    ///
    /// # Errors
    /// If the shard does not answer in time. It may have taken some of the terms.
    pub async fn set_terms(
        &self,
        shard: ShardId,
        terms: Vec<&TenantTerms>,
    ) -> Result<(), ProposeError> {
        for entry in encode_terms(terms) {
            self.propose_within(shard, entry, TIMEOUT).await?;
        }
        Ok(())
    }

    /// Returns what each tenant has in a flow shard, as this node's replica knows it.
    pub async fn tenant_use(&self, shard: ShardId) -> Option<Vec<TenantUse>> {
        let replica = &self.shards.get(&shard)?.replica;
        replica.inspect(|machine| machine.flows().map(FlowMachine::tenant_use)).await?.1
    }

    /// Returns the version of a shard's pools that this node's replica has applied; 0 for the
    /// founding ones.
    #[must_use]
    pub fn pools_version(&self, shard: ShardId) -> Option<u64> {
        Some(self.shards.get(&shard)?.parts.moves.pools_version())
    }

    /// Returns the largest number of entries of a flow shard, as this node's replica knows it.
    #[must_use]
    pub fn entries_max(&self, shard: ShardId) -> Option<u32> {
        let parts = &self.shards.get(&shard)?.parts;
        parts.reads.as_ref().map(|_| parts.moves.entries_max())
    }

    /// Returns the ports of a shard that are in use and no longer given out.
    pub async fn ports_left(&self, shard: ShardId) -> Option<PortsLeft> {
        let replica = &self.shards.get(&shard)?.replica;
        replica.inspect(|machine| machine.flows().map(FlowMachine::find_ports_left)).await?.1
    }

    /// Returns the ports that a shard no longer gives out and no longer uses.
    pub async fn drained_ports(&self, shard: ShardId) -> Option<DrainedPorts> {
        let replica = &self.shards.get(&shard)?.replica;
        replica.inspect(|machine| machine.flows().map(FlowMachine::find_drained_ports)).await?.1
    }
}
