//! Words for values of other crates, as traces and violations show them.

use core::fmt::Display;
use nearstate_placement::Side;
use nearstate_store::consensus::ShardStatus;
use nearstate_store::{Outcome, Refusal, Time};

/// A time in seconds, as in the first column of a trace.
pub(crate) fn seconds(time: Time) -> String {
    format!("{:.6} s", time.0 as f64 / 1e9)
}

/// Items with commas between them.
pub(crate) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}

/// A value that may be missing.
pub(crate) fn optional(value: Option<impl Display>) -> String {
    list(value)
}

pub(crate) const fn side(side: Side) -> &'static str {
    match side {
        Side::Inside => "inside",
        Side::Outside => "outside",
    }
}

/// What happened to a transaction; it follows the word "was".
pub(crate) fn outcome(outcome: Outcome) -> String {
    match outcome {
        Outcome::Committed(index) => format!("committed at {index}"),
        Outcome::ConditionFailed(number) => format!("stopped by its condition {number}"),
        Outcome::Elsewhere(shard) => format!("sent on to {shard}"),
        Outcome::Refused(refusal) => format!("refused ({})", reason(refusal)),
    }
}

const fn reason(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::TableFull => "table full",
        Refusal::PoolEmpty => "pool empty",
        Refusal::QuotaReached => "quota reached",
        Refusal::NotThisSlot => "not this slot",
        Refusal::IdForgotten => "id forgotten",
        Refusal::Malformed => "malformed",
        Refusal::VersionsUsedUp => "versions used up",
    }
}

/// A replica's view of its group.
pub(crate) fn status(status: &ShardStatus) -> String {
    format!(
        "{} in {}: leader {}; last entry {}; applied {}; voters {}{}; learners {}",
        status.shard,
        status.term,
        optional(status.leader),
        optional(status.last_log),
        optional(status.applied),
        list(&status.voters),
        if status.changing { " (changing)" } else { "" },
        list(&status.learners),
    )
}
