//! Asks the members whether their interfaces are up. The map does not tell that.

use futures::future::join_all;
use nearstate_control::ClusterClient;
use nearstate_nf_node::counters::Event;
use nearstate_placement::Map;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Pause between two questions to a member.
const PAUSE: Duration = Duration::from_secs(1);
/// Longest time by which a silent member delays the answers of the others.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Finds the members that have an interface down.
pub(super) struct HealthFollower {
    cluster: ClusterClient,
    maps: watch::Receiver<Map>,
    down: BTreeSet<String>,
}

impl HealthFollower {
    pub(super) const fn new(cluster: ClusterClient, maps: watch::Receiver<Map>) -> Self {
        Self { cluster, maps, down: BTreeSet::new() }
    }

    /// Waits until other members have an interface down, and returns the names of all that have.
    /// The last answer of a silent member stays valid.
    pub(super) async fn next(&mut self) -> BTreeSet<String> {
        let before = self.down.clone();
        loop {
            self.ask_all().await;
            if self.down != before {
                return self.down.clone();
            }
            sleep(PAUSE).await;
        }
    }

    async fn ask_all(&mut self) {
        let addresses: Vec<_> = self.maps.borrow().alive().map(|member| member.address).collect();
        let ask = |address| timeout(TIMEOUT, self.cluster.node_status(address));
        let answers = join_all(addresses.into_iter().map(ask)).await;
        for report in answers.into_iter().flatten().flatten() {
            let mut counters = report.counters.iter();
            if counters.any(|(name, count)| name == Event::InterfacesDown.name() && *count > 0) {
                self.down.insert(report.name);
            } else {
                self.down.remove(&report.name);
            }
        }
    }
}
