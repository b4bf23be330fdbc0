//! Warnings about keys that have no effect because of other keys.

use crate::config::chain::{AddressRange, BLOCKS_UNSET, ChainConfig, Remote};
use crate::config::founding_defaults::FoundingDefaults;
use crate::config::node::{Durability, NodeConfig, PortConfig, Start};
use crate::config::pipes::Pipes;
use crate::config::remote::RemoteTransport;
use crate::config::router::side_name;
use crate::functions::nat::nat_filter::Filtering;
use crate::functions::nat::pcp::PcpConfig;
use crate::packet::is_martian_source_v4;
use crate::packet::prefix::Prefix;
use core::net::IpAddr;
use nearstate_placement::Side;
use nearstate_store::limits::PORT_HOLD_DOWN_MS;

/// Returns a warning for each key without an effect.
pub(super) fn of(config: &NodeConfig) -> Vec<String> {
    let mut unused = Unused::default();
    unused.add_node(config);
    unused.add_remote(config);
    if !config.chain.is_of_cluster() {
        unused.add_pcp(config);
        unused.add_detours(config);
        unused.add_topology(config);
        unused.add_nats(&config.chain);
        unused.add_inside(&config.chain);
    }
    unused.0
}

/// Returns a warning for each key that a NAT with a mapping for each connection ignores.
pub(super) fn of_mapping(chain: &ChainConfig) -> Vec<String> {
    let mut unused = Unused::default();
    if let Some(nat) = chain.nat.as_ref().filter(|_| chain.maps_connections()) {
        let reason = "with this `mapping`, a port belongs to one connection and its remote end";
        let rests = u64::from(nat.port_hold_down_s) * 1000 != PORT_HOLD_DOWN_MS;
        unused.add(rests, "chain.nat.port_hold_down_s", reason);
        unused.add(nat.filtering == Filtering::AddressDependent, "chain.nat.filtering", reason);
        // The cluster writes its default into stored settings.
        let limits_blocks = ![BLOCKS_UNSET, FoundingDefaults::Current.port_blocks()]
            .contains(&nat.port_blocks_per_subscriber);
        unused.add(limits_blocks, "chain.nat.port_blocks_per_subscriber", reason);
        let has_pcp = chain.pcp.enabled && chain.pcp != PcpConfig::default();
        unused.add(has_pcp && chain.nat64.is_none(), "chain.pcp", reason);
    }
    unused.0
}

