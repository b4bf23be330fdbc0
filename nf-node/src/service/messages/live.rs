//! Asks a node about its present load, drops, flows and functions. The questions are JSON text. A
//! node of an earlier release refuses them.

pub use super::alerts::{AlertRecord, AlertsPiece, Signatures, SkippedSignature};
pub use super::backends::{
    BackendId, Census, Connections, Finding, Findings, Outage, ProbeFailure, Verdicts,
};
pub use super::filter::{Filter, FilterError};
pub use super::functions::{CounterFilter, CounterKey, CounterValue, FlowEnds, NodeFunctions};
pub use super::nat::mapping_filter::{MappingEnds, MappingFilter};
use super::typed::{ANSWER_TIMEOUT, Declined, TABLE_TIMEOUT, Terms, TypedQuestion};
pub use super::ways::{PacketWay, ReplicaObstacle, ServedBy, WayCounts};
use crate::router::ended::EndedConnection;
use core::cmp::Reverse;
use core::time::Duration;
use nearstate_placement::messages::store_api::{StoreRequest, StoreResponse};
use nearstate_store::net::answer_parts::ANSWER_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// Most flows or dropped packets in one list.
pub const LIST_MAX: usize = 1_000;
/// Most flows or hosts in a list of the largest ones.
pub const TOP_MAX: usize = 100;
/// Most bytes of a question. It may have a frame, with four characters for each byte.
const QUESTION_BYTES_MAX: usize = 4_096 + 4 * crate::frame::FRAME_BYTES;

/// A question about what a node does now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum LiveQuestion {
    /// Asks for the load of the pipes.
    PipeLoad {},
    /// Asks what the node's probes have found out about backends.
    BackendFindings {},
    /// Asks for the connections of backends in the shards that the node owns.
    BackendCensus {},
    /// Asks for the newest packets in the logs of dropped packets.
    RecentDrops {
        /// The packets to list.
        filter: Filter,
        /// 0, or [`DropsPiece::now_ns`] of the last answer.
        after_ns: u64,
        /// Most packets to list.
        limit: usize,
    },
    /// Asks for the flows in a part of a shard's table. The node decides where the part ends.
    Flows {
        /// The flows to list.
        filter: Filter,
        /// The shard.
        shard: u16,
        /// 0, or [`FlowsPiece::next`] of the last answer.
        from: u32,
        /// Most flows to list.
        limit: usize,
    },
    /// Asks for the flows and hosts with the most bytes in such a part.
    TopFlows {
        /// The flows to count.
        filter: Filter,
        /// The shard.
        shard: u16,
        /// 0, or [`FlowsPiece::next`] of the last answer.
        from: u32,
    },
    /// Asks for the entries of the meter in such a part. The answer is that to a store's `Scan`.
    Meter {
        /// The shard.
        shard: u16,
        /// The first cell.
        from: u32,
    },
    /// Asks for the entries of mappings in such a part. The answer is that to a store's `Scan`.
    Mappings {
        /// The mappings to list.
        filter: MappingFilter,
        /// The shard.
        shard: u16,
        /// The first cell.
        from: u32,
        /// Most mappings to list.
        limit: usize,
    },
    /// Asks for the functions of the node's program and of its chain.
    Functions {},
    /// Asks for the counters of functions, in the order of their keys.
    FunctionCounts {
        /// The counters to list.
        filter: CounterFilter,
        /// The last key of the page before.
        after: Option<CounterKey>,
        /// Most counters in the page. The node adds one, which shows whether more follow.
        limit: usize,
    },
    /// Asks for the keys of the entries that functions have for a flow and its hosts.
    FunctionKeys(FlowEnds),
    /// Asks how the node would serve a short frame.
    PacketWay {
        /// Whether the frame arrives on the inside.
        inside: bool,
        /// The frame.
        frame: Vec<u8>,
    },
    /// Asks for the steps of a tenant's frame, inside [`LiveQuestion::OfTenant`].
    Trace {
        /// Whether the frame arrives on the inside.
        inside: bool,
        /// The frame.
        frame: Vec<u8>,
    },
    /// Asks for the newest alerts.
    RecentAlerts {
        /// The alerts to list.
        filter: Filter,
        /// 0, or [`AlertsPiece::now_ns`] of the last answer.
        after_ns: u64,
        /// Most alerts to list.
        limit: usize,
    },
    /// Asks for the loaded and the skipped rules of the function `ips`.
    Signatures {},
    /// Asks the node to fetch the files of a document and to compile its rules. That takes long.
    Prepare {
        /// The digest of the document, which a member has got as a file.
        digest: String,
        /// Whether the files need not reach the disk.
        is_trial: bool,
    },
    /// Asks why a shard would lose its majority if the node ended now.
    #[doc(hidden)]
    ObstaclesToStop {},
    /// Tells the node of ended connections, so that it resets their hosts.
    #[doc(hidden)]
    Ended(Vec<EndedConnection>),
    /// Asks about a tenant's flows, mappings, meter, drops, alerts, signatures or functions. By
    /// themselves those questions are about the cluster's own chain.
    OfTenant {
        /// The id of the tenant.
        id: u16,
        /// The question.
        question: Box<LiveQuestion>,
    },
}

