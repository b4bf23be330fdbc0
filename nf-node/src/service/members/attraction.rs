//! Tells the node's BGP speaker which pools and services the chain has now, and logs the faults
//! that the routers find.
#![expect(clippy::disallowed_methods, reason = "the edge: looks at the routers once a second")]

use crate::functions::balancer::verdicts::Verdicts;
use crate::pipe::{Stages as _, SteeredChain};
use crate::service::routing::FaultLog;
use crate::service::routing::offer::Stock;
use crate::service::state::node_state::NodeState;
use nearstate_store::host::clock::boot_now;
use std::sync::Arc;
use std::time::Duration;

/// Longest time between two looks at the routers' faults.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the chain and the verdicts on its backends. Never ends.
pub(crate) async fn run(state: &NodeState) {
    let Some(routing) = state.routing() else { return core::future::pending().await };
    let mut services = state.backends.services.subscribe();
    let mut records = state.cluster.view.follow_records();
    let mut faults = FaultLog::default();
    let mut chain = state.chain.get();
    let mut tenants = state.tenants.served.subscribe();
    let stock_of = |chain: &SteeredChain| {
        let served = state.tenants.served();
        let shared = served.tenants.values().flat_map(|it| it.tenant.shared_claims());
        Stock::of(chain.chain(), chain.topology()).with_tenants(&shared.collect::<Vec<_>>())
    };
    let mut stock = stock_of(&chain);
    let mut is_new = true;
    loop {
        if is_new {
            let verdicts = Verdicts::read(&records.borrow_and_update());
            stock.set_services(&services.borrow_and_update(), &verdicts);
            routing.set_stock(stock.clone());
        }
        faults.follow(boot_now(), &routing.layout(), &chain.topology());
        is_new = tokio::select! {
            Ok(()) = services.changed() => true,
            Ok(()) = records.changed() => true,
            Ok(()) = tenants.changed() => {
                stock = stock_of(&chain);
                true
            }
            () = tokio::time::sleep(LOOK_INTERVAL) => false,
        };
        let newest = state.chain.get();
        if !Arc::ptr_eq(&chain, &newest) {
            (stock, chain, is_new) = (stock_of(&newest), newest, true);
        }
    }
}
