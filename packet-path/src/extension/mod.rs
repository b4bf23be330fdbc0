//! The interface for network functions: those of other programs, and the shipped ones.
//!
//! A program describes a function by a [`Definition`], and calls [`register`] before it reads a
//! configuration. A chain that lists the function's name builds it by a [`Setup`]. Pipes then give
//! each packet to its [`PacketFunction`], with a [`Call`] that reaches the replicated state.
//! `docs/own-functions.md` is the guide, and `examples/port_knocking.rs` a whole program.
//!
//! **Invariant:** A packet may pass a function several times, but its counts, log lines and edits
//! take effect once. Test: `outputs_happen_once_however_often_a_packet_passes`.
//!
//! The pipes of a chain without such functions make no indirect calls.

mod call;
mod definition;
mod function;
mod halt;
pub(crate) mod locals;
pub(crate) mod pass;
pub(crate) mod program;
#[doc(hidden)]
pub mod registry;
mod setup;
#[cfg(test)]
mod tests;
pub(crate) mod ticket;
#[cfg(test)]
mod watch_tests;

pub use crate::function_counts::{Counter, short_label};
pub use crate::term::Term;
pub use crate::test_cluster::{Fate, TestCluster};
pub(crate) use call::Skipped;
pub use call::{COMMITS_MAX, Call, LOADS_MAX, READS_MAX};
pub(crate) use definition::Phase;
pub use definition::{Definition, Loss, State, StateClass};
pub use function::{CachedPacket, Note, PacketFunction};
pub use halt::{Halt, Reason, Refused};
pub use locals::{Local, Waiting};
pub use pass::{COUNTS_MAX, NOTES_MAX};
pub use program::FUNCTIONS_MAX;
pub(crate) use program::Program;
pub use registry::{OWN_KINDS, RegisterError, definitions, reason_named, register};
pub use setup::{SettingsError, Setup};
