//! Changes of the settings for a caller: as a whole or in one part, with a check of the version,
//! an entry in the audit log, and a rollback unless the caller confirms.

pub(crate) mod parts;
mod rollback;

pub(crate) use rollback::{
    KeptDocuments, PendingRollback, check_confirmation_time, confirm, enforce_deadlines, pending,
    roll_back,
};
pub use rollback::{rollback_warning, yield_to_rollback};

use crate::access::{Caller, Role};
use crate::line_diff::unified_diff;
use crate::preconditions::Preconditions;
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use nearstate_control::{
    ApplyOptions, ApplyReport, SettingsDocument, SettingsError, SettingsReport,
};
use nearstate_nf_node::commented_document::with_adoption;
use serde::Serialize;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};
use utoipa::ToSchema;

/// How long a change of one part is repeated while other nodes change other parts.
const RACE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest pause before such a repeat. A random one keeps two nodes from meeting again.
const RACE_PAUSE_MS_MAX: u64 = 20;
/// Time after which the comparison of two documents settles for a longer difference.
pub(crate) const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

/// How a change is applied.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangeOptions {
    pub(crate) preconditions: Preconditions,
    /// A note for the history.
    pub(crate) note: String,
    /// Whether the cluster only checks and explains the change.
    pub(crate) dry_run: bool,
    /// Whether open flows end that the new rules deny.
    pub(crate) end_denied_flows: bool,
    /// Time after which the cluster takes the change back, unless a caller has confirmed it.
    pub(crate) confirm_within_s: Option<u32>,
}

/// The outcome of a change of the settings.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct ChangeReport {
    #[serde(flatten)]
    pub(crate) change: ApplyReport,
    /// The rollback that follows unless the change is confirmed.
    pub(crate) rollback: Option<PendingRollback>,
}

/// How a document differs from the settings in force.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Difference {
    /// The version in force.
    pub(crate) version: u64,
    /// What the document would change for packets, one line for each effect.
    pub(crate) effects: Vec<String>,
    /// Rules, sets and forwards of the document that are probably mistakes.
    pub(crate) warnings: Vec<String>,
    /// Whether the document's first line names a version that is no longer in force.
    pub(crate) is_outdated: bool,
    /// The changed lines, as a unified diff.
    pub(crate) unified: String,
}

/// Makes a new document of the one in force.
pub(crate) type Edit<'a> = &'a (dyn Fn(&str) -> Result<String, Problem> + Sync);

