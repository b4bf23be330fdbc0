//! Finds the flows and hosts with the most bytes.
//!
//! That needs all entries, and one step reads only a part of a large table. So a watch keeps for
//! each shard the result of the last complete pass, while the next pass goes on.

use super::flows::LiveFlow;
use super::{Gap, SCAN_TIME, owner_of};
use crate::client::{ClusterClient, RequestError};
use crate::numbers;
use crate::store::requests::flow_shards;
use core::cmp::Reverse;
use futures::future::join_all;
use nearstate_nf_node::service::live::{Filter, FlowsPiece, LiveQuestion, TOP_MAX, TopHost};
use nearstate_placement::Member;
use nearstate_store::{NodeId, ShardId};
use serde::Serialize;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Most hosts that a pass keeps sums for.
const HOSTS_KEPT: usize = 2_048;

/// The largest flows and hosts, by their bytes since each flow began.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct TopReport {
    /// The flows, the largest first.
    pub flows: Vec<LiveFlow>,
    /// The hosts that have opened flows, the largest first. If a shard has hundreds of hosts, the
    /// sums may lack small flows.
    pub hosts: Vec<TopHost>,
    /// The share of the answering shards' entries that the report rests on. 1 means all.
    pub coverage: f64,
    /// Shards that are missing, because their owner did not answer.
    #[serde(serialize_with = "numbers::shards")]
    pub no_answer: Vec<ShardId>,
    /// Shards that are missing, because their owner is of an earlier release.
    #[serde(serialize_with = "numbers::shards")]
    pub without_data: Vec<ShardId>,
}

/// A search for the largest flows and hosts that goes on with each step.
#[derive(Debug)]
pub struct TopWatch {
    client: ClusterClient,
    filter: Filter,
    shards: BTreeMap<ShardId, ShardTop>,
}

/// The largest flows and hosts in some parts of tables.
#[derive(Clone, Debug, Default)]
struct Largest {
    flows: Vec<LiveFlow>,
    hosts: Vec<TopHost>,
}

impl Largest {
    fn add(&mut self, other: Self) {
        self.flows.extend(other.flows);
        self.flows.sort_by_key(|flow| (Reverse(flow.bytes), flow.source, flow.destination));
        self.flows.truncate(TOP_MAX);
        self.hosts.extend(other.hosts);
        self.hosts = TopHost::largest(core::mem::take(&mut self.hosts), HOSTS_KEPT);
    }
}

/// The search in one shard.
#[derive(Debug, Default)]
struct ShardTop {
    /// The node that the present pass reads.
    owner: Option<NodeId>,
    /// The next cell of the present pass.
    from: u32,
    present: Largest,
    entries_read: u64,
    entries: u64,
    complete: Option<Largest>,
    /// When the owner was last asked, and why it gave no data.
    asked: Option<Instant>,
    gap: Option<Gap>,
}

impl ShardTop {
    /// Begins a pass at a node.
    fn begin(&mut self, owner: NodeId) {
        (self.owner, self.from, self.entries_read) = (Some(owner), 0, 0);
        self.present = Largest::default();
    }

    fn add(&mut self, owner: &Member, shard: ShardId, piece: FlowsPiece) {
        let flows = piece.flows.into_iter().map(|flow| LiveFlow::new(owner, shard, flow));
        self.present.add(Largest { flows: flows.collect(), hosts: piece.hosts });
        self.entries = piece.entries;
        self.entries_read = self.entries_read.saturating_add(piece.entries_read);
        match piece.next {
            Some(next) => self.from = next,
            None => {
                self.complete = Some(core::mem::take(&mut self.present));
                self.begin(owner.id);
            }
        }
    }

    /// Returns the number of entries that no pass has read. It is 0 only after a complete pass.
    fn entries_left(&self) -> u64 {
        let left = self.entries.saturating_sub(self.entries_read).max(1);
        if self.complete.is_some() { 0 } else { left }
    }
}

