//! The routes of failed sessions, which stay during a graceful restart (RFC 4724).

use super::import::{Aftermath, EdgeExchange};
use super::purge::Purge;
use crate::edge::change::{Change, PeerId, SourceId};
use crate::edge::tables::{Counted, Tables};
use crate::neighbour::{Families, Family};
use crate::speaker::{Peers, REFILL_TIME};
use crate::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Stale {
    all: BTreeMap<SourceId, Kept>,
    pub(super) due_at: Option<Instant>,
}

/// A source without a session.
#[derive(Clone, Copy, Debug)]
struct Kept {
    since: Instant,
    /// A later speaker does not know that, and keeps all families.
    is_peer_restart: bool,
    purge: Purge,
}

impl Kept {
    /// Whether the routes of a family must go (RFC 4724, 4.2). `next` is the peer's new session.
    fn drops(
        &self,
        old: &Counted,
        next: Option<(&EdgeExchange, &Counted)>,
        family: Family,
    ) -> bool {
        let is_denied = |(exchange, new): (&EdgeExchange, &Counted)| {
            let lists_none = exchange.agreement.restart.is_none_or(|it| !it.forwards);
            lists_none
                || new.exceptions.unlisted.contains(family)
                || new.exceptions.lost.contains(family)
        };
        next.is_some_and(|(it, _)| it.has_heard_all(family) || it.agreement.restart.is_none())
            || self.is_peer_restart
                && (old.exceptions.unlisted.contains(family) || next.is_some_and(is_denied))
    }
}

impl Stale {
    /// Adds the next withdrawals of single families, before any new route of the record.
    pub(super) fn purge(&mut self, tables: &Tables, changes: &mut Vec<Change>) {
        if let Some((id, kept)) = self.all.iter_mut().find(|(_, kept)| !kept.purge.is_done) {
            kept.purge.add_piece(*id, tables, changes);
        }
    }

    /// Adds the removal of each source that has no session, and no reason to stay.
    pub(super) fn review(
        &mut self,
        now: Instant,
        tables: &Tables,
        peers: &mut Peers<EdgeExchange>,
        changes: &mut Vec<Change>,
    ) {
        let ended = std::mem::take(&mut peers.shared.routes.ended);
        let peer_of = |id: &SourceId| tables.sources.get(id).map(|it| it.source.peer);
        let failed = ended.iter().filter(|it| it.1 == Aftermath::Removal).map(|(id, _)| id);
        let failed: Vec<PeerId> = failed.filter_map(peer_of).collect();
        // The same record has added these sources.
        let brief = ended.iter().filter(|(id, _)| peer_of(id).is_none());
        changes.extend(brief.map(|(id, _)| Change::Source(*id, None)));
        let before = std::mem::take(&mut self.all);
        self.due_at = None;
        for (&id, counted) in &tables.sources {
            let source = counted.source;
            let peer = peers.places.get(&source.peer.into()).map(|place| &peers.all[*place]);
            let next = peer.and_then(|peer| peer.exchange());
            if next.is_some_and(|next| next.established.source == id) {
                continue;
            }
            let mut kept = before.get(&id).copied().unwrap_or_else(|| Kept {
                since: now,
                is_peer_restart: ended.contains(&(id, Aftermath::PeerRestart)),
                purge: Purge::new(source.peer.table, Families::default()),
            });
            let refill = if next.is_some() { REFILL_TIME } else { Duration::ZERO };
            let until = kept.since + Duration::from_secs(source.restart_time_s.into()) + refill;
            // The tables get the source of a new session with the next record.
            let next = next.and_then(|it| Some((it, tables.sources.get(&it.established.source)?)));
            let is_replaced = Family::ALL.into_iter().all(|it| kept.drops(counted, next, it));
            let is_over = peer.is_none() || failed.contains(&source.peer) || now >= until;
            // Only the routes of the last session stay (RFC 4724, 4.2), or they would pile up.
            let is_older =
                ended.iter().any(|(it, _)| *it != id && peer_of(it) == Some(source.peer));
            if is_over || is_older || is_replaced || counted.accepted == 0 {
                changes.push(Change::Source(id, None));
                continue;
            }
            let dropped = Families::with(|it| kept.drops(counted, next, it));
            if dropped != kept.purge.families && !dropped.is_empty() {
                kept.purge = Purge::new(source.peer.table, dropped);
            }
            let due = if kept.purge.is_done { until } else { now };
            self.all.insert(id, kept);
            self.due_at = Some(self.due_at.map_or(due, |at| at.min(due)));
        }
    }
}
