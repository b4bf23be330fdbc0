//! Puts the settings of all features together, as texts for nodes and commands. The code is pure.

use super::features::FEATURES;
use crate::network::address_plan::{
    GATEWAY_INSIDE, GATEWAY_INSIDE_V6, GATEWAY_OUTSIDE, GATEWAY_OUTSIDE_V6, Host, INNER, INNER_V6,
    INSIDE, INSIDE_V6, OUTER, OUTER_V6, control,
};
use crate::network::cluster::PORT;
use crate::network::config::LabConfig;
use crate::network::experiments::bgp::nodes::METRICS_PORT;
use crate::network::topology::segment::node_mac;
use nearstate_control::DEFAULT_CLUSTER;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The nodes share the processors with all clients, so their timing is slower than the default.
const ELECTION_MAX_MS: u64 = 2400;
/// The time after which the lab takes a failed node out of the routes, as monitoring would.
pub(super) const NOTICE_MS: u64 = 1000;
/// The time in which the loss of a node may cost packets. Followers wait for up to two election
/// timeouts, and a third allows for a split vote.
pub(super) const FAILOVER_MS: u64 = NOTICE_MS + 3 * ELECTION_MAX_MS;

/// A further address of the outer router, which gets a part of the flows.
pub(super) const SECOND_GATEWAY: &str = "10.3.0.253";

/// The changes that have happened so far. All settings follow from this.
#[derive(Clone, Debug, Default)]
pub(super) struct Variant {
    /// Whether the settings deny the probes. At first they allow all, which shows that each probe
    /// can arrive.
    pub(super) denies: bool,
    counts: BTreeMap<&'static str, usize>,
}

impl Variant {
    pub(super) fn denying() -> Self {
        Self { denies: true, counts: BTreeMap::new() }
    }

    /// Returns the variant after one more run of a change.
    pub(super) fn after(&self, change: &'static str) -> Self {
        let mut next = self.clone();
        *next.counts.entry(change).or_default() += 1;
        next
    }

    pub(super) fn count(&self, change: &str) -> usize {
        self.counts.get(change).copied().unwrap_or(0)
    }

    /// Whether a denial is in force that each run of a change lifts or imposes.
    pub(super) fn denies_by(&self, change: &str) -> bool {
        self.denies && self.count(change).is_multiple_of(2)
    }
}

/// Returns the action of a rule.
pub(super) const fn action(denies: bool) -> &'static str {
    if denies { "deny" } else { "allow" }
}

/// Where one node runs.
pub(super) struct Place {
    pub(super) node: u16,
    /// Its directory for files that need no disk.
    pub(super) directory: PathBuf,
    pub(super) disk: PathBuf,
    pub(super) key_file: PathBuf,
}

/// Returns the cluster's settings, for `nearstate config apply`.
pub(super) fn chain(variant: &Variant) -> String {
    let functions: Vec<_> = FEATURES.iter().flat_map(|feature| feature.functions).collect();
    let rules: Vec<_> = FEATURES.iter().flat_map(|feature| (feature.rules)(variant)).collect();
    let tables: String = FEATURES.iter().map(|feature| (feature.tables)(variant)).collect();
    format!(
        "[chain]\nfunctions = {functions:?}\ndetours = true\n\
         [chain.firewall]\nlog_flows = true\njudges_hairpins = true\n\
         rules = {rules:#?}\n{tables}"
    )
}

pub(super) fn address_of(node: u16) -> String {
    format!("{}:{PORT}", control(node))
}

/// Returns the configuration file of a node. Its `[chain]` is always the first one.
pub(super) fn node(lab: &LabConfig, place: &Place, variant: &Variant) -> String {
    let Place { node, directory, disk, key_file } = place;
    let seeds: Vec<_> = (1..=lab.nodes).filter(|it| it != node).map(address_of).collect();
    let start = match node {
        1 => format!("form = {{ shards = {}, slots = 64, seeds = {seeds:?} }}", lab.nodes),
        _ => format!("join = {{ seeds = {seeds:?} }}"),
    };
    let tables: String = FEATURES.iter().map(|feature| (feature.node_tables)(place)).collect();
    format!(
        "cluster = '{DEFAULT_CLUSTER}'\nname = 'n{node}'\nlisten = '{listen}'\n\
         metrics = '{host}:{METRICS_PORT}'\nkey-file = {key_file:?}\ndirectory = {directory:?}\n\
         durability = 'disk'\nlog-directory = {disk:?}\nstate-directory = {disk:?}\n\
         shared-memory-reads = false\npipes = 1\nkernel-path = {kernel_path}\nstart.{start}\n\
         port = {{ kind = '{port}', inside = 'inside', outside = 'outside' }}\n\
         [timing]\nheartbeat-ms = 150\nlease-ms = 800\nelection-min-ms = 1500\n\
         election-max-ms = {ELECTION_MAX_MS}\n{router}{tables}{chain}",
        listen = address_of(*node),
        host = control(*node),
        kernel_path = lab.kernel_path,
        port = lab.port.name(),
        router = router(*node, variant),
        chain = chain(&Variant::default()),
    )
}

/// Each reload gives the router another spare route.
fn router(node: u16, variant: &Variant) -> String {
    let [inside_mac, outside_mac] = [Host::Inner, Host::Outer].map(|it| node_mac(it, node));
    let spare = format!("10.99.{}.0/24", variant.count("reload") % 256);
    format!(
        "[router.inside]\nnode-mac = '{inside_mac}'\n\
         addresses = ['{GATEWAY_INSIDE}/24', '{GATEWAY_INSIDE_V6}/64']\n\
         routes = ['{INSIDE} via {INNER}', '{INSIDE_V6} via {INNER_V6}', '{spare} via {INNER}']\n\
         [router.outside]\nnode-mac = '{outside_mac}'\n\
         addresses = ['{GATEWAY_OUTSIDE}/24', '{GATEWAY_OUTSIDE_V6}/64']\n\
         routes = ['default via {OUTER} weight 2', 'default via {SECOND_GATEWAY} weight 1', \
         'default via {OUTER_V6}']\n"
    )
}

#[cfg(test)]
mod tests {
    use super::super::changes::CHANGES;
    use super::*;
    use nearstate_nf_node::config::node::NodeConfig;

    #[test]
    fn a_node_accepts_its_file_with_the_settings_after_each_change() {
        let [directory, disk, key_file] = ["/run/n", "/disk", "/key"].map(PathBuf::from);
        let place = Place { node: 1, directory, disk, key_file };
        let mut variant = Variant::denying();
        for change in CHANGES.iter().chain(CHANGES) {
            variant = variant.after(change.name);
            let first = node(&LabConfig::default(), &place, &variant);
            let text = first.replace(&chain(&Variant::default()), &chain(&variant));
            assert_ne!(text, first);
            if let Err(error) = NodeConfig::parse(&text) {
                panic!("after `{}`: {error}", change.name);
            }
        }
    }
}
