//! The tenants of a cluster: their files, their state at the nodes, and their usage.

mod orders;
pub(crate) mod period;
pub(crate) mod report;
pub(crate) mod scope;
pub(crate) mod usage;

use crate::client::{ClusterClient, RequestError, To};
use nearstate_nf_node::config::tenant::{Roster, Tenant, TenantVersion};
use nearstate_nf_node::service::{TenantAnswer, TenantChange, TenantOutcome, TenantQuestion};
use nearstate_placement::messages::pages::PageCopy;
use nearstate_placement::system::pages::Pages;

impl ClusterClient {
    /// Returns the pages that a copy asks for.
    pub(crate) async fn pages(&self, copy: PageCopy) -> Result<Pages, RequestError> {
        Ok(self.filled(copy).await?.pages().clone())
    }

    pub(crate) async fn filled(&self, mut copy: PageCopy) -> Result<PageCopy, RequestError> {
        loop {
            let question = copy.question();
            let reply = self.send(To::Any, &TenantQuestion::Pages(question.clone())).await?;
            let TenantAnswer::Pages(answer) = reply.answer else {
                return Err(RequestError::Unexpected(reply.node));
            };
            if copy.absorb(answer) {
                return Ok(copy);
            }
            if copy.pages().revision() == question.after {
                let reason = "the system shard has another owner now; try again".to_owned();
                return Err(RequestError::Refused { node: reply.node, reason, retry: true });
            }
        }
    }

    /// Returns the files of all tenants apart from `default`.
    ///
    /// # Errors
    /// If no node answers, or the system shard has no owner.
    pub async fn roster(&self) -> Result<Roster, RequestError> {
        Ok(Roster::default().updated(&self.pages(PageCopy::new(Roster::PREFIX)).await?))
    }

    /// Returns a roster with only this tenant, and those with a name that begins like its name.
    ///
    /// # Errors
    /// As [`ClusterClient::roster`].
    pub async fn roster_of(&self, name: &str) -> Result<Roster, RequestError> {
        let copy = PageCopy::new(&[Roster::PREFIX, name].concat());
        Ok(Roster::default().updated(&self.pages(copy).await?))
    }

    /// Returns the kept versions of a tenant's file, the oldest first.
    ///
    /// # Errors
    /// As [`ClusterClient::roster`].
    pub async fn tenant_history(&self, name: &str) -> Result<Vec<TenantVersion>, RequestError> {
        let pages = self.pages(PageCopy::new(&TenantVersion::history_key(name))).await?;
        Ok(TenantVersion::history(&pages, name))
    }

    /// Adds or changes a tenant, and waits a moment until all nodes serve it.
    ///
    /// # Errors
    /// If the cluster refuses the file. Nothing has changed then.
    pub async fn apply_tenant(&self, change: TenantChange) -> Result<TenantOutcome, RequestError> {
        // A node of an earlier release would apply the file and ignore the time.
        if change.confirm_within_s.is_some() && !change.is_trial {
            let mut trial = change.clone();
            trial.is_trial = true;
            let reply = self.send(To::Any, &TenantQuestion::ApplyTenant(trial)).await?;
            let is_ignored = |it: &TenantOutcome| !it.is_unchanged && it.rollback_at_ms.is_none();
            if matches!(&reply.answer, TenantAnswer::TenantChanged(it) if is_ignored(it)) {
                return Err(RequestError::TooOld(reply.node));
            }
        }
        self.change_tenants(TenantQuestion::ApplyTenant(change)).await
    }

    /// Returns the change that takes back a tenant's last one, or `None` if no earlier version is
    /// kept. Files that this version names keep their contents, unless the change is unconfirmed.
    ///
    /// # Errors
    /// As [`ClusterClient::roster`].
    pub async fn undo_of(&self, tenant: &Tenant) -> Result<Option<TenantChange>, RequestError> {
        if let Some(rollback) = TenantChange::rollback_of(tenant) {
            return Ok(Some(rollback));
        }
        let mut history = self.tenant_history(&tenant.file.name).await?;
        history.retain(|it| it.number < tenant.record.version.number);
        history.push(tenant.record.version.clone());
        Ok(TenantVersion::before_last_change(&history).map(|earlier| {
            let mut change = TenantChange::default();
            change.document.clone_from(&earlier.document);
            change.after = Some(tenant.record.version.number);
            change.restores = Some(earlier.number);
            change
        }))
    }

    /// Keeps the unconfirmed change of a tenant that has this deadline.
    ///
    /// # Errors
    /// If it was rolled back, or if the tenant asks and the change is the operator's.
    pub async fn confirm_tenant(
        &self,
        name: &str,
        deadline_ms: u64,
        is_by_tenant: bool,
    ) -> Result<TenantOutcome, RequestError> {
        let name = name.to_owned();
        self.change_tenants(TenantQuestion::ConfirmTenant { name, deadline_ms, is_by_tenant }).await
    }

    /// Removes a tenant, and ends its flows.
    ///
    /// # Errors
    /// If there is no such tenant, or the system shard has no majority.
    pub async fn remove_tenant(&self, name: &str) -> Result<TenantOutcome, RequestError> {
        self.change_tenants(TenantQuestion::RemoveTenant { name: name.to_owned() }).await
    }

    /// Removes a tenant, or with `None` the edge, if it still has the version that the caller has
    /// seen. Nodes of earlier releases cannot check that.
    ///
    /// # Errors
    /// If it has another version, or the removal fails.
    #[doc(hidden)]
    pub async fn remove_version(
        &self,
        name: Option<&str>,
        seen: Option<u64>,
    ) -> Result<TenantOutcome, RequestError> {
        if let Some(version) = seen {
            let question = TenantQuestion::RemoveVersion { name: name.map(str::to_owned), version };
            match self.change_tenants(question).await {
                Err(RequestError::TooOld(_)) => {}
                done => return done,
            }
        }
        match name {
            Some(name) => self.remove_tenant(name).await,
            None => self.remove_edge().await,
        }
    }

    /// Starts the metering, which the first tenant does as well.
    ///
    /// # Errors
    /// If the cluster is below level 2, or the node has no router.
    pub async fn start_metering(&self) -> Result<TenantOutcome, RequestError> {
        self.change_tenants(TenantQuestion::StartMetering {}).await
    }
}
