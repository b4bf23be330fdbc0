//! Measures the backends and clients of the services in the packets that pass the chain anyway.
//!
//! Those are SYN, FIN, RST, and the first other packet in each direction. Only a backend's
//! acknowledgements before its first answer are kept from the flow cache in addition.

use super::client_table::{ClientEvent, ClientTable};
use super::memo;
use super::signals::{BackendSignals, ClientKey, Signals, Times};
use super::stopwatches::Stopwatches;
use crate::config::chain::ServiceConfig;
use crate::extension::Call;
use crate::functions::balancer::balancer_in;
use crate::functions::balancer::load_balancer::segment;
use crate::functions::balancer::verdicts::BackendId;
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
use nearstate_store::splitmix::mix;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// A client that closes an unanswered connection after this time has given up. One that does so
/// earlier may only have ended its request.
const PATIENCE_US: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct Sensors {
    backends: BTreeMap<BackendId, Sensor>,
    opened: AtomicU64,
    untracked: AtomicU64,
    tables: OnceLock<Arc<Tables>>,
}

#[derive(Debug)]
struct Tables {
    clients: ClientTable,
    watches: Stopwatches,
}

/// The counts of one backend: see [`BackendSignals`].
#[derive(Debug, Default)]
struct Sensor {
    opened: AtomicU64,
    accepted: AtomicU64,
    resets: AtomicU64,
    handshakes: SharedTimes,
    answers: SharedTimes,
}

#[derive(Debug, Default)]
struct SharedTimes([AtomicU64; 3]);

impl SharedTimes {
    fn add(&self, time_us: Option<u64>) {
        let Some(Times { count, sum, squares }) = time_us.map(Times::one) else { return };
        for (word, amount) in self.0.iter().zip([count, sum, squares]) {
            word.fetch_add(amount, Relaxed);
        }
    }

    fn take(&self) -> Times {
        let [count, sum, squares] = self.0.each_ref().map(take);
        Times { count, sum, squares }
    }
}

fn take(word: &AtomicU64) -> u64 {
    word.swap(0, Relaxed)
}

fn raise(word: &AtomicU64) {
    word.fetch_add(1, Relaxed);
}

/// A packet of a balanced flow that leaves.
struct Sighting<'a> {
    sensor: &'a Sensor,
    watches: Option<&'a Stopwatches>,
    /// A hash of the flow.
    flow: u64,
    segment: Option<Segment>,
    /// The numbers of TCP, or 0.
    sequence: u32,
    acknowledgement: u32,
}

impl Sensors {
    pub(super) fn new(services: &[ServiceConfig]) -> Self {
        let ids = services.iter().flat_map(|service| {
            service.backends.iter().map(|backend| BackendId::new(service, backend))
        });
        let backends: BTreeMap<_, _> = ids.map(|id| (id, Sensor::default())).collect();
        Self {
            backends,
            opened: AtomicU64::new(0),
            untracked: AtomicU64::new(0),
            tables: OnceLock::new(),
        }
    }

    pub(super) fn backends(&self) -> impl Iterator<Item = BackendId> {
        self.backends.keys().copied()
    }

    pub(super) fn prepare(&self) {
        let has_traffic = |it: &Sensor| it.opened.load(Relaxed) + it.accepted.load(Relaxed) > 0;
        if self.tables.get().is_none() && self.backends.values().any(has_traffic) {
            let new = || Tables { clients: ClientTable::new(), watches: Stopwatches::new() };
            self.tables.get_or_init(|| new().into());
        }
    }

    /// Shares the tables of an earlier chain, and takes its other counts.
    pub(super) fn inherit(&self, old: &Self) -> Signals {
        old.prepare();
        old.tables.get().inspect(|tables| drop(self.tables.set(Arc::clone(tables))));
        old.take_counts()
    }

    pub(super) fn take(&self) -> Signals {
        self.prepare();
        let clients = self.tables.get().iter().flat_map(|it| it.clients.take()).collect();
        Signals { clients, ..self.take_counts() }
    }

    fn take_counts(&self) -> Signals {
        let all = self.backends.iter().map(|(id, sensor)| {
            let signals = BackendSignals {
                opened: take(&sensor.opened),
                accepted: take(&sensor.accepted),
                resets: take(&sensor.resets),
                handshakes: sensor.handshakes.take(),
                answers: sensor.answers.take(),
                ..BackendSignals::default()
            };
            (*id, signals)
        });
        Signals {
            backends: all.filter(|(_, it)| *it != BackendSignals::default()).collect(),
            clients: BTreeMap::new(),
            opened: take(&self.opened),
            untracked: take(&self.untracked),
        }
    }

