//! Lists the counters of functions page by page, as sums over the nodes.
//!
//! Counters are no replicated state. A sum falls when a node ends, or does not answer.

use super::Gap;
use crate::client::{ClusterClient, RequestError, To};
use crate::functions::family;
use futures::future::join_all;
use nearstate_nf_node::service::live::{
    CounterFilter, CounterKey, CounterValue, LIST_MAX, LiveAnswer, LiveQuestion, NodeFunctions,
};
use serde::{Serialize, Serializer};
use utoipa::ToSchema;

/// One page of counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct CounterPage {
    /// The counters, sorted by function, name and label. A function's drop reasons come last.
    pub counters: Vec<FunctionCounter>,
    /// The cursor of the next page, or `None` at the end.
    #[serde(serialize_with = "cursor")]
    #[schema(value_type = Option<String>)]
    pub next: Option<CounterKey>,
    /// Names of the members that did not answer. The sums lack their counts.
    pub no_answer: Vec<String>,
    /// Names of the members of an earlier release.
    pub without_data: Vec<String>,
}

fn cursor<S: Serializer>(key: &Option<CounterKey>, to: S) -> Result<S::Ok, S::Error> {
    key.as_ref().map(ToString::to_string).serialize(to)
}

/// A counter of a function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FunctionCounter {
    /// The function, as chains list it.
    pub function: String,
    /// The name of the counter or the drop reason.
    pub name: String,
    /// Whether it counts the packets that were dropped for a reason.
    pub is_reason: bool,
    /// Tells counters of one name apart, such as the name of a rule. It may be empty.
    pub label: String,
    /// The sum over the running nodes, each since its start.
    pub value: u64,
}

impl FunctionCounter {
    fn new(CounterValue { key, value, .. }: CounterValue) -> Self {
        let CounterKey { function, name, is_reason, label, .. } = key;
        Self { function, name, is_reason, label, value }
    }

    /// What it counts, unless only another program knows the function.
    #[must_use]
    pub fn meaning(&self) -> Option<&'static str> {
        let mut terms = family(&self.function)
            .flat_map(|it| if self.is_reason { it.reasons } else { it.counters });
        terms.find(|term| term.name == self.name).map(|term| term.meaning)
    }
}

impl ClusterClient {
    /// Returns the functions of the first node that answers.
    ///
    /// # Errors
    /// If no node answers, or it is of an earlier release.
    pub async fn functions(&self) -> Result<NodeFunctions, RequestError> {
        self.send(To::Any, &self.about_tenant(LiveQuestion::Functions {})).await?.expected()
    }

    /// Returns the counters after a cursor, at most `limit` and [`LIST_MAX`].
    ///
    /// # Errors
    /// If no node answers.
    pub async fn function_counters(
        &self,
        filter: &CounterFilter,
        after: Option<CounterKey>,
        limit: usize,
    ) -> Result<CounterPage, RequestError> {
        let mut page = CounterPage::default();
        if filter.matches_nothing() {
            return Ok(page);
        }
        let map = self.map().await?;
        let limit = limit.clamp(1, LIST_MAX);
        let question = LiveQuestion::FunctionCounts { filter: filter.clone(), after, limit };
        let members: Vec<_> = map.members.iter().filter(|it| it.state.is_live()).collect();
        let asked: Vec<_> = members.iter().map(|it| self.ask_live(it, &question)).collect();
        let mut parts = Vec::new();
        for (member, answer) in members.iter().zip(join_all(asked).await) {
            match answer {
                Ok(LiveAnswer::FunctionCounts(counts)) => parts.extend(counts),
                Ok(_) | Err(Gap::WithoutData) => page.without_data.push(member.name.clone()),
                Err(Gap::NoAnswer) => page.no_answer.push(member.name.clone()),
            }
        }
        let sums = CounterValue::first_sums(parts, limit + 1);
        page.next = (sums.len() > limit).then(|| sums[limit - 1].key.clone());
        page.counters = sums.into_iter().take(limit).map(FunctionCounter::new).collect();
        Ok(page)
    }
}
