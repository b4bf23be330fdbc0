//! Describes the parts of reports that come from other crates, for the OpenAPI document.
#![expect(dead_code, reason = "only the schemas of these types are used")]

use std::collections::BTreeMap;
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

/// One route of a node.
#[derive(ToSchema)]
pub(crate) struct RouteRow {
    prefix: String,
    /// `connected`, `static` or `learned`.
    origin: String,
    attachment: String,
    /// The next hop, unless the destination is on the link.
    via: Option<String>,
    /// `up`, `idle`, `link-down`, `silent`, `bfd-down`, `unresolved`, `blackhole` or `refused`.
    state: String,
    /// Whether the router prefers it for its prefix, or takes it to the address in the request.
    is_used: bool,
    /// The autonomous systems on the way of a learned route.
    as_path: Option<String>,
    /// The peer of a refused route, and the reason.
    refusal: Option<String>,
}

/// One attachment of a node.
#[derive(ToSchema)]
pub(crate) struct AttachmentRow {
    name: String,
    zone: String,
    /// The name of its interface, or `port.inside` or `port.outside`.
    interface: String,
    #[schema(maximum = 4094)]
    vlan: Option<u16>,
    mtu: u64,
    /// `up`, `link-down`, or `idle` if the chain lacks its zone.
    state: String,
    /// `active`, `backup` or `candidate`, if the nodes elect one for the shared Ethernet address.
    role: Option<String>,
}

/// One neighbour of a node.
#[derive(ToSchema)]
pub(crate) struct NeighbourRow {
    attachment: String,
    address: String,
    mac: Option<String>,
    /// `static`, `reachable`, `stale` or `unresolved`.
    kind: String,
    /// Time since it last told its Ethernet address, if the node knows that.
    age_s: Option<u64>,
    /// For a gateway or a peer: `up`, `idle`, `link-down`, `silent` or `bfd-down`.
    gateway: Option<String>,
    /// With BFD: `up`, `down` or `admin-down`.
    bfd: Option<String>,
}

/// The BGP speaker of a node.
#[derive(ToSchema)]
pub(crate) struct BgpState {
    asn: u64,
    router_id: String,
    /// Why the node announces nothing.
    obstacle: Option<String>,
    /// The number of learned routes.
    routes: u64,
    peers: Vec<PeerRow>,
}

/// One BGP peer of a node.
#[derive(ToSchema)]
pub(crate) struct PeerRow {
    attachment: String,
    address: String,
    asn: u64,
    /// `shut`, `idle`, `connect`, `active`, `open-sent`, `open-confirm` or `established`.
    state: String,
    /// Time since a session last began or ended.
    since_s: u64,
    /// With BFD: `up`, `down` or `admin-down`.
    bfd: Option<String>,
    /// The number of routes that the node has accepted from it.
    accepted: u64,
    /// The number of prefixes that the node announces to it.
    announced: u64,
    /// The first 16 of those.
    first_announced: Vec<String>,
    /// The first prefixes that the node holds back because it cannot serve them, with the reasons.
    withheld: Option<Vec<String>>,
    /// The latest fault, which may be over.
    last_error: Option<String>,
    /// Its counters that are not 0.
    counts: BTreeMap<String, u64>,
}
