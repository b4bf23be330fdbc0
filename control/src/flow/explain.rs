//! Collects everything about one flow. No state changes.
//!
//! The report has the flow's entries, the port block of its NAT mapping, its packets that nodes
//! dropped last, and the traces of a next packet and its reply.

use super::direction::{Direction, partner_keys};
use super::entries::FlowEntries;
use super::kernel::{self, NodeLine};
use super::named_flow::{NamedFlow, endpoint};
use super::probe::Probe;
use super::trace::{LeavingPacket, Trace, address_of};
use super::ways::{self, NodeWay};
use super::{FlowError, TCP};
use crate::client::ClusterClient;
use crate::store::requests::Survey;
use crate::{DropCursor, RecentDrop};
use core::fmt;
use core::ops::RangeInclusive;
use futures::future::join;
use nearstate_nf_node::extension::reason_named;
use nearstate_nf_node::nf::nat44::Mapping;
use nearstate_nf_node::nf::state_key::{self, KeyKind};
use nearstate_nf_node::service::live::{Filter, LIST_MAX};
use nearstate_nf_node::verdict::DropReason;
use nearstate_placement::limits::DROPS_MAX;
use nearstate_placement::messages::store_api::{FlowEnd, HeldEntry, StoreRequest, StoreResponse};
use nearstate_placement::{FlowTuple, Map, Side};
use nearstate_store::pools::spec::BLOCK_PORTS;
use nearstate_store::{Address, Endpoint};
use serde::{Serialize, Serializer};
use std::net::{IpAddr, SocketAddr};
use utoipa::ToSchema;

/// Everything that the cluster knows of a flow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FlowReport {
    /// The flow with its inside endpoint, if the request named an external endpoint of a NAT.
    #[serde(skip)]
    pub behind_nat: Option<NamedFlow>,
    /// The inside endpoint, if the request named it second.
    #[serde(skip)]
    pub inside: Option<SocketAddr>,
    /// Epoch of the map by which the nodes were asked.
    pub epoch: u64,
    /// The flow's entries, before and after its translation.
    #[serde(flatten)]
    pub found: FlowEntries,
    /// The port block of the flow's NAT mapping.
    #[schema(value_type = Option<String>)]
    pub ports: Option<PortBlock>,
    /// The flow's packets that nodes dropped last, the newest first.
    pub dropped: Vec<FlowDrop>,
    /// The next packet and its reply. Empty if the request named one endpoint.
    pub packets: Vec<TracedPacket>,
}

/// The port block of a mapping, and all ports of its inside host. It serializes as its text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PortBlock {
    /// The block's external address.
    pub address: IpAddr,
    /// The block's ports.
    pub ports: RangeInclusive<u16>,
    /// The inside host.
    pub host: IpAddr,
    /// Number of the host's blocks. 0 if unknown: owners list only the hosts with the most ports.
    pub blocks: u32,
    /// Ports that the host's mappings use.
    pub live: u64,
    /// Returned ports of the host that wait before another host gets them.
    pub resting: u64,
}

impl fmt::Display for PortBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, ports, host, blocks, live, resting } = self;
        write!(f, "its port is of the block {address} ports {} to {}", ports.start(), ports.end())?;
        if *blocks == 0 {
            return Ok(());
        }
        write!(
            f,
            "; blocks of {host}: {blocks}, ports in use: {live}, ports resting after use: {resting}"
        )
    }
}

impl Serialize for PortBlock {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

/// A packet of the flow that a node has dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FlowDrop {
    /// Name and id of the node.
    pub node: String,
    /// Time since the drop.
    pub ago_ms: u64,
    /// Whether the packet arrived on the inside.
    pub from_inside: bool,
    /// Source of the packet.
    #[schema(value_type = String)]
    pub source: SocketAddr,
    /// Destination of the packet.
    #[schema(value_type = String)]
    pub destination: SocketAddr,
    /// Name of the drop reason.
    pub reason: String,
}

impl FlowDrop {
    /// The drop reason in words, unless only another program knows it.
    #[must_use]
    pub fn meaning(&self) -> Option<&'static str> {
        reason_named(&self.reason).map(|term| term.meaning)
    }
}

