//! Asks other nodes for newer settings and records of the cluster.
//!
//! The system shard's log reaches only its replicas, and those may be cut off, so every node asks.
//! The edge: pauses between retries.

use crate::service::state::system_view::SystemView;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nearstate_placement::messages::questions::Answer;
use nearstate_placement::messages::records::{RecordAnswer, RecordQuestion};
use nearstate_placement::system::records::RECORDS_LEVEL;
use nearstate_store::server::driver::Store;
use nearstate_store::{NodeId, ShardId};
use std::sync::Arc;
use std::time::Duration;

/// How long another node may wait for newer settings before it answers.
const SETTINGS_WAIT_MS: u32 = 1_000;
/// Timeout for the answer.
const SETTINGS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Longest wait of a starting node for the records.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a node did not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Pause after a node of release 0.1.0 has refused the question.
const OLD_NODE_PAUSE: Duration = Duration::from_secs(2);

/// Gets the records before a node takes packets, for the blocked clients and dead backends.
///
/// The node goes on without them if no replica answers, because all nodes may be starting.
pub(crate) async fn first_records(me: NodeId, store: &Arc<Store>, view: &SystemView) {
    if view.settings().level < RECORDS_LEVEL {
        return;
    }
    let question = &RecordQuestion::Records { from: 0, wait_ms: 0 }.encode();
    let ask = |node| async move {
        loop {
            let answer = store.call(node, question.clone(), FIRST_TIMEOUT).await;
            if let Ok(Ok(RecordAnswer::Records(records))) =
                answer.map(|it| RecordAnswer::decode(&it))
            {
                return records;
            }
            pause(RETRY_PAUSE).await;
        }
    };
    let mut answers = FuturesUnordered::from_iter(other_replicas(me, view).into_iter().map(ask));
    if let Ok(Some(records)) = tokio::time::timeout(FIRST_TIMEOUT, answers.next()).await {
        view.publish_records(Arc::new(records));
    }
}

fn other_replicas(me: NodeId, view: &SystemView) -> Vec<NodeId> {
    let map = view.map();
    let replicas = map.shard(ShardId::SYSTEM).into_iter().flat_map(|it| &it.replicas);
    replicas.copied().filter(|id| *id != me).collect()
}

/// Keeps the settings and records of a view up to date. Never ends.
pub(crate) async fn run(me: NodeId, store: &Arc<Store>, view: &SystemView) {
    for turn in (0..=usize::MAX).cycle() {
        let Some(answer) = ask(me, store, view, turn).await else {
            pause(RETRY_PAUSE).await;
            continue;
        };
        if let Ok(RecordAnswer::Records(records)) = RecordAnswer::decode(&answer) {
            view.publish_records(Arc::new(records));
            continue;
        }
        match Answer::decode(&answer) {
            Ok(Answer::Settings(settings)) => view.publish_settings(Arc::new(settings)),
            Ok(_) => {}
            Err(_) => pause(OLD_NODE_PAUSE).await,
        }
    }
}

/// Asks one replica of the system shard, the next one in each turn.
async fn ask(me: NodeId, store: &Arc<Store>, view: &SystemView, turn: usize) -> Option<Vec<u8>> {
    let others = other_replicas(me, view);
    let node = others.get(turn % others.len().max(1))?;
    let newer_than = view.settings().mark();
    let records = view.records().revision();
    let question = RecordQuestion::Settings { newer_than, wait_ms: SETTINGS_WAIT_MS, records };
    store.call(*node, question.encode(), SETTINGS_TIMEOUT).await.ok()
}

#[expect(clippy::disallowed_methods, reason = "the edge: pauses between retries")]
async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}
