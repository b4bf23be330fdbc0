//! The items of placement, orchestrator and simulator.

const _: () = {
    use nearstate_orchestrator::{
        check, event, executor, inventory, launcher, plan, planner, policy, service,
    };
};
const _: () = {
    use nearstate_orchestrator::launcher::{process, ready_line};
};
const _: () = {
    use nearstate_placement::{
        api, archive, backup_file, backup_messages, check, difference, flow, growth, limits, map,
        membership, mover, moves, packed_text, planner, presence, protocol, reconcile, reload,
        service, settings, static_map, steer, steering_table, store_api, system, timing_bounds,
    };
};
const _: () = {
    use nearstate_placement::api::{
        ArchivedForwardedPacket, ArchivedMemberAge, ArchivedRequest, ArchivedResponse,
        ArchivedShardRole, ArchivedShardStatus, ArchivedStatusReport, ForwardedPacketResolver,
        MemberAgeResolver, RequestResolver, ResponseResolver, ShardRoleResolver,
        ShardStatusResolver, StatusReportResolver,
    };
};
const _: () = {
    use nearstate_placement::backup_file::{
        BACKUP_VERSION, BackupFacts, BackupFileError, BackupReader, BackupWriter, ShardFacts,
    };
};
const _: () = {
    use nearstate_placement::backup_messages::{
        BackupAnswer, BackupRequest, CopiedShard, PART_BYTES_MAX,
    };
};
const _: () = {
    use nearstate_placement::flow::{ArchivedSide, SideResolver};
};
const _: () = {
    use nearstate_placement::limits::{POOL_RANGES_MAX, REPLACED_MAX, TEXT_MESSAGE_BYTES_MAX};
};
const _: () = {
    use nearstate_placement::map::{
        ArchivedMap, ArchivedMember, ArchivedMemberState, ArchivedShardPlacement, MapResolver,
        MemberResolver, MemberStateResolver, ShardPlacementResolver,
    };
};
const _: () = {
    use nearstate_placement::moves::{
        ArchivedMovePhase, ArchivedSlotMove, MovePhaseResolver, SlotMoveResolver,
    };
};
const _: () = {
    use nearstate_placement::packed_text::{TEXT_BYTES_MAX, packed_bytes};
};
const _: () = {
    use nearstate_placement::presence::{
        ARRIVALS_TOLD_MAX, Answer, ClosingMappings, MemberLevel, Neighbour, PortsLeft, Presence,
        Question, RESERVED_PORTS_TOLD_MAX, Rival, SettingsChange, is_text,
    };
};
const _: () = {
    use nearstate_placement::protocol::{Named, has_ports, number};
};
const _: () = {
    use nearstate_placement::reload::ReloadReport;
};
const _: () = {
    use nearstate_placement::settings::{
        DOCUMENT_BYTES_MAX, HISTORY_BYTES_MAX, JoiningMember, LEVEL, NOTE_BYTES_MAX,
        PACKED_DOCUMENT_BYTES_MAX, SETTINGS_BYTES_MAX, Settings, SettingsCommand, SettingsRefusal,
        SettingsReply, SettingsVersion, VERSIONS_KEPT_MAX,
    };
};
const _: () = {
    use nearstate_placement::store_api::{
        ArchivedDroppedPacket, ArchivedFlowEnd, ArchivedHeldEntry, ArchivedHeldPool,
        ArchivedHeldPools, ArchivedHeldTimer, ArchivedLeaving, ArchivedPoolRange,
        ArchivedPortHolder, ArchivedPortUse, ArchivedScanPiece, ArchivedStateHash,
        ArchivedStoreRequest, ArchivedStoreResponse, ArchivedStoreStat, ArchivedTableStat,
        DroppedPacketResolver, FlowEndResolver, HeldEntryResolver, HeldPoolResolver,
        HeldPoolsResolver, HeldTimerResolver, LeavingResolver, PoolRange, PoolRangeResolver,
        PortHolderResolver, PortUseResolver, ScanPieceResolver, StateHashResolver,
        StoreRequestResolver, StoreResponseResolver, StoreStatResolver, TableStatResolver,
    };
};
const _: () = {
    use nearstate_placement::system::{
        ArchivedSystemCommand, ArchivedSystemRefusal, ArchivedSystemReply, PublishSettings,
        SystemCommandResolver, SystemRefusalResolver, SystemReplyResolver,
    };
};
const _: () = {
    use nearstate_placement::timing_bounds::TimingBounds;
};
const _: () = {
    use nearstate_sim::{client, dice, evidence, replica};
};
const _: () = {
    use nearstate_sim::evidence::check_forgotten;
};
