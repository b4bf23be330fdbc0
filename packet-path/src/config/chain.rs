//! The configuration of a chain, as part of a node's configuration.
//!
//! ```toml
//! functions = ["firewall", "nat"]     # in the order for packets from inside
//! inside = ["10.0.0.0/8"]             # the sources of packets from inside, and of no others
//!
//! [nat]
//! addresses = ["198.19.0.0/24", "203.0.113.7"]
//! port_blocks_per_subscriber = 256
//! port_hold_down_s = 120              # before a returned port is given out again; 120 to 3600
//! second_address = false              # whether a host gets ports of two external addresses
//! filtering = "endpoint-independent"  # or "address-dependent", "address-and-port-dependent"
//! untranslated = ["10.0.0.0/8"]       # destinations without translation
//! [[nat.static]]                      # a static mapping, see `static_mapping`
//! external = "198.19.0.1:443"
//! inside = "10.0.0.5:8443"
//! protocol = "tcp"
//!
//! [nat64]                             # for functions = ["nat64"]: IPv6 hosts inside
//! prefix = "64:ff9b::/96"             # represents IPv4 addresses to them
//! addresses = ["198.19.1.0/24"]       # and all other keys of [nat] except untranslated
//!
//! [timeouts]                          # seconds since the last packet, and the minimum of the RFCs
//! udp_s = 300                         # 120
//! dns_s = 30                          # 10; UDP to port 53
//! tcp_established_s = 7440            # 7440
//! tcp_transitory_s = 240              # 240
//! icmp_s = 60                         # 60
//! seen_within_ms = 1000               # 1000; until all replicas know when state was last used
//!
//! [pcp]                               # hosts behind a NAT may request mappings from the router
//! enabled = true
//! lifetime_max_s = 86400              # 120 to 1048575
//!
//! [firewall]
//! rules = ["allow in tcp to 10.0.0.5 port 443"]
//! adopts_open_flows = true            # when a running cluster gets a firewall
//!
//! [load_balancer]                     # for functions = ["firewall", "load-balancer"]
//! [[load_balancer.service]]
//! protocol = "tcp"
//! address = "203.0.113.80:443"
//! backends = [{ endpoint = "10.0.1.1:8443" }, { endpoint = "10.0.1.2:8443", weight = 2 }]
//! ```
//!
//! Unknown keys are errors. This module creates no functions. [`crate::chain::Chain::new`] does,
//! and checks what a single key cannot show.

mod balancing;
mod branches;
mod deferral;
mod error;
mod extensions;
mod item_name;
mod json_path;
pub(crate) mod nat_pools;
mod rules;
mod servers;
mod service;
mod service_ports;
mod service_timeouts;
mod sets;
mod written_service;
mod zones;

use crate::config::address_plan::{NAT_POOL, NAT64_POOL, by_uplink};
use crate::config::address_range;
pub use crate::config::address_range::AddressRange;
use crate::config::files::SettingsFile;
use crate::config::founding_defaults::FoundingDefaults;
use crate::config::guards::{HalfOpenConfig, LimitConfig, TcpWindowConfig};
use crate::config::static_mapping::StaticConfig;
use crate::duration;
use crate::functions::balancer::load_balancer::SERVICES_MAX;
use crate::functions::balancer::maglev::{Maglev, TABLE_SIZE, TABLE_SIZE_MAX};
use crate::functions::nat::nat_filter::Filtering;
use crate::functions::nat::pcp::PcpConfig;
use crate::nf::rules::Prefix;
use crate::nf::timeouts::Timeouts;
use crate::packet::nat64_prefix::Nat64Prefix;
pub use crate::packet::proxy_header::ProxyVersion;
pub use balancing::{BalancingMethod, CheckConfig, CheckKind, ProbeBytes, Statuses, WhenAllDown};
use core::fmt;
use core::net::{Ipv6Addr, SocketAddr};
use core::str::FromStr;
pub use error::ChainConfigError;
pub use extensions::Extensions;
use extensions::Name;
pub use item_name::ItemName;
pub use json_path::JsonPath;
pub use nat_pools::{NatMapping, NatPoolConfig};
use nearstate_store::limits::PORT_HOLD_DOWN_MS;
use nearstate_store::pools::spec::BLOCKS_PER_ADDRESS;
use serde::{Deserialize, Serialize};
pub use servers::{DnsConfig, DnsServer, Url};
pub use service::{BackendConfig, NamedBackend, ServiceConfig, ServiceProtocol};
pub use service_timeouts::ServiceTimeoutConfig;
pub use sets::{SetConfig, SetContent};
pub use written_service::{BackendEnd, WrittenBackend};
pub use zones::{UplinkConfig, ZoneConfig, ZoneSide};

