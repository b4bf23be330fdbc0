//! `nearstate watch drops`: prints the drops that the nodes have logged since the last round.

use super::{Gaps, View, Watch, end_word, protocol_word};
use nearstate_control::{DropCursor, LIST_MAX, RecentDrop, RequestError};
use nearstate_store::host::clock::wall_ms;
use std::time::{Duration, UNIX_EPOCH};

const TITLES: [&str; 7] = ["time", "node", "side", "proto", "source", "destination", "reason"];

/// The place up to which drops have been printed.
pub(super) struct NewDrops {
    cursor: Option<DropCursor>,
    /// When the watch began, in milliseconds since 1970.
    began_ms: u64,
    /// The nodes without an answer in the last round. The cursor may have no place for them.
    silent: Vec<String>,
}

impl NewDrops {
    pub(super) fn begin() -> Self {
        eprintln!("note: this is a sample; `nearstate status` counts all dropped packets");
        Self { cursor: None, began_ms: wall_ms(), silent: Vec::new() }
    }

    /// Whether a listed drop is from before the watch.
    fn is_old(&self, node: &String, at_ms: u64) -> bool {
        self.silent.contains(node) && at_ms < self.began_ms
    }
}

impl View for NewDrops {
    async fn round(&mut self, watch: &mut Watch<'_>) -> Result<Gaps, RequestError> {
        // A script that waits for a drop must not get one of yesterday.
        let limit = if self.cursor.is_some() || watch.options.once { LIST_MAX } else { 0 };
        let cursor = self.cursor.clone().unwrap_or_default();
        let mut list = watch.client.recent_drops(&watch.filter, &cursor, limit).await?;
        list.drops.retain(|drop| !self.is_old(&drop.node, drop.at_ms));
        let wanted = watch.options.count.filter(|_| watch.options.once).unwrap_or(u64::MAX);
        let titles = columns(TITLES.map(str::to_owned));
        for drop in list.drops.iter().take(wanted as usize).rev() {
            watch.print(drop, &titles, || line(drop));
        }
        let mut gaps = Gaps::default();
        gaps.add(&list.no_answer, &list.without_data);
        (self.cursor, self.silent) = (Some(list.next), list.no_answer);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_silent_adds_only_drops_since_the_start_of_the_watch() {
        let [silent, heard] = ["n1", "n2"].map(str::to_owned);
        let view = NewDrops { cursor: None, began_ms: 5_000, silent: vec![silent.clone()] };
        assert!(view.is_old(&silent, 4_999) && !view.is_old(&silent, 5_000));
        assert!(!view.is_old(&heard, 4_999), "the cursor decides, even if the clock was set back");
    }
}
