//! Finds the two directions and the other entries of a TCP connection, from one of its entries.
//!
//! The chain itself translates an ICMP error about the connection. Such an error passes every
//! function without a check of sequence numbers, and changes no state.

use crate::LimitUnit;
use crate::chain::Function;
use crate::functions::balancer::load_balancer::Choice;
use crate::functions::firewall::Flow;
use crate::functions::nat::nat44::Mapping;
use crate::nf::state_key::{self, ALIAS_OF_CLIENT, FORWARD_CALL, KeyKind, SOURCE_PORT};
use crate::packet::PacketBuilder;
use crate::packet::headers::tcp;
use crate::pipe::SteeredChain;
use crate::router::ended::Direction;
use crate::trace::{Departure, Found, TraceRecord, trace_packet};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, Entry, Key, ShardId, SlotId, Time, Value};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// What an entry belongs to.
#[derive(Debug, Default)]
pub(super) struct Connection {
    pub(super) directions: Option<[Direction; 2]>,
    /// The entries that serve only this connection, and its possible units of limits.
    pub(super) entries: BTreeSet<(ShardId, Key)>,
    pub(super) units: Vec<Key>,
}

/// A packet as it arrives.
#[derive(Clone, Copy, Debug)]
struct Arriving {
    side: Side,
    tuple: FlowTuple,
}

impl Arriving {
    fn direction(self) -> Direction {
        let FlowTuple { source, destination, .. } = self.tuple;
        let is_from_inside = self.side == Side::Inside;
        Direction { is_from_inside, source: known(source), destination: known(destination) }
    }
}

fn known(end: Endpoint) -> Option<SocketAddr> {
    (end.port != 0).then(|| SocketAddr::new(end.ip(), end.port))
}

/// A chain, and the entries that it reads.
pub(super) struct Search<'a> {
    pub(super) chain: &'a SteeredChain,
    pub(super) now: Time,
    pub(super) read: &'a dyn Fn(SlotId, &Key) -> Option<Found>,
}

impl Search<'_> {
    /// Returns the connection of an entry. It is empty unless the entry is one of TCP.
    pub(super) fn connection(&self, key: &Key, entry: &Entry) -> Connection {
        let value = &entry.value;
        if key.protocol() != tcp::PROTOCOL {
            return Connection::default();
        }
        // A firewall knows each connection, and the host of a mapping must not send past it.
        let mut functions = self.chain.chain().built_in().iter();
        let has_firewall = functions.any(|it| matches!(it, Function::Firewall(_)));
        if KeyKind::of(key) == Some(KeyKind::NatOut)
            && !has_firewall
            && state_key::remote_of(key).is_none()
        {
            let source = known(key.ends().0);
            let destination = known(Mapping::decode(value).to);
            let directions = Some([
                Direction { is_from_inside: true, source, destination: None },
                Direction { is_from_inside: false, source: None, destination },
            ]);
            return Connection { directions, ..Connection::default() };
        }
        let guesses = guesses(key, value);
        let of_backend = guesses.first().and_then(|it| self.of_backend(*it, key, entry));
        let mut found =
            of_backend.into_iter().chain(guesses).filter_map(|it| self.round_trip(it, key));
        found.next().unwrap_or_default()
    }

    /// Returns the backend's packet. An entry may know the client only by its alias or by the
    /// source of a hairpin, with which no packet may arrive.
    fn of_backend(&self, guess: Arriving, key: &Key, entry: &Entry) -> Option<Arriving> {
        let FlowTuple { protocol, source, destination } = guess.tuple;
        let (client, backend) = match KeyKind::of(key)? {
            KeyKind::Balance => (source, Choice::decode(&entry.value).to),
            _ => (destination, source),
        };
        let key = state_key::source_of_client(key.tenant(), protocol, client, backend);
        let given = (self.read)(entry.slot, &key)?.entry.map(|it| Choice::decode(&it.value).to);
        let tuple = FlowTuple { protocol, source: backend, destination: given.unwrap_or(client) };
        Some(Arriving { side: Side::Inside, tuple })
    }

    /// A function may see a flow in a form that no wire has. The way there and back corrects that.
    fn round_trip(&self, guess: Arriving, key: &Key) -> Option<Connection> {
        let mut entries = BTreeSet::new();
        let second = self.answer_to(guess, &mut entries)?;
        let first = self.answer_to(second, &mut entries)?;
        entries.iter().find(|(_, read)| read == key)?;
        entries.retain(|(_, key)| is_of_one_connection(key));
        let limits = self.chain.chain().limits();
        let units = entries.iter().flat_map(|(_, key)| LimitUnit::possible_keys(limits, key));
        let units = units.collect();
        let directions = Some([first, second].map(Arriving::direction));
        Some(Connection { directions, entries, units })
    }

    /// Returns how the receiver of a packet answers, and notes the entries on the way.
    fn answer_to(&self, packet: Arriving, read: &mut BTreeSet<(ShardId, Key)>) -> Option<Arriving> {
        let FlowTuple { source, destination, .. } = packet.tuple;
        let quoted = PacketBuilder::tcp(destination, source).build();
        let port_unreachable = if source.ipv4().is_some() { (3, 3) } else { (1, 4) };
        let error = PacketBuilder::icmp_error(source, port_unreachable, &quoted).build();
        let chain = self.chain.chain();
        let steering = self.chain.steering();
        let mut lookup = |slot, key: &Key| {
            let found = (self.read)(slot, key)?;
            read.extend(found.entry.map(|_| (found.shard, *key)));
            Some(found)
        };
        match trace_packet(chain, steering, self.now, (packet.side, &error), &mut lookup).last()? {
            TraceRecord::Leaves(Departure { side, packet: Some((_, tuple)), .. }) => {
                Some(Arriving { side: *side, tuple: tuple.reversed() })
            }
            _ => None,
        }
    }
}

