//! The record of the pools that were last ordered, by which a forward need not wait for a member.
//!
//! **Invariant:** Without all members, an order only reserves further ports (P5). A paused member
//! would still translate a freed port for its old forward. So the plan keeps such blocks reserved
//! until all members follow. The record changes before the order, so the next owner knows all that
//! shards may have. Test: `forwards_change_without_a_member_and_free_their_ports_with_it`.

use crate::config::address_plan::AddressPlan;
use crate::config::port_tables::PortTables;
use crate::service::messages::refusal::Refusal;
use crate::service::state::in_force::InForce;
use crate::service::state::node_state::NodeState;
use nearstate_placement::system::records::{RecordChange, RecordRefusal};
use nearstate_placement::system::settings::Settings;
use nearstate_store::flow::pool_change::encode_pools;
use nearstate_store::host::world;
use nearstate_store::pools::pool_set::PoolSet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

const KEY: &str = "transient/nat/ordered-pools";
/// Below this level, an owner may order pools without the record, and no plan keeps blocks.
pub(super) const LEVEL: u32 = 3;
/// A record has no room for more blocks. Changes then wait for all members.
const RESERVED_MAX: usize = 1024;

#[derive(PartialEq, Serialize, Deserialize)]
struct Summary {
    /// Two checksums of the pools without their version and reservations.
    rest: [u32; 2],
    /// The pool and the number of each reserved block.
    reserved: BTreeSet<(u8, u32)>,
}

impl Summary {
    fn of(settings: &InForce, slots: u32) -> Option<Self> {
        let rows = settings.parts().rows(slots).ok()?;
        let mut reserved = BTreeSet::new();
        for row in &rows {
            let is_reserved = |block: &u32| {
                let (address, port) = row.block_start(*block);
                row.is_reserved(address, port)
            };
            reserved.extend((0..row.blocks()).filter(is_reserved).map(|it| (row.id().0, it)));
        }
        let bare = rows.into_iter().map(|it| it.with_reserved(core::iter::empty())).collect();
        let capacity = settings.formed_capacity.max(settings.plan.table_capacity);
        let bytes = encode_pools(&PoolSet::new(1, capacity, bare).ok()?);
        let rest = [crc32c::crc32c, crc32fast::hash].map(|sum| sum(&bytes));
        (reserved.len() <= RESERVED_MAX).then_some(Self { rest, reserved })
    }
}

/// The pools before and after an order, as far as they are known.
#[derive(Default)]
pub(super) struct PoolOrder {
    revision: u64,
    before: Option<Summary>,
    after: Option<Summary>,
}

impl PoolOrder {
    pub(super) async fn of(state: &NodeState, settings: Arc<Settings>) -> Result<Self, Refusal> {
        if settings.level < LEVEL {
            return Ok(Self::default());
        }
        let records = state.cluster.view.records();
        let revision = records.revision_of(KEY);
        let is_first = revision == 0 && state.pools_version() == Some(0);
        let slots = state.cluster.view.map().slots;
        let computed = world::compute(async move {
            let now = InForce::read(&settings).map_err(Refusal::for_good)?;
            let after = Summary::of(&now, slots);
            let founding = InForce {
                newest: now.first.clone(),
                plan: AddressPlan::default(),
                tables: PortTables::default(),
                ..now
            };
            let before = if is_first { Summary::of(&founding, slots) } else { records.get(KEY) };
            Ok(Self { revision, before, after })
        });
        computed.await.map_err(Refusal::for_now)?
    }

    pub(super) fn only_reserves(&self) -> bool {
        let both = self.before.as_ref().zip(self.after.as_ref());
        both.is_some_and(|(old, new)| old.rest == new.rest && old.reserved.is_subset(&new.reserved))
    }

    pub(super) async fn record(&self, state: &NodeState) -> Result<(), Refusal> {
        if self.before == self.after && (self.revision > 0 || self.after.is_none()) {
            return Ok(());
        }
        let unchanged = || RecordChange::new().expect(KEY, self.revision);
        let cluster = &state.cluster;
        let written = match cluster.change_records(&unchanged().put(KEY, &self.after)).await? {
            Err(RecordRefusal::Full) => cluster.change_records(&unchanged().delete(KEY)).await?,
            other => other,
        };
        written.map(drop).map_err(Refusal::for_now)
    }
}
