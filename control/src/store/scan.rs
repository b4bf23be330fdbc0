//! Lists the entries that one node holds of a shard, page by page or up to a limit.
//!
//! Packets change the entries meanwhile, so entries that begin, end or move may be missing.

use super::StoreError;
use super::entry::Entry;
use super::stopped::StoppedStore;
use crate::client::{ClusterClient, Peer, Reply, RequestError, To};
use nearstate_placement::limits::SCAN_ENTRIES_MAX;
use nearstate_placement::messages::store_api::{HeldEntry, ScanPiece, StoreRequest, StoreResponse};
use nearstate_store::{ShardId, SlotId, TableScan};
use serde::Serialize;
use std::net::IpAddr;

/// The entries to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryFilter {
    /// The flow shard.
    pub shard: ShardId,
    /// Only entries of this slot.
    pub slot: Option<SlotId>,
    /// Only entries with this address in their key.
    pub host: Option<IpAddr>,
}

impl EntryFilter {
    /// All entries of a flow shard.
    #[must_use]
    pub const fn shard(shard: ShardId) -> Self {
        Self { shard, slot: None, host: None }
    }

    /// Narrows the list to one slot.
    #[must_use]
    pub const fn with_slot(self, slot: Option<SlotId>) -> Self {
        Self { slot, ..self }
    }

    fn admits(&self, held: &HeldEntry) -> bool {
        let (a, b) = held.key.ends();
        self.host.is_none_or(|host| a.ip() == host || b.ip() == host)
    }
}

/// The first entries of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct EntryList {
    /// The running node that holds them.
    #[serde(skip)]
    pub node: Option<Peer>,
    /// The entries, in the order of the table.
    pub entries: Vec<Entry>,
    /// Whether the limit has cut nothing off.
    pub is_all: bool,
}

/// A list of a shard's entries that is read one page at a time, all from the same node.
#[derive(Debug)]
pub struct EntryPages {
    client: ClusterClient,
    filter: EntryFilter,
    node: Peer,
    /// First cell of the next page, or `None` after the last page.
    from: Option<u32>,
}

impl EntryPages {
    pub(crate) fn new(client: &ClusterClient, node: Peer, filter: EntryFilter) -> Self {
        Self { client: client.clone(), filter, node, from: Some(0) }
    }

    /// The node that holds the entries.
    #[must_use]
    pub const fn node(&self) -> &Peer {
        &self.node
    }

    /// Returns the next page, or `None` after the last one. A page may be empty.
    ///
    /// # Errors
    /// If the node does not answer, or has no replica of the shard. The next call asks for the same
    /// page again.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Entry>>, StoreError> {
        Ok(self.next_held().await?.map(|page| page.iter().map(Entry::from).collect()))
    }

    /// Does [`Self::next_page`] without decoding the entries.
    pub(crate) async fn next_held(&mut self) -> Result<Option<Vec<HeldEntry>>, StoreError> {
        let Some(from) = self.from else { return Ok(None) };
        let EntryFilter { shard, slot, .. } = self.filter;
        let request = StoreRequest::Scan { shard, from, entries: SCAN_ENTRIES_MAX as u32, slot };
        let Reply { node, answer } =
            self.client.send(To::Node(self.node.address), &request).await?;
        match answer {
            // Without progress the list would never end.
            StoreResponse::Scan(Some(piece)) if piece.next.is_none_or(|next| next > from) => {
                self.from = piece.next;
                Ok(Some(piece.entries.into_iter().filter(|it| self.filter.admits(it)).collect()))
            }
            StoreResponse::Scan(None) if self.client.map().await?.shard(shard).is_none() => {
                Err(StoreError::NoSuchShard)
            }
            StoreResponse::Scan(None) => Err(StoreError::NoReplica { node, shard: Some(shard) }),
            _ => Err(RequestError::Unexpected(node).into()),
        }
    }
}

impl ClusterClient {
    /// Begins a list of entries at the first node that answers. A follower lists the entries that
    /// it has applied.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn entry_pages(&self, filter: EntryFilter) -> Result<EntryPages, RequestError> {
        Ok(EntryPages::new(self, self.map_reply().await?.node, filter))
    }

    /// Returns up to `limit` entries of [`Self::entry_pages`].
    ///
    /// # Errors
    /// If no node answers, or the node has no replica of the shard.
    pub async fn entries(
        &self,
        filter: EntryFilter,
        limit: usize,
    ) -> Result<EntryList, StoreError> {
        let mut pages = self.entry_pages(filter).await?;
        let mut entries = Vec::new();
        while entries.len() <= limit
            && let Some(page) = pages.next_page().await?
        {
            entries.extend(page);
        }
        let is_all = entries.len() <= limit;
        entries.truncate(limit);
        Ok(EntryList { node: Some(pages.node), entries, is_all })
    }
}

impl StoppedStore {
    /// Returns up to `limit` entries of a shard.
    ///
    /// # Errors
    /// If the shard's files cannot be used, or a running node uses them.
    pub fn entries(&self, filter: EntryFilter, limit: usize) -> Result<EntryList, StoreError> {
        let entries_max = if filter.host.is_some() { usize::MAX } else { limit };
        let scan = TableScan { from: 0, entries_max, cells_max: u32::MAX, slot: filter.slot };
        let ScanPiece { entries, next } = self.node.scan(filter.shard, scan)?;
        let mut wanted = entries.iter().filter(|held| filter.admits(held));
        let entries = wanted.by_ref().take(limit).map(Entry::from).collect();
        Ok(EntryList { node: None, entries, is_all: next.is_none() && wanted.next().is_none() })
    }
}
