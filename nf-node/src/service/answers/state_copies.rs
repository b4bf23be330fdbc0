//! Hands copies of this node's shards to backups, part by part.
//!
//! The node keeps one copy at a time, because a copy needs as much memory as the entries of its
//! shard. It forgets the copy after the last part, or when no request has come for a while.
#![expect(clippy::disallowed_methods, reason = "the edge: waits")]

use crate::service::messages::control_message::Caller;
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::NodeState;
use nearstate_placement::messages::backup::{BackupAnswer, BackupRequest, CopiedShard, PART_BYTES};
use nearstate_store::host::clock::boot_now;
use nearstate_store::{ShardId, Time};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a copy is kept after the last request for it.
const KEPT_MS: u64 = 10_000;
/// The same if another backup asks for a copy. The first one has probably been interrupted.
const KEPT_FROM_OTHERS_MS: u64 = 2_000;

/// A copy that a backup is fetching.
struct StateCopy {
    number: u64,
    bytes: Vec<u8>,
    /// When the node forgets the copy.
    until: Time,
}

/// Place for the copy that the node keeps.
#[derive(Default)]
pub(crate) struct StateCopies {
    kept: Mutex<Option<StateCopy>>,
    has_copy: Notify,
}

impl StateCopies {
    fn kept(&self) -> MutexGuard<'_, Option<StateCopy>> {
        // The guarded value is complete after every statement.
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a copy and returns its number. `None` if another backup is fetching one.
    fn keep(&self, bytes: Vec<u8>, now: Time) -> Option<u64> {
        let mut kept = self.kept();
        if kept.is_some() {
            return None;
        }
        let number = now.0;
        let until = now.plus_ms(KEPT_MS);
        *kept = Some(StateCopy { number, bytes, until });
        self.has_copy.notify_one();
        Some(number)
    }

    /// Returns a part of the copy with this number, if the node still keeps it.
    fn part(&self, number: u64, from: u64, now: Time) -> Option<Vec<u8>> {
        let mut kept = self.kept();
        let copy = kept.as_mut().filter(|copy| copy.number == number)?;
        let rest = copy.bytes.get(usize::try_from(from).ok()?..)?;
        let part = rest[..rest.len().min(PART_BYTES)].to_vec();
        copy.until = now.plus_ms(KEPT_MS);
        if part.len() == rest.len() {
            *kept = None;
        }
        Some(part)
    }

    /// Forgets the copy if its time is over. Returns when to check again, if there still is one.
    fn forget_unused(&self, now: Time) -> Option<Time> {
        let mut kept = self.kept();
        drop(kept.take_if(|copy| copy.until <= now));
        kept.as_ref().map(|copy| copy.until)
    }

    /// Forgets a copy that has rested too long for another backup. Returns whether there is room.
    fn make_room(&self, now: Time) -> bool {
        self.forget_unused(now.plus_ms(KEPT_MS - KEPT_FROM_OTHERS_MS)).is_none()
    }

    /// Forgets copies that no backup fetches any more. Never returns.
    pub(crate) async fn watch(&self) {
        loop {
            let now = boot_now();
            match self.forget_unused(now) {
                Some(until) => tokio::time::sleep(Duration::from_nanos(until.since_ns(now))).await,
                None => self.has_copy.notified().await,
            }
        }
    }
}

/// Answers a request of a backup.
pub(super) async fn answer(
    state: &NodeState,
    copies: &StateCopies,
    caller: Caller,
    request: BackupRequest,
) -> Result<BackupAnswer, Refusal> {
    match request {
        BackupRequest::CopyShard { shard } => {
            let shard = ShardId(shard);
            let copied = copy_shard(state, copies, shard).await?;
            let caller = caller.label(&state.cluster.view.map());
            tracing::debug!(%shard, %caller, bytes = copied.bytes, "copied a shard for a backup");
            Ok(BackupAnswer::Copied(copied))
        }
        BackupRequest::CopyPart { copy, from } => match copies.part(copy, from, boot_now()) {
            Some(part) => Ok(BackupAnswer::Part(part)),
            None => Err(Refusal::for_now("it does not have this copy any more")),
        },
    }
}

async fn copy_shard(
    state: &NodeState,
    copies: &StateCopies,
    shard: ShardId,
) -> Result<CopiedShard, Refusal> {
    let busy = || Refusal::for_now("another backup is copying one of its shards");
    if !copies.make_room(boot_now()) {
        return Err(busy());
    }
    let store = state.cluster.store();
    let store = store.ok_or_else(|| Refusal::for_now("it is just starting or ending"))?;
    let copied = store.copy_state(shard).await.map_err(Refusal::for_now)?;
    Ok(CopiedShard {
        bytes: copied.bytes.len() as u64,
        log_index: copied.index.0,
        copy: copies.keep(copied.bytes, boot_now()).ok_or_else(busy)?,
        first_values: state.profile.settings.of_flows().to_pairs().into_iter().collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_kept_until_its_last_part_or_until_no_request_comes() {
        let copies = StateCopies::default();
        let bytes: Vec<u8> = (0..PART_BYTES + 5).map(|at| at as u8).collect();
        let at = Time::from_ms;
        let copy = copies.keep(bytes.clone(), at(1)).unwrap();
        assert_eq!(copies.keep(vec![1], at(2)), None, "one at a time");
        assert_eq!(copies.part(copy + 1, 0, at(2)), None);
        assert_eq!(copies.part(copy, bytes.len() as u64 + 1, at(2)), None);
        let first = copies.part(copy, 0, at(5_000)).unwrap();
        assert_eq!(copies.forget_unused(at(5_000 + KEPT_MS - 1)), Some(at(5_000 + KEPT_MS)));
        let last = copies.part(copy, first.len() as u64, at(6_000)).unwrap();
        assert_eq!([first, last].concat(), bytes);
        assert_eq!(copies.part(copy, 0, at(6_000)), None);

        let copy = copies.keep(vec![1], at(7_000)).unwrap();
        assert_eq!(copies.forget_unused(at(7_000 + KEPT_MS)), None);
        assert_eq!(copies.part(copy, 0, at(7_000 + KEPT_MS)), None);
        copies.keep(vec![1], at(7_000)).unwrap();
        assert!(!copies.make_room(at(7_000 + KEPT_FROM_OTHERS_MS - 1)));
        assert!(copies.make_room(at(7_000 + KEPT_FROM_OTHERS_MS)));
        // An empty copy has one part.
        let copy = copies.keep(vec![], at(8_000)).unwrap();
        assert_eq!(copies.part(copy, 0, at(8_000)), Some(vec![]));
    }
}
