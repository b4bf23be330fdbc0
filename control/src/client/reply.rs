//! Takes the part that a caller expects out of an enum of answers.

use super::error::RequestError;
use super::target::Peer;
use nearstate_nf_node::service::edge_state::EdgeAtNode;
use nearstate_nf_node::service::live::{LiveAnswer, NodeFunctions, Signatures};
use nearstate_nf_node::service::placement::PlacementAnswer;
use nearstate_nf_node::service::{TenantAnswer, TenantOutcome};
use nearstate_placement::messages::api::Response;
use nearstate_placement::messages::questions::{Answer, Presence};
use nearstate_placement::messages::records::RecordAnswer;
use nearstate_placement::messages::reload::ReloadReport;
use nearstate_placement::planning::preferences::Preferences;
use nearstate_placement::planning::rebalance::RebalancePlan;
use nearstate_placement::system::records::Records;
use nearstate_placement::system::settings::Settings;
use nearstate_store::Epoch;

/// An answer, and the node that gave it.
#[derive(Debug)]
pub(crate) struct Reply<A> {
    pub(crate) node: Peer,
    pub(crate) answer: A,
}

impl<A> Reply<A> {
    /// Returns the content of the answer. The answer to another question is an error.
    pub(crate) fn expected<T: PartOf<A>>(self) -> Result<T, RequestError> {
        T::take(self.answer).ok_or(RequestError::Unexpected(self.node))
    }
}

/// The content of some variants of the answer `A`.
pub(crate) trait PartOf<A>: Sized {
    fn take(answer: A) -> Option<Self>;
}

macro_rules! parts {
    ($($part:ty: $answer:ty { $($variant:pat => $content:expr),+ })+) => {$(
        impl PartOf<$answer> for $part {
            fn take(answer: $answer) -> Option<Self> {
                match answer {
                    $($variant => Some($content),)+
                    _ => None,
                }
            }
        }
    )+};
}

parts! {
    Epoch: Response { Response::Ordered(it) => it }
    Epoch: Answer { Answer::Ordered { epoch } => Epoch(epoch) }
    Presence: Answer { Answer::Presence(it) => it }
    ReloadReport: Answer { Answer::Reload(it) => it }
    Option<Settings>: Answer {
        Answer::Settings(it) => Some(it), Answer::NoNewerSettings {} => None
    }
    Option<Records>: RecordAnswer {
        RecordAnswer::Records(it) => Some(it), RecordAnswer::NoNewerRecords {} => None
    }
    Preferences: PlacementAnswer { PlacementAnswer::Preferences(it) => it }
    RebalancePlan: PlacementAnswer { PlacementAnswer::Plan(it) => it }
    Epoch: PlacementAnswer { PlacementAnswer::Rebalancing { epoch } => Epoch(epoch) }
    NodeFunctions: LiveAnswer { LiveAnswer::Functions(it) => it }
    Option<Signatures>: LiveAnswer { LiveAnswer::Signatures(it) => it }
    EdgeAtNode: TenantAnswer { TenantAnswer::Edge(it) => it }
    TenantOutcome: TenantAnswer { TenantAnswer::TenantChanged(it) => it }
}
