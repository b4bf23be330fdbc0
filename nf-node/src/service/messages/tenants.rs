//! Questions about tenants and their usage, and changes of tenants. All messages are JSON text.

use super::detours::encode;
use super::edge_state::{EdgeAtNode, EdgeQuestion};
use super::typed::{ANSWER_TIMEOUT, Declined, Terms, TypedQuestion};
use crate::config::tenant::Tenant;
use core::net::IpAddr;
use core::time::Duration;
use nearstate_placement::messages::pages::{PageAnswer, PageQuestion};
use nearstate_placement::system::usage::Usage;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A new file of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct TenantChange {
    /// The text.
    pub document: String,
    /// The files that its chain names, by their paths. A missing one keeps its present content.
    pub files: BTreeMap<String, String>,
    /// The reason, for the history.
    pub note: String,
    /// The version that must still be in force. 0 requires that the tenant is new.
    pub after: Option<u64>,
    /// Whether the cluster only checks the file.
    pub is_trial: bool,
    /// The name of the tenant, if it asks by itself. It may then change only its own `[chain]`.
    pub by_tenant: Option<String>,
    /// Whether the operator changes only what a set contains, in the version `after`.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_of_set: bool,
    /// The time after which the present file returns, unless the change is confirmed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirm_within_s: Option<u32>,
    /// The earlier version that this file brings back.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// Whether this takes back an unconfirmed change. It is refused after a confirmation.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_rollback: bool,
    /// With `is_of_set`: the text of a pending rollback, with the same change.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback_document: Option<String>,
}

impl TenantChange {
    /// Returns the change that takes back a tenant's unconfirmed one, if it has such a change.
    #[doc(hidden)]
    #[must_use]
    pub fn rollback_of(Tenant { record, file, .. }: &Tenant) -> Option<Self> {
        let rollback = record.rollback.clone()?;
        Some(Self {
            document: rollback.document,
            files: rollback.files,
            after: Some(record.version.number),
            // The file of a tenant must not change what the operator has granted.
            by_tenant: rollback.is_by_tenant.then(|| file.name.clone()),
            restores: Some(rollback.restores),
            is_rollback: true,
            ..Self::default()
        })
    }
}

/// The room in the tables that no tenant has reserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct TenantRoom {
    /// The entries that further tenants can reserve.
    pub entries: u64,
    /// How many further tenants like the changed one fit, at most.
    pub tenants: u64,
}

/// What a change of a tenant has done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct TenantOutcome {
    /// The name of the tenant.
    pub name: String,
    /// The version in force; 0 if there is none.
    pub version: u64,
    /// Whether the cluster had this file already.
    pub is_unchanged: bool,
    /// What the change does to packets.
    pub effects: Vec<String>,
    /// Probable mistakes, and nodes that do not follow.
    pub warnings: Vec<String>,
    /// The room that is left. Only the operator learns it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub room: Option<TenantRoom>,
    /// When the change is taken back unless it is confirmed, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback_at_ms: Option<u64>,
}

/// The number of a tenant's rates: packets, new flows, and the bytes of its policer.
pub(crate) const RATES: usize = 3;
/// The rates that tenants ask for, by their ids.
pub(crate) type Demands = BTreeMap<u16, [u64; RATES]>;

/// A question that a [`TenantAnswer`] answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum TenantQuestion {
    /// Asks for pages of the system shard: tenants, their histories, or usage.
    Pages(PageQuestion),
    /// Adds or changes a tenant.
    ApplyTenant(TenantChange),
    /// Removes a tenant.
    RemoveTenant {
        /// Its name.
        name: String,
    },
    /// Keeps the change of a tenant that waits for its confirmation.
    #[doc(hidden)]
    ConfirmTenant {
        name: String,
        /// The deadline names the change.
        deadline_ms: u64,
        /// Whether the tenant asks by itself.
        is_by_tenant: bool,
    },
    /// Sets the file of the provider edge.
    ApplyEdge(TenantChange),
    /// Removes the provider edge, which must have no customers.
    RemoveEdge {},
    /// Removes a tenant or the edge, if it still has a version.
    #[doc(hidden)]
    RemoveVersion {
        /// The tenant, or `None` for the edge.
        name: Option<String>,
        /// The version that the caller has seen.
        version: u64,
    },
    /// Asks what this node has of the provider edge.
    Edge(EdgeQuestion),
    /// Starts the metering in a cluster without tenants.
    StartMetering {},
    /// Asks what this node has of tenants.
    Tenants {
        /// `None` selects all.
        name: Option<String>,
        /// The node first waits a moment until it serves the tenants of this revision.
        revision: u64,
    },
    /// A member tells the system shard's owner its demands, and gets the sums of the others.
    #[doc(hidden)]
    TenantDemands(BTreeMap<u16, [u64; RATES]>),
}

/// What one node has of a tenant. Counts begin when the node's process first serves it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct TenantAtNode {
    /// The version that decides on packets; 0 if there is none.
    pub version: u64,
    /// Why the node does not serve the newest version, or not all of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// What has left the node.
    pub usage: Usage,
    /// Dropped packets by their reasons.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub drops: BTreeMap<String, u64>,
    /// Entries in the shards that the node owns.
    pub entries: u64,
    /// Port blocks with a holder there.
    pub port_blocks: u64,
    /// Bytes of streams there.
    pub stream_bytes: u64,
    /// The state of its session with each peer, if the node is the speaker.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sessions: BTreeMap<IpAddr, String>,
    /// The pools that may have mappings there.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) used_rows: BTreeSet<u8>,
}

/// What one node has of tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct TenantsAtNode {
    /// The revision of the tenants that it serves.
    pub revision: u64,
    /// The flow shards that it owns.
    pub shards: Vec<u16>,
    /// The tenants by their names.
    pub tenants: BTreeMap<String, TenantAtNode>,
}

/// The answer to a [`TenantQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum TenantAnswer {
    /// The changed pages.
    Pages(PageAnswer),
    /// The change has taken effect, or is valid.
    TenantChanged(TenantOutcome),
    /// What the node has of tenants.
    Tenants(TenantsAtNode),
    /// What the node has of the provider edge.
    Edge(EdgeAtNode),
    /// The sums of the other members' demands.
    #[doc(hidden)]
    TenantDemands(BTreeMap<u16, [u64; RATES]>),
}

impl TenantQuestion {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a question. Returns `None` for any other message.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok()
    }
}

impl TenantAnswer {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads an answer. Returns `None` for a refusal.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok()
    }
}

/// Timeout for an answer. A node waits for the system shard, and then for the other members.
const TIMEOUT: Duration = Duration::from_secs(10);

impl TypedQuestion for TenantQuestion {
    type Answer = TenantAnswer;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<TenantAnswer, Declined> {
        let unknown = ["this release cannot answer", "the request cannot be read"];
        TenantAnswer::decode(bytes).ok_or_else(|| Declined::too_old_if_begins(bytes, &unknown))
    }

    fn terms(&self) -> Terms {
        match self {
            Self::Edge(_) => Terms::reads(ANSWER_TIMEOUT),
            Self::Pages(_) | Self::Tenants { .. } => Terms::reads(TIMEOUT),
            // A second copy makes no version. If it is refused, the client looks for the first.
            _ => Terms::repeatable(TIMEOUT),
        }
    }
}
