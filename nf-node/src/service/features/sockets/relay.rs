//! Passes the packets of tenants' sockets between the routers and the probers.
//!
//! An answer may arrive at any node. Each prober has its own source ports, by its rank, so that
//! node knows where to send it.

use super::probers::{PROBERS, probers};
use crate::packet::headers::ethernet;
use crate::packet::{Parsed, parse};
use crate::router::edge::SessionLanes;
use crate::router::tenants::SOCKET_PORTS;
use crate::service::messages::detours::encode;
use crate::service::routing::Routing;
use crate::service::state::node_state::NodeState;
use core::ops::Range;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use futures::future::join_all;
use nearstate_placement::FlowTuple;
use nearstate_routing::edge::TableId;
use nearstate_store::host::clock::boot_now;
use nearstate_store::{Doorbell, Endpoint, TenantId, Time};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, btree_map::Entry};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::mpsc::{self, Receiver, Sender};

const PORTS_OF_RANK: u16 = (SOCKET_PORTS.end - SOCKET_PORTS.start) / PROBERS as u16;
/// Most packets that wait for one socket, and for one other prober.
const SOCKET_PACKETS_MAX: usize = 64;
const PROBER_PACKETS_MAX: usize = 4096;
/// Most packets of one tenant that a node passes to other probers in a second.
const RELAYED_PER_S_MAX: u32 = 2048;
/// A message takes no further packet from this size on. As JSON it stays below 64 KiB.
const MESSAGE_BYTES: usize = 8 << 10;
const TIMEOUT: Duration = Duration::from_millis(500);
/// Time after which the thread looks whether the node has ended.
const IDLE_WAIT: Duration = Duration::from_secs(1);

/// An IP packet that a tenant's router has taken.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Relayed(u16, Vec<u8>);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Question {
    /// Brings a prober the answers that have arrived at another node.
    ProbeAnswers(Vec<Relayed>),
}

/// What a socket gets.
#[derive(Debug)]
pub(super) enum Arrived {
    Packet(Vec<u8>),
    /// The router has no way for a packet of the socket.
    NoRoute,
}

/// Names a socket. Two backends may have the same port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SocketId {
    pub(super) tenant: TenantId,
    pub(super) protocol: u8,
    pub(super) port: u16,
    pub(super) remote: Endpoint,
}

impl SocketId {
    /// Returns the socket of an answer with this tuple.
    const fn of(tenant: TenantId, tuple: &FlowTuple) -> Self {
        let FlowTuple { protocol, source: remote, destination } = *tuple;
        Self { tenant, protocol, port: destination.port, remote }
    }
}

/// Returns the source ports of the prober with a rank.
pub(super) const fn ports_of(rank: usize) -> Range<u16> {
    let first = SOCKET_PORTS.start + rank as u16 * PORTS_OF_RANK;
    first..first + PORTS_OF_RANK
}

/// Checks an IP packet. The offsets count an Ethernet header before it.
pub(super) fn parse_ip(packet: &[u8]) -> Option<Parsed> {
    let kind = if packet.first()? >> 4 == 4 { ethernet::TYPE_IPV4 } else { ethernet::TYPE_IPV6 };
    parse(&[&[0; ethernet::HEADER_BYTES - 2][..], &kind.to_be_bytes(), packet].concat()).ok()
}