/// Returns packets that may read an entry.
fn guesses(key: &Key, value: &Value) -> Vec<Arriving> {
    let (source, destination) = key.ends();
    let tuple = FlowTuple { protocol: key.protocol(), source, destination };
    let from = |side, tuple| Arriving { side, tuple };
    match (KeyKind::of(key), Flow::decode(value)) {
        _ if source.port == 0 || destination.port == 0 => Vec::new(),
        (Some(KeyKind::Firewall), Some(flow)) => {
            let is_reversed = flow.opened_by_high == (flow.opened_from == Side::Inside);
            let outbound = if is_reversed { tuple.reversed() } else { tuple };
            vec![from(Side::Inside, outbound), from(Side::Outside, outbound.reversed())]
        }
        (Some(KeyKind::NatOut | KeyKind::NatFilter | KeyKind::HairpinOut), _) => {
            vec![from(Side::Inside, tuple)]
        }
        (Some(KeyKind::BalanceReply), _) => vec![from(Side::Inside, tuple.reversed())],
        (Some(KeyKind::Balance), _) => vec![from(Side::Outside, tuple)],
        _ if key.kind() == SOURCE_PORT => vec![from(Side::Inside, tuple.reversed())],
        _ if key.kind() == ALIAS_OF_CLIENT => vec![from(Side::Outside, tuple)],
        // The client may be an external endpoint of the NAT, from which no packet may arrive.
        _ if key.kind() == FORWARD_CALL => {
            let of_server = FlowTuple { source: Choice::decode(value).to, ..tuple.reversed() };
            vec![from(Side::Inside, of_server), from(Side::Outside, tuple)]
        }
        _ => Vec::new(),
    }
}

fn is_of_one_connection(key: &Key) -> bool {
    use KeyKind::{Balance, Firewall, HairpinOut, NatOut};
    let (first, second) = key.ends();
    key.protocol() == tcp::PROTOCOL
        && first.port != 0
        && second.port != 0
        && matches!(KeyKind::of(key), Some(Firewall | Balance | HairpinOut | NatOut) | None)
}
