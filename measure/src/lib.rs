//! The pipes and stores that `nearstate bench`, `nearstate inspect` and the benchmarks time.
//!
//! The crate is apart from `nearstate-lab` so that the compiler optimizes only this one like a
//! node. The lab must call it through functions that are not generic, or it compiles them at its
//! own level. No item is a promise of a release.

#![doc(hidden)]

pub mod commits;
pub mod local_node;
pub mod locality;
pub mod packet_path;

type Failure = Box<dyn std::error::Error>;
