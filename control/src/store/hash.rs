//! Compares the replicas of each shard, and checks their ports and their memory.
//!
//! Hashes are comparable only at the same log index. While a shard is written, each node is at
//! another index, so the nodes are asked several times.

use super::StoreError;
use super::requests::{Survey, shards_of};
use super::stopped::StoppedStore;
use crate::client::{ClusterClient, RequestError};
use crate::numbers;
use nearstate_placement::Member;
use nearstate_placement::messages::store_api::{PortUse, StateHash, StoreRequest, StoreResponse};
use nearstate_store::{LogIndex, NodeId, ShardId};
use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

/// Maximum number of requests to each node until the answers are comparable.
const ROUNDS: usize = 10;
/// Pause between two rounds. Followers learn the commit index with the next heartbeat.
const PAUSE: Duration = Duration::from_millis(100);

/// The comparison of replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HashReport {
    /// The shards that were compared.
    pub shards: Vec<ShardHashes>,
}

impl HashReport {
    /// Whether no replicas differ, and no port has leaked.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let differs = |shard: &ShardHashes| matches!(shard.verdict, HashVerdict::Differ(_));
        !self.shards.iter().any(|shard| differs(shard) || shard.leaks())
    }
}

/// The hashes of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ShardHashes {
    /// The shard.
    #[serde(serialize_with = "numbers::shard")]
    pub shard: ShardId,
    /// The result over all rounds.
    #[serde(flatten)]
    pub verdict: HashVerdict,
    /// The last answer of each replica.
    pub replicas: Vec<ReplicaHash>,
}

impl ShardHashes {
    /// Whether some replica has a port in use without an entry, or an entry without a port.
    #[must_use]
    pub fn leaks(&self) -> bool {
        self.replicas.iter().filter_map(|replica| replica.ports).any(|ports| ports.leaks)
    }
}

/// Result of a comparison. It serializes as the fields `verdict` and `agreeing`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HashVerdict {
    /// This many replicas are equal.
    Agree(usize),
    /// Two replicas differ at this index.
    Differ(LogIndex),
    /// No two replicas were seen at the same index.
    NotCompared,
}

impl Serialize for HashVerdict {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let (verdict, agreeing) = match *self {
            Self::Agree(replicas) => ("agree", replicas),
            Self::Differ(_) => ("differ", 0),
            Self::NotCompared => ("not-compared", 0),
        };
        let mut fields = to.serialize_struct("HashVerdict", 2)?;
        fields.serialize_field("verdict", verdict)?;
        fields.serialize_field("agreeing", &agreeing)?;
        fields.end()
    }
}

/// The hash of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplicaHash {
    /// Id of the node.
    pub id: u64,
    /// Name and id of the node.
    pub node: String,
    /// Index of the last applied log entry.
    pub applied: u64,
    /// Hash of all entries, pools and remembered outcomes, as 16 hexadecimal digits.
    pub hash: String,
    /// The ports that are not free. The system shard has none.
    pub ports: Option<ReplicaPorts>,
}

/// The ports of a replica that are not free, over all pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplicaPorts {
    /// Ports in use.
    pub live: u64,
    /// Returned ports that wait before another host gets them.
    pub resting: u64,
    /// Whether a port in use has no entry, or an entry lacks its port. The counts are then 0.
    pub leaks: bool,
}

/// The check of all running replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplicaCheck {
    /// The comparison of the replicas.
    #[serde(flatten)]
    pub hashes: HashReport,
    /// Replicas with damaged memory.
    pub damaged: Vec<DamagedReplica>,
    /// Names and ids of the live members and the voters that did not answer.
    pub not_answering: Vec<String>,
    /// Shards with several voters, of which no two could be compared.
    #[serde(serialize_with = "numbers::shards")]
    pub not_compared: Vec<ShardId>,
}

impl ReplicaCheck {
    /// Whether the check found no fault, and has compared each shard with several voters.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.damaged.is_empty() && self.not_compared.is_empty() && self.hashes.is_sound()
    }
}