/// The name of a function in a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FunctionName {
    /// The stateful firewall.
    Firewall,
    /// NAT44.
    Nat,
    /// NAT64.
    Nat64,
    /// The load balancer.
    LoadBalancer,
}

impl FunctionName {
    /// All functions.
    pub const ALL: [Self; 4] = [Self::Firewall, Self::Nat, Self::Nat64, Self::LoadBalancer];

    /// Returns the name in configurations and on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Firewall => "firewall",
            Self::Nat => "nat",
            Self::Nat64 => "nat64",
            Self::LoadBalancer => "load-balancer",
        }
    }

    /// Returns the name of the section that configures the function.
    #[must_use]
    pub const fn section(self) -> &'static str {
        match self {
            Self::Firewall => "[chain.firewall]",
            Self::Nat => "[chain.nat]",
            Self::Nat64 => "[chain.nat64]",
            Self::LoadBalancer => "[chain.load_balancer]",
        }
    }
}

impl fmt::Display for FunctionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for FunctionName {
    type Err = ChainConfigError;

    fn from_str(text: &str) -> Result<Self, ChainConfigError> {
        let found = Self::ALL.into_iter().find(|function| function.name() == text);
        found.ok_or_else(|| ChainConfigError::UnknownFunction(text.to_owned()))
    }
}

/// How a node handles a packet if another node owns its state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Remote {
    /// The node reads the state from the owner and processes the packet itself.
    #[default]
    Read,
    /// The node sends the packet to the owner.
    Forward,
    /// The node reads memory of its own host in place. For other owners it uses the faster way.
    Auto,
}

/// A chain's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, remote = "Self")]
pub struct ChainConfig {
    /// The tenant of the packets.
    #[serde(default)]
    pub tenant: u16,
    /// The functions, in the order for packets from inside. Packets from outside pass them in the
    /// reverse order.
    pub functions: Vec<FunctionName>,
    /// The other functions of that list, and their tables.
    #[serde(skip)]
    pub extensions: Extensions,
    /// The prefixes of inside hosts. Packets from inside must have a source in them, and packets
    /// from outside must not (RFC 2827). An empty list allows all sources.
    #[serde(default)]
    pub inside: Vec<Prefix>,
    /// How a node handles a packet if another node owns its state.
    #[serde(default)]
    pub remote: Remote,
    /// Whether a node sends such a packet to the owner's own Ethernet address, where it can.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub detours: bool,
    /// Named sets of addresses and ports, for the rules of all functions.
    #[serde(default, rename = "set", skip_serializing_if = "Vec::is_empty")]
    pub sets: Vec<SetConfig>,
    /// How the nodes resolve the names of backends and of URLs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<DnsConfig>,
    /// The zones. Without any, a chain knows only its two sides.
    #[serde(default, rename = "zone", skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<ZoneConfig>,
    /// The attachments that alone carry the packets from some addresses.
    #[serde(default, rename = "uplink", skip_serializing_if = "Vec::is_empty")]
    pub uplinks: Vec<UplinkConfig>,
    /// The section for NAT44.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nat: Option<NatConfig>,
    /// The section for NAT64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nat64: Option<Nat64Config>,
    /// The section for the firewall. Without it, a firewall has no rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub firewall: Option<FirewallConfig>,
    /// The section for the load balancer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load_balancer: Option<LoadBalancerConfig>,
    /// The lifetimes of unused state.
    #[serde(default)]
    pub timeouts: Timeouts,
    /// Shorter lifetimes for single services. The first table that fits a flow counts.
    #[serde(default, rename = "service_timeout", skip_serializing_if = "Vec::is_empty")]
    pub service_timeouts: Vec<ServiceTimeoutConfig>,
    /// The section for mappings that hosts behind a NAT request.
    #[serde(default)]
    pub pcp: PcpConfig,
}

/// The default number of slots of a cluster.
const SLOTS: u32 = 1024;

