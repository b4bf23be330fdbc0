//! The audit log: the changes that callers have asked for, in the records and in the node's log.
//!
//! **Invariant:** The entry is stored before the change begins, and gets the outcome afterwards. So
//! the death of a node hides no change. Test: `the_audit_log_names_caller_action_and_outcome`.
//!
//! Entries of tenants' callers go only to the node's log, or they would push out all others.

use crate::access::Caller;
use crate::clock::now_ms;
use crate::problem::Problem;
use crate::state::Api;
use nearstate_placement::system::records::{RecordChange, Records};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use utoipa::ToSchema;

const PREFIX: &str = "api/audit/";
/// Entries that the cluster keeps.
const ENTRIES_MAX: usize = 400;
/// Time after which log and timeline get an entry that still has no outcome.
const OUTCOME_WAIT_MS: u64 = 60_000;
/// Bytes of an action or an error in an entry.
const TEXT_BYTES_MAX: usize = 160;

/// One change that a caller has asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct AuditEntry {
    /// When the change began, in milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// Name of the token or session. None for the cluster itself, and for commands with its key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) actor: Option<String>,
    /// Address of the client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    from: Option<IpAddr>,
    /// The change in words.
    pub(crate) action: String,
    pub(crate) outcome: Outcome,
    /// Why the change has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    #[serde(skip)]
    is_of_tenant: bool,
}

/// What became of a change. One that stays `begun` has lost its node, and may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Outcome {
    Begun,
    Done,
    Failed,
}

impl AuditEntry {
    /// The entry of a change that takes effect together with it.
    pub(crate) fn done(caller: Option<&Caller>, action: &str) -> Self {
        Self {
            time_ms: now_ms(),
            actor: caller.map(|caller| caller.name.clone()),
            from: caller.filter(|it| !it.is_command()).map(|caller| caller.address),
            action: one_line(action),
            outcome: Outcome::Done,
            error: None,
            is_of_tenant: caller.is_some_and(|caller| caller.tenant().is_some()),
        }
    }

    /// Returns this entry with the outcome of its change.
    pub(crate) fn ended_by(self, problem: Option<&Problem>) -> Self {
        let outcome = if problem.is_some() { Outcome::Failed } else { Outcome::Done };
        Self { outcome, error: problem.map(|problem| one_line(problem.detail())), ..self }
    }

    /// Adds the entry to a change of records, if it is one that the cluster keeps.
    pub(crate) fn append_to(&self, change: RecordChange) -> RecordChange {
        if self.is_of_tenant { change } else { change.append(PREFIX, self, ENTRIES_MAX) }
    }

    /// Logs an entry that the cluster does not keep. Each server logs the kept ones by itself.
    pub(crate) fn log_unless_kept(&self) {
        if self.is_of_tenant {
            self.log();
        }
    }

    /// Returns the kept entries with their keys, the oldest first.
    pub(crate) fn all_in(records: &Records) -> impl Iterator<Item = (&str, Self)> {
        records.under(PREFIX)
    }

    /// Writes the entry to the log of this node, which outlasts the kept entries.
    pub(crate) fn log(&self) {
        let from = self.from.map(tracing::field::display);
        let actor = self.actor.as_deref();
        let error = self.error.as_deref();
        tracing::info!(target: "nearstate::audit", actor, from, error, "{}", self.words());
    }

    /// Returns the action, with a remark if it has no outcome.
    pub(crate) fn words(&self) -> String {
        let is_open = self.outcome == Outcome::Begun;
        self.action.clone()
            + if is_open { " (no outcome yet: it may have taken effect)" } else { "" }
    }

    /// Returns the time until the entry is reported. It waits a while for its outcome.
    pub(crate) fn report_in_ms(&self, now_ms: u64) -> u64 {
        match self.outcome {
            Outcome::Begun => self.time_ms.saturating_add(OUTCOME_WAIT_MS).saturating_sub(now_ms),
            Outcome::Done | Outcome::Failed => 0,
        }
    }
}

/// Shortens a text, and replaces its control characters, so that it cannot forge lines of a log.
fn one_line(text: &str) -> String {
    let end = text.floor_char_boundary(TEXT_BYTES_MAX);
    let dots = if end < text.len() { "…" } else { "" };
    text[..end].replace(char::is_control, " ") + dots
}

impl Api {
    /// Makes a change and records it. Without a majority, the change does not begin.
    pub(crate) async fn audited<T>(
        &self,
        caller: &Caller,
        action: &str,
        change: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        self.require_majority().await?;
        let entry =
            AuditEntry { outcome: Outcome::Begun, ..AuditEntry::done(Some(caller), action) };
        if entry.is_of_tenant {
            let result = change.await;
            entry.ended_by(result.as_ref().err()).log();
            return result;
        }
        let revision = self.change_records(&entry.append_to(RecordChange::new())).await?;
        let result = change.await;
        let entry = entry.ended_by(result.as_ref().err());
        let records = self.records();
        let mut keys = AuditEntry::all_in(&records).map(|(rest, _)| format!("{PREFIX}{rest}"));
        let ending = match keys.find(|key| records.revision_of(key) == revision) {
            Some(key) => RecordChange::new().expect(&key, revision).put(&key, &entry),
            None => entry.append_to(RecordChange::new()),
        };
        if let Err(problem) = self.change_records(&ending).await {
            tracing::warn!("the audit log lacks the outcome of a change: {problem}");
            entry.log();
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::ProblemKind;
    use nearstate_placement::system::records::RECORDS_BYTES_MAX;

    #[test]
    fn a_text_stays_on_one_short_line() {
        assert_eq!(one_line("a\n\u{1b}[0m<b>\"c\""), "a  [0m<b>\"c\"");
        assert_eq!(one_line(&"ü".repeat(81)), "ü".repeat(80) + "…");
    }

    #[test]
    fn an_entry_without_an_outcome_is_reported_after_a_while() {
        let done = AuditEntry { time_ms: 5, ..AuditEntry::done(None, "drain n1") };
        assert_eq!((done.report_in_ms(0), &*done.words()), (0, "drain n1"));
        let begun = AuditEntry { outcome: Outcome::Begun, ..done };
        assert_eq!([5, 5 + OUTCOME_WAIT_MS].map(|it| begun.report_in_ms(it)), [OUTCOME_WAIT_MS, 0]);
        assert!(begun.words().contains("may have taken effect"));
    }

    #[test]
    fn the_longest_entries_leave_half_of_the_records_to_others() {
        let text = "\"".repeat(2 * TEXT_BYTES_MAX);
        let entry = AuditEntry {
            actor: Some("a".repeat(64)),
            from: Some([0xffff; 8].into()),
            ..AuditEntry::done(None, &text).ended_by(Some(&Problem::new(ProblemKind::Busy, &text)))
        };
        let bytes = serde_json::to_vec(&entry).unwrap().len() + 80;
        assert!(bytes * ENTRIES_MAX <= RECORDS_BYTES_MAX / 2, "{bytes}");
    }
}
