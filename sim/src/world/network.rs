//! A simulated network: its connections deliver bytes in order, with delays, as long as the link is
//! not cut.
//!
//! It affects connections as a real network affects TCP. Lost packets are retransmitted, and later
//! bytes wait for them, so loss causes delay. A cut link holds its packets until it heals, each
//! direction separately.
//!
//! A process that ends resets its connections. A host that loses power does not; its peers get a
//! reset once the host is back. The network does not look at the transferred bytes.
//!
//! The network has no clock of its own. [`Network::take_due`] returns future arrivals, and the
//! simulation calls [`Network::arrive`] at their times.

use crate::dice::Dice;
use crate::world::connection::{Connection, Packet, Side, stream};
use core::net::SocketAddr;
use core::task::{Poll, Waker};
use futures::future::BoxFuture;
use nearstate_store::Time;
use nearstate_store::host::world::{Bound, Listener, Stream};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// The port on which nodes listen.
const PORT: u16 = 7400;

/// A host of the simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostId(pub(crate) u8);

impl core::fmt::Display for HostId {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "host-{}", self.0)
    }
}

impl HostId {
    /// Returns an address that no other host has had after this many changes of addresses.
    pub(crate) fn address(self, changes: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, changes, self.0], PORT))
    }

    /// Returns the host that had an address first.
    fn first_at(address: SocketAddr) -> Option<Self> {
        match address {
            SocketAddr::V4(v4) if v4.port() == PORT => Some(Self(v4.ip().octets()[3])),
            _ => None,
        }
    }
}

/// One direction between two hosts.
pub(crate) type Link = (HostId, HostId);

/// Returns links in words.
pub(crate) fn links_text(links: &[Link]) -> String {
    crate::words::list(links.iter().map(|(from, to)| format!("{from} to {to}")))
}

/// Delay and loss on links that are not cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkConditions {
    /// Shortest delay of a packet.
    pub(crate) delay_min_ns: u64,
    /// Longest delay of a packet that is not lost.
    pub(crate) delay_max_ns: u64,
    /// Lost packets per thousand.
    pub(crate) loss_permille: u64,
}

/// Packet counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Number of packets sent.
    pub sent: u64,
    /// Number of retransmissions after a loss.
    pub lost: u64,
    /// Number of packets that waited for a cut link.
    pub held: u64,
    /// Number of connections that were reset, mostly because a process ended.
    pub broken: u64,
}

/// Events of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Arrival {
    /// A packet that one side of a connection has sent.
    Packet(u64, Side),
    /// A connection request.
    Call(u64),
    /// The answer to a connection request.
    Answer(u64),
}

/// A connection request in progress.
struct Call {
    link: Link,
    /// The answer for the caller, once it is known.
    answer: Option<io::Result<Stream>>,
    caller: oneshot::Sender<io::Result<Stream>>,
}

#[derive(Default)]
struct Listening {
    called: VecDeque<Stream>,
    waker: Option<Waker>,
}

/// The state of the network.
pub(crate) struct State {
    now: Time,
    dice: Dice,
    link_conditions: LinkConditions,
    /// Cut links, and since when.
    cut: BTreeMap<Link, Time>,
    /// Extra delay by link.
    slow: BTreeMap<Link, u64>,
    off: BTreeSet<HostId>,
    /// Links on which a middlebox refuses new connections.
    refused: BTreeSet<Link>,
    /// Redirected connections: the host that answers instead of the called one.
    redirected: BTreeMap<HostId, HostId>,
    /// The addresses of hosts that no longer have their first one.
    moved: BTreeMap<HostId, SocketAddr>,
    pub(crate) connections: BTreeMap<u64, Connection>,
    calls: BTreeMap<u64, Call>,
    listening: BTreeMap<HostId, Listening>,
    last: u64,
    due: Vec<(Time, Arrival)>,
    traffic: Traffic,
}

/// The network; see the module documentation. Clones share its state.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<State>>);

/// First retransmission timeout.
const AGAIN_NS: u64 = 200_000_000;
/// Time after which a caller repeats a connection request.
const CALL_AGAIN_NS: u64 = 1_000_000_000;

impl State {
    fn address_of(&self, host: HostId) -> SocketAddr {
        self.moved.get(&host).copied().unwrap_or_else(|| host.address(0))
    }

