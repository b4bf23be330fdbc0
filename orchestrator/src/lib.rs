//! Starts, watches and replaces nodes.
//!
//! A pure planner turns the policy (what is wanted) and the inventory (what was last seen) into a
//! plan. Plans are complete and immutable, and are checked by rules that share no code with the
//! planner. An executor starts and stops processes until they match the plan. Launchers start the
//! processes. Only [`executor`], [`launcher`], [`service`] and [`Fleet`] have side effects.
//!
//! Two loops use this planner. An [`Orchestrator`] runs a given number of children, which end with
//! it. A [`Fleet`] runs nodes on several hosts by their load, and the nodes outlive it.

pub mod check;
pub mod event;
pub mod executor;
mod fleet;
pub mod inventory;
pub mod launcher;
pub mod plan;
pub mod planner;
pub mod policy;
pub mod service;

pub use event::Event;
pub use fleet::{Fleet, FleetEvent, FleetPolicy, FleetPolicyError};
pub use launcher::docker::container_log_text;
pub use launcher::host::HostError;
pub use plan::Plan;
pub use policy::Policy;
pub use service::{Orchestrator, OrchestratorHandle};
