//! Limits of cluster size, messages and stored data. Everything that arrives from the network is
//! checked against them before it is used.

use nearstate_store::net::answer_parts::ANSWER_BYTES_MAX;

/// Slots of a cluster: a slot number has 16 bits.
pub const SLOTS_MAX: usize = 65_536;
/// Moves of slots that may be pending at a time.
pub const MOVES_MAX: usize = 4_096;
/// Shards of a cluster, including the system shard.
pub const SHARDS_MAX: usize = 65;
const _: () = assert!(
    SHARDS_MAX <= nearstate_store::server::driver::SHARDS_MAX,
    "a node may hold a replica of every shard"
);
/// Replicas of one shard.
pub const REPLICAS_MAX: usize = 7;
/// Members in a map, including dead and retired ones.
pub const MEMBERS_MAX: usize = 256;
/// The outcome memory of a store has room for an outcome of every member.
const _: () = assert!(MEMBERS_MAX < nearstate_store::limits::OUTCOME_CLIENTS_MAX);
/// Retired members that the map keeps for reports. Older ones are removed.
pub const RETIRED_KEPT_MAX: usize = 32;
/// Bytes of a node's name.
pub const NAME_BYTES_MAX: usize = 32;
/// Ports of one node.
pub const PORTS_MAX: usize = 8;
/// Bytes of a port's path.
pub const PORT_BYTES_MAX: usize = 1024;
/// Joins with a remembered answer. A retry gets the id of the first attempt.
pub const JOINS_KEPT_MAX: usize = 512;
/// Bytes of an encoded map.
pub const MAP_BYTES_MAX: usize = 4 << 20;
/// Bytes of an encoded command to the system shard: a map and a few fields.
pub const COMMAND_BYTES_MAX: usize = MAP_BYTES_MAX + 4096;
/// Bytes of an encoded snapshot of the system shard.
pub const SNAPSHOT_BYTES_MAX: usize = MAP_BYTES_MAX + 64 * 1024;
/// Bytes of an encoded control message.
pub const MESSAGE_BYTES_MAX: usize = MAP_BYTES_MAX + 64 * 1024;
/// Bytes of a request or response in text form.
pub const TEXT_MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// Earlier clusters that a node remembers as replaced by its own.
pub const REPLACED_MAX: usize = 16;
/// Bytes of a frame that may be traced.
pub const TRACE_FRAME_BYTES_MAX: usize = 16 * 1024;
/// Lines of a trace.
pub const TRACE_LINES_MAX: usize = 256;
/// Packets in one message that forwards them to their owner.
pub const FORWARDED_MAX: usize = 64;
/// Bytes of a line of text in a control message.
pub const TEXT_BYTES_MAX: usize = 1024;
/// Settings that a joining node sends for comparison.
pub const SETTINGS_MAX: usize = 256;
/// Counters of a status report.
pub const COUNTERS_MAX: usize = 512;
/// Entries in one part of a listing.
pub const SCAN_ENTRIES_MAX: usize = 1024;
/// Cells that one part of a listing scans. This takes a few milliseconds.
pub const SCAN_CELLS_MAX: u32 = 1 << 18;
/// Keys in one lookup request.
pub const GET_KEYS_MAX: usize = 16;
/// Entries in one request to end them.
pub const END_KEYS_MAX: usize = 256;
/// Port holders that are listed for a shard.
pub const HOLDERS_MAX: usize = 1024;
/// Address ranges of all pools that a node lists.
pub const POOL_RANGES_MAX: usize = 1024;
/// Endpoints in one request about dropped packets.
pub const ENDS_MAX: usize = 4;
/// Dropped packets that are reported for a flow.
pub const DROPS_MAX: usize = 8;
/// Distances and probe counts in the statistics of a table.
pub const DISTANCES_MAX: usize = 64;
/// Longest wait that a request for a newer map may ask for.
pub const MAP_WAIT_MS_MAX: u32 = 30_000;

const _: () = assert!(MESSAGE_BYTES_MAX <= ANSWER_BYTES_MAX);
// A map at its limits (slots, moves, members with all their ports, shards) fits into its bytes.
const _: () = assert!(
    2 * SLOTS_MAX
        + 32 * MOVES_MAX
        + MEMBERS_MAX * (256 + PORTS_MAX * (16 + PORT_BYTES_MAX))
        + SHARDS_MAX * 256
        < MAP_BYTES_MAX
);
/// Highest epoch, node id and move number in a valid snapshot: a thousand a second for thousands of
/// years. A higher number means damage, and counting on from it would overflow.
pub const COUNTED_MAX: u64 = 1 << 48;
