//! Describes the parts of reports that come from other crates, for the OpenAPI document.
#![expect(dead_code, reason = "only the schemas of these types are used")]

use utoipa::ToSchema;

/// A member and its address.
#[derive(ToSchema)]
pub(crate) struct Neighbour {
    name: String,
    address: String,
}

/// The decision of a kernel path for one direction of a flow.
#[derive(ToSchema)]
pub(crate) struct KernelLine {
    /// The check that would leave the next packet to a packet thread, if there is one.
    fails: Option<String>,
    /// The source with which packets leave.
    source: String,
    /// The destination with which packets leave.
    destination: String,
    /// The Ethernet address of the next hop, if all checks pass.
    next_hop: Option<String>,
    /// Time since the last packet in the kernel, or since the line was written.
    idle_ms: u64,
    /// Whether the next hop is the flow's owner.
    #[schema(required = false)]
    is_detour: bool,
    /// Whether the node is a follower, and the line holds under its replica lease.
    #[schema(required = false)]
    is_at_replica: bool,
}

/// How one node serves a packet.
#[derive(ToSchema)]
pub(crate) struct PacketWay {
    /// `owner`, `replica`, `detour`, `forwarding`, `remote-read` or `waiting`.
    way: String,
    /// Why the node reads no replica of its own: `no-replica`, `switched-off`, `refused`,
    /// `no-lease`, `key-absent` or `key-changing`.
    no_replica_read: Option<String>,
    /// Why it takes no detour, although detours are on: `no-owner`, `no-address`, `owner-silent` or
    /// `probe-unanswered`.
    no_detour: Option<String>,
}

/// What a rebalance changes, and the load that it expects.
#[derive(ToSchema)]
pub(crate) struct RebalancePlan {
    /// The nodes that take work.
    nodes: Vec<NodeForecast>,
    /// The owner of each flow shard afterwards, from shard 1 on.
    owners: Vec<String>,
    /// Shards that are added for nodes that own none.
    #[schema(maximum = 65535)]
    new_shards: Vec<u16>,
    /// Shards that get another owner.
    handovers: Vec<Handover>,
    /// Slots that go to another shard, in the order in which they move.
    moves: Vec<SlotMoves>,
    /// What keeps the load from being more even.
    notes: Vec<String>,
}

/// What a node owns now, and afterwards if the traffic stays the same.
#[derive(ToSchema)]
pub(crate) struct NodeForecast {
    name: String,
    now: Share,
    expected: Share,
}

/// What a node owns.
#[derive(ToSchema)]
pub(crate) struct Share {
    packets_per_s: u64,
    entries: u64,
    slots: u32,
    #[schema(maximum = 65535)]
    shards: u16,
}

/// The ownership or a replica of a shard that goes from one node to another.
#[derive(ToSchema)]
pub(crate) struct Handover {
    #[schema(maximum = 65535)]
    shard: u16,
    from: String,
    to: String,
}

/// Slots that go from one shard to another.
#[derive(ToSchema)]
pub(crate) struct SlotMoves {
    #[schema(maximum = 65535)]
    from: u16,
    #[schema(maximum = 65535)]
    to: u16,
    #[schema(maximum = 65535)]
    slots: Vec<u16>,
}

/// The rules of the function `ips`.
#[derive(ToSchema)]
pub(crate) struct Signatures {
    /// The number of rules that apply.
    loaded: u64,
    /// The number of rules that do not.
    skipped: u64,
    /// The first 500 of those.
    first_skipped: Vec<SkippedSignature>,
    /// The memory that the loaded rules take on each node.
    memory_bytes: u64,
}

/// A rule that does not apply.
#[derive(ToSchema)]
pub(crate) struct SkippedSignature {
    file: String,
    line: u64,
    column: u64,
    #[schema(format = Int64)]
    sid: Option<u32>,
    reason: String,
}
