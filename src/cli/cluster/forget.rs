//! `nearstate forget`: continues without nodes that are lost for good, also in shards that lost
//! their majority.
//!
//! In each such shard, the remaining replica with the longest log continues alone. Then the lost
//! nodes are given up, and the cluster places new replicas. The nodes refuse the request while a
//! lost node answers.

use super::status::ClusterStatus;
use crate::cli::CommandResult;
use crate::node_request::{AskError, ClusterName, NODE_ADDRESS, NodeAddress, ask, ask_at};
use clap::Args;
use nearstate_placement::api::{Request, Response, ShardRole};
use nearstate_store::{Epoch, NodeId, ShardId, Term};
use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Timeout until a shard has an owner again.
const OWNER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time that one request waits for a newer map.
const MAP_WAIT_MS: u32 = 200;

/// The options of `nearstate forget`.
#[derive(Debug, Args)]
#[command(after_help = "Use this if `nearstate status` shows shards without a majority, and the \
    missing nodes have lost their memory or disk. Each such shard continues with the state of one \
    remaining replica. State that only the lost nodes had is gone, mostly their last moments. Name \
    all lost nodes at once, and make sure that none of them still runs behind a broken network: \
    it would continue to serve its flows. Before you restart a lost node that has a disk, delete \
    its files (`*.disk`). Exit code 1 if a shard has no replica left.")]
pub(in crate::cli) struct ForgetArgs {
    /// Address of a node that is still running
    #[arg(long, value_name = NODE_ADDRESS)]
    node: NodeAddress,
    #[command(flatten)]
    cluster: ClusterName,
    /// Show what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Names of the lost nodes
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

/// Why no lost node, or only some of them, were given up.
#[derive(Debug, thiserror::Error)]
enum ForgetError {
    /// No member has this name.
    #[error(
        "the cluster has no node with the name `{0}`; `nearstate status --all` shows their names"
    )]
    Unknown(String),
    /// The node answers, so it is not lost.
    #[error("{0} answers: stop it first, or do not name it")]
    Answers(String),
    /// A node that was not named does not answer either.
    #[error("{shard} needs {node} too, which does not answer: start it again, or name it as well")]
    Silent {
        /// The shard.
        shard: ShardId,
        /// The node.
        node: String,
    },
    /// The shard has no owner after the timeout.
    #[error("{0} has no owner yet; see `nearstate status` and the logs of the nodes")]
    NoOwner(ShardId),
}

/// A replica that is to continue alone.
#[derive(Debug, PartialEq, Eq)]
struct LastReplica {
    shard: ShardId,
    node: NodeId,
    address: SocketAddr,
    /// The highest term that a replica may have seen.
    seen: Term,
}