impl TopWatch {
    /// Reads the next part of each table. Returns at most `limit` and [`TOP_MAX`] flows and hosts.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn next(&mut self, limit: usize) -> Result<TopReport, RequestError> {
        // An outage that has outlasted one wait must not slow each further step.
        if self.shards.values().any(|top| matches!(top.gap, Some(Gap::NoAnswer))) {
            return self.step(limit).await;
        }
        let client = self.client.clone();
        let watch = tokio::sync::Mutex::new(self);
        let step = || async { watch.lock().await.step(limit).await };
        client.until_settled(step, |it| it.no_answer.is_empty()).await
    }

    async fn step(&mut self, limit: usize) -> Result<TopReport, RequestError> {
        let map = self.client.map().await?;
        let client = &self.client;
        let filter = &self.filter;
        for flow_shard in flow_shards(&map) {
            self.shards.entry(flow_shard.shard).or_default();
        }
        let is_excluded = |owner: &Member| !filter.admits_node(&owner.name);
        self.shards.retain(|shard, _| !owner_of(&map, *shard).is_some_and(is_excluded));
        let mut by_owner = BTreeMap::new();
        for (shard, top) in &mut self.shards {
            match owner_of(&map, *shard) {
                Some(it) => by_owner.entry(it.id).or_insert((it, Vec::new())).1.push((*shard, top)),
                None => top.gap = Some(Gap::NoAnswer),
            }
        }
        let mut steps = Vec::new();
        for (owner, shards) in by_owner.into_values() {
            steps.push(step_at(client, filter, owner, shards));
        }
        join_all(steps).await;
        Ok(self.report(limit.min(TOP_MAX)))
    }

    fn report(&self, limit: usize) -> TopReport {
        let mut report = TopReport::default();
        let mut all = Largest::default();
        let mut entries = 0.0;
        let mut left = 0.0;
        for (shard, top) in &self.shards {
            match top.gap {
                Some(Gap::NoAnswer) => report.no_answer.push(*shard),
                Some(Gap::WithoutData) => report.without_data.push(*shard),
                None => {
                    all.add(top.complete.as_ref().unwrap_or(&top.present).clone());
                    entries += top.entries.max(1) as f64;
                    left += top.entries_left() as f64;
                }
            }
        }
        all.flows.truncate(limit);
        all.hosts.truncate(limit);
        let coverage = 1.0 - left / f64::max(entries, 1.0);
        TopReport { flows: all.flows, hosts: all.hosts, coverage, ..report }
    }
}

/// Reads one part of each table of an owner. Tables that get no turn are first at the next step.
async fn step_at(
    client: &ClusterClient,
    filter: &Filter,
    owner: &Member,
    mut shards: Vec<(ShardId, &mut ShardTop)>,
) {
    let deadline = Instant::now() + SCAN_TIME;
    shards.sort_by_key(|(_, top)| top.asked);
    for (shard, top) in shards {
        if top.owner != Some(owner.id) {
            top.begin(owner.id);
        }
        let from = top.from;
        let question = LiveQuestion::TopFlows { filter: filter.clone(), shard: shard.0, from };
        let piece = client.read_piece(owner, &question, from).await;
        top.gap = piece.map(|piece| top.add(owner, shard, piece)).err();
        top.asked = Some(Instant::now());
        if Instant::now() >= deadline {
            return;
        }
    }
}

impl ClusterClient {
    /// Begins a search for the flows and hosts with the most bytes. It asks no node yet.
    #[must_use]
    pub fn top_watch(&self, filter: Filter) -> TopWatch {
        TopWatch { client: self.clone(), filter, shards: BTreeMap::new() }
    }

    /// Returns the first step of [`Self::top_watch`]. It sees only a part of large tables.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn top(&self, filter: &Filter, limit: usize) -> Result<TopReport, RequestError> {
        self.top_watch(filter.clone()).next(limit).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Target;
    use nearstate_placement::MemberState;
    use serde_json::json;

    #[test]
    fn a_report_grows_with_the_first_pass_and_then_has_the_last_complete_one() {
        let owner = Member {
            id: NodeId(1),
            name: "n1".to_owned(),
            address: ([127, 0, 0, 1], 1).into(),
            ports: Vec::new(),
            state: MemberState::Alive,
        };
        let client = ClusterClient::new(Target::new("test", Vec::new()));
        let mut watch = client.top_watch(Filter::default());
        let mut step = |bytes: u64, next: Option<u32>| {
            let host = json!({"address": "10.0.0.1", "flows": 1, "packets": 1, "bytes": bytes});
            let piece = json!({"hosts": [host], "next": next, "entries_read": 50, "entries": 100});
            let piece = serde_json::from_value(piece).unwrap();
            watch.shards.entry(ShardId(1)).or_default().add(&owner, ShardId(1), piece);
            let report = watch.report(10);
            (report.hosts[0].bytes, report.coverage)
        };
        assert_eq!(step(10, Some(64)), (10, 0.5));
        assert_eq!(step(20, None), (30, 1.0));
        assert_eq!(step(100, Some(64)), (30, 1.0));
        assert_eq!(step(200, None), (300, 1.0));
    }
}
