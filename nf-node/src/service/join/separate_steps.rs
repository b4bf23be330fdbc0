//! Two steps of a node's start as release 0.1.0 offered them, for programs that still call them.
//!
//! Nodes use [`find_cluster`] instead, which also answers other nodes during the search.

use super::before_join::BeforeJoinServer;
use super::identify::{ClusterShape, find_cluster, shape_of_cluster};
use super::previous_process::PreviousLife;
use crate::config::node::NodeConfig;
use crate::service::state::error::NodeError;
use crate::service::state::nonce::draw_nonce;
use nearstate_store::server::client::Wanted;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

/// Decides whether a node forms a cluster or joins one that is alive.
///
/// # Errors
/// If there is no cluster, and waiting does not help.
#[expect(clippy::disallowed_methods, reason = "the search needs a server")]
pub async fn look_for_members(
    config: &NodeConfig,
    cluster: &Wanted,
    past: PreviousLife,
) -> Result<PreviousLife, NodeError> {
    // The caller may hold the node's address already, so the server listens at another one.
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let listener =
        TcpListener::bind(address).map_err(|source| NodeError::Listen { address, source })?;
    let shown = past.presence(config, draw_nonce().map_err(NodeError::Random)?);
    let server = BeforeJoinServer::open(listener, config.listen, cluster, shown)?;
    let found = find_cluster(config, cluster, past, &server).await;
    server.close().await?;
    Ok(found?.0)
}

/// Returns the shape of the cluster that [`look_for_members`] has found.
///
/// # Errors
/// If no member tells the shape.
pub async fn find_shape(
    config: &NodeConfig,
    cluster: &Wanted,
    past: &PreviousLife,
    address: SocketAddr,
) -> Result<ClusterShape, NodeError> {
    shape_of_cluster(config, cluster, &mut past.clone(), address).await
}
