//! Asks all nodes what their kernel paths do with a flow.

use crate::client::ClusterClient;
use crate::schemas;
use crate::store::requests::Survey;
use nearstate_nf_node::kernel_path::Doubt;
use nearstate_nf_node::service::kernel_flow::{KernelLine, KernelQuestion};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
use serde::Serialize;
use std::net::SocketAddr;
use utoipa::ToSchema;

/// The line of a flow in the kernel path of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NodeLine {
    /// Name and id of the node.
    pub node: String,
    /// The line.
    #[serde(flatten)]
    #[schema(value_type = schemas::KernelLine)]
    pub line: KernelLine,
}

impl NodeLine {
    /// The failing check in words, unless only another release knows it.
    #[must_use]
    pub fn meaning(&self) -> Option<&'static str> {
        Doubt::named(self.line.fails.as_deref()?).map(Doubt::meaning)
    }
}

/// Returns the lines of the packets that arrive on a side, or `None` if no node has a kernel path.
pub(super) async fn lines(
    client: &ClusterClient,
    survey: &Survey<'_>,
    side: Side,
    tuple: &FlowTuple,
) -> Option<Vec<NodeLine>> {
    let address = |end: Endpoint| SocketAddr::new(end.ip(), end.port);
    let question = KernelQuestion::KernelFlow {
        inside: side == Side::Inside,
        protocol: tuple.protocol,
        source: address(tuple.source),
        destination: address(tuple.destination),
    };
    let mut answers = survey.ask_newer(&client.about(question)).await;
    answers.retain(|(_, answer)| answer.is_on);
    let is_any_on = !answers.is_empty();
    let lines = answers
        .into_iter()
        .filter_map(|(member, answer)| Some(NodeLine { node: member.label(), line: answer.line? }));
    is_any_on.then(|| lines.collect())
}
