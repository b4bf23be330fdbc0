//! The operations on a running cluster, for command lines, servers and other programs.
//!
//! [`ClusterClient`] has one asynchronous method for each operation. Methods take typed requests,
//! and return typed reports and errors. The crate prints nothing and builds no runtime: its futures
//! are `Send` and run on the caller's tokio runtime. A report serializes to what the program's
//! command prints with `--json`.
//!
//! ```no_run
//! use nearstate_control::{ClusterClient, Target};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let nodes = vec!["10.0.0.1:7001".parse()?, "n2.example.com:7001".parse()?];
//! let target = Target::new("edge", nodes).with_key_file(Some("edge.key".into()));
//! let client = ClusterClient::new(target).on_wait(|wait| eprintln!("{wait}"));
//!
//! let status = client.status().await?;
//! println!("{}", serde_json::to_string(&status)?);
//!
//! if status.is_healthy() {
//!     let order = client.set_replicas(5).await?;
//!     client.wait_for_replicas(&order, |now| println!("{} shards are ready", now.ready)).await?;
//! }
//! # Ok(())
//! # }
//! ```

mod address_range;
mod backup;
mod blocking;
mod client;
mod cluster;
mod edge;
mod feedback;
mod finding;
mod flow;
mod functions;
mod live;
mod nat;
mod numbers;
mod placement;
mod schemas;
mod store;
mod tenants;

pub use address_range::AddressRange;
pub use backup::{BackupError, BackupProgress, BackupReport, BackupShard, read_backup};
pub use client::{
    ClusterClient, DEFAULT_CLUSTER, LostMajority, MapEvent, MapWatch, NodeAddress,
    NodeAddressError, Peer, RecordsError, RequestError, Target, Wait,
};
pub use cluster::backends::{BackendHealth, BackendStatus, BackendsReport, ServiceStatus};
pub use cluster::capacity::{CapacityError, CapacityReport};
pub use cluster::document::{DocumentError, SettingsDocument};
pub use cluster::doubt::SettingsDoubt;
pub use cluster::findings::{GONE_SHOWN_MS, NEARLY_FULL_PERCENT};
pub use cluster::forget::{ForgetError, ForgetPlan, LastReplica};
pub use cluster::history::{SettingsHistory, SettingsReport, VersionSource};
pub use cluster::reload::{FileChanges, NodeReload, ReloadScope, ReloadSummary};
pub use cluster::replicas::{ReplicasError, ReplicasOrder, ReplicasProgress};
pub use cluster::rules::{ListedRule, RuleList};
pub use cluster::sets::timed::{TimedElement, TimedList, TimedOrder, TimedReport};
pub use cluster::sets::{LastSet, NamedSet, SetElements, SetFeeds, SetList, SetSummary};
pub use cluster::settings::{
    AcceptedChange, ApplyOptions, ApplyReport, InForce, RefusedFlows, SettingsDiff, SettingsError,
};
pub use cluster::settings_watch::SettingsWatch;
pub use cluster::shards::ShardsReport;
pub use cluster::slots::{
    CancelReport, MoveOrder, MoveReport, PendingMove, ShardSlots, SlotSelection, SlotsError,
    SlotsReport,
};
pub use cluster::status::{
    ClusterStatus, LaggingReplica, MemberStatus, OtherCluster, SilentNextHop, kernel_path_state,
};
pub use cluster::upgrade::{MemberRelease, UpgradeReport};
pub use cluster::value_changes::ValueChange;
pub use cluster::ways::{ReplicaLease, WayShares};
pub use edge::lists::{EdgeRoutes, EdgeSessions, EdgeTables, NodeTables};
pub use edge::{EdgeError, EdgeReport};
pub use feedback::{DecisionList, FeedbackError, ListedDecision, ReportReceipt};
pub use finding::{Finding, Severity, Subject};
pub use flow::FlowError;
pub use flow::chain_list::{ChainList, TraceStep};
#[doc(hidden)]
pub use flow::end::NewRules;
pub use flow::end::{EndPreview, EndReport, FlowSelection};
pub use flow::entries::{EntryCopies, FlowEntries, NodeEntry};
pub use flow::explain::{FlowDrop, FlowReport, PortBlock, TracedPacket};
pub use flow::kernel::NodeLine;
pub use flow::named_flow::NamedFlow;
pub use flow::trace::{LeavingPacket, Trace};
pub use flow::ways::NodeWay;
pub use functions::{
    FunctionList, FunctionLoss, FunctionReport, FunctionState, FunctionTerm, UnknownFunction,
};
pub use live::alerts::{AlertList, RecentAlert, SignatureReport};
pub use live::counters::{CounterPage, FunctionCounter};
pub use live::cursor::{AlertCursor, CursorError, DropCursor, FlowCursor};
pub use live::domains::DomainReport;
pub use live::drops::{DropList, RecentDrop};
pub use live::flows::{FlowList, LiveFlow};
pub use live::loads::{ClusterLoad, NodeLoad};
pub use live::mappings::MappingPage;
#[doc(hidden)]
pub use live::meter::ReadCounts;
pub use live::meter::{MeterCount, MeterReport};
#[doc(hidden)]
pub use live::meter_claim::{MeterClaim, MeterClaimError};
pub use live::routing::{
    AskedNodes, BgpReport, NeighboursReport, NodeBgp, RoutesReport, SharedAttachment,
    SharedNeighbour, SharedRoute,
};
pub use live::routing_tables::{RoutingLine, RoutingTable};
pub use live::sessions::{OrderedSessions, SessionError, SessionOrder};
pub use live::top::{TopReport, TopWatch};
pub use nat::holders::{
    HolderQuery, HolderQueryError, HolderReport, HolderVerdict, NatHolder, RemoteEnd,
};
pub use nat::mappings::{MappingList, MappingPages, NatMapping};
pub use nat::pools::{BlockUse, ClosingAddress, PoolUse, PoolsReport, PortsByProtocol};
pub use nat::subscribers::{Subscriber, SubscriberList};
pub use nearstate_nf_node::service::edge_state::{PathReport, SessionReport, TableReport};
pub use nearstate_nf_node::service::live::{
    CounterFilter, CounterKey, Filter, FilterError, LIST_MAX, MappingFilter, NodeFunctions,
    Signatures, SkippedSignature, TOP_MAX, TopHost,
};
pub use nearstate_nf_node::service::routing_state::{
    AttachmentRow, BgpState, Destination, NeighbourRow, PeerRow, ROWS_MAX, RouteRow,
};
pub use nearstate_nf_node::service::{
    DecisionAction, DecisionOrder, FeedbackRefusal, Party, ServiceReport,
};
pub use nearstate_placement::planning::rebalance::{
    Handover, NodeForecast, RebalancePlan, Share, SlotMoves,
};
pub use placement::PlacementError;
pub use placement::drain::DrainReport;
pub use placement::rebalance::{RebalanceOrder, RebalanceProgress};
pub use placement::report::{NodePlacement, PlacementReport, ShardLoad};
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
pub use tenants::period::{PeriodError, UsagePeriod};
pub use tenants::report::{TenantList, TenantQuota, TenantReport};
pub use tenants::scope::TenantLookupError;
pub use tenants::usage::{UsageCounts, UsageGapLine, UsageLine, UsageQuery, UsageSheet, UsageStep};
