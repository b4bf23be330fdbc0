//! NAT44: many inside hosts share a pool of external IPv4 addresses (RFC 4787, 5382, 5508).
//!
//! This module also contains what NAT64 ([`crate::functions::nat::nat64`]) shares. The two differ
//! only in what the packets of inside hosts look like ([`Inside`]).
//!
//! The mapping is endpoint-independent (RFC 4787 REQ-1, RFC 5382 REQ-1): an inside endpoint has one
//! external endpoint for each protocol, for all destinations. A mapping is two entries. One
//! transaction writes both and takes the port, so neither entry exists without the other, and no
//! port has two holders (RFC 4787 REQ-3). All remote ends may send to a mapping, unless a
//! [`NatFilter`](crate::functions::nat::nat_filter::NatFilter) or a firewall behind the NAT drops
//! their packets (REQ-8). A NAT44 may instead have a mapping for each connection (`connections`).
//!
//! The NAT never creates, refreshes or ends a mapping because of an ICMP error (RFC 4787 REQ-12,
//! RFC 5508 REQ-6) or of a packet from outside. It never selects a port itself: the store's pool
//! does, in the transaction. It translates every inside address, except for packets to the
//! configured destinations (RFC 6888 REQ-6). IPv6 packets pass unchanged. So do packets from
//! outside to an address that is not the NAT's: such addresses are routed, and the firewall decides
//! whether they may be reached.
//!
//! *Hairpinning* (RFC 4787 REQ-9). The NAT translates a packet from inside to one of its own
//! external endpoints like any outbound packet, so the packet carries its external source (REQ-9a).
//! Then the pipe takes the packet in again as from outside, and it goes to the holder of that
//! endpoint. The two passes need state of two slots, and each reads its own. [`Nat::is_own`] tells
//! a pipe when a packet needs the second pass.
//!
//! *Addresses.* The NAT has one or more rows of addresses ([`nearstate_store::pools::spec`]). The
//! store chooses the row of a new mapping, so transactions name only the NAT, by its first row.
//!
//! *Static mappings* are configuration ([`StaticMap`]). They need no state, never end, and allow
//! all remote ends.
//!
//! A mapping lives as long as its inside endpoint sends ([`crate::nf::timeouts`]). Only a SYN from
//! inside creates a TCP mapping (RFC 6146 section 3.5.2.2), and the phase of its connection
//! determines its lifetime ([`crate::functions::nat::mapping_life`], RFC 7857 section 2). Both
//! directions need that phase, so both entries contain it, and the NAT writes both when it changes.
//!
//! [`crate::functions::nat::mapping`] defines the layout of the entries. A host may also request a
//! mapping ([`crate::functions::nat::pcp`]); the entries then contain that grant.

pub(crate) mod address_pools;
#[doc(hidden)]
pub mod adopted;
pub mod by_address;
mod connections;
mod hosts;
mod listener;
mod take;
#[cfg(test)]
mod tests;
mod uplinks;
mod words;

use crate::functions::nat::mapping::{ALL_REMOTES, Ends, Grant, is_apart};
pub use crate::functions::nat::mapping::{Mapping, Remote};
use crate::functions::nat::mapping_life::{self, Life};
use crate::nf::state_key;
use crate::nf::timeouts::{DNS_PORT, Timeouts};
use crate::nf::topology::{Topology, Zones};
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::packet::headers::tcp::Segment;
use crate::packet::headers::udp;
use crate::packet::parsed::Transport;
use crate::packet::prefix::Prefix;
use crate::verdict::{DropReason, Verdict};
use address_pools::AddressPools;
use core::net::Ipv4Addr;
use nearstate_placement::{FlowTuple, Side, StaticMap};
use nearstate_store::{Condition, Endpoint, Entry, Fill, Key, PoolSpec, Time, Wish, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use uplinks::RowUplinks;
pub(crate) use words::describe;

/// How the NAT handles a packet, as far as that is known without state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// The NAT translates the source.
    Out,
    /// The NAT translates the destination.
    In,
    /// The NAT translates the source of a packet without ports ([`by_address`]).
    OutByAddress,
    /// The NAT translates the destination of a packet without ports.
    InByAddress,
    /// A static mapping replaces the source by this external endpoint.
    OutAs(Endpoint),
    /// A static mapping replaces the destination by this inside endpoint.
    InTo(Endpoint),
    /// The NAT does not handle this packet; it passes unchanged.
    Pass,
    /// The NAT drops the packet.
    Refused(DropReason),
}

