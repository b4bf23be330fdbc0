//! `nearstate lab`: compares a cluster with other systems, using real clients and servers in
//! network namespaces of this machine.
//!
//! ```text
//!                         ┌── n1 ──┐
//!  clients ──── inner ────┼── n2 ──┼──── outer ──── servers
//!                         └── n3 ──┘
//!                             └── control
//! ```
//!
//! `inner` and `outer` are plain Linux routers. They distribute packets over the hosts n1, n2, ...
//! by flow, at random, or by the cluster map. These hosts run the nodes of a cluster, or Linux
//! itself. `control` connects them, and runs this program during an experiment.
//!
//! [`address_plan`], [`topology`], [`steering`] and [`linux_systems`] only generate text.
//! [`namespaces`] executes it, and changes nothing outside the namespaces that the lab's own file
//! lists.

mod address_plan;
mod check;
mod cluster;
mod config;
mod downloads;
mod elastic_cluster;
mod error;
mod experiments;
mod kernel_share;
mod link_counter;
mod linux_systems;
mod namespaces;
mod narrow_link;
mod probes;
mod report;
mod servers;
mod slow_link;
mod steering;
mod stream;
mod switches;
mod system_under_test;
mod topology;
mod traffic_mix;
mod tunnels;
mod turn;

pub use config::{LabConfig, LabConfigError};
pub use error::LabError;
pub use experiments::edge::FarEdge;
pub use experiments::tenants::TenantsPart;
pub use experiments::{Experiment, Spread};
pub use namespaces::Lab;
pub use report::LabReport;
pub use system_under_test::System;
pub use turn::{RunOptions, Turn};
