//! L4 load balancer: sends the flows of outside clients from a virtual endpoint to its backends.
//!
//! The first packet of a flow selects a backend from a Maglev table, by a keyed hash of the flow.
//! The balancer keeps this choice in the store, so it survives changes of the table, of nodes and
//! of other backends (property L1). One transaction writes two entries: the choice, and the virtual
//! endpoint for the backend's answers, which name only the client. Both keys contain the client's
//! endpoint. Such a chain is steered by that endpoint, so both entries are in one slot.
//!
//! A choice stays valid as long as its backend is in the configuration. Weight 0 drains a backend:
//! it keeps its flows and gets no new ones. If an operator removes a backend, only that backend's
//! flows get a new choice (L2), and its TCP connections a reset. A node keeps a choice that was
//! made under a newer configuration than its own, so nodes with different configurations do not
//! undo each other's choices (L3).
//!
//! A TCP segment from the middle of a flow without an entry also selects a backend, as in Katran.
//! The table very likely returns the backend that has the connection; any other backend resets it.
//! A reset selects no backend. The balancer never translates a client's address, never selects a
//! backend for an ICMP error, and never changes packets that are neither to a virtual endpoint nor
//! from a backend.
//!
//! ```text
//! byte  0                 16         18     19     20     24      32         40    48
//!       address           port       phase  memo   tries  epoch   revision   tag   counts
//!       16, IPv4-mapped   2, network 1      1      4      8, LE   8, LE      8     16
//! ```
//!
//! In `balance` the endpoint is the backend, in `balance-reply` the virtual endpoint. The epoch is
//! that of the configuration that made the choice, and the revision that of the verdicts of health
//! checks. The `selector` makes the choices of services that have checks or a method.
//!
//! Phase and memo track a TCP connection, and determine the lifetime (`balanced_life`). A SYN from
//! a client that had closed its connection opens another one. That one stays at the same backend,
//! because the SYN may be an old one that arrives late. Only a drained backend gets no more
//! connections this way.

pub(crate) mod entries;
pub(crate) mod standing;
mod table;
#[cfg(test)]
mod tests;

use crate::functions::balancer::balanced_life::{Place, Turn, is_aborted};
use crate::functions::balancer::maglev::{BACKENDS_MAX, Maglev, Share, TABLE_SIZE, is_usable_size};
use crate::nf::decisions::{BalancerStep, Decisions};
use crate::nf::state_key::{self, KeyKind};
use crate::nf::timeouts::{DNS_PORT, Timeouts};
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::siphash::{HashKey, siphash};
use crate::verdict::{DropReason, Verdict};
use entries::{Chosen, ClientFlow};
use nearstate_placement::{EndRanges, FlowTuple, Side};
use nearstate_store::key::VALUE_BYTES;
use nearstate_store::mutant::{self, Mutant};
use nearstate_store::{Address, Endpoint, Entry, Fill, Key, Time, Value, Write};
use standing::Standing;
pub(crate) use table::Table;
use thiserror::Error;

/// The largest number of services of one balancer.
pub const SERVICES_MAX: usize = 256;

/// A virtual endpoint and its backends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// TCP (6) or UDP (17).
    pub protocol: u8,
    /// The virtual endpoint that clients connect to.
    pub address: Endpoint,
    /// The backends. Weight 0 drains a backend.
    pub backends: Vec<Share>,
}

/// Settings that all services share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Balancing {
    /// The key for the hash of flows. It is the same on all nodes.
    pub seed: u64,
    /// The version of the services. It increases with every change of them.
    pub epoch: u64,
    /// The number of places in a table, a prime.
    pub table_size: u32,
}

impl Default for Balancing {
    fn default() -> Self {
        Self { seed: 0, epoch: 0, table_size: TABLE_SIZE }
    }
}

