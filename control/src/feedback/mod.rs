//! The decisions of the feedback, and the reports of services that feed it.

use crate::client::{ClusterClient, Peer, RequestError, To};
use nearstate_nf_node::service::{
    Decision, DecisionAction, DecisionOrder, FeedbackAnswer, FeedbackMode, FeedbackQuestion,
    FeedbackRefusal, Party, REPORTS_MAX, ServiceReport,
};
use serde::Serialize;
use thiserror::Error;
use utoipa::ToSchema;

/// Most bytes of the texts in a question. Nodes take far shorter ones, and say so.
const TEXT_BYTES_MAX: usize = 4096;

/// Decisions of one tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct DecisionList {
    /// The name of the tenant.
    pub tenant: String,
    /// `act`, `show` if the policy's decisions have no effect, or `off` without the function.
    pub mode: &'static str,
    /// The decisions, the newest first.
    pub decisions: Vec<ListedDecision>,
}

/// A decision on clients or on a backend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ListedDecision {
    /// An address or a prefix of clients, or the endpoint of a backend.
    pub subject: String,
    /// Protocol and endpoint of the backend's service.
    pub service: Option<String>,
    /// `weight`, `limit` or `block`.
    pub action: &'static str,
    /// The part of its weight that the backend keeps.
    pub percent: Option<u8>,
    /// The new flows a second that a limit allows.
    pub flows_per_s: Option<u32>,
    /// `policy`, or the author of an order.
    pub by: String,
    /// Why it was made.
    pub reason: String,
    /// When it was made, in seconds since 1970.
    pub since_s: u64,
    /// When it expires, unless the policy renews it.
    pub until_s: u64,
    /// Whether the nodes follow it.
    pub is_in_force: bool,
}

/// What has become of the reports of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ReportReceipt {
    /// The number of reports.
    pub reports: usize,
    /// The clients in them for which the node has no room in this round.
    pub ignored_clients: usize,
}

/// Why an operation on the feedback has failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FeedbackError {
    /// The cluster has refused it, and nothing has changed.
    #[error("{0}")]
    Refused(#[from] FeedbackRefusal),
    /// The request has failed. A change may still take effect.
    #[error("{0}")]
    Request(#[from] RequestError),
}

impl ListedDecision {
    fn new(decision: Decision, mode: Option<FeedbackMode>) -> Self {
        let (percent, flows_per_s) = match decision.action {
            DecisionAction::Weight { percent } => (Some(percent), None),
            DecisionAction::Limit { flows_per_s } => (None, Some(flows_per_s)),
            _ => (None, None),
        };
        Self {
            subject: decision.party().to_string(),
            service: decision.service(),
            action: decision.action.name(),
            percent,
            flows_per_s,
            is_in_force: mode.is_some_and(|mode| decision.is_followed_in(mode)),
            by: decision.by,
            reason: decision.reason,
            since_s: decision.since_s,
            until_s: decision.until_s,
        }
    }

    /// Returns the action with its figure, such as `weight 50 %`.
    #[must_use]
    pub fn effect(&self) -> String {
        let percent = self.percent.map(|percent| DecisionAction::Weight { percent });
        let limit = self.flows_per_s.map(|flows_per_s| DecisionAction::Limit { flows_per_s });
        percent.or(limit).map_or_else(|| self.action.to_owned(), |action| action.to_string())
    }
}

impl DecisionList {
    /// Says why decisions have no effect, if some may have none.
    #[must_use]
    pub fn caveat(&self) -> Option<&'static str> {
        match self.mode {
            "off" => Some("Feedback is off: add `feedback` to `functions` in the settings."),
            "show" => Some(
                "The policy only shows its decisions: `mode = \"act\"` in `[chain.feedback]` puts \
                 them in force.",
            ),
            _ => None,
        }
    }
}

