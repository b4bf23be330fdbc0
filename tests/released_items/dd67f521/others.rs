//! The items of the other crates.

const _: () = {
    use nearstate::{control, run};
};
const _: () = {
    use nearstate_api::{
        AccessError, ApiConfig, ApiOptions, ApiServer, ApiTls, Credential, CredentialKind,
        DemoFigures, DemoLink, Issued, LoginRequest, Role, SetChange, SetEdit, StartError,
        TlsError, TokenRequest, authority_certificate, check_tls_files, create_login, create_token,
        forget_ended_tokens, is_api_thread, list_credentials, revoke_credential, server_url,
        unified_diff,
    };
};
const _: () = {
    use nearstate_control::{
        AcceptedChange, AddressRange, AlertCursor, AlertList, ApplyOptions, ApplyReport,
        AskedNodes, AttachmentRow, BackendHealth, BackendStatus, BackendsReport, BackupError,
        BackupProgress, BackupReport, BackupShard, BgpReport, BgpState, BlockUse, CancelReport,
        CapacityError, CapacityReport, ChainList, ClosingAddress, ClusterClient, ClusterLoad,
        ClusterStatus, CounterFilter, CounterKey, CounterPage, CursorError, DEFAULT_CLUSTER,
        DamagedReplica, DecisionAction, DecisionList, DecisionOrder, Destination, DocumentError,
        DrainReport, DropCursor, DropList, EdgeError, EdgeReport, EdgeRoutes, EdgeSessions,
        EdgeTables, EndPreview, EndReport, Entry, EntryCopies, EntryFilter, EntryList, EntryPages,
        FeedbackError, FeedbackRefusal, FileChanges, FilesReport, FilesState, Filter, FilterError,
        Finding, FlowCursor, FlowDrop, FlowEntries, FlowError, FlowList, FlowReport, FlowSelection,
        ForgetError, ForgetPlan, FunctionCounter, FunctionList, FunctionLoss, FunctionReport,
        FunctionState, FunctionTerm, GONE_SHOWN_MS, Handover, HashReport, HashVerdict, HolderQuery,
        HolderQueryError, HolderReport, HolderVerdict, InForce, LIST_MAX, LaggingReplica,
        LastReplica, LeavingPacket, ListedDecision, ListedRule, LiveFlow, LogSegment, LostMajority,
        MapEvent, MapWatch, MappingFilter, MappingList, MappingPage, MappingPages, MemberRelease,
        MemberStatus, MeterCount, MeterReport, MoveOrder, MoveReport, NEARLY_FULL_PERCENT,
        NamedCounts, NamedFlow, NamedSet, NatHolder, NatMapping, NeighbourRow, NeighboursReport,
        NodeAddress, NodeAddressError, NodeBgp, NodeEntry, NodeFiles, NodeForecast, NodeFunctions,
        NodeLine, NodeLoad, NodePlacement, NodeReload, NodeTables, NodeWay, OtherCluster, Party,
        PathReport, Peer, PeerRow, PendingMove, PeriodError, PlacementError, PlacementReport,
        PoolUse, PoolsReport, PortBlock, PortsByProtocol, ROWS_MAX, RebalanceOrder, RebalancePlan,
        RebalanceProgress, RecentAlert, RecentDrop, RecordsError, ReloadScope, ReloadSummary,
        ReplicaCheck, ReplicaFiles, ReplicaHash, ReplicaLease, ReplicaPorts, ReplicaStats,
        ReplicasError, ReplicasOrder, ReplicasProgress, ReportReceipt, RequestError, RouteRow,
        RoutesReport, RoutingLine, RoutingTable, RuleList, ServiceReport, ServiceStatus,
        SessionReport, SetElements, SetList, SetSummary, SettingsDiff, SettingsDocument,
        SettingsDoubt, SettingsError, SettingsHistory, SettingsReport, SettingsWatch, Severity,
        ShardHashes, ShardLoad, ShardSlots, ShardsReport, Share, SharedAttachment, SharedNeighbour,
        SharedRoute, SignatureReport, Signatures, SilentNextHop, SkippedSignature, SlotMoves,
        SlotSelection, SlotsError, SlotsReport, StoppedStore, StoreError, StoreStats, Subject,
        Subscriber, SubscriberList, TOP_MAX, TableReport, TableUse, Target, TenantList,
        TenantLookupError, TenantQuota, TenantReport, TopHost, TopReport, TopWatch, Trace,
        TraceStep, TracedPacket, UnknownFunction, UpgradeReport, UsageCounts, UsageGapLine,
        UsageLine, UsagePeriod, UsageQuery, UsageSheet, UsageStep, ValueChange, VersionSource,
        Wait, WayShares, kernel_path_state, read_backup, verify_files,
    };
};
const _: () = {
    use nearstate_inspect::{
        Action, Alert, Application, Arrival, Buffer, CONTEXT_BYTES, Detail, Direction, Engine,
        FlowState, Header, LIMIT_NAMES, Match, Packet, RuleFile, RuleInfo, RuleSet, RulesError,
        STREAM_READ_BYTES_MAX, Scratch, Skipped, Stream, Target, Threshold, ThresholdKind, Track,
        Variables,
    };
};
const _: () = {
    use nearstate_lab::{
        CommitFigures, DemoError, DemoPlan, Experiment, FLOWS_MAX, FarEdge, InspectCluster,
        InspectError, InspectSettings, InspectionBench, InspectionFigures, JsonTo, Lab, LabConfig,
        LabConfigError, LabError, LabReport, Midstream, NODES_FOR_KILL, PACKETS_MAX, ReportFormat,
        RunOptions, Source, Spread, Steer, Sweep, System, TenantsPart, Totals, TrafficSpec, Turn,
        inspect, inspect_on_cluster, open_recording, run_demo, simulate_all, simulate_each,
        watch_demo,
    };
};
const _: () = {
    use nearstate_orchestrator::{
        Fleet, FleetEvent, FleetPolicy, FleetPolicyError, HostError, container_log_text,
    };
};
const _: () = {
    use nearstate_routing::{
        Announce, BGP_PORT, COMMUNITIES_MAX, Community, Event, Family, Fib, FibFull, FibWriter,
        Instant, IpNet, LinkId, Md5Key, Neighbour, Offer, PEER_COUNTS, PeerConfig, PeerReport,
        PrefixRule, RouteQuery, RouteReport, Speaker, SpeakerConfig, bfd, edge, fib, fuzzing,
    };
};
const _: () = {
    use nearstate_routing::bfd::{
        Discriminators, Invalid, MULTIHOP_PORT, PACKET_BYTES, PORT, Session, State, Timing,
    };
};
const _: () = {
    use nearstate_routing::edge::{
        BfdPlan, CorePlan, Distinguisher, ENTRY_BYTES_MAX, Edge, FIRST_ENTRY, Forwarding, Holder,
        Keys, Label, OwnRoute, PathReport, PeerPlan, Plan, Proposal, RouteTarget, SessionReport,
        TableId, TablePlan, TableReport, Transport, Unreadable, Vpn, Way, fuzzing,
    };
};
const _: () = {
    use nearstate_routing::edge::fuzzing::{entries, entry, stream, streams};
};
const _: () = {
    use nearstate_routing::fib::{
        Fib, FibFull, FibWriter, Found, GROUPS_MAX, HOPS_MAX, Hop, IPV4_NODES_MAX, IPV6_NODES_MAX,
        LINKS_MAX,
    };
};
const _: () = {
    use nearstate_routing::fuzzing::{packet, packets, stream, streams};
};
const _: () = {
    use nearstate_sim::{
        FollowerHits, Followers, FunctionScenario, simulate_edge, simulate_function,
        simulate_with_followers, simulate_with_placement,
    };
};
const _: () = {
    use nearstate_sim::replica::Replica;
};
const _: () = {
    use nearstate_text::{Align, TextTable, counted, grouped, moment, percent, span, wrapped};
};
const _: () = {
    use nearstate_text::moment::{MomentError, Period, parse, period, utc};
};
