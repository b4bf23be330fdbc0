//! Turns the findings of the probers into the cluster's verdicts.
//!
//! A prober that disagrees with a verdict asks the other probers, and writes what their majority
//! finds. So no node is in charge, and none sends a message while all agree. A prober that is cut
//! off from the cluster gets no answers, and cannot write.
#![expect(clippy::disallowed_methods, reason = "the edge: waits before it asks again")]

use super::prober::{probers, targets};
use super::{Balancer, Question, ask};
use crate::functions::balancer::findings::majority;
use crate::service::messages::backends::{BackendId, Finding, Findings, Verdicts};
use crate::service::messages::live::LiveAnswer;
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nearstate_placement::system::records::{RecordChange, RecordRefusal, Records, WRITES_MAX};
use nearstate_store::NodeId;
use nearstate_store::host::clock::wall_ms;

const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time after which a prober that still disagrees asks again.
const RETRY: Duration = Duration::from_millis(500);

/// Keeps the verdicts equal to what most probers find. Never ends.
pub(super) async fn run(balancer: &Balancer, state: &NodeState) {
    let view = &state.cluster.view;
    let mut findings = balancer.findings.subscribe();
    let mut served = state.served.subscribe();
    let mut records = view.follow_records();
    let mut has_warned = false;
    loop {
        let known = records.borrow_and_update().clone();
        let verdicts = Verdicts::read(&known);
        let mut disputed = findings.borrow_and_update().clone();
        disputed.retain(|backend, own| overturns(&verdicts, backend, majority(&[Some(*own)])));
        let mut new = poll(balancer, state, &verdicts, &disputed).await;
        new.extend(obsolete(state, &verdicts).into_iter().map(|backend| (backend, Ok(()))));
        let is_full = write(state, &known, &new).await == Some(RecordRefusal::Full);
        if !core::mem::replace(&mut has_warned, is_full) && is_full {
            tracing::warn!(error = %RecordRefusal::Full, "a backend that is down stays in use");
        }
        // The node's state has the senders, so these waits cannot fail.
        tokio::select! {
            _ = findings.changed() => {}
            _ = served.changed() => {}
            _ = records.changed() => {}
            () = tokio::time::sleep(RETRY), if !disputed.is_empty() || !new.is_empty() => {}
        }
    }
}

fn overturns(verdicts: &Verdicts, backend: &BackendId, verdict: Option<Finding>) -> bool {
    verdict.is_some_and(|verdict| verdict.is_ok() == verdicts.down.contains_key(backend))
}

/// Returns the new verdicts on disputed backends. It waits for no prober that it does not need.
async fn poll(
    balancer: &Balancer,
    state: &NodeState,
    verdicts: &Verdicts,
    disputed: &Findings,
) -> Findings {
    if disputed.is_empty() {
        return Findings::new();
    }
    let probers = probers(&state.cluster);
    let mut pending: FuturesUnordered<_> =
        probers.iter().map(|node| findings_of(balancer, state, *node)).collect();
    let mut answers = Vec::new();
    while let Some(answer) = pending.next().await {
        answers.extend(answer);
        let decided = disputed.keys().filter_map(|backend| {
            let vote = |prober| answers.get(prober).and_then(|it: &Findings| it.get(backend));
            let votes: Vec<_> = (0..probers.len()).map(|prober| vote(prober).copied()).collect();
            let verdict = majority(&votes);
            overturns(verdicts, backend, verdict).then_some((*backend, verdict?))
        });
        let decided: Findings = decided.collect();
        if !decided.is_empty() {
            return decided;
        }
    }
    Findings::new()
}

async fn findings_of(balancer: &Balancer, state: &NodeState, node: NodeId) -> Option<Findings> {
    if node == state.cluster.me {
        return Some(balancer.findings.borrow().clone());
    }
    match ask(state, node, Question::BackendFindings {}, ANSWER_TIMEOUT).await? {
        LiveAnswer::BackendFindings(findings) => Some(findings),
        _ => None,
    }
}

/// Returns the backends that have a verdict, but no check any more.
fn obsolete(state: &NodeState, verdicts: &Verdicts) -> Vec<BackendId> {
    // A node with older settings would remove the verdicts on backends that it does not know yet.
    let is_current =
        state.served().default.chain.version() >= state.cluster.view.settings().number();
    if verdicts.down.is_empty() || !is_current || !state.cluster.owns_system_shard() {
        return Vec::new();
    }
    let checked = targets(state.served().default.services());
    verdicts.down.keys().filter(|backend| !checked.contains_key(backend)).copied().collect()
}

/// Writes as many verdicts as one change takes. Returns the refusal, if there is one.
async fn write(state: &NodeState, known: &Records, new: &Findings) -> Option<RecordRefusal> {
    if new.is_empty() {
        return None;
    }
    let mut change = RecordChange::new();
    for (backend, verdict) in new.iter().take(WRITES_MAX) {
        change = backend.judge(change, known, *verdict, wall_ms() / 1000);
    }
    state.cluster.change_records(&change).await.ok()?.err()
}