/// Reasons why services are invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LoadBalancerError {
    /// There are too many services.
    #[error("a load balancer has at most {SERVICES_MAX} services, this one has {0}")]
    Services(usize),
    /// A service has too many backends.
    #[error("service {service} has {count} backends, at most {BACKENDS_MAX} are possible")]
    Backends {
        /// The service.
        service: Endpoint,
        /// The number of its backends.
        count: usize,
    },
    /// The table size is not a prime within the limits, so the shares would be uneven.
    #[error("`table_size` is {0}; it must be a prime from 1009 to 1000003, such as 65537")]
    TableSize(u32),
    /// Two services have the same virtual endpoint.
    #[error("two services have the address {0} and one protocol")]
    ServiceTwice(Endpoint),
    /// A service lists a backend twice, or two services of a balancer without a chain do.
    #[error(
        "backend {0} is listed twice; list it once, with a higher weight if it should get more"
    )]
    BackendTwice(Endpoint),
    /// Backend and service have different IP versions. The balancer translates no IP versions.
    #[error("backend {backend} and service {service} have different IP versions")]
    Family {
        /// The backend.
        backend: Endpoint,
        /// The service.
        service: Endpoint,
    },
    /// A backend is the virtual endpoint of a service.
    #[error("{0} is a service's address, so it cannot be a backend")]
    BackendIsService(Endpoint),
    /// There is not enough memory for the tables.
    #[error(
        "no memory for the tables of {services} services: {bytes} bytes are needed; lower \
         `table_size`, or give the machine, or the container or service this runs in, more memory"
    )]
    Memory {
        /// The number of services.
        services: usize,
        /// The size of all tables in bytes.
        bytes: u64,
    },
}

/// The phase of an entry's own sender. Stored entries contain these numbers, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// The sender has an established TCP connection, or the protocol has no connections, like UDP.
    Plain = 0,
    /// A TCP connection is opening. For a backend: the handshake is not over.
    /// For a client: it has not closed the connection.
    Opening = 1,
    /// The sender has closed the connection.
    Closed = 2,
    /// The client has reset the connection.
    Reset = 3,
}

/// The value of both entries of a balanced flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The backend, or the virtual endpoint.
    pub to: Endpoint,
    /// The phase of the sender that uses this entry.
    pub phase: Phase,
    /// The epoch of the configuration that made the choice.
    pub epoch: u64,
}

impl Phase {
    /// Returns the phases of client and backend for a flow that begins with this segment.
    pub(crate) const fn at_first(segment: Option<Segment>) -> (Self, Self) {
        match segment {
            None => (Self::Plain, Self::Plain),
            Some(Segment::Fin) => (Self::Closed, Self::Opening),
            Some(_) => (Self::Opening, Self::Opening),
        }
    }
}

impl Choice {
    /// Returns the write of this entry. Its phase determines the lifetime.
    pub(crate) fn put(self, key: Key, timeouts: &Timeouts) -> Write {
        let ttl_s = match self.phase {
            // Both entries of a balanced flow name the service and the backend.
            Phase::Plain
                if self.to.port == DNS_PORT
                    && matches!(
                        KeyKind::of(&key),
                        Some(KeyKind::Balance | KeyKind::BalanceReply)
                    ) =>
            {
                timeouts.of_flow(key.protocol(), DNS_PORT)
            }
            Phase::Plain => timeouts.of_flow(key.protocol(), key.ends().1.port),
            Phase::Opening | Phase::Closed | Phase::Reset => timeouts.tcp_transitory_s,
        };
        Write::Put { key, value: self.encode(), fill: Fill::default(), ttl_s }
    }

    /// Encodes this choice as the value of an entry.
    #[must_use]
    pub fn encode(self) -> Value {
        let mut bytes = [0; VALUE_BYTES];
        bytes[..18].copy_from_slice(&self.to.to_bytes());
        bytes[18] = self.phase as u8;
        bytes[24..32].copy_from_slice(&self.epoch.to_le_bytes());
        Value::from_bytes(&bytes)
    }

    /// Decodes a value of [`Choice::encode`].
    #[must_use]
    pub fn decode(value: &Value) -> Self {
        let bytes = value.to_bytes();
        let mut to = [0; 18];
        to.copy_from_slice(&bytes[..18]);
        let phase = match bytes[18] {
            1 => Phase::Opening,
            2 => Phase::Closed,
            3 => Phase::Reset,
            _ => Phase::Plain,
        };
        Self { to: Endpoint::from_bytes(&to), phase, epoch: value.0[3] }
    }
}

