//! Control messages between nodes, and between command-line tools and nodes.
//!
//! Each message is one rkyv archive behind a version byte. Decoding validates the archive and
//! checks its limits. This module only encodes and decodes; the node acts on messages.

#![expect(missing_docs, reason = "rkyv's derive makes resolver fields without a text")]

use crate::archive::{self, DecodeError, limit};
use crate::limits;
use crate::map::{Map, MemberState, validate_name, validate_ports};
use crate::messages::store_api::{Leaving, StoreRequest, StoreResponse};
use crate::steering::flow::Side;
use nearstate_store::{Epoch, LogIndex, NodeId, ShardId, TenantId, Term};
use rkyv::{Archive, Deserialize, Serialize};
use std::net::SocketAddr;

/// Version of the control messages, sent as their first byte. Nodes of different versions refuse
/// each other's messages.
pub const API_VERSION: u8 = 9;

/// Requests to a node.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Adds a new node to the cluster.
    Join {
        /// Name of the node.
        name: String,
        /// Address at which peers and clients connect.
        address: SocketAddr,
        /// Packet ports: interfaces, or the file of a shared-memory port.
        ports: Vec<String>,
        /// Random number of the joining process. A retry sends the number again.
        nonce: u64,
        /// Settings that must be equal on all nodes: each key with a hash of its value.
        settings: Vec<(String, u64)>,
    },
    /// Asks for the map as soon as its epoch is above `newer_than`.
    GetMap {
        /// Epoch of the map that the client has.
        newer_than: Epoch,
        /// Longest wait. After it the node answers [`Response::NoNewerMap`].
        wait_ms: u32,
    },
    /// Asks for the status of the node.
    Status,
    /// Asks for the status of the node's replica of one shard.
    Shard(ShardId),
    /// Asks how the node would process a packet, step by step.
    Trace {
        /// Side on which the packet would arrive.
        side: Side,
        /// Tenant of the packet.
        tenant: TenantId,
        /// The Ethernet frame.
        frame: Vec<u8>,
        /// Whether another node has forwarded the request to the owner. Such a request is not
        /// forwarded again.
        passed_on: bool,
    },
    /// Ends the node.
    Shutdown,
    /// Orders slots to be moved to another shard.
    MoveSlots {
        /// The slots.
        slots: Vec<u16>,
        /// The target shard.
        to: ShardId,
    },
    /// Cancels the moves of slots that can still be cancelled.
    CancelMoves,
    /// Makes the node the only voter of a shard that has lost its majority for good. State that
    /// only the lost nodes had is gone. The operator must send this request to one node only.
    GoOnWithout {
        /// The shard.
        shard: ShardId,
        /// Voters that never come back.
        gone: Vec<NodeId>,
        /// The highest term that the lost voters may have seen.
        seen: Term,
    },
    /// Declares a node dead that never comes back.
    GiveUp(NodeId),
    /// Asks what the node's replicas hold.
    Store(StoreRequest),
    /// Forwards packets to this node, which owns their state.
    Forward(Vec<ForwardedPacket>),
}

/// A packet that another node received and forwarded.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ForwardedPacket {
    /// Side on which the packet arrived.
    pub side: Side,
    /// The Ethernet frame.
    pub bytes: Vec<u8>,
}

/// Answers of a node.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The new node is a member.
    Joined {
        /// Id of the new node.
        id: NodeId,
        /// The map with the new member.
        map: Map,
    },
    /// A map that is newer than the client's.
    Map(Map),
    /// No newer map came within the time that the request allowed.
    NoNewerMap,
    /// Status of the node.
    Status(Box<StatusReport>),
    /// Status of the replica, or `None` if the node has no replica of the shard.
    Shard(Option<ShardStatus>),
    /// How the node would process the packet.
    Trace {
        /// One line for each step.
        lines: Vec<String>,
        /// The packet as it would leave, or `None` if it would be dropped.
        leaves: Option<Leaving>,
    },
    /// The node ends.
    ShuttingDown,
    /// The moves are ordered. Maps of this epoch and later show them.
    Ordered(Epoch),
    /// What the node's replicas hold.
    Store(StoreResponse),
    /// The node has accepted the forwarded packets.
    Taken,
    /// The request was refused and changed nothing.
    Refused {
        /// The reason, and what the operator can do.
        reason: String,
        /// Whether the same request may succeed later.
        retry: bool,
    },
}

/// Role of a node in a shard.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardRole {
    /// The node has no replica.
    None,
    /// The replica does not vote yet and catches up with the log.
    Learner,
    /// The replica votes and follows the leader.
    Follower,
    /// The replica leads the group but does not hold the lease.
    Leader,
    /// The replica leads the group and holds the lease.
    Owner,
}

