//! Changes of tenants and their usage, for a caller of the API or the dashboard.

mod privacy;

pub(crate) use privacy::check_filter;

use crate::access::{Admitted, Caller, Role, Visit, forget_ended_tokens};
use crate::clock::now_ms;
use crate::preconditions::Preconditions;
use crate::problem::{Problem, ProblemKind};
use crate::settings::check_confirmation_time;
use crate::state::Api;
use nearstate_control::{TenantReport, UsagePeriod, UsageQuery, UsageSheet, UsageStep};
use nearstate_nf_node::config::tenant::{TENANT_BYTES_MAX, Tenant, TenantFile};
use nearstate_nf_node::service::{TenantChange, TenantOutcome};
use nearstate_placement::system::usage::HOUR_S;
use nearstate_text::counted;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Most bytes of a note. The cluster keeps its first 200 characters.
const NOTE_BYTES_MAX: usize = 1000;
const FLOWS_GO_ON: &str =
    "the file is applied, but denied flows may go on: apply it again to end them";

/// A new file of a tenant.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileChange {
    pub(crate) document: String,
    /// The files that its chain names. A missing one keeps its content.
    pub(crate) files: BTreeMap<String, String>,
    pub(crate) note: String,
    /// A tenant that does not exist has the version 0.
    pub(crate) preconditions: Preconditions,
    pub(crate) dry_run: bool,
    /// Whether open flows end that the new rules deny. Only tenants have this and the next.
    pub(crate) end_denied_flows: bool,
    /// Time after which the cluster takes the change back, unless a caller has confirmed it.
    pub(crate) confirm_within_s: Option<u32>,
}

/// What a file describes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Filed<'a> {
    Tenant(&'a str),
    Edge,
}

impl Filed<'_> {
    fn outdated(self, present: u64) -> Problem {
        let kind = if matches!(self, Self::Edge) { "edge" } else { "tenant" };
        let advice = "read its file again, and repeat the change";
        Problem::new(ProblemKind::Outdated, format!("the {kind} is at version {present}: {advice}"))
    }
}

/// The outcome of a change of a tenant, or of the edge.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct TenantChangeReport {
    /// The name of the tenant, or `edge`.
    pub(crate) name: String,
    /// The version in force; 0 if there is none.
    pub(crate) version: u64,
    /// Whether the tenant had this file already.
    pub(crate) is_unchanged: bool,
    /// What the change does to packets.
    pub(crate) effects: Vec<String>,
    /// Probable mistakes. An operator also learns of nodes that do not follow.
    pub(crate) warnings: Vec<String>,
    /// The entries that further tenants can reserve. Only an operator learns this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) free_entries: Option<u64>,
    /// When the change is taken back unless it is confirmed, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rollback_at_ms: Option<u64>,
}

impl From<TenantOutcome> for TenantChangeReport {
    fn from(outcome: TenantOutcome) -> Self {
        let TenantOutcome { name, version, is_unchanged, effects, warnings, .. } = outcome;
        let free_entries = outcome.room.map(|it| it.entries);
        let rollback_at_ms = outcome.rollback_at_ms;
        Self { name, version, is_unchanged, effects, warnings, free_entries, rollback_at_ms }
    }
}

/// A tenant, and the nodes that its counts lack.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct TenantStatus {
    #[serde(flatten)]
    pub(crate) report: TenantReport,
    /// The nodes that did not answer.
    pub(crate) no_answer: Vec<String>,
}

fn refused(detail: impl core::fmt::Display) -> Problem {
    Problem::new(ProblemKind::Refused, detail)
}

impl FileChange {
    fn check(&self, caller: &Caller, filed: Filed<'_>) -> Result<(), Problem> {
        let named = self.files.iter().map(|(path, text)| path.len() + text.len());
        let bytes = self.document.len() + named.sum::<usize>();
        if bytes > TENANT_BYTES_MAX || self.note.len() > NOTE_BYTES_MAX {
            return Err(refused(format_args!(
                "a file may have {TENANT_BYTES_MAX} bytes with those that it names, and a note \
                 {NOTE_BYTES_MAX}: shorten them"
            )));
        }
        let Filed::Tenant(name) = filed else { return Ok(()) };
        // For the caller of a tenant, the node checks the name.
        if caller.tenant().is_none() && TenantFile::parse(&self.document)?.name != name {
            return Err(refused(format_args!("`name` must be {name:?}, as in the path")));
        }
        Ok(())
    }
}

