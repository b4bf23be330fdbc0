//! The configuration of one node: a TOML file. The node checks all of it before it starts anything.
//!
//! Unknown keys are refused, so an operator finds a misspelt key at once. This module does no input
//! or output; the caller reads the file.

mod error;

pub use error::NodeConfigError;

use crate::config::api::ApiConfig;
use crate::config::chain::{ChainConfig, Remote};
use crate::config::host_names::HostNames;
use crate::config::local_network::LocalNetwork;
use crate::config::nat_records::NatRecordsConfig;
use crate::config::pipes::{Pipes, StoreThreads};
use crate::config::remote::RemoteConfig;
use crate::config::router::{PortNames, RouterConfig};
use crate::config::text::{self, CHAIN_TABLES, NODE_TABLES};
use crate::duration;
use nearstate_placement::planning::preferences::DOMAIN_BYTES_MAX;
use nearstate_placement::steering::steer::SLOTS_MAX;
use nearstate_store::consensus::Timing;
pub use nearstate_store::limits::CAPACITY_MAX;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// The largest number of flow shards in a cluster.
pub const SHARDS_MAX: u16 = 64;
/// The largest length of a node's name in bytes.
pub const NAME_BYTES_MAX: usize = 32;

/// How a node enters a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub enum Start {
    /// The node forms a new cluster and is its first member.
    Form {
        /// The number of slots, a power of two. By default, the number that suits the chain
        /// ([`ChainConfig::suitable_slots`]).
        #[serde(default = "unset_slots")]
        slots: u32,
        /// The number of flow shards.
        shards: u16,
        /// The number of replicas of each shard, once the cluster has that many nodes.
        #[serde(default = "default_replicas")]
        replicas: u16,
        /// Addresses of possible members. If one of them is alive, this node joins its cluster.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        seeds: Vec<SocketAddr>,
        /// Whether the node waits for a majority before it forms the cluster. The majority is that
        /// of `seeds` and this node.
        #[serde(default, rename = "wait-for-majority", skip_serializing_if = "is_false")]
        wait_for_majority: bool,
    },
    /// The node asks members of an existing cluster, one after the other, to accept it.
    Join {
        /// The addresses of members.
        seeds: Vec<SocketAddr>,
    },
}

/// Marks a missing number of slots until the configuration is checked. No cluster has this many.
const UNSET_SLOTS: u32 = u32::MAX;

const fn unset_slots() -> u32 {
    UNSET_SLOTS
}

fn default_replicas() -> u16 {
    3
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "what serde calls")]
fn is_false(value: &bool) -> bool {
    !*value
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "what serde calls")]
fn is_true(value: &bool) -> bool {
    *value
}

/// How packets reach the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", tag = "kind")]
pub enum PortConfig {
    /// A pair of rings in a shared-memory file. The node creates the file.
    Shm {
        /// The path of the file.
        path: PathBuf,
        /// The number of frames in each ring, a power of two.
        #[serde(default = "default_ring")]
        ring: u32,
    },
    /// Packets from a capture file. The node writes outgoing packets to two other files.
    Pcap {
        /// The file with incoming packets.
        input: PathBuf,
        /// The file for packets that leave to the inside.
        inside_output: PathBuf,
        /// The file for packets that leave to the outside.
        outside_output: PathBuf,
    },
    /// Two network interfaces. The node bypasses the kernel's network stack if that works.
    Auto {
        /// The interface to the inside hosts.
        inside: String,
        /// The interface to the outside.
        #[serde(default)]
        outside: String,
    },
    /// Two network interfaces with AF_XDP. The node does not start if that does not work.
    AfXdp {
        /// The interface to the inside hosts.
        inside: String,
        /// The interface to the outside.
        #[serde(default)]
        outside: String,
    },
    /// Two network interfaces with packet sockets.
    AfPacket {
        /// The interface to the inside hosts.
        inside: String,
        /// The interface to the outside.
        #[serde(default)]
        outside: String,
    },
    /// Two DPDK devices.
    Dpdk {
        /// The arguments of DPDK's environment abstraction layer.
        eal: Vec<String>,
        /// The name of the device to the inside hosts.
        inside: String,
        /// The name of the device to the outside.
        #[serde(default)]
        outside: String,
    },
    /// Two TAP interfaces. The node creates them.
    Tap {
        /// The name of the interface to the inside hosts.
        inside: String,
        /// The name of the interface to the outside.
        #[serde(default)]
        outside: String,
    },
}