impl ShardRole {
    /// Name of the role in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Learner => "learner",
            Self::Follower => "follower",
            Self::Leader => "leader",
            Self::Owner => "owner",
        }
    }
}

/// Status of a shard, as one node sees it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ShardStatus {
    /// The shard.
    pub shard: ShardId,
    /// Role of this node in the shard.
    pub role: ShardRole,
    /// The current term.
    pub term: Term,
    /// The leader, if this node knows it.
    pub leader: Option<NodeId>,
    /// Index of the last applied log entry.
    pub applied: LogIndex,
    /// Index of the last log entry.
    pub last_log: LogIndex,
    /// Milliseconds until this node's lease ends.
    pub lease_left_ms: u32,
    /// Entries in the table.
    pub entries: u64,
    /// Entries that the table has room for.
    pub capacity: u64,
    /// The voters of the group.
    pub voters: Vec<NodeId>,
    /// Whether a membership change is under way. Until it ends, the group may need every voter.
    pub changing: bool,
    /// How many log entries each other replica is behind. Only the leader knows these numbers.
    pub lag: Vec<(NodeId, u64)>,
}

/// Status of a node.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct StatusReport {
    /// Id of the node. Each incarnation has another one.
    pub node: NodeId,
    /// Name of the node.
    pub name: String,
    /// Incarnation of the node.
    pub incarnation: u64,
    /// Milliseconds since the process started.
    pub uptime_ms: u64,
    /// Epoch of the node's map.
    pub map_epoch: Epoch,
    /// The shards as this node sees them.
    pub shards: Vec<ShardStatus>,
    /// Counters by their stable names.
    pub counters: Vec<(String, u64)>,
    /// How long each member has been in its present state.
    pub members: Vec<MemberAge>,
}

/// How long a member has been in its state, as one node saw it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberAge {
    /// The member.
    pub node: NodeId,
    /// The state.
    pub state: MemberState,
    /// Milliseconds for which this node has known the member to be in this state.
    pub for_ms: u64,
    /// Whether this node saw the change. Otherwise the member may have been in this state for
    /// longer.
    pub is_exact: bool,
}

impl Request {
    /// Encodes the request for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        with_version(&archive::encode(self))
    }

    /// Decodes a request from the network.
    ///
    /// # Errors
    /// If the bytes are no request, have another version, or exceed a limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let request = archive::decode(without_version(bytes)?, limits::MESSAGE_BYTES_MAX)?;
        match &request {
            Self::Join { name, ports, settings, .. } => {
                validate_name(name)?;
                validate_ports(ports)?;
                limit("settings", settings.len(), limits::SETTINGS_MAX)?;
                settings.iter().try_for_each(|(key, _)| limit_text(key))?;
            }
            Self::GetMap { wait_ms, .. } => {
                limit("wait_ms", *wait_ms as usize, limits::MAP_WAIT_MS_MAX as usize)?;
            }
            Self::Trace { frame, .. } => {
                limit("bytes of a frame", frame.len(), limits::TRACE_FRAME_BYTES_MAX)?;
            }
            Self::Store(request) => request.validate()?,
            Self::MoveSlots { slots, .. } => {
                limit("slots to move", slots.len(), limits::MOVES_MAX)?;
            }
            Self::Forward(packets) => {
                limit("packets", packets.len(), limits::FORWARDED_MAX)?;
                for ForwardedPacket { bytes, .. } in packets {
                    limit("bytes of a frame", bytes.len(), limits::TRACE_FRAME_BYTES_MAX)?;
                }
            }
            Self::GoOnWithout { gone, .. } => {
                limit("nodes", gone.len(), limits::MEMBERS_MAX)?;
            }
            Self::Status
            | Self::Shard(_)
            | Self::Shutdown
            | Self::CancelMoves
            | Self::GiveUp(_) => {}
        }
        Ok(request)
    }
}

impl Response {
    /// Shortens texts and lists to what [`Response::decode`] accepts. Their ends go first.
    #[doc(hidden)]
    #[must_use]
    pub fn within_limits(mut self) -> Self {
        match &mut self {
            Self::Refused { reason, .. } => shorten_text(reason),
            Self::Status(report) => report.counters.truncate(limits::COUNTERS_MAX),
            Self::Trace { lines, .. } => {
                if lines.len() > limits::TRACE_LINES_MAX {
                    // The last line has the verdict.
                    let surplus = limits::TRACE_LINES_MAX - 2..lines.len() - 1;
                    let note = format!("({} more lines)", surplus.len());
                    lines.splice(surplus, [note]);
                }
                lines.iter_mut().for_each(shorten_text);
            }
            _ => {}
        }
        self
    }

