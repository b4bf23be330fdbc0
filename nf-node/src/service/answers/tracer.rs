//! Follows one packet and describes each step, at the node that gets the packet.
//!
//! The rules of the processing node and the state of the owner decide about a packet. A follower's
//! copy may be a moment behind. So the node uses its own router and chain, reads each entry at its
//! owner, and asks the owner for a dry run of the transaction. If the owner does not answer, the
//! trace uses this node's copy, and says so. If the chain hands packets to owners, the whole
//! request goes to the owner, once. A trace changes nothing.
//!
//! The trace itself is pure. It stops at the first answer that it lacks, and starts again from the
//! beginning once it has that answer.

use super::counts::NodeCounts;
use super::packet_sender::PacketSender;
use super::packet_way::{self, WayFacts};
use crate::config::chain::Remote;
use crate::counters::Event;
use crate::nf::Changes;
use crate::packet;
use crate::router::Router;
use crate::router::vrf::report::NamedRoute;
use crate::service::messages::dry_run;
use crate::service::messages::live::LiveAnswer;
use crate::service::messages::refusal::Refusal;
use crate::service::messages::ways::{PacketWay, ServedBy};
use crate::service::state::cluster::Cluster;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedPage;
use crate::state_access::Access;
use crate::trace::{
    ChainTracer, Departure, DryRun, Found, TraceRecord, TraceRouter, TraceStore, TracedTenant,
};
use crate::verdict::DropReason;
use futures::future::OptionFuture;
use nearstate_placement::messages::api::{Request, Response};
use nearstate_placement::messages::store_api::{FlowEnd, Leaving, StoreRequest, StoreResponse};
use nearstate_placement::{Map, Side};
use nearstate_store::host::clock::boot_now;
use nearstate_store::{Address, Endpoint, Entry, Key, NodeId, ShardId, SlotId, Time, Transaction};
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::net::SocketAddr;
use std::time::Duration;

/// One line for each step, and the ends of the packet that leaves.
type Description = (Vec<String>, Option<Leaving>);

/// Timeout for an answer of the owner.
const OWNER_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers that a trace has got so far.
#[derive(Default)]
struct KnownAnswers {
    /// The route of the packet that leaves, if the node has a router.
    route: Option<NamedRoute>,
    entries: BTreeMap<Key, Option<Found>>,
    dry_runs: Vec<DryRun>,
    /// Number of dry runs that this pass of the trace has used.
    used: usize,
    wanted: Option<Wanted>,
    /// Owners that were read, and whether they had their lease.
    owners: BTreeMap<ShardId, (NodeId, bool)>,
    /// Owners that have not answered. They are not asked again.
    silent: BTreeSet<NodeId>,
}

/// The answer that a trace needs to continue.
enum Wanted {
    Entry(SlotId, Key),
    DryRun(SlotId, Box<Changes>),
}

impl TraceStore for KnownAnswers {
    fn read(&mut self, slot: SlotId, key: &Key) -> Option<Found> {
        if let Some(found) = self.entries.get(key) {
            return *found;
        }
        self.wanted = Some(Wanted::Entry(slot, *key));
        None
    }

    fn dry_run(&mut self, slot: SlotId, changes: &Changes) -> DryRun {
        self.used += 1;
        self.dry_runs.get(self.used - 1).copied().unwrap_or_else(|| {
            self.wanted = Some(Wanted::DryRun(slot, Box::new(changes.clone())));
            DryRun::Silent
        })
    }
}

/// Finds out what would become of a transaction. This node owns the shard, or no owner is known.
pub(super) async fn dry_run_here(
    cluster: &Cluster,
    shard: ShardId,
    transaction: Transaction,
) -> DryRun {
    let Some(store) = cluster.store() else { return DryRun::Unknown };
    match store.dry_run(shard, transaction).await {
        Some(Ok(taken)) => DryRun::Commits(taken),
        Some(Err(refusal)) => DryRun::Refused(refusal),
        None => DryRun::Unknown,
    }
}

/// The parts of a node that a trace looks at.
pub(super) struct Tracer<'a> {
    pub(super) state: &'a NodeState,
    /// Set if the chain hands packets to owners.
    pub(super) packet_sender: Option<&'a PacketSender>,
}

