//! Takes a change of the settings back unless a caller confirms it in time.
//!
//! **Invariant:** The record with the deadline is stored before the change, and every server acts
//! on it. So the rollback outlives the node that took the request. Test:
//! `another_node_rolls_back_after_the_death_of_the_one_that_took_the_change`.
//!
//! **Invariant:** A server claims the record before it rolls back, and a confirmation removes only
//! an unclaimed one. So a confirmed change is never taken back.

mod documents;
mod restore;

pub(crate) use documents::KeptDocuments;

use crate::access::{Caller, Role};
use crate::audit::AuditEntry;
use crate::clock::now_ms;
use crate::limits::RETRY_PAUSE;
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use core::ops::RangeInclusive;
use documents::Documents;
use nearstate_control::{ClusterClient, SettingsReport};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_placement::system::records::{RecordChange, Records};
use nearstate_placement::system::settings::HISTORY_BYTES_MAX;
use nearstate_store::fnv::fnv;
use restore::restore;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use utoipa::ToSchema;

const KEY: &str = "transient/api/rollback";
/// The times that a caller may take for a confirmation.
const CONFIRM_WITHIN_S: RangeInclusive<u32> = 1..=3600;
/// Time after which all servers work on a claimed rollback, because its server may have died.
const CLAIM_MS: u64 = 2_000;
/// Longest time for which a claimed rollback delays changes of sets.
const YIELD_MS_MAX: u64 = 30_000;
/// Time for which a change that has begun may still take effect.
const SETTLING_MS: u64 = 15_000;

/// A change of the settings that waits for its confirmation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct PendingRollback {
    /// The version that returns without a confirmation.
    pub(crate) restores: u64,
    /// When it returns, in milliseconds since 1970.
    pub(crate) deadline_ms: u64,
    /// Name of the token or session that made the change.
    pub(crate) by: String,
}

/// A pending rollback as the cluster stores it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Stored {
    pending: PendingRollback,
    /// The hash of the changed document. Other settings in force are a later decision, and stay.
    document: u64,
    /// When the change began.
    armed_ms: u64,
    /// When a server began to roll back.
    claimed_ms: Option<u64>,
}

impl Stored {
    /// When a server is to roll back.
    fn due_ms(&self) -> u64 {
        self.claimed_ms.map_or(self.pending.deadline_ms, |claimed_ms| claimed_ms + CLAIM_MS)
    }

    /// Whether the change may still be on its way.
    fn is_settling(&self) -> bool {
        now_ms() < self.armed_ms + SETTLING_MS
    }
}

/// The record at one revision.
struct Found {
    stored: Stored,
    revision: u64,
}

impl Found {
    fn in_records(records: &Records) -> Option<Self> {
        Some(Self { stored: records.get(KEY)?, revision: records.revision_of(KEY) })
    }

    /// Returns the record that a caller may still decide on. A deadline names one change.
    async fn undecided(
        api: &Api,
        caller: &Caller,
        deadline_ms: Option<u64>,
    ) -> Result<Self, Problem> {
        caller.require(Role::Operator)?;
        // Another node may have taken the change a moment ago.
        api.wait_for_records(api.client().records().await?.revision()).await;
        let found = Self::in_records(&api.records()).filter(|it| it.stored.claimed_ms.is_none());
        let state = match found {
            Some(found) if deadline_ms.is_none_or(|it| it == found.stored.pending.deadline_ms) => {
                return Ok(found);
            }
            Some(_) => "another change waits for its confirmation: this one",
            None => "no change waits for its confirmation: it",
        };
        // Without a majority, this node may only have missed the change.
        api.require_majority().await?;
        let detail = format_args!(
            "{state} was confirmed or rolled back; the history of the settings says which"
        );
        Err(Problem::new(ProblemKind::Conflict, detail))
    }
}

/// A stored rollback of a change that is under way.
pub(super) struct Armed {
    pub(super) pending: PendingRollback,
    revision: u64,
}

impl Armed {
    /// Removes the rollback of a change that has not taken effect.
    pub(super) async fn disarm(self, api: &Api) {
        // A record that stays has no effect, and ends at its deadline.
        drop(api.change_records(&removal(self.revision)).await);
    }
}

fn removal(revision: u64) -> RecordChange {
    RecordChange::new().expect(KEY, revision).delete(KEY)
}

fn hash_of(document: &str) -> u64 {
    fnv(ClusterDocument::clean(document))
}

/// Returns the change that waits for its confirmation.
pub(crate) fn pending(api: &Api) -> Option<PendingRollback> {
    Found::in_records(&api.records()).map(|found| found.stored.pending)
}