impl ClusterClient {
    /// Returns the decisions of a tenant that have not expired.
    ///
    /// # Errors
    /// If there is no such tenant, or no node answers.
    pub async fn decisions(&self, tenant: &str) -> Result<DecisionList, FeedbackError> {
        let question = FeedbackQuestion::ListDecisions { tenant: short(tenant)? };
        self.ask_for_decisions(tenant, &question).await
    }

    /// Adds the decisions of an order, and returns them. A backend gets one for each service.
    ///
    /// # Errors
    /// If the order is invalid, has no room, or the cluster has no majority.
    pub async fn add_decision(
        &self,
        tenant: &str,
        order: &DecisionOrder,
    ) -> Result<DecisionList, FeedbackError> {
        short(&order.by).and(short(&order.reason))?;
        let question =
            FeedbackQuestion::AddDecision { tenant: short(tenant)?, order: order.clone() };
        self.ask_for_decisions(tenant, &question).await
    }

    /// Removes the decisions on a subject, or only that of one author. Returns them.
    ///
    /// # Errors
    /// If there is no such tenant, or the cluster has no majority.
    pub async fn remove_decisions(
        &self,
        tenant: &str,
        subject: Party,
        by: Option<&str>,
    ) -> Result<DecisionList, FeedbackError> {
        let author = by.map(short).transpose()?;
        let question =
            FeedbackQuestion::RemoveDecisions { tenant: short(tenant)?, subject, by: author };
        let before = if self.is_patient { self.decisions(tenant).await.ok() } else { None };
        let mut removed = self.ask_for_decisions(tenant, &question).await?;
        // A second copy of the order finds nothing if the first one has taken effect.
        if let Some(before) = before.filter(|_| removed.decisions.is_empty()) {
            let subject = subject.to_string();
            let is_meant =
                |it: &ListedDecision| it.subject == subject && by.is_none_or(|by| it.by == by);
            removed.decisions = before.decisions.into_iter().filter(is_meant).collect();
        }
        Ok(removed)
    }

    /// Gives reports to the policy of a tenant. They count in its next round.
    ///
    /// # Errors
    /// If a report is invalid, or no node answers. None of them counts then.
    pub async fn report(
        &self,
        tenant: &str,
        reports: &[ServiceReport],
    ) -> Result<ReportReceipt, FeedbackError> {
        // One more than the limit gets the node's refusal, and still fits into a message.
        let sent = reports.iter().take(REPORTS_MAX + 1).cloned().collect();
        let question = FeedbackQuestion::NoteReports { tenant: short(tenant)?, reports: sent };
        let reply = self.send(To::Any, &question).await?;
        match reply.answer {
            FeedbackAnswer::ReportsNoted { ignored } => {
                Ok(ReportReceipt { reports: reports.len(), ignored_clients: ignored })
            }
            other => Err(failure(other, reply.node)),
        }
    }

    async fn ask_for_decisions(
        &self,
        tenant: &str,
        question: &FeedbackQuestion,
    ) -> Result<DecisionList, FeedbackError> {
        let reply = self.send(To::Any, question).await?;
        let FeedbackAnswer::Decisions { mode, mut decisions } = reply.answer else {
            return Err(failure(reply.answer, reply.node));
        };
        decisions.sort_by_key(|it| core::cmp::Reverse(it.since_s));
        Ok(DecisionList {
            tenant: tenant.to_owned(),
            mode: mode.map_or("off", FeedbackMode::name),
            decisions: decisions.into_iter().map(|it| ListedDecision::new(it, mode)).collect(),
        })
    }
}

/// Refuses a text that would make a question too long for a node to read.
fn short(text: &str) -> Result<String, FeedbackRefusal> {
    let too_long = || FeedbackRefusal::Invalid("a name or a reason is too long: shorten it".into());
    (text.len() <= TEXT_BYTES_MAX).then(|| text.to_owned()).ok_or_else(too_long)
}

fn failure(answer: FeedbackAnswer, node: Peer) -> FeedbackError {
    match answer {
        FeedbackAnswer::NoFeedback(refusal) => refusal.into(),
        _ => RequestError::Unexpected(node).into(),
    }
}
