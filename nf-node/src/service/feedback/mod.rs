//! Runs the loop of [`crate::functions::feedback`] for all tenants.
//!
//! Each node gives the decisions to its pipes, and [`answers`] questions. The system shard's owner
//! also gathers the signals of all nodes, and writes the policy's decisions ([`rounds`]).
#![expect(clippy::disallowed_methods, reason = "the edge: waits for the next second")]

mod answers;
mod rounds;

pub(super) use answers::answer;

use crate::service::state::node_state::NodeState;
use core::time::Duration;
use nearstate_store::host::clock::on_beat;

/// Decisions expire, and rounds begin, in steps of this time.
const TICK: Duration = Duration::from_secs(1);

/// Runs the tasks. Never ends.
pub(super) async fn run(state: &NodeState) {
    futures::future::join(follow_decisions(state), rounds::run(state)).await;
}

async fn tick() {
    tokio::time::sleep(on_beat(TICK)).await;
}

async fn follow_decisions(state: &NodeState) {
    let mut records = state.cluster.view.follow_records();
    loop {
        records.mark_unchanged();
        state.chains().iter().for_each(|it| state.impose_decisions(&it.name, it.chain.chain()));
        // The node's state has the sender, so this wait cannot fail.
        tokio::select! {
            _ = records.changed() => {}
            () = tick() => {}
        }
    }
}
