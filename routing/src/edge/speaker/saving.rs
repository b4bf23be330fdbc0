//! Writes sessions to the log, and goes on with those that are there.

use super::Speaker;
use super::import::{EdgeExchange, Places};
use crate::edge::change::{Change, Established, PeerId, SavedSession, Standing};
use crate::edge::state::State;
use crate::speaker::{Ending, Session, Stage};
use crate::tcp::Connection;
use crate::time::Instant;

impl Speaker {
    /// Takes the sessions over. It ends those that the settings no longer allow.
    pub(super) fn resume_sessions(&mut self, now: Instant, state: &State) {
        for (id, SavedSession { standing, streams, debts }) in &state.sessions {
            let Some(&place) = self.peers.places.get(&(*id).into()) else { continue };
            let agreement = standing.agreement.clone();
            let stage = match standing.established.zip(*debts) {
                None => Stage::OpenConfirm(agreement),
                Some((established, debts)) => {
                    let takeovers = established.takeovers.saturating_add(1);
                    let established = Established { takeovers, ..established };
                    Stage::Established(EdgeExchange {
                        // The journals begin with the first news that some session may have lacked.
                        places: Some(Places::default()),
                        is_confirmed: false,
                        ..EdgeExchange::resume(agreement, established, debts)
                    })
                }
            };
            let tcp = Connection::resume(now, &standing.terms, streams);
            let peer = &mut self.peers.all[place];
            peer.sessions = vec![Session::resume(now, tcp, standing.is_outbound, stage)];
            if self.hashes.get(id).is_none_or(|it| it.identity != standing.identity) {
                peer.end_all(now, &Ending::Reconfigured, &mut self.peers.shared);
            }
        }
    }

    /// Adds what the log lacks of the sessions. No segment may have left since their last record.
    pub(super) fn save_sessions(&self, state: &State, changes: &mut Vec<Change>) {
        let is_gone = |id: &&PeerId| !self.peers.places.contains_key(&(**id).into());
        changes.extend(state.sessions.keys().filter(is_gone).map(|id| Change::Session(*id, None)));
        for peer in &self.peers.all {
            let id = PeerId::from(peer.config.neighbour);
            let saved = state.sessions.get(&id);
            let open = peer.sessions.iter().find_map(|it| Some((it, it.agreement()?.clone())));
            let Some((session, agreement)) = open else {
                changes.extend(saved.map(|_| Change::Session(id, None)));
                continue;
            };
            let debts = session.exchange().map(|exchange| exchange.debts);
            let standing = Standing {
                terms: session.tcp.terms(),
                is_outbound: session.is_outbound,
                agreement,
                identity: self.hashes.get(&id).map_or(0, |it| it.identity),
                established: session.exchange().map(|exchange| exchange.established),
            };
            // Without a source, nothing tells a new connection on the same ports from the old one.
            let is_same = |it: &&SavedSession| {
                it.standing == standing && (debts.is_some() || it.streams == session.tcp.streams())
            };
            let Some(saved) = saved.filter(is_same) else {
                let session = SavedSession { standing, streams: session.tcp.streams(), debts };
                changes.push(Change::Session(id, Some(session.into())));
                continue;
            };
            changes.extend(
                session.tcp.streams_beyond(&saved.streams).map(|it| Change::Streams(id, it)),
            );
            changes.extend(debts.filter(|_| debts != saved.debts).map(|it| Change::Debts(id, it)));
        }
    }
}
