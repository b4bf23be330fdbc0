//! The file of a tenant: its attachments, addresses, quotas and chain.
//!
//! The operator writes all of it. The tenant itself may change only `[chain]`, within its
//! [`Grant`]. This folder is pure.

#[doc(hidden)]
pub mod abilities;
mod checks;
mod filters;
mod roster;
#[cfg(test)]
mod tests;

pub use checks::{addresses_in, covers, require};
pub use filters::{AccessList, Policer};
pub use roster::{EDGE_PAGE, INDEX, Index, TENANTS};
pub use roster::{Grant, NatRow, Rollback, Roster, Tenant, TenantRecord, TenantVersion};

use crate::config::chain::{ChainConfig, ChainConfigError};
use crate::config::edge::{EdgeFile, EdgePeer, PEER_TABLE, VPN_TABLE, VpnConfig};
use crate::config::files::FileContent;
use crate::config::node::NodeConfigError;
use crate::config::router::{RouterConfig, RouterSide};
use crate::config::text::{self, CHAIN_TABLES, NODE_TABLES, Table};
use crate::nf::topology::OUTSIDE;
use crate::packet::prefix::Prefix;
pub(crate) use abilities::probes_fit;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use thiserror::Error;

/// The name of the tenant that has the chain of the cluster's own settings.
pub const DEFAULT_TENANT: &str = "default";
/// Most tenants of a cluster.
pub const TENANTS_MAX: usize = 2000;
/// Most bytes of a tenant's file, with the files that it names.
pub const TENANT_BYTES_MAX: usize = 64 << 10;
/// The bytes of streams that a tenant with a function for streams has by default.
const STREAM_BYTES: u64 = 16 << 20;

/// The tables of the file that a node's configuration lacks, or has with other keys.
const TENANT_TABLES: &[Table] = &[
    (
        "",
        &[
            "name",
            "slots",
            "addresses",
            "functions",
            "quota",
            "router",
            "chain",
            "vpn",
            "peer",
            "access-list",
            "policer",
        ],
    ),
    ("quota", &["entries", "ports", "packets_per_s", "new_flows_per_s", "stream_bytes"]),
    ("router", &["inside", "outside", "one-interface", "clamp-mss", "attachment"]),
    VPN_TABLE,
    PEER_TABLE,
    filters::ACCESS_LIST_TABLE,
    filters::POLICER_TABLE,
];

/// Why a tenant cannot have a file.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{}{message}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct TenantError {
    /// The path of the key, if one is at fault.
    key: String,
    line: Option<usize>,
    message: String,
}

impl TenantError {
    #[doc(hidden)]
    pub fn at(key: impl Into<String>, message: impl ToString) -> Self {
        Self { key: key.into(), line: None, message: message.to_string() }
    }

    /// Adds the line of the key in this text.
    #[must_use]
    pub fn in_text(self, text: &str) -> Self {
        self.in_text_with(text, &[&tables(), CHAIN_TABLES])
    }

    pub(crate) fn in_text_with(self, text: &str, tables: &[&[Table]]) -> Self {
        Self { line: text::line_of(text, &self.key, tables), ..self }
    }

    #[doc(hidden)]
    pub fn key(&self) -> &str {
        &self.key
    }
}

impl From<ChainConfigError> for TenantError {
    fn from(error: ChainConfigError) -> Self {
        Self::at(format!("chain.{}", error.key()), error)
    }
}

impl From<NodeConfigError> for TenantError {
    fn from(error: NodeConfigError) -> Self {
        Self::at("router", error)
    }
}

fn tables() -> Vec<Table> {
    let is_shared = |(path, _): &&Table| path.starts_with("router.") && !path.contains(".b");
    TENANT_TABLES.iter().chain(NODE_TABLES.iter().filter(is_shared)).copied().collect()
}

/// What a tenant may use of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Quota {
    /// Entries in the tables. Each of the tenant's slots has an equal part.
    pub entries: u32,
    /// External ports of each protocol. Without it the tenant has all ports of its addresses.
    pub ports: Option<u32>,
    /// Packets that arrive at all nodes together. Without it there is no limit.
    pub packets_per_s: Option<u32>,
    /// New flows at all nodes together.
    pub new_flows_per_s: u32,
    /// Bytes of streams that functions keep in the store.
    pub stream_bytes: Option<u64>,
}

impl Default for Quota {
    fn default() -> Self {
        let (ports, packets_per_s, stream_bytes) = Default::default();
        Self { entries: 20_000, ports, packets_per_s, new_flows_per_s: 10_000, stream_bytes }
    }
}

/// The attachments and routes of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct TenantRouter {
    inside: RouterSide,
    /// Without it the tenant uses the outside of the nodes.
    outside: Option<RouterSide>,
    /// Whether the tenant has no outside at all, and its clients come by the inside.
    #[serde(default)]
    one_interface: bool,
    clamp_mss: Option<bool>,
    #[serde(default, rename = "attachment")]
    attachments: Vec<RouterSide>,
}

