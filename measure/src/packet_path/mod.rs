//! The measured path of packets, for the benchmark `packet_path` and for `nearstate bench`: packets
//! of some network functions go from memory through the pipe of a node, and back to memory.

pub mod cluster;
pub mod function;
pub mod loopback;
pub mod tables;
pub mod traffic;