    /// Counts a packet that wants to open a flow, if that is for a service.
    pub(super) fn note_attempt(&self, call: &Call<'_>, arrived: &FlowTuple) {
        let balancer = balancer_in(call.built_in()).filter(|_| !call.is_traced());
        if balancer.is_some_and(|it| it.is_service(arrived.protocol, &arrived.destination)) {
            raise(&self.opened);
            self.note_client(call, arrived.source, arrived.destination, ClientEvent::Opened);
        }
    }

    fn note_client(&self, call: &Call<'_>, client: Endpoint, service: Endpoint, it: ClientEvent) {
        // All clients inside have the service's own address.
        if client.address != service.address
            && let Some(Tables { clients, .. }) = self.tables.get().map(Arc::as_ref)
            && !clients.count(ClientKey::of(client.address), it, call.steering().seed())
        {
            raise(&self.untracked);
        }
    }

    /// Looks at a packet in its last pass. `arrived` is its flow before all translations.
    pub(super) fn note_leaving(&self, call: &mut Call<'_>, arrived: &FlowTuple) {
        let leaving = call.tuple();
        let protocol = arrived.protocol;
        let (client, service, backend) = match call.side() {
            Side::Outside => (arrived.source, arrived.destination, leaving.destination),
            Side::Inside => (leaving.destination, leaving.source, arrived.source),
        };
        let id = BackendId { protocol, service, backend };
        let of_range = || self.backends.get(&id.listed_in(call.built_in())?);
        let Some(sensor) = self.backends.get(&id).or_else(of_range) else {
            return;
        };
        let transport = call.packet().parsed.transport;
        if call.is_traced() || !matches!(transport, Transport::Tcp { .. } | Transport::Udp) {
            return;
        }
        let ports = u64::from(client.port) << 16 | u64::from(backend.port);
        let words = [client.address.words(), backend.address.words()];
        let sighting = Sighting {
            sensor,
            watches: self.tables.get().map(|tables| &tables.watches),
            flow: words.as_flattened().iter().fold(mix(ports), |hash, word| mix(hash ^ word)),
            segment: segment(call.packet()),
            sequence: call.tcp().map_or(0, |tcp| tcp.sequence()),
            acknowledgement: call.tcp().map_or(0, |tcp| tcp.acknowledgement()),
        };
        let event = match call.side() {
            Side::Outside => sighting.of_client(call),
            Side::Inside => sighting.of_backend(call),
        };
        event.inspect(|event| self.note_client(call, client, service, *event));
    }
}

impl Sighting<'_> {
    /// Names the watch that waits for the backend to acknowledge a SYN by this number.
    const fn handshake(&self, acknowledgement: u32) -> u64 {
        mix(!self.flow ^ acknowledgement as u64)
    }

    /// Names the watch that waits for the backend's data at this number.
    const fn answer(&self, sequence: u32) -> u64 {
        mix(self.flow ^ sequence as u64)
    }

    fn of_client(&self, call: &mut Call<'_>) -> Option<ClientEvent> {
        let now = call.now();
        let memo = *call.memo();
        let opens = self.segment == Some(Segment::Syn)
            || (self.segment.is_none() && memo & memo::OPENS != 0);
        if opens {
            raise(&self.sensor.opened);
        }
        let watches = self.watches?;
        let answer = self.answer(self.acknowledgement);
        match self.segment {
            Some(Segment::Syn) => watches.start(self.handshake(self.sequence.wrapping_add(1)), now),
            Some(Segment::Other) if !call.payload().is_empty() => watches.start(answer, now),
            None if opens => watches.start(answer, now),
            Some(Segment::Fin | Segment::Reset)
                if watches.read(answer, now).is_some_and(|time_us| time_us >= PATIENCE_US) =>
            {
                self.sensor.answers.add(watches.stop(answer, now));
            }
            _ => {}
        }
        (memo & memo::ESTABLISHES != 0).then_some(ClientEvent::Established)
    }

    fn of_backend(&self, call: &mut Call<'_>) -> Option<ClientEvent> {
        let now = call.now();
        let answer = self.answer(self.sequence);
        let stop = |name| self.watches?.stop(name, now);
        match self.segment {
            Some(Segment::SynAck) => {
                raise(&self.sensor.accepted);
                self.sensor.handshakes.add(stop(self.handshake(self.acknowledgement)));
                return Some(ClientEvent::Accepted);
            }
            Some(Segment::Reset) => raise(&self.sensor.resets),
            None => {
                raise(&self.sensor.accepted);
                self.sensor.answers.add(stop(answer));
            }
            Some(_) if !call.payload().is_empty() => self.sensor.answers.add(stop(answer)),
            Some(_) if self.watches?.read(answer, now).is_some() => call.keep_from_cache(),
            Some(_) => {}
        }
        (self.segment == Some(Segment::Fin)).then_some(ClientEvent::Proven)
    }
}
