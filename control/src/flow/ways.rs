//! Asks all nodes how they would serve a packet.

use crate::schemas;
use crate::store::requests::Survey;
use core::fmt;
use nearstate_nf_node::service::live::{LiveAnswer, LiveQuestion, PacketWay};
use nearstate_placement::Side;
use serde::Serialize;
use utoipa::ToSchema;

/// The way of a packet that arrives at one node. Its text is a sentence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NodeWay {
    /// Name and id of the node.
    pub node: String,
    /// The way.
    #[serde(flatten)]
    #[schema(value_type = schemas::PacketWay)]
    pub way: PacketWay,
}

impl fmt::Display for NodeWay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.node, self.way)
    }
}

/// Returns the way of a frame at each node. Nodes of earlier releases do not tell it.
pub(super) async fn of(survey: &Survey<'_>, side: Side, frame: Vec<u8>) -> Vec<NodeWay> {
    let question = LiveQuestion::PacketWay { inside: side == Side::Inside, frame };
    let answers = survey.ask_newer(&question).await.into_iter();
    let ways = answers.filter_map(|(member, answer)| match answer {
        LiveAnswer::PacketWay(way) => Some(NodeWay { node: member.label(), way: way? }),
        _ => None,
    });
    ways.collect()
}
