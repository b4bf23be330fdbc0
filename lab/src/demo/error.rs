//! Errors of a demo, with advice for the user.

use nearstate_nf_node::config::chain::ChainConfigError;
use nearstate_nf_node::port::capture::CaptureError;
use nearstate_nf_node::port::shm::ShmError;
use nearstate_nf_node::state::baseline::BaselineError;
use std::path::PathBuf;
use thiserror::Error;

/// Why a demo failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DemoError {
    /// Fewer packets than flows.
    #[error(
        "--packets {packets} is less than --flows {flows}; every flow has at least one packet, so \
         give --packets {flows} or more"
    )]
    TooFewPackets {
        /// Number of flows.
        flows: u32,
        /// Number of packets.
        packets: u32,
    },
    /// Without the killed node there would be no majority.
    #[error(
        "--kill with --nodes {nodes} leaves no majority of the replicas alive; give \
         --nodes {needed} or more, or omit --kill"
    )]
    TooFewNodes {
        /// Number of nodes.
        nodes: u8,
        /// Smallest number of nodes for a kill.
        needed: u8,
    },
    /// One node has only one shard.
    #[error("--moves needs a second shard to move slots to; give --nodes 2 or more")]
    OneShard,
    /// The chain is invalid.
    #[error("--chain: {0}")]
    Chain(#[from] ChainConfigError),
    /// The capture cannot be read, or an output capture cannot be written.
    #[error(transparent)]
    Capture(#[from] CaptureError),
    /// The capture has no packets.
    #[error("the capture {} has no packet; give another one", .0.display())]
    NoPackets(PathBuf),
    /// The capture is too large for the demo's memory.
    #[error(
        "the capture has more than {most} packets, or more than {} GB of packets; split it: \
         `editcap -c 1000000 OLD NEW`",
        bytes_max >> 30
    )]
    CaptureTooLarge {
        /// Largest number of packets.
        most: usize,
        /// Largest total size in bytes.
        bytes_max: usize,
    },
    /// An output file cannot be written.
    #[error("{} cannot be written; choose another path", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The error.
        source: std::io::Error,
    },
    /// The directory for the run's files cannot be created.
    #[error(
        "cannot create a directory for the nodes' files; check the free space in /dev/shm and /tmp"
    )]
    RunDirectory(#[source] std::io::Error),
    /// The program, a thread or a socket cannot be started.
    #[error("the nodes cannot be started")]
    Start(#[source] std::io::Error),
    /// A node's packet port cannot be opened.
    #[error("a node's packet port cannot be opened: {0}")]
    Port(#[from] ShmError),
    /// A node did not start.
    #[error("node {0} did not start; its last output is above")]
    NodeGivenUp(String),
    /// A step took too long.
    #[error("{what} after {seconds} s; check whether this machine is busy with other work")]
    Late {
        /// Description of the step.
        what: &'static str,
        /// The timeout in seconds.
        seconds: u64,
    },
    /// The cluster is not ready for traffic.
    #[error("the cluster did not get ready: {0}")]
    Unsettled(String),
    /// No packet is answered any more.
    #[error("no packet has been answered for a while; {done} of {packets} have an answer")]
    Stalled {
        /// Number of answered packets.
        done: usize,
        /// Number of packets.
        packets: usize,
    },
    /// The orchestrator failed.
    #[error("the orchestrator failed: {0}")]
    Orchestrator(String),
    /// The dashboard cannot be served, or has no login.
    #[error("the dashboard cannot be served: {0}")]
    Dashboard(String),
    /// The user interrupted the demo.
    #[error("interrupted; all nodes have ended and their files are removed")]
    Interrupted,
    /// The baseline node cannot be created.
    #[error("the baseline node failed: {0}")]
    Baseline(#[from] BaselineError),
    /// The report cannot be written as JSON.
    #[error("the report cannot be written as JSON: {0}")]
    Report(#[from] serde_json::Error),
}
