//! Reads and resets the counts of the meter. Both search all tables, at the pace of their owners.

use crate::client::{ClusterClient, Owners, RequestError, To};
use crate::numbers;
use crate::store::requests::{OwnedShard, flow_shards};
use core::cmp::Reverse;
use nearstate_nf_node::MeterReading;
use nearstate_nf_node::service::live::{LiveQuestion, PacedScan};
use nearstate_placement::limits::END_KEYS_MAX;
use nearstate_placement::messages::store_api::{StoreRequest, StoreResponse};
use nearstate_placement::{Member, Side};
use nearstate_store::{Key, ShardId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::IpAddr;
use utoipa::ToSchema;

/// The traffic of a class, or of one host in it. Packets from inside go out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct MeterCount {
    /// The name of the class.
    pub class: String,
    /// The host, or `None` for the whole class.
    #[schema(value_type = Option<String>)]
    pub host: Option<IpAddr>,
    /// Packets from inside.
    pub packets_out: u64,
    /// Their bytes, with the Ethernet headers.
    pub bytes_out: u64,
    /// Packets from outside.
    pub packets_in: u64,
    /// Their bytes, with the Ethernet headers.
    pub bytes_in: u64,
}

/// What the meter has counted, up to about 8 s ago.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct MeterReport {
    /// The totals of the classes, by name.
    pub classes: Vec<MeterCount>,
    /// The hosts, with the most bytes first.
    pub hosts: Vec<MeterCount>,
    /// Whether the list of hosts is complete.
    pub is_all: bool,
    /// Shards for which the owner did not answer.
    #[serde(serialize_with = "numbers::shards")]
    #[schema(value_type = Vec<u16>)]
    pub no_answer: Vec<ShardId>,
}

type Readings = BTreeMap<Key, MeterReading>;

/// The counts that a search has found.
#[doc(hidden)]
pub struct ReadCounts<'a> {
    /// Their sums.
    pub report: MeterReport,
    client: &'a ClusterClient,
    owners: Owners<'a>,
    by_shard: BTreeMap<ShardId, Readings>,
}

impl ReadCounts<'_> {
    /// Deletes the counts, and returns the shards that may have kept theirs.
    pub async fn delete(&mut self) -> Vec<ShardId> {
        let mut kept = Vec::new();
        for (&shard, readings) in &self.by_shard {
            let end = |owner| self.client.end_readings(owner, shard, readings);
            if self.owners.ask(shard, end).await.is_none() {
                kept.push(shard);
            }
        }
        kept
    }
}

impl MeterCount {
    const fn add(&mut self, reading: &MeterReading) {
        let (packets, bytes) = match reading.side {
            Side::Inside => (&mut self.packets_out, &mut self.bytes_out),
            Side::Outside => (&mut self.packets_in, &mut self.bytes_in),
        };
        *packets = packets.saturating_add(reading.packets);
        *bytes = bytes.saturating_add(reading.bytes);
    }
}

impl MeterReport {
    fn new(by_shard: &BTreeMap<ShardId, Readings>, no_answer: Vec<ShardId>) -> Self {
        // A slot that moves during the search is found in two shards.
        let readings: BTreeMap<_, _> = by_shard.values().flatten().collect();
        let mut sums = BTreeMap::new();
        for reading in readings.values() {
            for host in [None].into_iter().chain(reading.host.map(Some)) {
                let new =
                    || MeterCount { class: reading.class.clone(), host, ..Default::default() };
                sums.entry((&reading.class, host)).or_insert_with(new).add(reading);
            }
        }
        let (classes, mut hosts): (Vec<_>, _) =
            sums.into_values().partition(|it| it.host.is_none());
        hosts.sort_by_key(|it| Reverse(it.bytes_out.saturating_add(it.bytes_in)));
        Self { classes, hosts, is_all: true, no_answer }
    }

    /// Returns a report that only names the shards without an answer.
    #[doc(hidden)]
    #[must_use]
    pub fn without_counts(no_answer: Vec<ShardId>) -> Self {
        Self { no_answer, ..Self::default() }
    }

    /// Keeps only the counts of one host, if given, and at most `limit` counts of hosts.
    #[must_use]
    pub fn narrowed(mut self, host: Option<IpAddr>, limit: usize) -> Self {
        self.hosts.retain(|count| host.is_none() || count.host == host);
        self.is_all &= self.hosts.len() <= limit;
        self.hosts.truncate(limit);
        self
    }
}

impl ClusterClient {
    /// Returns the counts of all classes and hosts.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn meter(&self) -> Result<MeterReport, RequestError> {
        Ok(self.read_meter().await?.report)
    }

    /// Returns the counts, and deletes them. Packets of the last seconds are then in no report.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn reset_meter(&self) -> Result<MeterReport, RequestError> {
        let mut counts = self.read_meter().await?;
        let kept = counts.delete().await;
        counts.report.no_answer.extend(kept);
        counts.report.no_answer.sort_unstable();
        Ok(counts.report)
    }

    /// Reads the counts for a caller that stores the report before it deletes them.
    ///
    /// # Errors
    /// If no node answers.
    #[doc(hidden)]
    pub async fn read_meter(&self) -> Result<ReadCounts<'_>, RequestError> {
        let mut owners = self.owners().await?;
        let mut by_shard = BTreeMap::new();
        let mut no_answer = Vec::new();
        for OwnedShard { shard, .. } in flow_shards(owners.map()) {
            match self.readings_of(&mut owners, shard).await {
                Some(readings) => drop(by_shard.insert(shard, readings)),
                None => no_answer.push(shard),
            }
        }
        let report = MeterReport::new(&by_shard, no_answer);
        Ok(ReadCounts { report, client: self, owners, by_shard })
    }

    /// Repeats only a failed question, because a table takes a minute. A new owner begins anew.
    async fn readings_of(&self, owners: &mut Owners<'_>, shard: ShardId) -> Option<Readings> {
        let mut readings = Readings::new();
        let mut place = None;
        loop {
            let read = |owner: Member| async move {
                let from = place.filter(|(node, _)| *node == owner.id).map_or(0, |(_, from)| from);
                let question = LiveQuestion::Meter { shard: shard.0, from };
                let question = PacedScan(self.about_tenant(question));
                let reply = self.send(To::member(&owner), &question).await.ok()?;
                let StoreResponse::Scan(Some(piece)) = reply.answer else { return None };
                piece.next.is_none_or(|next| next > from).then_some((owner.id, piece))
            };
            let (node, piece) = owners.ask(shard, read).await?;
            if place.is_some_and(|(before, _)| before != node) {
                readings.clear();
            }
            for held in piece.entries {
                readings.insert(held.key, MeterReading::of(&held.key, &held.value)?);
            }
            let Some(next) = piece.next else { return Some(readings) };
            place = Some((node, next));
        }
    }

    /// Returns `None` unless the owner has taken all requests.
    async fn end_readings(&self, owner: Member, shard: ShardId, readings: &Readings) -> Option<()> {
        let (hosts, classes): (Vec<Key>, _) =
            readings.keys().partition(|key| readings[*key].host.is_some());
        // An ending host adds to its class. One that has returned meanwhile must end once more, so
        // that it creates the entry of its class again.
        for keys in [&hosts, &classes, &hosts] {
            for keys in keys.chunks(END_KEYS_MAX) {
                let request = StoreRequest::End { shard, keys: keys.to_vec() };
                let reply = self.send(To::member(&owner), &request).await;
                if !reply.is_ok_and(|reply| reply.answer == StoreResponse::Ended(true)) {
                    return None;
                }
            }
        }
        Some(())
    }
}
