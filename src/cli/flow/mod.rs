//! Commands about single flows and packets.

pub(super) mod end;
pub(super) mod explain;
mod named_flow;
pub(super) mod trace;
