//! The routes of failed sessions, which stay during a graceful restart (RFC 4724).

use super::import::EdgeExchange;
use crate::edge::change::{Change, PeerId, SourceId};
use crate::edge::tables::Tables;
use crate::speaker::Peers;
use crate::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest wait for the End-of-RIB markers of the next session.
const REFILL_TIME: Duration = Duration::from_secs(360);

#[derive(Default)]
pub(super) struct Stale {
    since: BTreeMap<SourceId, Instant>,
    pub(super) due_at: Option<Instant>,
}

impl Stale {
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
        let failed = ended.iter().filter(|(_, is_graceful)| !is_graceful).map(|(id, _)| id);
        let failed: Vec<PeerId> = failed.filter_map(peer_of).collect();
        // The same record has added these sources.
        let brief = ended.iter().filter(|(id, _)| peer_of(id).is_none());
        changes.extend(brief.map(|(id, _)| Change::Source(*id, None)));
        let before = std::mem::take(&mut self.since);
        self.due_at = None;
        for (&id, counted) in &tables.sources {
            let source = counted.source;
            let peer = peers.places.get(&source.peer.into()).map(|place| &peers.all[*place]);
            let next = peer.and_then(|peer| peer.exchange());
            if next.is_some_and(|next| next.established.source == id) {
                continue;
            }
            let since = before.get(&id).copied().unwrap_or(now);
            let refill = if next.is_some() { REFILL_TIME } else { Duration::ZERO };
            let until = since + Duration::from_secs(source.restart_time_s.into()) + refill;
            let is_replaced =
                next.is_some_and(|it| it.has_heard_all() || it.agreement.restart.is_none());
            let is_over = peer.is_none() || failed.contains(&source.peer) || now >= until;
            // Only the routes of the last session stay (RFC 4724, 4.2), or they would pile up.
            let is_older =
                ended.iter().any(|(it, _)| *it != id && peer_of(it) == Some(source.peer));
            if is_over || is_older || is_replaced || counted.accepted == 0 {
                changes.push(Change::Source(id, None));
            } else {
                self.since.insert(id, since);
                self.due_at = Some(self.due_at.map_or(until, |at| at.min(until)));
            }
        }
    }
}
