//! What the tests and benchmarks of several crates share to start stores and nodes.
//!
//! [`stores`] run in the process of a test. A [`process::ReplicaProcess`] runs one in a process of
//! its own, which answers with [`child`]. [`node_file`] configures the program `nearstate node`.
//! An [`enclosure`] holds servers that change their host, such as [`docker`].
//! [`stall`] stops the packet thread of a node. [`wait`] repeats a look until it succeeds.
//! [`command`] runs a program to its end, and [`guards`] end what a failed test has started.

pub mod child;
pub mod command;
pub mod docker;
pub mod enclosure;
pub mod guards;
pub mod node_file;
pub mod process;
pub mod stall;
pub mod stores;
pub mod wait;

/// Any error that ends a test or a benchmark.
pub type Failure = Box<dyn std::error::Error>;

/// Limit of every wait. It is far longer than any step takes, so only a hang reaches it.
pub const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(120);
