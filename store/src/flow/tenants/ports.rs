//! The pools of a machine by their owner: the cluster itself, or a tenant.
//!
//! In snapshots and moves a tenant's pool follows a mark: 0xff, tenant 2, version of its terms 8.

use super::{Tenant, Tenants};
use crate::byte_reader::ByteReader;
use crate::flow::FlowMachine;
use crate::flow::snapshot_format;
use crate::pools::pool_index::PoolIndex;
use crate::pools::spec::PoolSpec;
use crate::pools::{Block, Resting, SlotPool};
use crate::transaction::{Refusal, Transaction, Write};
use crate::types::{PoolId, SlotId, TenantId};
use core::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;

/// The first byte of a mark. No pool has this id.
const MARK: u8 = 0xff;
const MARK_BYTES: usize = 11;

/// The tenant that has some pools, or `None` for the cluster itself.
pub(crate) type Owner = Option<TenantId>;

/// The rows of one owner, and their ports.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports<'a> {
    pub(crate) specs: &'a [PoolSpec],
    pub(crate) pools: &'a PoolIndex,
}

/// When a port of a tenant becomes free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RestingPort {
    until_ms: u64,
    tenant: TenantId,
    row: PoolId,
    slot: SlotId,
}

/// Names the ports of a row in a slot, for other replicas and shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PoolName {
    pub(crate) owner: Owner,
    /// The version of a tenant's terms.
    version: u64,
    pub(crate) row: PoolId,
    pub(crate) slot: SlotId,
}

impl PoolName {
    /// Returns the size of the result of [`PoolName::write`], in bytes.
    pub(crate) fn bytes_with(self, pool: &SlotPool) -> usize {
        self.owner.map_or(0, |_| MARK_BYTES) + snapshot_format::pool_bytes(pool)
    }

    pub(crate) fn write(self, out: &mut Vec<u8>, pool: &SlotPool) {
        if let Some(tenant) = self.owner {
            out.push(MARK);
            out.extend_from_slice(&tenant.0.to_le_bytes());
            out.extend_from_slice(&self.version.to_le_bytes());
        }
        snapshot_format::write_pool(out, self.row.0, self.slot, pool);
    }
}

/// A pool as a snapshot or a move has it.
#[derive(Debug)]
pub(crate) struct StoredPool {
    pub(crate) name: PoolName,
    blocks: Vec<(u32, Block)>,
    resting: VecDeque<Resting>,
}

/// Why a stored pool does not fit the pools of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Misfit {
    /// The shard does not know the row yet.
    Unknown,
    /// The tenant has lost the row since then.
    Gone,
    Inconsistent,
}

impl From<Misfit> for &'static str {
    fn from(misfit: Misfit) -> Self {
        match misfit {
            Misfit::Unknown | Misfit::Gone => "a pool that this node does not have",
            Misfit::Inconsistent => "an inconsistent pool",
        }
    }
}

/// A pool with the index of its row.
#[derive(Debug)]
pub(crate) struct FittedPool {
    pub(crate) name: PoolName,
    pub(crate) at: u8,
    pub(crate) pool: SlotPool,
}

