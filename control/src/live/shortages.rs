//! Finds the faults that the load of the nodes and the use of the pools show.

use crate::client::{ClusterClient, RequestError};
use crate::cluster::findings::NEARLY_FULL_PERCENT;
use crate::cluster::status::ClusterStatus;
use crate::finding::{Finding, Subject};
use crate::{NodeLoad, PoolUse};
use futures::future::join3;
use nearstate_nf_node::DropReason;
use std::time::Duration;
use tokio::time::timeout;

/// Longest wait for loads and pools. A silent node must not delay the status any further.
const USE_TIMEOUT: Duration = Duration::from_secs(1);
/// Busy share of a packet thread from which it has no reserve for a burst.
const BUSY_SHARE_MAX: f64 = 0.9;

/// The drops that mean a lack of room, with the remedy for each.
const REFUSALS: [(DropReason, &str); 3] = [
    (
        DropReason::TableFull,
        "If the tables are full, `nearstate capacity` makes them larger. Otherwise a tenant needs \
         a higher `quota.entries`, which its slots share equally: see `nearstate tenant list`.",
    ),
    (DropReason::PortsExhausted, "Add external addresses to the NAT in the settings."),
    (DropReason::DiskFull, "Make room on the disks; `nearstate store stat` shows them."),
];

impl ClusterStatus {
    /// Returns this status, with the shortages that loads and pools show among its findings.
    #[doc(hidden)]
    #[must_use]
    pub fn with_use(self, loads: &[NodeLoad], pools: &[PoolUse]) -> Self {
        let refusals = REFUSALS.iter().filter_map(|(reason, advice)| {
            let rate: f64 = loads.iter().filter_map(|it| it.drop_rates.get(reason.name())).sum();
            let summary = format!("{} packets a second are dropped as {reason}.", rate.ceil());
            (rate > 0.0).then(|| Finding::critical(Subject::Room, summary, *advice))
        });
        let of_loads = loads.iter().filter_map(of_load).chain(refusals);
        Self { shortages: of_loads.chain(pools.iter().filter_map(of_pool)).collect(), ..self }
    }
}

impl ClusterClient {
    /// Does [`Self::settled_status`], and adds the shortages.
    ///
    /// # Errors
    /// If no node answers.
    #[doc(hidden)]
    pub async fn status_with_use(&self) -> Result<ClusterStatus, RequestError> {
        let loads = timeout(USE_TIMEOUT, self.loads());
        let pools = timeout(USE_TIMEOUT, self.pool_totals());
        let (status, loads, pools) = join3(self.settled_status(), loads, pools).await;
        let loads = loads.ok().and_then(Result::ok).unwrap_or_default();
        let pools = pools.ok().and_then(Result::ok).unwrap_or_default();
        Ok(status?.with_use(&loads.nodes, &pools))
    }
}

fn of_load(load: &NodeLoad) -> Option<Finding> {
    (!load.is_stalled && load.busy_share > BUSY_SHARE_MAX).then(|| {
        Finding::warning(
            Subject::Node(load.id),
            format!("A packet thread of {} is {:.0} % busy.", load.name, load.busy_share * 100.0),
            "Rebalance if other nodes have less to do. Otherwise add nodes or packet threads.",
        )
    })
}

fn of_pool(pool: &PoolUse) -> Option<Finding> {
    let percent = pool.total.percent();
    (percent > NEARLY_FULL_PERCENT as f64).then(|| {
        Finding::warning(
            Subject::Room,
            format!("Hosts have {percent:.0} % of the port blocks of pool {}.", pool.pool),
            "Add external addresses to the NAT in the settings. `nearstate nat subscribers` lists \
             the hosts with the most ports.",
        )
    })
}