    /// Returns the host that has an address now.
    fn host_at(&self, address: SocketAddr) -> Option<HostId> {
        let mut hosts = self.moved.keys().copied().chain(HostId::first_at(address));
        hosts.find(|host| self.address_of(*host) == address)
    }

    fn is_cut(&self, (from, to): Link) -> bool {
        self.cut.contains_key(&(from, to)) || self.off.contains(&from) || self.off.contains(&to)
    }

    /// Returns the arrival time of a packet that leaves now; `None` if the link is cut.
    fn arrival(&mut self, link: Link) -> Option<Time> {
        self.traffic.sent += 1;
        if self.is_cut(link) {
            self.traffic.held += 1;
            return None;
        }
        let LinkConditions { delay_min_ns, delay_max_ns, loss_permille } = self.link_conditions;
        // The smaller of two draws makes long delays rare.
        let sides = delay_max_ns - delay_min_ns + 1;
        let late = self.dice.below(sides).min(self.dice.below(sides));
        let mut delay = delay_min_ns + late + self.slow.get(&link).copied().unwrap_or(0);
        let mut again = AGAIN_NS;
        while self.dice.below(1000) < loss_permille {
            self.traffic.lost += 1;
            // Fast retransmission repairs most losses: the acknowledgements of later packets reveal
            // them.
            delay += if self.dice.below(4) == 0 { again } else { 3 * delay_max_ns };
            again *= 2;
        }
        Some(self.now.plus_ns(delay))
    }

    /// Sends a packet over a connection.
    pub(crate) fn send(&mut self, id: u64, from: Side, packet: Packet) {
        let Some(connection) = self.connections.get(&id) else { return };
        if connection.gone[from as usize] {
            return;
        }
        self.post(id, from, packet);
    }

    fn post(&mut self, id: u64, from: Side, packet: Packet) {
        let link = |connection: &Connection| (connection.host(from), connection.host(from.other()));
        let Some(link) = self.connections.get(&id).map(link) else { return };
        let arrives = self.arrival(link);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Some(at) = connection.flow(from).send(packet, self.now, arrives) {
            self.due.push((at, Arrival::Packet(id, from)));
        }
    }

    /// Notes that a process dropped one half of its connection end.
    pub(crate) fn release_end(&mut self, id: u64) {
        if self.connections.get_mut(&id).is_some_and(Connection::release_end) {
            self.connections.remove(&id);
        }
    }

    /// Delivers packets that one side has sent. Returns the receiving host and the task to wake.
    fn receive(&mut self, id: u64, from: Side) -> Option<(HostId, Option<Waker>)> {
        let now = self.now;
        let connection = self.connections.get(&id)?;
        let sender = connection.host(from);
        let to = connection.host(from.other());
        let is_cut = self.is_cut((sender, to));
        let is_gone = connection.gone[from.other() as usize];
        let flow = self.connections.get_mut(&id)?.flow(from);
        if is_cut {
            flow.hold();
            return None;
        }
        let waker = flow.arrive(now);
        if is_gone {
            // The receiving process has ended, so its operating system answers with a reset.
            self.post(id, from.other(), Packet::Reset);
            return None;
        }
        Some((to, waker))
    }

