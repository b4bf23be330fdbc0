//! Runs the nodes of a policy file on several hosts: `nearstate orchestrate`.
//!
//! Each host offers seats, and each seat has a fixed name and address. The *roster* lists the seats
//! that should have a node. It is a record of the cluster, and the hosts know their nodes, so the
//! orchestrator keeps no state that it needs after a restart.
//!
//! `observers` report what hosts and cluster say, and `survey` remembers it. From that, `staffing`
//! changes the roster, with `seats` and `scaling`. `orders` lets the crate's planner match the
//! nodes to the roster. `service` carries this out while `roster` gives it the turn. Only `policy`,
//! `observers`, `jobs` and `service` have side effects.

mod event;
mod hindrances;
mod jobs;
mod node_file;
mod observers;
mod orders;
mod policy;
mod policy_file;
mod roster;
mod scaling;
mod seats;
mod service;
mod sockets;
mod staffing;
mod survey;
#[cfg(test)]
mod tests;

pub use event::FleetEvent;
pub use policy::{FleetPolicy, FleetPolicyError};
pub use service::Fleet;
