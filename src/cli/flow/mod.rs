//! Commands about single flows and packets.

mod arguments;
mod capture_packet;
pub(super) mod end;
pub(super) mod explain;
pub(super) mod meter;
pub(super) mod trace;

pub(super) use arguments::FlowArgs;
use arguments::SideName;
