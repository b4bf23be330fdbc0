//! Records of a cluster's processes, the history that they form, and checks of this history. The
//! checks share no code with the code that they check.
//!
//! The properties have the names of the design. C1: each key is linearizable. C2: an operation
//! takes effect once. C3: no result is visible before a quorum has the entry. C4: acknowledged
//! writes are never lost. C5: no read is older than what was acknowledged before it began. C6: each
//! term has one owner. C7: reads return only values that were written. R1: replicas that applied
//! the same entries have the same state. T1: an entry expires once, and in time. N2: a port has one
//! holder. N6: a released port rests before it is reused.

#[cfg(test)]
mod check_tests;
mod checks;
pub(crate) mod follower_checks;
mod history;
mod lifetimes;
mod linear;
pub(crate) mod memory_times;
mod record;
mod record_text;
mod recorder;
mod recording_machine;
mod releases;
mod replay;

pub use checks::Violation;
pub(crate) use checks::check_commits;
pub use history::History;
use nearstate_store::{NodeId, ShardId};
pub use record::{
    Action, KeyNumber, Kind, OpId, PORT_AT, ReadRecord, Record, SHARDS, SLOTS, Seen, TTL_S, WORDS,
    Way, payload_name, port_of, shard_of, value_of, writer_of,
};
pub use recorder::{Recorder, Scribe};
pub use recording_machine::{Contents, POOL, RecordingMachine, give_back};
pub use releases::Release;
use replay::Replayed;
use std::collections::BTreeMap;

/// The voters of each shard.
pub type Voters = BTreeMap<ShardId, Vec<NodeId>>;

/// Runs all checks of a history. `voters` are the voters at its end.
#[must_use]
pub fn check(history: &History, voters: &Voters) -> Vec<Violation> {
    let replayed = replay::replay(history);
    let mut all = check_log(history, &replayed);
    all.extend(checks::acknowledged_stays(history, &replayed, voters));
    all.extend(lifetimes::all_expired(history, &replayed));
    all
}

/// Runs all checks that need no final table contents. This is for a cluster in which all nodes have
/// lost their memory.
#[must_use]
pub fn check_forgotten(history: &History) -> Vec<Violation> {
    check_log(history, &replay::replay(history))
}

fn check_log(history: &History, replayed: &Replayed) -> Vec<Violation> {
    let mut all = history.contradictions();
    all.extend(replayed.violations.iter().cloned());
    all.extend(linear::check(history));
    all.extend(checks::once(history));
    all.extend(checks::released_after_commit(history, replayed));
    all.extend(checks::acknowledged_is_logged(history, replayed));
    all.extend(checks::no_read_is_old(history, replayed));
    all.extend(checks::one_owner(history));
    all.extend(checks::only_intact_values(history, replayed));
    all.extend(lifetimes::expired_in_time(history, replayed));
    all.extend(lifetimes::ports_have_one_holder(history, replayed));
    all
}

/// Runs the checks for a cluster with packets as its workload.
#[must_use]
pub fn check_releases(history: &History, releases: &[Release]) -> Vec<Violation> {
    let mut all = history.contradictions();
    all.extend(checks::one_owner(history));
    all.extend(releases::released_after_commit(history, releases));
    all
}