/// A packet that was built for the flow, and its trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TracedPacket {
    /// The packet in words.
    pub packet: String,
    /// One line for each step.
    pub trace: Vec<String>,
    /// The packet as it would leave, or `None` if the node would drop it.
    pub leaves: Option<LeavingPacket>,
    /// The lines of the packet's flow in the kernel paths. `None` if no node has such a path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kernel: Option<Vec<NodeLine>>,
    /// How each node would serve the packet. Nodes of earlier releases are missing.
    #[schema(required = false)]
    pub ways: Vec<NodeWay>,
}

/// How much of a flow the owners hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    Nothing,
    /// Only entries of an endpoint. Another flow of that endpoint may have made them.
    Mapping,
    Flow,
}

impl Known {
    fn of(found: &[HeldEntry]) -> Self {
        use KeyKind::{Balance, BalanceReply, Firewall};
        let owned = || found.iter().filter(|held| held.is_current).map(|it| KeyKind::of(&it.key));
        if owned().any(|kind| matches!(kind, Some(Firewall | Balance | BalanceReply))) {
            Self::Flow
        } else if owned().next().is_some() {
            Self::Mapping
        } else {
            Self::Nothing
        }
    }
}

impl ClusterClient {
    /// Explains a flow. Its entries, or else the node's routes, show the side of each endpoint.
    ///
    /// # Errors
    /// If the ports do not fit the protocol, or no node answers.
    pub async fn explain(&self, flow: NamedFlow) -> Result<FlowReport, FlowError> {
        self.explain_from(flow, None).await
    }

    /// Does [`Self::explain`]. With a side, the traced packet arrives there from the first
    /// endpoint.
    ///
    /// # Errors
    /// If the ports do not fit the protocol, or no node answers.
    pub async fn explain_from(
        &self,
        named: NamedFlow,
        side: Option<Side>,
    ) -> Result<FlowReport, FlowError> {
        let named = named.with_any_source_port();
        named.check()?;
        let client = self.within_id(named.tenant).await;
        let explain = || client.explain_once(named, side);
        // Only followers have the entries while their shard changes its owner.
        let is_settled = |it: &FlowReport| it.found.entries.is_empty() || it.found.is_owned();
        self.until_settled(explain, is_settled).await
    }

    async fn explain_once(
        &self,
        named: NamedFlow,
        side: Option<Side>,
    ) -> Result<FlowReport, FlowError> {
        let map = self.map().await?;
        let mut survey = Survey::new(self, &map);
        let mut found = FlowEntries::read(&mut survey, named.keys()).await;
        let behind_nat = named.behind_nat(&found.held());
        if let Some(flow) = behind_nat {
            found = FlowEntries::read(&mut survey, flow.keys()).await;
        }
        let flow = behind_nat.unwrap_or(named);
        let shown = Direction::of(flow, &found.held());
        let direction = match (side, shown) {
            (Some(side), _) => Direction { flow: named, side },
            (None, Some(shown)) => shown,
            (None, None) => Direction { flow, side: self.side_by_routes(&flow).await? },
        };
        let inside = shown.filter(|shown| shown.side == Side::Inside && shown.flow != flow);
        let inside = inside.map(|shown| shown.flow.one);
        let flow = shown.map_or(flow, |shown| shown.flow);
        let external = external_endpoint(&found.held());
        let mut ports = None;
        if let Some(external) = external {
            found.read_more(&mut survey, flow.external_keys(external)).await;
            if found.held().iter().any(takes_from_block) {
                ports = Some(self.port_block(&map, flow.one.ip(), external).await);
            }
        }
        let packets = self.follow_flow(&mut survey, &direction, &mut found).await?;
        let left = packets.first().and_then(|packet| packet.leaves);
        found.read_of_functions(&mut survey, flow.ends(left)).await;
        let ends = flow_ends(&flow, external, &packets);
        let dropped = match self.tenant {
            Some(_) => self.drops_of_tenant(flow.protocol, &ends).await,
            None => drops(&mut survey, flow.protocol, ends).await,
        };
        Ok(FlowReport { behind_nat, inside, epoch: map.epoch.0, found, ports, dropped, packets })
    }

    /// Returns the last dropped packets of this client's tenant between some ends.
    async fn drops_of_tenant(&self, protocol: u8, ends: &[FlowEnd]) -> Vec<FlowDrop> {
        let ends = Vec::from_iter(ends.iter().copied().map(address_of));
        let is_asked = |it: &RecentDrop| {
            let [from, to] = [it.source, it.destination].map(|end| ends.contains(&end));
            it.protocol == protocol && if ends.len() == 1 { from || to } else { from && to }
        };
        let recent = self.recent_drops(&Filter::default(), &DropCursor::default(), LIST_MAX).await;
        let asked = recent.map(|list| list.drops).unwrap_or_default().into_iter().filter(is_asked);
        let mut all = Vec::from_iter(asked.map(|it| FlowDrop {
            node: it.node,
            ago_ms: it.ago_ms,
            from_inside: it.side == "inside",
            source: it.source,
            destination: it.destination,
            reason: it.reason,
        }));
        all.sort_by_key(|packet| packet.ago_ms);
        all.truncate(DROPS_MAX);
        all
    }

