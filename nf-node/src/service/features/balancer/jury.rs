//! Turns the findings of the probers into the cluster's verdicts.
//!
//! A prober that disagrees with a verdict asks the other probers, and writes what their majority
//! finds. So no node is in charge, and none sends a message while all agree. A prober that is cut
//! off from the cluster gets no answers, and cannot write.
#![expect(clippy::disallowed_methods, reason = "the edge: waits before it asks again")]

use super::prober::checks;
use super::questions::FURTHER_LEVEL;
use super::{AllFindings, Balancer, Question, Target, ask};
use crate::functions::balancer::findings::majority;
use crate::service::features::sockets::probers;
use crate::service::messages::backends::{BackendId, Finding, Verdicts};
use crate::service::messages::detours::encode;
use crate::service::messages::live::LiveAnswer;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::{DEFAULT, Served};
use core::time::Duration;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use nearstate_placement::system::records::{
    RECORDS_MAX, RecordChange, RecordRefusal, Records, WRITES_MAX,
};
use nearstate_store::NodeId;
use nearstate_store::host::clock::wall_ms;
use std::collections::BTreeSet;

const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time after which a prober that still disagrees asks again.
const RETRY: Duration = Duration::from_millis(500);
/// Most backends in one question.
const ASKED_MAX: usize = 256;
/// Most verdicts of further tenants. The other records stay for tokens and for `default`.
const VERDICTS_MAX: usize = RECORDS_MAX / 2;
/// Once half of them exist, a tenant gets only so many. So large outages leave room for small ones.
const LAST_VERDICTS_MAX: usize = 4;

/// The tenants that one jury judges. Those of `default` never wait for the others.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Default,
    Further,
}

impl Scope {
    fn has(self, target: &Target) -> bool {
        (target.tenant() == DEFAULT) == (self == Self::Default)
    }

    fn down(self, records: &Records) -> BTreeSet<Target> {
        let of_default = |backend| Target { tenant: DEFAULT.0, backend };
        match self {
            Self::Default => Verdicts::read(records).down.into_keys().map(of_default).collect(),
            Self::Further => Verdicts::of_further_tenants(records)
                .map(|(tenant, backend)| Target { tenant: tenant.0, backend })
                .collect(),
        }
    }
}

/// The verdicts of one jury.
struct Judged {
    down: BTreeSet<Target>,
    /// The backends with a record that they are up.
    up: BTreeSet<Target>,
    /// Those that need such a record to get flows.
    starting_down: BTreeSet<Target>,
}

impl Judged {
    fn read(scope: Scope, records: &Records, served: &Served) -> Self {
        let up = Verdicts::all_up(records).map(|(id, backend)| Target { tenant: id.0, backend });
        let mut starting_down = BTreeSet::new();
        for tenant in served.all() {
            for service in tenant.services().iter().filter(|it| it.starts_down()) {
                let ids = service.backends.iter().map(|it| BackendId::new(service, it));
                starting_down
                    .extend(ids.map(|backend| Target { tenant: tenant.mark().0, backend }));
            }
        }
        Self {
            down: scope.down(records),
            up: up.filter(|it| scope.has(it)).collect(),
            starting_down,
        }
    }

    fn is_overturned(&self, target: &Target, verdict: Option<Finding>) -> bool {
        let waits = self.starting_down.contains(target) && !self.up.contains(target);
        match verdict {
            Some(Ok(())) => waits || self.down.contains(target),
            Some(Err(_)) => !self.down.contains(target),
            None => false,
        }
    }
}

/// Keeps the verdicts equal to what most probers find. Never ends.
pub(super) async fn run(balancer: &Balancer, state: &NodeState) {
    let jury = |scope| Jury { balancer, state, scope }.run();
    tokio::join!(biased; jury(Scope::Default), jury(Scope::Further));
}

#[derive(Clone, Copy)]
struct Jury<'a> {
    balancer: &'a Balancer,
    state: &'a NodeState,
    scope: Scope,
}