    /// Encodes the response for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        with_version(&archive::encode(self))
    }

    /// Decodes a response from the network.
    ///
    /// # Errors
    /// If the bytes are no response, have another version, or exceed a limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let response = archive::decode(without_version(bytes)?, limits::MESSAGE_BYTES_MAX)?;
        match &response {
            Self::Joined { map, .. } | Self::Map(map) => map.validate()?,
            Self::Status(report) => report.validate()?,
            Self::Shard(status) => status.iter().try_for_each(ShardStatus::validate)?,
            Self::Trace { lines, .. } => {
                limit("lines of a trace", lines.len(), limits::TRACE_LINES_MAX)?;
                lines.iter().try_for_each(|line| limit_text(line))?;
            }
            Self::Refused { reason, .. } => limit_text(reason)?,
            Self::Store(response) => response.validate()?,
            Self::NoNewerMap | Self::ShuttingDown | Self::Ordered(_) | Self::Taken => {}
        }
        Ok(response)
    }
}

impl ShardStatus {
    fn validate(&self) -> Result<(), DecodeError> {
        limit("voters", self.voters.len(), limits::MEMBERS_MAX)?;
        limit("replicas", self.lag.len(), limits::MEMBERS_MAX)
    }
}

impl StatusReport {
    fn validate(&self) -> Result<(), DecodeError> {
        validate_name(&self.name)?;
        limit("shards", self.shards.len(), limits::SHARDS_MAX)?;
        self.shards.iter().try_for_each(ShardStatus::validate)?;
        limit("members", self.members.len(), limits::MEMBERS_MAX)?;
        limit("counters", self.counters.len(), limits::COUNTERS_MAX)?;
        self.counters.iter().try_for_each(|(name, _)| limit_text(name))
    }
}

fn limit_text(text: &str) -> Result<(), DecodeError> {
    limit("bytes of a line", text.len(), limits::TEXT_BYTES_MAX)
}

fn shorten_text(text: &mut String) {
    const DOTS: &str = "...";
    if text.len() > limits::TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(limits::TEXT_BYTES_MAX - DOTS.len()));
        text.push_str(DOTS);
    }
}

fn with_version(body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + body.len());
    out.push(API_VERSION);
    out.extend_from_slice(body);
    out
}

