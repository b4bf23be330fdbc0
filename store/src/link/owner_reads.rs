//! Reads from the owners of all shards, for one packet thread, by the fastest way available. Tables
//! that can be mapped on this host are read in place. Others are read by the network card, if both
//! nodes have one. All other owners are asked over TCP, also if a faster way has failed.
//!
//! No function blocks. Memory is mapped and allocated only when an owner has changed.

use super::rdma::card_reads::Asked;
use super::rdma::peer_cards::PeerCards;
use super::remote_read::{
    Found, LinkReads, MappedTable, RemoteAnswer, RemoteError, RemoteFull, RemoteReads,
};
use crate::host::region::Region;
use crate::key::Key;
use crate::link::ReadGrant;
use crate::table::layout::KeyHash;
use crate::table::reader::{RegionIdentity, TableReader};
use crate::types::{ShardId, SlotId, Time};
use std::sync::Arc;

/// The table of another process.
#[derive(Debug)]
enum OwnerTable {
    /// The table is mapped read-only.
    Mapped(MappedTable),
    /// The region named by this read lease cannot be mapped or is invalid.
    Unusable(Arc<ReadGrant>),
}

impl OwnerTable {
    fn open(cluster: u64, shard: ShardId, grant: Arc<ReadGrant>) -> Self {
        let identity = RegionIdentity { cluster, shard };
        let reader = Region::open_read_only(&grant.path)
            .ok()
            .and_then(|region| TableReader::open(Arc::new(region), identity).ok());
        match reader {
            Some(reader) => Self::Mapped(MappedTable::new(reader, grant)),
            None => Self::Unusable(grant),
        }
    }
}

/// Returns whether two read leases refer to the same region. A renewal keeps its read lease.
fn names_same_region(old: &Arc<ReadGrant>, grant: &Arc<ReadGrant>) -> bool {
    Arc::ptr_eq(old, grant) || (old.generation == grant.generation && old.path == grant.path)
}

/// Reads from the owners of all shards.
#[derive(Debug)]
pub struct OwnerReads {
    cluster: u64,
    /// Tables by shard number, each with the number of its read lease.
    tables: Vec<(u64, Option<OwnerTable>)>,
    link: LinkReads,
    maps: bool,
    cards: Option<PeerCards>,
    /// When [`Self::look_at_owners`] looks next, and until when it does without reads.
    next_look: Time,
    kept_until: Option<Time>,
}

/// Interval between two looks whether all owners can be read.
const LOOK_MS: u64 = 10;
/// Time without reads after which read leases are no longer renewed.
const KEPT_MS: u64 = 60_000;

/// How a read was answered that was not answered at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredBy {
    /// The owner answered over TCP.
    Owner,
    /// This node's network card read the owner's memory.
    Card,
}

impl OwnerReads {
    /// Returns reads of all shards below `shards`. `maps` tells whether memory of other processes
    /// may be mapped.
    #[must_use]
    pub fn new(cluster: u64, shards: usize, link: LinkReads, maps: bool) -> Self {
        let tables = (0..shards).map(|_| (0, None)).collect();
        Self { cluster, tables, link, maps, cards: None, next_look: Time(0), kept_until: None }
    }

    /// Adds reads by network card.
    #[must_use]
    pub fn with_cards(self, cards: Option<PeerCards>) -> Self {
        Self { cards, ..self }
    }

    /// Whether memory of other processes may be mapped.
    #[must_use]
    pub const fn maps(&self) -> bool {
        self.maps
    }

    /// Whether a network card can read from a shard's owner.
    pub fn has_card(&mut self, shard: ShardId) -> bool {
        let Some(cards) = &self.cards else { return false };
        self.link.grant(shard).is_some_and(|grant| cards.reaches(&grant))
    }

    /// Whether a network card is reading. It rings no bell, so the thread must poll.
    #[inline]
    #[must_use]
    pub fn must_poll(&self) -> bool {
        self.cards.as_ref().is_some_and(PeerCards::has_reads)
    }

