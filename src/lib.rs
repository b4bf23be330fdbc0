//! Nearstate: network functions that keep their flow state in a replicated store of their own.
//!
//! This crate re-exports the project's libraries, for programs that embed a node, talk to a cluster
//! or steer packets to one. Most users run the program `nearstate` instead.

mod cli;
mod steerer;

pub use nearstate_control as control;
pub use nearstate_nf_node as nf_node;
pub use nearstate_orchestrator as orchestrator;
pub use nearstate_placement as placement;
pub use nearstate_store as store;

/// Runs the program `nearstate` with the arguments of this process, and returns its exit code.
///
/// A program with network functions of its own registers them, and then calls this before it
/// starts any thread.
pub fn run() -> std::process::ExitCode {
    #[cfg(feature = "rdma")]
    nearstate_store::link::rdma::verbs::survive_card_removal();
    cli::main()
}
