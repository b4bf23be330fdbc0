//! The configuration of a lab: a TOML file in which every key is optional.

use super::address_plan::{CLIENTS_MAX, INSIDE, INSIDE_V6, NODES_MAX, POOL};
use super::steering::Steering;
use nearstate_nf_node::Chain;
use nearstate_nf_node::config::chain::{ChainConfig, ChainConfigError};
use nearstate_nf_node::config::text::{self, CHAIN_TABLES, Table, TextError};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The tables of a lab configuration, without those of its chain.
const LAB_TABLES: &[Table] = &[
    ("", &["nodes", "clients", "steering", "port", "large-packets", "downloads", "chain"]),
    ("downloads", &["count", "at-once", "size-kb", "link-mbit-s"]),
];

/// Why a lab configuration cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LabConfigError {
    /// The text is not TOML, has an unknown key, or a value of the wrong type.
    #[error(transparent)]
    Text(#[from] TextError),
    /// The chain is invalid.
    #[error("`chain.{key}`: {0}", key = .0.key())]
    Chain(#[from] ChainConfigError),
    /// A value is out of range.
    #[error("`{key}` is {found}; it must be from {least} to {most}")]
    Range {
        /// The key.
        key: &'static str,
        /// The value.
        found: u32,
        /// The smallest valid value.
        least: u32,
        /// The largest valid value.
        most: u32,
    },
}

/// The configuration of a lab.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
#[non_exhaustive]
pub struct LabConfig {
    /// Number of hosts between the routers.
    pub(crate) nodes: u16,
    /// Number of inside hosts.
    pub(crate) clients: u16,
    /// How the routers choose a host for a packet.
    pub(crate) steering: Steering,
    /// How packets reach a node.
    pub(crate) port: PortKind,
    /// Whether interfaces may merge packets into large ones, as virtual machines of one host do.
    /// Physical links never carry them.
    pub(crate) large_packets: bool,
    /// Whether nodes may forward known flows in the kernel. `lab run` sets it for one experiment.
    #[serde(skip)]
    pub(crate) kernel_path: bool,
    /// Whether followers read their replicas. `lab run --ways` compares both values.
    #[serde(skip)]
    pub(crate) replica_reads: bool,
    /// Whether the routers send all packets to one node, as a switch with the shared address does.
    #[serde(skip)]
    pub(crate) has_one_receiver: bool,
    /// Entries of each shard, if an experiment needs more than the default.
    #[serde(skip)]
    pub(crate) table_capacity: Option<u32>,
    /// Number of shards, if an experiment does not want one for each node.
    #[serde(skip)]
    pub(crate) shards: Option<u16>,
    /// Downloads of the experiment `failure`.
    pub(crate) downloads: DownloadsConfig,
    /// The network functions of the cluster. Linux hosts get equivalent rules.
    pub(crate) chain: ChainConfig,
}

/// Port types with two interfaces, as in a node's configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PortKind {
    /// XDP sockets if they work, otherwise packet sockets.
    #[default]
    Auto,
    /// XDP sockets.
    AfXdp,
    /// Packet sockets.
    AfPacket,
}

impl PortKind {
    /// The name in a node's configuration.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::AfXdp => "af-xdp",
            Self::AfPacket => "af-packet",
        }
    }
}

/// Number, size and speed of downloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub(crate) struct DownloadsConfig {
    /// Total number of downloads.
    pub(crate) count: u32,
    /// Number of parallel downloads.
    pub(crate) at_once: u32,
    /// Size of each download in thousands of bytes.
    pub(crate) size_kb: u32,
    /// Speed of the link to the servers in Mbit/s; 0 for unlimited.
    pub(crate) link_mbit_s: u32,
}

impl Default for DownloadsConfig {
    fn default() -> Self {
        Self { count: 500, at_once: 100, size_kb: 20_000, link_mbit_s: 0 }
    }
}

impl Default for LabConfig {
    fn default() -> Self {
        Self {
            nodes: 3,
            clients: 16,
            steering: Steering::default(),
            port: PortKind::Auto,
            large_packets: false,
            kernel_path: true,
            replica_reads: true,
            has_one_receiver: false,
            table_capacity: None,
            shards: None,
            downloads: DownloadsConfig::default(),
            chain: default_chain(),
        }
    }
}

/// A firewall and a NAT, as in front of an office network.
fn default_chain() -> ChainConfig {
    let text = format!(
        "functions = [\"firewall\", \"nat\"]\ninside = [\"{INSIDE}\", \"{INSIDE_V6}\"]\n\
         [nat]\naddresses = [\"{POOL}\"]\n"
    );
    toml::from_str(&text).expect("the default is a chain")
}

impl LabConfig {
    /// Reads and checks a configuration.
    pub fn parse(text: &str) -> Result<Self, LabConfigError> {
        let config: Self = text::read(text, &[LAB_TABLES, CHAIN_TABLES])?;
        in_range("nodes", config.nodes.into(), 1, NODES_MAX.into())?;
        in_range("clients", config.clients.into(), 2, CLIENTS_MAX.into())?;
        config.downloads.check()?;
        Chain::new(&config.chain, config.chain.suitable_slots(config.nodes))?;
        Ok(config)
    }
}

impl DownloadsConfig {
    /// Checks the ranges of the values.
    pub(crate) fn check(self) -> Result<(), LabConfigError> {
        in_range("downloads.count", self.count, 1, 100_000)?;
        in_range("downloads.at-once", self.at_once, 1, 1000)?;
        in_range("downloads.size-kb", self.size_kb, 1, 1_000_000)?;
        in_range("downloads.link-mbit-s", self.link_mbit_s, 0, 100_000)
    }
}

/// Checks that a value is in a range, both ends included.
pub(crate) fn in_range(
    key: &'static str,
    found: u32,
    least: u32,
    most: u32,
) -> Result<(), LabConfigError> {
    if (least..=most).contains(&found) {
        Ok(())
    } else {
        Err(LabConfigError::Range { key, found, least, most })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_file_gives_the_defaults_and_errors_name_the_key() {
        assert_eq!(LabConfig::parse("").unwrap(), LabConfig::default());
        let written = toml::to_string(&LabConfig::default()).unwrap();
        assert_eq!(LabConfig::parse(&written).unwrap(), LabConfig::default());
        for (text, said) in [
            ("nodes = 9", "`nodes` is 9; it must be from 1 to 8"),
            ("node = 3", "did you mean `nodes`?"),
            ("[chain]\nfunctions = [\"nat\"]", "needs a section [chain.nat]"),
            ("downloads = { size-kb = 0 }", "`downloads.size-kb` is 0"),
            ("steering = \"luck\"", "luck"),
        ] {
            let message = LabConfig::parse(text).unwrap_err().to_string();
            assert!(message.contains(said), "{message:?} does not say {said:?}");
        }
    }
}
