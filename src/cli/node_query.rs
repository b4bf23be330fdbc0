//! Options and requests that the commands about a running cluster share.

use crate::node_request::{AskError, ClusterName, NODE_ADDRESS, NodeAddress, ask};
use clap::Args;
use nearstate_placement::api::{Request, Response};
use nearstate_placement::{Map, Member};
use nearstate_store::Epoch;
use std::net::SocketAddr;

/// Options that name the node to ask and the output format.
#[derive(Debug, Args)]
pub(super) struct NodeQuery {
    /// Address of a running node
    #[arg(long, value_name = NODE_ADDRESS)]
    pub(super) node: NodeAddress,
    #[command(flatten)]
    pub(super) cluster: ClusterName,
    /// Print JSON instead of text
    #[arg(long)]
    pub(super) json: bool,
}

impl NodeQuery {
    /// Requests the node's map. Returns also the address that answered.
    pub(super) fn map(&self) -> Result<(SocketAddr, Map), AskError> {
        let request = Request::GetMap { newer_than: Epoch(0), wait_ms: 0 };
        match ask(&self.cluster, &self.node, &request)? {
            (address, Response::Map(map)) => Ok((address, map)),
            (address, other) => Err(AskError::unexpected(address, &other)),
        }
    }
}

/// The members that are not gone.
pub(super) fn live(map: &Map) -> Vec<&Member> {
    map.members.iter().filter(|member| member.state.is_live()).collect()
}