    /// Answers a connection request. The operating system does so, even while the process is
    /// paused.
    fn receive_call(&mut self, network: &Network, id: u64) -> Option<(HostId, Option<Waker>)> {
        let call = self.calls.get_mut(&id)?;
        let (from, to) = call.link;
        if call.caller.is_closed() {
            self.calls.remove(&id);
            return None;
        }
        if self.is_cut((from, to)) {
            self.due.push((self.now.plus_ns(CALL_AGAIN_NS), Arrival::Call(id)));
            return None;
        }
        let mut news = None;
        let is_refused = self.refused.contains(&(from, to));
        let answer = match self.listening.get_mut(&to).filter(|_| !is_refused) {
            Some(listening) => {
                self.last += 1;
                let connection = self.last;
                self.connections.insert(connection, Connection::new(from, to));
                listening.called.push_back(stream(network, connection, Side::Called));
                news = Some((to, listening.waker.take()));
                Ok(stream(network, connection, Side::Caller))
            }
            None => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        if let Some(call) = self.calls.get_mut(&id) {
            call.answer = Some(answer);
        }
        let arrives = self.arrival((to, from)).unwrap_or(self.now.plus_ns(CALL_AGAIN_NS));
        self.due.push((arrives, Arrival::Answer(id)));
        news
    }

    /// Returns all connections of a host, each with the host's side.
    fn connections_of(&self, host: HostId) -> Vec<(u64, Side)> {
        let sides = |(id, connection): (&u64, &Connection)| {
            let id = *id;
            Side::BOTH
                .into_iter()
                .filter(|side| connection.host(*side) == host)
                .map(move |s| (id, s))
                .collect::<Vec<_>>()
        };
        self.connections.iter().flat_map(sides).collect()
    }

    /// Retransmits held packets on links that are open again.
    fn resend(&mut self) {
        let held: Vec<(u64, Side)> =
            self.connections.keys().flat_map(|id| Side::BOTH.map(|side| (*id, side))).collect();
        for (id, side) in held {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            let link = (connection.host(side), connection.host(side.other()));
            if !connection.flow(side).is_held() || self.is_cut(link) {
                continue;
            }
            let again = self.dice.below(AGAIN_NS);
            let arrives = self.now.plus_ns(self.link_conditions.delay_min_ns + again);
            if let Some(connection) = self.connections.get_mut(&id) {
                let arrives = connection.flow(side).resend(arrives);
                self.due.push((arrives, Arrival::Packet(id, side)));
            }
        }
    }
}

impl Network {
    pub(crate) fn new(seed: u64, link_conditions: LinkConditions) -> Self {
        Self(Arc::new(Mutex::new(State {
            now: Time(0),
            dice: Dice::new(seed),
            link_conditions,
            cut: BTreeMap::new(),
            slow: BTreeMap::new(),
            off: BTreeSet::new(),
            refused: BTreeSet::new(),
            redirected: BTreeMap::new(),
            moved: BTreeMap::new(),
            connections: BTreeMap::new(),
            calls: BTreeMap::new(),
            listening: BTreeMap::new(),
            last: 0,
            due: Vec::new(),
            traffic: Traffic::default(),
        })))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the time for the next action.
    pub(crate) fn set_now(&self, now: Time) {
        self.state().now = now;
    }

    pub(crate) fn traffic(&self) -> Traffic {
        self.state().traffic
    }

    /// Returns the arrivals that were scheduled since the last call.
    pub(crate) fn take_due(&self) -> Vec<(Time, Arrival)> {
        core::mem::take(&mut self.state().due)
    }

    /// Delivers an arrival. Returns the host that has to run its process.
    pub(crate) fn arrive(&self, arrival: Arrival) -> Option<HostId> {
        let mut state = self.state();
        let news = match arrival {
            Arrival::Packet(connection, from) => state.receive(connection, from),
            Arrival::Call(call) => state.receive_call(self, call),
            Arrival::Answer(call) => {
                let Call { link, answer, caller } = state.calls.remove(&call)?;
                drop(state);
                // The caller may have given up; then the connection is dropped here.
                drop(caller.send(answer?));
                return Some(link.0);
            }
        };
        drop(state);
        let (host, waker) = news?;
        if let Some(waker) = waker {
            waker.wake();
        }
        Some(host)
    }

    /// Returns the present address of a host.
    pub(crate) fn address_of(&self, host: HostId) -> SocketAddr {
        self.state().address_of(host)
    }

    /// Gives a host another address.
    pub(crate) fn set_address(&self, host: HostId, address: SocketAddr) {
        self.state().moved.insert(host, address);
    }

    /// Connects one host to another. Of the addresses that hosts have left, every second one is
    /// silent, and the others refuse connections.
    pub(crate) fn connect(
        &self,
        from: HostId,
        to: SocketAddr,
    ) -> BoxFuture<'static, io::Result<Stream>> {
        let (caller, answer) = oneshot::channel();
        let mut state = self.state();
        if let Some(to) = state.host_at(to) {
            let to = state.redirected.get(&to).copied().unwrap_or(to);
            state.last += 1;
            let id = state.last;
            let link = (from, to);
            state.calls.insert(id, Call { link, answer: None, caller });
            let arrives = state.arrival(link).unwrap_or(state.now.plus_ns(CALL_AGAIN_NS));
            state.due.push((arrives, Arrival::Call(id)));
        } else if let Some(HostId(first)) = HostId::first_at(to) {
            if first % 2 == 1 {
                return Box::pin(core::future::pending());
            }
            drop(caller.send(Err(io::ErrorKind::ConnectionRefused.into())));
        }
        Box::pin(async { answer.await.unwrap_or(Err(io::ErrorKind::HostUnreachable.into())) })
    }