impl ChainConfig {
    /// Returns a suitable number of slots for a cluster with this chain. This is 1024, or fewer for
    /// a small NAT pool. A slot gives out only its own port blocks, and must have as many as one
    /// subscriber may use. With too many slots, one could run out of ports while others have many.
    #[must_use]
    pub fn suitable_slots(&self, shards: u16) -> u32 {
        let nat = self.nat.as_ref().filter(|_| !self.maps_connections());
        let nat = nat.map(|nat| (NAT_POOL, nat.port_blocks_per_subscriber));
        let nat64 = self.nat64.as_ref().map(|nat| (NAT64_POOL, nat.port_blocks_per_subscriber));
        let most_slots = |(nat, wanted): (u8, u16)| {
            let addresses = by_uplink(self, nat).iter().map(|group| group.len()).min();
            let wanted = FoundingDefaults::Current.port_blocks_or(wanted).max(1);
            addresses.unwrap_or(0) as u32 * BLOCKS_PER_ADDRESS / u32::from(wanted)
        };
        let most = nat.into_iter().chain(nat64).map(most_slots).min();
        let suits = |slots: &u32| most.is_none_or(|most| *slots <= most);
        // Each shard needs a slot.
        let least = u32::from(shards).next_power_of_two().max(2);
        let fewer = core::iter::successors(Some(SLOTS), |slots| Some(slots / 2));
        fewer.take_while(|slots| *slots > least).find(suits).unwrap_or(least)
    }

    /// Returns the services of the load balancer, if the chain has one.
    #[must_use]
    pub fn services(&self) -> &[ServiceConfig] {
        self.load_balancer.as_ref().map_or(&[], |section| &section.service)
    }

    /// Returns the size in bytes of the tables for all services.
    #[must_use]
    pub fn table_bytes(&self) -> u64 {
        // Values above the limits are limited here; other checks refuse them.
        self.load_balancer.as_ref().map_or(0, |section| {
            let services = section.service.len().min(SERVICES_MAX);
            services as u64 * Maglev::bytes_for(section.table_size.min(TABLE_SIZE_MAX))
        })
    }
}

/// The value of `port_blocks_per_subscriber` if a configuration does not contain that key.
pub const BLOCKS_UNSET: u16 = u16::MAX;

/// The configuration of NAT44.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, remote = "Self")]
pub struct NatConfig {
    /// The external addresses, with those of all named pools.
    #[serde(deserialize_with = "address_range::list")]
    pub addresses: Vec<AddressRange>,
    /// Which flows share an external endpoint. A running cluster cannot change it.
    #[serde(default, skip_serializing_if = "NatMapping::is_default")]
    pub mapping: NatMapping,
    /// The first pool that selects a new flow gives it its address.
    #[serde(default, rename = "pool", skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<NatPoolConfig>,
    /// The largest number of port blocks of one inside address, with 64 ports each (RFC 6888
    /// REQ-4). [`BLOCKS_UNSET`] without this key: then the cluster's value from its formation
    /// applies, by default 128.
    #[serde(default = "blocks_unset", skip_serializing_if = "are_blocks_unset")]
    pub port_blocks_per_subscriber: u16,
    /// Seconds before a returned port is given out again, 120 to 3600 (RFC 6888 REQ-8).
    #[serde(default = "port_hold_down_s", deserialize_with = "duration::seconds")]
    pub port_hold_down_s: u32,
    /// Whether a host gets ports of a second external address if its first one has no free port
    /// (RFC 7857 section 4). Otherwise the NAT refuses it. Without this key, the cluster's value
    /// from its formation applies, by default `false`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_address: Option<bool>,
    /// Which remote ends may send to a mapping (RFC 4787 REQ-8).
    #[serde(default)]
    pub filtering: Filtering,
    /// Destinations that inside hosts reach without translation (RFC 6888 REQ-6).
    #[serde(default)]
    pub untranslated: Vec<Prefix>,
    /// Whether outside hosts reach the inside endpoint of a forward only by its external one.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub refuses_direct_calls: bool,
    /// The forwards that wait for their ports, if it refuses direct calls of them.
    #[serde(skip)]
    #[doc(hidden)]
    pub waiting: Vec<StaticConfig>,
    /// Static mappings from external to inside endpoints.
    #[serde(default, rename = "static", skip_serializing_if = "Vec::is_empty")]
    pub static_mappings: Vec<StaticConfig>,
}

