//! `nearstate watch drops`: prints the drops that the nodes have logged since the last round.

use super::{Gaps, Place, View, Watch, end_word, protocol_word, time_word};
use nearstate_control::{RecentDrop, RequestError};

const TITLES: [&str; 7] = ["time", "node", "side", "proto", "source", "destination", "reason"];

/// The place up to which drops have been printed.
pub(super) struct NewDrops(Place);

impl NewDrops {
    pub(super) fn begin() -> Self {
        eprintln!("note: this is a sample; `nearstate status` counts all dropped packets");
        Self(Place::begin())
    }
}

impl View for NewDrops {
    async fn round(&mut self, watch: &mut Watch<'_>) -> Result<Gaps, RequestError> {
        let cursor = self.0.cursor();
        let limit = self.0.limit(watch);
        let mut list = watch.client.recent_drops(&watch.filter, &cursor, limit).await?;
        list.drops.retain(|drop| !self.0.is_old(&drop.node, drop.at_ms));
        let titles = columns(TITLES.map(str::to_owned));
        for drop in list.drops.iter().take(watch.newest_wanted()).rev() {
            watch.print(drop, &titles, || line(drop));
        }
        Ok(self.0.advance(list.next, list.no_answer, &list.without_data))
    }
}

fn line(drop: &RecentDrop) -> String {
    columns([
        time_word(drop.at_ms),
        drop.node.clone(),
        drop.side.to_owned(),
        protocol_word(drop.protocol),
        end_word(drop.protocol, drop.source),
        end_word(drop.protocol, drop.destination),
        drop.reason.clone(),
    ])
}

fn columns([time, node, side, protocol, from, to, reason]: [String; 7]) -> String {
    format!("{time:<24} {node:<6} {side:<7} {protocol:<5} {from:<21} {to:<21} {reason}")
}
