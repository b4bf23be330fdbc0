//! Commands about single flows and packets.

pub(super) mod end;
pub(super) mod explain;
pub(super) mod named_flow;
pub(super) mod trace;