/// The configuration of NAT64.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Nat64Config {
    /// The prefix that represents IPv4 addresses to inside hosts (RFC 6052). Their routers must
    /// send packets to this prefix to the cluster.
    #[serde(default)]
    pub prefix: Nat64Prefix,
    /// The external addresses.
    #[serde(deserialize_with = "address_range::list")]
    pub addresses: Vec<AddressRange>,
    /// The number of leading bits of an inside address that identify the subscriber.
    #[serde(default = "subscriber_bits")]
    pub subscriber_bits: u8,
    /// The largest number of port blocks of one subscriber, as for NAT44.
    #[serde(default = "blocks_unset", skip_serializing_if = "are_blocks_unset")]
    pub port_blocks_per_subscriber: u16,
    /// Seconds before a returned port is given out again.
    #[serde(default = "port_hold_down_s", deserialize_with = "duration::seconds")]
    pub port_hold_down_s: u32,
    /// Whether a subscriber gets ports of a second external address, as for NAT44.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_address: Option<bool>,
    /// Which remote ends may send to a mapping.
    #[serde(default)]
    pub filtering: Filtering,
    /// Static mappings from external to inside endpoints.
    #[serde(default, rename = "static", skip_serializing_if = "Vec::is_empty")]
    pub static_mappings: Vec<StaticConfig>,
}

const fn blocks_unset() -> u16 {
    BLOCKS_UNSET
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
const fn are_blocks_unset(blocks: &u16) -> bool {
    *blocks == BLOCKS_UNSET
}

const fn subscriber_bits() -> u8 {
    128
}

const fn port_hold_down_s() -> u32 {
    (PORT_HOLD_DOWN_MS / 1000) as u32
}

/// The configuration of the firewall.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FirewallConfig {
    /// The rules; the first one that matches decides. See [`crate::nf::rules`].
    #[serde(default)]
    pub rules: Vec<String>,
    /// A file with further rules, one in each line. They follow those of `rules`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules_file: Option<SettingsFile>,
    /// Whether nodes count the decisions of each rule, even if no rule has a name.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub count_rules: bool,
    /// Whether nodes report the domains of all flows from inside, and drop none for its domain.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub learn_domains: bool,
    /// Whether owners write an EVE event for each flow that ends.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub log_flows: bool,
    /// Whether a hairpin to a forward in another zone passes only if a direct call would.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub judges_hairpins: bool,
    /// The version of the rules. Increase it with every change of them.
    #[serde(default)]
    pub rule_epoch: u64,
    /// Whether the firewall accepts connections that were open before a running cluster got it. A
    /// change that adds a firewall must contain this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopts_open_flows: Option<bool>,
    /// Whether the firewall drops a client's segments until the server has answered its SYN. By
    /// default it does, and a connection then waits for five commits instead of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check_handshake: Option<bool>,
    /// The limits of connections and of their rates.
    #[serde(default, rename = "limit", skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<LimitConfig>,
    /// The budget of half-open TCP connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub half_open: Option<HalfOpenConfig>,
    /// The checks of TCP windows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp_window: Option<TcpWindowConfig>,
}

/// The configuration of the load balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadBalancerConfig {
    /// The key for the hash of flows. Choose it at random, and keep it secret from clients.
    #[serde(default)]
    pub seed: u64,
    /// The version of the services. Increase it with every change of them.
    #[serde(default)]
    pub epoch: u64,
    /// The number of places in a service's table, a prime.
    #[serde(default = "table_size")]
    pub table_size: u32,
    /// The services.
    pub service: Vec<ServiceConfig>,
}

const fn table_size() -> u32 {
    TABLE_SIZE
}

