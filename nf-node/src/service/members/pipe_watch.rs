//! Checks the pipes of this node, and tells the cluster while traffic should stay away from them.
//!
//! The node lists itself in a record. The owner of the system shard then keeps it suspected
//! ([`stalls`]), so steerers turn away and its shards get other owners.

use crate::service::load::stall_judge::{CHECK_MS, StallJudge, StallStatus};
use crate::service::state::cluster::Cluster;
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use nearstate_placement::planning::stalls;
use nearstate_placement::system::records::{RECORDS_LEVEL, RecordRefusal};
use nearstate_placement::{Member, MemberState};
use nearstate_store::host::clock::{boot_now, on_beat};

/// Time before a report is repeated that had no majority, or met that of another node.
const RETRY: Duration = Duration::from_millis(200);

/// Watches the pipes. A silent member is suspected after `suspect_after_ms`. Never ends.
pub(crate) async fn run(state: &NodeState, suspect_after_ms: u64) {
    // Signs of life come less often than heartbeats: those of an idle pipe up to 200 ms apart.
    let stall_after_ms = suspect_after_ms * 5 / 2;
    // A report may wait for a majority, and the checks must go on meanwhile.
    futures::future::join(check_pipes(state, stall_after_ms), report_stalls(state)).await;
}

#[expect(clippy::disallowed_methods, reason = "the edge: waits for the next check")]
async fn pause(time: Duration) {
    tokio::time::sleep(on_beat(time)).await;
}

async fn check_pipes(state: &NodeState, stall_after_ms: u64) {
    let NodeState { cluster, load, pipes, .. } = state;
    let pipes = pipes.get().expect("the pipes start before the tasks");
    let mut judge = StallJudge::new(stall_after_ms);
    loop {
        let now = boot_now();
        load.readings().keep_if_due(now, || pipes.reading(now));
        let map = cluster.view.map();
        // The pipe of a capture may wait for its input.
        if !map.member(cluster.me).is_some_and(Member::replays_capture) {
            let beats: Vec<u64> = pipes.counters.iter().map(|it| it.activity.beats()).collect();
            let is_suspected = map.state_of(cluster.me) == MemberState::Suspected;
            let mut status = judge.check(now, &beats, is_suspected);
            // With old routes it forwards wrongly, and as the owner it would end all sessions.
            status.avoids_traffic |= state.edge.status().is_stuck;
            let before = *load.stall.borrow();
            if status != before {
                log_change(before, status, judge.hold_ms());
                load.stall.send_replace(status);
            }
        }
        drop(map);
        pause(Duration::from_millis(CHECK_MS)).await;
    }
}

fn log_change(before: StallStatus, status: StallStatus, hold_ms: u64) {
    match (before.is_stalled, status.is_stalled) {
        (false, true) => tracing::warn!(
            "a packet thread has stalled, so this node asks the cluster to steer traffic away. If \
             that lasts, restart the node"
        ),
        (true, false) => {
            tracing::info!(traffic_returns_in_ms = hold_ms, "all packet threads run again");
        }
        _ => {}
    }
}

/// Keeps this node's place in the record equal to the judgement.
async fn report_stalls(state: &NodeState) {
    let Cluster { me, view, .. } = &state.cluster;
    let mut statuses = state.load.stall.subscribe();
    let mut records = view.follow_records();
    let mut settings = view.follow_settings();
    let mut has_warned = false;
    loop {
        let is_listed = statuses.borrow_and_update().avoids_traffic;
        let known = records.borrow_and_update().clone();
        let has_records = settings.borrow_and_update().level >= RECORDS_LEVEL;
        if has_records && let Some(change) = stalls::report(&known, &view.map(), *me, is_listed) {
            match state.cluster.change_records(&change).await {
                Ok(Ok(_)) => continue,
                // Only a change of the records makes room.
                Ok(Err(error @ RecordRefusal::Full)) => {
                    if !core::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, "cannot report the stall, so traffic stays here");
                    }
                }
                _ => {
                    pause(RETRY).await;
                    continue;
                }
            }
        } else {
            has_warned = false;
        }
        // The node's state has the senders, so these waits cannot fail.
        let _ = tokio::select! {
            changed = statuses.changed() => changed,
            changed = records.changed() => changed,
            changed = settings.changed() => changed,
        };
    }
}