/// The settings of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TenantFile {
    /// The name.
    pub name: String,
    /// The number of slots that hold its state.
    pub slots: Option<u16>,
    /// The external addresses that it may use. Without the key it has those of its chain.
    pub addresses: Option<Vec<Prefix>>,
    /// The functions that it may use. Without the key it has those of its chain.
    pub functions: Option<Vec<String>>,
    /// Its limits.
    #[serde(default)]
    pub quota: Quota,
    router: TenantRouter,
    /// Its network functions. A customer may have none.
    #[serde(default = "ChainConfig::of_cluster")]
    pub chain: ChainConfig,
    /// Its part in a VPN, which is then its outside.
    pub vpn: Option<VpnConfig>,
    /// The routers with which the cluster has sessions for it.
    #[serde(default, rename = "peer")]
    pub peers: Vec<EdgePeer>,
    /// The rules that each of its packets must pass before the chain.
    #[serde(rename = "access-list")]
    pub access_list: Option<AccessList>,
    /// The rate at which it may send.
    pub policer: Option<Policer>,
}

impl TenantFile {
    /// Parses a file, and checks all that depends on no cluster and on no other file.
    ///
    /// # Errors
    /// Names the line, the key and the allowed values.
    #[inline]
    pub fn parse(text: &str) -> Result<Self, TenantError> {
        let read = text::read::<Self>(text, &[&tables(), CHAIN_TABLES]);
        let file = read.map_err(|error| match EdgeFile::parse(text) {
            Ok(_) => TenantError::at("", "this is the file of an edge: use `nearstate edge apply`"),
            Err(_) => TenantError::at("", error),
        })?;
        file.check().map_err(|error| error.in_text(text))?;
        Ok(file)
    }

    /// Reads the files that the chain names. Paths count from the directory of `own`.
    ///
    /// # Errors
    /// Names the first file that cannot be read.
    pub fn read_files(&self, own: &Path) -> Result<BTreeMap<String, String>, TenantError> {
        let mut chain = self.chain.clone();
        chain.read_files(own)?;
        let texts = chain.files().filter_map(|it| Some((it.path(), it.content()?.text())));
        Ok(texts.map(|(path, text)| (path.to_owned(), text.to_owned())).collect())
    }

    /// Whether the text of a file names its quota of entries.
    #[doc(hidden)]
    pub fn names_entries(text: &str) -> bool {
        let table = text.trim_start_matches('\u{feff}').parse::<toml::Table>().unwrap_or_default();
        table.get("quota").is_some_and(|quota| quota.get("entries").is_some())
    }

    /// Gives the chain its files.
    #[doc(hidden)]
    pub fn supply(&mut self, files: &BTreeMap<String, String>) {
        self.chain.supply_by_path(|path| files.get(path).map(|text| FileContent::new(text)));
    }

    /// Returns the router. On the shared outside it has a side without a VLAN, which no frame uses.
    #[must_use]
    pub fn router(&self) -> RouterConfig {
        let TenantRouter { inside, outside, one_interface, clamp_mss, attachments } =
            self.router.clone();
        let addresses = "169.254.0.1/32".parse().into_iter().filter(|_| !one_interface).collect();
        let outside = outside.unwrap_or(RouterSide { addresses, ..RouterSide::default() });
        let (bgp, bfd) = Default::default();
        RouterConfig {
            inside,
            outside,
            clamp_mss: clamp_mss != Some(false),
            poll_ms: None,
            attachments,
            bgp,
            bfd,
        }
    }

    /// Whether the tenant has neither an outside attachment nor a VPN, and uses the nodes' outside.
    #[must_use]
    pub fn shares_outside(&self) -> bool {
        !self.has_outside() && !self.has_vpn()
    }

    /// Whether the tenant has a table at the edge: it has a VPN or peers.
    #[must_use]
    pub const fn is_customer(&self) -> bool {
        self.has_vpn() || !self.peers.is_empty()
    }

    /// Whether a VPN is the tenant's outside.
    #[must_use]
    pub const fn has_vpn(&self) -> bool {
        self.vpn.is_some()
    }

    /// Whether its packets pass any function. Otherwise they need no state.
    #[must_use]
    pub fn has_chain(&self) -> bool {
        !self.chain.functions.is_empty() || !self.chain.extensions.is_empty()
    }

    pub(crate) fn has_outside(&self) -> bool {
        let is_outside = |it: &RouterSide| it.zone.as_deref() == Some(OUTSIDE);
        self.router.one_interface
            || self.router.outside.is_some()
            || self.router.attachments.iter().any(is_outside)
    }

    /// Returns what the operator allows by this file.
    #[doc(hidden)]
    pub fn grant(&self) -> Grant {
        let in_use = || self.chain.function_names().into_iter().map(str::to_owned).collect();
        let functions: Vec<String> = self.functions.clone().unwrap_or_else(in_use);
        let has_streams = self.chain.may_read_domains()
            || functions.iter().any(|it| ["ips", "reassembly"].contains(&it.as_str()));
        Grant {
            addresses: self.addresses.clone().unwrap_or_else(|| addresses_in(&self.chain)),
            stream_bytes: self.quota.stream_bytes.unwrap_or(u64::from(has_streams) * STREAM_BYTES),
            functions,
        }
    }

    /// Returns the first key outside `[chain]` in which another file differs.
    #[doc(hidden)]
    pub fn operators_key_changed_in(&self, new: &Self) -> Option<&'static str> {
        let keys = [
            ("slots", self.slots != new.slots),
            ("addresses", self.addresses != new.addresses),
            ("functions", self.functions != new.functions),
            ("quota", self.quota != new.quota),
            ("router", self.router != new.router),
            ("vpn", self.vpn != new.vpn),
            ("peer", self.peers != new.peers),
            ("access-list", self.access_list != new.access_list),
            ("policer", self.policer != new.policer),
        ];
        keys.into_iter().find_map(|(key, differs)| differs.then_some(key))
    }
}
