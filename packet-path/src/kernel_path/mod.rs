//! The kernel path: a BPF program forwards the known flows of this node's shards, so that their
//! packets never leave the kernel.
//!
//! The program (`bpf/forward.bpf.c`) is one more reader of the tables. A pipe writes its
//! decision for a flow into a *line* of the flow map (`writer`, `flow_map`, `line`). For each
//! packet the program checks what the pipe's fast path checks, in the same memory: the lease, the
//! stamps of the entries, and the slot. It also checks the *epoch* of the tenant's settings and
//! routes (`epochs`). So no commit waits for the program. New TCP connections get their lines at
//! once (`young_lines`). All other frames go to the pipe.
//!
//! **Invariant:** The program leaves a frame to the pipe unchanged, or sends what the pipe would
//! send. Only checksums of TCP and UDP are not verified. Test:
//! `program_twin_and_pipe_agree_on_generated_packets`.
//!
//! **Invariant:** Nothing leaves after the lease, or after the deadline of a pipe that has stopped.
//! Test: `each_check_stops_the_next_packet`.
//!
//! **Invariant:** A packet overtakes no earlier one of its flow that is still on its way through
//! the pipe, except as `gate` says. Test: `a_gate_opens_after_the_last_packet_in_the_pipe`.

/// Defines an enum of reasons, each with a stable name. Its documentation is its text for
/// operators.
macro_rules! named_reasons {
    (
        #[doc = $about:literal] $kind:ident:
        $($(#[doc = $doc:literal])+ $reason:ident = $name:literal,)*
    ) => {
        #[doc = $about]
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum $kind { $($(#[doc = $doc])+ $reason,)* }

        impl $kind {
            /// All reasons.
            pub const ALL: &[Self] = &[$(Self::$reason,)*];

            /// Returns the reason with this name, if this release knows it.
            #[must_use]
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|reason| reason.name() == name)
            }

            /// Returns the name in reports and metrics.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$reason => $name,)* }
            }

            /// Returns the reason in words.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$reason => concat!($($doc),+).trim_ascii(),)* }
            }
        }
    };
}

mod attachment;
mod doubt;
mod epochs;
mod flow;
mod flow_map;
mod gate;
mod hops;
mod inspection;
mod line;
mod memory;
mod off;
mod program;
mod stand_in;
#[cfg(test)]
pub(crate) mod tests;
mod twin;
mod writer;
mod young_lines;

pub use attachment::{Hooks, KernelPath, Setup, is_offered_on};
pub use doubt::Doubt;
pub(crate) use line::Reads;
pub use memory::{KernelCounts, Memory, Shape};
pub use off::Off;
pub use off::OffReason;
pub use stand_in::StandIn;
pub use writer::{DEADLINE_MS, FlowWriter, Sent};
pub(crate) use young_lines::{Forwarded, YoungLine};