/// The load balancer.
#[derive(Clone, Debug)]
pub struct LoadBalancer {
    /// Sorted by protocol and address.
    services: Vec<Table>,
    /// Protocol and endpoint of every backend, sorted.
    backends: Vec<(u8, Endpoint)>,
    /// The endpoints of services with several ports, and those of their backends.
    ranges: EndRanges,
    backend_ranges: EndRanges,
    hash_key: HashKey,
    epoch: u64,
    timeouts: Timeouts,
}

impl LoadBalancer {
    /// The largest number of conditions that one packet requests.
    pub const CONDITIONS_MAX: usize = 1;
    /// The largest number of writes that one packet requests.
    pub const WRITES_MAX: usize = 3;

    /// Creates a balancer for these services.
    ///
    /// # Errors
    /// Returns the first reason why the services are invalid.
    pub fn new(services: Vec<Service>, balancing: Balancing) -> Result<Self, LoadBalancerError> {
        let balancer = Self::of_chain(services, balancing, &[])?;
        match balancer.backends.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(LoadBalancerError::BackendTwice(pair[0].1)),
            None => Ok(balancer),
        }
    }

    /// Does the same, but services may share backends. A chain adds the stage that this needs.
    /// The tables of the services in `by_host` do not depend on the ports of their backends.
    pub(crate) fn of_chain(
        mut services: Vec<Service>,
        balancing: Balancing,
        by_host: &[(u8, Endpoint)],
    ) -> Result<Self, LoadBalancerError> {
        if services.len() > SERVICES_MAX {
            return Err(LoadBalancerError::Services(services.len()));
        }
        if !is_usable_size(balancing.table_size) {
            return Err(LoadBalancerError::TableSize(balancing.table_size));
        }
        services.sort_unstable_by_key(|service| (service.protocol, service.address));
        for service in &mut services {
            service.backends.sort_unstable_by_key(|share| share.endpoint);
        }
        let backends = check(&services)?;
        let count = services.len();
        let bytes = count as u64 * Maglev::bytes_for(balancing.table_size);
        let no_memory = |_| LoadBalancerError::Memory { services: count, bytes };
        let hashed = |it: &Service| match by_host.contains(&(it.protocol, it.address)) {
            true => as_hosts(&it.backends),
            false => it.backends.clone(),
        };
        let lists: Vec<_> = services.iter().map(hashed).collect();
        let lists: Vec<_> = lists.iter().map(Vec::as_slice).collect();
        let maglevs = Maglev::try_many(&lists, balancing.table_size).map_err(no_memory)?;
        let table = |(Service { protocol, address, backends }, maglev)| Table {
            protocol,
            address,
            keeps_port: false,
            standings: backends.iter().map(|_| Standing::default()).collect(),
            backends,
            maglev,
        };
        Ok(Self {
            services: services.into_iter().zip(maglevs).map(table).collect(),
            backends,
            ranges: EndRanges::default(),
            backend_ranges: EndRanges::default(),
            hash_key: HashKey(balancing.seed, 0x6261_6c61_6e63_6572),
            epoch: balancing.epoch,
            timeouts: Timeouts::default(),
        })
    }

    /// Returns this balancer with other timeouts. Packets in either direction keep a choice alive.
    #[must_use]
    pub fn with_timeouts(self, timeouts: Timeouts) -> Self {
        Self { timeouts, ..self }
    }

    /// Returns the addresses of the services.
    pub fn addresses(&self) -> impl Iterator<Item = Address> + '_ {
        self.services.iter().map(|table| table.address.address)
    }

    /// Returns the protocol and endpoint of each service, sorted.
    pub fn services(&self) -> impl Iterator<Item = (u8, Endpoint)> + '_ {
        self.services.iter().map(|table| (table.protocol, table.address))
    }

    /// Returns the key for the hash of flows.
    #[must_use]
    pub const fn hash_key(&self) -> HashKey {
        self.hash_key
    }

    /// Whether this endpoint is the virtual endpoint of a service.
    #[must_use]
    pub fn is_service(&self, protocol: u8, end: &Endpoint) -> bool {
        self.service(protocol, end).is_some()
    }

    /// Returns the hash by which a flow selects its backend.
    #[inline]
    pub(crate) fn hash_of(&self, flow: ClientFlow) -> u64 {
        siphash(self.hash_key, &flow.to_bytes())
    }

    /// Returns the version of the services.
    pub(crate) const fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(crate) const fn timeouts(&self) -> &Timeouts {
        &self.timeouts
    }

    /// Whether a choice is still valid.
    fn holds(&self, service: &Table, choice: Choice) -> bool {
        if choice.epoch != self.epoch && mutant::is(Mutant::Rehashes) {
            return false;
        }
        choice.epoch > self.epoch || service.number_of(&choice.to).is_some()
    }

    /// Whether this node's configuration drains the backend.
    fn is_drained(&self, service: &Table, choice: Choice) -> bool {
        let share = service.number_of(&choice.to).map(|at| service.backends[at]);
        choice.epoch <= self.epoch && share.is_some_and(|share| share.weight == 0)
    }

    fn process_request(
        &self,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
        decisions: &mut Decisions,
    ) -> Verdict {
        let Some(service) = self.service(packet.tuple().protocol, &packet.tuple().destination)
        else {
            return Verdict::Forward;
        };
        let old = state.map(|entry| (Choice::decode(&entry.value), entry));
        let segment = segment(packet);
        let opens_another =
            |choice: Choice| segment == Some(Segment::Syn) && choice.phase != Phase::Opening;
        if let Some((choice, entry)) = old
            && (self.holds(service, choice) || segment == Some(Segment::Reset))
            && !(opens_another(choice) && self.is_drained(service, choice))
        {
            if let Some(turn) = Turn::of_client(packet, choice.phase, entry) {
                ClientFlow::of(packet).turn(turn, entry, &self.timeouts, changes);
                if turn.establishes() {
                    decisions.balancing = Some(BalancerStep::Establishes);
                }
            }
            packet.tuple_mut().destination = choice.to;
            return Verdict::Forward;
        }
        if matches!(packet.parsed.transport, Transport::IcmpError { .. }) {
            return Verdict::Drop(DropReason::IcmpUnrelated);
        }
        if segment == Some(Segment::Reset) {
            return Verdict::Drop(DropReason::TcpMidstream);
        }
        let flow = ClientFlow::of(packet);
        if let Some((choice, entry)) = old
            && segment.is_some_and(|segment| segment != Segment::Syn)
            && service.number_of(&choice.to).is_none()
        {
            // No other backend knows the connection.
            if is_aborted(&entry.value) {
                return Verdict::Drop(DropReason::NoBackend);
            }
            flow.turn(Turn::ABORT, entry, &self.timeouts, changes);
            return Verdict::Commit;
        }
        let Some(number) = service.maglev.choose(self.hash_of(flow)) else {
            return Verdict::Drop(DropReason::NoBackend);
        };
        let backend = service.end_of(number, &flow.service);
        let chosen = Chosen { backend, segment, epoch: self.epoch, revision: 0 };
        decisions.balancing = Some(flow.open(chosen, state, &self.timeouts, changes));
        packet.tuple_mut().destination = backend;
        Verdict::Forward
    }

    /// Updates the connection's phase after a segment of the backend.
    fn follow_backend(
        &self,
        packet: &Packet<'_>,
        choice: Choice,
        entry: &Entry,
        changes: &mut Changes,
    ) {
        let Some(turn) = Turn::of_backend(packet, choice.phase, entry) else { return };
        let FlowTuple { protocol, source: backend, destination: client } = *packet.tuple();
        let own = state_key::balance_reply(packet.tenant, protocol, client, backend);
        let key = state_key::balance(packet.tenant, protocol, client, choice.to);
        turn.request(own, entry, Place { key, to: backend }, &self.timeouts, changes);
    }
}