fn default_ring() -> u32 {
    1024
}

/// Where a node stores its state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Durability {
    /// In the memory of the replicas. If all nodes of a cluster are down at the same time, its
    /// state is lost.
    #[default]
    Memory,
    /// On disk, before a change is acknowledged. A restarted node is the same member as before.
    Disk,
}

/// Times for elections and leases, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct TimingConfig {
    /// The time between two heartbeats of an idle leader.
    #[serde(deserialize_with = "duration::milliseconds")]
    pub heartbeat_ms: u64,
    /// The shortest time without a leader before a replica starts an election.
    #[serde(deserialize_with = "duration::milliseconds")]
    pub election_min_ms: u64,
    /// The longest time without a leader before a replica starts an election.
    #[serde(deserialize_with = "duration::milliseconds")]
    pub election_max_ms: u64,
    /// The length of an owner's lease: how long it may answer reads alone. A new owner waits for
    /// its end. The margin is subtracted from it.
    #[serde(deserialize_with = "duration::milliseconds")]
    pub lease_ms: u64,
    /// The margin for clock drift: more than the clocks of two nodes can drift apart during a
    /// lease.
    #[serde(deserialize_with = "duration::milliseconds")]
    pub lease_margin_ms: u64,
}

impl Default for TimingConfig {
    fn default() -> Self {
        let Timing { heartbeat_ms, election_min_ms, election_max_ms, lease_ms, lease_margin_ms } =
            Timing::default();
        Self { heartbeat_ms, election_min_ms, election_max_ms, lease_ms, lease_margin_ms }
    }
}

