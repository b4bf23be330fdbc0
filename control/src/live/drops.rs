//! A sample of the packets that the nodes have dropped last.

use super::cursor::DropCursor;
use super::{Gap, Recent, side_name};
use crate::client::{ClusterClient, RequestError};
use nearstate_nf_node::extension::reason_named;
use nearstate_nf_node::service::live::{DropRecord, Filter, LIST_MAX, LiveAnswer, LiveQuestion};
use nearstate_placement::Member;
use serde::Serialize;
use std::net::SocketAddr;
use utoipa::ToSchema;

/// Dropped packets of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct DropList {
    /// The packets, the newest first.
    pub drops: Vec<RecentDrop>,
    /// The cursor that gives only later drops.
    #[schema(value_type = String)]
    pub next: DropCursor,
    /// Always true: a pipe logs only the first drops of each burst, and keeps its last 1,024.
    pub is_sample: bool,
    /// Names of the members that did not answer.
    pub no_answer: Vec<String>,
    /// Names of the members of an earlier release.
    pub without_data: Vec<String>,
}

/// A dropped packet, before any translation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct RecentDrop {
    /// Name of the node that dropped it.
    pub node: String,
    /// The time of the drop by the client's clock, in milliseconds since 1970.
    pub at_ms: u64,
    /// Time since the drop.
    pub ago_ms: u64,
    /// The side that it arrived on: `inside` or `outside`.
    pub side: &'static str,
    /// The IP protocol.
    pub protocol: u8,
    /// Its source.
    #[schema(value_type = String)]
    pub source: SocketAddr,
    /// Its destination.
    #[schema(value_type = String)]
    pub destination: SocketAddr,
    /// Name of the reason: a function's own one, or else a fixed one.
    pub reason: String,
}

impl RecentDrop {
    fn new(member: &Member, answered_ms: u64, record: DropRecord) -> Self {
        let DropRecord { ago_ms, inside, protocol, source, destination, reason, .. } = record;
        let node = member.name.clone();
        let at_ms = answered_ms.saturating_sub(ago_ms);
        Self { node, at_ms, ago_ms, side: side_name(inside), protocol, source, destination, reason }
    }

    /// The reason in one sentence, unless only another program knows it.
    #[must_use]
    pub fn meaning(&self) -> Option<&'static str> {
        reason_named(&self.reason).map(|term| term.meaning)
    }
}

impl ClusterClient {
    /// Returns the newest drops after a cursor, at most `limit` and [`LIST_MAX`]. The next cursor
    /// skips the older ones that did not fit.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn recent_drops(
        &self,
        filter: &Filter,
        cursor: &DropCursor,
        limit: usize,
    ) -> Result<DropList, RequestError> {
        let limit = limit.min(LIST_MAX);
        let mut list = DropList { next: cursor.clone(), is_sample: true, ..DropList::default() };
        let question =
            |after_ns| LiveQuestion::RecentDrops { filter: filter.clone(), after_ns, limit };
        let answers = self.ask_recent(filter, &mut list.next, question).await?;
        for Recent { member, answer, answered_ms } in answers {
            match answer {
                Ok(LiveAnswer::Drops(piece)) => {
                    list.next.0.insert(member.id, piece.now_ns);
                    let drops = piece.drops.into_iter();
                    list.drops.extend(drops.map(|it| RecentDrop::new(&member, answered_ms, it)));
                }
                Ok(_) | Err(Gap::WithoutData) => list.without_data.push(member.name.clone()),
                Err(Gap::NoAnswer) => list.no_answer.push(member.name.clone()),
            }
        }
        list.drops.sort_by_key(|drop| core::cmp::Reverse(drop.at_ms));
        list.drops.truncate(limit);
        Ok(list)
    }
}
