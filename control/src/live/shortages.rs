//! Finds the faults that the load of the nodes and the use of the pools show.

use crate::client::{ClusterClient, RequestError};
use crate::cluster::findings::NEARLY_FULL_PERCENT;
use crate::cluster::status::ClusterStatus;
use crate::finding::{Finding, Subject};
use crate::{NodeLoad, PoolUse};
use futures::future::join3;
use nearstate_nf_node::DropReason;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// Longest wait for loads and pools. A silent node must not delay the status any further.
const USE_TIMEOUT: Duration = Duration::from_secs(1);
/// Busy share of a packet thread from which it has no reserve for a burst.
const BUSY_SHARE_MAX: f64 = 0.9;

/// The drops of packets that have waited for the store in vain.
const WAITS: [DropReason; 3] =
    [DropReason::StoreUnavailable, DropReason::ParkingFull, DropReason::LeaseOver];
/// Their share of a packet thread's packets from which connections suffer.
const WAITS_PERCENT_MAX: f64 = 1.0;

/// The drops of packets that a node cannot send on, with the remedy for each.
const UNDELIVERED: [(DropReason, &str); 4] = [
    (DropReason::NoRoute, ROUTES_ADVICE),
    (DropReason::SameSide, ROUTES_ADVICE),
    (
        DropReason::NeighbourSilent,
        "`nearstate watch drops` shows their destinations. Check the node's links and next hops.",
    ),
    (DropReason::OutputFull, "One of its links is overloaded: rebalance, or add nodes."),
];
const ROUTES_ADVICE: &str = "`nearstate watch drops` shows their destinations. Check the node's \
                             `routes`, and the `accept` of its BGP peers.";
/// Their share of a node's packets from which they are more than stray traffic.
const UNDELIVERED_PERCENT_MAX: f64 = 5.0;
/// On a quiet node a single ping exceeds that share.
const UNDELIVERED_PER_S_MIN: f64 = 10.0;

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
        let of_node = |it| of_load(it).into_iter().chain(of_waits(it)).chain(of_undelivered(it));
        let of_loads = loads.iter().flat_map(of_node).chain(refusals);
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

fn of_waits(load: &NodeLoad) -> Option<Finding> {
    // Known flows in the kernel path would hide that no new one gets through.
    let rate =
        failed_waits_per_s(&load.drop_rates, load.packets_per_s - load.kernel_packets_per_s)?;
    Some(Finding::warning(
        Subject::Node(load.id),
        format!("{} drops {rate} packets a second that wait for their state.", load.name),
        "Check the processors and disks of all hosts, and the network between them. `nearstate \
         watch drops` shows whether one sender floods the node.",
    ))
}

/// Returns the rate of the drops in [`WAITS`], if it matters.
fn failed_waits_per_s(drop_rates: &BTreeMap<String, f64>, packets_per_s: f64) -> Option<f64> {
    let rate: f64 = WAITS.iter().filter_map(|reason| drop_rates.get(reason.name())).sum();
    (rate * 100.0 > packets_per_s.max(0.0) * WAITS_PERCENT_MAX).then(|| rate.ceil())
}

fn of_undelivered(load: &NodeLoad) -> impl Iterator<Item = Finding> {
    UNDELIVERED.iter().filter_map(|(reason, advice)| {
        let rate = *load.drop_rates.get(reason.name())?;
        is_more_than_stray(rate, load.packets_per_s).then(|| {
            let summary = format!("{} drops {rate:.0} packets a second as {reason}.", load.name);
            Finding::warning(Subject::Node(load.id), summary, *advice)
        })
    })
}

fn is_more_than_stray(drops_per_s: f64, packets_per_s: f64) -> bool {
    drops_per_s >= UNDELIVERED_PER_S_MIN
        && drops_per_s * 100.0 > packets_per_s * UNDELIVERED_PERCENT_MAX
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_frequent_drops_for_a_slow_store_are_a_problem() {
        let rates = [("store-unavailable", 6.0), ("parking-full", 5.5), ("rule-denied", 500.0)];
        let rates = rates.map(|(reason, rate)| (reason.to_owned(), rate)).into();
        assert_eq!(failed_waits_per_s(&rates, 1_000.0), Some(12.0));
        assert_eq!(failed_waits_per_s(&rates, 2_000.0), None);
        assert_eq!(failed_waits_per_s(&BTreeMap::new(), 0.0), None);
    }

    #[test]
    fn neither_a_ping_nor_a_small_share_without_a_route_is_a_problem() {
        assert!(is_more_than_stray(330.0, 1_000.0));
        assert!(!is_more_than_stray(330.0, 100_000.0));
        assert!(!is_more_than_stray(1.0, 1.0));
    }
}