/// The way to the packet threads.
#[derive(Debug)]
struct Pipes {
    lanes: Arc<SessionLanes>,
    first_bell: Arc<Doorbell>,
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Relay {
    /// `None` if the node has no router, or its thread does not start.
    pipes: Option<Pipes>,
    sockets: Mutex<BTreeMap<SocketId, Sender<Arrived>>>,
    /// By rank. [`Self::forward`] takes the receivers.
    outgoing: Vec<Sender<Relayed>>,
    receivers: Mutex<Vec<Receiver<Relayed>>>,
    /// Packets that a full queue or the limit of their tenant has dropped.
    lost: AtomicU64,
}

fn locked<T>(guarded: &Mutex<T>) -> MutexGuard<'_, T> {
    // The guarded values are complete after every statement.
    guarded.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Relay {
    /// Starts the thread that takes the packets of the routers. It ends with the relay.
    pub(super) fn start(routing: Option<&Routing>) -> Arc<Self> {
        let (outgoing, receivers) = (0..PROBERS).map(|_| mpsc::channel(PROBER_PACKETS_MAX)).unzip();
        let (started, begins) = std::sync::mpsc::channel::<Weak<Self>>();
        let pipes = routing.and_then(|routing| {
            let lanes = routing.socket_lanes()?.clone();
            let own = lanes.clone();
            let work = move || begins.recv().into_iter().for_each(|relay| receive(&relay, &own));
            let thread = std::thread::Builder::new().name("probe-relay".to_owned()).spawn(work);
            let failure = "this node cannot contact the servers of tenants";
            thread.inspect_err(|error| tracing::error!(%error, "{failure}")).ok()?;
            Some(Pipes { lanes, first_bell: routing.first_bell() })
        });
        let (sockets, lost) = Default::default();
        let relay =
            Arc::new(Self { pipes, sockets, outgoing, receivers: Mutex::new(receivers), lost });
        // Without the thread, nothing waits for it.
        let _ = started.send(Arc::downgrade(&relay));
        relay
    }

    /// Returns the packets of a socket from now on, unless its name is taken.
    pub(super) fn open(&self, id: SocketId) -> Option<Receiver<Arrived>> {
        let mut sockets = locked(&self.sockets);
        let Entry::Vacant(free) = sockets.entry(id) else { return None };
        let (sender, receiver) = mpsc::channel(SOCKET_PACKETS_MAX);
        free.insert(sender);
        Some(receiver)
    }

    pub(super) fn close(&self, id: SocketId) {
        locked(&self.sockets).remove(&id);
    }

    /// Lets a tenant's router send an IP packet. Returns whether there was room.
    pub(super) fn send(&self, tenant: TenantId, packet: &[u8]) -> bool {
        let Some(Pipes { lanes, first_bell }) = &self.pipes else { return false };
        let has_room = lanes.send(|buffer| {
            buffer.extend(packet);
            Some(TableId(tenant.0))
        });
        first_bell.ring();
        self.count_loss(!has_room);
        has_room
    }

    /// Returns how many packets of probes have found no room.
    pub(super) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed) + self.pipes.as_ref().map_or(0, |it| it.lanes.lost())
    }

    fn count_loss(&self, is_lost: bool) {
        self.lost.fetch_add(is_lost.into(), Ordering::Relaxed);
    }

    /// Returns whether this node has the socket.
    fn deliver(&self, id: SocketId, arrived: impl FnOnce() -> Arrived) -> bool {
        let sockets = locked(&self.sockets);
        let socket = sockets.get(&id);
        self.count_loss(socket.is_some_and(|socket| socket.try_send(arrived()).is_err()));
        socket.is_some()
    }

    /// Takes the answers that have arrived at another node.
    pub(super) fn on_relayed(&self, answers: &[Relayed]) {
        for Relayed(tenant, packet) in answers {
            let Some(parsed) = parse_ip(packet) else { continue };
            let id = SocketId::of(TenantId(*tenant), &parsed.tuple);
            self.deliver(id, || Arrived::Packet(packet.clone()));
        }
    }

    /// Takes an answer from a router of this node.
    fn on_answer(&self, tenant: TenantId, packet: &[u8], budgets: &mut Budgets) {
        let Some(id) = parse_ip(packet).map(|it| SocketId::of(tenant, &it.tuple)) else { return };
        let Some(rank) = (0..PROBERS).find(|rank| ports_of(*rank).contains(&id.port)) else {
            return;
        };
        if !self.deliver(id, || Arrived::Packet(packet.to_vec())) {
            let is_queued = budgets.spend(boot_now(), tenant)
                && self.outgoing[rank].try_send(Relayed(tenant.0, packet.to_vec())).is_ok();
            self.count_loss(!is_queued);
        }
    }

    /// Sends the other probers their answers. A silent one delays no other. Never ends.
    pub(super) async fn forward(&self, state: &NodeState) {
        let receivers = core::mem::take(&mut *locked(&self.receivers));
        let to_rank = |(rank, receiver)| forward_to(rank, receiver, state);
        join_all(receivers.into_iter().enumerate().map(to_rank)).await;
    }
}

async fn forward_to(rank: usize, mut receiver: Receiver<Relayed>, state: &NodeState) {
    let cluster = &state.cluster;
    while let Some(first) = receiver.recv().await {
        let mut bytes = first.1.len();
        let mut answers = vec![first];
        while bytes < MESSAGE_BYTES
            && let Ok(next) = receiver.try_recv()
        {
            bytes += next.1.len();
            answers.push(next);
        }
        // An answer with this node's own rank has come after the end of its probe.
        if let Some(prober) = probers(cluster).get(rank).filter(|node| **node != cluster.me) {
            cluster.call(*prober, encode(&Question::ProbeAnswers(answers)), TIMEOUT).await;
        }
    }
}

/// The packets of each tenant that went to other probers in this second.
#[derive(Default)]
struct Budgets {
    spent: BTreeMap<TenantId, u32>,
    until: Time,
}

impl Budgets {
    fn spend(&mut self, now: Time, tenant: TenantId) -> bool {
        if now >= self.until {
            *self = Self { spent: BTreeMap::new(), until: now.plus_ms(1000) };
        }
        let spent = self.spent.entry(tenant).or_default();
        *spent += 1;
        *spent <= RELAYED_PER_S_MAX
    }
}

/// The work of the thread.
fn receive(relay: &Weak<Relay>, lanes: &SessionLanes) {
    let mut budgets = Budgets::default();
    while let Some(relay) = relay.upgrade() {
        let seen = lanes.bell().count();
        let has_answer =
            lanes.receive(|table, packet| relay.on_answer(TenantId(table.0), packet, &mut budgets));
        let has_stranded = lanes.take_stranded(|table, packet| {
            let Some(parsed) = parse_ip(packet) else { return };
            let id = SocketId::of(TenantId(table.0), &parsed.tuple.reversed());
            relay.deliver(id, || Arrived::NoRoute);
        });
        if !has_answer && !has_stranded {
            drop(relay);
            lanes.bell().wait(seen, IDLE_WAIT);
        }
    }
}