impl StoredPool {
    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Result<Self, &'static str> {
        let mut owner = None;
        let mut version = 0;
        if reader.0.first() == Some(&MARK) {
            reader.array::<1>()?;
            (owner, version) = (Some(TenantId(reader.u16()?)), reader.u64()?);
        }
        let (row, slot, blocks, resting) = snapshot_format::read_pool(reader)?;
        Ok(Self { name: PoolName { owner, version, row: PoolId(row), slot }, blocks, resting })
    }

    /// Converts the ends of rests from one shard's time to that of another one.
    pub(crate) fn shift(&mut self, from_ms: u64, to_ms: u64) {
        for port in &mut self.resting {
            port.until_ms = to_ms.saturating_add(port.until_ms.saturating_sub(from_ms));
        }
    }

    /// Makes the pool for a shard with these rows of its own, and these tenants.
    pub(crate) fn fit(self, own: &[PoolSpec], tenants: &Tenants) -> Result<FittedPool, Misfit> {
        let Self { name, blocks, resting } = self;
        let (specs, missing) = match name.owner {
            None => (own, Misfit::Unknown),
            Some(tenant) => {
                let terms = &tenants.all.get(&tenant).ok_or(Misfit::Unknown)?.terms;
                let is_behind = terms.version() < name.version;
                let specs = if terms.run.contains(name.slot) { terms.set.pools() } else { &[] };
                (specs, if is_behind { Misfit::Unknown } else { Misfit::Gone })
            }
        };
        let (at, spec) = (0..).zip(specs).find(|(_, spec)| spec.id() == name.row).ok_or(missing)?;
        let pool = SlotPool::new(spec, name.slot).with_parts(spec, blocks, resting);
        Ok(FittedPool { name, at, pool: pool.ok_or(Misfit::Inconsistent)? })
    }
}

impl Tenant {
    fn name_of(&self, at: u8, slot: SlotId) -> PoolName {
        let row = self.terms.set.pools()[usize::from(at)].id();
        PoolName { owner: Some(self.terms.tenant), version: self.terms.version(), row, slot }
    }
}

impl Tenants {
    /// Adds a pool that fits these tenants.
    pub(crate) fn insert(&mut self, tenant: TenantId, fitted: FittedPool) {
        let FittedPool { name: PoolName { row, slot, .. }, at, pool } = fitted;
        let rests = pool.resting().iter().map(|port| port.until_ms);
        self.resting
            .extend(rests.map(|until_ms| Reverse(RestingPort { until_ms, tenant, row, slot })));
        self.all.get_mut(&tenant).expect("the pool fits a tenant").pools.insert(at, slot, pool);
    }

    /// Whether the owner of a pool still has its row.
    pub(crate) fn keeps(&self, PoolName { owner, row, slot, .. }: PoolName) -> bool {
        let has_row = |Tenant { terms, .. }: &Tenant| {
            terms.run.contains(slot) && terms.set.pools().iter().any(|spec| spec.id() == row)
        };
        owner.is_none_or(|tenant| self.all.get(&tenant).is_some_and(has_row))
    }

    pub(crate) fn remove_slot(&mut self, slot: SlotId) {
        self.all.values_mut().for_each(|tenant| tenant.pools.remove_slot(slot));
    }

    /// Returns the next row and slot in which a rest is over.
    fn pop_rested(&mut self, now_ms: u64) -> Option<(TenantId, u8, SlotId)> {
        while self.resting.peek()?.0.until_ms <= now_ms {
            let Reverse(RestingPort { tenant, row, slot, .. }) = self.resting.pop()?;
            let Some(Tenant { terms, pools }) = self.all.get(&tenant) else { continue };
            let at = terms.set.pools().iter().position(|spec| spec.id() == row);
            if let Some(at) = at.filter(|at| pools.get(*at as u8, slot).is_some()) {
                return Some((tenant, at as u8, slot));
            }
        }
        None
    }
}