impl ChainConfig {
    /// Returns a chain of these functions with the settings of the demo:
    ///
    /// * a NAT with the pool 198.19.0.0/24 and 256 port blocks for each host
    /// * a NAT64 with the pool 198.19.1.0/24, as many port blocks, and the prefix 2001:db8:64::/96,
    ///   because the well-known prefix must not represent the demo's addresses
    /// * a firewall without rules, or with rules for the service's clients
    /// * a service at 203.0.113.80:80 with four backends
    ///
    /// # Errors
    /// Returns an error if a name is not that of a function.
    pub fn named<T: AsRef<str>>(functions: &[T]) -> Result<Self, ChainConfigError> {
        let find = |name: &str| {
            Name::find(name).ok_or_else(|| ChainConfigError::UnknownFunction(name.to_owned()))
        };
        let names: Result<Vec<_>, _> = functions.iter().map(|name| find(name.as_ref())).collect();
        let mut extensions = Extensions::default();
        let functions = extensions.take_names(&names?);
        let nat = NatConfig {
            addresses: vec!["198.19.0.0/24".parse()?],
            port_blocks_per_subscriber: 256,
            port_hold_down_s: port_hold_down_s(),
            second_address: None,
            filtering: Filtering::default(),
            untranslated: vec![],
            refuses_direct_calls: false,
            waiting: vec![],
            mapping: NatMapping::default(),
            pools: vec![],
            static_mappings: vec![],
        };
        let nat64 = Nat64Config {
            subscriber_bits: subscriber_bits(),
            prefix: demo_prefix(),
            addresses: vec!["198.19.1.0/24".parse()?],
            port_blocks_per_subscriber: 256,
            port_hold_down_s: port_hold_down_s(),
            second_address: None,
            filtering: Filtering::default(),
            static_mappings: vec![],
        };
        let has = |function| functions.contains(&function);
        let mut firewall = FirewallConfig::default();
        if has(FunctionName::LoadBalancer) {
            // Depending on the order of the two functions, the firewall sees the service or a
            // backend.
            let rules = ["allow in tcp to 203.0.113.80 port 80", "allow in tcp to 10.0.1.0/24"];
            firewall.rules = rules.map(str::to_owned).to_vec();
        }
        Ok(Self {
            tenant: 0,
            inside: vec![],
            sets: vec![],
            dns: None,
            zones: vec![],
            uplinks: vec![],
            remote: Remote::Read,
            detours: false,
            nat: has(FunctionName::Nat).then_some(nat),
            nat64: has(FunctionName::Nat64).then_some(nat64),
            firewall: has(FunctionName::Firewall).then_some(firewall),
            load_balancer: has(FunctionName::LoadBalancer).then(demo_balancer),
            timeouts: Timeouts::default(),
            service_timeouts: vec![],
            pcp: PcpConfig::default(),
            functions,
            extensions,
        })
    }
}

fn demo_prefix() -> Nat64Prefix {
    let address = Ipv6Addr::new(0x2001, 0xdb8, 0x64, 0, 0, 0, 0, 0);
    Nat64Prefix::new(address, 96).unwrap_or_default()
}

