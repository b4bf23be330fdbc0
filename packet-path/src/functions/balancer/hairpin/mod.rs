//! Hairpinning of a load balancer: hosts inside reach its services by their public addresses.
//!
//! The backend must answer through the balancer, even if the client is in the backend's network or
//! is the backend itself. So this function replaces the client's source by the service's address
//! and a port that stands for the client. The pipe then takes the packet in again as from outside
//! ([`crate::pipe`]), and the balancer chooses a backend as for any client. The answer takes the
//! same two passes in the other direction.
//!
//! The port is drawn at random. Two entries, one for each direction, are written on the condition
//! that neither exists, so no two clients of a service share a port. Both entries lie in the slot
//! of the service's endpoint: packets from inside are steered by their destination, and answers in
//! their second pass by their source. So every node finds the entries.
//!
//! The function is the outermost one of its chain. Firewall rules for outbound packets see the
//! client's own address; rules for inbound packets see the service's address as the source.
//!
//! The function never changes packets of clients outside.
//!
//! The entries have the layout and the lifetimes of a balanced flow's entries ([`Choice`]). `to` is
//! the source that replaces the client's, or the client.

#[cfg(test)]
mod tests;

use crate::functions::balancer::balanced_life::{Place, Turn};
use crate::functions::balancer::load_balancer::{Choice, Phase, segment};
use crate::nf::state_key::{self, KeyKind};
use crate::nf::timeouts::Timeouts;
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::siphash::{HashKey, siphash};
use crate::verdict::{DropReason, Verdict};
use nearstate_placement::{EndRanges, FlowTuple, Side};
use nearstate_store::splitmix::mix;
use nearstate_store::{Address, Condition, Endpoint, Entry, Key, Time, Value};

/// The lowest port that stands for a client. Each service has 64,512 of them.
pub const PORT_MIN: u16 = 1024;
/// Draws before a client is refused. Services may have all ports of their address.
const DRAWS_MAX: usize = 256;

/// How a packet is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handling {
    /// The packet goes from a client inside to a service.
    Request,
    /// The packet is a service's answer to a client inside.
    Answer,
    /// The packet comes from inside with a service's address as its source, and is dropped.
    Forged,
    /// The packet passes unchanged.
    Pass,
}

/// Translates the sources of clients inside that use the balancer's services.
#[derive(Clone, Debug)]
pub struct Hairpin {
    /// Protocol and endpoint of each service, sorted.
    services: Vec<(u8, Endpoint)>,
    ranges: EndRanges,
    /// Their addresses, sorted.
    addresses: Vec<Address>,
    hash_key: HashKey,
    timeouts: Timeouts,
}

impl Hairpin {
    /// Conditions that one packet adds to its transaction at most.
    pub const CONDITIONS_MAX: usize = 2;
    /// Writes that one packet adds to its transaction at most.
    pub const WRITES_MAX: usize = 2;

    /// Serves these services, given by protocol and endpoint and sorted.
    #[must_use]
    pub fn new(services: Vec<(u8, Endpoint)>, hash_key: HashKey, timeouts: Timeouts) -> Self {
        let mut addresses: Vec<Address> = services.iter().map(|(_, end)| end.address).collect();
        addresses.sort_unstable();
        addresses.dedup();
        Self { services, ranges: EndRanges::default(), addresses, hash_key, timeouts }
    }

    /// Adds the further ports of the services.
    pub(crate) fn with_ranges(self, ranges: EndRanges) -> Self {
        Self { ranges, ..self }
    }

    fn is_service(&self, protocol: u8, end: &Endpoint) -> bool {
        self.services.binary_search(&(protocol, *end)).is_ok() || self.ranges.has(protocol, end)
    }

    /// Whether a service has this address. The range of all services' addresses is checked first,
    /// because most addresses lie outside of it.
    #[inline]
    #[must_use]
    pub fn has_address(&self, address: &Address) -> bool {
        let first = self.addresses.first();
        let last = self.addresses.last();
        first.is_some_and(|first| first <= address)
            && last.is_some_and(|last| address <= last)
            && self.addresses.binary_search(address).is_ok()
    }

    /// Whether a packet from inside needs a second pass through the chain: after the first one,
    /// `tuple` leads to a service, or from a service to a client inside.
    #[must_use]
    #[inline]
    pub fn turns_round(&self, tuple: &FlowTuple) -> bool {
        let FlowTuple { protocol, source, destination } = tuple;
        self.has_address(&destination.address)
            && (self.is_service(*protocol, destination) || self.is_service(*protocol, source))
    }

    #[inline]
    fn way(&self, packet: &Packet<'_>) -> Handling {
        let FlowTuple { protocol, source, destination } = packet.tuple();
        if !self.has_address(&destination.address) {
            return Handling::Pass;
        }
        match packet.side {
            // The balancer has replaced the source of answers already: check the original one.
            Side::Inside if self.has_address(&packet.parsed.tuple.source.address) => {
                Handling::Forged
            }
            Side::Inside if self.is_service(*protocol, destination) => Handling::Request,
            Side::Outside if self.is_service(*protocol, destination) => Handling::Pass,
            Side::Outside if self.is_service(*protocol, source) => Handling::Answer,
            Side::Inside | Side::Outside => Handling::Pass,
        }
    }

