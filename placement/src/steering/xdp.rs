//! The sources of the XDP program that steers packets on a router.

/// The program, in C.
pub const PROGRAM: &str = include_str!("../../xdp/steer.bpf.c");
/// The file `slot.h`, with which the program computes the slot of a packet.
pub const HEADER: &str = include_str!("../../xdp/slot.h");
