//! The BPF program that steers packets on a router, and its sources.

/// The program, in C.
pub const PROGRAM: &str = include_str!("../../xdp/steer.bpf.c");
/// The file `slot.h`, with which the program computes the slot of a packet.
pub const HEADER: &str = include_str!("../../xdp/slot.h");

/// The program as an ELF object for little-endian hosts. `packaging/build-bpf` compiles it.
pub static OBJECT: &[u8] = &ALIGNED.0;

/// Loaders read the headers of an object in place.
#[repr(C, align(8))]
struct Aligned<Bytes: ?Sized>(Bytes);

static ALIGNED: &Aligned<[u8]> = &Aligned(*include_bytes!("../../xdp/steer.bpf.o"));
