//! Runs the loop of [`crate::functions::feedback`] for all tenants.
//!
//! Each node gives the decisions to its pipes, and [`answers`] questions. The system shard's owner
//! also gathers the signals of all nodes, and writes the policy's decisions ([`rounds`]).
#![expect(clippy::disallowed_methods, reason = "the edge: waits for the next second")]

mod answers;
mod metrics;
mod rounds;

use crate::functions::feedback::Feedback;
use crate::functions::feedback::signals::Signals;
use crate::service::messages::envelope::names_of;
use crate::service::messages::feedback::FeedbackQuestion;
use crate::service::scrape::{Definition, Scrape};
use crate::service::state::feature::{Answering, Asked, Feature};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use core::sync::atomic::AtomicU64;
use core::time::Duration;
use futures::future::BoxFuture;
use nearstate_store::host::clock::{on_beat, wall_ms};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// Decisions expire, and rounds begin, in steps of this time.
const TICK: Duration = Duration::from_secs(1);

/// What the tasks leave for the metrics.
#[derive(Default)]
pub(super) struct FeedbackLoop {
    /// The signals of each tenant's last round, while this node makes the decisions.
    last_signals: watch::Sender<BTreeMap<Arc<str>, Signals>>,
    decisions_made: AtomicU64,
    decisions_without_room: AtomicU64,
    reports: AtomicU64,
    reports_without_room: AtomicU64,
    untracked_client_events: AtomicU64,
}

impl Feature for FeedbackLoop {
    fn prepare(&self, node: &NodeState, tenant: &ServedTenant) {
        impose_decisions(node, tenant);
        // Feeds may bring several chains within one round.
        if let Some(new) = Feedback::of(tenant.chain.chain())
            && let Some(old) = node.served().named(&tenant.name)
            && (old.id() == tenant.id() && old.fed != tenant.fed)
        {
            Feedback::of(old.chain.chain()).inspect(|old| new.inherit(old));
        }
    }

    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(async {
            futures::future::join(follow_decisions(node), rounds::run(self, node)).await;
        })
    }

    fn questions(&self) -> &'static [&'static str] {
        names_of::<FeedbackQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move { answers::answer(self, node, asked.caller, asked.decode()?).await })
    }

    fn families(&self) -> &'static [Definition] {
        metrics::Family::ALL
    }

    fn metrics<'a>(&'a self, node: &'a NodeState, scrape: &'a mut Scrape) -> BoxFuture<'a, ()> {
        Box::pin(async { metrics::add_to(scrape, self, node) })
    }
}

/// Gives a tenant's chain the present decisions.
fn impose_decisions(state: &NodeState, tenant: &ServedTenant) {
    let chain = tenant.chain.chain();
    if let Some(feedback) = Feedback::of(chain) {
        feedback.prepare();
        feedback.impose(chain, &tenant.name, &state.cluster.view.records(), wall_ms() / 1000);
    }
}

async fn tick() {
    tokio::time::sleep(on_beat(TICK)).await;
}

async fn follow_decisions(state: &NodeState) {
    let mut records = state.cluster.view.follow_records();
    loop {
        records.mark_unchanged();
        state.served().all().for_each(|it| impose_decisions(state, it));
        // The node's state has the sender, so this wait cannot fail.
        tokio::select! {
            _ = records.changed() => {}
            () = tick() => {}
        }
    }
}
