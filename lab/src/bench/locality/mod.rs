//! `nearstate bench locality`: the cost of packets with state at another node.
//!
//! Two stores run in this process (`packet_path::cluster`). The node with the measured pipe owns
//! half of the slots, and the other node owns the rest. [`selection`] mixes packets of known flows,
//! of which a given share has local state. [`sweep`] measures each share for some functions,
//! ways to read remote state and burst sizes, and the same functions without a store in turn.
//! [`choices`] compares reading with forwarding, in clusters of whole nodes.
//! [`model`] fits a curve to the results, and [`sizes`] computes the cost by cluster size.
//! [`results`], [`text`] and [`page`] show them.

mod choices;
mod job;
mod model;
mod page;
mod plan;
mod results;
mod selection;
mod sizes;
mod sweep;
mod text;

pub use job::{ReportFormat, Sweep};
