//! `nearstate watch drops`: prints the drops that the nodes have logged since the last round.

use super::{Gaps, View, Watch, end_word, protocol_word};
use nearstate_control::{DropCursor, LIST_MAX, RecentDrop, RequestError};
use std::time::{Duration, UNIX_EPOCH};

const TITLES: [&str; 7] = ["time", "node", "side", "proto", "source", "destination", "reason"];

/// The place up to which drops have been printed.
pub(super) struct NewDrops(Option<DropCursor>);

impl NewDrops {
    pub(super) fn begin() -> Self {
        eprintln!("note: this is a sample; `nearstate status` counts all dropped packets");
        Self(None)
    }
}

impl View for NewDrops {
    async fn round(&mut self, watch: &mut Watch<'_>) -> Result<Gaps, RequestError> {
        // A script that waits for a drop must not get one of yesterday.
        let limit = if self.0.is_some() || watch.options.once { LIST_MAX } else { 0 };
        let cursor = self.0.clone().unwrap_or_default();
        let list = watch.client.recent_drops(&watch.filter, &cursor, limit).await?;
        let wanted = watch.options.count.filter(|_| watch.options.once).unwrap_or(u64::MAX);
        let titles = columns(TITLES.map(str::to_owned));
        for drop in list.drops.iter().take(wanted as usize).rev() {
            watch.print(drop, &titles, || line(drop));
        }
        let mut gaps = Gaps::default();
        gaps.add(&list.no_answer, &list.without_data);
        self.0 = Some(list.next);
        Ok(gaps)
    }
}

fn line(drop: &RecentDrop) -> String {
    columns([
        humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(drop.at_ms))
            .to_string(),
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
