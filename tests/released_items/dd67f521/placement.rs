//! The items of the placement.

const _: () = {
    use nearstate_placement::{Balanced, ServiceMap, StaticRange, messages, planning, steering};
};
const _: () = {
    use nearstate_placement::messages::{
        api, backup, backup_file, pages, questions, records, reload, store_api,
    };
};
const _: () = {
    use nearstate_placement::messages::api::{
        API_VERSION, ArchivedForwardedPacket, ArchivedMemberAge, ArchivedRequest, ArchivedResponse,
        ArchivedShardRole, ArchivedShardStatus, ArchivedStatusReport, ForwardedPacket,
        ForwardedPacketResolver, MemberAge, MemberAgeResolver, Request, RequestResolver, Response,
        ResponseResolver, ShardRole, ShardRoleResolver, ShardStatus, ShardStatusResolver,
        StatusReport, StatusReportResolver,
    };
};
const _: () = {
    use nearstate_placement::messages::backup::{
        BackupAnswer, BackupRequest, CopiedShard, PART_BYTES_MAX,
    };
};
const _: () = {
    use nearstate_placement::messages::backup_file::{
        BACKUP_VERSION, BackupFacts, BackupFileError, BackupReader, BackupWriter, ShardFacts,
        is_backup,
    };
};
const _: () = {
    use nearstate_placement::messages::pages::{PageAnswer, PageCopy, PageQuestion};
};
const _: () = {
    use nearstate_placement::messages::questions::{
        ARRIVALS_TOLD_MAX, Answer, ClosingMappings, MemberLevel, Neighbour, PortsLeft, Presence,
        Question, RESERVED_PORTS_TOLD_MAX, Rival, SettingsChange, is_text,
    };
};
const _: () = {
    use nearstate_placement::messages::records::{RecordAnswer, RecordQuestion};
};
const _: () = {
    use nearstate_placement::messages::reload::ReloadReport;
};
const _: () = {
    use nearstate_placement::messages::store_api::{
        ArchivedDroppedPacket, ArchivedFlowEnd, ArchivedHeldEntry, ArchivedHeldPool,
        ArchivedHeldPools, ArchivedHeldTimer, ArchivedLeaving, ArchivedPoolRange,
        ArchivedPortHolder, ArchivedPortUse, ArchivedScanPiece, ArchivedStateHash,
        ArchivedStoreRequest, ArchivedStoreResponse, ArchivedStoreStat, ArchivedTableStat, Counts,
        DroppedPacket, DroppedPacketResolver, FlowEnd, FlowEndResolver, HeldEntry,
        HeldEntryResolver, HeldPool, HeldPoolResolver, HeldPools, HeldPoolsResolver, HeldTimer,
        HeldTimerResolver, Leaving, LeavingResolver, PoolRange, PoolRangeResolver, PortHolder,
        PortHolderResolver, PortUse, PortUseResolver, ScanPiece, ScanPieceResolver, StateHash,
        StateHashResolver, StoreRequest, StoreRequestResolver, StoreResponse,
        StoreResponseResolver, StoreStat, StoreStatResolver, TableStat, TableStatResolver,
    };
};
const _: () = {
    use nearstate_placement::planning::{
        difference, forecast, growth, membership, mover, planner, preferences, rebalance,
        reconcile, service, stalls,
    };
};
const _: () = {
    use nearstate_placement::planning::difference::{MapDifference, describe};
};
const _: () = {
    use nearstate_placement::planning::forecast::settled_map;
};
const _: () = {
    use nearstate_placement::planning::membership::{MemberChange, Membership, Thresholds};
};
const _: () = {
    use nearstate_placement::planning::mover::{AskSystem, SlotMover, drive, mover_turn};
};
const _: () = {
    use nearstate_placement::planning::planner::{
        MapPlan, PlanPolicy, ReportLine, ShardFact, plan,
    };
};
const _: () = {
    use nearstate_placement::planning::preferences::{ChosenOwners, DOMAIN_BYTES_MAX, Preferences};
};
const _: () = {
    use nearstate_placement::planning::rebalance::{
        Automatic, Handover, Measurement, NodeForecast, Obstacle, RebalancePlan, Share, SlotLoad,
        SlotMoves, nodes_at_rest, plan_rebalance,
    };
};
const _: () = {
    use nearstate_placement::planning::reconcile::{
        GroupAction, GroupStatus, HANDOVER_SILENCE_MS_MAX, OWNER_LAG_MAX, VOTER_LAG_MAX, Waiting,
        may_act, next_action,
    };
};
const _: () = {
    use nearstate_placement::planning::service::{
        BoxFuture, ClusterControl, ControlError, PlannerLoop, ServiceConfig, Wake, group_turn, run,
    };
};
const _: () = {
    use nearstate_placement::planning::stalls::{listed, report};
};
const _: () = {
    use nearstate_placement::steering::{
        flow, ip_protocol, static_map, steer, steering_table, xdp,
    };
};
const _: () = {
    use nearstate_placement::steering::flow::{
        ArchivedSide, FlowKey, FlowTuple, Side, SideResolver,
    };
};
const _: () = {
    use nearstate_placement::steering::ip_protocol::{Named, has_ports, number};
};
const _: () = {
    use nearstate_placement::steering::static_map::{
        STATIC_MAPPINGS_MAX, StaticMap, StaticMapError, StaticMapping, StaticRange,
    };
};
const _: () = {
    use nearstate_placement::steering::steer::{Affinity, SLOTS_MAX, Steering, steer_hash};
};
const _: () = {
    use nearstate_placement::steering::steering_table::SteeringTable;
};
const _: () = {
    use nearstate_placement::steering::xdp::{HEADER, OBJECT, PROGRAM};
};
const _: () = {
    use nearstate_placement::system::{
        PublishRecords, check, pages, records, routing_log, settings, usage, version_note,
    };
};
const _: () = {
    use nearstate_placement::system::check::{Violation, assert_step, check_map, check_step};
};
const _: () = {
    use nearstate_placement::system::pages::{
        PAGES_BYTES_MAX, Page, PageChange, PageRefusal, Pages,
    };
};
const _: () = {
    use nearstate_placement::system::records::{
        CHANGE_BYTES_MAX, KEY_BYTES_MAX, RECORDS_BYTES_MAX, RECORDS_LEVEL, RECORDS_MAX,
        RecordChange, RecordRefusal, Records, VALUE_BYTES_MAX, WRITES_MAX,
    };
};
const _: () = {
    use nearstate_placement::system::routing_log::{Append, Appended, LOG_BYTES_MAX, RoutingLog};
};
const _: () = {
    use nearstate_placement::system::settings::{
        DOCUMENT_BYTES_MAX, HISTORY_BYTES_MAX, JoiningMember, LEVEL, NOTE_BYTES_MAX,
        PACKED_DOCUMENT_BYTES_MAX, SETTINGS_BYTES_MAX, Settings, SettingsCommand, SettingsRefusal,
        SettingsReply, SettingsVersion, VERSIONS_KEPT_MAX,
    };
};
const _: () = {
    use nearstate_placement::system::usage::{
        DAYS_KEPT, GapKind, HOUR_S, HOURS_KEPT, USAGE_BYTES_MAX, Usage, UsageGap, UsageProcess,
        UsageReport, UsageRow,
    };
};
const _: () = {
    use nearstate_placement::system::version_note::{Origin, SavedStamp, VersionNote};
};
