//! Sends the questions that declare the type of their answer.

use super::{ClusterClient, Message, Peer, RequestError};
use nearstate_nf_node::service::typed::{About, Declined, TypedQuestion};
use serde::Serialize;
use std::time::Duration;

impl RequestError {
    pub(super) fn of_declined(node: Peer, declined: Declined) -> Self {
        match declined {
            Declined::Refused { reason, retry } => Self::Refused { node, reason, retry },
            Declined::TooOld => Self::TooOld(node),
            Declined::Unexpected => Self::Unexpected(node),
        }
    }
}

/// Implements [`Message`] by the declaration of a question.
macro_rules! declared {
    ($question:ty $(, $($generics:tt)*)?) => {
        impl$($($generics)*)? Message for $question {
            type Answer = <Self as TypedQuestion>::Answer;

            fn to_bytes(&self) -> Vec<u8> {
                TypedQuestion::to_bytes(self)
            }

            fn read_answer(bytes: &[u8], node: &Peer) -> Result<Self::Answer, RequestError> {
                <Self as TypedQuestion>::read_answer(bytes)
                    .map_err(|it| RequestError::of_declined(node.clone(), it))
            }

            fn timeout(&self) -> Duration {
                self.terms().timeout
            }

            fn duration(&self) -> Duration {
                self.terms().duration
            }

            fn is_read_only(&self) -> bool {
                self.terms().is_read_only
            }

            fn is_repeatable(&self) -> bool {
                self.terms().is_repeatable
            }
        }
    };
}

declared!(nearstate_nf_node::service::placement::PlacementQuestion);
declared!(nearstate_placement::messages::records::RecordQuestion);
declared!(nearstate_nf_node::service::FeedbackQuestion);
declared!(nearstate_nf_node::service::TenantQuestion);
declared!(nearstate_nf_node::service::routing_state::RoutingQuestion);
declared!(nearstate_nf_node::service::SteeringQuestion);
declared!(nearstate_nf_node::nat_records::PortQuery);
declared!(nearstate_placement::messages::backup::BackupRequest);
declared!(nearstate_placement::messages::api::Request);
declared!(nearstate_placement::messages::store_api::StoreRequest);
declared!(nearstate_nf_node::service::FileMessage);
declared!(nearstate_nf_node::service::live::LiveQuestion);
declared!(nearstate_nf_node::service::live::PacedScan);
declared!(About<Q>, <Q: TypedQuestion + Serialize>);

impl ClusterClient {
    /// Makes a question one about this client's tenant.
    pub(crate) fn about<Q>(&self, question: Q) -> About<Q> {
        About { tenant: self.tenant.as_ref().map(|tenant| tenant.id()), question }
    }
}