/// The configuration of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct NodeConfig {
    /// The cluster's name. Nodes refuse connections from other clusters.
    pub cluster: String,
    /// This node's name. It is unique among the living members.
    pub name: String,
    /// The failure domain: nodes that may fail together, such as a rack. Empty means none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// The address for connections of nodes and clients. Port 0 selects a free port. Addresses
    /// other than loopback need a key. The address is 0.0.0.0 if the file has a name or a
    /// network for it.
    pub listen: SocketAddr,
    /// The address at which the node serves its metrics over HTTP, for Prometheus. `None`: nowhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<SocketAddr>,
    /// The file with the cluster's key, which is the same on all nodes. With a key, nodes encrypt
    /// their connections and refuse connections without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// The directory for the node's files: table regions, marks and logs.
    pub directory: PathBuf,
    /// How the node enters the cluster.
    pub start: Start,
    /// Where the node stores its state. All nodes need the same value.
    #[serde(default)]
    pub durability: Durability,
    /// The directory for the logs and snapshots of a durable node. The default is `directory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_directory: Option<PathBuf>,
    /// A directory on a disk. If `directory` is in memory, the node keeps here what it must know
    /// after its host restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_directory: Option<PathBuf>,
    /// The file for the alerts of the function `ips`, or `-` for the standard output. By default
    /// it lies beside the node's other files on a disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alerts_file: Option<PathBuf>,
    /// The size from which the node begins a new file of alerts, and keeps one earlier file. The
    /// default is 256 MiB. With 0 another program must rotate the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alerts_file_bytes: Option<u64>,
    /// How packets reach the node.
    pub port: PortConfig,
    /// Whether the kernel forwards known flows, if the node has packet sockets and a router.
    #[serde(default = "default_true", skip_serializing_if = "is_true")]
    pub kernel_path: bool,
    /// The number of packet threads.
    #[serde(default, skip_serializing_if = "Pipes::is_default")]
    pub pipes: Pipes,
    /// The number of threads for the shards.
    #[serde(default, skip_serializing_if = "StoreThreads::is_default")]
    pub store_threads: StoreThreads,
    /// The router that the node is for its neighbours. Without it, the node forwards frames with
    /// their Ethernet addresses unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub router: Option<RouterConfig>,
    /// The number of cells in each shard's table.
    #[serde(default = "default_capacity")]
    pub table_capacity: u32,
    /// The number of tables that the node reserves, if the cluster has fewer flow shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tables: Option<u16>,
    /// Whether other nodes on the same host read this node's tables in its memory. Otherwise they
    /// ask over TCP.
    #[serde(default = "default_true")]
    pub shared_memory_reads: bool,
    /// How the node reads the tables of other owners.
    #[serde(default, skip_serializing_if = "RemoteConfig::is_default")]
    pub remote: RemoteConfig,
    /// Whether the node ends when its standard input closes. A launcher's nodes then end with the
    /// launcher.
    #[serde(default)]
    pub end_with_stdin: bool,
    /// Whether the node answers and announces nothing until `nearstate take-over`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub silent: bool,
    /// Where the node serves the REST API and the dashboard. `None`: nowhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<ApiConfig>,
    /// Where the node records the holders of external ports. `None`: nowhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nat_records: Option<NatRecordsConfig>,
    /// The seed of the steering hash. It is the same on all nodes and steerers.
    #[serde(default)]
    pub steer_seed: u32,
    /// The times for elections and leases.
    #[serde(default)]
    pub timing: TimingConfig,
    /// The network functions. They are the same on all nodes. A node that joins a cluster may leave
    /// them out, and gets those of the cluster.
    #[serde(
        default = "ChainConfig::of_cluster",
        skip_serializing_if = "ChainConfig::is_of_cluster"
    )]
    pub chain: ChainConfig,
    /// The host names in `listen` and `seeds`. Only [`NodeConfig::to_text`] writes them.
    #[serde(skip)]
    pub names: HostNames,
    /// The subnet or interface in `listen`, until the node has looked for its address there.
    #[serde(skip)]
    pub listen_network: Option<LocalNetwork>,
    /// The backup with which the node forms a new cluster. An option of the command line sets it
    /// for one start, so files never contain it.
    #[serde(skip)]
    pub restore: Option<PathBuf>,
    /// The file that this configuration was read from. The node looks there for edits of `[chain]`.
    #[serde(skip)]
    pub file: Option<PathBuf>,
}

fn default_capacity() -> u32 {
    65_536
}

fn default_true() -> bool {
    true
}

/// Returns the number that identifies a cluster in handshakes: the FNV-1a hash of its name.
#[must_use]
pub fn cluster_id(name: &str) -> u64 {
    nearstate_store::fnv::fnv(name)
}

impl NodeConfig {
    /// Parses and checks a configuration.
    ///
    /// # Errors
    /// Names the wrong setting and its allowed values.
    #[inline]
    pub fn parse(text: &str) -> Result<Self, NodeConfigError> {
        let tables = &[NODE_TABLES, CHAIN_TABLES][..];
        let (mut config, taken): (Self, _) = text::read_prepared(text, tables, |document| {
            (LocalNetwork::take_out(document), HostNames::take_out(document))
        })?;
        (config.listen_network, config.names) = taken;
        if let Start::Form { slots: slots @ UNSET_SLOTS, shards, .. } = &mut config.start {
            *slots = config.chain.suitable_slots(*shards);
        }
        if let PortConfig::Auto { inside, outside }
        | PortConfig::AfXdp { inside, outside }
        | PortConfig::AfPacket { inside, outside }
        | PortConfig::Tap { inside, outside }
        | PortConfig::Dpdk { inside, outside, .. } = &mut config.port
            && outside.is_empty()
            && config.router.as_ref().is_some_and(RouterConfig::has_one_side)
        {
            outside.clone_from(inside);
        }
        config.check()?;
        Ok(config)
    }

