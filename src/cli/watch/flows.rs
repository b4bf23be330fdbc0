//! `nearstate watch flows`: reads all flows again and again, and prints those that are new.

use super::{Gaps, View, Watch, end_word, protocol_word};
use nearstate_control::{FlowCursor, LIST_MAX, LiveFlow, RequestError};
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

const TITLES: [&str; 9] =
    ["node", "side", "proto", "source", "destination", "translated", "state", "packets", "bytes"];

/// The flows of the last round. Their hashes are enough, and need little memory.
#[derive(Default)]
pub(super) struct NewFlows {
    known: HashSet<u64>,
    hasher: RandomState,
}

impl View for NewFlows {
    async fn round(&mut self, watch: &mut Watch<'_>) -> Result<Gaps, RequestError> {
        let titles = columns(TITLES.map(str::to_owned));
        let mut gaps = Gaps::default();
        let mut open = HashSet::new();
        let mut next = Some(FlowCursor::default());
        while let Some(cursor) = next.filter(|_| !watch.is_done()) {
            let page = watch.client.flows(&watch.filter, cursor, LIST_MAX).await?;
            for flow in &page.flows {
                let hash = self.hasher.hash_one((flow.protocol, flow.source, flow.destination));
                open.insert(hash);
                if self.known.insert(hash) {
                    watch.print(flow, &titles, || line(flow));
                }
            }
            gaps.add(&page.no_answer, &page.without_data);
            next = page.next;
        }
        // The flows of a silent shard have not ended.
        if gaps.no_answer.is_empty() {
            self.known = open;
        }
        Ok(gaps)
    }
}

fn line(flow: &LiveFlow) -> String {
    columns([
        flow.node.clone(),
        flow.side.to_owned(),
        protocol_word(flow.protocol),
        end_word(flow.protocol, flow.source),
        end_word(flow.protocol, flow.destination),
        end_word(flow.protocol, flow.external.or(flow.backend)),
        flow.state.clone(),
        flow.packets.to_string(),
        flow.bytes.to_string(),
    ])
}

fn columns(
    [node, side, protocol, from, to, translated, state, packets, bytes]: [String; 9],
) -> String {
    format!(
        "{node:<6} {side:<7} {protocol:<5} {from:<21} {to:<21} {translated:<21} {state:<11} \
         {packets:>7} {bytes:>10}"
    )
}
