//! An operator's orders for single BGP sessions: a question that clears them, and records that
//! keep them shut.
#![doc(hidden)]

use crate::config::tenant::DEFAULT_TENANT;
use crate::service::messages::detours::encode;
use crate::service::messages::typed::{ANSWER_TIMEOUT, Declined, Terms, TypedQuestion};
use nearstate_placement::system::records::{RecordChange, Records};
use serde::{Deserialize, Serialize};

/// Prefix of the records of shut sessions.
const SHUT: &str = "routing/shut/";

/// Selects the sessions with one peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionChoice {
    pub tenant: String,
    /// The peer's address, or the name of its attachment.
    pub peer: String,
    /// Only the own sessions of this node. Otherwise those of all nodes, and of the edge.
    pub node: Option<String>,
}

impl SessionChoice {
    /// Returns the peer, if the choice may mean sessions of the node with this name itself.
    pub(crate) fn own_peer(&self, node: &str) -> Option<String> {
        let is_here = self.node.as_ref().is_none_or(|it| it == node);
        (is_here && self.tenant == DEFAULT_TENANT).then(|| self.peer.clone())
    }

    pub fn all_shut(records: &Records) -> Vec<Self> {
        records.under(SHUT).map(|(_, choice)| choice).collect()
    }

    /// Returns the change that keeps these sessions shut, or ends that.
    pub fn set_shut(&self, is_shut: bool) -> RecordChange {
        let Self { tenant, peer, node } = self;
        let key =
            format!("{SHUT}{tenant}/{}/{}", peer.replace(':', "_"), node.as_deref().unwrap_or("_"));
        if is_shut { RecordChange::new().put(key, self) } else { RecordChange::new().delete(key) }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SessionQuestion {
    FindSessions(SessionChoice),
    ClearSessions(SessionChoice),
}

/// The number of chosen sessions that a node has.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FoundSessions {
    pub sessions: usize,
}

impl TypedQuestion for SessionQuestion {
    type Answer = FoundSessions;

    fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    fn read_answer(bytes: &[u8]) -> Result<FoundSessions, Declined> {
        serde_json::from_slice(bytes).map_err(|_| Declined::too_old_if_final(bytes))
    }

    fn terms(&self) -> Terms {
        match self {
            Self::FindSessions(_) => Terms::reads(ANSWER_TIMEOUT),
            Self::ClearSessions(_) => Terms::once(ANSWER_TIMEOUT),
        }
    }
}
