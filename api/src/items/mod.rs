//! Changes single items by their names, for the API, the dashboard and the command line.
//!
//! A change only makes a new text of the settings or of a tenant's file. So it has the preview, the
//! history and the timed rollback of any other.
#![doc(hidden)]

mod catalogue;
mod console;
mod edit;
mod kinds;
mod new_tenant;
mod rules;
#[cfg(test)]
mod tests;
mod text;
mod warnings;

pub(crate) use catalogue::Catalogue;
pub use catalogue::Item;
pub use console::Console;
pub use edit::{ItemChange, Order};
pub(crate) use kinds::Shape;
pub use kinds::{ItemKind, KeyHelp, Keys};
pub use new_tenant::NewTenant;

use crate::access::Caller;
use crate::limits::lock;
use crate::line_diff::unified_diff;
use crate::preconditions::Preconditions;
use crate::problem::{Problem, ProblemKind};
use crate::settings::{self, ChangeOptions, DIFF_TIMEOUT};
use crate::state::Api;
use crate::tenants::{FileChange, Filed};
use nearstate_control::ClusterClient;
use nearstate_text::counted;
use serde::Serialize;
use std::sync::Mutex;
use utoipa::ToSchema;

/// Tries of a change while others change the same tenant.
const TRIES_MAX: usize = 32;

/// The items of one kind, in the order of the settings.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ItemList {
    /// The version of the settings, or of the tenant's file.
    pub version: u64,
    pub items: Vec<Item>,
}

/// The outcome of a change of an item.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct ItemReport {
    /// The version in force.
    pub version: u64,
    /// Whether the change has made that version. A dry run or a repeated change makes none.
    pub applied: bool,
    /// The changed lines, as a unified diff.
    pub difference: String,
    /// What the change does to packets.
    pub effects: Vec<String>,
    pub warnings: Vec<String>,
    /// When the change is taken back unless it is confirmed, in milliseconds since 1970.
    pub rollback_at_ms: Option<u64>,
}

impl ItemReport {
    fn of(settings::ChangeReport { mut change, rollback }: settings::ChangeReport) -> Self {
        change.effects.extend(
            (change.flows_ended > 0)
                .then(|| format!("{} ended", counted(change.flows_ended, "denied flow"))),
        );
        change.warnings.extend(
            change
                .addresses_wait_for
                .iter()
                .map(|it| format!("new external ports wait for {it}: start it, or `forget` it")),
        );
        let nearstate_control::ApplyReport { version, applied, effects, warnings, .. } = change;
        Self {
            version,
            applied,
            effects,
            warnings,
            rollback_at_ms: rollback.map(|it| it.deadline_ms),
            ..Self::default()
        }
    }
}

/// The settings or a tenant's file, as they are in force.
pub(crate) struct InForce {
    pub(crate) version: u64,
    pub(crate) document: String,
}

impl InForce {
    pub(crate) async fn of(client: &ClusterClient, tenant: Option<&str>) -> Result<Self, Problem> {
        let Some(name) = tenant else {
            let settings = client.settings(None).await?;
            return Ok(Self { version: settings.version, document: settings.document });
        };
        let present = &client.existing_tenant(name).await?.record.version;
        Ok(Self { version: present.number, document: present.document.clone() })
    }

    pub(crate) fn list(&self, kind: ItemKind) -> Result<ItemList, Problem> {
        Ok(ItemList { version: self.version, items: Catalogue::read(&self.document)?.items(kind) })
    }

    pub(crate) fn item(&self, kind: ItemKind, name: &str) -> Result<Item, Problem> {
        Catalogue::read(&self.document)?.find(kind, name).ok_or_else(|| kind.unknown(name))
    }
}

fn refused(detail: impl core::fmt::Display) -> Problem {
    Problem::new(ProblemKind::Refused, detail)
}

impl Api {
    /// Changes an item of a tenant, or else of the cluster's own chain.
    pub(crate) async fn change_item(
        &self,
        caller: &Caller,
        tenant: Option<&str>,
        change: &ItemChange,
        options: &ChangeOptions,
    ) -> Result<ItemReport, Problem> {
        let preview = Mutex::<ItemReport>::default();
        let edit = |old: &str| {
            if options.preconditions.ask_existence() {
                options.preconditions.check_existence(
                    Catalogue::read(old)?.find(change.kind, &change.name).is_some(),
                )?;
            }
            let new = change.apply_to(old)?;
            *lock(&preview) = ItemReport {
                difference: unified_diff(["before", "after"], [old, &new], Some(DIFF_TIMEOUT)),
                warnings: change.warnings(old, &new),
                ..ItemReport::default()
            };
            Ok(new)
        };
        let action = change.action();
        let note = if options.note.is_empty() { &action } else { &options.note }.clone();
        let options = ChangeOptions {
            preconditions: options.preconditions.only_versions(),
            note,
            ..*options
        };
        let report = match tenant {
            Some(name) => self.edit_tenant(caller, name, &edit, &options).await?,
            None => ItemReport::of(settings::edit(self, caller, &action, &edit, &options).await?),
        };
        let ItemReport { difference, warnings, .. } = std::mem::take(&mut *lock(&preview));
        Ok(ItemReport { difference, warnings: [warnings, report.warnings].concat(), ..report })
    }

    async fn edit_tenant(
        &self,
        caller: &Caller,
        name: &str,
        edit: settings::Edit<'_>,
        options: &ChangeOptions,
    ) -> Result<ItemReport, Problem> {
        let ChangeOptions { dry_run, end_denied_flows, confirm_within_s, .. } = *options;
        for _ in 0..TRIES_MAX {
            let base = InForce::of(self.client(), Some(name)).await?;
            self.check_file(Filed::Tenant(name), &options.preconditions).await?;
            let change = FileChange {
                document: edit(&base.document)?,
                note: options.note.clone(),
                preconditions: Preconditions::at_version(base.version),
                dry_run,
                end_denied_flows,
                confirm_within_s,
                ..FileChange::default()
            };
            let done = match self.apply_tenant(caller, name, change).await {
                Err(problem) if problem.kind() == ProblemKind::Outdated => continue,
                outcome => outcome?,
            };
            let applied = !dry_run && !done.is_unchanged;
            let version = if applied { done.version } else { base.version };
            let crate::tenants::TenantChangeReport { effects, warnings, rollback_at_ms, .. } = done;
            return Ok(ItemReport {
                version,
                applied,
                effects,
                warnings,
                rollback_at_ms,
                ..ItemReport::default()
            });
        }
        Err(Problem::new(ProblemKind::Busy, "the tenant keeps changing: try again"))
    }
}
