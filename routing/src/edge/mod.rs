//! A provider edge with sessions and routes that belong to a cluster.
//!
//! One node, the *speaker*, runs TCP, BGP and BFD, and writes their changes to a replicated log.
//! Each node follows that log with an [`Edge`], and so has all tables, and can take over.

mod change;
mod forwarding;
pub mod fuzzing;
mod member;
mod plan;
mod report;
mod speaker;
mod state;
mod tables;
#[cfg(test)]
mod tests;

pub use crate::names::{Distinguisher, Label, RouteTarget, TableId};
pub use change::{ENTRY_BYTES_MAX, Unreadable};
pub use forwarding::{Forwarding, Holder, Way};
pub use member::{Edge, Proposal};
pub use plan::{
    BfdPlan, CorePlan, OwnRoute, PeerOptions, PeerPlan, Plan, TablePlan, Transport, Vpn,
};
pub use report::{PathReport, SessionReport, TableReport};
pub use speaker::Keys;
pub use state::FIRST_ENTRY;
