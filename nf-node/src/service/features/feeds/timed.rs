//! Adds and removes the timed elements of sets, and lets them expire.
#![expect(clippy::disallowed_methods, reason = "the edge: waits for the next second")]

use crate::config::feeds::FeedId;
use crate::config::feeds::timed::{TimedChange, next_end_s};
use crate::service::messages::refusal::Refusal;
use crate::service::state::feed_state::FeedState;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use core::time::Duration;
use nearstate_store::host::clock::wall_ms;
use nearstate_store::host::world;

/// Tries of a change while other nodes change the same pages.
const TRIES_MAX: usize = 32;
/// Most elements of a change that the log names.
const LOGGED_MAX: usize = 8;
/// Most bytes that the expiry of one set adds to the log in a second.
const BYTES_PER_S_MAX: usize = 256 << 10;

pub(super) async fn change_set(
    node: &NodeState,
    tenant: &ServedTenant,
    name: &str,
    change: TimedChange,
) -> Result<(), Refusal> {
    // The client has checked the set, so this node only lacks the newest settings.
    let set = tenant.config.sets.iter().find(|it| it.is_named(name) && it.timeout_s > 0);
    let set = set.ok_or_else(|| Refusal::for_now("this node has no such set with `timeout_s`"))?;
    apply(node, &FeedId::of_timed(tenant.mark(), set), &change).await?;
    let [added, removed] = [&change.add, &change.remove].map(|all| match all.len() {
        ..=LOGGED_MAX => format!("{all:?}"),
        count => format!("{count} elements"),
    });
    tracing::info!(tenant = %tenant.name, set = %set.name, %added, %removed, "a timed change");
    Ok(())
}

/// Returns the bytes that it has written.
async fn apply(node: &NodeState, id: &FeedId, change: &TimedChange) -> Result<usize, Refusal> {
    let now_ms = wall_ms();
    let mut bytes = 0;
    for _ in 0..TRIES_MAX {
        let pages = node.feeds.newest(&node.cluster).await?;
        let id = id.clone();
        let change = change.clone();
        let planned = world::compute(async move { change.changes(&id, &pages, now_ms) }).await;
        let mut is_done = true;
        for step in planned.map_err(Refusal::for_now)?.map_err(Refusal::for_good)? {
            bytes += step.encode().len();
            is_done &= FeedState::change(&node.cluster, &step).await?;
        }
        if is_done {
            return Ok(bytes);
        }
    }
    Err(Refusal::for_now("the set keeps changing; try again"))
}

/// Never ends.
pub(super) async fn keep_expiring(node: &NodeState, id: &FeedId) {
    loop {
        let next_s = node.feeds.known().and_then(|pages| next_end_s(id, &pages));
        let mut bytes = 0;
        if next_s.is_some_and(|end_s| end_s <= wall_ms() / 1000) {
            bytes = apply(node, id, &TimedChange::default()).await.unwrap_or(0);
        }
        let pause_s = 1 + (bytes / BYTES_PER_S_MAX) as u64;
        tokio::time::sleep(Duration::from_millis(pause_s * 1000 - wall_ms() % 1000)).await;
    }
}