impl Jury<'_> {
    async fn run(self) {
        let mut findings = self.balancer.board.findings.subscribe();
        let mut served = self.state.served.subscribe();
        let mut records = self.state.cluster.view.follow_records();
        let mut has_warned = false;
        loop {
            let known = records.borrow_and_update().clone();
            let all = self.state.served();
            let judged = Judged::read(self.scope, &known, &all);
            let is_disputed = |(target, own): &(&Target, &Finding)| {
                self.scope.has(target) && judged.is_overturned(target, majority(&[Some(**own)]))
            };
            let disputed = Vec::from_iter(
                findings.borrow_and_update().iter().filter(is_disputed).map(|it| *it.0),
            );
            let most = if self.names_targets() { ASKED_MAX } else { usize::MAX };
            let polls = disputed.chunks(most).map(|some| self.poll(&judged, some));
            let mut new = AllFindings::from_iter(join_all(polls).await.into_iter().flatten());
            let has_room = self.scope == Scope::Default
                || keep_fitting(&(&judged.down | &judged.up), &mut new);
            new.extend(self.obsolete(&judged, &all).into_iter().map(|target| (target, Ok(()))));
            // The wait below must not keep replaced chains alive.
            drop(all);
            let is_full =
                self.write(&known, &judged, &new).await == Some(RecordRefusal::Full) || !has_room;
            if !core::mem::replace(&mut has_warned, is_full) && is_full {
                tracing::warn!(error = %RecordRefusal::Full, "a backend keeps its last verdict");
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

    /// Returns the new verdicts on disputed backends. It waits for no prober that it does not need.
    async fn poll(self, judged: &Judged, disputed: &[Target]) -> AllFindings {
        let probers = probers(&self.state.cluster);
        let mut pending: FuturesUnordered<_> =
            probers.iter().map(|node| self.findings_at(*node, disputed)).collect();
        let mut answers: Vec<Vec<Option<Finding>>> = Vec::new();
        while let Some(answer) = pending.next().await {
            answers.extend(answer);
            let decided = disputed.iter().enumerate().filter_map(|(at, target)| {
                let vote = |prober: usize| *answers.get(prober)?.get(at)?;
                let verdict = majority(&Vec::from_iter((0..probers.len()).map(vote)));
                judged.is_overturned(target, verdict).then_some((*target, verdict?))
            });
            let decided: AllFindings = decided.collect();
            if !decided.is_empty() {
                return decided;
            }
        }
        AllFindings::new()
    }

    /// Whether questions name their backends. Otherwise one answer has all findings of `default`.
    fn names_targets(self) -> bool {
        self.scope == Scope::Further || self.state.cluster.view.settings().level >= FURTHER_LEVEL
    }

    async fn findings_at(self, node: NodeId, targets: &[Target]) -> Option<Vec<Option<Finding>>> {
        let Self { balancer, state, .. } = self;
        if node == state.cluster.me {
            return Some(balancer.findings_on(targets));
        }
        if self.names_targets() {
            let question = encode(&Question::FindingsOn(targets.to_vec()));
            let answer = state.cluster.call(node, question, ANSWER_TIMEOUT).await?;
            return serde_json::from_slice(&answer).ok();
        }
        // Members of earlier releases know only this question.
        match ask(state, node, Question::BackendFindings {}, ANSWER_TIMEOUT).await? {
            LiveAnswer::BackendFindings(all) => {
                Some(targets.iter().map(|target| all.get(&target.backend).copied()).collect())
            }
            _ => None,
        }
    }

    /// Returns the backends that have a verdict, but no check that needs it any more.
    fn obsolete(self, judged: &Judged, served: &Served) -> Vec<Target> {
        let Judged { down, up, starting_down } = judged;
        let state = self.state;
        // A node with older settings would remove the verdicts on backends that are new to it.
        let is_current = match self.scope {
            Scope::Default => {
                served.default.chain.version() >= state.cluster.view.settings().number()
            }
            Scope::Further => served.roster.revision >= state.tenants.roster().revision.max(1),
        };
        if down.is_empty() && up.is_empty() || !is_current || !state.cluster.owns_system_shard() {
            return Vec::new();
        }
        let checked = BTreeSet::from_iter(served.all().flat_map(checks).map(|(target, _)| target));
        down.difference(&checked).chain(up.difference(starting_down)).copied().collect()
    }

    /// Writes as many verdicts as one change takes. Returns the refusal, if there is one.
    async fn write(
        self,
        known: &Records,
        judged: &Judged,
        new: &AllFindings,
    ) -> Option<RecordRefusal> {
        if new.is_empty() {
            return None;
        }
        let mut change = RecordChange::new();
        let now_s = wall_ms() / 1000;
        // A verdict may need two writes.
        for (target, verdict) in new.iter().take(WRITES_MAX / 2) {
            let is_up = verdict.is_ok() && judged.starting_down.contains(target);
            if is_up != judged.up.contains(target) {
                change = target.backend.note_up(target.tenant(), change, is_up);
            }
            change = target.backend.judge_in(target.tenant(), change, known, *verdict, now_s);
        }
        self.state.cluster.change_records(&change).await.ok()?.err()
    }
}

/// Removes the new verdicts of further tenants that have no room. Returns whether all had room.
fn keep_fitting(recorded: &BTreeSet<Target>, new: &mut AllFindings) -> bool {
    let mut all = recorded.clone();
    let wanted = new.len();
    new.retain(|target, _| {
        let own = || all.iter().filter(|it| it.tenant == target.tenant).count();
        let fits =
            all.len() < VERDICTS_MAX / 2 || all.len() < VERDICTS_MAX && own() < LAST_VERDICTS_MAX;
        all.contains(target) || fits && all.insert(*target)
    });
    new.len() == wanted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::messages::backends::ProbeFailure;

    fn outage(tenant: u16, backends: u16) -> AllFindings {
        let backend = |port| format!("6/192.0.2.1:80/10.0.0.2:{port}").try_into().unwrap();
        let down = |port| (Target { tenant, backend: backend(port) }, Err(ProbeFailure::Timeout));
        (1..=backends).map(down).collect()
    }

    #[test]
    fn large_outages_of_some_tenants_leave_room_for_the_verdicts_of_others() {
        let mut down = BTreeSet::new();
        for tenant in 1..=20 {
            let mut new = outage(tenant, 128);
            assert_eq!(keep_fitting(&down, &mut new), tenant <= 8);
            assert_eq!(new.len(), if tenant <= 8 { 128 } else { LAST_VERDICTS_MAX });
            down.extend(new.into_keys());
        }
        let mut returns = AllFindings::from_iter(outage(1, 9).into_keys().map(|it| (it, Ok(()))));
        assert!(keep_fitting(&down, &mut returns) && keep_fitting(&down, &mut outage(21, 2)));
    }
}
