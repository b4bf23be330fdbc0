//! Brings each established session in line with the tables and the settings.

use super::Speaker;
use super::export::{Exporter, Written};
use super::import::{Draft, EdgeExchange};
use super::settings::{Hashes, OPTIONAL_IMPORT};
use crate::bgp;
use crate::edge::change::Walk;
use crate::edge::tables::Tables;
use crate::report::Count;
use crate::speaker::{Ending, Journal, Peer, QUEUE_BYTES_MAX, Session, Shared, Stage};
use crate::time::Instant;
use std::time::Duration;

/// The prefixes that all sessions together look at for one record: some milliseconds.
const ROUND_PREFIXES: usize = 32 << 10;
/// A peer that is behind for this long loses its session, since it holds back journals and log.
const LAG_MAX: Duration = Duration::from_secs(300);

const NO_NEXT_HOP: &str = "routes have no next hop, and are not announced: give the peer's \
                           attachment an address of their family";
const TOO_LONG: &str = "routes have more attributes than a message holds, and are not announced";

/// What is left after a round.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backlog {
    /// The first entry with news that some session has not read.
    pub(super) entry: Option<u64>,
    /// Whether a session could write more at once.
    pub(super) has_work: bool,
}

struct Round<'a> {
    now: Instant,
    tables: &'a Tables,
    prefixes_left: usize,
    backlog: Backlog,
}

impl Speaker {
    pub(super) fn write_updates(&mut self, now: Instant, tables: &Tables) -> Backlog {
        let mut round =
            Round { now, tables, prefixes_left: ROUND_PREFIXES, backlog: Backlog::default() };
        let count = self.peers.all.len();
        self.turn = (self.turn + 1) % count.max(1);
        for place in (self.turn..count).chain(0..self.turn) {
            let peer = &mut self.peers.all[place];
            let shared = &mut self.peers.shared;
            let hashes =
                self.hashes.get(&peer.config.neighbour.into()).copied().unwrap_or_default();
            if let Some(index) = peer.established()
                && let Err(ending) = round.serve(peer, index, hashes, shared)
            {
                peer.end(now, index, &ending, shared);
            }
        }
        round.backlog
    }
}

impl Round<'_> {
    fn serve(
        &mut self,
        Peer { sessions, config, journal, .. }: &mut Peer<EdgeExchange>,
        index: usize,
        hashes: Hashes,
        shared: &mut Shared<Draft>,
    ) -> Result<(), Ending> {
        let Session { tcp, stage: Stage::Established(exchange), .. } = &mut sessions[index] else {
            return Ok(());
        };
        exchange.drafted_bytes = 0;
        let counted = self.tables.sources.get(&exchange.established.source);
        if counted.is_some_and(|it| it.is_over || it.accepted > config.prefixes_max.into()) {
            return Err(Ending::TooManyPrefixes);
        }
        follow_settings(exchange, hashes)?.iter().for_each(|message| tcp.send(self.now, message));
        let Some(exporter) = Exporter::new(self.tables, config, exchange) else { return Ok(()) };
        exchange.places.get_or_insert(exporter.ends());
        let has_room = |queued_bytes: usize| queued_bytes < QUEUE_BYTES_MAX;
        while self.prefixes_left > 0
            && has_room(tcp.queued_bytes())
            && let Some(batch) = exporter.next_batch(exchange)
        {
            self.prefixes_left = self.prefixes_left.saturating_sub(batch.work);
            let written = exporter.write(batch);
            written.messages.iter().for_each(|message| tcp.send(self.now, message));
            report(&written, journal, shared);
        }
        let unread = exchange.places.and_then(|places| exporter.unread_entry(places));
        exchange.level_at =
            if unread.is_none() { self.now } else { exchange.level_at.min(self.now) };
        if self.now.since(exchange.level_at) > LAG_MAX {
            return Err(Ending::SendStalled);
        }
        let owes = unread.is_some() || exchange.debts.walk != Walk::Done;
        self.backlog.has_work |= owes && has_room(tcp.queued_bytes());
        self.backlog.entry = self.backlog.entry.into_iter().chain(unread).min();
        Ok(())
    }
}

/// Returns the messages that ask for the peer's routes, if the edge may want more of them.
fn follow_settings(exchange: &mut EdgeExchange, hashes: Hashes) -> Result<Vec<Vec<u8>>, Ending> {
    let EdgeExchange { debts, agreement, places, .. } = exchange;
    let import = debts.import_hash;
    let export = debts.export_hash;
    (debts.import_hash, debts.export_hash) = (hashes.import, hashes.export);
    if places.is_some() && export != hashes.export {
        debts.repairs = true;
        debts.owe_walk();
    }
    match agreement.has_refresh {
        _ if import == hashes.import => Ok(Vec::new()),
        true => Ok(agreement.families.iter().copied().map(bgp::route_refresh).collect()),
        false if (import ^ hashes.import) & !OPTIONAL_IMPORT == 0 => Ok(Vec::new()),
        false => Err(Ending::Reconfigured),
    }
}

fn report(written: &Written, journal: &mut Journal, shared: &mut Shared<Draft>) {
    journal.add(Count::UpdatesSent, written.messages.len() as u64);
    for (example, count, text) in [
        (written.without_hop, Count::NoNextHop, NO_NEXT_HOP),
        (written.too_long, Count::RoutesUnusable, TOO_LONG),
    ] {
        if example.is_some() {
            journal.add(count, 1);
            journal.report_routes(&mut shared.events, text.to_owned(), example);
        }
    }
}
