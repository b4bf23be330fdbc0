//! Lists, adds and removes decisions, takes reports, and hands the node's signals to the owner.

use super::FeedbackLoop;
use crate::functions::feedback::Feedback;
use crate::functions::feedback::book::{self, Book};
use crate::service::messages::control_message::Caller;
use crate::service::messages::feedback::{
    Decision, FeedbackAnswer, FeedbackQuestion, FeedbackRefusal, Order, Party, Report, SignalsPiece,
};
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use core::sync::atomic::Ordering::Relaxed;
use nearstate_placement::system::records::RecordRefusal;
use nearstate_store::host::clock::wall_ms;

/// An answer takes no further tenant beyond so many backends and clients.
const SUBJECTS_MAX: usize = 512;

/// Why a question has failed.
enum Failure {
    OfFeedback(FeedbackRefusal),
    OfCluster(Refusal),
}

impl From<FeedbackRefusal> for Failure {
    fn from(refusal: FeedbackRefusal) -> Self {
        Self::OfFeedback(refusal)
    }
}

/// Returns the encoded answer.
pub(super) async fn answer(
    own: &FeedbackLoop,
    state: &NodeState,
    caller: Caller,
    question: FeedbackQuestion,
) -> Result<Vec<u8>, Refusal> {
    let handler = |name: &str| Handler::of(own, state, name);
    let answer = async {
        let answer = match &question {
            FeedbackQuestion::ListDecisions { tenant } => handler(tenant)?.list(),
            FeedbackQuestion::AddDecision { tenant, order } => handler(tenant)?.add(order).await?,
            FeedbackQuestion::RemoveDecisions { tenant, subject, by } => {
                handler(tenant)?.remove(*subject, by.as_deref()).await?
            }
            FeedbackQuestion::NoteReports { tenant, reports } => handler(tenant)?.note(reports)?,
            FeedbackQuestion::TakeSignals { .. } if caller == Caller::Client => {
                return Err(Failure::OfCluster(Refusal::for_good("only nodes take signals")));
            }
            FeedbackQuestion::TakeSignals { tenants } => {
                return Ok(take_signals(own, state, tenants).encode());
            }
        };
        Ok(answer.encode())
    };
    answer.await.or_else(|failure| match failure {
        Failure::OfFeedback(refusal) => Ok(FeedbackAnswer::NoFeedback(refusal).encode()),
        Failure::OfCluster(refusal) => Err(refusal),
    })
}

/// Takes the signals of the first of these tenants.
pub(super) fn take_signals(
    own: &FeedbackLoop,
    state: &NodeState,
    tenants: &[String],
) -> SignalsPiece {
    let served = state.served();
    let mut piece = SignalsPiece::default();
    let mut subjects = 0;
    for name in tenants {
        if subjects >= SUBJECTS_MAX {
            break;
        }
        piece.covered += 1;
        let Some(feedback) = served.named(name).and_then(|it| Feedback::of(it.chain.chain()))
        else {
            continue;
        };
        let signals = feedback.take_signals();
        own.untracked_client_events.fetch_add(signals.untracked, Relaxed);
        subjects += signals.subjects();
        piece.signals.extend((signals.subjects() > 0).then(|| (name.clone(), signals)));
    }
    piece
}

/// Serves one question about one tenant.
struct Handler<'a> {
    own: &'a FeedbackLoop,
    state: &'a NodeState,
    tenant: ServedTenant,
    now_s: u64,
}

impl<'a> Handler<'a> {
    fn of(own: &'a FeedbackLoop, state: &'a NodeState, name: &str) -> Result<Self, Failure> {
        // The node has its own file's chain until the pipes run.
        if state.pipes.get().is_none() {
            return Err(Failure::OfCluster(Refusal::for_now("this node is only starting")));
        }
        let tenant = state.served().named(name).cloned();
        let tenant = tenant.ok_or_else(|| FeedbackRefusal::NoTenant(name.to_owned()))?;
        Ok(Self { own, state, tenant, now_s: wall_ms() / 1000 })
    }

    fn feedback(&self) -> Result<&Feedback, FeedbackRefusal> {
        Feedback::of(self.tenant.chain.chain()).ok_or(FeedbackRefusal::Off)
    }

    fn stored(&self) -> Vec<Decision> {
        book::read(&self.state.cluster.view.records(), &self.tenant.name)
    }

    fn listing(&self, mut decisions: Vec<Decision>) -> FeedbackAnswer {
        decisions.retain(|it| it.lasts_at(self.now_s));
        FeedbackAnswer::Decisions {
            mode: self.feedback().ok().map(|it| it.settings.mode),
            decisions,
        }
    }

    fn list(&self) -> FeedbackAnswer {
        self.listing(self.stored())
    }

    async fn add(&self, order: &Order) -> Result<FeedbackAnswer, Failure> {
        let new = self.feedback()?.decisions_of(order, self.now_s);
        let new = new.map_err(FeedbackRefusal::Invalid)?;
        let mut book = Book::open(&self.state.cluster.view.records());
        let stored = self.stored();
        for decision in &new {
            book.put(&self.tenant.name, decision, &stored, self.now_s).map_err(|full| {
                self.own.decisions_without_room.fetch_add(1, Relaxed);
                FeedbackRefusal::Full(full.to_string())
            })?;
        }
        self.write(&book).await?;
        for decision in &new {
            let tenant = &*self.tenant.name;
            let Decision { by, reason, .. } = decision;
            tracing::info!(tenant, by, reason, "new decision: {decision}");
        }
        Ok(self.listing(new))
    }

    async fn remove(&self, subject: Party, by: Option<&str>) -> Result<FeedbackAnswer, Failure> {
        let mut found = self.stored();
        found.retain(|it| it.party() == subject && by.is_none_or(|by| by == it.by));
        let mut book = Book::open(&self.state.cluster.view.records());
        found.iter().for_each(|decision| book.remove(&self.tenant.name, decision));
        self.write(&book).await?;
        for decision in &found {
            tracing::info!(tenant = &*self.tenant.name, "removed decision: {decision}");
        }
        Ok(self.listing(found))
    }

    /// Writes the edits. This node's pipes follow them before the answer leaves.
    async fn write(&self, book: &Book) -> Result<(), Failure> {
        for change in book.changes() {
            let outcome = self.state.cluster.change_records(&change).await;
            outcome.map_err(Failure::OfCluster)?.map_err(|refusal| match refusal {
                RecordRefusal::Full => FeedbackRefusal::Full(refusal.to_string()),
                _ => FeedbackRefusal::Invalid(refusal.to_string()),
            })?;
        }
        super::impose_decisions(self.state, &self.tenant);
        Ok(())
    }

    fn note(&self, reports: &[Report]) -> Result<FeedbackAnswer, Failure> {
        let ignored = self.feedback()?.note_reports(reports).map_err(FeedbackRefusal::Invalid)?;
        self.own.reports.fetch_add(reports.len() as u64, Relaxed);
        self.own.reports_without_room.fetch_add(ignored as u64, Relaxed);
        Ok(FeedbackAnswer::ReportsNoted { ignored })
    }
}
