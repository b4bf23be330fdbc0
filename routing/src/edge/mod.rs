//! A provider edge with sessions and routes that belong to a cluster.

mod forwarding;
mod names;
mod plan;
mod report;

pub use forwarding::{Forwarding, Holder, Way};
pub use names::{Distinguisher, Label, RouteTarget, TableId};
pub use plan::{BfdPlan, CorePlan, OwnRoute, PeerPlan, Plan, TablePlan, Transport, Vpn};
pub use report::{PathReport, SessionReport, TableReport};
