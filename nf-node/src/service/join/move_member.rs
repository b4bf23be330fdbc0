//! Tells the cluster that a durable node has returned at another address, with other packet ports
//! or with other timing.
//!
//! The other nodes connect to the address in the map, so the node asks a member as a client. The
//! edge: connects, and pauses between retries.
#![expect(clippy::disallowed_methods, reason = "the edge: pauses between retries")]

use super::identity_file::Life;
use crate::config::node::NodeConfig;
use crate::service::state::error::NodeError;
use nearstate_placement::Map;
use nearstate_placement::messages::questions::{Answer, Question};
use nearstate_store::NodeId;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::client::{Client, Wanted};
use std::net::SocketAddr;
use std::time::Duration;

/// Timeout for one member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for all retries. The cluster may just be electing a leader.
const MOVE_TIMEOUT_MS: u64 = 30_000;
/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns the identity of a durable node at its present address and ports. If they have changed,
/// records them in the map first.
///
/// # Errors
/// If no member accepts them in time.
pub(super) async fn move_to(
    cluster: &Wanted,
    map: &Map,
    life: Life,
    listen: SocketAddr,
    ports: Vec<String>,
) -> Result<Life, NodeError> {
    if (life.listen, &life.ports) != (listen, &ports) {
        let node = life.node;
        let ports = ports.clone();
        let question = Question::MoveMember { node: node.0, address: listen, ports };
        record(cluster, map, node, &question).await.map_err(NodeError::NotMoved)?;
    }
    Ok(Life { listen, ports, ..life })
}

/// Waits until the cluster has accepted the node's new timing.
///
/// # Errors
/// If it does not fit that of another member, or no member answers in time.
pub(super) async fn admit_timing(
    cluster: &Wanted,
    map: &Map,
    node: NodeId,
    config: &NodeConfig,
) -> Result<(), NodeError> {
    let name = config.name.clone();
    let timing = config.timing().into();
    let question = Question::AdmitTiming { name, timing };
    record(cluster, map, node, &question).await.map_err(NodeError::OtherTiming)
}

/// Asks the other members to record a change, until one has done so.
///
/// # Errors
/// Why none has in time.
async fn record(
    wanted: &Wanted,
    map: &Map,
    node: NodeId,
    question: &Question,
) -> Result<(), String> {
    let give_up = boot_now().plus_ms(MOVE_TIMEOUT_MS);
    let question = question.encode();
    let others = map.members.iter().filter(|member| member.id != node && member.state.is_live());
    let others: Vec<SocketAddr> = others.map(|member| member.address).collect();
    let mut told = "the map has no other member".to_owned();
    let mut logged = String::new();
    loop {
        for other in &others {
            match ask(wanted, *other, &question).await {
                Ok(Answer::Ordered { .. }) => {
                    tracing::info!("the cluster knows the new configuration of this node");
                    return Ok(());
                }
                Ok(Answer::Refused { reason, retry: false }) => return Err(reason),
                Ok(Answer::Refused { reason, .. }) | Err(reason) => told = reason,
                Ok(_) => told = "a member gave an unexpected answer".to_owned(),
            }
        }
        if others.is_empty() || boot_now() >= give_up {
            return Err(told);
        }
        if told != logged {
            tracing::info!("waits until the cluster records this node's new configuration: {told}");
            logged.clone_from(&told);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn ask(wanted: &Wanted, member: SocketAddr, question: &[u8]) -> Result<Answer, String> {
    let client = Client::connect_to(wanted.clone(), member, MEMBER_TIMEOUT).await;
    let client = client.map_err(|error| error.to_string())?;
    let answer = client.call(question.to_vec(), MEMBER_TIMEOUT).await;
    let answer = answer.map_err(|error| error.to_string())?;
    Answer::decode(&answer).map_err(|error| error.to_string())
}
