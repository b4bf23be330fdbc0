//! Packets, ports, pipes and network functions: the node.

mod activity;
mod bpf;
pub mod chain;
pub mod commit_times;
pub mod config;
pub mod counters;
mod duration;
mod earlier_paths;
mod edge_drop;
pub mod extension;
pub mod frame;
mod functions;
pub mod kernel_path;
pub mod nat_records;
pub mod nf;
pub mod packet;
pub mod pipe;
pub mod port;
pub mod router;
pub mod service;
pub mod siphash;
pub mod state;
pub mod state_access;
pub mod tail;
mod tenant_counts;
pub mod trace;
pub mod verdict;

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
#[doc(hidden)]
pub use earlier_paths::*;
pub use frame::{Burst, Frame, FramePool};
pub use functions::guards::LimitUnit;
pub use functions::meter::MeterReading;
pub use nf::{Changes, NetworkFunction, Packet};
pub use pipe::{Pipe, PipeSettings, Stages, SteeredChain};
pub use port::Port;
pub use state::baseline::Baseline;
pub use state_access::{Access, Completion, ReadAnswer, StateAccess, Token};
pub use verdict::{DropReason, Verdict};