    /// Draws the source that replaces a client's address. The port depends on the time: if another
    /// client has the port, the packet is processed again, and then draws another one.
    fn draw(
        &self,
        now: Time,
        protocol: u8,
        client: &Endpoint,
        service: &Endpoint,
    ) -> Option<Endpoint> {
        let mut seed = [0; 44];
        seed[..8].copy_from_slice(&now.0.to_le_bytes());
        seed[8..26].copy_from_slice(&client.to_bytes());
        seed[26..].copy_from_slice(&service.to_bytes());
        let ports = u64::from(u16::MAX - PORT_MIN) + 1;
        let dice = core::iter::successors(Some(siphash(self.hash_key, &seed)), |it| Some(mix(*it)));
        let source = |dice| Endpoint { port: PORT_MIN + (dice % ports) as u16, ..*service };
        dice.take(DRAWS_MAX).map(source).find(|it| !self.is_service(protocol, it))
    }

    /// Requests the two entries for a client's first packet, and replaces the packet's source.
    fn open(&self, now: Time, packet: &mut Packet<'_>, changes: &mut Changes) -> Verdict {
        let segment = segment(packet);
        if matches!(packet.parsed.transport, Transport::IcmpError { .. }) {
            return Verdict::Drop(DropReason::IcmpUnrelated);
        }
        if segment == Some(Segment::Reset) {
            return Verdict::Drop(DropReason::TcpMidstream);
        }
        let FlowTuple { protocol, source: client, destination: service } = *packet.tuple();
        let Some(given) = self.draw(now, protocol, &client, &service) else {
            return Verdict::Drop(DropReason::PortsExhausted);
        };
        let out = state_key::hairpin_out(packet.tenant, protocol, client, service);
        let back = state_key::hairpin_in(packet.tenant, protocol, given, service);
        let phases = Phase::at_first(segment);
        for (key, to, phase) in [(out, given, phases.0), (back, client, phases.1)] {
            changes.conditions.push(Condition::Absent(key));
            changes.writes.push(Choice { to, phase, epoch: 0 }.put(key, &self.timeouts));
        }
        packet.tuple_mut().source = given;
        Verdict::Forward
    }

    /// Updates the connection's phase after a segment of the client.
    fn follow_client(
        &self,
        packet: &Packet<'_>,
        choice: Choice,
        entry: &Entry,
        changes: &mut Changes,
    ) {
        let Some(turn) = Turn::of_client(packet, choice.phase, entry) else { return };
        let FlowTuple { protocol, source: client, destination: service } = *packet.tuple();
        let own = state_key::hairpin_out(packet.tenant, protocol, client, service);
        let key = state_key::hairpin_in(packet.tenant, protocol, choice.to, service);
        turn.request(own, entry, Place { key, to: client }, &self.timeouts, changes);
    }

    /// Updates the connection's phase after a segment of the service.
    fn follow_service(
        &self,
        packet: &Packet<'_>,
        choice: Choice,
        entry: &Entry,
        changes: &mut Changes,
    ) {
        let Some(turn) = Turn::of_backend(packet, choice.phase, entry) else { return };
        let FlowTuple { protocol, source: service, destination: given } = *packet.tuple();
        let own = state_key::hairpin_in(packet.tenant, protocol, given, service);
        let key = state_key::hairpin_out(packet.tenant, protocol, choice.to, service);
        turn.request(own, entry, Place { key, to: given }, &self.timeouts, changes);
    }
}

impl NetworkFunction for Hairpin {
    fn name(&self) -> &'static str {
        "hairpin"
    }

    #[inline]
    fn key(&self, packet: &Packet<'_>) -> Option<Key> {
        let tenant = packet.tenant;
        let tuple = packet.tuple();
        let protocol = tuple.protocol;
        let source = tuple.source;
        let destination = tuple.destination;
        match self.way(packet) {
            Handling::Request => {
                Some(state_key::hairpin_out(tenant, protocol, source, destination))
            }
            Handling::Answer => Some(state_key::hairpin_in(tenant, protocol, destination, source)),
            Handling::Forged | Handling::Pass => None,
        }
    }

    fn process(
        &self,
        now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
    ) -> Verdict {
        let known = state.map(|entry| (Choice::decode(&entry.value), entry));
        match (self.way(packet), known) {
            (Handling::Pass, _) => {}
            (Handling::Forged, _) => return Verdict::Drop(DropReason::NatSource),
            (Handling::Request, None) => return self.open(now, packet, changes),
            (Handling::Request, Some((choice, entry))) => {
                self.follow_client(packet, choice, entry, changes);
                packet.tuple_mut().source = choice.to;
            }
            (Handling::Answer, None) => {
                return Verdict::Drop(match packet.parsed.transport {
                    Transport::IcmpError { .. } => DropReason::IcmpUnrelated,
                    _ => DropReason::NoState,
                });
            }
            (Handling::Answer, Some((choice, entry))) => {
                self.follow_service(packet, choice, entry, changes);
                packet.tuple_mut().destination = choice.to;
            }
        }
        Verdict::Forward
    }
}

/// Describes an entry, or its absence, to operators.
pub(crate) fn describe(key: &Key, value: Option<&Value>) -> String {
    let (end, service) = key.ends();
    let to = value.map(|value| Choice::decode(value).to);
    match (KeyKind::of(key) == Some(KeyKind::HairpinOut), to) {
        (true, Some(to)) => format!("inside client {end} reaches service {service} as {to}"),
        (true, None) => format!("inside client {end} has not reached service {service} yet"),
        (false, Some(to)) => format!("service {service} answers inside client {to} at {end}"),
        (false, None) => format!("service {service} has no inside client at {end}"),
    }
}