/// Where the new document comes from.
#[derive(Clone, Copy)]
enum Change<'a> {
    Document(&'a SettingsDocument),
    Version(u64),
    Edit(Edit<'a>),
}

/// Compares a document with the settings in force.
pub(crate) async fn diff(api: &Api, text: &str) -> Result<Difference, Problem> {
    let _turn = api.diff_turn().await?;
    let document = SettingsDocument::parse(text.as_bytes())?;
    let diff = api.client().diff_settings(&document).await?;
    let old = format!("version {}", diff.version);
    let unified =
        unified_diff([&old, "new"], [&diff.in_force, document.text()], Some(DIFF_TIMEOUT));
    Ok(Difference {
        version: diff.version,
        effects: diff.effects,
        warnings: diff.warnings,
        is_outdated: diff.is_outdated,
        unified,
    })
}

/// Replaces the settings by a document.
pub(crate) async fn apply(
    api: &Api,
    caller: &Caller,
    text: &str,
    options: &ChangeOptions,
) -> Result<ChangeReport, Problem> {
    caller.require(Role::Operator)?;
    apply_document(api, caller, &SettingsDocument::parse(text.as_bytes())?, options).await
}

/// Does [`apply`] for a document that may bring files.
pub(crate) async fn apply_document(
    api: &Api,
    caller: &Caller,
    document: &SettingsDocument,
    options: &ChangeOptions,
) -> Result<ChangeReport, Problem> {
    change(api, caller, "apply new settings", Change::Document(document), options).await
}

/// Applies a kept version again.
pub(crate) async fn revert(
    api: &Api,
    caller: &Caller,
    version: u64,
    options: &ChangeOptions,
) -> Result<ChangeReport, Problem> {
    let action = format!("revert the settings to version {version}");
    change(api, caller, &action, Change::Version(version), options).await
}

/// Changes a part of the settings.
pub(crate) async fn edit(
    api: &Api,
    caller: &Caller,
    action: &str,
    edit: Edit<'_>,
    options: &ChangeOptions,
) -> Result<ChangeReport, Problem> {
    change(api, caller, action, Change::Edit(edit), options).await
}

async fn change(
    api: &Api,
    caller: &Caller,
    action: &str,
    change: Change<'_>,
    options: &ChangeOptions,
) -> Result<ChangeReport, Problem> {
    caller.require(Role::Operator)?;
    check_confirmation_time(options.confirm_within_s)?;
    let _turn = api.settings_turn().await;
    caller.require_valid(api)?;
    let may_repeat = matches!(change, Change::Edit(_)) && !options.preconditions.name_versions();
    let attempts = async {
        let began = Instant::now();
        loop {
            let base = api.client().settings(None).await?;
            let document = new_document(api, change, &base, &options.preconditions).await?;
            let result = attempt(api, caller, change, &base, &document, options).await;
            let has_lost = result.as_ref().is_err_and(|it| it.kind() == ProblemKind::Outdated);
            if !has_lost || !may_repeat || began.elapsed() > RACE_TIMEOUT {
                return result;
            }
            let pause_ms = RandomState::new().hash_one(()) % RACE_PAUSE_MS_MAX;
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    };
    if options.dry_run {
        return attempts.await;
    }
    let note = if ["", action].contains(&&*options.note) {
        String::new()
    } else {
        format!(": {}", options.note)
    };
    api.audited(caller, &format!("{action}{note}"), attempts).await
}

/// Replaces the version `base` by the document of a change.
async fn attempt(
    api: &Api,
    caller: &Caller,
    change: Change<'_>,
    base: &SettingsReport,
    document: &SettingsDocument,
    options: &ChangeOptions,
) -> Result<ChangeReport, Problem> {
    let client = api.client();
    let mut armed = None;
    if !options.dry_run {
        rollback::check_none_pending(api)?;
        if let Some(within_s) = options.confirm_within_s {
            armed = Some(rollback::arm(api, caller, base, document.text(), within_s).await?);
        }
    }
    let mut how = replacing(base);
    how.dry_run = options.dry_run;
    how.note.clone_from(&options.note);
    how.end_denied_flows = options.end_denied_flows;
    let result = match change {
        Change::Version(version) => client.revert_settings(version, &how).await,
        _ => client.apply_settings(document, &how).await,
    };
    let result = match result {
        Ok(report) => Ok(report),
        Err(error) => Err(explain(api, error, document).await),
    };
    // After any other failure the change may have taken effect, so its rollback stays.
    let is_unchanged = match &result {
        Ok(report) => !report.applied,
        Err(problem) => problem.status().is_client_error(),
    };
    if let Some(armed) = armed.take_if(|_| is_unchanged) {
        armed.disarm(api).await;
    }
    Ok(ChangeReport { change: result?, rollback: armed.map(|armed| armed.pending) })
}

/// Returns the options of a change of this version.
fn replacing(base: &SettingsReport) -> ApplyOptions {
    let mut options = ApplyOptions::default();
    options.replaces = Some(base.version);
    // After an error, a client or this server would repeat a change that has taken effect.
    options.warn_once_accepted = true;
    options
}

/// Returns the document of a change. It names the version that the cluster must still have.
async fn new_document(
    api: &Api,
    change: Change<'_>,
    base: &SettingsReport,
    preconditions: &Preconditions,
) -> Result<SettingsDocument, Problem> {
    if !preconditions.allow(|number| is_named_by(base, number)) {
        return Err(outdated(base.version));
    }
    if preconditions.ask_existence() {
        let is_new = match change {
            Change::Edit(edit) => {
                parts::count(&edit(&base.document)?)? > parts::count(&base.document)?
            }
            _ => false,
        };
        preconditions.check_existence(!is_new)?;
    }
    let text = match change {
        Change::Document(document) if document.made_from().is_some() => return Ok(document.clone()),
        Change::Document(document) => return Ok(document.clone().made_from_version(base)),
        Change::Edit(edit) => edit(&base.document)?,
        Change::Version(version) => {
            let earlier = api.client().settings(Some(version)).await?.document;
            with_adoption(&earlier, &base.document, true)?
        }
    };
    Ok(SettingsDocument::parse(text.as_bytes())?.made_from_version(base))
}

/// Tells a change that has lost a race from one that the cluster refuses.
async fn explain(api: &Api, error: SettingsError, document: &SettingsDocument) -> Problem {
    let problem = Problem::from(error);
    if problem.kind() == ProblemKind::Refused
        && let Ok(diff) = api.client().diff_settings(document).await
        && diff.is_outdated
    {
        return outdated(diff.version);
    }
    problem
}

/// Whether a version has or had this number. Its number rises when external addresses close.
fn is_named_by(version: &SettingsReport, number: u64) -> bool {
    (version.applied_as..=version.version).contains(&number)
}

fn outdated(in_force: u64) -> Problem {
    let detail = format_args!(
        "version {in_force} of the settings is in force: read them again, and repeat the change"
    );
    Problem::new(ProblemKind::Outdated, detail)
}