/// Replaces the port of each sorted backend by its number among those of its host.
fn as_hosts(backends: &[Share]) -> Vec<Share> {
    let hosts = backends.chunk_by(|a, b| a.endpoint.address == b.endpoint.address);
    let numbered = hosts.flat_map(|host| host.iter().zip(0..));
    numbered.map(|(it, port)| Share { endpoint: Endpoint { port, ..it.endpoint }, ..*it }).collect()
}

/// Classifies the packet's TCP segment. Returns `None` for other protocols.
pub(crate) fn segment(packet: &Packet<'_>) -> Option<Segment> {
    match packet.parsed.transport {
        Transport::Tcp { flags } => Some(Segment::of(flags)),
        _ => None,
    }
}

impl NetworkFunction for LoadBalancer {
    fn name(&self) -> &'static str {
        "load-balancer"
    }

    fn key(&self, packet: &Packet<'_>) -> Option<Key> {
        let tenant = packet.tenant;
        let tuple = packet.tuple();
        let protocol = tuple.protocol;
        let source = tuple.source;
        let destination = tuple.destination;
        match packet.side {
            Side::Outside => self
                .service(protocol, &destination)
                .map(|_| state_key::balance(tenant, protocol, source, destination)),
            Side::Inside => (packet.is_of_newer_settings || self.is_backend(protocol, &source))
                .then(|| state_key::balance_reply(tenant, protocol, destination, source)),
        }
    }

    #[inline]
    fn process(
        &self,
        now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
    ) -> Verdict {
        self.decide(now, packet, state, changes, &mut { Decisions::NONE })
    }

    fn decide(
        &self,
        _now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
        decisions: &mut Decisions,
    ) -> Verdict {
        match (packet.side, state) {
            (Side::Outside, _) => self.process_request(packet, state, changes, decisions),
            // The balancer does not know this flow: the backend opened it, or a client reached it
            // directly.
            (Side::Inside, None) => Verdict::Forward,
            (Side::Inside, Some(entry)) => {
                let choice = Choice::decode(&entry.value);
                self.follow_backend(packet, choice, entry, changes);
                packet.tuple_mut().source = choice.to;
                Verdict::Forward
            }
        }
    }
}