impl Api {
    async fn version_of(&self, filed: Filed<'_>) -> Result<u64, Problem> {
        let version = match filed {
            Filed::Tenant(name) => {
                self.client().tenant(name).await?.map(|it| it.record.version.number)
            }
            Filed::Edge => self.client().edge().await?.map(|it| it.version),
        };
        Ok(version.unwrap_or(0))
    }

    /// Evaluates the preconditions of a change. Returns the version that the caller has seen.
    pub(crate) async fn check_file(
        &self,
        filed: Filed<'_>,
        preconditions: &Preconditions,
    ) -> Result<Option<u64>, Problem> {
        if *preconditions == Preconditions::default() {
            return Ok(None);
        }
        let present = self.version_of(filed).await?;
        preconditions.check_existence(present != 0)?;
        match preconditions.allow(|version| version == present) {
            true => Ok((preconditions.match_versions() || present == 0).then_some(present)),
            false => Err(filed.outdated(present)),
        }
    }

    /// Adds or changes a tenant. The caller of a tenant changes only its chain, within its grant.
    pub(crate) async fn apply_tenant(
        &self,
        caller: &Caller,
        name: &str,
        new: FileChange,
    ) -> Result<TenantChangeReport, Problem> {
        let ends_flows = new.end_denied_flows && !new.dry_run;
        let before = if ends_flows { self.client().tenant(name).await? } else { None };
        let mut report = self.apply_file(caller, Filed::Tenant(name), new).await?;
        if ends_flows {
            self.end_denied_flows(caller, before.as_deref(), &mut report).await;
        }
        Ok(report)
    }

    /// Ends the open flows that a tenant's chain refuses, and adds that to the change's report.
    pub(crate) async fn end_denied_flows(
        &self,
        caller: &Caller,
        before: Option<&Tenant>,
        report: &mut TenantChangeReport,
    ) {
        let ending = async {
            let tenant = self.client().existing_tenant(&report.name).await.ok()?;
            self.paced(caller, self.client().end_refused_flows_of(tenant, before)).await.ok()?.ok()
        };
        // After an error, a client would repeat a change that has taken effect.
        match ending.await.filter(|flows| flows.silent_shards.is_empty()) {
            Some(flows) => {
                report.effects.push(format!("{} ended", counted(flows.ended, "denied flow")))
            }
            None => report.warnings.push(FLOWS_GO_ON.to_owned()),
        }
    }

    /// Takes back the last change of a tenant.
    pub(crate) async fn undo_tenant(
        &self,
        Visit { caller, tenant, .. }: &Visit,
        preconditions: &Preconditions,
    ) -> Result<TenantChangeReport, Problem> {
        caller.require(Role::Operator)?;
        let name = &tenant.file.name;
        let present = tenant.record.version.number;
        if !preconditions.allow(|version| version == present) {
            return Err(Filed::Tenant(name).outdated(present));
        }
        let undoing = async {
            let lacking =
                || Problem::new(ProblemKind::Conflict, "no earlier change is left to undo");
            let mut change = self.client().undo_of(tenant).await?.ok_or_else(lacking)?;
            change.by_tenant = caller.tenant().map(str::to_owned).or(change.by_tenant);
            Ok(self.client().apply_tenant(change).await?.into())
        };
        self.audited(caller, &format!("undo the last change of the tenant {name}"), undoing).await
    }

    /// Keeps the unconfirmed change of a tenant. A deadline names one change.
    pub(crate) async fn confirm_tenant(
        &self,
        Visit { caller, tenant, .. }: &Visit,
        deadline_ms: Option<u64>,
    ) -> Result<(), Problem> {
        caller.require(Role::Operator)?;
        let name = &tenant.file.name;
        let pending = tenant.record.rollback.as_ref();
        let Some(deadline_ms) = deadline_ms.or(pending.map(|it| it.deadline_ms)) else {
            let detail = "no change waits for its confirmation: it was confirmed or rolled back";
            return Err(Problem::new(ProblemKind::Conflict, detail));
        };
        let confirming = async {
            let outcome =
                self.client().confirm_tenant(name, deadline_ms, caller.tenant().is_some());
            outcome.await.map(drop).map_err(|error| match Problem::from(error) {
                it if it.kind() == ProblemKind::Refused => it.with_kind(ProblemKind::Conflict),
                other => other,
            })
        };
        self.audited(caller, &format!("confirm the change of the tenant {name}"), confirming).await
    }

