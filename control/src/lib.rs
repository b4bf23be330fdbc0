//! The operations on a running cluster, for command lines, servers and other programs.
//!
//! [`ClusterClient`] has one asynchronous method for each operation. Methods take typed requests,
//! and return typed reports and errors. The crate prints nothing and builds no runtime: its futures
//! are `Send` and run on the caller's tokio runtime.

mod client;
mod cluster;

pub use client::{
    ClusterClient, DEFAULT_CLUSTER, MapEvent, MapWatch, NodeAddress, NodeAddressError, Peer,
    RequestError, Target, Wait,
};
pub use cluster::settings::{AcceptedChange, InForce, SettingsError};
pub use cluster::slots::{MoveOrder, SlotSelection, SlotsError};
pub use cluster::upgrade::{MemberRelease, UpgradeReport};
