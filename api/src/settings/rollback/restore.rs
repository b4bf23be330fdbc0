//! Carries out a rollback.
//!
//! Several servers may do that at once. Each attempt names the version that it replaces, and only
//! the server that removes the record writes the audit log.

use super::documents::{Documents, kept_version};
use super::{Found, KEY, Stored, hash_of, removal};
use crate::access::Caller;
use crate::audit::AuditEntry;
use crate::clock::now_ms;
use crate::limits::RETRY_PAUSE;
use crate::problem::{Problem, ProblemKind};
use crate::settings::replacing;
use crate::state::Api;
use nearstate_control::SettingsReport;
use nearstate_placement::system::records::RecordChange;
use std::time::Duration;
use tokio::time::sleep;

/// The notes of a restored version in the history.
const BY_CALLER: &str = "rolled back";
const BY_DEADLINE: &str = "not confirmed in time";

/// How long a server without the documents leaves a claimed rollback to the others.
const OTHERS_MS: u64 = 15_000;

/// What became of one attempt to restore a version.
enum Attempt {
    Restored,
    /// The cluster refuses the version, or another change was faster.
    Refused(Problem),
    /// An operator has put other settings in force.
    Overruled,
    /// Neither the history nor this server has the documents. Another server may have them.
    WithoutDocuments,
}

/// Claims the record, restores the earlier version, and removes the record. After an error the
/// record stays, and all servers try again.
pub(super) async fn restore(api: &Api, found: Found, by: Option<&Caller>) -> Result<(), Problem> {
    let Found { stored, revision } = claim(api, found).await?;
    let version = stored.pending.restores;
    let mut in_force = api.client().settings(None).await?;
    // The change may still be on its way, if the time for its confirmation was short.
    while in_force.applied_as <= version && stored.is_settling() {
        sleep(RETRY_PAUSE / 10).await;
        in_force = api.client().settings(None).await?;
    }
    let failure = loop {
        // If another server has finished, these settings may be those of the next change.
        if api.records().revision() > revision && api.records().revision_of(KEY) != revision {
            return Ok(());
        }
        let problem = match attempt(api, &stored, &in_force, by).await? {
            Attempt::Restored => break None,
            Attempt::Refused(problem) => problem,
            Attempt::WithoutDocuments if now_ms() < stored.due_ms() + OTHERS_MS => {
                sleep(RETRY_PAUSE).await;
                continue;
            }
            Attempt::WithoutDocuments => {
                let detail = "that version is no longer kept: take the change back by hand";
                break Some(Problem::new(ProblemKind::Refused, detail));
            }
            Attempt::Overruled => {
                let action = "cancel a rollback, because other settings are in force";
                return finish(api, revision, AuditEntry::done(by, action)).await;
            }
        };
        let Some(later) = settings_after(api, &in_force).await? else { break Some(problem) };
        in_force = later;
    };
    let action = format!("roll the unconfirmed settings back to version {version}");
    finish(api, revision, AuditEntry::done(by, &action).ended_by(failure.as_ref())).await?;
    failure.map_or(Ok(()), Err)
}

/// Ends the time for a confirmation, unless a server has done that.
async fn claim(api: &Api, found: Found) -> Result<Found, Problem> {
    if found.stored.claimed_ms.is_some() {
        // This server's copy of the record may be old.
        api.wait_for_records(api.client().records().await?.revision()).await;
        return Ok(found);
    }
    let stored = Stored { claimed_ms: Some(now_ms()), ..found.stored };
    let claim = RecordChange::new().expect(KEY, found.revision).put(KEY, &stored);
    Ok(Found { stored, revision: api.change_records(&claim).await? })
}

async fn finish(api: &Api, revision: u64, entry: AuditEntry) -> Result<(), Problem> {
    match api.change_records(&entry.append_to(removal(revision))).await {
        Err(problem) if problem.kind() == ProblemKind::Conflict => {
            api.wait_for_records(api.client().records().await?.revision()).await;
            Ok(())
        }
        removed => removed.map(drop),
    }
}

async fn attempt(
    api: &Api,
    stored: &Stored,
    in_force: &SettingsReport,
    by: Option<&Caller>,
) -> Result<Attempt, Problem> {
    let version = stored.pending.restores;
    let is_unchanged = hash_of(&in_force.document) == stored.document;
    let has_note = [BY_CALLER, BY_DEADLINE].contains(&in_force.note.as_str());
    if in_force.restored == Some(version) || (has_note && !is_unchanged) {
        return Ok(Attempt::Restored);
    }
    let mut options = replacing(in_force);
    options.note = if by.is_some() { BY_CALLER } else { BY_DEADLINE }.into();
    let result = if is_unchanged && kept_version(api, version).await?.is_some() {
        api.client().revert_settings(version, &options).await
    } else if let Some(documents) = Documents::of(api, stored).await? {
        let Some(document) = documents.with_later_sets(in_force)? else {
            return Ok(Attempt::Overruled);
        };
        api.client().apply_settings(&document, &options).await
    } else if in_force.applied_as <= version {
        // The change has never taken effect.
        return Ok(Attempt::Overruled);
    } else {
        return Ok(Attempt::WithoutDocuments);
    };
    match result.map_err(Problem::from) {
        Ok(_) => Ok(Attempt::Restored),
        Err(problem) if problem.status().is_server_error() => Err(problem),
        Err(problem) => Ok(Attempt::Refused(problem)),
    }
}

/// Returns the settings if they are newer than these. This node may learn of them after a refusal.
async fn settings_after(
    api: &Api,
    known: &SettingsReport,
) -> Result<Option<SettingsReport>, Problem> {
    for pause in [Duration::ZERO, RETRY_PAUSE / 10, RETRY_PAUSE] {
        sleep(pause).await;
        let settings = api.client().settings(None).await?;
        if settings.version != known.version {
            return Ok(Some(settings));
        }
    }
    Ok(None)
}
