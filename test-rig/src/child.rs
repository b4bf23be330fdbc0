//! The side of a replica's process in the protocol with its parent ([`crate::process`]).
//!
//! The first answer is the address of the store. Then each line of standard input is a request: a
//! word and its arguments. Each request has one answer. The process ends when its input closes.

use crate::{Failure, TIMEOUT};
use nearstate_store::consensus::ShardStatus;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::Store;
use nearstate_store::{NodeId, ShardId};
use std::io::Write as _;
use std::net::SocketAddr;
use tokio::runtime::Runtime;

/// Prefix of each answer, because a test runner prints to the same output.
pub(crate) const MARK: &str = ">> ";
/// Prefix of an answer that is an error.
pub(crate) const FAILED: &str = "! ";

/// Answers requests until standard input closes.
///
/// `own` gets the word and the arguments of each request, except for these:
///
/// - `peers ID=ADDRESS ...` sets the addresses of the other stores.
/// - `form SHARD ID ...` forms the group of a shard with these voters.
/// - `owner SHARD` waits for an owner, and returns its id and its term.
///
/// # Errors
/// If standard input or output fails.
pub fn serve(
    runtime: &Runtime,
    store: &Store,
    address: SocketAddr,
    own: &mut dyn FnMut(&str, &str) -> Result<String, Failure>,
) -> std::io::Result<()> {
    answer(&address.to_string())?;
    for line in std::io::stdin().lines() {
        let line = line?;
        let (word, rest) = line.split_once(' ').unwrap_or((&line, ""));
        let said = match word {
            "peers" => runtime.block_on(async { set_peers(store, rest) }),
            "form" => runtime.block_on(form(store, rest)),
            "owner" => runtime.block_on(owner(store, rest)),
            _ => own(word, rest),
        };
        answer(&said.unwrap_or_else(|error| format!("{FAILED}{error}")))?;
    }
    Ok(())
}

/// Waits until the status of a shard meets a condition.
///
/// # Errors
/// If the store has no such shard, or the condition is never met.
pub async fn wait_for(
    store: &Store,
    shard: ShardId,
    is_wanted: impl FnMut(&ShardStatus) -> bool,
) -> Result<ShardStatus, Failure> {
    let mut watch = store.watch(shard).ok_or("no such shard")?;
    let status = tokio::time::timeout(TIMEOUT, watch.wait_for(is_wanted)).await??;
    Ok(status.clone())
}

/// Reads a list of node ids.
///
/// # Errors
/// If a word is not a number.
pub fn node_ids(words: &str) -> Result<Vec<NodeId>, Failure> {
    words.split_whitespace().map(|id| Ok(NodeId(id.parse()?))).collect()
}

fn answer(line: &str) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{MARK}{line}")?;
    out.flush()
}

fn set_peers(store: &Store, peers: &str) -> Result<String, Failure> {
    let peer = |peer: &str| -> Result<(NodeId, SocketAddr), Failure> {
        let (id, address) = peer.split_once('=').ok_or("ID=ADDRESS is wanted")?;
        Ok((NodeId(id.parse()?), address.parse()?))
    };
    store.set_peers(&peers.split_whitespace().map(peer).collect::<Result<Vec<_>, _>>()?);
    Ok("ok".into())
}

async fn form(store: &Store, arguments: &str) -> Result<String, Failure> {
    let (shard, voters) = arguments.split_once(' ').ok_or("form SHARD ID ...")?;
    store.initialize(ShardId(shard.parse()?), &node_ids(voters)?).await?;
    Ok("ok".into())
}

/// If this node leads, the answer waits until its lease has begun.
async fn owner(store: &Store, shard: &str) -> Result<String, Failure> {
    let is_settled = |status: &ShardStatus| match status.leader {
        Some(leader) if leader == store.node() => status.owns(boot_now()),
        leader => leader.is_some(),
    };
    let status = wait_for(store, ShardId(shard.parse()?), is_settled).await?;
    Ok(format!("{} {}", status.leader.map_or(0, |leader| leader.0), status.term.0))
}