    /// Keeps read leases of all shards, mappings of their tables and connections between cards, so
    /// that the first packet of a flow is as fast as the others.
    fn look_at_owners(&mut self, now: Time) {
        if (!self.maps && self.cards.is_none())
            || now < self.next_look
            || now > *self.kept_until.get_or_insert(now.plus_ms(KEPT_MS))
        {
            return;
        }
        self.next_look = now.plus_ms(LOOK_MS);
        for shard in (0..self.tables.len()).map(|shard| ShardId(shard as u16)) {
            let is_mapped = self.at_hand(shard).is_some();
            if let Some(cards) = self.cards.as_mut().filter(|_| !is_mapped)
                && let Some(grant) = self.link.grant(shard)
            {
                cards.connect(&grant, now);
            }
        }
    }

    /// Posts a read to the network card. Returns whether an answer follows.
    fn post_to_card(&mut self, asked: Asked, now: Time) -> bool {
        let Some(cards) = &mut self.cards else { return false };
        self.kept_until = Some(now.plus_ms(KEPT_MS));
        let grant = self.link.grant(asked.shard);
        grant.is_some_and(|grant| cards.post(asked, &grant, now))
    }

    /// Returns the next answer like [`RemoteReads::poll`], and how the read was answered.
    pub fn poll_answer(&mut self) -> Option<(RemoteAnswer, AnsweredBy)> {
        while let Some((asked, found)) = self.cards.as_mut().and_then(PeerCards::poll) {
            let Asked { token, shard, slot, key, deadline } = asked;
            if let Some(found) = found {
                return Some((RemoteAnswer { token, found: Ok(found) }, AnsweredBy::Card));
            }
            let wanted = (&key, KeyHash::UNKNOWN);
            let times = (deadline, deadline);
            if self.link.post(token, (shard, slot), wanted, times).is_err() {
                let found = Err(RemoteError::NoAnswer);
                return Some((RemoteAnswer { token, found }, AnsweredBy::Card));
            }
        }
        self.link.poll().map(|answer| (answer, AnsweredBy::Owner))
    }

    /// Returns the mapped table of a shard's owner, if any. For prefetches only: its read lease may
    /// have ended.
    #[inline]
    #[must_use]
    pub fn mapped(&self, shard: ShardId) -> Option<&MappedTable> {
        match &self.tables.get(usize::from(shard.0))?.1 {
            Some(OwnerTable::Mapped(table)) => Some(table),
            _ => None,
        }
    }

    /// Returns the table of a shard's owner under the current read lease. Maps the table if it is
    /// new.
    #[inline]
    pub fn at_hand(&mut self, shard: ShardId) -> Option<&MappedTable> {
        if !self.maps {
            return None;
        }
        let version = self.link.grant_version(shard)?;
        if self.tables.get(usize::from(shard.0))?.0 == version {
            return self.mapped(shard);
        }
        self.map_table(shard, version)
    }

    /// Maps a table for which there is a new read lease. Its number is `version` or later.
    #[cold]
    fn map_table(&mut self, shard: ShardId, version: u64) -> Option<&MappedTable> {
        let grant = self.link.grant(shard)?;
        let (known, place) = self.tables.get_mut(usize::from(shard.0))?;
        *known = version;
        match place {
            Some(OwnerTable::Mapped(table)) if names_same_region(table.grant(), &grant) => {
                table.renew(grant);
            }
            Some(OwnerTable::Unusable(old)) if names_same_region(old, &grant) => {}
            _ => *place = Some(OwnerTable::open(self.cluster, shard, grant)),
        }
        match place {
            Some(OwnerTable::Mapped(table)) => Some(table),
            _ => None,
        }
    }
}

impl RemoteReads for OwnerReads {
    fn post(
        &mut self,
        token: u64,
        of: (ShardId, SlotId),
        wanted: (&Key, KeyHash),
        times: (Time, Time),
    ) -> Result<Option<Found>, RemoteFull> {
        // If the mapped table cannot be read for any reason, the owner is asked.
        if let Some(Ok(found)) = self.at_hand(of.0).map(|table| table.read(times.0, of.1, wanted)) {
            return Ok(Some(found));
        }
        let asked = Asked { token, shard: of.0, slot: of.1, key: *wanted.0, deadline: times.1 };
        if self.post_to_card(asked, times.0) {
            return Ok(None);
        }
        self.link.post(token, of, wanted, times)
    }

    fn flush(&mut self, now: Time) {
        self.link.flush(now);
        self.look_at_owners(now);
        if let Some(cards) = &mut self.cards {
            cards.flush(now);
        }
    }

    fn poll(&mut self) -> Option<RemoteAnswer> {
        self.poll_answer().map(|(answer, _)| answer)
    }
}
