//! Expected connections: a helper reads that one will come, and [`gate`] lets it in.
//!
//! All entries of an inside host lie in one slot, beside the bucket that counts them. A taken entry
//! stays until it expires, so that a repeated first packet passes too.
//!
//! **Invariant:** An expectation admits one flow from one host. Test:
//! `of_competing_connections_only_one_is_admitted`.
//!
//! ```text
//! key    the inside and the outside endpoint; the end that will connect has port 0
//! value  word 0: the port that has connected, or 0; words 1 and 2: the origin
//! ```

mod gate;
mod mapping_gate;
mod pool_gate;
mod settings;
#[cfg(test)]
pub(super) mod test_network;

pub(super) use mapping_gate::map_listener;
pub(super) use settings::Settings;

use crate::extension::{Call, Counter, Halt, Loss, Setup, State, Term};
use crate::packet::headers::tcp;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::flow::upkeep::Ending;
use nearstate_store::{
    Address, Bucket, Condition, Endpoint, Entry, Fill, Key, SlotId, Value, Write,
};

/// The lowest port that a helper opens. Lower ones belong to the services of a host.
pub(super) const PORT_MIN: u16 = 1024;
/// The lifetime of a host's bucket, which must outlive the entries that it counts.
const BUCKET_TTL_S: u32 = 2 * settings::TIMEOUT_S_MAX;

pub(super) const EXPECTATION: State =
    State::new(80, "expected", "The permission of one host to open one connection to a port.")
        .lifetime("`timeout_s` after its message, or after its connection has begun")
        .described_by(describe)
        .ended_by(end);
pub(super) const HOST_COUNT: State =
    State::new(81, "expected-count", "The number of connections that an inside host expects.")
        .lifetime("8 minutes after the host's last expectation")
        .described_by(describe_count);

pub(super) const EXPECTED: Term =
    Term::new("expected", "Connections that the helper has expected.");
pub(super) const ADMITTED: Term =
    Term::new("admitted", "Expected connections that would have been refused without the helper.");
pub(super) const IGNORED: Term = Term::new("ignored", "Messages that opened nothing, by cause.");

pub(super) const LOSSES: &[Loss] = &[
    Loss::of_node("Only the packets that wait there. Their senders repeat them."),
    Loss::of_majority("New transfers stop for the hosts with entries in that shard."),
];

/// A connection that may come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expected {
    /// The endpoint that waits, as inside hosts see it.
    pub(super) listener: Endpoint,
    pub(super) listener_side: Side,
    /// The host that will connect, from any port.
    pub(super) peer: Address,
}

/// Identifies a message in a TCP connection between the two hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Origin {
    /// Both ports of the connection.
    ports: u32,
    sequence: u32,
}

impl Origin {
    /// Names the message at a sequence number of a flow.
    pub(super) fn of(flow: &FlowTuple, sequence: u32) -> Self {
        Self {
            ports: u32::from(flow.source.port) << 16 | u32::from(flow.destination.port),
            sequence,
        }
    }

    /// Returns the flow of the message, given another one from its sender to its receiver.
    const fn connection(self, other: &FlowTuple) -> FlowTuple {
        let source = Endpoint { port: (self.ports >> 16) as u16, ..other.source };
        let destination = Endpoint { port: self.ports as u16, ..other.destination };
        FlowTuple { source, destination, ..*other }
    }
}

/// The value of an entry.
#[derive(Clone, Copy, Debug)]
struct Expectation {
    /// The source port of the flow that has taken it.
    taken_by: Option<u16>,
    origin: Origin,
}

impl Expectation {
    fn decode(value: &Value) -> Self {
        let [port, ports, sequence, ..] = value.0;
        let origin = Origin { ports: ports as u32, sequence: sequence as u32 };
        Self { taken_by: (port != 0).then_some(port as u16), origin }
    }

    fn encode(self) -> Value {
        let Origin { ports, sequence } = self.origin;
        Value([self.taken_by.unwrap_or(0).into(), ports.into(), sequence.into(), 0, 0, 0, 0, 0])
    }
}

/// Where an expectation is stored.
#[derive(Clone, Copy, Debug)]
struct Place {
    slot: SlotId,
    key: Key,
}