    /// Returns the side of the first endpoint. It is inside, unless the node's routes or the
    /// chain's inside prefixes contradict that.
    async fn side_by_routes(&self, flow: &NamedFlow) -> Result<Side, FlowError> {
        let Some(other) = flow.other.map(endpoint) else { return Ok(Side::Inside) };
        let one = endpoint(flow.one);
        let is_dropped = async |side, [source, destination]: [_; 2], reason: DropReason| {
            let tuple = FlowTuple { protocol: flow.protocol, source, destination };
            let Some(frame) = Probe::First.frame(&tuple) else { return Ok(false) };
            // Only the text of a trace has the reason of a drop, under its released name.
            let lines = self.trace(side, frame).await?.lines;
            Ok::<_, FlowError>(lines.iter().any(|line| line.contains(reason.name())))
        };
        if is_dropped(Side::Inside, [one, other], DropReason::SpoofedSource).await? {
            return Ok(Side::Outside);
        }
        if !is_dropped(Side::Outside, [other, one], DropReason::SameSide).await? {
            return Ok(Side::Inside);
        }
        // On the shared outside, the nodes' routes lead a tenant's private addresses outside too.
        let is_private = self.tenant.is_some()
            && is_dropped(Side::Outside, [one, other], DropReason::SameSide).await?
            && !is_dropped(Side::Inside, [one, other], DropReason::SameSide).await?;
        Ok(if is_private { Side::Inside } else { Side::Outside })
    }

    /// Traces a flow, and adds the entries that it has under its translated endpoints.
    async fn follow_flow(
        &self,
        survey: &mut Survey<'_>,
        direction: &Direction,
        found: &mut FlowEntries,
    ) -> Result<Vec<TracedPacket>, FlowError> {
        let known = Known::of(&found.held());
        let packets = self.trace_flow(survey, direction, known).await?;
        if let Some(left) = packets.first().and_then(|packet| packet.leaves) {
            found.read_more(survey, direction.flow.translated_keys(&left)).await;
        }
        found.read_more(survey, partner_keys(&found.held())).await;
        match Known::of(&found.held()) {
            Known::Flow if known != Known::Flow => {
                self.trace_flow(survey, direction, Known::Flow).await
            }
            _ => Ok(packets),
        }
    }

    async fn port_block(&self, map: &Map, host: IpAddr, external: Endpoint) -> PortBlock {
        let counts = self.port_counts(map).await;
        let holder = Endpoint::new(host, 0).address;
        let holders = counts.shards.iter().flat_map(|shard| &shard.holders);
        let parts = holders.filter(|part| Address::from_octets(part.holder) == holder);
        let first = external.port / BLOCK_PORTS * BLOCK_PORTS;
        PortBlock {
            address: external.ip(),
            ports: first..=first + (BLOCK_PORTS - 1),
            host: holder.ip(),
            blocks: parts.clone().map(|part| part.blocks).sum(),
            live: parts.clone().map(|part| part.live).sum(),
            resting: parts.map(|part| part.resting).sum(),
        }
    }

    /// Traces the flow's next packet, or its first one if no owner knows the flow, and the reply.
    async fn trace_flow(
        &self,
        survey: &Survey<'_>,
        Direction { flow, side }: &Direction,
        known: Known,
    ) -> Result<Vec<TracedPacket>, FlowError> {
        let Some(destination) = flow.other.map(endpoint) else { return Ok(Vec::new()) };
        let protocol = flow.protocol;
        let words = match (protocol, known) {
            (TCP, Known::Flow) => "a TCP segment with ACK",
            (TCP, _) => "the segment that opens the connection (SYN)",
            (_, Known::Nothing) => "the first packet",
            _ => "the next packet",
        };
        let probe = if known == Known::Flow { Probe::Next } else { Probe::First };
        let tuple = FlowTuple { protocol, source: endpoint(flow.one), destination };
        let next = self.trace_probe(survey, words, probe, *side, tuple).await?;
        let mut reply = None;
        if let Some(left) = next.as_ref().and_then(|next| next.leaves)
            && known != Known::Nothing
        {
            let side = if left.to_inside { Side::Inside } else { Side::Outside };
            let source = endpoint(left.destination);
            let tuple = FlowTuple { protocol, source, destination: endpoint(left.source) };
            reply = self.trace_probe(survey, "the reply", Probe::Reply, side, tuple).await?;
        }
        // A reply that needs the entries of the first packet is dropped only because a trace
        // commits none. Its trace would mislead.
        let reply = reply.filter(|reply| known == Known::Flow || reply.leaves.is_some());
        Ok(next.into_iter().chain(reply).collect())
    }