    pub(crate) async fn apply_file(
        &self,
        caller: &Caller,
        filed: Filed<'_>,
        new: FileChange,
    ) -> Result<TenantChangeReport, Problem> {
        caller.require(Role::Operator)?;
        new.check(caller, filed)?;
        let whole = match filed {
            Filed::Tenant(name) => format!("the tenant {name}"),
            Filed::Edge => "the edge".to_owned(),
        };
        let FileChange { document, files, note, preconditions, dry_run, confirm_within_s, .. } =
            new;
        check_confirmation_time(confirm_within_s)?;
        let mut change = TenantChange::default();
        change.confirm_within_s = confirm_within_s;
        change.after = self.check_file(filed, &preconditions).await?;
        let colon = if note.is_empty() { "" } else { ": " };
        let action = format!("apply {whole}{colon}{note}");
        let after = change.after;
        (change.document, change.files, change.note) = (document, files, note);
        (change.is_trial, change.by_tenant) = (dry_run, caller.tenant().map(str::to_owned));
        let applying = async {
            let applied = match filed {
                Filed::Tenant(_) => self.client().apply_tenant(change).await,
                Filed::Edge => self.client().apply_edge(change).await,
            };
            let problem = match applied {
                Ok(outcome) => return Ok(outcome.into()),
                Err(error) => Problem::from(error),
            };
            // Another change may have been faster.
            match after.filter(|_| problem.kind() == ProblemKind::Refused) {
                Some(after) => match self.version_of(filed).await {
                    Ok(present) if present != after => Err(filed.outdated(present)),
                    _ => Err(problem),
                },
                None => Err(problem),
            }
        };
        if dry_run { applying.await } else { self.audited(caller, &action, applying).await }
    }

    /// Removes a tenant with its tokens.
    pub(crate) async fn remove_tenant(
        &self,
        caller: &Caller,
        name: &str,
        seen: Option<u64>,
    ) -> Result<TenantChangeReport, Problem> {
        let removing = async {
            if self.client().tenant(name).await.is_ok_and(|found| found.is_none()) {
                self.client().existing_tenant(name).await?;
            }
            Ok(self.client().remove_version(Some(name), seen).await?)
        };
        let outcome = self.audited(caller, &format!("remove the tenant {name}"), removing).await?;
        if let Err(error) = forget_ended_tokens(self.client()).await {
            tracing::debug!("the ended tokens of {name} keep their room for now: {error}");
        }
        Ok(outcome.into())
    }

    /// Returns the usage of the admitted name, or of all tenants.
    pub(crate) async fn usage(
        &self,
        Admitted { caller, name, own }: &Admitted,
        period: &UsagePeriod,
        step: UsageStep,
    ) -> Result<UsageSheet, Problem> {
        let mut query = UsageQuery::default();
        [query.from_ms, query.until_ms] = period.bounds_ms(now_ms())?;
        (query.tenant, query.step) = (name.clone(), step);
        let first_ms = own.as_deref().map_or(0, first_hour_ms);
        // Days count from the beginning of the period, so the period moves only if it must.
        if query.from_ms < first_ms {
            let mut before = query.clone();
            before.until_ms = first_ms.min(query.until_ms);
            if !self.paced(caller, self.client().usage(&before)).await??.lines.is_empty() {
                query.from_ms = before.until_ms;
            }
        }
        Ok(caller.shown(self.paced(caller, self.client().usage(&query)).await??))
    }
}

/// Returns the beginning of the hour in which a tenant was added. Usage is kept by name, and
/// earlier hours belong to a removed tenant of that name.
fn first_hour_ms(tenant: &Tenant) -> u64 {
    (tenant.record.added_s / HOUR_S * HOUR_S).saturating_mul(1000)
}

impl Visit {
    /// Asks the nodes what they have of the tenant.
    pub(crate) async fn status(&self) -> Result<TenantStatus, Problem> {
        let mut list = self.client.describe_tenant(&self.tenant).await?;
        let report = list.tenants.pop().unwrap_or_default();
        Ok(self.caller.shown(TenantStatus { report, no_answer: list.no_answer }))
    }
}
