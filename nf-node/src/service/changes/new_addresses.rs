//! Plans the external addresses of new settings, in the way that the cluster's level allows.

use super::new_functions::check_level;
use super::ordered_pools;
use crate::chain::live_pools::{LivePoolsError, PoolParts, SettingsInForce};
use crate::config::address_plan::AddressPlan;
use crate::config::chain::ChainConfig;
use crate::config::port_tables::{self, AddressChange, Planned, SLOTS_WITH_TABLES_MAX};
use crate::service::messages::refusal::Refusal;
use crate::service::state::in_force::InForce;
use nearstate_placement::system::settings::Settings;
use nearstate_store::pools::pool_set::PoolSetError;
use nearstate_store::pools::spec::PoolSpecError;

/// Returns the plan of the version after `settings`, with the chain `new`. `now` is what `settings`
/// mean. Checks that nodes can make a chain of the result.
pub(crate) fn plan_for(
    settings: &Settings,
    now: &InForce,
    new: &ChainConfig,
    slots: u32,
    has_flows: bool,
) -> Result<Planned, Refusal> {
    let InForce { first, newest: old, plan, tables, .. } = now;
    let number = settings.number() + 1;
    let level = settings.level;
    let has_tables = port_tables::are_possible(level, slots);
    let planned = if has_tables {
        let rows = &now.parts().rows(slots).map_err(Refusal::for_good)?;
        tables.next(AddressChange { rows, plan, old, new, number, has_flows })
    } else {
        let planned = |plan| Planned { plan, tables: tables.clone(), effects: Vec::new() };
        plan.next(first, (old, new), number).map(planned)
    };
    let mut planned = planned.map_err(Refusal::for_good)?;
    if level >= ordered_pools::LEVEL {
        planned.tables.keep_blocks(old, new);
    }
    // Nodes make this chain once no forward waits for its port. The earlier ones are parts of it.
    let settled_chain = |Planned { plan, tables, .. }: &Planned| {
        let settled = AddressPlan { waiting: Vec::new(), ..plan.clone() };
        let settings = SettingsInForce { newest: new, plan: &settled, ..now.parts().settings };
        PoolParts { settings, tables }.chain(slots)
    };
    let mut chain = settled_chain(&planned);
    // Old and new blocks together may be too many. The new pools then wait for all members.
    if chain.is_err() && planned.tables.free_blocks() {
        planned.plan.version = number;
        chain = settled_chain(&planned);
    }
    match chain {
        Ok(chain) => check_level(level, new, &chain).map(|()| planned),
        Err(error) if has_tables => Err(Refusal::for_good(error)),
        Err(error) => Err(Refusal::for_good(with_way_out(&error, slots))),
    }
}

/// Explains the limits of a cluster in which ports cannot pass between slots.
fn with_way_out(error: &LivePoolsError, slots: u32) -> String {
    let way_out = match slots <= SLOTS_WITH_TABLES_MAX {
        true => "run `nearstate upgrade confirm` first, which ends this limit".to_owned(),
        false => {
            format!("only clusters with up to {SLOTS_WITH_TABLES_MAX} slots have no such limit")
        }
    };
    match error {
        LivePoolsError::Pools(PoolSetError::Pool(PoolSpecError::NothingLeft(slot))) => format!(
            "all ports of {slot} would be closing or reserved, and it cannot get ports of other \
             slots: {way_out}"
        ),
        LivePoolsError::Pools(PoolSetError::Pools(_)) => {
            format!("addresses were added too often: {way_out}")
        }
        _ => error.to_string(),
    }
}
