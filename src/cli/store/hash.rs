//! `nearstate store hash`: compares the replicas of each shard, and checks that every port in use
//! has an entry.
//!
//! Hashes are comparable only at the same log index. While a shard is written, each node is at
//! another index, so the nodes are asked several times.

use super::source::{StoreLocation, StoreOptions};
use crate::cli::CommandResult;
use crate::cli::cluster::status_table::screen_width;
use crate::cli::node_query::{NodeQuery, live};
use crate::cli::text_table::{Align, TextTable, grouped};
use clap::Args;
use nearstate_nf_node::service::stopped::StoppedError;
use nearstate_placement::Member;
use nearstate_placement::store_api::{StateHash, StoreRequest, StoreResponse};
use nearstate_store::{LogIndex, NodeId, ShardId};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

/// Maximum number of requests to each node until the answers are comparable.
const ROUNDS: usize = 10;
/// Pause between two rounds. Followers learn the commit index with the next heartbeat.
const PAUSE: Duration = Duration::from_millis(100);

/// The options of `nearstate store hash`.
#[derive(Debug, Args)]
#[command(after_help = "The hash covers all entries, pools and remembered outcomes of a replica \
    at a log index. \
    While a node computes it, commits of the shard wait (about 100 ms per million entries). Exit \
    code 1 if two replicas differ at the same log index, or if a port of a pool has leaked.")]
pub(in crate::cli) struct HashArgs {
    #[command(flatten)]
    pub(super) source: StoreOptions,
    /// Only this shard; 0 is the system shard
    #[arg(long, value_name = "N")]
    pub(super) shard: Option<u16>,
}

/// Result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// This many replicas are equal.
    Agree(usize),
    /// Two replicas differ at this index.
    Differ(LogIndex),
    /// No two replicas were seen at the same index.
    NotCompared,
}

/// The hashes of one shard.
#[derive(Debug)]
struct ShardHashes {
    shard: ShardId,
    /// The last answer of each node.
    latest: BTreeMap<NodeId, (String, StateHash)>,
    /// The hashes at each index, with their nodes.
    by_index: BTreeMap<LogIndex, BTreeSet<(u64, NodeId)>>,
}

impl ShardHashes {
    fn new(shard: ShardId) -> Self {
        Self { shard, latest: BTreeMap::new(), by_index: BTreeMap::new() }
    }

    fn add(&mut self, node: NodeId, label: String, hash: StateHash) {
        self.by_index.entry(hash.applied).or_default().insert((hash.hash, node));
        self.latest.insert(node, (label, hash));
    }

    fn verdict(&self) -> Verdict {
        let differs = |seen: &BTreeSet<(u64, NodeId)>| {
            seen.iter().map(|(hash, _)| hash).collect::<BTreeSet<_>>().len() > 1
        };
        if let Some((index, _)) = self.by_index.iter().find(|(_, seen)| differs(seen)) {
            return Verdict::Differ(*index);
        }
        match self.by_index.values().map(BTreeSet::len).max() {
            Some(nodes @ 2..) => Verdict::Agree(nodes),
            _ => Verdict::NotCompared,
        }
    }

    /// Whether some replica has a port in use without an entry, or an entry without a port.
    fn leaks(&self) -> bool {
        let ports = self.latest.values().filter_map(|(_, hash)| hash.ports);
        ports.into_iter().any(|ports| ports.leaks)
    }

    /// Whether more requests would not change the verdict.
    fn is_settled(&self) -> bool {
        match self.verdict() {
            Verdict::Differ(_) => true,
            Verdict::Agree(nodes) => nodes == self.latest.len(),
            Verdict::NotCompared => self.latest.len() < 2,
        }
    }
}