    /// Returns the text of this configuration.
    #[must_use]
    #[inline]
    pub fn to_text(&self) -> String {
        self.to_table().to_string()
    }

    /// Returns all keys of this configuration with their values.
    #[inline]
    pub(crate) fn to_table(&self) -> toml::Table {
        let table = toml::Table::try_from(self);
        let mut table = table.expect("what was read as TOML can be written");
        self.names.put_back(&mut table);
        if let Some(network) = &self.listen_network {
            table.insert("listen".to_owned(), format!("{network}:{}", self.listen.port()).into());
        }
        table
    }

    /// Returns this configuration with the current address of the host name in `listen`.
    ///
    /// # Errors
    /// Returns an error if the node must not listen on this address.
    pub fn listening_at(&self, address: IpAddr) -> Result<Self, NodeConfigError> {
        let listen = SocketAddr::new(address, self.listen.port());
        let config = Self { listen, ..self.clone() };
        config.check_address()?;
        Ok(config)
    }

    /// Returns the addresses in `seeds`.
    #[must_use]
    pub fn seeds(&self) -> &[SocketAddr] {
        let (Start::Join { seeds } | Start::Form { seeds, .. }) = &self.start;
        seeds
    }

    /// Returns the number that identifies the cluster in handshakes.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        cluster_id(&self.cluster)
    }

    /// Returns the directory for files that the node needs after a restart.
    #[must_use]
    pub fn lasting_directory(&self) -> &Path {
        self.log_directory.as_ref().unwrap_or(&self.directory)
    }

    /// Returns the timing for the store.
    #[must_use]
    pub fn timing(&self) -> Timing {
        let TimingConfig {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
            lease_ms,
            lease_margin_ms,
        } = self.timing;
        Timing { heartbeat_ms, election_min_ms, election_max_ms, lease_ms, lease_margin_ms }
    }

    fn check(&self) -> Result<(), NodeConfigError> {
        check_name("cluster", &self.cluster)?;
        check_name("name", &self.name)?;
        self.domain.as_deref().map_or(Ok(()), check_domain)?;
        in_range("tables", self.tables.unwrap_or(1).into(), 1, SHARDS_MAX.into())?;
        if self.has_listen_address() {
            self.check_address()?;
        }
        in_range("table-capacity", self.table_capacity, 64, CAPACITY_MAX)?;
        if let PortConfig::Shm { ring, .. } = &self.port
            && !(ring.is_power_of_two() && (2..=65_536).contains(ring))
        {
            return Err(range("port.ring", ring, "a power of two from 2 to 65536"));
        }
        let has_tags = match self.port {
            PortConfig::Shm { .. } => !self.remote.forward_despite_shm,
            _ => matches!(self.port, PortConfig::Pcap { .. }),
        };
        if self.chain.remote != Remote::Read && has_tags {
            return Err(NodeConfigError::Conflict(
                "`chain.remote` lets packets leave at other nodes, but the program behind a port \
                 of this kind waits for them here: use `remote = \"read\"`",
            ));
        }
        if self.silent && self.durability != Durability::Disk {
            return Err(NodeConfigError::Conflict(
                "`silent` needs `durability = \"disk\"`: a cluster in memory would forget its \
                 take-over at a restart",
            ));
        }
        self.check_paths()?;
        self.check_interfaces()?;
        self.check_router()?;
        self.api.as_ref().map_or(Ok(()), ApiConfig::check)?;
        self.nat_records.as_ref().map_or(Ok(()), NatRecordsConfig::check)?;
        self.check_start()?;
        if self.chain.is_of_cluster() && matches!(self.port, PortConfig::Pcap { .. }) {
            return Err(NodeConfigError::Conflict(
                "`[chain]` is missing: a node that reads a capture needs its own network functions",
            ));
        }
        if self.chain.is_of_cluster() && matches!(self.start, Start::Form { .. }) {
            return Err(NodeConfigError::Conflict(
                "`[chain]` is missing: a node that may form a cluster needs the network functions; \
                 only a node with `start.join` gets them from the cluster",
            ));
        }
        self.timing().validate()?;
        Ok(())
    }

    /// Refuses paths with `~` and `$`. Only a shell replaces them; here they would be part of a
    /// directory's name.
    fn check_paths(&self) -> Result<(), NodeConfigError> {
        let mut paths = vec![("directory", &self.directory)];
        paths.extend(self.log_directory.iter().map(|path| ("log-directory", path)));
        paths.extend(self.key_file.iter().map(|path| ("key-file", path)));
        paths.extend(self.alerts_file.iter().map(|path| ("alerts-file", path)));
        paths.extend(self.nat_records.iter().map(|it| ("nat-records.directory", &it.directory)));
        match &self.port {
            PortConfig::Shm { path, .. } => paths.push(("port.path", path)),
            PortConfig::Pcap { input, inside_output, outside_output } => paths.extend([
                ("port.input", input),
                ("port.inside_output", inside_output),
                ("port.outside_output", outside_output),
            ]),
            _ => {}
        }
        let is_for_shells = |path: &Path| {
            path.as_os_str().as_encoded_bytes().contains(&b'$') || path.starts_with("~")
        };
        match paths.into_iter().find(|(_, path)| is_for_shells(path)) {
            Some((key, path)) => Err(range(
                key,
                &path.display(),
                "a whole path, as /home/me/nearstate or ${HOME}/nearstate: ~ and $ are not \
                 replaced here",
            )),
            None => Ok(()),
        }
    }

    pub(super) fn check_interfaces(&self) -> Result<(), NodeConfigError> {
        let has_vlans = self.router.as_ref().is_some_and(|it| it.inside.vlan != it.outside.vlan);
        let has_one_side = self.router.as_ref().is_some_and(RouterConfig::has_one_side);
        match self.port_names() {
            Some(PortNames { inside, outside }) if has_one_side && inside == outside => Ok(()),
            Some(_) if has_one_side => {
                Err(range("router.outside", &"missing", "there if the port has two interfaces"))
            }
            Some(PortNames { outside: "", .. }) => Err(range(
                "port.outside",
                &"missing",
                "the interface to the outside, unless [router] has only an inside",
            )),
            Some(PortNames { inside, outside }) if inside == outside && !has_vlans => Err(range(
                "port.outside",
                &outside,
                "another interface than `port.inside`, unless `router.inside.vlan` and \
                 `router.outside.vlan` differ",
            )),
            _ => Ok(()),
        }
    }

    /// Returns the names of the port's interfaces, if it has some.
    #[doc(hidden)]
    pub fn port_names(&self) -> Option<PortNames<'_>> {
        match &self.port {
            PortConfig::Auto { inside, outside }
            | PortConfig::AfXdp { inside, outside }
            | PortConfig::AfPacket { inside, outside }
            | PortConfig::Tap { inside, outside }
            | PortConfig::Dpdk { inside, outside, .. } => Some(PortNames { inside, outside }),
            PortConfig::Shm { .. } | PortConfig::Pcap { .. } => None,
        }
    }

    fn check_address(&self) -> Result<(), NodeConfigError> {
        let address = self.listen.ip();
        let expected = if address.is_unspecified() || address.is_multicast() {
            "one address of this host: the other nodes are told to connect there"
        } else if !address.is_loopback() && self.key_file.is_none() {
            "a loopback address unless there is a `key-file`: without a key, any host that reaches \
             it could read and change the cluster's state. `nearstate key cluster.key` makes one; \
             every node gets a copy"
        } else {
            return Ok(());
        };
        Err(range("listen", &self.listen, expected))
    }

    fn check_start(&self) -> Result<(), NodeConfigError> {
        match &self.start {
            Start::Form { slots, shards, replicas, seeds, wait_for_majority } => {
                if !(slots.is_power_of_two() && (2..=SLOTS_MAX).contains(slots)) {
                    return Err(range("start.form.slots", slots, "a power of two from 2 to 65536"));
                }
                in_range("start.form.shards", u32::from(*shards), 1, u32::from(SHARDS_MAX))?;
                in_range("start.form.replicas", u32::from(*replicas), 1, 7)?;
                if *wait_for_majority && seeds.is_empty() && self.names.seeds.is_empty() {
                    return Err(NodeConfigError::Conflict(
                        "`start.form.wait-for-majority` waits for nodes that `start.form.seeds` \
                         names, and that is empty: name the other nodes there",
                    ));
                }
                Ok(())
            }
            Start::Join { seeds } if seeds.is_empty() && self.names.seeds.is_empty() => {
                Err(NodeConfigError::Conflict(
                    "`start.join.seeds` is empty: name the address of at least one member",
                ))
            }
            Start::Join { .. } => Ok(()),
        }
    }
}