/// A replica with entries that fail their checksum, or that no read can find.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DamagedReplica {
    /// Name and id of the node.
    pub node: String,
    /// The shard.
    #[serde(serialize_with = "numbers::shard")]
    pub shard: ShardId,
    /// Number of such entries.
    pub entries: u32,
}

/// The answers about one shard so far.
#[derive(Debug, Default)]
struct Comparison {
    /// The last answer of each node.
    latest: BTreeMap<NodeId, ReplicaHash>,
    /// The hashes at each index, with their nodes.
    by_index: BTreeMap<LogIndex, BTreeSet<(u64, NodeId)>>,
}

impl Comparison {
    fn add(&mut self, id: NodeId, node: String, StateHash { applied, hash, ports }: StateHash) {
        self.by_index.entry(applied).or_default().insert((hash, id));
        let ports =
            ports.map(|PortUse { live, resting, leaks }| ReplicaPorts { live, resting, leaks });
        let hash = format!("{hash:016x}");
        self.latest.insert(id, ReplicaHash { id: id.0, node, applied: applied.0, hash, ports });
    }

    fn verdict(&self) -> HashVerdict {
        let differs = |seen: &BTreeSet<(u64, NodeId)>| {
            seen.iter().map(|(hash, _)| hash).collect::<BTreeSet<_>>().len() > 1
        };
        if let Some((index, _)) = self.by_index.iter().find(|(_, seen)| differs(seen)) {
            return HashVerdict::Differ(*index);
        }
        match self.by_index.values().map(BTreeSet::len).max() {
            Some(nodes @ 2..) => HashVerdict::Agree(nodes),
            _ => HashVerdict::NotCompared,
        }
    }

    /// Whether more requests would not change the verdict.
    fn is_settled(&self) -> bool {
        match self.verdict() {
            HashVerdict::Differ(_) => true,
            HashVerdict::Agree(nodes) => nodes == self.latest.len(),
            HashVerdict::NotCompared => self.latest.len() < 2,
        }
    }

    fn report(self, shard: ShardId) -> ShardHashes {
        let verdict = self.verdict();
        ShardHashes { shard, verdict, replicas: self.latest.into_values().collect() }
    }
}

impl ClusterClient {
    /// Compares the replicas of one shard, or of all. Commits of a shard wait while a node computes
    /// its hash.
    ///
    /// # Errors
    /// If no node answers, or the cluster has no such shard.
    pub async fn hashes(&self, shard: Option<ShardId>) -> Result<HashReport, StoreError> {
        let map = self.map().await?;
        let shards = shards_of(&map, shard);
        if shards.is_empty() {
            return Err(StoreError::NoSuchShard);
        }
        Ok(compare(&mut Survey::new(self, &map), &shards).await)
    }

    /// Checks the memory of all replicas, and does [`Self::hashes`] for all shards.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn verify_replicas(&self) -> Result<ReplicaCheck, RequestError> {
        let status = self.status().await?;
        let shards = shards_of(&status.map, None);
        let mut survey = Survey::new(self, &status.map);
        let mut damaged = Vec::new();
        for &shard in &shards {
            for (member, answer) in survey.ask(&StoreRequest::Stat(shard)).await {
                let StoreResponse::Stat(Some(stat)) = answer else { continue };
                let entries = stat.table.map_or(0, |table| table.unreadable + table.misplaced);
                if entries > 0 {
                    damaged.push(DamagedReplica { node: member.label(), shard, entries });
                }
            }
        }
        let hashes = compare(&mut survey, &shards).await;
        let voters: BTreeSet<NodeId> = shards.iter().flat_map(|it| status.voters(*it)).collect();
        let members = status.map.members.iter();
        let not_answering = members
            .filter(|member| member.state.is_live() || voters.contains(&member.id))
            .filter(|member| !status.answers(member.id))
            .map(Member::label)
            .collect();
        let not_compared = (hashes.shards.iter())
            .filter(|it| it.verdict == HashVerdict::NotCompared)
            .map(|it| it.shard)
            .filter(|shard| status.voters(*shard).len() > 1)
            .collect();
        Ok(ReplicaCheck { hashes, damaged, not_answering, not_compared })
    }
}

