//! The provider edge of a cluster: its file, its speaker, and its sessions, tables and routes.

pub(crate) mod lists;
mod schemas;
mod speaker;
mod words;

use crate::client::{ClusterClient, RequestError};
use nearstate_nf_node::config::edge::EdgeSettings;
use nearstate_nf_node::config::tenant::Roster;
use nearstate_nf_node::service::{TenantChange, TenantOutcome, TenantQuestion};
use nearstate_placement::{Map, Member};
use nearstate_store::ShardId;
use serde::Serialize;
use std::collections::BTreeSet;
use thiserror::Error;
use utoipa::ToSchema;

/// Most leaks that a report names.
const LEAKS_MAX: usize = 100;

/// Why the edge cannot be shown.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum EdgeError {
    /// No node answers, or the system shard has no owner.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// The file uses what this program lacks.
    #[error("this program cannot read the edge's file; use that of the nodes: {0}")]
    Unreadable(String),
}

/// The settings of an edge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct EdgeReport {
    /// The version of its file.
    pub version: u64,
    /// When that was applied, in seconds since 1970.
    pub applied_s: u64,
    /// The reason that came with it.
    pub note: String,
    /// The file, as TOML text.
    pub document: String,
    /// Its autonomous system.
    pub asn: u32,
    /// The next hop of its VPN routes.
    pub address: String,
    /// The node that holds the sessions, by the map.
    pub speaker: Option<String>,
    /// The node that an operator has chosen for that.
    pub chosen_speaker: Option<String>,
    /// The first label for customers.
    pub first_label: u32,
    /// The last one.
    pub last_label: u32,
    /// How many of them customers hold.
    pub labels_held: u64,
    /// The number of customers.
    pub customers: u64,
    /// Probable mistakes: customers that exchange routes, although no file says so.
    pub warnings: Vec<String>,
}

/// Returns the live owner of the system shard.
fn speaker_in(map: &Map) -> Option<&Member> {
    let (owner, _) = map.shard(ShardId::SYSTEM)?.owner?;
    map.member(owner).filter(|member| member.state.is_live())
}

impl EdgeReport {
    fn of(EdgeSettings { version, file, .. }: &EdgeSettings, roster: &Roster) -> Self {
        let customers = || roster.tenants.values().map(|it| &it.file).filter(|it| it.is_customer());
        let leaks = customers().flat_map(|file| roster.leaks_of(file)).take(LEAKS_MAX);
        Self {
            version: version.number,
            applied_s: version.applied_s,
            note: version.note.clone(),
            document: version.document.clone(),
            asn: file.asn,
            address: file.address.to_string(),
            speaker: None,
            chosen_speaker: None,
            first_label: file.labels[0].get(),
            last_label: file.labels[1].get(),
            labels_held: roster.labels().count() as u64,
            customers: customers().count() as u64,
            warnings: leaks.collect::<BTreeSet<_>>().into_iter().collect(),
        }
    }
}

impl ClusterClient {
    /// Returns the settings of the edge, if the cluster has one.
    ///
    /// # Errors
    /// If no node answers, the system shard has no owner, or this program cannot read the file.
    pub async fn edge(&self) -> Result<Option<EdgeReport>, EdgeError> {
        let roster = self.roster().await?;
        let Some(edge) = &roster.edge else {
            return roster.unreadable_edge.map_or(Ok(None), |why| Err(EdgeError::Unreadable(why)));
        };
        Ok(Some(EdgeReport {
            speaker: speaker_in(&self.map().await?).map(|member| member.name.clone()),
            chosen_speaker: self.preferences().await?.speaker,
            ..EdgeReport::of(edge, &roster)
        }))
    }

    /// Sets the file of the edge. Sessions with unchanged settings go on.
    ///
    /// # Errors
    /// If the cluster refuses the file. Nothing has changed then.
    pub async fn apply_edge(&self, change: TenantChange) -> Result<TenantOutcome, RequestError> {
        self.change_tenants(TenantQuestion::ApplyEdge(change)).await
    }

    /// Removes the edge, and ends its sessions.
    ///
    /// # Errors
    /// If there is no edge, it has customers, or the system shard has no majority.
    pub async fn remove_edge(&self) -> Result<TenantOutcome, RequestError> {
        self.change_tenants(TenantQuestion::RemoveEdge {}).await
    }
}