/// A kind of inside hosts: how their packets name the hosts themselves and their remote ends.
pub trait Inside: Clone + core::fmt::Debug + Sized {
    /// The function's name.
    const NAME: &'static str;
    /// Whether packets keep their IP version in translation.
    const KEEPS_VERSION: bool;

    /// Returns how the NAT handles a packet that came in as this flow.
    fn way(nat: &Nat<Self>, packet: &Packet<'_>, tuple: &FlowTuple) -> Way;

    /// Returns the protocol of the external endpoint, for a flow with this protocol inside. Entries
    /// of a mapping are stored under it.
    fn external_protocol(protocol: u8) -> u8;

    /// Returns the remote end of a flow from inside.
    fn remote(&self, destination: &Endpoint) -> Remote;

    /// Translates a packet from inside: it then comes from an external endpoint.
    fn send_out(&self, packet: &mut Packet<'_>, external: Endpoint);

    /// Translates a packet from outside: it then goes to an inside endpoint.
    fn let_in(&self, packet: &mut Packet<'_>, inside: Endpoint);
}

/// Inside hosts with IPv4 addresses.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ipv4Inside;

/// NAT44.
pub type Nat44 = Nat<Ipv4Inside>;

/// A NAT for one kind of inside hosts.
#[derive(Clone, Debug)]
pub struct Nat<I> {
    inside: I,
    /// The first row of addresses.
    pool: PoolSpec,
    /// The rows that were added later.
    later_rows: Vec<PoolSpec>,
    /// The lowest and highest address of all rows. Most packets go to addresses outside of this
    /// range, so the NAT need not search the rows for them.
    lowest: u32,
    highest: u32,
    timeouts: Timeouts,
    static_map: StaticMap,
    /// Destinations of packets that the NAT does not translate.
    untranslated: Vec<Prefix>,
    /// The forwards without direct calls, also those that wait for their ports.
    guarded: Option<Arc<StaticMap>>,
    pub(super) zones: Option<Arc<Zones>>,
    /// `None` if new mappings have no choice of an uplink.
    uplinks: Option<Arc<RowUplinks>>,
    /// `None` if the shards alone choose the address of a new mapping.
    pools: Option<Arc<AddressPools>>,
    maps_connections: bool,
}

/// The largest number of destination prefixes without translation.
pub const UNTRANSLATED_MAX: usize = 64;

impl Nat44 {
    /// The largest number of conditions that one packet requests.
    pub const CONDITIONS_MAX: usize = 1;
    /// The largest number of writes that one packet requests.
    pub const WRITES_MAX: usize = 3;

    /// Creates a NAT with this pool.
    #[must_use]
    pub fn new(pool: PoolSpec) -> Self {
        Self::of(Ipv4Inside, pool)
    }

    /// Whether a packet from inside goes to a destination without translation (RFC 6888 REQ-6). The
    /// NAT's own endpoints are never such a destination.
    #[inline(always)]
    fn is_untranslated(&self, tuple: &FlowTuple) -> bool {
        let to = &tuple.destination;
        !self.untranslated.is_empty()
            && self.untranslated.iter().any(|prefix| prefix.holds(&to.address))
            && !self.is_own(tuple.protocol, to)
    }
}

impl<I: Inside> Nat<I> {
    /// Creates a NAT for these hosts with this pool.
    #[must_use]
    pub fn of(inside: I, pool: PoolSpec) -> Self {
        let addresses = || pool.addresses().iter().map(|one| one.to_bits());
        let lowest = addresses().fold(u32::MAX, u32::min);
        let highest = addresses().fold(0, u32::max);
        let timeouts = Timeouts::default();
        let static_map = StaticMap::default();
        let later_rows = vec![];
        let untranslated = vec![];
        Self {
            inside,
            pool,
            later_rows,
            lowest,
            highest,
            timeouts,
            static_map,
            untranslated,
            guarded: None,
            zones: None,
            uplinks: None,
            pools: None,
            maps_connections: false,
        }
    }

    /// Returns this NAT for a chain with these zones and uplinks. It must have all its rows.
    pub(crate) fn with_topology(self, topology: &Topology, level: &Arc<AtomicU32>) -> Self {
        let uplinks = RowUplinks::new(self.rows(), &topology.uplinks, level.clone()).map(Arc::new);
        Self { zones: topology.zones.clone(), uplinks, ..self }
    }

    /// Returns this NAT with further rows of addresses.
    #[must_use]
    pub fn with_rows(self, later_rows: Vec<PoolSpec>) -> Self {
        let addresses = || later_rows.iter().flat_map(PoolSpec::addresses).map(|one| one.to_bits());
        let lowest = addresses().fold(self.lowest, u32::min);
        let highest = addresses().fold(self.highest, u32::max);
        Self { later_rows, lowest, highest, ..self }
    }

    /// Returns all rows of addresses.
    pub fn rows(&self) -> impl Iterator<Item = &PoolSpec> + Clone {
        core::iter::once(&self.pool).chain(&self.later_rows)
    }

    /// Returns the kind of inside hosts.
    #[must_use]
    pub const fn inside(&self) -> &I {
        &self.inside
    }

    /// Returns this NAT with these static mappings and destinations without translation.
    #[must_use]
    pub fn with_exceptions(self, static_map: StaticMap, untranslated: Vec<Prefix>) -> Self {
        Self { static_map, untranslated, ..self }
    }

    /// Returns this NAT, which drops direct calls of the inside endpoints of these mappings.
    pub(crate) fn refusing_direct_calls(self, guarded: StaticMap) -> Self {
        Self { guarded: Some(Arc::new(guarded)), ..self }
    }

    /// Returns the static mappings.
    #[must_use]
    pub const fn static_map(&self) -> &StaticMap {
        &self.static_map
    }

    /// Whether this endpoint is one of the NAT's own, so that a packet to it comes back to this
    /// NAT.
    #[must_use]
    #[inline(always)]
    pub fn is_own(&self, protocol: u8, end: &Endpoint) -> bool {
        end.ipv4().is_some_and(|address| self.in_pool(address))
            || (!self.static_map.is_empty() && self.static_map.inside_of(protocol, end).is_some())
    }

    /// Returns this NAT with other timeouts.
    #[must_use]
    pub fn with_timeouts(self, timeouts: Timeouts) -> Self {
        Self { timeouts, ..self }
    }

    /// Returns the lifetime of a mapping (RFC 4787 REQ-5, RFC 5382 REQ-5, RFC 5508 REQ-2).
    const fn ttl_s(&self, protocol: u8, life: Life) -> u32 {
        match life {
            Life::Query => self.timeouts.dns_s,
            _ if life.is_transitory() => self.timeouts.tcp_transitory_s,
            _ => self.timeouts.of_protocol(protocol),
        }
    }

    /// Returns the first row of external addresses. Its id stands for the NAT.
    #[must_use]
    pub const fn pool(&self) -> &PoolSpec {
        &self.pool
    }

    /// Whether a row contains an address.
    #[inline(always)]
    pub(crate) fn in_pool(&self, address: Ipv4Addr) -> bool {
        (self.lowest..=self.highest).contains(&address.to_bits()) && self.is_in_a_row(address)
    }

    #[inline(never)]
    fn is_in_a_row(&self, address: Ipv4Addr) -> bool {
        self.rows().any(|row| row.holds(address))
    }

    /// Returns how the NAT handles a packet that came in as this flow.
    #[inline(always)]
    pub(crate) fn way(&self, packet: &Packet<'_>, tuple: &FlowTuple) -> Way {
        if !tuple.has_ports() {
            return by_address::way(self, packet, tuple);
        }
        I::way(self, packet, tuple)
    }

    /// Returns how the NAT handles a packet from inside that needs translation.
    #[inline(always)]
    pub(crate) fn way_out(&self, tuple: &FlowTuple) -> Way {
        if self.static_map.is_empty() {
            return Way::Out;
        }
        if let Some(end) = self.static_map.external_of(tuple.protocol, &tuple.source) {
            return Way::OutAs(end);
        }
        match self.static_map.inside_of(tuple.protocol, &tuple.source) {
            Some(_) => Way::Refused(DropReason::NatSource),
            None => Way::Out,
        }
    }

    /// Returns how the NAT handles an IPv4 packet from outside.
    #[inline(always)]
    pub(crate) fn way_in(&self, packet: &Packet<'_>, tuple: &FlowTuple, to: Ipv4Addr) -> Way {
        if !self.static_map.is_empty()
            && let Some(inside) = self.static_map.inside_of(tuple.protocol, &tuple.destination)
        {
            return Way::InTo(inside);
        }
        match packet.parsed.transport {
            _ if !self.in_pool(to) && self.guarded.is_some() => self.way_past_pool(tuple),
            _ if !self.in_pool(to) => Way::Pass,
            // Only queries of inside hosts create mappings of identifiers (RFC 5508 REQ-1). So a
            // query from outside has no receiver behind the NAT.
            Transport::Echo { request: true } => Way::Refused(DropReason::NoMapping),
            _ => Way::In,
        }
    }

    /// Refuses a direct call. The endpoint of a static mapping sends under its own address only to
    /// destinations without translation and within its side, so no other packet is an answer.
    #[inline(never)]
    pub(super) fn way_past_pool(&self, tuple: &FlowTuple) -> Way {
        let from = &tuple.source.address;
        let to = &tuple.destination.address;
        let has_forward =
            |it: &Arc<StaticMap>| it.external_of(tuple.protocol, &tuple.destination).is_some();
        let is_direct = self.guarded.as_ref().is_some_and(has_forward)
            && !self.untranslated.iter().any(|prefix| prefix.holds(from))
            && self.zones.as_ref().is_none_or(|zones| zones.lateral_side(from, to).is_none());
        if is_direct { Way::Refused(DropReason::Filtered) } else { Way::Pass }
    }

    /// Requests a new mapping: a port, and the two entries that contain it.
    fn open(&self, packet: &Packet<'_>, changes: &mut Changes) -> Verdict {
        let protocol = I::external_protocol(packet.tuple().protocol);
        let inside = packet.tuple().source;
        let pool = self.pool.nat();
        let (life, remote) = match protocol {
            6 => (Life::Opening, self.inside.remote(&packet.tuple().destination)),
            udp::PROTOCOL if is_to_dns_server(packet) => (Life::Query, Remote::default()),
            _ => (Life::Plain, Remote::default()),
        };
        let mapping = |to| Mapping { to, pool, life, remote }.encode();
        let ttl_s = self.ttl_s(protocol, life);
        let ends = Ends::unchosen(packet.tenant, protocol, inside, ALL_REMOTES);
        if self.maps_connections {
            self.map_connection(Ends { remote: packet.tuple().destination, ..ends }, life, changes);
            return Verdict::Choose;
        }
        let take = self.take(&FlowTuple { protocol, ..*packet.tuple() }, Wish::Any);
        // The `nat-in` entry needs no lifetime, because it ends with the `nat-out` entry.
        ends.open(take, mapping, [ttl_s, 0], changes);
        Verdict::Commit
    }

    /// Returns the lifetime of a mapping that is in use, counted from the host's last packet.
    pub(crate) const fn idle_s(&self, protocol: u8) -> u32 {
        self.timeouts.of_protocol(protocol)
    }

    /// Updates the phase of a mapping after a TCP segment from inside.
    #[inline]
    fn follow_inside(
        &self,
        packet: &Packet<'_>,
        entry: &Entry,
        mapping: &Mapping,
        changes: &mut Changes,
    ) {
        let Transport::Tcp { flags } = packet.parsed.transport else { return };
        if is_ignored_reset(packet, mapping.life) {
            return;
        }
        let to = self.inside.remote(&packet.tuple().destination);
        let turn =
            mapping_life::from_inside(mapping.life, to == mapping.remote, Segment::of(flags));
        let Some(turn) = turn else { return };
        let remote = if turn.is_followed { to } else { mapping.remote };
        let moved = Mapping { life: turn.life, remote, ..*mapping };
        self.move_on(packet, entry, moved, changes);
    }

    /// Updates the phase of a mapping after a TCP segment from outside.
    #[inline]
    fn follow_outside(
        &self,
        packet: &Packet<'_>,
        entry: &Entry,
        mapping: &Mapping,
        changes: &mut Changes,
    ) {
        let Transport::Tcp { flags } = packet.parsed.transport else { return };
        let segment = Segment::of(flags);
        if is_ignored_reset(packet, mapping.life) {
            return;
        }
        let Some(turn) = mapping_life::from_outside(mapping.life, segment) else { return };
        if Remote::of(&packet.tuple().source) != mapping.remote {
            return;
        }
        let moved = Mapping { life: turn.life, ..*mapping };
        self.move_on(packet, entry, moved, changes);
    }

    /// Requests that both entries of a TCP mapping are written.
    fn move_on(&self, packet: &Packet<'_>, entry: &Entry, mapping: Mapping, changes: &mut Changes) {
        let FlowTuple { source, destination, .. } = *packet.tuple();
        let [inside, external, remote] = match packet.side {
            Side::Inside => [source, mapping.to, destination],
            Side::Outside => [mapping.to, destination, source],
        };
        let remote = if self.maps_connections { remote } else { ALL_REMOTES };
        let ends = Ends { tenant: packet.tenant, protocol: 6, inside, external, remote };
        if is_apart(&entry.value) {
            let moved = Mapping { to: external, ..mapping };
            changes.conditions.push(Condition::Version(ends.out(), entry.version));
            changes.writes.push(adopted::put_apart(ends.out(), moved, self.ttl_s(6, moved.life)));
            return;
        }
        let key = if packet.side == Side::Inside { ends.out() } else { ends.back() };
        changes.conditions.push(Condition::Version(key, entry.version));
        let value_for = |to| Mapping { to, ..mapping }.encode();
        let ttls = [self.ttl_s(6, mapping.life), 0];
        ends.put(value_for, ttls, &mut changes.writes);
    }

    /// Updates a mapping when its host sends the first packet through it, or the first one to
    /// another port than that of DNS servers. The mapping then survives the end of its grant, and
    /// has the lifetime of its protocol.
    #[cold]
    fn note_use(
        &self,
        packet: &Packet<'_>,
        entry: &Entry,
        mapping: &Mapping,
        changes: &mut Changes,
    ) {
        let protocol = I::external_protocol(packet.tuple().protocol);
        let key = state_key::nat_out(packet.tenant, protocol, packet.tuple().source);
        if !packet.keeps_alive(&key) {
            return;
        }
        let used = Mapping { life: Life::in_use(protocol), ..*mapping }.encode();
        let (value, granted_s) = match Grant::of(&entry.value) {
            Some(grant) => (grant.put_into(used), grant.lifetime_s),
            None => (used, 0),
        };
        let fill = Fill::default();
        let ttl_s = granted_s.max(self.idle_s(protocol));
        changes.conditions.push(Condition::Version(key, entry.version));
        changes.writes.push(Write::Put { key, value, fill, ttl_s });
    }

    /// Decides on a packet without a mapping.
    fn process_without_entry(&self, packet: &mut Packet<'_>, changes: &mut Changes) -> Verdict {
        match self.way(packet, packet.tuple()) {
            Way::Pass => Verdict::Forward,
            Way::Refused(reason) => Verdict::Drop(reason),
            Way::OutAs(external) => {
                self.inside.send_out(packet, external);
                Verdict::Forward
            }
            Way::InTo(inside) => {
                self.inside.let_in(packet, inside);
                Verdict::Forward
            }
            Way::Out => match refusal_to_open(packet.parsed.transport) {
                Some(reason) => Verdict::Drop(reason),
                None => self.open(packet, changes),
            },
            Way::OutByAddress => match refusal_to_open(packet.parsed.transport) {
                Some(reason) => Verdict::Drop(reason),
                None => Verdict::Choose,
            },
            Way::In | Way::InByAddress => Verdict::Drop(match packet.parsed.transport {
                // RFC 5508 REQ-4: the NAT silently drops an error that quotes a packet without a
                // mapping.
                Transport::IcmpError { .. } => DropReason::IcmpUnrelated,
                _ => DropReason::NoMapping,
            }),
        }
    }
}

impl<I: Inside> NetworkFunction for Nat<I> {
    fn name(&self) -> &'static str {
        I::NAME
    }

    #[inline(always)]
    fn key(&self, packet: &Packet<'_>) -> Option<Key> {
        let tenant = packet.tenant;
        let tuple = packet.tuple();
        match self.way(packet, tuple) {
            Way::Out | Way::In if self.maps_connections => Some(connections::key_of(packet)),
            Way::Out => {
                let protocol = I::external_protocol(tuple.protocol);
                Some(state_key::nat_out(tenant, protocol, tuple.source))
            }
            Way::In => Some(state_key::nat_in(tenant, tuple.protocol, tuple.destination)),
            Way::OutByAddress => Some(by_address::key_out(tenant, tuple)),
            Way::InByAddress => Some(by_address::key_in(tenant, tuple)),
            Way::OutAs(_) | Way::InTo(_) | Way::Pass | Way::Refused(_) => None,
        }
    }

    #[inline]
    fn process(
        &self,
        _now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
    ) -> Verdict {
        if let Some(entry) = state {
            // Only packets that an entry translates have one, so the packet's side is enough here.
            let mapping = Mapping::decode(&entry.value);
            match packet.side {
                Side::Inside => {
                    let is_still_query = mapping.life == Life::Query && is_to_dns_server(packet);
                    if mapping.life.awaits_use() && !is_still_query {
                        self.note_use(packet, entry, &mapping, changes);
                    }
                    self.follow_inside(packet, entry, &mapping, changes);
                    self.inside.send_out(packet, mapping.to);
                }
                // The entry has come since `adopted` has looked for it.
                Side::Outside if is_apart(&entry.value) && mapping.life == Life::Unused => {
                    return Verdict::Drop(DropReason::NoMapping);
                }
                Side::Outside => {
                    self.follow_outside(packet, entry, &mapping, changes);
                    packet.is_invited =
                        Grant::is_in(&entry.value) || is_of_open_connection(packet, &mapping);
                    self.inside.let_in(packet, mapping.to);
                }
            }
            return Verdict::Forward;
        }
        self.process_without_entry(packet, changes)
    }
}

/// Whether a UDP packet goes to the port of DNS servers (RFC 4787 REQ-5a).
fn is_to_dns_server(packet: &Packet<'_>) -> bool {
    packet.tuple().destination.port == DNS_PORT
}

/// Whether this is a reset that ends nothing: the connection is established, and the reset does not
/// have the expected sequence number (RFC 7857 section 2, RFC 5961 section 3.2). After a FIN the
/// expected number is less certain, so the NAT accepts all resets then.
#[inline]
fn is_ignored_reset(packet: &Packet<'_>, life: Life) -> bool {
    packet.parsed.is_stray && life == Life::Established
}

/// Whether a packet from outside belongs to the connection that its mapping tracks. The host inside
/// has opened it, so a filter lets it pass, also if it has got stricter since.
#[inline]
fn is_of_open_connection(packet: &Packet<'_>, mapping: &Mapping) -> bool {
    let Transport::Tcp { flags } = packet.parsed.transport else { return false };
    matches!(mapping.life, Life::Opening | Life::Established | Life::FinInside)
        && Segment::of(flags) != Segment::Syn
        && Remote::of(&packet.tuple().source) == mapping.remote
}

/// Returns why a packet from inside must not create a mapping, or `None` if it may.
fn refusal_to_open(transport: Transport) -> Option<DropReason> {
    match transport {
        // RFC 5508 REQ-5: an error is dropped if it quotes a packet without a mapping.
        Transport::IcmpError { .. } => Some(DropReason::IcmpUnrelated),
        // The reply answers a query that did not pass a mapping.
        Transport::Echo { request: false } => Some(DropReason::NoMapping),
        // Only a SYN begins a connection (RFC 6146 section 3.5.2.2, state CLOSED). A mapping for
        // any other segment would serve no connection, or one that began elsewhere.
        Transport::Tcp { flags } if Segment::of(flags) != Segment::Syn => {
            Some(DropReason::TcpMidstream)
        }
        // A later fragment has no ports, and passes no function.
        Transport::LaterFragment => Some(DropReason::Fragment),
        Transport::Tcp { .. }
        | Transport::Udp
        | Transport::Echo { request: true }
        | Transport::Other => None,
    }
}