fn without_version(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    match bytes.split_first() {
        Some((&API_VERSION, body)) => Ok(body),
        Some((other, _)) => Err(DecodeError::Inconsistent(format!(
            "it has message version {other}, this build speaks {API_VERSION}"
        ))),
        None => Err(DecodeError::Inconsistent("it is empty".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::sample;
    use crate::messages::store_api::FlowEnd;
    use proptest::prelude::*;

    fn requests() -> Vec<Request> {
        let address = SocketAddr::from(([127, 0, 0, 1], 4000));
        vec![
            Request::Join {
                name: "n1".into(),
                address,
                ports: vec!["p".into()],
                nonce: 3,
                settings: vec![("chain.functions".into(), 4)],
            },
            Request::GetMap { newer_than: Epoch(4), wait_ms: 1_000 },
            Request::Status,
            Request::Shard(ShardId(3)),
            Request::Trace {
                side: Side::Outside,
                tenant: TenantId(2),
                frame: vec![7; 60],
                passed_on: true,
            },
            Request::Shutdown,
            Request::Forward(vec![ForwardedPacket { side: Side::Outside, bytes: vec![7; 60] }]),
        ]
    }

    #[test]
    fn a_response_beyond_the_limits_is_shortened_and_others_stay() {
        let read = |response: Response| Response::decode(&response.within_limits().encode());
        for response in responses() {
            assert_eq!(read(response.clone()), Ok(response));
        }
        let long = "ä".repeat(limits::TEXT_BYTES_MAX);
        assert!(read(Response::Refused { reason: long.clone(), retry: false }).is_ok());
        let counters = vec![("a".to_owned(), 1); limits::COUNTERS_MAX + 1];
        assert!(read(Response::Status(Box::new(StatusReport { counters, ..report() }))).is_ok());
        let lines = [vec![long; limits::TRACE_LINES_MAX], vec!["dropped".to_owned()]].concat();
        let Ok(Response::Trace { lines, .. }) = read(Response::Trace { lines, leaves: None })
        else {
            panic!("the trace cannot be read");
        };
        assert_eq!(lines[limits::TRACE_LINES_MAX - 2..], ["(2 more lines)", "dropped"]);
    }

    fn report() -> StatusReport {
        let shard = ShardStatus {
            shard: ShardId(1),
            role: ShardRole::Owner,
            term: Term(3),
            leader: Some(NodeId(2)),
            applied: LogIndex(99),
            last_log: LogIndex(99),
            lease_left_ms: 210,
            entries: 12,
            capacity: 1024,
            voters: vec![NodeId(1), NodeId(2)],
            changing: true,
            lag: vec![(NodeId(1), 4)],
        };
        StatusReport {
            node: NodeId(2),
            name: "n2".into(),
            incarnation: 2,
            uptime_ms: 12_345,
            map_epoch: Epoch(9),
            shards: vec![shard],
            counters: vec![("packets_in".into(), 5)],
            members: vec![MemberAge {
                node: NodeId(1),
                state: MemberState::Left,
                for_ms: 7,
                is_exact: true,
            }],
        }
    }

    fn responses() -> Vec<Response> {
        vec![
            Response::Joined { id: NodeId(4), map: sample() },
            Response::Map(sample()),
            Response::NoNewerMap,
            Response::Status(Box::new(report())),
            Response::Shard(report().shards.pop()),
            Response::Trace {
                lines: vec!["one".into(), "two".into()],
                leaves: Some(Leaving {
                    side: Side::Outside,
                    source: FlowEnd { address: [1; 16], port: 2 },
                    destination: FlowEnd { address: [3; 16], port: 4 },
                }),
            },
            Response::ShuttingDown,
            Response::Refused { reason: "later".into(), retry: true },
        ]
    }

    #[test]
    fn all_messages_survive_the_wire() {
        for request in requests() {
            assert_eq!(Request::decode(&request.encode()), Ok(request));
        }
        for response in responses() {
            assert_eq!(Response::decode(&response.encode()), Ok(response));
        }
    }

    #[test]
    fn messages_beyond_the_limits_are_refused() {
        let address = SocketAddr::from(([127, 0, 0, 1], 4000));
        let join = |name: &str, ports| Request::Join {
            name: name.into(),
            address,
            ports,
            nonce: 0,
            settings: vec![],
        };
        let frame = vec![0; limits::TRACE_FRAME_BYTES_MAX + 1];
        let requests = [
            join("", vec![]),
            join("a b", vec![]),
            join("n1", vec![String::new(); limits::PORTS_MAX + 1]),
            join("n1", vec!["p".repeat(limits::PORT_BYTES_MAX + 1)]),
            Request::GetMap { newer_than: Epoch(0), wait_ms: limits::MAP_WAIT_MS_MAX + 1 },
            Request::Forward(vec![ForwardedPacket { side: Side::Inside, bytes: frame.clone() }]),
            Request::Forward(vec![
                ForwardedPacket { side: Side::Inside, bytes: vec![] };
                limits::FORWARDED_MAX + 1
            ]),
            Request::Trace { side: Side::Inside, tenant: TenantId(0), frame, passed_on: false },
        ];
        for request in requests {
            assert!(Request::decode(&request.encode()).is_err(), "{request:?}");
        }
        let trace = |lines| Response::Trace { lines, leaves: None };
        let mut map = sample();
        map.slot_to_shard.pop();
        let mut long = report();
        long.counters = vec![(String::new(), 0); limits::COUNTERS_MAX + 1];
        let mut crowd = report().shards[0].clone();
        crowd.voters = vec![NodeId(1); limits::MEMBERS_MAX + 1];
        let responses = [
            Response::Map(map),
            Response::Shard(Some(crowd)),
            Response::Status(Box::new(long)),
            trace(vec!["x".repeat(limits::TEXT_BYTES_MAX + 1)]),
            trace(vec![String::new(); limits::TRACE_LINES_MAX + 1]),
        ];
        for response in responses {
            assert!(Response::decode(&response.encode()).is_err());
        }
    }

    #[test]
    fn another_version_is_refused_by_name() {
        let mut bytes = Request::Status.encode();
        bytes[0] = API_VERSION + 1;
        let error = Request::decode(&bytes).unwrap_err().to_string();
        assert!(error.contains("it has message version"), "{error}");
        assert!(Request::decode(&[]).is_err());
    }

    proptest! {
        #[test]
        fn damaged_messages_never_panic(
            which in 0_usize..14, at in any::<usize>(), bit in 0_u8..8, cut in 0_usize..64,
        ) {
            let all: Vec<Vec<u8>> = requests().iter().map(Request::encode)
                .chain(responses().iter().map(Response::encode)).collect();
            let mut bytes = all[which].clone();
            let at = at % bytes.len();
            let end = bytes.len().saturating_sub(cut);
            bytes[at] ^= 1 << bit;
            let _ = Request::decode(&bytes[..end]);
            let _ = Response::decode(&bytes[..end]);
        }

        #[test]
        fn garbage_never_panics(body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let bytes = with_version(&body);
            let _ = Request::decode(&bytes);
            let _ = Response::decode(&bytes);
        }
    }
}
