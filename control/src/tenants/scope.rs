//! A client of one tenant: its lists have that tenant's flows, drops, alerts, counters and rules.
//!
//! **Invariant:** Such a client puts each live question inside one that names the tenant. A node
//! that does not know tenants refuses it, and never answers for the cluster's own chain instead.

use crate::client::{ClusterClient, RequestError};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::tenant::{DEFAULT_TENANT, Roster, Tenant, TenantError};
use nearstate_nf_node::service::live::LiveQuestion;
use nearstate_placement::Map;
use nearstate_placement::messages::pages::PageCopy;
use nearstate_store::{ShardId, TenantId};
use std::sync::Arc;
use thiserror::Error;

/// No name of a tenant is longer.
const NAME_BYTES_MAX: usize = 32;

/// Why a tenant was not found.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TenantLookupError {
    /// No node answers, or the system shard has no owner.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// The cluster has no tenant of the name. Holds the words for that.
    #[error("{0}")]
    Unknown(String),
    /// The tenant uses what this program lacks.
    #[error("this program cannot read the tenant's file: {0}")]
    Unreadable(#[from] TenantError),
}

impl ClusterClient {
    /// Returns the present version of a tenant, if the cluster has one of this name.
    ///
    /// # Errors
    /// If no node answers, or the system shard has no owner.
    pub async fn tenant(&self, name: &str) -> Result<Option<Arc<Tenant>>, TenantLookupError> {
        let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
        if !is_plain || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Ok(None);
        }
        let key = [Roster::PREFIX, name].concat();
        let pages = self.pages(PageCopy::new(&key)).await?;
        let read = pages.get(&key).map(|page| Tenant::read(page.revision, &page.text));
        Ok(read.transpose()?.map(Arc::new))
    }

    /// Does [`Self::tenant`] for an operator. The error names a tenant with a similar name.
    ///
    /// # Errors
    /// Also if there is no such tenant.
    pub async fn existing_tenant(&self, name: &str) -> Result<Arc<Tenant>, TenantLookupError> {
        match self.tenant(name).await? {
            Some(tenant) => Ok(tenant),
            None => Err(TenantLookupError::Unknown(self.roster().await?.lacks(name))),
        }
    }

    /// Returns a client that lists the flows, mappings, drops, alerts, signatures, functions,
    /// counters, rules, sets, backends, pools and subscribers of this tenant, and reads its meter.
    /// Other operations stay as they are.
    #[must_use]
    pub fn within(&self, tenant: Arc<Tenant>) -> Self {
        let mut client = self.clone();
        client.tenant = Some(tenant);
        client
    }

    /// Does [`Self::within`] by a name. `None` and `default` name the cluster's own chain.
    ///
    /// # Errors
    /// As [`Self::existing_tenant`].
    pub async fn within_named(&self, name: Option<&str>) -> Result<Self, TenantLookupError> {
        match name.filter(|name| *name != DEFAULT_TENANT) {
            Some(name) => Ok(self.within(self.existing_tenant(name).await?)),
            None => Ok(self.clone()),
        }
    }

    /// Returns the id in the keys of this client's tenant, or of the cluster's own chain. A cluster
    /// without versions of its settings does not tell it, and has no further tenants.
    pub async fn tenant_id(&self) -> Option<TenantId> {
        if let Some(tenant) = &self.tenant {
            return Some(tenant.id());
        }
        let settings = self.settings(None).await.ok()?;
        Some(TenantId(ClusterDocument::parse(&settings.document).ok()?.chain.tenant))
    }

    /// Makes a question one about this client's tenant. The load is that of all tenants.
    pub(crate) fn about_tenant(&self, question: LiveQuestion) -> LiveQuestion {
        match &self.tenant {
            Some(tenant) if !matches!(question, LiveQuestion::PipeLoad {}) => {
                LiveQuestion::OfTenant { id: tenant.record.id, question: Box::new(question) }
            }
            _ => question,
        }
    }

    /// Whether a shard can have flows of this client's tenant.
    pub(crate) fn has_flows_in(&self, map: &Map, shard: ShardId) -> bool {
        let is_there = |slot| map.shard_of(slot) == Some(shard);
        self.tenant.as_ref().is_none_or(|tenant| tenant.run().slots().any(is_there))
    }

    /// Returns a client of the tenant that has this name, or else this id, and the id.
    ///
    /// # Errors
    /// If the text is no number, and no tenant has that name.
    #[doc(hidden)]
    pub async fn within_name_or_id(
        &self,
        text: Option<&str>,
    ) -> Result<(Self, TenantId), TenantLookupError> {
        use TenantLookupError::{Request, Unknown};
        let Some(text) = text else { return Ok((self.clone(), TenantId(0))) };
        // A name may consist of digits, and a cluster of an earlier release knows no names.
        match (self.within_named(Some(text)).await, text.parse()) {
            (Ok(within), _) => {
                let id = within.tenant_id().await.unwrap_or(TenantId(0));
                Ok((within, id))
            }
            (Err(Unknown(_) | Request(RequestError::TooOld(_))), Ok(id)) => {
                Ok((self.within_id(TenantId(id)).await, TenantId(id)))
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Returns a client of the tenant with this id. Any other id is that of the cluster's chain.
    pub(crate) async fn within_id(&self, id: TenantId) -> Self {
        if id == TenantId(0) || self.tenant.as_ref().is_some_and(|it| it.id() == id) {
            return self.clone();
        }
        let tenants = self.roster().await.map(|roster| roster.tenants).unwrap_or_default();
        let found = tenants.into_values().find(|tenant| tenant.id() == id);
        found.map_or_else(|| self.clone(), |tenant| self.within(tenant))
    }
}
