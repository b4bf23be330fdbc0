//! The operations on a running cluster, for command lines, servers and other programs.
//!
//! [`ClusterClient`] has one asynchronous method for each operation. Methods take typed requests,
//! and return typed reports and errors. The crate prints nothing and builds no runtime: its futures
//! are `Send` and run on the caller's tokio runtime.

mod backup;
mod client;
mod cluster;
mod flow;
mod nat;
mod store;

pub use backup::{BackupError, BackupProgress, BackupReport, BackupShard, read_backup};
pub use client::{
    ClusterClient, DEFAULT_CLUSTER, MapEvent, MapWatch, NodeAddress, NodeAddressError, Peer,
    RequestError, Target, Wait,
};
pub use cluster::settings::{AcceptedChange, InForce, SettingsError};
pub use cluster::slots::{MoveOrder, SlotSelection, SlotsError};
pub use cluster::upgrade::{MemberRelease, UpgradeReport};
pub use flow::FlowError;
pub use flow::chain_list::{ChainList, TraceStep};
pub use flow::end::{EndPreview, EndReport, FlowSelection};
pub use flow::entries::{EntryCopies, FlowEntries, NodeEntry};
pub use flow::explain::{FlowDrop, FlowReport, PortBlock, TracedPacket};
pub use flow::named_flow::NamedFlow;
pub use flow::trace::{LeavingPacket, Trace};
pub use nat::AddressRange;
pub use nat::mappings::{MappingFilter, MappingList, MappingPages, NatMapping};
pub use nat::pools::{BlockUse, ClosingAddress, PoolUse, PoolsReport, PortsByProtocol};
pub use nat::subscribers::{Subscriber, SubscriberList};
pub use store::StoreError;
pub use store::entry::Entry;
pub use store::files::{
    FilesReport, FilesState, LogSegment, NodeFiles, ReplicaFiles, verify_files,
};
pub use store::hash::{
    DamagedReplica, HashReport, HashVerdict, ReplicaCheck, ReplicaHash, ReplicaPorts, ShardHashes,
};
pub use store::scan::{EntryFilter, EntryList, EntryPages};
pub use store::stat::{NamedCounts, ReplicaStats, StoreStats, TableUse};
pub use store::stopped::StoppedStore;
