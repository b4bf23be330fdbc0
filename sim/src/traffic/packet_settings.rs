//! The settings of a cluster that carries packets: the first ones, and the documents that
//! operators apply later.

use crate::evidence::{Contents, Release, SLOTS};
use crate::traffic::alerts::AlertLog;
use crate::traffic::frame_view::Ipv4Endpoint;
use crate::traffic::streams::{FIRST_BACKEND, SERVICE};
use crate::traffic::test_flows::Topology;
use core::net::SocketAddr;
use nearstate_nf_node::config::chain::{
    BackendConfig, LoadBalancerConfig, ServiceConfig, ServiceProtocol,
};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::founding_defaults::FoundingDefaults;
use nearstate_nf_node::config::settings_change::effects;
use nearstate_nf_node::{Chain, ChainConfig};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Documents by the number of their version.
pub(crate) type Documents = BTreeMap<u64, Arc<str>>;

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

/// The settings of a cluster with routers and a tenant beside `default`.
pub(crate) struct RoutedSettings {
    /// The tables `[chain]` and `[router]` of each node's configuration.
    pub(crate) node_tables: String,
    /// The files of the tenant. It begins with the first one.
    pub(crate) tenant_files: Vec<String>,
    /// Whether the cluster has no faults, and one pipe gets all packets.
    pub(crate) is_calm: bool,
}

/// The settings of a cluster that carries packets.
#[derive(Clone)]
pub(crate) struct PacketSettings {
    /// The chain with which the cluster is formed, and its configuration.
    pub(crate) first: Arc<Chain>,
    pub(crate) config: ChainConfig,
    pub(crate) steer_seed: u32,
    /// Whether nodes have the kernel path.
    pub(crate) has_kernel_path: bool,
    /// Whether hosts send streams ([`super::streams`]), which test the kernel path.
    pub(crate) has_streams: bool,
    /// Where all pipes write their alerts.
    pub(crate) alerts: AlertLog,
    /// `None` if the nodes have no router.
    pub(crate) routed: Option<Arc<RoutedSettings>>,
    /// The documents for operators to apply.
    prepared: Arc<[String]>,
    /// [`Topology::denying_rule`], and its offset in a document that has it.
    denial: Option<(&'static str, usize)>,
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
        let has_kernel_path = steer_seed % 2 == 1;
        let has_streams = has_kernel_path && topology == Topology::LoadBalancer;
        if has_streams {
            serve_streams(&mut config);
        }
        let first = Chain::new(&config, SLOTS).expect("the pool has a block for each slot");
        let prepared: Arc<[String]> = prepare(topology, &config).into();
        let rule = topology.denying_rule();
        let at = prepared.iter().find_map(|text| text.find(rule)).expect("a document has the rule");
        let first = Arc::new(first);
        let denial = Some((rule, at));
        let alerts = AlertLog::default();
        Self {
            first,
            config,
            steer_seed,
            has_kernel_path,
            has_streams,
            alerts,
            routed: None,
            prepared,
            denial,
        }
    }

    /// Prepares the documents of a function's scenario.
    pub(crate) fn scripted(
        documents: &[String],
        routed: Option<RoutedSettings>,
        steer_seed: u32,
    ) -> Self {
        let parse = |text: &String| {
            let mut config = ClusterDocument::parse(text).expect("it is a document").chain;
            config.fill_in(FoundingDefaults::Current);
            config
        };
        let build = |config: &_| Chain::new(config, SLOTS).expect("the settings are valid");
        let config = parse(&documents[0]);
        // The cluster would refuse a bad document, and no check would notice that.
        for later in documents[1..].iter().map(parse) {
            build(&later);
            effects(&config, &later).expect("a running cluster can take the settings");
        }
        Self {
            first: Arc::new(build(&config)),
            config,
            steer_seed,
            has_kernel_path: steer_seed % 2 == 1,
            has_streams: false,
            routed: routed.map(Arc::new),
            alerts: AlertLog::default(),
            prepared: documents.iter().map(|text| ClusterDocument::clean(text)).collect(),
            denial: None,
        }
    }

    /// Returns the number of the prepared document with this text.
    pub(crate) fn number_of(&self, document: &str) -> Option<usize> {
        self.prepared.iter().position(|prepared| prepared == document)
    }

    /// Returns the prepared documents.
    pub(crate) fn documents(&self) -> Arc<[String]> {
        self.prepared.clone()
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

    /// Returns a prepared document, with a backend for the streams. The first one denies nothing.
    pub(crate) fn document(&self, number: usize, backend: Ipv4Endpoint) -> String {
        self.prepared[number].replace(&FIRST_BACKEND.to_string(), &backend.to_string())
    }

    /// Returns whether a document is the prepared one that denies some flows.
    pub(crate) fn denies(&self, document: &str) -> bool {
        let Some((rule, at)) = self.denial else { return false };
        document.get(at..).is_some_and(|rest| rest.starts_with(rule))
    }
}

/// Adds the service of the streams to a firewall and a load balancer.
fn serve_streams(config: &mut ChainConfig) {
    let [address, endpoint] = [SERVICE, FIRST_BACKEND].map(|it| SocketAddr::from((it.0, it.1)));
    if let (Some(firewall), Some(balancer)) = (&mut config.firewall, &mut config.load_balancer) {
        let allow = |to: SocketAddr| format!("allow in udp to {}", to.ip());
        firewall.rules.extend([address, endpoint].map(allow));
        let backends = vec![BackendConfig::new(endpoint, 1)];
        balancer.service.push(ServiceConfig::new(ServiceProtocol::Udp, address, backends));
    }
}

/// Returns the documents. All but the first version have the new backend, since a flow loses a
/// backend that an operator removes. No weight becomes 0: a late duplicate of a closed connection's
/// SYN would then move the connection, as a new one from the same port has to.
fn prepare(topology: Topology, first: &ChainConfig) -> Vec<String> {
    let with_weights = |old, new| {
        let mut config = first.clone();
        if let Some(LoadBalancerConfig { service, .. }) = &mut config.load_balancer {
            let endpoint = SocketAddr::from(([10, 0, 1, 99], 8080));
            service[0].backends[0].weight = old;
            service[0].backends.push(BackendConfig::new(endpoint, new));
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
    [with_weights(1, 1), closed, timeouts, elsewhere].iter().map(ClusterDocument::text_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::streams::Streams;

    #[test]
    fn a_running_cluster_can_take_every_prepared_document_after_any_other() {
        for topology in [Topology::Nat, Topology::LoadBalancer] {
            let settings = PacketSettings::new(topology, 1);
            let parse =
                |text: &String| ClusterDocument::parse_after(text, &settings.config).unwrap();
            let prepared: Vec<ChainConfig> = settings.prepared.iter().map(parse).collect();
            let before = || core::iter::once(&settings.config).chain(&prepared);
            for (old, new) in before().flat_map(|old| prepared.iter().map(move |new| (old, new))) {
                assert!(effects(old, new).is_ok());
                assert!(Chain::new(new, SLOTS).is_ok());
            }
            let backend = Streams::default().next_backend();
            let denies = |number: &usize| settings.denies(&settings.document(*number, backend));
            assert_eq!((0..settings.document_count()).filter(denies).count(), 1);
        }
    }
}
