//! Lists the flows of a cluster page by page, shard after shard.
//!
//! Packets change the tables meanwhile, and a cursor is a place in the owner's table. So a flow may
//! be missing or listed twice if it begins, ends or moves, or if its shard gets another owner.

use super::cursor::FlowCursor;
use super::{Gap, SCAN_TIME, side_name};
use crate::client::{ClusterClient, RequestError};
use crate::numbers;
use nearstate_nf_node::service::live::{
    Filter, FlowRecord, FlowsPiece, LIST_MAX, LiveAnswer, LiveQuestion,
};
use nearstate_placement::Member;
use nearstate_store::ShardId;
use serde::Serialize;
use std::net::SocketAddr;
use tokio::time::Instant;
use utoipa::ToSchema;

/// One page of flows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FlowList {
    /// The flows, in the order of the tables.
    pub flows: Vec<LiveFlow>,
    /// The start of the next page, or `None` at the end. Earlier pages may be short or empty.
    #[schema(value_type = Option<String>)]
    pub next: Option<FlowCursor>,
    /// Shards that this page has skipped, because their owner did not answer.
    #[serde(serialize_with = "numbers::shards")]
    #[schema(value_type = Vec<u16>)]
    pub no_answer: Vec<ShardId>,
    /// Shards that it has skipped, because their owner is of an earlier release.
    #[serde(serialize_with = "numbers::shards")]
    #[schema(value_type = Vec<u16>)]
    pub without_data: Vec<ShardId>,
}

/// A flow. In a chain with a NAT and no firewall, a mapping stands for all its flows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct LiveFlow {
    /// Name of the node that owns it.
    pub node: String,
    /// Its shard.
    #[serde(serialize_with = "numbers::shard")]
    #[schema(value_type = u16)]
    pub shard: ShardId,
    /// Its slot.
    pub slot: u16,
    /// The IP protocol.
    pub protocol: u8,
    /// The side that it was opened from: `inside` or `outside`.
    pub side: &'static str,
    /// The endpoint that opened it.
    #[schema(value_type = String)]
    pub source: SocketAddr,
    /// The other endpoint. A mapping has none.
    #[schema(value_type = Option<String>)]
    pub destination: Option<SocketAddr>,
    /// The endpoint that a NAT shows to the outside, or source NAT to the backend.
    #[schema(value_type = Option<String>)]
    pub external: Option<SocketAddr>,
    /// The backend that a load balancer has chosen.
    #[schema(value_type = Option<String>)]
    pub backend: Option<SocketAddr>,
    /// `opening`, `established`, `closing` or `reset` for a TCP connection, otherwise `open`.
    pub state: String,
    /// Whether a firewall has seen only the SYN.
    #[doc(hidden)]
    #[serde(skip)]
    pub is_unanswered: bool,
    /// Packets so far, up to 8 s late. A mapping counts only those from the inside.
    pub packets: u64,
    /// Bytes of these packets.
    pub bytes: u64,
}

impl LiveFlow {
    pub(super) fn new(owner: &Member, shard: ShardId, record: FlowRecord) -> Self {
        Self {
            node: owner.name.clone(),
            shard,
            slot: record.slot,
            protocol: record.protocol,
            side: side_name(record.inside),
            source: record.source,
            destination: record.destination,
            external: record.external,
            backend: record.backend,
            state: record.state.into_owned(),
            is_unanswered: record.is_unanswered,
            packets: record.packets,
            bytes: record.bytes,
        }
    }
}

impl ClusterClient {
    /// Returns the flows from a cursor on: at most `limit` and [`LIST_MAX`], and only as many as
    /// the owners find in a short time.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn flows(
        &self,
        filter: &Filter,
        mut cursor: FlowCursor,
        limit: usize,
    ) -> Result<FlowList, RequestError> {
        let limit = limit.clamp(1, LIST_MAX);
        let mut owners = self.owners().await?;
        let deadline = Instant::now() + SCAN_TIME;
        let mut list = FlowList::default();
        while owners.map().shard(cursor.shard).is_some() {
            if list.flows.len() >= limit || Instant::now() >= deadline {
                list.next = Some(cursor);
                break;
            }
            let FlowCursor { shard, cell: from } = cursor;
            cursor = FlowCursor::after(shard);
            if !self.has_flows_in(owners.map(), shard) {
                continue;
            }
            let limit = limit - list.flows.len();
            let question =
                &LiveQuestion::Flows { filter: filter.clone(), shard: shard.0, from, limit };
            let read = |owner: Member| async move {
                let piece = match filter.admits_node(&owner.name) {
                    true => self.read_piece(&owner, question, from).await.map(Some),
                    false => Ok(None),
                };
                (!matches!(piece, Err(Gap::NoAnswer))).then_some((owner, piece))
            };
            match owners.ask(shard, read).await {
                Some((owner, Ok(Some(piece)))) => {
                    cursor = piece.next.map_or(cursor, |cell| FlowCursor { shard, cell });
                    let flows = piece.flows.into_iter();
                    list.flows.extend(flows.map(|flow| LiveFlow::new(&owner, shard, flow)));
                }
                Some((_, Ok(None))) => {}
                Some((_, Err(_))) => list.without_data.push(shard),
                None => list.no_answer.push(shard),
            }
        }
        Ok(list)
    }

    /// Asks about the part of a table that begins at a cell.
    pub(super) async fn read_piece(
        &self,
        owner: &Member,
        question: &LiveQuestion,
        from: u32,
    ) -> Result<FlowsPiece, Gap> {
        match self.ask_live(owner, question).await? {
            // Without progress the list would never end.
            LiveAnswer::Flows(piece) if piece.next.is_none_or(|next| next > from) => Ok(piece),
            _ => Err(Gap::NoAnswer),
        }
    }
}
