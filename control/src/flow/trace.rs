//! Has a running node trace one packet through its chain and store. No state changes.

use super::FlowError;
use crate::client::{ClusterClient, RequestError, To};
use nearstate_nf_node::frame::FRAME_BYTES;
use nearstate_nf_node::service::live::{LiveAnswer, LiveQuestion};
use nearstate_placement::Side;
use nearstate_placement::messages::api::{Request, Response};
use nearstate_placement::messages::store_api::{FlowEnd, Leaving};
use nearstate_store::{Address, TenantId};
use serde::Serialize;
use std::net::SocketAddr;
use utoipa::ToSchema;

/// How a node would process a packet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Trace {
    /// One line for each step.
    pub lines: Vec<String>,
    /// The packet as it would leave, or `None` if the node would drop it.
    pub leaves: Option<LeavingPacket>,
}

/// A packet after its translation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct LeavingPacket {
    /// Whether it leaves on the inside.
    pub to_inside: bool,
    /// Its source.
    #[schema(value_type = String)]
    pub source: SocketAddr,
    /// Its destination.
    #[schema(value_type = String)]
    pub destination: SocketAddr,
}

pub(super) fn address_of(end: FlowEnd) -> SocketAddr {
    SocketAddr::new(Address::from_octets(end.address).ip(), end.port)
}

pub(super) const fn check_length(frame: &[u8]) -> Result<(), FlowError> {
    if frame.len() > FRAME_BYTES { Err(FlowError::FrameTooLong(frame.len())) } else { Ok(()) }
}

impl ClusterClient {
    /// Traces an Ethernet frame that arrives on `side`, for this client's tenant. The node asks the
    /// owner of its flow.
    ///
    /// # Errors
    /// If the frame is too long, or no node answers.
    pub async fn trace(&self, side: Side, frame: Vec<u8>) -> Result<Trace, FlowError> {
        check_length(&frame)?;
        if self.tenant.is_some() {
            let question = LiveQuestion::Trace { inside: side == Side::Inside, frame };
            let reply = self.send(To::Any, &self.about_tenant(question)).await?;
            let LiveAnswer::Trace { lines, leaves } = reply.answer else {
                return Err(RequestError::Unexpected(reply.node).into());
            };
            let leaves = leaves.map(|(to_inside, [source, destination])| LeavingPacket {
                to_inside,
                source,
                destination,
            });
            return Ok(Trace { lines, leaves });
        }
        // Nodes use the tenant of their own chain, whichever the request names.
        let request = Request::Trace { side, tenant: TenantId(0), frame, passed_on: false };
        let reply = self.send(To::Any, &request).await?;
        let Response::Trace { lines, leaves } = reply.answer else {
            return Err(RequestError::Unexpected(reply.node).into());
        };
        let leaves = leaves.map(|Leaving { side, source, destination }| LeavingPacket {
            to_inside: side == Side::Inside,
            source: address_of(source),
            destination: address_of(destination),
        });
        Ok(Trace { lines, leaves })
    }
}