/// Describes an entry of a balanced flow, or its absence, to operators.
pub(crate) fn describe(key: &Key, value: Option<&Value>) -> String {
    let (client, other) = key.ends();
    let choice = value.map(Choice::decode);
    let is_balance = KeyKind::of(key) == Some(KeyKind::Balance);
    match (is_balance, choice) {
        (true, Some(Choice { to, epoch, .. })) => {
            format!("client {client} of {other} goes to backend {to}, by configuration {epoch}")
        }
        (true, None) => format!("client {client} of {other} has no backend"),
        (false, Some(Choice { to, .. })) => {
            format!("backend {other} answers client {client} as {to}")
        }
        (false, None) => format!("backend {other} has no balanced flow with {client}"),
    }
}

/// Checks sorted services. Returns the backends of all services, sorted.
fn check(services: &[Service]) -> Result<Vec<(u8, Endpoint)>, LoadBalancerError> {
    let id = |service: &Service| (service.protocol, service.address);
    if let Some(pair) = services.windows(2).find(|pair| id(&pair[0]) == id(&pair[1])) {
        return Err(LoadBalancerError::ServiceTwice(pair[0].address));
    }
    let mut all = vec![];
    for service in services {
        let service_address = service.address;
        let count = service.backends.len();
        if count > BACKENDS_MAX {
            return Err(LoadBalancerError::Backends { service: service_address, count });
        }
        let mut neighbours = service.backends.windows(2);
        if let Some(pair) = neighbours.find(|pair| pair[0].endpoint == pair[1].endpoint) {
            return Err(LoadBalancerError::BackendTwice(pair[0].endpoint));
        }
        for Share { endpoint, .. } in &service.backends {
            if endpoint.ipv4().is_some() != service_address.ipv4().is_some() {
                return Err(LoadBalancerError::Family {
                    backend: *endpoint,
                    service: service_address,
                });
            }
            let wanted = (service.protocol, *endpoint);
            if services.binary_search_by_key(&wanted, id).is_ok() {
                return Err(LoadBalancerError::BackendIsService(*endpoint));
            }
            all.push(wanted);
        }
    }
    all.sort_unstable();
    Ok(all)
}