impl FlowMachine {
    /// Returns the pools of the cluster, or of a tenant that the shard knows.
    #[inline(always)]
    pub(crate) fn ports(&self, owner: Owner) -> Ports<'_> {
        let Some(tenant) = owner else {
            return Ports { specs: self.specs.pools(), pools: &self.pools };
        };
        let Tenant { terms, pools } = &self.tenants.all[&tenant];
        Ports { specs: terms.set.pools(), pools }
    }

    /// The pool of a slot, by the index of its row.
    #[inline(always)]
    pub(crate) fn slot_pool(
        &mut self,
        owner: Owner,
        at: u8,
        slot: SlotId,
    ) -> (&PoolSpec, &mut SlotPool) {
        let (specs, pools) = match owner {
            None => (self.specs.pools(), &mut self.pools),
            Some(tenant) => {
                let found = self.tenants.all.get_mut(&tenant).expect("the plan has found it");
                (found.terms.set.pools(), &mut found.pools)
            }
        };
        let spec = &specs[usize::from(at)];
        (spec, pools.get_mut(at, slot, spec))
    }

    /// Returns the owner of a pool that a transaction names.
    #[inline(always)]
    pub(crate) fn owner_of(
        &self,
        transaction: &Transaction,
        nat: PoolId,
    ) -> Result<Owner, Refusal> {
        if nat.is_of_tenant() { self.tenant_of(transaction).map(Some) } else { Ok(None) }
    }

    #[inline(never)]
    fn tenant_of(&self, transaction: &Transaction) -> Result<TenantId, Refusal> {
        let tenant = transaction.writes.iter().find_map(|write| match write {
            Write::Put { key, .. } | Write::Delete(key) => Some(key.tenant()),
            _ => None,
        });
        let tenant = tenant.ok_or(Refusal::Malformed)?;
        // The terms of a new tenant are under way. This refusal is not remembered.
        let known = self.tenants.all.get(&tenant).ok_or(Refusal::NotThisSlot)?;
        let fits = known.terms.run.contains(transaction.slot) || known.terms.is_removal();
        fits.then_some(tenant).ok_or(Refusal::Malformed)
    }

    /// Notes when a returned port becomes free.
    pub(crate) fn note_rest(&mut self, owner: Owner, at: u8, slot: SlotId, until_ms: u64) {
        let Some(tenant) = owner else {
            return self.resting[usize::from(at)].push_back((until_ms, slot));
        };
        let row = self.ports(owner).specs[usize::from(at)].id();
        self.tenants.resting.push(Reverse(RestingPort { until_ms, tenant, row, slot }));
    }

    /// Frees the ports of tenants with a rest that is over.
    pub(crate) fn release_rested_of_tenants(&mut self) {
        while let Some((tenant, at, slot)) = self.tenants.pop_rested(self.time_ms) {
            self.release_rested(Some(tenant), at, slot);
        }
    }

    /// Returns the pools of all owners that contain a block with a holder, with their rows.
    pub(crate) fn used_pools(
        &self,
    ) -> impl Iterator<Item = (PoolName, &PoolSpec, &SlotPool)> + Clone + '_ {
        let own = self.pools.iter().map(|((at, slot), pool)| {
            let spec = &self.specs.pools()[usize::from(at)];
            (PoolName { owner: None, version: 0, row: spec.id(), slot }, spec, pool)
        });
        let of_tenants = self.tenants.all.values().flat_map(|tenant| {
            tenant.pools.iter().map(|((at, slot), pool)| {
                (tenant.name_of(at, slot), &tenant.terms.set.pools()[usize::from(at)], pool)
            })
        });
        own.chain(of_tenants).filter(|(.., pool)| pool.blocks_held() > 0)
    }

    /// Returns the pools of [`Self::used_pools`] in their present state.
    pub(crate) fn share_used_pools(&mut self) -> Vec<(PoolName, Arc<SlotPool>)> {
        let names: Vec<_> = self.used_pools().map(|(name, ..)| name).collect();
        let share = |name: PoolName| {
            let at = self.ports(name.owner).specs.iter().position(|spec| spec.id() == name.row)?;
            let pools = match name.owner {
                None => &mut self.pools,
                Some(tenant) => &mut self.tenants.all.get_mut(&tenant)?.pools,
            };
            Some((name, pools.share(at as u8, name.slot)?))
        };
        names.into_iter().filter_map(share).collect()
    }
}

/// Encodes some pools behind their number.
pub(crate) fn write_pools<'a>(
    out: &mut Vec<u8>,
    pools: impl Iterator<Item = (PoolName, &'a PoolSpec, &'a SlotPool)> + Clone,
) {
    out.extend_from_slice(&(pools.clone().count() as u32).to_le_bytes());
    pools.for_each(|(name, _, pool)| name.write(out, pool));
}
