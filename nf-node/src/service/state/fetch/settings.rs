//! Asks other nodes for newer settings and records of the cluster.
//!
//! The system shard's log reaches only its replicas, and those may be cut off, so every node asks.
//! The edge: pauses between retries.

use crate::service::state::system_view::SystemView;
use nearstate_placement::messages::questions::Answer;
use nearstate_placement::messages::records::{RecordAnswer, RecordQuestion};
use nearstate_store::server::driver::Store;
use nearstate_store::{NodeId, ShardId};
use std::sync::Arc;
use std::time::Duration;

/// How long another node may wait for newer settings before it answers.
const SETTINGS_WAIT_MS: u32 = 1_000;
/// Timeout for the answer.
const SETTINGS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Pause after a node did not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Pause after a node of release 0.1.0 has refused the question.
const OLD_NODE_PAUSE: Duration = Duration::from_secs(2);

/// Keeps the settings and records of a view up to date. Never ends.
pub(crate) async fn run(me: NodeId, store: &Arc<Store>, view: &SystemView) {
    for turn in 0_usize.. {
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
    let map = view.map();
    let replicas = map.shard(ShardId::SYSTEM)?.replicas.iter().copied();
    let others: Vec<NodeId> = replicas.filter(|id| *id != me).collect();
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