    /// Returns whether no link is cut.
    pub(crate) fn is_open(&self) -> bool {
        self.state().cut.is_empty()
    }

    /// Cuts a link, or opens it again.
    pub(crate) fn cut(&self, link: Link, is_cut: bool) {
        let mut state = self.state();
        let now = state.now;
        if is_cut {
            state.cut.entry(link).or_insert(now);
        } else if state.cut.remove(&link).is_some() {
            state.resend();
        }
    }

    /// Refuses new connections on a link, or accepts them again.
    pub(crate) fn refuse(&self, link: Link, is_refused: bool) {
        let refused = &mut self.state().refused;
        if is_refused {
            refused.insert(link)
        } else {
            refused.remove(&link)
        };
    }

    /// Redirects connections to other hosts.
    pub(crate) fn redirect(&self, redirected: BTreeMap<HostId, HostId>) {
        self.state().redirected = redirected;
    }

    /// Adds a delay to a link.
    pub(crate) fn slow(&self, link: Link, by_ns: u64) {
        self.state().slow.insert(link, by_ns);
    }

    /// Ends all cuts, delays, refusals, redirections and losses.
    pub(crate) fn end_faults(&self) {
        let mut state = self.state();
        state.cut.clear();
        state.slow.clear();
        state.refused.clear();
        state.redirected.clear();
        state.link_conditions.loss_permille = 0;
        state.resend();
    }

    /// Ends the connections of a host's process. With `power` the operating system still runs and
    /// sends resets.
    pub(crate) fn end(&self, host: HostId, power: bool) {
        let mut state = self.state();
        for (connection, side) in state.connections_of(host) {
            if power {
                state.traffic.broken += 1;
                state.send(connection, side, Packet::Reset);
            }
            if let Some(connection) = state.connections.get_mut(&connection) {
                connection.gone[side as usize] = true;
            }
        }
        if !power {
            state.off.insert(host);
        }
    }

    /// Breaks all connections of a host and discards their packets. Both ends live on and get a
    /// reset.
    pub(crate) fn break_connections(&self, host: HostId) {
        let mut state = self.state();
        let now = state.now;
        let mut wakers = Vec::new();
        for (id, _) in state.connections_of(host) {
            state.traffic.broken += 1;
            let Some(connection) = state.connections.get_mut(&id) else { continue };
            wakers.extend(Side::BOTH.map(|side| connection.flow(side).reset(now)));
        }
        drop(state);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }

    /// Restores the power of a host.
    pub(crate) fn power(&self, host: HostId) {
        let mut state = self.state();
        if state.off.remove(&host) {
            state.resend();
        }
    }
}

/// The port of a host, before its process listens.
#[derive(Clone)]
pub(crate) struct Port {
    pub(crate) network: Network,
    pub(crate) host: HostId,
}

struct HostListener {
    network: Network,
    host: HostId,
}

impl Bound for Port {
    fn listen(self: Box<Self>) -> io::Result<Box<dyn Listener>> {
        let Self { network, host } = *self;
        network.state().listening.insert(host, Listening::default());
        Ok(Box::new(HostListener { network, host }))
    }
}

impl Listener for HostListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(core::future::poll_fn(|context| {
            let mut state = self.network.state();
            let Some(listening) = state.listening.get_mut(&self.host) else {
                return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
            };
            match listening.called.pop_front() {
                Some(stream) => Poll::Ready(Ok(stream)),
                None => {
                    listening.waker = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        }))
    }
}

impl Drop for HostListener {
    fn drop(&mut self) {
        // Dropping unaccepted connections locks the network, so the lock must be free here.
        let listening = self.network.state().listening.remove(&self.host);
        drop(listening);
    }
}
