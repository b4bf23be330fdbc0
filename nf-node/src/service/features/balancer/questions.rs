//! What members ask each other about backends.

use crate::service::messages::backends::{BackendId, Finding};
use crate::service::messages::detours::encode;
use crate::service::messages::live::LiveAnswer;
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use nearstate_store::{NodeId, TenantId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The level from which all members know `FindingsOn`, and count for further tenants.
pub(super) const FURTHER_LEVEL: u32 = 3;

/// A backend of a tenant. Others may have one with the same addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Target {
    /// 0 for `default`, or the id of a further tenant.
    pub(super) tenant: u16,
    pub(super) backend: BackendId,
}

impl Target {
    pub(super) const fn tenant(self) -> TenantId {
        TenantId(self.tenant)
    }
}

pub(super) type AllFindings = BTreeMap<Target, Finding>;

/// Clients write the first two as a `LiveQuestion`. Members ask the other from level 3 on.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Question {
    BackendFindings {},
    BackendCensus {
        /// The ids of further tenants, so that a round takes one message for all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        further: Vec<u16>,
    },
    /// The answer is a list with the finding on each.
    FindingsOn(Vec<Target>),
}

/// Returns the answer of another member, if it comes in time.
pub(super) async fn ask(
    state: &NodeState,
    node: NodeId,
    question: Question,
    timeout: Duration,
) -> Option<LiveAnswer> {
    LiveAnswer::decode(&state.cluster.call(node, encode(&question), timeout).await?)
}