fn check_name(key: &'static str, name: &str) -> Result<(), NodeConfigError> {
    let fits = !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if fits { Ok(()) } else { Err(range(key, &name, "1 to 32 letters, digits and hyphens")) }
}

fn check_domain(domain: &str) -> Result<(), NodeConfigError> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let fits = domain.len() <= DOMAIN_BYTES_MAX && domain.bytes().all(is_plain);
    let expected = "up to 63 letters, digits, `-`, `_` and `.`";
    if fits { Ok(()) } else { Err(range("domain", &domain, expected)) }
}

fn in_range(key: &'static str, value: u32, low: u32, high: u32) -> Result<(), NodeConfigError> {
    if (low..=high).contains(&value) {
        Ok(())
    } else {
        Err(range(key, &value, &format!("from {low} to {high}")))
    }
}

pub(super) fn range(key: &'static str, found: &impl ToString, expected: &str) -> NodeConfigError {
    NodeConfigError::Range { key, found: found.to_string(), expected: expected.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node::{self, FIREWALL};

    fn good() -> String {
        test_node::text(FIREWALL)
    }

    fn refusal(from: &str, to: &str) -> String {
        assert!(good().contains(from), "the test replaces nothing");
        NodeConfig::parse(&good().replace(from, to)).unwrap_err().to_string()
    }

    #[test]
    fn host_names_may_replace_addresses_and_are_written_back() {
        let seeds = "start = { join = { seeds = [\"node2:7001\", \"127.0.0.1:7\"] } }";
        let text = good().replace("start = { form = { shards = 3 } }", seeds);
        let config = NodeConfig::parse(&text.replace("127.0.0.1:0", "node1:7001")).unwrap();
        let name = |text: &str| text.parse().unwrap();
        let listen = Some(name("node1:7001"));
        let seeds = vec![name("node2:7001")];
        let names = HostNames { listen, seeds };
        assert_eq!(
            (&config.names, config.seeds()),
            (&names, &["127.0.0.1:7".parse().unwrap()][..])
        );
        assert_eq!(NodeConfig::parse(&config.to_text()).unwrap(), config);
        let at = |address: &str| config.listening_at(address.parse().unwrap());
        assert_eq!(at("127.0.0.1").unwrap().listen, SocketAddr::from(([127, 0, 0, 1], 7001)));
        assert!(at("192.0.2.1").unwrap_err().to_string().contains("`key-file`"));
        assert!(refusal("127.0.0.1:0", "node1").contains("HOST:PORT, as node1:7001"));
    }

    #[test]
    fn a_good_configuration_gets_the_defaults() {
        let config = NodeConfig::parse(&good()).unwrap();
        assert_eq!(
            config.start,
            Start::Form {
                slots: 1024,
                shards: 3,
                replicas: 3,
                seeds: vec![],
                wait_for_majority: false
            }
        );
        assert_eq!(config.table_capacity, 65_536);
        assert!(config.shared_memory_reads);
        assert_eq!(config.durability, Durability::Memory);
        let disk = good().replace("directory", "durability = \"disk\"\ndirectory");
        assert_eq!(NodeConfig::parse(&disk).unwrap().durability, Durability::Disk);
    }

    #[test]
    fn a_cluster_with_a_small_pool_has_fewer_slots() {
        for (pool, shards, expected) in [
            ("addresses = [\"198.51.100.0/24\"]", 3, 1024),
            ("addresses = [\"198.51.100.0/28\"]", 3, 64),
            ("addresses = [\"198.51.100.1/32\"]", 3, 4),
            ("addresses = [\"198.51.100.1/32\"]\nport_blocks_per_subscriber = 64", 3, 8),
            ("addresses = [\"198.51.100.1/32\"]\nport_blocks_per_subscriber = 1008", 3, 4),
            ("addresses = [\"198.51.100.1/32\"]", 9, 16),
            ("addresses = [\"198.51.100.1/32\"]\nport_blocks_per_subscriber = 1", 3, 512),
        ] {
            let chain = format!("functions = [\"nat\"]\ninside = [\"10.0.0.0/8\"]\n[nat]\n{pool}");
            let chain: ChainConfig = toml::from_str(&chain).unwrap();
            assert_eq!(chain.suitable_slots(shards), expected, "{pool}");
        }
    }

    #[test]
    fn with_a_key_a_node_may_listen_on_addresses_other_than_loopback() {
        let keyed = good().replace("listen =", "key-file = \"cluster.key\"\nlisten =");
        let config = NodeConfig::parse(&keyed.replace("127.0.0.1", "192.0.2.1")).unwrap();
        assert_eq!(config.key_file, Some("cluster.key".into()));
        assert!(NodeConfig::parse(&keyed.replace("127.0.0.1:0", "[::]:7001")).is_err());
    }

    #[test]
    fn a_configuration_is_the_same_after_writing_and_reading() {
        let config = NodeConfig::parse(&good()).unwrap();
        assert_eq!(NodeConfig::parse(&toml::to_string(&config).unwrap()).unwrap(), config);
    }

    #[test]
    fn an_error_names_the_wrong_setting() {
        for (from, to, said) in [
            ("name = \"n1\"", "nmae = \"n1\"", "did you mean `name`?"),
            ("name = \"n1\"", "name = \"a b\"", "`name` is a b"),
            ("[chain]", "domain = \"<b>\"\n[chain]", "`domain` is <b>"),
            ("[chain]", "tables = 65\n[chain]", "`tables` is 65"),
            ("shards = 3", "shards = 0", "`start.form.shards` is 0"),
            ("shards = 3", "shards = 3, slots = 1000", "a power of two"),
            ("shards = 3", "shards = 3, slots = 0", "`start.form.slots` is 0"),
            ("127.0.0.1:0", "192.0.2.1:0", "unless there is a `key-file`"),
            ("127.0.0.1:0", "0.0.0.0:0", "one address of this host"),
            ("[chain]", "table-capacity = 0\n[chain]", "`table-capacity` is 0"),
            ("[chain]", "[chain]\nremote = \"auto\"", "waits for them here"),
            ("[chain]", "timing = { lease-margin-ms = 20 }\n[chain]", "lease-margin-ms (20)"),
            ("[chain]", "timing = { heartbeat-ms = 200 }\n[chain]", "three heartbeats of 200 ms"),
            ("{ form = { shards = 3 } }", "{ join = { seeds = [] } }", "seeds"),
            ("shards = 3", "shards = 3, wait-for-majority = true", "name the other nodes there"),
        ] {
            let message = refusal(from, to);
            assert!(message.contains(said), "{message:?} does not say {said:?}");
        }
    }
}