    /// Builds a packet and traces it. Returns `None` if no such packet can be built.
    async fn trace_probe(
        &self,
        survey: &Survey<'_>,
        words: &str,
        probe: Probe,
        side: Side,
        tuple: FlowTuple,
    ) -> Result<Option<TracedPacket>, FlowError> {
        let Some(frame) = probe.frame(&tuple) else { return Ok(None) };
        let Trace { lines, leaves } = self.trace(side, frame.clone()).await?;
        let from = if side == Side::Inside { "inside" } else { "outside" };
        let packet = format!("{words}, from the {from}: {} -> {}", tuple.source, tuple.destination);
        let ways = async {
            match self.tenant {
                // Further tenants have neither detours nor hand-over.
                Some(_) => Vec::new(),
                None => ways::of(survey, side, frame).await,
            }
        };
        let (kernel, ways) = join(kernel::lines(self, survey, side, &tuple), ways).await;
        Ok(Some(TracedPacket { packet, trace: lines, leaves, kernel, ways }))
    }
}

/// Whether an entry is a mapping with a port of a block. A NAT for servers has no blocks.
fn takes_from_block(held: &HeldEntry) -> bool {
    KeyKind::of(&held.key) == Some(KeyKind::NatOut) && state_key::remote_of(&held.key).is_none()
}

/// The external endpoint of the flow's NAT mapping, if the flow has a mapping.
fn external_endpoint(found: &[HeldEntry]) -> Option<Endpoint> {
    let mappings = found.iter().filter(|held| KeyKind::of(&held.key) == Some(KeyKind::NatOut));
    let newest = mappings.max_by_key(|held| (held.is_current, held.version));
    newest.map(|held| Mapping::decode(&held.value).to)
}

/// The endpoints that packets of the flow have, before and after their translation.
fn flow_ends(
    flow: &NamedFlow,
    external: Option<Endpoint>,
    traced: &[TracedPacket],
) -> Vec<FlowEnd> {
    // Nodes list all drops of a single endpoint, but only those between the ends of a longer list.
    let external = external.filter(|_| flow.other.is_some());
    let translated = traced.iter().filter_map(|packet| packet.leaves);
    let translated = translated.flat_map(|left| [left.source, left.destination]).map(endpoint);
    let mut ends = Vec::new();
    for end in flow.endpoints().chain(external).chain(translated) {
        let end = FlowEnd { address: end.address.octets(), port: end.port };
        if !ends.contains(&end) {
            ends.push(end);
        }
    }
    ends
}

/// The packets between these ends that nodes dropped last, the newest first.
async fn drops(survey: &mut Survey<'_>, protocol: u8, ends: Vec<FlowEnd>) -> Vec<FlowDrop> {
    let mut all = Vec::new();
    for (member, answer) in survey.ask(&StoreRequest::Drops { protocol, ends }).await {
        let StoreResponse::Drops(packets) = answer else { continue };
        all.extend(packets.into_iter().map(|packet| FlowDrop {
            node: member.label(),
            ago_ms: packet.ago_ms,
            from_inside: packet.side == Side::Inside,
            source: address_of(packet.source),
            destination: address_of(packet.destination),
            reason: packet.reason,
        }));
    }
    all.sort_by_key(|packet| packet.ago_ms);
    all.truncate(DROPS_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::entry::samples::held;

    #[test]
    fn only_a_mapping_for_all_destinations_has_a_block() {
        let [host, server, external] = [10, 192, 198].map(|it| Endpoint::v4([it, 0, 2, 1], 80));
        let key = state_key::nat_out(nearstate_store::TenantId(0), 6, host);
        assert!(takes_from_block(&held(key, external)));
        assert!(!takes_from_block(&held(state_key::with_remote(key, server), external)));
    }
}