/// Returns the inside hosts that a chain names, each with the key that names it.
pub(super) fn named_hosts(chain: &ChainConfig) -> Vec<(&'static str, IpAddr)> {
    let nat = chain.nat.iter().flat_map(|nat| &nat.static_mappings);
    let nat64 = chain.nat64.iter().flat_map(|nat| &nat.static_mappings);
    let services = chain.load_balancer.iter().flat_map(|balancer| &balancer.service);
    let backends = services.flat_map(|service| &service.backends);
    let mut all: Vec<_> = (nat.map(|one| ("chain.nat.static", one.inside.address)))
        .chain(nat64.map(|one| ("chain.nat64.static", one.inside.address)))
        .chain(backends.map(|one| ("chain.load_balancer.service", one.endpoint.ip())))
        .collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// Whether a node drops all packets from this prefix as `martian-address`.
pub(super) fn is_martian(prefix: &Prefix) -> bool {
    match prefix.address() {
        IpAddr::V4(first) => {
            let shortest = if first.is_multicast() { 4 } else { 8 };
            is_martian_source_v4(first.octets()) && prefix.length() >= shortest
        }
        IpAddr::V6(first) => first.is_multicast() || first.is_loopback(),
    }
}

#[derive(Default)]
struct Unused(Vec<String>);

impl Unused {
    /// Adds a warning if it `applies`.
    fn add(&mut self, applies: bool, key: &str, reason: &str) {
        if applies {
            self.0.push(format!("`{key}` has no effect: {reason}"));
        }
    }

    fn add_detours(&mut self, config: &NodeConfig) {
        if !config.chain.detours {
            return;
        }
        let Some(router) = &config.router else {
            return self.add(true, "chain.detours", "the node has no `[router]`");
        };
        for side in [Side::Inside, Side::Outside] {
            let has_one =
                router.side(side).node_mac == Some(router.shared_mac(&config.cluster, side));
            let reason = format!("`router.{}.node-mac` is the shared address", side_name(side));
            self.add(has_one, "chain.detours", &reason);
        }
    }

    fn add_topology(&mut self, config: &NodeConfig) {
        let is_bare = config.router.is_none();
        let has_uplinks = !config.chain.uplinks.is_empty();
        self.add(is_bare && has_uplinks, "chain.uplink", "the node has no `[router]`");
    }

    fn add_node(&mut self, config: &NodeConfig) {
        if config.log_directory.is_some() && config.durability == Durability::Memory {
            let warning = "`log-directory` gets no logs, and the state does not survive there: add \
                           `durability = \"disk\"`";
            self.0.push(warning.to_owned());
        }
        let has_many_pipes = matches!(config.pipes, Pipes::Number(2..));
        let is_capture = matches!(config.port, PortConfig::Pcap { .. });
        self.add(has_many_pipes && is_capture, "pipes", "one thread reads a capture");
        // The system shard and the connections can use one more thread.
        if let (Start::Form { shards, .. }, Some(threads)) = (&config.start, config.store_threads.0)
            && threads > shards + 1
        {
            self.0.push(format!(
                "`store-threads` is {threads}, but each shard stays on one thread, and \
                 `start.form.shards` is {shards}"
            ));
        }
    }

    fn add_remote(&mut self, config: &NodeConfig) {
        let NodeConfig { remote, chain, port, .. } = config;
        let has_key = config.key_file.is_some();
        let no_rdma = if !remote.uses_cards() {
            Some("`remote.transport` allows no RDMA")
        } else if cfg!(not(feature = "rdma")) {
            Some("this program was built without the feature `rdma`")
        } else {
            (has_key && !remote.rdma_despite_key)
                .then_some("a cluster with a key uses RDMA only with `remote.rdma-despite-key`")
        };
        if let Some(reason) = no_rdma {
            self.add(remote.rdma_card.is_some(), "remote.rdma-card", reason);
        }
        if let Some(reason) = no_rdma.or((!has_key).then_some("there is no `key-file`")) {
            self.add(remote.rdma_despite_key, "remote.rdma-despite-key", reason);
        }
        self.add(
            remote.transport == RemoteTransport::Shm && !config.shared_memory_reads,
            "remote.transport = \"shm\"",
            "with `shared-memory-reads = false` all reads from other nodes go over TCP",
        );
        if remote.forward_despite_shm {
            let key = "remote.forward-despite-shm";
            let is_shm = matches!(port, PortConfig::Shm { .. });
            let reads = !chain.is_of_cluster() && chain.remote == Remote::Read;
            self.add(!is_shm, key, "`port.kind` is not \"shm\"");
            self.add(is_shm && reads, key, "`chain.remote` is \"read\"");
        }
    }

    fn add_pcp(&mut self, config: &NodeConfig) {
        let ChainConfig { pcp, nat, nat64, .. } = &config.chain;
        let reason = if !pcp.enabled {
            "`chain.pcp.enabled` is false"
        } else if nat.is_none() && nat64.is_none() {
            "the chain has no NAT"
        } else if config.router.is_none() {
            "hosts send their requests to the router, and there is no [router]"
        } else {
            return;
        };
        let is_set = pcp.lifetime_max_s != PcpConfig::default().lifetime_max_s;
        self.add(is_set, "chain.pcp.lifetime_max_s", reason);
    }

    fn add_nats(&mut self, chain: &ChainConfig) {
        let mut second_address = |key, wanted: Option<bool>, pool: &[AddressRange]| {
            let addresses: u64 = pool.iter().map(|range| range.count()).sum();
            self.add(wanted == Some(true) && addresses == 1, key, "the NAT has one address");
        };
        if let Some(nat) = &chain.nat64 {
            second_address("chain.nat64.second_address", nat.second_address, &nat.addresses);
        }
        let Some(nat) = &chain.nat else { return };
        second_address("chain.nat.second_address", nat.second_address, &nat.addresses);
        for prefix in nat.untranslated.iter().filter(|prefix| !prefix.is_ipv4()) {
            self.0.push(format!(
                "`chain.nat.untranslated`: {prefix} has no effect, because this NAT translates \
                 only IPv4"
            ));
        }
    }

    fn add_inside(&mut self, chain: &ChainConfig) {
        for prefix in chain.inside.iter().filter(|prefix| is_martian(prefix)) {
            self.0.push(format!(
                "`chain.inside`: no host can have an address in {prefix}, so its packets are \
                 dropped as `martian-address`"
            ));
        }
        for (key, host) in named_hosts(chain) {
            let family = || chain.inside.iter().filter(|it| it.is_ipv4() == host.is_ipv4());
            if family().count() > 0 && !family().any(|prefix| prefix.holds(&host.into())) {
                self.0.push(format!(
                    "`{key}`: {host} is not in `chain.inside`, so its answers are dropped as \
                     `spoofed-source`"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node;

    const CHAIN: &str = r#"
        [chain]
        functions = ["nat"]
        inside = ["10.0.0.0/8", "240.0.0.0/4", "0.0.0.0/1"]
        [chain.nat]
        addresses = ["198.51.100.1"]
        static = [{ external = "198.51.100.9", inside = "10.0.0.9" }]
    "#;

    #[test]
    fn a_nat_for_servers_names_the_keys_that_it_ignores() {
        let said = |line: &str| {
            let text = format!("{CHAIN}mapping = 'address-and-port-dependent'\n{line}");
            of_mapping(&test_node::config(&text).chain).concat()
        };
        assert_eq!(said(""), "");
        assert!(said("port_blocks_per_subscriber = 3").contains("subscriber` has no effect"));
        assert!(said("[chain.pcp]\nlifetime_max_s = 600").contains("`chain.pcp` has no effect"));
    }

    #[test]
    fn each_key_without_an_effect_causes_one_warning() {
        let good = test_node::text(CHAIN);
        assert_eq!(of(&NodeConfig::parse(&good).unwrap()), [""; 0]);
        let before = |table: &'static str, line: &str| (table, format!("{line}\n{table}"));
        let top = |line| before("[chain]", line);
        let chain = |line| before("[chain.nat]", line);
        let nat = |line| before("addresses", line);
        let capture = "\"pcap\", input = \"a\", inside_output = \"b\", outside_output = \"c\" }";
        for ((from, to), said) in [
            (top("log-directory = \"logs\""), "`log-directory` gets no logs"),
            (chain("detours = true"), "`chain.detours` has no effect"),
            (top("store-threads = 5"), "`store-threads` is 5"),
            (("\"shm\", path = \"ring\" }", format!("{capture}\npipes = 2")), "`pipes` has no"),
            (top("remote = { transport = \"tcp\", rdma-card = \"c\" }"), "allows no RDMA"),
            (top("remote = { rdma-despite-key = true }"), "`remote.rdma-despite-key` has no"),
            (top("remote = { transport = \"shm\" }\nshared-memory-reads = false"), "over TCP"),
            (top("remote = { forward-despite-shm = true }"), "`chain.remote` is \"read\""),
            (chain("pcp = { lifetime_max_s = 600 }"), "there is no [router]"),
            (chain("pcp = { enabled = false, lifetime_max_s = 600 }"), "enabled` is false"),
            (nat("second_address = true"), "the NAT has one address"),
            (nat("untranslated = [\"2001:db8::/32\"]"), "translates only IPv4"),
            (("240.0.0.0/4", "224.0.0.0/4".into()), "in 224.0.0.0/4, so its packets are dropped"),
            (("10.0.0.9", "172.16.0.9".into()), "172.16.0.9 is not in `chain.inside`"),
        ] {
            let warnings = of(&NodeConfig::parse(&good.replace(from, &to)).unwrap());
            assert!(matches!(&warnings[..], [one] if one.contains(said)), "{to}: {warnings:?}");
        }
    }
}
