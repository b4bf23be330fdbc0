//! The settings of a cluster that carries packets: the first ones, and the documents that
//! operators apply later.

use crate::evidence::{Contents, Release, SLOTS};
use crate::traffic::test_flows::Topology;
use core::net::SocketAddr;
use nearstate_nf_node::config::chain::{BackendConfig, LoadBalancerConfig};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::{Chain, ChainConfig};
use std::sync::Arc;

/// Size of the load balancer's tables: the smallest one, because each process builds them for each
/// version.
const TABLE_SIZE: u32 = 1009;

/// The external addresses of a document. The first two addresses of the cluster are missing,
/// and there are four others.
const OTHER_ADDRESSES: [&str; 8] = [
    "198.19.0.2/31",
    "198.19.0.4/30",
    "198.19.0.8/29",
    "198.19.0.16/28",
    "198.19.0.32/27",
    "198.19.0.64/26",
    "198.19.0.128/25",
    "198.19.2.0/30",
];

/// The external addresses of another document. Most slots lose all their addresses, and need ports
/// of the others.
const FEWER_ADDRESSES: [&str; 2] = ["198.19.0.192/26", "198.19.2.0/31"];

/// A document for operators to apply.
#[derive(Debug)]
struct Prepared {
    text: String,
    /// Whether its rules deny some flows ([`Topology::denying_rule`]).
    denies: bool,
}

/// The settings of a cluster that carries packets.
#[derive(Clone)]
pub(crate) struct PacketSettings {
    /// The chain with which the cluster is formed, and its configuration.
    pub(crate) first: Arc<Chain>,
    pub(crate) config: ChainConfig,
    pub(crate) steer_seed: u32,
    prepared: Arc<[Prepared]>,
}

impl PacketSettings {
    /// Prepares the settings for a topology.
    pub(crate) fn new(topology: Topology, steer_seed: u32) -> Self {
        let functions = match topology {
            Topology::Nat => ["firewall", "nat"],
            Topology::LoadBalancer => ["firewall", "load-balancer"],
        };
        let mut config = ChainConfig::named(&functions).expect("these functions exist");
        if let Some(balancer) = &mut config.load_balancer {
            balancer.table_size = TABLE_SIZE;
        }
        let first = Chain::new(&config, SLOTS).expect("the pool has a block for each slot");
        let prepared = prepare(topology, &config).into();
        Self { first: Arc::new(first), config, steer_seed, prepared }
    }

    /// Returns the contents of the cluster's tables.
    pub(crate) fn contents(&self) -> Contents {
        let chain = &self.first;
        let given = Release::given;
        let pools = chain.pools().to_vec();
        let rules = Arc::new(chain.entry_rules());
        Contents { pools, rules, soft: chain.soft(), given }
    }

    /// Returns the number of prepared documents.
    pub(crate) fn document_count(&self) -> usize {
        self.prepared.len()
    }

    /// Returns a prepared document. The first one denies nothing.
    pub(crate) fn document(&self, number: usize) -> &str {
        &self.prepared[number].text
    }

    /// Returns whether a document is the prepared one that denies some flows.
    pub(crate) fn denies(&self, document: &str) -> bool {
        self.prepared.iter().any(|prepared| prepared.denies && prepared.text == document)
    }
}

/// Returns the documents. All but the first version have the new backend, since a flow loses a
/// backend that an operator removes. No weight becomes 0: a late duplicate of a closed connection's
/// SYN would then move the connection, as a new one from the same port has to.
fn prepare(topology: Topology, first: &ChainConfig) -> Vec<Prepared> {
    let with_weights = |old, new| {
        let mut config = first.clone();
        if let Some(LoadBalancerConfig { service, .. }) = &mut config.load_balancer {
            let endpoint = SocketAddr::from(([10, 0, 1, 99], 8080));
            service[0].backends[0].weight = old;
            service[0].backends.push(BackendConfig { endpoint, weight: new });
        }
        config
    };
    let mut closed = with_weights(1, 1);
    let mut timeouts = with_weights(1, 2);
    let mut elsewhere = with_weights(2, 1);
    if let Some(firewall) = &mut closed.firewall {
        firewall.rules.insert(0, topology.denying_rule().to_owned());
    }
    timeouts.timeouts.udp_s *= 2;
    timeouts.timeouts.tcp_transitory_s *= 2;
    for (config, ranges) in
        [(&mut closed, &OTHER_ADDRESSES[..]), (&mut elsewhere, &FEWER_ADDRESSES)]
    {
        if let Some(nat) = &mut config.nat {
            let addresses = ranges.iter().map(|range| range.parse());
            nat.addresses = addresses.collect::<Result<_, _>>().expect("the addresses are valid");
        }
    }
    let all = [(with_weights(1, 1), false), (closed, true), (timeouts, false), (elsewhere, false)];
    all.into_iter()
        .map(|(config, denies)| Prepared { text: ClusterDocument::text_of(&config), denies })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::config::settings_change::effects;

    #[test]
    fn a_running_cluster_can_take_every_prepared_document_after_any_other() {
        for topology in [Topology::Nat, Topology::LoadBalancer] {
            let settings = PacketSettings::new(topology, 1);
            let parse = |prepared: &Prepared| {
                ClusterDocument::parse_after(&prepared.text, &settings.config).unwrap()
            };
            let prepared: Vec<ChainConfig> = settings.prepared.iter().map(parse).collect();
            let before = || core::iter::once(&settings.config).chain(&prepared);
            for (old, new) in before().flat_map(|old| prepared.iter().map(move |new| (old, new))) {
                assert!(effects(old, new).is_ok());
                assert!(Chain::new(new, SLOTS).is_ok());
            }
            assert_eq!(settings.prepared.iter().filter(|one| one.denies).count(), 1);
        }
    }
}