/// Runs the command.
pub(in crate::cli) fn run(args: &ForgetArgs) -> CommandResult {
    let seen = ClusterStatus::ask(&args.cluster, &args.node)?;
    let named =
        args.names.iter().map(|name| lost_node(&seen, name)).collect::<Result<Vec<_>, _>>()?;
    let mut gone = named.clone();
    // Nodes that were given up earlier may still count as voters, so they are excluded too.
    gone.extend(seen.map.members.iter().filter(|it| !it.state.is_live()).map(|member| member.id));
    let (last_replicas, lost) = last_replicas(&seen, &gone)?;
    for LastReplica { shard, node, .. } in &last_replicas {
        println!("{shard} goes on with what {} has", seen.map.label(*node));
    }
    for shard in &lost {
        println!("{shard} is lost: no replica is left. Form a new cluster to serve its flows");
    }
    if args.dry_run {
        println!("nothing was done");
        return Ok(ExitCode::SUCCESS);
    }
    // The system shard is first: it records that the nodes are given up, before they could join any
    // other shard again.
    let is_system = |replica: &&LastReplica| replica.shard == ShardId::SYSTEM;
    last_replicas
        .iter()
        .filter(is_system)
        .try_for_each(|replica| continue_alone(args, replica, &gone))?;
    for node in named.iter().filter(|node| seen.map.state_of(**node).is_live()) {
        give_up(args, *node)?;
        println!("{} is forgotten", seen.map.label(*node));
    }
    let others = last_replicas.iter().filter(|replica| !is_system(replica));
    // A shard that times out does not delay the others.
    let told: Vec<_> = others.map(|replica| continue_alone(args, replica, &gone)).collect();
    told.into_iter().collect::<Result<(), _>>()?;
    Ok(if lost.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Tells a replica to continue alone, and waits until it owns its shard.
fn continue_alone(
    args: &ForgetArgs,
    replica: &LastReplica,
    gone: &[NodeId],
) -> Result<(), Box<dyn Error>> {
    let LastReplica { shard, address, seen, .. } = *replica;
    let request = Request::GoOnWithout { shard, gone: gone.to_vec(), seen };
    let mut newer_than = ordered((address, ask_at(&args.cluster, address, &request)?))?;
    let deadline = Instant::now() + OWNER_TIMEOUT;
    loop {
        match ask_at(&args.cluster, address, &Request::Shard(shard))? {
            Response::Shard(Some(status)) if status.role == ShardRole::Owner => return Ok(()),
            Response::Shard(_) => {}
            other => return Err(AskError::unexpected(address, &other).into()),
        }
        if Instant::now() >= deadline {
            return Err(ForgetError::NoOwner(shard).into());
        }
        // A new owner publishes a new map.
        let news = Request::GetMap { newer_than, wait_ms: MAP_WAIT_MS };
        if let Response::Map(map) = ask_at(&args.cluster, address, &news)? {
            newer_than = map.epoch;
        }
    }
}

/// Asks the system shard to give a node up. Repeats the request, because the new owner of the shard
/// may need a moment.
fn give_up(args: &ForgetArgs, node: NodeId) -> Result<(), AskError> {
    let (request, deadline) = (Request::GiveUp(node), Instant::now() + OWNER_TIMEOUT);
    loop {
        match ask(&args.cluster, &args.node, &request).and_then(ordered) {
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(_) => {}
            Ok(_) => return Ok(()),
        }
    }
}

/// Finds the node with this name, and checks that it does not answer.
fn lost_node(seen: &ClusterStatus, name: &str) -> Result<NodeId, ForgetError> {
    let member = seen.map.members.iter().rev().find(|member| member.name == name);
    let member = member.ok_or_else(|| ForgetError::Unknown(name.to_owned()))?;
    if seen.answers(member.id) { Err(ForgetError::Answers(member.label())) } else { Ok(member.id) }
}

/// Finds the replicas that are to continue alone, and the shards without a remaining replica.
fn last_replicas(
    seen: &ClusterStatus,
    gone: &[NodeId],
) -> Result<(Vec<LastReplica>, Vec<ShardId>), ForgetError> {
    let (mut last_replicas, mut lost) = (Vec::new(), Vec::new());
    for placement in &seen.map.shards {
        let (shard, voters) = (placement.shard, seen.voters(placement.shard));
        let left = || voters.iter().copied().filter(|node| !gone.contains(node));
        let told = || seen.replicas(shard);
        let answering = left().filter(|node| seen.answers(*node)).count();
        if left().count() == voters.len() || answering * 2 > voters.len() {
            continue;
        }
        if let Some(silent) = left().find(|node| !seen.answers(*node)) {
            return Err(ForgetError::Silent { shard, node: seen.map.label(silent) });
        }
        let has_most = told().filter(|(node, _)| left().any(|id| id == *node));
        let has_most = has_most.max_by_key(|(node, status)| (status.last_log, *node));
        let member = has_most.and_then(|(node, _)| seen.map.member(node));
        let Some(member) = member else {
            lost.push(shard);
            continue;
        };
        let terms = told().map(|(_, status)| status.term);
        let seen = terms.chain(placement.owner.map(|(_, term)| term)).max().unwrap_or_default();
        last_replicas.push(LastReplica { shard, node: member.id, address: member.address, seen });
    }
    Ok((last_replicas, lost))
}

fn ordered((address, response): (SocketAddr, Response)) -> Result<Epoch, AskError> {
    match response {
        Response::Ordered(epoch) => Ok(epoch),
        other => Err(AskError::unexpected(address, &other)),
    }
}
