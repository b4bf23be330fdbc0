//! The tasks around the speaker: its ownership, its proposals, its plan, and the packets for it.

use super::RETRY_PAUSE;
use crate::config::edge::{OwnSide, is_unreadable, plan_of};
use crate::frame::FRAME_BYTES;
use crate::service::edge::EdgeThread;
use crate::service::messages::routing_log::{LogMessage, SessionPacket};
use crate::service::state::node_state::NodeState;
use core::future::pending;
use core::time::Duration;
use nearstate_placement::system::routing_log::{Append, Appended, LOG_BYTES_MAX};
use nearstate_routing::edge::ENTRY_BYTES_MAX;
use nearstate_store::consensus::PAYLOAD_BYTES_MAX;
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::world;
use nearstate_store::net::messages::APP_BYTES_MAX;
use nearstate_store::{Reply, ShardId};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Timeout for one proposal. It may be repeated, since its entry takes only one number.
const PROPOSAL_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for packets on their way to the speaker. A frozen one must not hold later ones back.
const RELAY_TIMEOUT: Duration = Duration::from_millis(100);
/// Packets in one message.
const RELAYED_AT_ONCE: usize = 64;
const _: () = assert!(RELAYED_AT_ONCE * (FRAME_BYTES + 64) <= APP_BYTES_MAX);
const _: () = assert!(ENTRY_BYTES_MAX + 64 <= PAYLOAD_BYTES_MAX, "a proposal is one log entry");
/// Longest time until the plan follows the cluster's own chain and this node's router.
const PLAN_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after the log has refused an entry for its size.
const FULL_PAUSE: Duration = Duration::from_secs(10);

/// Wakes the thread when this node gets or loses the system shard. Never ends.
pub(super) async fn follow_ownership(state: &NodeState, thread: &EdgeThread) {
    let statuses = state.cluster.store().and_then(|store| store.watch(ShardId::SYSTEM));
    let Some(mut statuses) = statuses else { return pending().await };
    let mut seen = None;
    while statuses.changed().await.is_ok() {
        let standing = {
            let status = statuses.borrow_and_update();
            Some((status.role, status.owns(boot_now())))
        };
        if core::mem::replace(&mut seen, standing) != standing {
            thread.wake();
        }
    }
    pending().await
}

/// Proposes each entry until the thread has another one. Never ends.
pub(super) async fn propose(state: &NodeState) {
    let mut proposals = state.edge.notices.proposal.subscribe();
    loop {
        let proposal = proposals.borrow_and_update().clone();
        let Some(proposal) = proposal else {
            // The node has the sender, so the wait cannot fail.
            let _ = proposals.changed().await;
            continue;
        };
        // Another node would pass the entry on, and so take the sessions from their owner.
        let store = state.cluster.store().filter(|_| state.cluster.owns_system_shard());
        let order = Append::new(proposal.number, proposal.keep_from, &proposal.bytes).encode();
        let reply = match store {
            Some(store) => {
                store.propose_within(ShardId::SYSTEM, order, PROPOSAL_TIMEOUT).await.ok()
            }
            None => None,
        };
        let pause = match reply {
            Some(Reply::System(reply)) if *reply == [Appended::Full as u8] => {
                let gib = LOG_BYTES_MAX >> 30;
                tracing::error!(
                    "the routing log has {gib} GiB, and all sessions stall: accept fewer routes"
                );
                FULL_PAUSE
            }
            Some(_) => PROPOSAL_TIMEOUT,
            None => RETRY_PAUSE,
        };
        let _ = timeout(pause, proposals.changed()).await;
    }
}

/// Gives the speaker the plan of the newest roster. Never ends.
pub(super) async fn plan(state: &NodeState, thread: &EdgeThread) {
    let mut reigns = state.edge.notices.reign.subscribe();
    let mut rosters = state.tenants.roster.subscribe();
    let mut planned: Option<(u64, u64, OwnSide)> = None;
    let mut told_level = None;
    loop {
        let Some(reign) = *reigns.borrow_and_update() else {
            let _ = reigns.changed().await;
            continue;
        };
        rosters.mark_unchanged();
        // The claim has followed all earlier changes, so this node's replica has them.
        let is_fresh = planned.as_ref().is_some_and(|(known, ..)| *known == reign)
            || state.tenants.fetch(&state.cluster, 0).await.is_ok();
        let roster = state.tenants.roster();
        let mut own = state.own_side();
        own.dead_hops =
            state.routing().map(|it| it.outages.borrow().hops.clone()).unwrap_or_default();
        let level = state.cluster.view.settings().level;
        if told_level.replace(level) != Some(level) {
            thread.order(move |worker| worker.edge.set_level(level));
            // The level decides what the log can hold of a plan.
            planned = None;
        }
        let basis = Some((reign, roster.revision, own.clone()));
        if is_fresh && basis != planned {
            let all = Arc::clone(&roster);
            if let Ok(plan) = world::compute(async move { plan_of(&all, &own) }).await {
                thread.order(move |worker| {
                    worker.set_plan(reign, plan, |id| is_unreadable(&roster, id))
                });
                planned = basis;
            }
        }
        tokio::select! {
            _ = reigns.changed() => {}
            _ = rosters.changed() => {}
            () = sleep(PLAN_INTERVAL) => {}
        }
    }
}

/// Passes packets to the speaker's node. TCP and BFD repeat those that are lost. Never ends.
pub(super) async fn relay(
    state: &NodeState,
    thread: &EdgeThread,
    relayed: &mut mpsc::Receiver<SessionPacket>,
) {
    let cluster = &state.cluster;
    loop {
        let mut packets = Vec::new();
        let was_full = relayed.capacity() == 0;
        if relayed.recv_many(&mut packets, RELAYED_AT_ONCE).await == 0 {
            return pending().await;
        }
        if was_full {
            thread.wake();
        }
        // A replica knows of a new leader before the map does.
        let leader = cluster.store().and_then(|store| store.status(ShardId::SYSTEM)?.leader);
        if let Some(node) = leader.or(cluster.system_owner().ok()).filter(|it| *it != cluster.me) {
            cluster.call(node, LogMessage::Packets(packets).encode(), RELAY_TIMEOUT).await;
        }
    }
}

/// Lets the other members in turn send the packets for a link that has failed here. Never ends.
pub(super) async fn send_by_others(
    state: &NodeState,
    stranded: &mut mpsc::Receiver<SessionPacket>,
) {
    let cluster = &state.cluster;
    for turn in 0.. {
        let mut packets = Vec::new();
        if stranded.recv_many(&mut packets, RELAYED_AT_ONCE).await == 0 {
            break;
        }
        let others: Vec<_> =
            cluster.view.map().alive().map(|it| it.id).filter(|it| *it != cluster.me).collect();
        if let Some(node) = others.get(turn % others.len().max(1)) {
            cluster.call(*node, LogMessage::Stranded(packets).encode(), RELAY_TIMEOUT).await;
        }
    }
    pending().await
}
