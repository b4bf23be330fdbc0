//! Checks the health of the load balancer's backends, and counts their connections.
//!
//! Three nodes probe ([`prober`]), and write the verdict of their majority to the records
//! ([`jury`]). `changes/live_settings.rs` gives the verdicts to the pipes of each node.

pub(super) mod census;
mod jury;
mod probe;
mod prober;
#[cfg(test)]
mod tests;
mod tls;

use crate::service::messages::live::{LiveAnswer, LiveQuestion};
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use nearstate_store::NodeId;

/// Runs the tasks. They only wait unless a service has a check or least connections. Never ends.
pub(super) async fn run(state: &NodeState) {
    futures::future::join3(prober::run(state), jury::run(state), census::feed_pipes(state)).await;
}

/// Returns the answer of another member, if it comes in time.
async fn ask(
    state: &NodeState,
    node: NodeId,
    question: LiveQuestion,
    timeout: Duration,
) -> Option<LiveAnswer> {
    LiveAnswer::decode(&state.cluster.call(node, question.encode(), timeout).await?)
}
