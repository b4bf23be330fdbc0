//! Starts a whole node, runs it until it is told to stop, and shuts it down.
//!
//! The files of this folder connect the folders below and decide nothing. Each folder imports only
//! from those that follow it: `metrics`, `answers`, `features`, `tenants`, `changes`, `members`,
//! [`join`], `state`, `alerts`, `load`, `scrape` and `messages`.

mod alerts;
mod answers;
mod changes;
mod directories;
mod edge;
mod features;
pub mod join;
mod load;
mod members;
mod messages;
mod metrics;
mod node;
mod packet_parts;
mod pipe_start;
mod ports;
mod routing;
mod routing_log;
mod scrape;
mod simulated_edge;
pub mod simulated_pipes;
pub mod standalone;
mod state;
pub mod stopped;
pub mod store_half;
mod tenants;

use crate::config::node::{NodeConfig, PortConfig};
use crate::port::interface::InterfaceError;
use crate::router::{Router, RouterSettings};
pub use alerts::signatures::signatures_of;
pub use changes::reload::Reload;
use futures::future::BoxFuture;
pub use join::last_settings::exchange::recode_saved_settings;
pub use join::name_check::check_names;
pub use join::seed_addresses::look_up;
pub use join::start_anew::start_anew;
#[doc(hidden)]
pub use join::{
    cluster_mark as mark, identify as identity, identity_file as life, map_keeper,
    previous_process as past,
};
pub use messages::detours::{DetourQuestion, DetourReport, DetourState, ShardDetours};
pub use messages::feedback::{
    Action as DecisionAction, Decision, FeedbackAnswer, FeedbackQuestion, FeedbackRefusal,
    Mode as FeedbackMode, Order as DecisionOrder, Party, REPORTS_MAX, Report as ServiceReport,
};
pub use messages::file_transfer::{FileMessage, FilePart, PartialFile};
pub use messages::nat::drained_ports::recode_drained_ports;
pub use messages::nat::{adoption, take_over};
pub use messages::node_steering::{NodeSteering, SteeringQuestion};
pub use messages::routing_log::recode_routing_message;
pub use messages::tenants::{
    TenantAnswer, TenantAtNode, TenantChange, TenantOutcome, TenantQuestion, TenantRoom,
    TenantsAtNode,
};
pub use messages::{domains, feeds, typed};
pub use messages::{
    dry_run, edge_state, kernel_flow, live, placement, routing_state, witness_records,
};
pub use metrics::problems::{Judge, ProblemLabels, set_judge};
use nearstate_store::{ClusterKey, NodeId};
use node::run_node;
use packet_parts::{MTU_DEFAULT, chain_to_check};
#[doc(hidden)]
pub use standalone as alone;
pub use state::chain_steering::{ChainSteering, UnusableSettings};
pub use state::error::NodeError;
pub use state::file_keeper;
use std::net::SocketAddr;

/// Describes a node that is ready for packets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    /// Id of the node.
    pub node: NodeId,
    /// Name of the node.
    pub name: String,
    /// Address for peers and clients.
    pub listen: SocketAddr,
    /// Names of the ports that packets come through.
    pub ports: Vec<String>,
}

impl std::fmt::Display for Ready {
    /// Writes the line that a launcher waits for.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { node, name, listen, ports } = self;
        write!(f, "ready node={} name={name} listen={listen} port={}", node.0, ports.join(","))
    }
}

/// Signals that end a node.
pub struct Stop {
    /// Resolves when the node is to end. The node first hands over its shards and leaves the
    /// cluster.
    pub asked: BoxFuture<'static, ()>,
    /// Resolves when the node is to end without handing anything over.
    pub at_once: BoxFuture<'static, ()>,
}

/// Checks whether a node can run with a configuration, without looking at the host. [`check_names`]
/// checks the host names.
///
/// # Errors
/// If the configuration cannot work.
pub fn check(config: &NodeConfig) -> Result<(), NodeError> {
    config.key_file.as_deref().map(ClusterKey::read).transpose()?;
    let external = if config.chain.is_of_cluster() {
        Vec::new()
    } else {
        chain_to_check(config)?.external_addresses()
    };
    if let Some(router) = &config.router {
        let NodeConfig { cluster, name: node, .. } = config;
        let settings = RouterSettings { cluster, node, mtu: [MTU_DEFAULT; 2], seed: 0 };
        Router::with_layout(routing::layout_of(config, router).into(), external, settings)?;
        routing::check_keys(router)?;
    }
    if cfg!(not(feature = "dpdk")) && matches!(config.port, PortConfig::Dpdk { .. }) {
        let reason = InterfaceError::NoDpdk.to_string();
        return Err(NodeError::Port { key: "port.kind", reason });
    }
    Ok(())
}

/// Runs a node until it is told to stop, a client asks it to end, or its port is exhausted. The
/// future is boxed, so that the node is compiled once, with this crate.
///
/// # Errors
/// If the node cannot start. Everything that it has begun is undone.
pub fn run(
    config: NodeConfig,
    on_ready: Box<dyn FnOnce(&Ready) + Send>,
    stop: Stop,
) -> BoxFuture<'static, Result<(), NodeError>> {
    Box::pin(run_node(config, on_ready, stop, None))
}

/// Runs a node like [`run`], and reads its configuration again when an operator asks
/// for it.
///
/// # Errors
/// If the node cannot start. Everything that it has begun is undone.
pub fn run_reloading(
    config: NodeConfig,
    on_ready: Box<dyn FnOnce(&Ready) + Send>,
    stop: Stop,
    reload: Reload,
) -> BoxFuture<'static, Result<(), NodeError>> {
    Box::pin(run_node(config, on_ready, stop, Some(reload)))
}

#[cfg(test)]
mod tests;
