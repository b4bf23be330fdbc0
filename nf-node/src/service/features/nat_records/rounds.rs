//! Asks the members once a second how far their shards have come, for the marks in NAT records.

use super::NatRecords;
use crate::nat_records::{NatQuestion, Outlook, Progress, ROUND, Recorder};
use crate::service::state::node_state::NodeState;
use core::sync::atomic::Ordering;
use core::time::Duration;
use futures::future::join_all;
use nearstate_store::host::clock::wall_ms;
use nearstate_store::server::driver::Store;
use tokio::time::{MissedTickBehavior, interval};

/// A member that answers later misses the round.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);

/// Keeps the records of a node that has some. Never ends.
pub(super) async fn run(nat: &NatRecords, state: &NodeState, store: &Store) {
    let Some(status) = &nat.records else { return core::future::pending().await };
    let mut recorder = match Recorder::start(status.clone(), nat.tenants(state)) {
        Ok(recorder) => recorder,
        Err(error) => {
            status.is_failing.store(true, Ordering::Relaxed);
            tracing::error!("this node writes no NAT records, because no thread starts: {error}");
            return core::future::pending().await;
        }
    };
    let mut rounds = interval(ROUND);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        recorder.record(store, &ask_members(nat, state, store).await, || nat.tenants(state)).await;
    }
}

pub(super) async fn ask_members(nat: &NatRecords, state: &NodeState, store: &Store) -> Outlook {
    let map = state.cluster.view.map();
    let peers = map.members.iter().filter(|it| it.id != state.cluster.me && it.state.is_live());
    let mut outlook = Outlook::new(peers.clone().next().is_some());
    outlook.add(nat.log_progress(state, store), wall_ms());
    let answers = join_all(peers.map(async |peer| {
        let question = NatQuestion::LogProgress {}.encode();
        let answer = store.call(peer.id, question, ANSWER_TIMEOUT).await.ok()?;
        Some((serde_json::from_slice::<Progress>(&answer).ok()?, wall_ms()))
    }));
    for (answer, arrived_ms) in answers.await.into_iter().flatten() {
        outlook.add(answer, arrived_ms);
    }
    outlook
}