/// The expectations of one helper.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expectations {
    protocol: u8,
    timeout_s: u32,
    per_host: u64,
    /// Whether the chain has a function that refuses connections from outside.
    has_gates: bool,
    before_rules: bool,
    /// Whether a NAT must give connections from inside the pool of their origin.
    has_pools: bool,
    expected: Counter,
    admitted: Counter,
    over_limit: Counter,
}

impl Expectations {
    /// Puts gates around the chain's filters. `may_begin` recognizes a connection's first packet.
    pub(super) fn set_up(
        setup: &mut Setup<'_>,
        settings: &Settings,
        protocol: u8,
        may_begin: fn(&Call<'_>) -> bool,
    ) -> Self {
        let guards = gate::guards(setup);
        let nat = setup.built().nat().filter(|nat| nat.maps_connections()).cloned();
        let has_pools = protocol == tcp::PROTOCOL
            && setup.chain().nat.as_ref().is_some_and(|nat| !nat.pools.is_empty());
        let expectations = Self {
            has_pools,
            protocol,
            timeout_s: settings.timeout_s,
            per_host: settings.expected_per_host.into(),
            has_gates: !guards.is_empty() || nat.is_some(),
            before_rules: settings.before_rules && guards.contains(&gate::FIREWALL),
            expected: setup.counter(&EXPECTED, ""),
            admitted: setup.counter(&ADMITTED, ""),
            over_limit: setup.counter(&IGNORED, "host-limit"),
        };
        for name in guards {
            setup.wrap(name, gate::Gate::new(setup.chain(), expectations, may_begin));
        }
        if let Some(nat) = nat {
            let server_ports = settings.ports.clone().unwrap_or_default();
            setup.wrap(
                "nat",
                mapping_gate::MappingGate { nat, expectations, may_begin, server_ports },
            );
        }
        if let Some(nat) = setup.built().nat().filter(|_| has_pools).cloned() {
            setup.wrap("nat", pool_gate::PoolGate { nat, expectations, may_begin });
        }
        expectations
    }

    /// Whether expectations make a difference for listeners on this side.
    pub(super) const fn help(&self, listener_side: Side) -> bool {
        match listener_side {
            Side::Inside => self.has_gates,
            Side::Outside => self.before_rules || self.has_pools,
        }
    }

    fn place(&self, call: &Call<'_>, expected: Expected) -> Place {
        let peer = Endpoint { address: expected.peer, port: 0 };
        let (inside, outside) = match expected.listener_side {
            Side::Inside => (expected.listener, peer),
            Side::Outside => (peer, expected.listener),
        };
        // Behind a NAT this is the slot of the host's flows, so their owner reads in place.
        Place {
            slot: call.steering().slot_of_host(call.tenant(), &inside.address),
            key: EXPECTATION.key(call.tenant(), self.protocol, inside, outside),
        }
    }

    /// Stores an expectation. A repeated message with an origin does not renew a taken one.
    ///
    /// If the host is at its limit, it stores nothing and returns the counter for that.
    pub(super) fn expect(
        &self,
        call: &mut Call<'_>,
        expected: Expected,
        origin: Option<Origin>,
    ) -> Result<Option<Counter>, Halt> {
        let Place { slot, key } = self.place(call, expected);
        let count_key = count_key(&key);
        let count = call.read(slot, &count_key)?;
        let found = call.read(slot, &key)?;
        let old = found.map(|entry| Expectation::decode(&entry.value));
        if old.is_some_and(|old| old.taken_by.is_none() || Some(old.origin) == origin) {
            return Ok(None);
        }
        match call.take_outcome() {
            Some(Err(DropReason::QuotaReached)) => return Ok(Some(self.over_limit)),
            Some(Err(reason)) => return Err(reason.into()),
            _ => {}
        }
        let new = Expectation { taken_by: None, origin: origin.unwrap_or_default() };
        let mut bucket = Bucket::decode(&count.map_or(Value::ZERO, |entry| entry.value));
        call.count_commit(self.expected, 1);
        Err(call.try_commit(slot, |changes| {
            changes.conditions.push(unchanged(key, found));
            changes.writes.push(put(key, new.encode(), self.timeout_s));
            if bucket.bound == self.per_host {
                changes.conditions.push(Condition::Present(count_key));
            } else {
                bucket.bound = self.per_host;
                changes.conditions.push(unchanged(count_key, count));
                changes.writes.push(put(count_key, bucket.encode(), BUCKET_TTL_S));
            }
            changes.writes.push(Bucket::add(count_key, 1));
        }))
    }

    /// Deletes an unused expectation, if it comes from the same connection as a newer message.
    pub(super) fn withdraw(
        &self,
        call: &mut Call<'_>,
        expected: Expected,
        newer: Origin,
    ) -> Result<(), Halt> {
        let Place { slot, key } = self.place(call, expected);
        let Some(entry) = call.peek(slot, &key)? else { return Ok(()) };
        let old = Expectation::decode(&entry.value);
        if old.taken_by.is_some() || old.origin.ports != newer.ports {
            return Ok(());
        }
        Err(call.commit(slot, |changes| {
            changes.conditions.push(Condition::Version(key, entry.version));
            changes.writes.extend([Write::Delete(key), release(&key)]);
        }))
    }

    /// Takes a listener's expectation for the packet's flow. Returns whether the flow has one.
    fn take_for(&self, call: &mut Call<'_>, listener: Endpoint) -> Result<bool, Halt> {
        Ok(self.take(call, listener, Some(self.admitted))?.is_some())
    }

    /// Does the same with another counter, and returns the expectation's origin.
    fn take(
        &self,
        call: &mut Call<'_>,
        listener: Endpoint,
        counter: Option<Counter>,
    ) -> Result<Option<Origin>, Halt> {
        let source = call.tuple().source;
        // In an entry, port 0 means that no flow has taken it.
        if source.port == 0 {
            return Ok(None);
        }
        let listener_side = call.side().opposite();
        let expected = Expected { listener, listener_side, peer: source.address };
        let Place { slot, key } = self.place(call, expected);
        let Some(entry) = call.peek(slot, &key)? else { return Ok(None) };
        let old = Expectation::decode(&entry.value);
        if let Some(port) = old.taken_by {
            return Ok((port == source.port).then_some(old.origin));
        }
        let taken = Expectation { taken_by: Some(source.port), ..old };
        if let Some(counter) = counter {
            call.count_commit(counter, 1);
        }
        Err(call.commit(slot, |changes| {
            changes.conditions.push(Condition::Version(key, entry.version));
            changes.writes.extend([put(key, taken.encode(), self.timeout_s), release(&key)]);
        }))
    }
}

/// Runs the wrapped chain. Returns the packet's flow as inside hosts see it, or `None` if the
/// packet passes again after a commit.
#[inline]
pub(super) fn pass_chain(call: &mut Call<'_>) -> Result<Option<FlowTuple>, Halt> {
    call.inner()?;
    let flow = match call.side() {
        Side::Inside => call.packet().parsed.tuple,
        Side::Outside => call.tuple(),
    };
    Ok((!call.has_requests()).then_some(flow))
}

fn count_key(expectation: &Key) -> Key {
    let host = Endpoint { port: 0, ..expectation.ends().0 };
    HOST_COUNT.key(expectation.tenant(), expectation.protocol(), host, Endpoint::default())
}

fn release(expectation: &Key) -> Write {
    Bucket::add(count_key(expectation), -1)
}

fn unchanged(key: Key, found: Option<Entry>) -> Condition {
    found.map_or(Condition::Absent(key), |entry| Condition::Version(key, entry.version))
}

fn put(key: Key, value: Value, ttl_s: u32) -> Write {
    Write::Put { key, value, fill: Fill::default(), ttl_s }
}

fn end(key: &Key, entry: &Entry, ending: &mut Ending) {
    ending.writes.push(Write::Delete(*key));
    if Expectation::decode(&entry.value).taken_by.is_none() {
        ending.writes.push(release(key));
    }
}

fn describe(key: &Key, value: Option<&Value>) -> String {
    let (listener, peer) = match key.ends() {
        (Endpoint { address, port: 0 }, listener) => (listener, address),
        (listener, peer) => (listener, peer.address),
    };
    match value.map(|value| Expectation::decode(value).taken_by) {
        None => format!("{listener} expects no connection from {peer}"),
        Some(None) => format!("{listener} expects a connection from {peer}"),
        Some(Some(port)) => format!("{listener} has got its connection from port {port} of {peer}"),
    }
}

fn describe_count(key: &Key, value: Option<&Value>) -> String {
    let level = value.map_or(0, |value| Bucket::decode(value).level);
    format!("expected connections of {}: {level}", key.ends().0.address)
}
