//! Lists the mappings of a NAT from a cursor on, for callers that keep no state between pages.

use super::SCAN_TIME;
use super::cursor::FlowCursor;
use crate::client::{ClusterClient, RequestError, To};
use crate::nat::mappings::NatMapping;
use crate::numbers;
use nearstate_nf_node::service::live::{LIST_MAX, LiveQuestion, MappingFilter, PacedScan};
use nearstate_placement::Member;
use nearstate_placement::messages::store_api::{ScanPiece, StoreRequest, StoreResponse};
use nearstate_store::ShardId;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

/// One page of mappings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct MappingPage {
    /// The mappings, in the order of the tables.
    pub mappings: Vec<NatMapping>,
    /// The start of the next page, or `None` at the end. Earlier pages may be short or empty.
    #[schema(value_type = Option<String>)]
    pub next: Option<FlowCursor>,
    /// Shards that this page has skipped, because their owner did not answer.
    #[serde(serialize_with = "numbers::shards")]
    #[schema(value_type = Vec<u16>)]
    pub no_answer: Vec<ShardId>,
}

impl ClusterClient {
    /// Returns the mappings from a cursor on: at most `limit`, and only as many as the owners send
    /// in a short time.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn nat_mapping_page(
        &self,
        filter: MappingFilter,
        mut cursor: FlowCursor,
        limit: usize,
    ) -> Result<MappingPage, RequestError> {
        let mut owners = self.owners().await?;
        let limit = limit.max(1);
        let deadline = Instant::now() + SCAN_TIME;
        let mut page = MappingPage::default();
        while owners.map().shard(cursor.shard).is_some() {
            if page.mappings.len() == limit || Instant::now() >= deadline {
                page.next = Some(cursor);
                break;
            }
            let shard = cursor.shard;
            let room = (limit - page.mappings.len()).min(LIST_MAX);
            if !self.has_flows_in(owners.map(), shard) {
                cursor = FlowCursor::after(shard);
                continue;
            }
            let piece =
                owners.ask(shard, |owner| self.entries_at(owner, filter, cursor, room)).await;
            cursor = FlowCursor::after(shard);
            let Some(ScanPiece { entries, next }) = piece else {
                page.no_answer.push(shard);
                continue;
            };
            page.mappings.extend(entries.iter().filter_map(|it| NatMapping::select(&filter, it)));
            cursor = next.map_or(cursor, |cell| FlowCursor { shard, cell });
        }
        Ok(page)
    }

    /// Reads up to this many entries from a cursor on. Returns `None` if the owner does not answer.
    /// An owner of an earlier release does not apply the filter.
    async fn entries_at(
        &self,
        owner: Member,
        filter: MappingFilter,
        FlowCursor { shard, cell: from }: FlowCursor,
        entries: usize,
    ) -> Option<ScanPiece> {
        let owner = &owner;
        let count = entries as u32;
        let question = LiveQuestion::Mappings { filter, shard: shard.0, from, limit: entries };
        let paced = PacedScan(self.about_tenant(question));
        let reply = match self.send(To::member(owner), &paced).await {
            Err(RequestError::TooOld(_)) if self.tenant.is_none() => {
                let request = StoreRequest::Scan { shard, from, entries: count, slot: None };
                self.send(To::member(owner), &request).await
            }
            reply => reply,
        };
        let StoreResponse::Scan(piece) = reply.ok()?.answer else { return None };
        // Otherwise the list would never end.
        piece.filter(|it| it.entries.len() <= entries && it.next.is_none_or(|next| next > from))
    }
}
