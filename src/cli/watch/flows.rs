//! `nearstate watch flows`: reads all flows again and again, and prints those that are new.

use super::{Gaps, View, Watch, end_word, protocol_word};
use nearstate_control::{FlowCursor, LIST_MAX, LiveFlow, RequestError};
use nearstate_store::ShardId;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::mem::take;

const TITLES: [&str; 9] =
    ["node", "side", "proto", "source", "destination", "translated", "state", "packets", "bytes"];

/// The flows of the last round. Their hashes are enough, and need little memory.
#[derive(Default)]
pub(super) struct NewFlows {
    known: HashMap<u64, Sighting>,
    hasher: RandomState,
}

/// Where a flow was listed last.
struct Sighting {
    shard: ShardId,
    is_of_this_round: bool,
}

impl NewFlows {
    /// Records a listed flow. Returns whether it is new.
    fn note(&mut self, flow: impl Hash, shard: ShardId) -> bool {
        let sighting = Sighting { shard, is_of_this_round: true };
        self.known.insert(self.hasher.hash_one(flow), sighting).is_none()
    }

    /// Forgets the flows that the round has not listed. Those of silent shards have not ended.
    fn end_round(&mut self, silent: &[ShardId]) {
        self.known.retain(|_, it| take(&mut it.is_of_this_round) || silent.contains(&it.shard));
    }
}

impl View for NewFlows {
    async fn round(&mut self, watch: &mut Watch<'_>) -> Result<Gaps, RequestError> {
        let titles = columns(TITLES.map(str::to_owned));
        let mut gaps = Gaps::default();
        let mut silent = Vec::new();
        let mut next = Some(FlowCursor::default());
        while let Some(cursor) = next.filter(|_| !watch.is_done()) {
            let page = watch.client.flows(&watch.filter, cursor, LIST_MAX).await?;
            for flow in &page.flows {
                if self.note((flow.protocol, flow.source, flow.destination), flow.shard) {
                    watch.print(flow, &titles, || line(flow));
                }
            }
            gaps.add(&page.no_answer, &page.without_data);
            silent.extend(page.no_answer);
            next = page.next;
        }
        self.end_round(&silent);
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
        end_word(flow.protocol, flow.backend.or(flow.external)),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_flows_are_forgotten_while_those_of_a_silent_shard_are_kept() {
        let [silent, heard] = [1, 2].map(ShardId);
        let mut view = NewFlows::default();
        assert!(view.note("quiet", silent) && view.note("open", heard) && view.note("ends", heard));
        view.end_round(&[]);
        assert!(!view.note("open", heard));
        view.end_round(&[silent]);
        assert!(!view.note("quiet", silent) && !view.note("open", heard));
        assert!(view.note("ends", heard), "it has begun again");
    }
}
