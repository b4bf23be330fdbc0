//! Sends an order about a tenant or the edge, and recognizes its effect if the answer is lost.
//!
//! A patient client repeats an order after a change of owner. The cluster refuses that copy if the
//! first one has removed the file, or has replaced the version that the order names.

use crate::client::{ClusterClient, RequestError, To};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::edge::EDGE;
use nearstate_nf_node::config::tenant::{Roster, TenantFile, TenantVersion};
use nearstate_nf_node::service::{TenantChange, TenantOutcome, TenantQuestion};

const ANSWER_LOST: &str = "the cluster's answer was lost, so the effects are not listed; \
    `nearstate status` shows whether all nodes follow";

/// An order that takes effect only once, and the file that it is about.
struct Intent<'a> {
    /// The tenant, or `None` for the edge.
    name: Option<String>,
    /// The new file, or `None` for a removal.
    change: Option<&'a TenantChange>,
}

impl<'a> Intent<'a> {
    /// Returns `None` if a second copy of the order succeeds as well.
    fn of(order: &'a TenantQuestion) -> Option<Self> {
        // A change of a set looks at the set again by itself.
        let names_version = |it: &TenantChange| it.after.is_some() && !it.is_trial && !it.is_of_set;
        Some(match order {
            TenantQuestion::ApplyTenant(change) if names_version(change) => {
                let name = TenantFile::parse(&change.document).ok()?.name;
                Self { name: Some(name), change: Some(change) }
            }
            TenantQuestion::ApplyEdge(change) if names_version(change) => {
                Self { name: None, change: Some(change) }
            }
            TenantQuestion::RemoveTenant { name } => {
                Self { name: Some(name.clone()), change: None }
            }
            TenantQuestion::RemoveVersion { name, .. } => Self { name: name.clone(), change: None },
            TenantQuestion::RemoveEdge {} => Self { name: None, change: None },
            _ => return None,
        })
    }

    fn version_in<'r>(&self, roster: &'r Roster) -> Option<&'r TenantVersion> {
        match &self.name {
            Some(name) => roster.tenants.get(&**name).map(|tenant| &tenant.record.version),
            None => roster.edge.as_ref().map(|edge| &edge.version),
        }
    }

    /// Returns the outcome of the order if it explains the difference between two rosters.
    fn outcome(&self, before: &Roster, now: &Roster) -> Option<TenantOutcome> {
        let old = self.version_in(before).map_or(0, |version| version.number);
        let version = match (self.change, self.version_in(now)) {
            (None, None) if old > 0 => 0,
            (Some(change), Some(new))
                if change.after == Some(old)
                    && new.number == old + 1
                    && new.document == ClusterDocument::clean(&change.document)
                    && self.has_files(change, now) =>
            {
                new.number
            }
            _ => return None,
        };
        let mut outcome = TenantOutcome::default();
        outcome.name = self.name.clone().unwrap_or_else(|| EDGE.to_owned());
        outcome.version = version;
        let tenant = self.name.as_deref().and_then(|name| now.tenants.get(name));
        outcome.rollback_at_ms =
            tenant.and_then(|it| Some(it.record.rollback.as_ref()?.deadline_ms));
        outcome.warnings.push(ANSWER_LOST.to_owned());
        Some(outcome)
    }

    fn has_files(&self, change: &TenantChange, roster: &Roster) -> bool {
        let tenant = self.name.as_deref().and_then(|name| roster.tenants.get(name));
        let mut stored = tenant.into_iter().flat_map(|tenant| &tenant.record.files);
        stored.all(|(path, text)| change.files.get(path).is_none_or(|sent| sent == text))
    }
}

impl ClusterClient {
    pub(crate) async fn change_tenants(
        &self,
        order: TenantQuestion,
    ) -> Result<TenantOutcome, RequestError> {
        let Some(intent) = self.is_patient.then(|| Intent::of(&order)).flatten() else {
            return self.send_tenant_order(&order).await;
        };
        let name = intent.name.as_deref().unwrap_or_default();
        // Without a majority, the failure of the order itself says more.
        let Ok(before) = self.roster_of(name).await else {
            return self.send_tenant_order(&order).await;
        };
        match self.send_tenant_order(&order).await {
            Err(refusal @ RequestError::Refused { retry: false, .. }) => {
                let now = self.roster_of(name).await.ok();
                now.and_then(|now| intent.outcome(&before, &now)).ok_or(refusal)
            }
            result => result,
        }
    }

    async fn send_tenant_order(
        &self,
        order: &TenantQuestion,
    ) -> Result<TenantOutcome, RequestError> {
        self.send(To::Any, order).await?.expected()
    }
}