async fn compare(survey: &mut Survey<'_>, shards: &[ShardId]) -> HashReport {
    let mut compared = Vec::new();
    for &shard in shards {
        let mut comparison = Comparison::default();
        for round in 1..=ROUNDS {
            for (member, answer) in survey.ask(&StoreRequest::Hash(shard)).await {
                if let StoreResponse::Hash(Some(hash)) = answer {
                    comparison.add(member.id, member.label(), hash);
                }
            }
            if comparison.is_settled() || round == ROUNDS {
                break;
            }
            sleep(PAUSE).await;
        }
        compared.push(comparison.report(shard));
    }
    HashReport { shards: compared }
}

impl StoppedStore {
    /// Returns the hash of one shard, or of all, at the last entry that is known to be committed.
    ///
    /// # Errors
    /// If the files cannot be used, a running node uses them, or the cluster has no such shard.
    pub fn hashes(&self, shard: Option<ShardId>) -> Result<HashReport, StoreError> {
        let mut shards = Vec::new();
        for shard in self.node.shards().filter(|one| shard.is_none_or(|wanted| wanted == *one)) {
            let mut comparison = Comparison::default();
            comparison.add(self.node.node(), self.node.label(), self.node.hash(shard)?);
            shards.push(comparison.report(shard));
        }
        if shards.is_empty() { Err(StoreError::NoSuchShard) } else { Ok(HashReport { shards }) }
    }
}

#[cfg(test)]
mod tests {
    use super::HashVerdict::{Agree, Differ, NotCompared};
    use super::*;

    /// Answers: the node, its log index and its hash.
    type Answers = &'static [(u64, u64, u64)];

    fn comparison(answers: Answers) -> Comparison {
        let mut comparison = Comparison::default();
        for (node, applied, hash) in answers {
            let hash = StateHash { applied: LogIndex(*applied), hash: *hash, ports: None };
            comparison.add(NodeId(*node), format!("n{node}"), hash);
        }
        comparison
    }

    #[test]
    fn only_hashes_of_one_index_are_compared() {
        let cases: [(Answers, HashVerdict, bool); 6] = [
            (&[], NotCompared, true),
            (&[(1, 5, 77)], NotCompared, true),
            (&[(1, 5, 77), (2, 6, 78)], NotCompared, false),
            (&[(1, 5, 77), (2, 5, 77), (3, 6, 78)], Agree(2), false),
            (&[(1, 5, 77), (2, 6, 78), (1, 6, 78)], Agree(2), true),
            (&[(1, 5, 77), (2, 5, 76), (3, 5, 77)], Differ(LogIndex(5)), true),
        ];
        for (answers, verdict, settled) in cases {
            let seen = comparison(answers);
            assert_eq!((seen.verdict(), seen.is_settled()), (verdict, settled), "{answers:?}");
        }
    }

    #[test]
    fn different_replicas_and_leaked_ports_are_faults() {
        let report = |answers| HashReport { shards: vec![comparison(answers).report(ShardId(1))] };
        let different = report(&[(1, 5, 77), (2, 5, 76)]);
        assert!(!different.is_sound());
        let told = &serde_json::to_value(different).unwrap()["shards"][0];
        assert_eq!((&told["verdict"], &told["agreeing"]), (&"differ".into(), &0.into()));
        assert_eq!(told["replicas"][0]["hash"], "000000000000004d");
        let mut equal = report(&[(1, 5, 77), (2, 5, 77)]);
        assert!(equal.is_sound());
        equal.shards[0].replicas[1].ports = Some(ReplicaPorts { live: 0, resting: 0, leaks: true });
        assert!(!equal.is_sound());
    }
}