/// Runs the command.
pub(super) fn run(args: &HashArgs) -> CommandResult {
    let wanted = |shard: &ShardId| args.shard.is_none_or(|number| number == shard.0);
    let seen: Vec<ShardHashes> = match args.source.location()? {
        StoreLocation::Running(query) => {
            let (_, map) = query.map()?;
            let mut members = live(&map);
            let shards = map.shards.iter().map(|of| of.shard).filter(wanted);
            shards.map(|shard| collect_hashes(&query, shard, &mut members)).collect()
        }
        StoreLocation::Stopped(node) => {
            let collect_hashes = |shard| {
                let mut seen = ShardHashes::new(shard);
                seen.add(node.node(), node.label(), node.hash(shard)?);
                Ok(seen)
            };
            node.shards().filter(wanted).map(collect_hashes).collect::<Result<_, StoppedError>>()?
        }
    };
    if seen.is_empty() {
        return Err("the cluster has no such shard; `nearstate status` lists them".into());
    }
    if args.source.json {
        println!("{:#}", json!({ "shards": seen.iter().map(as_json).collect::<Vec<_>>() }));
    } else {
        print!("{}", as_table(&seen).render(screen_width()));
    }
    let is_fault =
        |seen: &ShardHashes| matches!(seen.verdict(), Verdict::Differ(_)) || seen.leaks();
    Ok(if seen.iter().any(is_fault) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn collect_hashes(query: &NodeQuery, shard: ShardId, members: &mut Vec<&Member>) -> ShardHashes {
    let mut seen = ShardHashes::new(shard);
    for round in 0..ROUNDS {
        if round > 0 {
            std::thread::sleep(PAUSE);
        }
        for (member, answer) in query.ask_each(members, &StoreRequest::Hash(shard)) {
            if let Ok(StoreResponse::Hash(Some(hash))) = answer {
                seen.add(member.id, member.label(), hash);
            }
        }
        if seen.is_settled() {
            break;
        }
    }
    seen
}

fn words(seen: &ShardHashes) -> String {
    if seen.leaks() {
        return "A PORT HAS LEAKED: this is a bug in nearstate; the node's log names the port"
            .into();
    }
    match seen.verdict() {
        Verdict::Agree(nodes) => format!("{nodes} of {} replicas agree", seen.latest.len()),
        Verdict::Differ(index) => {
            format!("REPLICAS DIFFER at log index {}: this is a bug in nearstate", index.0)
        }
        Verdict::NotCompared if seen.latest.len() < 2 => {
            format!("{} replicas answer: nothing to compare", seen.latest.len())
        }
        Verdict::NotCompared => {
            "never seen at the same log index: try again with less traffic".to_owned()
        }
    }
}

fn as_table(all: &[ShardHashes]) -> TextTable {
    let mut table = TextTable::new(&[
        ("shard", Align::Left),
        ("node", Align::Left),
        ("log index", Align::Right),
        ("hash", Align::Left),
    ]);
    for seen in all {
        for (position, (label, hash)) in seen.latest.values().enumerate() {
            let cells = vec![
                seen.shard.to_string(),
                label.clone(),
                grouped(hash.applied.0),
                format!("{:016x}", hash.hash),
            ];
            table.row(cells, (position + 1 == seen.latest.len()).then(|| words(seen)));
        }
        if seen.latest.is_empty() {
            table.row(vec![seen.shard.to_string()], Some(words(seen)));
        }
    }
    table
}

fn as_json(seen: &ShardHashes) -> Value {
    let replicas = seen.latest.iter().map(|(node, (label, hash))| {
        json!({
            "id": node.0,
            "node": label,
            "applied": hash.applied.0,
            "hash": format!("{:016x}", hash.hash),
            "ports": hash.ports.map(|ports| {
                json!({ "live": ports.live, "resting": ports.resting, "leaks": ports.leaks })
            }),
        })
    });
    let replicas: Vec<_> = replicas.collect();
    let verdict = match seen.verdict() {
        Verdict::Agree(_) => "agree",
        Verdict::Differ(_) => "differ",
        Verdict::NotCompared => "not-compared",
    };
    let compared = match seen.verdict() {
        Verdict::Agree(nodes) => nodes,
        _ => 0,
    };
    json!({
        "shard": seen.shard.0,
        "verdict": verdict,
        "agreeing": compared,
        "replicas": replicas,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(answers: &[(u64, u64, u64)]) -> ShardHashes {
        let mut seen = ShardHashes::new(ShardId(1));
        for (node, applied, hash) in answers {
            let hash = StateHash { applied: LogIndex(*applied), hash: *hash, ports: None };
            seen.add(NodeId(*node), format!("n{node}"), hash);
        }
        seen
    }

    #[test]
    fn only_hashes_of_one_index_are_compared() {
        type Answers = &'static [(u64, u64, u64)];
        let cases: [(Answers, Verdict, bool); 6] = [
            (&[], Verdict::NotCompared, true),
            (&[(1, 5, 77)], Verdict::NotCompared, true),
            (&[(1, 5, 77), (2, 6, 78)], Verdict::NotCompared, false),
            (&[(1, 5, 77), (2, 5, 77), (3, 6, 78)], Verdict::Agree(2), false),
            (&[(1, 5, 77), (2, 6, 78), (1, 6, 78)], Verdict::Agree(2), true),
            (&[(1, 5, 77), (2, 5, 76), (3, 5, 77)], Verdict::Differ(LogIndex(5)), true),
        ];
        for (answers, verdict, settled) in cases {
            let seen = seen(answers);
            assert_eq!((seen.verdict(), seen.is_settled()), (verdict, settled), "{answers:?}");
        }
    }
}