fn demo_balancer() -> LoadBalancerConfig {
    let backend = |last| BackendConfig::new(SocketAddr::from(([10, 0, 1, last], 8080)), 1);
    let service = ServiceConfig::new(
        ServiceProtocol::Tcp,
        SocketAddr::from(([203, 0, 113, 80], 80)),
        (1..=4).map(backend).collect(),
    );
    LoadBalancerConfig { seed: 0, epoch: 0, table_size: TABLE_SIZE, service: vec![service] }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::Ipv4Addr;

    const WHOLE: &str = r#"
        tenant = 3
        functions = ["firewall", "nat"]
        [nat]
        addresses = ["198.19.0.0/30", "203.0.113.7"]
        port_hold_down_s = 600
        filtering = "address-dependent"
        untranslated = ["10.0.0.0/8", "192.0.2.7"]
        [[nat.static]]
        external = "203.0.113.9"
        inside = "10.0.0.9"
        [[nat.static]]
        external = "198.19.0.1:443"
        inside = "10.0.0.5:8443"
        protocol = "tcp"
        [nat64]
        prefix = "2001:db8:64::/48"
        addresses = ["198.19.1.0/30"]
        [[nat64.static]]
        external = "203.0.113.10"
        inside = "2001:db8::5"
        [timeouts]
        udp_s = 180
        [firewall]
        rules = ["allow in icmp"]
        [[load_balancer.service]]
        protocol = "udp"
        address = "[2001:db8::1]:53"
        [[load_balancer.service.backends]]
        endpoint = "[2001:db8::2]:53"
        [[load_balancer.service.backends]]
        endpoint = "[2001:db8::3]:53"
        weight = 0
    "#;

    #[test]
    fn a_configuration_is_read_and_written_back() {
        let config: ChainConfig = toml::from_str(WHOLE).unwrap();
        assert_eq!(config.tenant, 3);
        assert_eq!(config.functions, [FunctionName::Firewall, FunctionName::Nat]);
        let nat = config.nat.as_ref().unwrap();
        assert_eq!((nat.port_blocks_per_subscriber, nat.port_hold_down_s), (BLOCKS_UNSET, 600));
        assert_eq!(nat.filtering, Filtering::AddressDependent);
        assert_eq!(nat.untranslated[1].to_string(), "192.0.2.7");
        assert_eq!(nat.static_mappings.len(), 2);
        let nat64 = config.nat64.as_ref().unwrap();
        assert_eq!(nat64.prefix.to_string(), "2001:db8:64::/48");
        assert_eq!(
            (nat64.port_blocks_per_subscriber, nat64.static_mappings.len()),
            (BLOCKS_UNSET, 1)
        );
        assert_eq!(config.timeouts, Timeouts { udp_s: 180, ..Timeouts::default() });
        let addresses: Vec<_> = nat.addresses.iter().flat_map(|range| range.addresses()).collect();
        let expected: Vec<Ipv4Addr> =
            ["198.19.0.0", "198.19.0.1", "198.19.0.2", "198.19.0.3", "203.0.113.7"]
                .map(|text| text.parse().unwrap())
                .to_vec();
        assert_eq!(addresses, expected);
        let balancer = config.load_balancer.as_ref().unwrap();
        assert_eq!(balancer.table_size, TABLE_SIZE);
        assert_eq!(balancer.service[0].backends.iter().map(|b| b.weight).sum::<u16>(), 1);
        let text = toml::to_string(&config).unwrap();
        assert_eq!(toml::from_str::<ChainConfig>(&text).unwrap(), config);
    }

    #[test]
    fn an_error_describes_the_wrong_key_or_value() {
        let rows = [
            ("functions = ['nat']\nadresses = 1", "unknown field `adresses`"),
            ("functions = ['ids']", "unknown variant `ids`"),
            ("", "missing field `functions`"),
            ("functions = []\n[nat]\naddresses = ['10.0.0.0/8']", "prefixes of a pool have 20 to"),
            (
                "functions = []\n[nat]\naddresses = ['10.0.0.1/24']",
                "has bits set behind the first 24",
            ),
            ("functions = []\n[nat]\naddresses = ['10.0.0/24']", "'10.0.0' is not an IP address"),
            ("functions = []\n[nat]\naddresses = ['2001:db8::1']", "it is not an IPv4 address"),
            ("functions = []\n[nat]\naddresses = ['10.0.0.0/x']", "'x' is not a prefix length"),
            ("functions = []\n[nat]\naddresses = []\nports = 4", "unknown field `ports`"),
            ("functions = []\n[nat]\naddresses = []\nfiltering = 'none'", "unknown variant `none`"),
            (
                "functions = []\n[nat64]\naddresses = []\nuntranslated = []",
                "unknown field `untrans",
            ),
            ("functions = []\n[nat64]\naddresses = []\nprefix = '::/8'", "must be 32, 40, 48, 56"),
            ("functions = []\n[firewall]\nrule = []", "unknown field `rule`"),
            ("functions = []\n[timeouts]\ntcp = 9", "unknown field `tcp`"),
            ("functions = []\n[load_balancer]\nservices = []", "unknown field `services`"),
        ];
        for (text, message) in rows {
            let error = toml::from_str::<ChainConfig>(text).unwrap_err().to_string();
            assert!(error.contains(message), "{text}: {error}");
        }
    }

    #[test]
    fn named_chains_have_the_sections_of_their_functions() {
        let config = ChainConfig::named(&["firewall", "nat"]).unwrap();
        assert!(config.nat.is_some() && config.firewall.is_some());
        assert!(config.load_balancer.is_none());
        assert_eq!(config.nat.unwrap().addresses[0].to_string(), "198.19.0.0/24");
        let config = ChainConfig::named(&["nat64"]).unwrap();
        assert_eq!(config.nat64.unwrap().prefix.to_string(), "2001:db8:64::/96");
        let said = ChainConfig::named(&["firewal"]).unwrap_err().to_string();
        assert!(said.starts_with("there is no function 'firewal'; known are firewall, "), "{said}");
    }
}