/// The answer to a [`LiveQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum LiveAnswer {
    /// Answers [`LiveQuestion::PipeLoad`], once the pipes run.
    PipeLoad(Option<PipeLoad>),
    /// Answers [`LiveQuestion::BackendFindings`].
    BackendFindings(Findings),
    /// Answers [`LiveQuestion::BackendCensus`].
    BackendCensus(Census),
    /// Answers [`LiveQuestion::RecentDrops`].
    Drops(DropsPiece),
    /// Answers [`LiveQuestion::Flows`] and [`LiveQuestion::TopFlows`].
    Flows(FlowsPiece),
    /// Answers [`LiveQuestion::Functions`].
    Functions(NodeFunctions),
    /// Answers [`LiveQuestion::FunctionCounts`].
    FunctionCounts(Vec<CounterValue>),
    /// Answers [`LiveQuestion::FunctionKeys`] with the words of each key.
    FunctionKeys(Vec<[u64; 5]>),
    /// Answers [`LiveQuestion::PacketWay`], if the frame reaches the chain.
    PacketWay(Option<PacketWay>),
    /// Answers [`LiveQuestion::Trace`].
    Trace {
        /// One line for each step.
        lines: Vec<String>,
        /// Whether the packet leaves inside, with its source and its destination.
        leaves: Option<(bool, [SocketAddr; 2])>,
    },
    /// Answers [`LiveQuestion::RecentAlerts`]. The texts are those of users and packets.
    Alerts(AlertsPiece),
    /// Answers [`LiveQuestion::Signatures`] and [`LiveQuestion::Prepare`], if there are rules.
    Signatures(Option<Signatures>),
    /// Answers [`LiveQuestion::ObstaclesToStop`].
    #[doc(hidden)]
    Obstacles(Vec<String>),
    /// Answers [`LiveQuestion::Ended`], once the pipes know the connections.
    #[doc(hidden)]
    Noted {},
}

/// What the pipes and the kernel path of a node have done in the last seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PipeLoad {
    /// The time that the counts are of.
    pub window_ns: u64,
    /// The part of it in which each pipe had work.
    pub busy_ns: Vec<u64>,
    /// Received packets.
    pub packets: u64,
    /// Those of them that the kernel path has forwarded.
    pub kernel_packets: u64,
    /// Received bytes.
    pub bytes: u64,
    /// Dropped packets, by the name of the reason.
    pub drops: BTreeMap<String, u64>,
    /// Frames lost at the port.
    pub losses: u64,
    /// Reads of flow state.
    pub reads: u64,
    /// Those of them in the node's own memory.
    pub local_reads: u64,
    /// The counts of each way. Earlier releases do not tell them.
    pub ways: Option<WayCounts>,
    /// Whether a pipe has stopped running.
    pub is_stalled: bool,
    /// Times since its start that traffic was steered away from the node because of a stall.
    pub suspicions: u64,
    /// Those of them after which the pipes ran again.
    pub wrong_suspicions: u64,
}

