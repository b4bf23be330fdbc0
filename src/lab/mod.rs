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

pub(crate) mod address_plan;
mod check;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod downloads;
pub(crate) mod error;
pub(crate) mod experiments;
pub(crate) mod linux_systems;
pub(crate) mod namespaces;
pub(crate) mod narrow_link;
pub(crate) mod plot;
pub(crate) mod probes;
pub(crate) mod report;
pub(crate) mod servers;
pub(crate) mod slow_link;
pub(crate) mod steering;
pub(crate) mod stream;
pub(crate) mod switches;
pub(crate) mod system_under_test;
pub(crate) mod topology;
pub(crate) mod traffic_mix;
pub(crate) mod tunnels;
