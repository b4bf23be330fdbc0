//! What a cluster does right now: the load of its nodes, drops, alerts, flows and counters.
//!
//! Apart from `meter`, no call changes anything, and each causes a bounded amount of work. Nodes of
//! earlier releases refuse the questions, and reports name them as without data.

pub(crate) mod alerts;
pub(crate) mod counters;
pub(crate) mod cursor;
pub(crate) mod domains;
pub(crate) mod drops;
pub(crate) mod flows;
pub(crate) mod loads;
pub(crate) mod mappings;
pub(crate) mod meter;
pub(crate) mod meter_claim;
pub(crate) mod routing;
pub(crate) mod routing_tables;
pub(crate) mod sessions;
mod shortages;
pub(crate) mod top;

use crate::client::{ClusterClient, RequestError, To, owner_of};
use cursor::DropCursor;
use futures::future::join_all;
use nearstate_nf_node::service::live::{Filter, LiveAnswer, LiveQuestion};
use nearstate_placement::Member;
use nearstate_store::host::clock::wall_ms;
use std::time::Duration;

/// Time after which a call asks for no further part of a table.
const SCAN_TIME: Duration = Duration::from_millis(50);

/// Why a node's part of a report is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gap {
    /// The node is silent, or cannot answer now.
    NoAnswer,
    /// The node's release does not know the question.
    WithoutData,
}

/// The answer of a member about its newest drops or alerts.
struct Recent {
    member: Member,
    answer: Result<LiveAnswer, Gap>,
    answered_ms: u64,
}

impl ClusterClient {
    /// Asks the selected members what has happened since their time in the cursor. The cursor loses
    /// the members that are gone.
    async fn ask_recent(
        &self,
        filter: &Filter,
        cursor: &mut DropCursor,
        question: impl Fn(u64) -> LiveQuestion,
    ) -> Result<Vec<Recent>, RequestError> {
        let map = self.map().await?;
        cursor.0.retain(|node, _| map.state_of(*node).is_live());
        let mut asked = Vec::new();
        for member in map.members {
            if member.state.is_live() && filter.admits_node(&member.name) {
                let question = question(cursor.0.get(&member.id).copied().unwrap_or(0));
                asked.push(async move {
                    let answer = self.ask_live(&member, &question).await;
                    Recent { member, answer, answered_ms: wall_ms() }
                });
            }
        }
        Ok(join_all(asked).await)
    }

    async fn ask_live(&self, member: &Member, question: &LiveQuestion) -> Result<LiveAnswer, Gap> {
        match self.send(To::member(member), &self.about_tenant(question.clone())).await {
            Ok(reply) => Ok(reply.answer),
            Err(RequestError::TooOld(_)) => Err(Gap::WithoutData),
            Err(_) => Err(Gap::NoAnswer),
        }
    }
}

const fn side_name(is_inside: bool) -> &'static str {
    if is_inside { "inside" } else { "outside" }
}
