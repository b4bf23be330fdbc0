//! The rounds of the policy, at the system shard's owner. A round without news writes nothing.

use super::FeedbackLoop;
use super::answers::take_signals;
use crate::functions::feedback::Feedback;
use crate::functions::feedback::book::{self, Book};
use crate::functions::feedback::policy::{Policy, Round, Step};
use crate::functions::feedback::signals::Signals;
use crate::service::messages::feedback::{FeedbackQuestion, SignalsPiece};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use core::sync::atomic::Ordering::Relaxed;
use core::time::Duration;
use futures::future::join_all;
use nearstate_placement::system::records::Records;
use nearstate_store::host::clock::{boot_now, wall_ms};
use nearstate_store::host::world;
use nearstate_store::{NodeId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Most tenants in a question. Their tables are read on the thread that also renews leases.
const TENANTS_MAX: usize = 32;
/// Ticks between two searches for obsolete decisions.
const SWEEP_TICKS: u64 = 60;
/// A busy owner's lease may lapse for a moment, and that must not cost it what it has learned.
const ABSENT_TICKS_MAX: u32 = 30;

/// What the owner remembers. A new owner begins without it.
#[derive(Default)]
struct Owner {
    ticks: u64,
    tenants: BTreeMap<Arc<str>, Memory>,
    /// The tenants that had decisions but no feedback at the last search.
    orphans: BTreeSet<String>,
}

#[derive(Default)]
struct Memory {
    policy: Policy,
    last_round: Option<Time>,
}

/// The round of one tenant, which another thread computes.
struct Job {
    tenant: ServedTenant,
    memory: Memory,
    signals: Signals,
    steps: Vec<Step>,
}

/// Never ends.
pub(super) async fn run(own: &FeedbackLoop, state: &NodeState) {
    let mut owner = Owner::default();
    let mut absent_ticks = 0;
    loop {
        super::tick().await;
        if state.cluster.owns_system_shard() {
            absent_ticks = 0;
            owner.tick(own, state).await;
        } else if owner.ticks > 0 {
            absent_ticks += 1;
            own.last_signals.send_replace(BTreeMap::new());
            if absent_ticks > ABSENT_TICKS_MAX {
                owner = Owner::default();
            }
        }
    }
}

impl Owner {
    async fn tick(&mut self, own: &FeedbackLoop, state: &NodeState) {
        self.ticks += 1;
        let mut due = Vec::from_iter(state.served().all().cloned());
        due.retain(|it| Feedback::of(it.chain.chain()).is_some());
        let names: BTreeSet<_> = due.iter().map(|it| it.name.clone()).collect();
        self.tenants.retain(|name, _| names.contains(name));
        own.last_signals.send_modify(|all| all.retain(|name, _| names.contains(name)));
        if self.ticks.is_multiple_of(SWEEP_TICKS) {
            write(state, &self.sweep(&state.cluster.view.records(), &names)).await;
        }
        due.retain(|tenant| {
            let interval_s = Feedback::of(tenant.chain.chain()).map(|it| it.settings.interval_s);
            interval_s.is_some_and(|interval_s| self.ticks.is_multiple_of(interval_s.into()))
        });
        if !due.is_empty() {
            self.round(own, state, due).await;
        }
    }

    async fn round(&mut self, own: &FeedbackLoop, state: &NodeState, due: Vec<ServedTenant>) {
        let names: Vec<_> = due.iter().map(|it| it.name.to_string()).collect();
        let now = boot_now();
        let map = state.cluster.view.map();
        let asked: Vec<_> =
            map.alive().map(|member| signals_of(own, state, member.id, &names)).collect();
        let mut gathered = BTreeMap::<String, Signals>::new();
        for (name, signals) in join_all(asked).await.into_iter().flatten() {
            gathered.entry(name).or_default().merge(signals);
        }
        let job = |tenant: ServedTenant| Job {
            memory: self.tenants.remove(&tenant.name).unwrap_or_default(),
            signals: gathered.remove(&*tenant.name).unwrap_or_default(),
            steps: Vec::new(),
            tenant,
        };
        let mut jobs: Vec<_> = due.into_iter().map(job).collect();
        let records = state.cluster.view.records();
        let now_s = wall_ms() / 1000;
        let computed = world::compute(async move {
            jobs.iter_mut().for_each(|job| job.decide(&records, now, now_s));
            let (book, refused) = enter(&mut jobs, &records, now_s);
            (jobs, book, refused)
        });
        let Ok((jobs, book, refused)) = computed.await else { return };
        own.decisions_without_room.fetch_add(refused, Relaxed);
        let is_written = write(state, &book).await;
        for job in jobs {
            if is_written {
                job.log(own);
            }
            let Job { tenant: ServedTenant { name, .. }, memory, signals, .. } = job;
            own.last_signals.send_modify(|all| drop(all.insert(name.clone(), signals)));
            self.tenants.insert(name, memory);
        }
    }

    /// Removes expired decisions, and those of tenants that lack feedback for the second time.
    /// The first time, this node may only lag behind their settings.
    fn sweep(&mut self, records: &Records, with_feedback: &BTreeSet<Arc<str>>) -> Book {
        let mut book = Book::open(records);
        let now_s = wall_ms() / 1000;
        let suspects = core::mem::take(&mut self.orphans);
        for tenant in book.tenants() {
            let is_orphan = !with_feedback.contains(&*tenant);
            for decision in book::read(records, &tenant) {
                if decision.is_obsolete_at(now_s) || (is_orphan && suspects.contains(&tenant)) {
                    book.remove(&tenant, &decision);
                }
            }
            self.orphans.extend(is_orphan.then_some(tenant));
        }
        book
    }
}

impl Job {
    fn decide(&mut self, records: &Records, now: Time, now_s: u64) {
        let Some(Feedback { settings, services, .. }) = Feedback::of(self.tenant.chain.chain())
        else {
            return;
        };
        let last = self.memory.last_round.replace(now);
        let interval_ms = u64::from(settings.interval_s) * 1000;
        let span_ms = last.map_or(interval_ms, |last| now.since_ns(last) / 1_000_000);
        let signals = &self.signals;
        let decisions = &book::read(records, &self.tenant.name);
        let round = Round { settings, services, signals, span_ms, decisions, now_s };
        self.steps = self.memory.policy.decide(round);
    }

    fn log(&self, own: &FeedbackLoop) {
        let tenant = &*self.tenant.name;
        let mode = Feedback::of(self.tenant.chain.chain()).map(|it| it.settings.mode.name());
        for step in &self.steps {
            match step {
                Step::Make(decision) => {
                    own.decisions_made.fetch_add(1, Relaxed);
                    tracing::info!(
                        tenant,
                        mode,
                        reason = decision.reason,
                        "new decision: {decision}"
                    );
                }
                Step::Lift(decision) => tracing::info!(tenant, mode, "lifted decision: {decision}"),
                Step::Renew(_) => {}
            }
        }
    }
}

/// Enters the steps in a book. Those without room leave their jobs, and their number is returned.
fn enter(jobs: &mut [Job], records: &Records, now_s: u64) -> (Book, u64) {
    let mut book = Book::open(records);
    let mut refused = 0;
    for Job { tenant, steps, .. } in jobs.iter_mut().filter(|job| !job.steps.is_empty()) {
        let stored = book::read(records, &tenant.name);
        let before = steps.len();
        steps.retain(|step| match step {
            Step::Make(it) | Step::Renew(it) => book.put(&tenant.name, it, &stored, now_s).is_ok(),
            Step::Lift(decision) => {
                book.remove(&tenant.name, decision);
                true
            }
        });
        refused += (before - steps.len()) as u64;
    }
    (book, refused)
}

/// Returns whether all edits are written. If not, a later round decides again.
async fn write(state: &NodeState, book: &Book) -> bool {
    for change in book.changes() {
        let error = match state.cluster.change_records(&change).await {
            Ok(Ok(_)) => continue,
            Ok(Err(refusal)) => refusal.to_string(),
            Err(refusal) => refusal.to_string(),
        };
        tracing::warn!(error, "decisions of the feedback are not stored");
        return false;
    }
    true
}

/// Takes a node's signals. A silent node has none: the policy only compares shares and times.
async fn signals_of(
    own: &FeedbackLoop,
    state: &NodeState,
    node: NodeId,
    names: &[String],
) -> Vec<(String, Signals)> {
    let mut all = Vec::new();
    let mut rest = names;
    while !rest.is_empty() {
        let tenants = rest[..rest.len().min(TENANTS_MAX)].to_vec();
        let piece = if node == state.cluster.me {
            tokio::task::yield_now().await;
            Some(take_signals(own, state, &tenants))
        } else {
            let question = FeedbackQuestion::TakeSignals { tenants }.encode();
            let answer = state.cluster.call(node, question, ANSWER_TIMEOUT).await;
            answer.and_then(|answer| SignalsPiece::decode(&answer))
        };
        let Some(SignalsPiece { signals, covered: covered @ 1.. }) = piece else { break };
        all.extend(signals);
        rest = rest.get(covered..).unwrap_or_default();
    }
    all
}
