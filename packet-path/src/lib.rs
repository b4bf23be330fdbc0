//! Packets, ports, pipes and network functions: the part of the node that the compiler optimizes.
//!
//! Programs use `nearstate-nf-node`, which re-exports this crate under the released paths. Hidden
//! items are public only for that crate, and may change in any release.

mod activity;
mod bpf;
pub mod chain;
pub mod commit_times;
pub mod config;
pub mod counters;
mod duration;
mod edge_drop;
pub mod extension;
pub mod frame;
#[doc(hidden)]
pub mod function_counts;
#[doc(hidden)]
pub mod functions;
pub mod kernel_path;
pub mod nf;
#[doc(hidden)]
pub mod outbox;
pub mod packet;
pub mod pipe;
pub mod port;
pub mod router;
pub mod siphash;
pub mod state;
pub mod state_access;
pub mod tail;
#[doc(hidden)]
pub mod tenant_counts;
mod term;
mod test_cluster;
pub mod trace;
pub mod verdict;
mod weights;

/// Ordered streams for functions of other programs: see [`streams::Reassembler`].
pub mod streams {
    pub use crate::functions::reassembly::{
        Interest, Reading, Reassembler, Ruling, STATE_BYTES_MAX, StoredState, StreamReader,
    };
    pub use nearstate_inspect::{Arrival, Direction, Header, Packet, Stream};
}

pub use chain::{Chain, Function};
pub use config::chain::{ChainConfig, ChainConfigError};
pub use counters::{CounterSnapshot, Counters, Event};
pub use frame::{Burst, Frame, FramePool};
pub use functions::firewall::guards::LimitUnit;
pub use functions::meter::MeterReading;
#[doc(hidden)]
pub use functions::reassembly::mark_restored_stream;
pub use nf::{Changes, NetworkFunction, Packet};
pub use pipe::{Pipe, PipeSettings, Stages, SteeredChain};
pub use port::Port;
pub use state::baseline::Baseline;
pub use state_access::{Access, Completion, ReadAnswer, StateAccess, Token};
pub use verdict::{DropReason, Verdict};
