//! Keeps the routes of a node's peer while that restarts and goes on forwarding (RFC 4724, 4.2).

use super::session::Agreement;
use crate::config::PeerConfig;
use crate::neighbour::{Family, Neighbour};
use crate::rib::{Import, Rib, SourceId};
use crate::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest wait for the End-of-RIB markers of the next session.
pub(crate) const REFILL_TIME: Duration = Duration::from_secs(360);

struct Stale {
    source: SourceId,
    until: Instant,
}

/// The routes of the last session of each peer that restarts.
#[derive(Default)]
pub(super) struct Restarts(BTreeMap<Neighbour, Stale>);

impl Restarts {
    /// Takes over the routes of a lost connection. Returns for how many seconds any stay.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        source: SourceId,
        agreed: &Agreement,
        rib: &mut Rib,
    ) -> Option<u16> {
        let peer = rib.import(source).peer;
        let restart = agreed.restart.filter(|it| it.time_s > 0);
        let time_s = restart.map_or(0, |it| it.time_s);
        self.0.insert(peer, Stale { source, until: now + Duration::from_secs(time_s.into()) });
        self.keep(peer, rib, |family| {
            restart.is_some_and(|it| !it.exceptions.unlisted.contains(family))
        });
        self.0.contains_key(&peer).then_some(time_s)
    }

    /// Keeps the families in which the peer's new session says that it has gone on forwarding.
    pub(super) fn on_return(&mut self, peer: Neighbour, agreed: &Agreement, rib: &mut Rib) {
        self.0.entry(peer).and_modify(|it| it.until = it.until + REFILL_TIME);
        self.keep(peer, rib, |family| {
            let exceptions = agreed.restart.map(|it| [it.exceptions.unlisted, it.exceptions.lost]);
            agreed.families.contains(&family)
                && exceptions.is_some_and(|both| both.iter().all(|it| !it.contains(family)))
        });
    }

    /// Removes a peer's stale routes in all families that do not stay.
    pub(super) fn keep(&mut self, peer: Neighbour, rib: &mut Rib, stays: impl Fn(Family) -> bool) {
        if let Some(&Stale { source, .. }) = self.0.get(&peer)
            && !rib.keep_families(source, stays)
        {
            self.0.remove(&peer);
            rib.end_source(source);
        }
    }

    /// Applies new settings of a peer to its stale routes.
    pub(super) fn reconfigure(&mut self, config: &PeerConfig, rib: &mut Rib) {
        self.keep(config.neighbour, rib, |_| config.helps_restart);
        if let Some(stale) = self.0.get(&config.neighbour) {
            rib.set_import(stale.source, Import::new(config));
        }
    }

    /// Removes the routes of the peers that have not returned in time, and returns these peers.
    pub(super) fn expire(&mut self, now: Instant, rib: &mut Rib) -> Vec<Neighbour> {
        let late = self.0.extract_if(.., |_, stale| stale.until <= now);
        late.inspect(|(_, stale)| rib.end_source(stale.source)).map(|(peer, _)| peer).collect()
    }

    pub(super) fn routes_of(&self, peer: Neighbour, rib: &Rib) -> u64 {
        self.0.get(&peer).map_or(0, |stale| rib.accepted(stale.source))
    }

    pub(super) fn next_deadline(&self) -> Instant {
        self.0.values().map(|stale| stale.until).fold(Instant::NEVER, Instant::min)
    }
}
