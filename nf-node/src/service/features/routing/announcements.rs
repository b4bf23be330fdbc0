//! Tells the node's BGP speaker which pools and services the chain has now, and logs the faults
//! that the routers find.
#![expect(clippy::disallowed_methods, reason = "the edge: looks at the routers once a second")]

use crate::functions::balancer::verdicts::Verdicts;
use crate::pipe::Stages as _;
use crate::service::routing::FaultLog;
use crate::service::routing::offer::Stock;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::Served;
use nearstate_store::host::clock::boot_now;
use std::time::Duration;

/// Longest time between two looks at the routers' faults.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the chain and the verdicts on its backends. Never ends.
pub(crate) async fn run(state: &NodeState) {
    let Some(routing) = state.routing() else { return core::future::pending().await };
    let mut all = state.served.subscribe();
    let mut records = state.cluster.view.follow_records();
    let mut faults = FaultLog::default();
    let mut served = all.borrow_and_update().clone();
    let mut stock = stock_of(&served);
    let mut is_new = true;
    loop {
        if is_new {
            let verdicts = Verdicts::read(&records.borrow_and_update());
            stock.set_services(served.default.services(), &verdicts);
            routing.set_stock(stock.clone());
        }
        routing.learn_unnumbered_peers().await;
        faults.follow(boot_now(), &routing.layout(), &served.default.chain.topology());
        is_new = tokio::select! {
            Ok(()) = records.changed() => true,
            Ok(()) = all.changed() => {
                served = all.borrow_and_update().clone();
                stock = stock_of(&served);
                true
            }
            () = tokio::time::sleep(LOOK_INTERVAL) => false,
        };
    }
}

fn stock_of(Served { default, roster }: &Served) -> Stock {
    let shared = Vec::from_iter(roster.tenants.values().flat_map(|it| it.tenant.shared_claims()));
    Stock::of(default.chain.chain(), default.chain.topology()).with_tenants(&shared)
}