impl PipeLoad {
    /// Returns the share of the time in which each pipe had work, from 0 to 1.
    pub fn busy_shares(&self) -> impl Iterator<Item = f64> + '_ {
        self.busy_ns.iter().map(|busy_ns| (*busy_ns as f64 / self.window_ns.max(1) as f64).min(1.0))
    }
}

/// Dropped packets of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DropsPiece {
    /// The packets, the newest first.
    pub drops: Vec<DropRecord>,
    /// The node's clock when it read its logs.
    pub now_ns: u64,
}

/// A dropped packet, before any translation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DropRecord {
    /// Time since the drop.
    pub ago_ms: u64,
    /// Whether the packet arrived on the inside.
    pub inside: bool,
    /// The IP protocol.
    pub protocol: u8,
    /// The source of the packet.
    pub source: SocketAddr,
    /// Its destination.
    pub destination: SocketAddr,
    /// The name of the reason.
    pub reason: String,
}

/// What a node has found in a part of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FlowsPiece {
    /// The flows.
    pub flows: Vec<FlowRecord>,
    /// The hosts with the most bytes, if the question asks for them.
    pub hosts: Vec<TopHost>,
    /// The start of the next part. `None` after the last one.
    pub next: Option<u32>,
    /// Number of entries in this part.
    pub entries_read: u64,
    /// Number of entries in the table.
    pub entries: u64,
}

/// A flow, as its entries describe it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FlowRecord {
    /// The slot of its entries.
    pub slot: u16,
    /// The IP protocol.
    pub protocol: u8,
    /// Whether it was opened from the inside.
    pub inside: bool,
    /// The endpoint that opened it.
    pub source: SocketAddr,
    /// The other endpoint. A NAT's mapping has none.
    pub destination: Option<SocketAddr>,
    /// The external endpoint of a NAT.
    pub external: Option<SocketAddr>,
    /// The backend of a load balancer.
    pub backend: Option<SocketAddr>,
    /// `opening`, `established`, `closing` or `reset` for a TCP connection, otherwise `open`.
    pub state: Cow<'static, str>,
    /// Whether a firewall has seen only the SYN.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_unanswered: bool,
    /// Packets so far.
    pub packets: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// A host, and the sums of the flows that it has opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopHost {
    /// The host's address.
    pub address: IpAddr,
    /// Number of its flows.
    pub flows: u64,
    /// Their packets.
    pub packets: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl TopHost {
    /// Adds up the parts of each host. Returns the `limit` hosts with the most bytes, in order.
    #[must_use]
    pub fn largest(mut parts: Vec<Self>, limit: usize) -> Vec<Self> {
        parts.sort_unstable_by_key(|part| part.address);
        parts.dedup_by(|part, sum| {
            let is_same = part.address == sum.address;
            if is_same {
                sum.flows = sum.flows.saturating_add(part.flows);
                sum.packets = sum.packets.saturating_add(part.packets);
                sum.bytes = sum.bytes.saturating_add(part.bytes);
            }
            is_same
        });
        parts.sort_by_key(|host| Reverse((host.bytes, host.flows)));
        parts.truncate(limit);
        parts
    }
}

pub(super) fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("plain values can be written as JSON")
}

pub(super) fn decode<T: DeserializeOwned>(text: &[u8], bytes_max: usize) -> Option<T> {
    (text.len() <= bytes_max).then(|| serde_json::from_slice(text).ok())?
}

impl LiveQuestion {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a message. Returns `None` if it is no such question.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        decode(text, QUESTION_BYTES_MAX)
    }
}