impl Tracer<'_> {
    /// Answers [`Request::Trace`].
    pub(super) async fn trace(&self, side: Side, frame: Vec<u8>, passed_on: bool) -> Description {
        let map = self.state.cluster.view.map();
        let place = self.place(side, &frame, &map);
        let owner = place.and_then(|(_, shard)| Some((self.owner(&map, shard)?, shard)));
        if let Some((owner, shard)) = owner
            && !passed_on
            && self.hands_over(&map, owner, shard)
            && let Some((mut lines, leaves)) = self.ask_owner(owner, side, frame.clone()).await
        {
            let way = self.way_to(&map, shard, side, &KnownAnswers::default());
            lines.insert(0, self.way_line(&map, way));
            return (lines, leaves);
        }
        let (records, known) = self.follow(side, &frame, &map).await;
        self.tell(&records, &known, Some(side), &map)
    }

    /// Traces a frame of a tenant. Its packets stay at the node that gets them.
    pub(super) async fn trace_of_tenant(
        &self,
        served: &ServedPage,
        side: Side,
        frame: &[u8],
    ) -> Result<LiveAnswer, Refusal> {
        let map = self.state.cluster.view.map();
        let all = self.state.served().roster;
        let name_of = |id| all.name_of(id).map_or_else(|| id.to_string(), |name| name.to_string());
        let tenant = &*served.tenant;
        let routing = &served.routing;
        let traced = TracedTenant { tenant, routing, name_of: &name_of };
        let steered = &served.served.chain;
        let tracer =
            ChainTracer { chain: steered.chain(), steering: steered.steering(), now: boot_now() };
        let mut known = KnownAnswers::default();
        let records = loop {
            known.used = 0;
            let router = self.router().await.ok_or_else(|| Refusal::for_now("the node starts"))?;
            let records = tracer.trace_of_tenant((side, frame), traced, router, &mut known);
            let Some(wanted) = known.wanted.take() else { break records };
            self.fetch(wanted, &mut known, &map).await;
        };
        let (lines, leaves) = self.tell(&records, &known, None, &map);
        let end = |it: FlowEnd| SocketAddr::new(Address::from_octets(it.address).ip(), it.port);
        let leaves =
            leaves.map(|it| (it.side == Side::Inside, [it.source, it.destination].map(end)));
        Ok(LiveAnswer::Trace { lines, leaves })
    }

    /// Returns a copy of the node's router, with the tables of its edge.
    async fn router(&self) -> Option<Router> {
        let has_edge = self.state.tenants.roster().edge.is_some();
        let routing = self.state.routing().filter(|_| has_edge);
        let asked = routing.map(|it| it.ask_pipe(|edge| edge.router.forwarding()));
        let forwarding = OptionFuture::from(asked).await.flatten().flatten();
        let mut router = self.state.present_router()?;
        forwarding.into_iter().for_each(|tables| router.set_forwarding(tables));
        Some(router)
    }

    /// Returns the way of a frame at this node, unless the frame ends before the chain.
    pub(super) async fn way(&self, side: Side, frame: &[u8]) -> Option<PacketWay> {
        let map = self.state.cluster.view.map();
        let (records, known) = self.follow(side, frame, &map).await;
        let slot = records.iter().find_map(|record| match record {
            TraceRecord::Steered { slot } => Some(*slot),
            _ => None,
        })?;
        Some(self.way_to(&map, map.shard_of(slot)?, side, &known))
    }

    /// Returns the way of a packet that reads the known entries.
    fn way_to(&self, map: &Map, shard: ShardId, side: Side, known: &KnownAnswers) -> PacketWay {
        let plain = |way| PacketWay { way, no_replica_read: None, no_detour: None };
        if self.state.tables.get(shard).is_some_and(|table| boot_now() < table.lease.until()) {
            return plain(ServedBy::Owner);
        }
        let Some(owner) = self.owner(map, shard).filter(|it| *it != self.state.cluster.me) else {
            return plain(ServedBy::Waiting);
        };
        let reads = known.entries.iter().filter_map(|(key, found)| {
            found.filter(|found| found.shard == shard).map(|found| (key, found.entry))
        });
        let replica = packet_way::usable_replica(self.state, shard)
            .and_then(|replica| packet_way::read_as_follower(replica, reads));
        let detour = packet_way::detour(self.state, shard, side);
        WayFacts { replica, detour, hands_over: self.hands_over(map, owner, shard) }.way()
    }

    fn way_line(&self, map: &Map, way: PacketWay) -> String {
        format!("way       {} {way}", map.label(self.state.cluster.me))
    }

    /// Whether packets go to this owner. Otherwise this node reads the owner's state.
    fn hands_over(&self, map: &Map, owner: NodeId, shard: ShardId) -> bool {
        let host = |node| map.member(node).map(|member| member.address.ip());
        let is_near = || host(owner) == host(self.state.cluster.me);
        let Some(sender) = self.packet_sender.filter(|_| owner != self.state.cluster.me) else {
            return false;
        };
        match sender.rule {
            Remote::Read => false,
            Remote::Forward => true,
            Remote::Auto => {
                packet_way::usable_replica(self.state, shard).is_err()
                    && !is_near()
                    && !sender.delays.favour_reads(shard)
            }
        }
    }

    /// Returns the slot and the shard of a frame, if it can be parsed.
    fn place(&self, side: Side, frame: &[u8], map: &Map) -> Option<(SlotId, ShardId)> {
        let parsed = match packet::parse(frame) {
            Err(DropReason::Fragment) => packet::parse_fragment(frame).ok()?.parsed,
            parsed => parsed.ok()?,
        };
        let current = self.state.served().default.chain;
        let slot = current.steering().slot(current.chain().tenant(), side, &parsed.tuple);
        Some((slot, map.shard_of(slot)?))
    }

    /// Returns the owner of a shard: the leader that this replica knows, otherwise the owner in the
    /// map.
    fn owner(&self, map: &Map, shard: ShardId) -> Option<NodeId> {
        let leader = self.state.cluster.store().and_then(|store| store.status(shard)?.leader);
        leader.or_else(|| Some(map.shard(shard)?.owner?.0))
    }

    async fn ask_owner(&self, owner: NodeId, side: Side, frame: Vec<u8>) -> Option<Description> {
        let tenant = self.state.served().default.id();
        let request = Request::Trace { side, tenant, frame, passed_on: true };
        match self.call(owner, &request).await? {
            Response::Trace { lines, leaves } => Some((lines, leaves)),
            _ => None,
        }
    }

    async fn call(&self, node: NodeId, request: &Request) -> Option<Response> {
        let answer = self.state.cluster.call(node, request.encode(), OWNER_TIMEOUT).await?;
        Response::decode(&answer).ok()
    }

    /// Traces a frame by the rules of this node.
    async fn follow(
        &self,
        side: Side,
        frame: &[u8],
        map: &Map,
    ) -> (Vec<TraceRecord>, KnownAnswers) {
        let current = self.state.served().default.chain;
        let chain = current.chain();
        let steering = current.steering();
        let tracer = ChainTracer { chain, steering, now: boot_now() };
        let mut known = KnownAnswers::default();
        loop {
            known.used = 0;
            let router = self.router().await;
            let mut router = router.as_ref().map(TraceRouter::copy_of);
            let records = tracer.trace((side, frame), router.as_mut(), &mut known);
            known.route = router.and_then(TraceRouter::into_route);
            match known.wanted.take() {
                Some(wanted) => self.fetch(wanted, &mut known, map).await,
                None => return (records, known),
            }
        }
    }

    /// Describes the packet's steps. With its side, also how it reaches the owner of its state.
    fn tell(
        &self,
        records: &[TraceRecord],
        known: &KnownAnswers,
        side: Option<Side>,
        map: &Map,
    ) -> Description {
        // Read the clock after the entries. Only then does the lease prove that they were the
        // owner's.
        let now = boot_now();
        let mut lines = Vec::new();
        let mut leaves = None;
        for record in records {
            if let (TraceRecord::Leaves(_), Some(route)) = (record, &known.route) {
                lines.push(format!("route     {route}"));
            }
            lines.extend(record.to_string().lines().map(str::to_owned));
            match record {
                TraceRecord::Steered { slot } => {
                    lines.extend(self.describe_copy(now, map, known, *slot));
                    let way = map.shard_of(*slot).zip(side);
                    let way = way.map(|(shard, side)| self.way_to(map, shard, side, known));
                    // The line before has named the owner.
                    let way = way.filter(|way| way.way != ServedBy::Owner);
                    lines.extend(way.map(|way| self.way_line(map, way)));
                }
                TraceRecord::Leaves(Departure { side, packet: Some((_, tuple)), .. }) => {
                    let end =
                        |end: Endpoint| FlowEnd { address: end.address.octets(), port: end.port };
                    let source = end(tuple.source);
                    let destination = end(tuple.destination);
                    leaves = Some(Leaving { side: *side, source, destination });
                    lines.extend(self.obstacles(known.route.as_ref()));
                }
                _ => {}
            }
        }
        (lines, leaves)
    }

    /// Names what may keep a packet from leaving by its route.
    fn obstacles(&self, route: Option<&NamedRoute>) -> Vec<String> {
        let counts = NodeCounts::read(self.state, None);
        let attachment = route.map(|route| &route.attachment);
        let silent =
            counts.next_hops.iter().filter(|it| it.is_silent && Some(&it.attachment) == attachment);
        let silent = silent.map(|hop| format!("note: the gateway {} does not answer", hop.address));
        let is_down = counts.pipes.iter().any(|pipe| pipe.event(Event::InterfacesDown) > 0);
        silent
            .chain(is_down.then(|| "note: an interface of this node is down".to_owned()))
            .collect()
    }

    async fn fetch(&self, wanted: Wanted, known: &mut KnownAnswers, map: &Map) {
        match wanted {
            Wanted::Entry(slot, key) => {
                let found = match map.shard_of(slot) {
                    Some(shard) => self.find_entry(shard, key, known, map).await,
                    None => None,
                };
                known.entries.insert(key, found);
            }
            Wanted::DryRun(slot, mut changes) => {
                changes.slot = slot;
                let shard = map.shard_of(slot);
                let owner = shard.and_then(|shard| self.owner(map, shard));
                let cluster = &self.state.cluster;
                let dry_run = match (shard, owner) {
                    (_, Some(owner)) if known.silent.contains(&owner) => DryRun::Unknown,
                    (Some(shard), Some(owner)) if owner != cluster.me => {
                        let question = dry_run::question(shard, *changes);
                        let answer = cluster.call(owner, question, OWNER_TIMEOUT).await;
                        answer.map_or(DryRun::Unknown, |answer| dry_run::read_answer(&answer))
                    }
                    (Some(shard), Some(_)) => dry_run_here(cluster, shard, *changes).await,
                    _ => DryRun::Unknown,
                };
                known.dry_runs.push(dry_run);
            }
        }
    }

    /// Reads an entry at its owner, or in this node's copy if the owner does not answer.
    async fn find_entry(
        &self,
        shard: ShardId,
        key: Key,
        known: &mut KnownAnswers,
        map: &Map,
    ) -> Option<Found> {
        let owner = self.owner(map, shard).filter(|owner| *owner != self.state.cluster.me);
        if let Some(owner) = owner.filter(|owner| !known.silent.contains(owner)) {
            if let Some(entry) = self.read_at(owner, shard, key).await {
                if let btree_map::Entry::Vacant(place) = known.owners.entry(shard) {
                    place.insert((owner, self.has_lease(owner, shard).await));
                }
                return Some(Found { entry, shard, access: Some(Access::RemoteTcp) });
            }
            known.silent.insert(owner);
        }
        let view = self.state.tables.get(shard)?;
        Some(Found { entry: view.reader.get(&key), shard, access: Some(Access::Local) })
    }

    async fn read_at(&self, owner: NodeId, shard: ShardId, key: Key) -> Option<Option<Entry>> {
        let request = Request::Store(StoreRequest::Get(vec![key]));
        let Response::Store(StoreResponse::Get(held)) = self.call(owner, &request).await? else {
            return None;
        };
        let held = held.into_iter().find(|held| (held.shard, held.key) == (shard, key));
        Some(held.map(|it| Entry { value: it.value, version: it.version, slot: it.slot }))
    }

    async fn has_lease(&self, owner: NodeId, shard: ShardId) -> bool {
        let status = self.call(owner, &Request::Shard(shard)).await;
        matches!(status, Some(Response::Shard(Some(status))) if status.lease_left_ms > 0)
    }

    /// Describes where the slot is, and which copy was read.
    fn describe_copy(
        &self,
        now: Time,
        map: &Map,
        known: &KnownAnswers,
        slot: SlotId,
    ) -> Vec<String> {
        let Some(placement) = map.shard_of(slot).and_then(|shard| map.shard(shard)) else {
            return vec![format!("          in no shard of this map ({})", map.epoch)];
        };
        let shard = placement.shard;
        let owner = self.owner(map, shard);
        let replicas: Vec<String> = placement.replicas.iter().map(|id| map.label(*id)).collect();
        let view = self.state.tables.get(shard);
        let holds_lease = view.is_some_and(|view| now < view.lease.until());
        let me = map.label(self.state.cluster.me);
        let read = match (known.owners.get(&shard), owner) {
            (Some((owner, true)), _) => {
                format!("at {}, the owner, under its lease: what packets see", map.label(*owner))
            }
            (Some((owner, false)), _) => format!(
                "at {}, the owner, which has no lease at the moment: packets wait",
                map.label(*owner)
            ),
            _ if holds_lease => format!("at {me}, the owner, under its lease: what packets see"),
            (_, Some(owner)) if owner == self.state.cluster.me => {
                format!("at {me}, the owner, which has no lease at the moment: packets wait")
            }
            // The owner has not answered.
            (_, Some(owner)) => format!(
                "at {me}, not the owner: what {} has may be newer than this copy",
                map.label(owner)
            ),
            _ => format!("at {me}: {shard} has no owner yet, and this copy may be behind"),
        };
        let owner = owner.map_or_else(|| "no node".to_owned(), |owner| map.label(owner));
        vec![
            format!("          of {shard}, owned by {owner}"),
            format!("          replicas: {}", replicas.join(", ")),
            format!("read      {read}"),
        ]
    }
}
