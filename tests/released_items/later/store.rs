//! The items of the store.

const _: () = {
    use nearstate_store::{
        batch, block_journal, cell, client, clock, cluster_key, consensus, disk, doorbell, driver,
        embedded, flow, flow_machine, frame, group_commit, host, huge_pages, inspection, key,
        late_reads, layout, lease, lifetimes, limits, link, lobby, location_cache, machine,
        move_board, mutant, net, outcome_memory, own_files, owner_reads, pool, pool_check,
        pool_spec, pool_use, pools, refusal_counts, region, remote_read, server, shard, slot_map,
        slot_move, slot_mover, slot_set, snapshot, splitmix, spot, table, table_reader, table_scan,
        table_stats, timer_wheel, transaction, transport, types, upkeep, wire, world,
    };
};
const _: () = {
    use nearstate_store::batch::{ArchivedTransactions, TransactionsResolver};
};
const _: () = {
    use nearstate_store::block_journal::BlockShare;
};
const _: () = {
    use nearstate_store::clock::on_beat;
};
const _: () = {
    use nearstate_store::cluster_key::{KEYS_MAX, KeyFileChange};
};
const _: () = {
    use nearstate_store::consensus::HEARTBEATS_PER_ELECTION_MIN;
};
const _: () = {
    use nearstate_store::disk::{DurableState, Kept, create_log, layer, model_disk};
};
const _: () = {
    use nearstate_store::disk::layer::ReadFiles;
};
const _: () = {
    use nearstate_store::driver::StoreStart;
};
const _: () = {
    use nearstate_store::flow::{
        FlowMachine, FlowMachineConfig, FlowMachineStats, first_state, machine, move_board,
        move_steps, outcome_memory, pool_change, pool_check, pool_use, snapshot_format, upkeep,
    };
};
const _: () = {
    use nearstate_store::flow::first_state::{CopyFacts, FirstState};
};
const _: () = {
    use nearstate_store::flow::machine::{
        Machine, PayloadError, Reply, SnapshotBegun, SnapshotError,
    };
};
const _: () = {
    use nearstate_store::flow::move_board::MoveBoard;
};
const _: () = {
    use nearstate_store::flow::move_steps::{
        GIVE_UP_MAX, MoveEntry, MoveReply, MovedEntry, Obstacle, PIECE_KEYS_MAX,
        PIECE_OUTCOMES_MAX, PIECE_POOL_BYTES_MAX, POOLS_BYTES_MAX, Piece, Step, TakeOut, TakenOut,
    };
};
const _: () = {
    use nearstate_store::flow::outcome_memory::{OutcomeMemory, Recall};
};
const _: () = {
    use nearstate_store::flow::pool_change::{
        ClosingAddress, PoolSet, PoolSetError, PoolsReply, PortsLeft, decode_pools, encode_pools,
    };
};
const _: () = {
    use nearstate_store::flow::pool_check::{PoolLeak, PoolReport, pool_check};
};
const _: () = {
    use nearstate_store::flow::pool_use::{HolderUse, PORT_CLASSES, PoolUsage, PoolUse, most};
};
const _: () = {
    use nearstate_store::flow::snapshot_format::{SNAPSHOT_VERSION, SNAPSHOT_VERSION_MAX};
};
const _: () = {
    use nearstate_store::flow::upkeep::{
        CELLS_AT_ONCE, EXPIRIES_MAX, Ending, EntryRules, EntryTimer, Expiry, PARTNERS_MAX,
        PlainRules, PoolPort, SOFT_STATE_MS, SoftTerms, TALLY_PASSES, TIMERS_AT_ONCE, Upkeep,
        UpkeepClock,
    };
};
const _: () = {
    use nearstate_store::flow_machine::{
        first_state, machine, move_board, move_steps, outcome_memory, pool_change, pool_check,
        pool_use, snapshot_format, upkeep,
    };
};
const _: () = {
    use nearstate_store::flow_machine::first_state::{CopyFacts, FirstState};
};
const _: () = {
    use nearstate_store::flow_machine::machine::{
        Machine, PayloadError, Reply, SnapshotBegun, SnapshotError,
    };
};
const _: () = {
    use nearstate_store::flow_machine::move_board::MoveBoard;
};
const _: () = {
    use nearstate_store::flow_machine::move_steps::{
        GIVE_UP_MAX, MoveEntry, MoveReply, MovedEntry, Obstacle, PIECE_KEYS_MAX,
        PIECE_OUTCOMES_MAX, PIECE_POOL_BYTES_MAX, POOLS_BYTES_MAX, Piece, Step, TakeOut, TakenOut,
    };
};
const _: () = {
    use nearstate_store::flow_machine::outcome_memory::{OutcomeMemory, Recall};
};
const _: () = {
    use nearstate_store::flow_machine::pool_change::{
        ClosingAddress, PoolSet, PoolSetError, PoolsReply, PortsLeft, decode_pools, encode_pools,
    };
};
const _: () = {
    use nearstate_store::flow_machine::pool_check::{PoolLeak, PoolReport, pool_check};
};
const _: () = {
    use nearstate_store::flow_machine::pool_use::{
        HolderUse, PORT_CLASSES, PoolUsage, PoolUse, most,
    };
};
const _: () = {
    use nearstate_store::flow_machine::snapshot_format::{SNAPSHOT_VERSION, SNAPSHOT_VERSION_MAX};
};
const _: () = {
    use nearstate_store::flow_machine::upkeep::{
        CELLS_AT_ONCE, EXPIRIES_MAX, Ending, EntryRules, EntryTimer, Expiry, PARTNERS_MAX,
        PlainRules, PoolPort, SOFT_STATE_MS, SoftTerms, TALLY_PASSES, TIMERS_AT_ONCE, Upkeep,
        UpkeepClock,
    };
};
const _: () = {
    use nearstate_store::host::{clock, doorbell, files, huge_pages, own_files, region, world};
};
const _: () = {
    use nearstate_store::host::clock::{boot_now, on_beat, wall_ms};
};
const _: () = {
    use nearstate_store::host::doorbell::{DOORBELL_HALVES, Doorbell};
};
const _: () = {
    use nearstate_store::host::files::{AnyFiles, Files, Look, ReadFiles};
};
const _: () = {
    use nearstate_store::host::huge_pages::{directories, free_bytes};
};
const _: () = {
    use nearstate_store::host::own_files::{
        BY_UMASK, PRIVATE, RunFiles, empty, make_directory, open, open_log, write,
    };
};
const _: () = {
    use nearstate_store::host::region::{
        Backing, REGION_BYTES_MAX, Region, RegionError, draw_bytes_near, prefetch_bytes,
        require_memory, require_private_memory,
    };
};
const _: () = {
    use nearstate_store::host::world::{
        Bound, Listener, Next, Stream, World, boot_id, compute, enter, files, is_in_memory, names,
        random, remove_directory, rename_directory, repeat, set_wall_ahead_ms,
    };
};
const _: () = {
    use nearstate_store::key::{ArchivedKey, ArchivedValue, KeyResolver, ValueResolver};
};
const _: () = {
    use nearstate_store::link::{late_reads, owner_reads, rdma, remote_read, slot_map};
};
const _: () = {
    use nearstate_store::link::late_reads::LateReads;
};
const _: () = {
    use nearstate_store::link::owner_reads::{AnsweredBy, OwnerReads};
};
const _: () = {
    use nearstate_store::link::rdma::{
        AcceptedCard, BegunCard, Card, CardError, CardFailure, CardRead, Cards, OpenCard,
        ROUND_MAX, card_reads, card_status, peer_cards, soft_card, soft_network,
    };
};
const _: () = {
    use nearstate_store::link::rdma::card_reads::{
        Asked, BUFFER_WORDS, CardCounts, CardReads, CardTable, KEYS_MAX,
    };
};
const _: () = {
    use nearstate_store::link::rdma::card_status::{CardFallback, CardStatus};
};
const _: () = {
    use nearstate_store::link::rdma::peer_cards::{PeerCards, RETRY_MS, ROUND_TIMEOUT_MS};
};
const _: () = {
    use nearstate_store::link::rdma::soft_card::{SoftCard, SoftHost};
};
const _: () = {
    use nearstate_store::link::rdma::soft_network::{SoftCards, SoftNetwork};
};
const _: () = {
    use nearstate_store::link::remote_read::{
        Found, LinkReads, MappedReads, MappedTable, RemoteAnswer, RemoteError, RemoteFull,
        RemoteReads,
    };
};
const _: () = {
    use nearstate_store::link::slot_map::SlotMap;
};
const _: () = {
    use nearstate_store::lobby::Lobby;
};
const _: () = {
    use nearstate_store::net::{cluster_key, frame, messages, refusal_counts, transport, ways};
};
const _: () = {
    use nearstate_store::net::cluster_key::{
        ClusterKey, ClusterKeyError, KEY_BYTES, KEYS_MAX, KeyFileChange,
    };
};
const _: () = {
    use nearstate_store::net::frame::{
        FRAME_BODY_MAX, FRAME_HEADER, Frame, FrameDecoder, FrameError, FrameKind, WIRE_VERSION,
        encode,
    };
};
const _: () = {
    use nearstate_store::net::messages::{
        APP_BYTES_MAX, APPEND_BYTES, Append, AppendResolver, Appended, AppendedResolver,
        ArchivedAppend, ArchivedAppended, ArchivedAskVote, ArchivedBallot, ArchivedEntryBody,
        ArchivedFound, ArchivedGrant, ArchivedHandOver, ArchivedLogEntry, ArchivedMembers,
        ArchivedNotServed, ArchivedPosition, ArchivedReading, ArchivedReadings, ArchivedRequest,
        ArchivedResponse, ArchivedSnapshotChunk, ArchivedVoted, ArchivedWireReply, AskVote,
        AskVoteResolver, Ballot, BallotResolver, CHUNK_BYTES, ENTRIES_MAX, EntryBody,
        EntryBodyResolver, Found, FoundResolver, Grant, GrantResolver, HandOver, HandOverResolver,
        Hello, KEYS_MAX, LogEntry, LogEntryResolver, Members, MembersResolver, NotServed,
        NotServedResolver, OUTCOMES_MAX, PATH_BYTES_MAX, Payload, Position, PositionResolver,
        Reading, ReadingResolver, Readings, ReadingsResolver, Refused, Request, RequestResolver,
        Response, ResponseResolver, SnapshotChunk, SnapshotChunkResolver, TRANSACTIONS_MAX,
        Transactions, Voted, VotedResolver, Welcome, WireError, WireReply, WireReplyResolver,
    };
};
const _: () = {
    use nearstate_store::net::refusal_counts::{RefusalCounts, RefusalReason};
};
const _: () = {
    use nearstate_store::net::transport::{CLIENTS_MAX, PEERS_MAX};
};
const _: () = {
    use nearstate_store::net::ways::{
        CARD, FILE, LeaseWays, WAYS_BYTE, Way, connected, connection, question, read_connected,
        read_connection, read_question,
    };
};
const _: () = {
    use nearstate_store::own_files::{
        BY_UMASK, PRIVATE, RunFiles, empty, make_directory, open, open_log, write,
    };
};
const _: () = {
    use nearstate_store::owner_reads::AnsweredBy;
};
const _: () = {
    use nearstate_store::pool::{block_journal, pool_set, spec};
};
const _: () = {
    use nearstate_store::pool::block_journal::{
        BLOCK_RECORDS_AT_ONCE, BLOCK_RECORDS_MAX, BlockRecord, BlockShare, OVERLAP_MS,
    };
};
const _: () = {
    use nearstate_store::pool::pool_set::{
        ADDRESSES_OF_ALL_MAX, PoolSet, PoolSetError, RESERVED_BLOCKS_MAX,
    };
};
const _: () = {
    use nearstate_store::pool::spec::{
        ADDRESSES_MAX, BLOCK_PORTS, BLOCKS_PER_ADDRESS, FIRST_PORT, PoolSpec, PoolSpecError,
        SUBSCRIBER_BITS_MIN, check_rows,
    };
};
const _: () = {
    use nearstate_store::pool_spec::check_rows;
};
const _: () = {
    use nearstate_store::pools::{PoolCounts, SlotPool, block_journal, pool_set, port_class, spec};
};
const _: () = {
    use nearstate_store::pools::block_journal::{
        BLOCK_RECORDS_AT_ONCE, BLOCK_RECORDS_MAX, BlockRecord, BlockShare, OVERLAP_MS,
    };
};
const _: () = {
    use nearstate_store::pools::pool_set::{
        ADDRESSES_OF_ALL_MAX, PoolSet, PoolSetError, RESERVED_BLOCKS_MAX,
    };
};
const _: () = {
    use nearstate_store::pools::spec::{
        ADDRESSES_MAX, BLOCK_PORTS, BLOCKS_PER_ADDRESS, FIRST_PORT, PoolSpec, PoolSpecError,
        SUBSCRIBER_BITS_MIN, check_rows,
    };
};
const _: () = {
    use nearstate_store::region::{prefetch_bytes, require_private_memory};
};
const _: () = {
    use nearstate_store::server::{
        before_join, client, driver, embedded, inspection, pool_changes, slot_mover, state_copy,
    };
};
const _: () = {
    use nearstate_store::server::before_join::Lobby;
};
const _: () = {
    use nearstate_store::server::client::{Client, ConnectError, Wanted};
};
const _: () = {
    use nearstate_store::server::driver::{
        AppHandler, LocalReads, RegionAddress, SHARDS_MAX, ShardSetup, StartError, Store,
        StoreConfig, StoreStart, runtime,
    };
};
const _: () = {
    use nearstate_store::server::embedded::{
        Embedded, EmbeddedConfig, EmbeddedError, SHARD, Unanswered,
    };
};
const _: () = {
    use nearstate_store::server::inspection::Inspection;
};
const _: () = {
    use nearstate_store::server::pool_changes::PoolsError;
};
const _: () = {
    use nearstate_store::server::slot_mover::{Copied, MoveError, SlotOrder};
};
const _: () = {
    use nearstate_store::server::state_copy::{CopyError, StateCopy};
};
const _: () = {
    use nearstate_store::shard::{group_commit, lease};
};
const _: () = {
    use nearstate_store::shard::group_commit::{GroupCommit, GroupLimits, Weight};
};
const _: () = {
    use nearstate_store::shard::lease::{
        LeaseCell, LeaseTerms, owner_lease_end, read_lease_end, read_lease_grant_ns,
    };
};
const _: () = {
    use nearstate_store::snapshot::SNAPSHOT_VERSION_MAX;
};
const _: () = {
    use nearstate_store::splitmix::{mix, splitmix64};
};
const _: () = {
    use nearstate_store::table::{
        cell, layout, lifetimes, location_cache, place, reader, scan, spot, stats, timer_wheel,
    };
};
const _: () = {
    use nearstate_store::table::cell::{CELL_WORDS, VERSION_MAX};
};
const _: () = {
    use nearstate_store::table::layout::{KeyHash, LAYOUT_VERSION, NEIGHBOURHOOD};
};
const _: () = {
    use nearstate_store::table::lifetimes::{Life, MARK_NS, TTL_MAX_S};
};
const _: () = {
    use nearstate_store::table::location_cache::LocationCache;
};
const _: () = {
    use nearstate_store::table::place::TablePlace;
};
const _: () = {
    use nearstate_store::table::reader::{
        READ_BURST, ReadError, RegionIdentity, TableError, TableReader,
    };
};
const _: () = {
    use nearstate_store::table::scan::{ScannedEntry, TableScan};
};
const _: () = {
    use nearstate_store::table::spot::{SPOTS_MAX, Spot};
};
const _: () = {
    use nearstate_store::table::stats::{RegionStats, TableStats};
};
const _: () = {
    use nearstate_store::table::timer_wheel::{TIMERS_MAX, TimerWheel, Turned};
};
const _: () = {
    use nearstate_store::transaction::{
        ArchivedCondition, ArchivedFill, ArchivedOutcome, ArchivedRefusal, ArchivedSeenNote,
        ArchivedTake, ArchivedTransaction, ArchivedTransactionId, ArchivedWish, ConditionResolver,
        FillResolver, OutcomeResolver, RefusalResolver, SeenNoteResolver, TakeResolver,
        TransactionIdResolver, TransactionResolver, WishResolver,
    };
};
const _: () = {
    use nearstate_store::types::{
        ArchivedEpoch, ArchivedLogIndex, ArchivedNodeId, ArchivedPoolId, ArchivedShardId,
        ArchivedSlotId, ArchivedTenantId, ArchivedTerm, ArchivedTime, ArchivedVersion, Epoch,
        EpochResolver, LogIndex, LogIndexResolver, NodeId, NodeIdResolver, PoolId, PoolIdResolver,
        ShardId, ShardIdResolver, SlotId, SlotIdResolver, TenantId, TenantIdResolver, Term,
        TermResolver, TimeResolver, Version, VersionResolver,
    };
};
const _: () = {
    use nearstate_store::wire::{
        AppendResolver, AppendedResolver, ArchivedAppend, ArchivedAppended, ArchivedAskVote,
        ArchivedBallot, ArchivedEntryBody, ArchivedFound, ArchivedGrant, ArchivedHandOver,
        ArchivedLogEntry, ArchivedMembers, ArchivedNotServed, ArchivedPosition, ArchivedReading,
        ArchivedReadings, ArchivedRequest, ArchivedResponse, ArchivedSnapshotChunk, ArchivedVoted,
        ArchivedWireReply, AskVoteResolver, BallotResolver, EntryBodyResolver, FoundResolver,
        GrantResolver, HandOverResolver, LogEntryResolver, MembersResolver, NotServedResolver,
        PositionResolver, ReadingResolver, ReadingsResolver, RequestResolver, ResponseResolver,
        SnapshotChunkResolver, VotedResolver, WireReplyResolver,
    };
};
const _: () = {
    use nearstate_store::world::{boot_id, compute, is_in_memory};
};