/// Checks the time that a caller wants to take for its confirmation.
pub(crate) fn check_confirmation_time(within_s: Option<u32>) -> Result<(), Problem> {
    if within_s.is_none_or(|within_s| CONFIRM_WITHIN_S.contains(&within_s)) {
        return Ok(());
    }
    let (least, most) = CONFIRM_WITHIN_S.into_inner();
    let detail = format_args!("give {least} to {most} seconds for the confirmation");
    Err(Problem::new(ProblemKind::Malformed, detail))
}

/// Refuses a change while an earlier one is open, because a rollback would take back both.
pub(super) fn check_none_pending(api: &Api) -> Result<(), Problem> {
    let Some(PendingRollback { by, .. }) = pending(api) else { return Ok(()) };
    let detail =
        format_args!("a change by {by} is not confirmed: confirm it or roll it back first");
    Err(Problem::new(ProblemKind::Conflict, detail))
}

/// Stores that `base` returns if `document` is in force and not confirmed in time.
pub(super) async fn arm(
    api: &Api,
    caller: &Caller,
    base: &SettingsReport,
    document: &str,
    within_s: u32,
) -> Result<Armed, Problem> {
    // The history keeps the first version in any case.
    if base.version != 1 && base.document.len() > HISTORY_BYTES_MAX {
        let detail = format_args!(
            "the history cannot keep settings of more than {HISTORY_BYTES_MAX} bytes for a \
             rollback: save them, and make the change without a time for its confirmation"
        );
        return Err(Problem::new(ProblemKind::Conflict, detail));
    }
    let armed_ms = now_ms();
    let deadline_ms = armed_ms + u64::from(within_s) * 1000;
    let pending = PendingRollback { restores: base.version, deadline_ms, by: caller.name.clone() };
    let stored = Stored { pending, document: hash_of(document), armed_ms, claimed_ms: None };
    let revision =
        api.change_records(&RecordChange::new().expect(KEY, 0).put(KEY, &stored)).await?;
    Documents::keep(api, &stored, base.document.clone(), document.to_owned());
    Ok(Armed { pending: stored.pending, revision })
}

/// Keeps the change that waits for its confirmation. It tries even if the majority is in doubt,
/// because the deadline does not wait.
pub(crate) async fn confirm(
    api: &Api,
    caller: &Caller,
    deadline_ms: Option<u64>,
) -> Result<(), Problem> {
    let found = Found::undecided(api, caller, deadline_ms).await?;
    let entry = AuditEntry::done(Some(caller), "confirm the new settings");
    api.change_records(&entry.append_to(removal(found.revision))).await.map(drop)
}

/// Takes back the change that waits for its confirmation, before its deadline.
pub(crate) async fn roll_back(
    api: &Api,
    caller: &Caller,
    deadline_ms: Option<u64>,
) -> Result<(), Problem> {
    let found = Found::undecided(api, caller, deadline_ms).await?;
    api.require_majority().await?;
    restore(api, found, Some(caller)).await
}

/// Rolls back each change at its deadline. Never ends.
pub(crate) async fn enforce_deadlines(api: Api) {
    let mut followed = api.follow_records();
    loop {
        let Some(found) = Found::in_records(&followed.borrow_and_update().records) else {
            drop(followed.changed().await);
            continue;
        };
        if now_ms() < found.stored.due_ms() {
            let is_kept = matches!(Documents::of(&api, &found.stored).await, Ok(Some(_)));
            let left = Duration::from_millis(found.stored.due_ms().saturating_sub(now_ms()));
            let may_appear = !is_kept && found.stored.is_settling();
            let pause = if may_appear { left.min(RETRY_PAUSE / 4) } else { left };
            drop(timeout(pause, followed.changed()).await);
        } else if let Err(problem) = restore(&api, found, None).await {
            // A conflict only says that another server or a confirmation was faster.
            if problem.kind() != ProblemKind::Conflict {
                tracing::warn!("unconfirmed settings are not rolled back yet: {problem}");
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Waits while a server rolls back. A job that changes sets without a pause would win each race.
#[doc(hidden)]
pub async fn yield_to_rollback(client: &ClusterClient) {
    let is_running = |found: Found| {
        found.stored.claimed_ms.is_some_and(|since_ms| since_ms.abs_diff(now_ms()) < YIELD_MS_MAX)
    };
    while client.records().await.is_ok_and(|it| Found::in_records(&it).is_some_and(is_running)) {
        sleep(RETRY_PAUSE / 10).await;
    }
}

/// Returns a warning for a command that changes more than sets, while a change is unconfirmed.
#[doc(hidden)]
pub async fn rollback_warning(client: &ClusterClient) -> Option<String> {
    let PendingRollback { by, restores, .. } =
        Found::in_records(&client.records().await.ok()?)?.stored.pending;
    Some(format!(
        "the change of version {restores} by {by} is not confirmed; a change of more than the \
         elements of sets cancels its rollback"
    ))
}