impl LiveAnswer {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a message. Returns `None` if it is no such answer, or a name in it is not plain text.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        let is_plain = |name: &str| name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-');
        decode(text, ANSWER_BYTES_MAX).filter(|answer| match answer {
            Self::BackendFindings(_) | Self::BackendCensus(_) => true,
            Self::PipeLoad(load) => load.iter().flat_map(|it| &it.drops).all(|it| is_plain(it.0)),
            Self::Drops(piece) => piece.drops.iter().all(|drop| is_plain(&drop.reason)),
            Self::Flows(piece) => piece.flows.iter().all(|flow| is_plain(&flow.state)),
            Self::Functions(it) => it.known.iter().chain(&it.running).all(|name| is_plain(name)),
            Self::FunctionCounts(all) => all.iter().all(|counter| counter.key.is_valid()),
            Self::FunctionKeys(_) | Self::Alerts(_) => true,
            Self::PacketWay(_) | Self::Noted {} => true,
            Self::Trace { lines, .. } | Self::Obstacles(lines) => {
                !lines.iter().any(|line| line.contains(char::is_control))
            }
            Self::Signatures(signatures) => signatures.iter().all(Signatures::is_plain),
        })
    }
}

/// Timeout for a node that fetches large files and compiles their rules.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(300);

impl TypedQuestion for LiveQuestion {
    type Answer = LiveAnswer;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<LiveAnswer, Declined> {
        LiveAnswer::decode(bytes).ok_or_else(|| Declined::too_old_if_final(bytes))
    }

    fn terms(&self) -> Terms {
        Terms::reads(match self {
            Self::OfTenant { question, .. } => return question.terms(),
            Self::Prepare { .. } => PREPARE_TIMEOUT,
            Self::BackendCensus {} => TABLE_TIMEOUT,
            _ => ANSWER_TIMEOUT,
        })
    }
}

/// A [`LiveQuestion`] that has the answer of a store.
#[doc(hidden)]
#[derive(Debug)]
pub struct PacedScan(pub LiveQuestion);

impl TypedQuestion for PacedScan {
    type Answer = StoreResponse;

    fn to_bytes(&self) -> Vec<u8> {
        self.0.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<StoreResponse, Declined> {
        StoreRequest::read_answer(bytes).map_err(|_| Declined::too_old_if_final(bytes))
    }

    fn terms(&self) -> Terms {
        self.0.terms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_list_survives_the_wire_and_control_characters_do_not() {
        let end = SocketAddr::from(([0xffff; 8], 65_535));
        let flow = FlowRecord {
            slot: u16::MAX,
            protocol: u8::MAX,
            inside: false,
            source: end,
            destination: Some(end),
            external: Some(end),
            backend: Some(end),
            state: "established".into(),
            is_unanswered: true,
            packets: u64::MAX,
            bytes: u64::MAX,
        };
        let list = |flows| LiveAnswer::Flows(FlowsPiece { flows, ..FlowsPiece::default() });
        let longest = list(vec![flow.clone(); LIST_MAX]);
        assert!(longest.encode().len() <= 512_000, "release 0.3.0 reads no longer answer");
        assert_eq!(LiveAnswer::decode(&longest.encode()), Some(longest));
        let odd = list(vec![FlowRecord { state: "\u{1b}[2J".into(), ..flow }]);
        assert_eq!(LiveAnswer::decode(&odd.encode()), None);
    }

    #[test]
    fn the_census_of_as_many_backends_as_a_document_can_name_is_read() {
        let count = |at: u32| {
            let backend = SocketAddr::from((at.to_be_bytes(), 8443));
            format!(r#""6/[2001:db8:1234:5678::80]:443/{backend}":1000000"#)
        };
        // A backend takes more than 16 bytes of a document.
        let backends = nearstate_placement::system::settings::DOCUMENT_BYTES_MAX as u32 / 16;
        let counts = (0..backends).map(count).collect::<Vec<_>>().join(",");
        let text = format!(r#"{{"backend-census":{{"connections":{{{counts}}}}}}}"#);
        assert!(matches!(LiveAnswer::decode(text.as_bytes()), Some(LiveAnswer::BackendCensus(_))));
    }

    #[test]
    fn the_parts_of_a_host_add_up() {
        let host = |last, flows, bytes| TopHost {
            address: [10, 0, 0, last].into(),
            flows,
            packets: flows,
            bytes,
        };
        let parts = vec![host(1, 1, 60), host(2, 1, 100), host(3, 1, 10), host(1, 2, 60)];
        assert_eq!(TopHost::largest(parts, 2), [host(1, 3, 120), host(2, 1, 100)]);
    }
}
