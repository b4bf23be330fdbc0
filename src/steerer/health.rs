//! Asks the members whether their interfaces are up, and whether they are drained. The map does
//! not tell that.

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

/// What the members have told, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Health {
    /// The members that have an interface down.
    pub(super) down: BTreeSet<String>,
    pub(super) drained: BTreeSet<String>,
}

/// Follows the health of the members.
pub(super) struct HealthFollower {
    cluster: ClusterClient,
    maps: watch::Receiver<Map>,
    health: Health,
}

impl HealthFollower {
    pub(super) fn new(cluster: ClusterClient, maps: watch::Receiver<Map>) -> Self {
        Self { cluster, maps, health: Health::default() }
    }

    /// Waits for a change. The last answer of a silent member stays valid.
    pub(super) async fn next(&mut self) -> Health {
        let before = self.health.clone();
        loop {
            self.ask_all().await;
            if self.health != before {
                return self.health.clone();
            }
            sleep(PAUSE).await;
        }
    }

    async fn ask_all(&mut self) {
        let addresses: Vec<_> = self.maps.borrow().alive().map(|member| member.address).collect();
        let ask = |address| timeout(TIMEOUT, self.cluster.node_status(address));
        let answers = join_all(addresses.into_iter().map(ask)).await;
        for report in answers.into_iter().flatten().flatten() {
            let Health { down, drained } = &mut self.health;
            for (counter, names) in [(Event::InterfacesDown.name(), down), ("drained", drained)] {
                if report.counters.iter().any(|(name, count)| name == counter && *count > 0) {
                    names.insert(report.name.clone());
                } else {
                    names.remove(&report.name);
                }
            }
        }
    }
}
