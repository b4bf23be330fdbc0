//! Steering: decides a packet's slot by `steer_hash` and the affinity. Nodes, steerers and the
//! demo's driver share this one definition. Tables use another hash, so the slot of a key says
//! nothing about its place in a table.
//!
//! The hash is MurmurHash3 x86-32 over whole 32-bit words with the cluster's seed. It is small
//! enough for an XDP program and has published test vectors.
//!
//! **Invariant:** Behind a NAT, the outside host decides the slot of a packet without ports,
//! because no port names the inside host. Test:
//! `without_ports_both_directions_have_the_slot_of_the_outside_host`.

use crate::steering::flow::{FlowKey, FlowTuple, Side};
use crate::steering::service_map::{Balanced, ServiceMap};
use crate::steering::static_map::StaticMap;
use nearstate_store::pools::spec::FIRST_PORT;
use nearstate_store::{Address, Endpoint, PoolId, PoolSpec, SlotId, TenantId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Largest number of slots of a cluster.
pub const SLOTS_MAX: u32 = 65_536;
const _: () = assert!(SLOTS_MAX as usize == crate::limits::SLOTS_MAX);

/// The slots over which the connections to one remote host spread, if each has a mapping. With
/// more, a slot would have too few ports for that host.
const SLOTS_OF_REMOTE: u32 = 64;

/// Which part of a packet decides its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Affinity {
    /// The canonical five-tuple. Both directions of a flow have one slot.
    FiveTuple,
    /// The inside host. A packet from outside to a NAT address has the slot of its port block, or
    /// of the inside host of its static mapping. For protocols without ports the outside host
    /// decides.
    InsideHost,
    /// The outside endpoint. Load balancers need this: their clients are outside, and answers come
    /// from a backend that the client never addressed.
    OutsideEndpoint,
}

/// Computes MurmurHash3 x86-32 of the words, taken as their little-endian bytes.
#[must_use]
#[inline]
pub fn steer_hash(seed: u32, words: &[u32]) -> u32 {
    let mut hash = seed;
    for word in words {
        let mixed = word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593);
        hash = (hash ^ mixed).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64);
    }
    hash ^= (words.len() * 4) as u32;
    hash = (hash ^ (hash >> 16)).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ (hash >> 13)).wrapping_mul(0xc2b2_ae35);
    hash ^ (hash >> 16)
}

/// Everything that decides a packet's slot. Equal on every node and steerer of a cluster.
#[derive(Clone, Debug)]
pub struct Steering {
    seed: u32,
    slots: u32,
    first_slot: u16,
    affinity: Affinity,
    pools: Vec<PoolSpec>,
    static_map: StaticMap,
    /// Exceptions from the affinity, for a load balancer beside a NAT or with source NAT.
    service_map: Option<Arc<ServiceMap>>,
    /// The NAT with a mapping for each connection, which is another exception.
    connections_of: Option<PoolId>,
    has_exceptions: bool,
    /// The bits of an IPv6 address that identify the subscriber. All packets of a subscriber have
    /// one slot.
    subscriber_mask: [u32; 4],
}

impl Steering {
    /// Creates the steering of a cluster with `slots` slots.
    ///
    /// # Panics
    /// If `slots` is not a power of two up to 65,536. Configurations are checked before this call.
    #[must_use]
    pub fn new(seed: u32, slots: u32, affinity: Affinity, pools: Vec<PoolSpec>) -> Self {
        assert!(slots.is_power_of_two(), "slots are a power of two");
        assert!(slots <= SLOTS_MAX, "a slot number has 16 bits");
        let mask = pools.iter().map(PoolSpec::subscriber_mask).min().unwrap_or(u128::MAX);
        let subscriber_mask = words_of(&Address::from_octets(mask.to_be_bytes()));
        let static_map = StaticMap::default();
        Self {
            seed,
            slots,
            first_slot: 0,
            affinity,
            pools,
            static_map,
            service_map: None,
            connections_of: None,
            has_exceptions: false,
            subscriber_mask,
        }
    }

    /// Lets the slots begin at a multiple of their number, for a tenant.
    #[must_use]
    pub fn with_first_slot(self, SlotId(first_slot): SlotId) -> Self {
        Self { first_slot, ..self }
    }

    /// Adds the static mappings of a NAT.
    #[must_use]
    pub fn with_static_map(self, static_map: StaticMap) -> Self {
        Self { static_map, ..self }
    }

    /// Sets the endpoints of a load balancer that the affinity alone does not serve.
    #[must_use]
    pub fn with_service_map(self, service_map: Option<Arc<ServiceMap>>) -> Self {
        let has_exceptions = service_map.is_some() || self.connections_of.is_some();
        Self { service_map, has_exceptions, ..self }
    }

    /// Sets the NAT with a mapping for each connection. The remote host and six bits of the other
    /// end's port then decide the slot of an IPv4 flow. That NAT keeps these bits.
    #[doc(hidden)]
    #[must_use]
    pub fn with_connections_of(self, connections_of: Option<PoolId>) -> Self {
        let has_exceptions = self.service_map.is_some() || connections_of.is_some();
        Self { connections_of, has_exceptions, ..self }
    }

    /// The NAT of [`Steering::with_connections_of`].
    #[doc(hidden)]
    #[must_use]
    pub const fn connections_of(&self) -> Option<PoolId> {
        self.connections_of
    }

    /// Returns a port with which a connection has the same slot as with `own`. Consecutive numbers
    /// give all such ports.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn port_like(&self, own: u16, number: u16) -> u16 {
        let slots = self.slots.min(SLOTS_OF_REMOTE) as u16;
        (number & !1).wrapping_mul(slots) | own & (slots - 1) << 1 | number & 1
    }

    /// Returns how many ports of [`Steering::port_like`] a NAT may take.
    #[doc(hidden)]
    #[must_use]
    pub fn ports_of_slot(&self) -> u32 {
        (u32::from(u16::MAX - FIRST_PORT) + 1) / self.slots.min(SLOTS_OF_REMOTE)
    }

    /// The endpoints of [`Steering::with_service_map`].
    #[must_use]
    #[inline]
    pub fn service_map(&self) -> Option<&ServiceMap> {
        self.service_map.as_deref()
    }

    /// Seed of the hash.
    #[must_use]
    pub const fn seed(&self) -> u32 {
        self.seed
    }

    /// Number of slots of the cluster.
    #[must_use]
    pub const fn slots(&self) -> u32 {
        self.slots
    }

    /// Which part of a packet decides its slot.
    #[must_use]
    pub const fn affinity(&self) -> Affinity {
        self.affinity
    }

    /// The NAT pools.
    #[must_use]
    pub fn pools(&self) -> &[PoolSpec] {
        &self.pools
    }

    /// The static mappings of the NATs.
    #[must_use]
    pub const fn static_map(&self) -> &StaticMap {
        &self.static_map
    }

    /// The part of an IPv6 host's address that is hashed, as little-endian words.
    #[must_use]
    pub const fn subscriber_mask(&self) -> [u32; 4] {
        self.subscriber_mask
    }

    /// The slot of a packet with this tuple that arrives on this side.
    ///
    /// A later fragment shows no ports. With ports 0 this is the slot of the record of its
    /// datagram. Later fragments to a NAT address are spread by their sources, because no port
    /// tells which inside host they are for.
    #[must_use]
    #[inline(always)]
    pub fn slot(&self, tenant: TenantId, side: Side, tuple: &FlowTuple) -> SlotId {
        if !self.has_exceptions {
            return self.slot_by_affinity(tenant, side, tuple);
        }
        let balanced = self.service_map().and_then(|map| map.classify(side, tuple));
        self.slot_in_branch(balanced, tenant, side, tuple)
    }

    /// The slot of a packet that belongs to the load balancer for this reason, or else to the NAT.
    #[must_use]
    #[inline(never)]
    pub fn slot_in_branch(
        &self,
        balanced: Option<Balanced>,
        tenant: TenantId,
        side: Side,
        tuple: &FlowTuple,
    ) -> SlotId {
        let outer = if side == Side::Inside { &tuple.destination } else { &tuple.source };
        match balanced {
            None => match self.connections_of.and_then(|nat| self.near_port(nat, side, tuple)) {
                Some(port) => {
                    // Linux gives its outgoing connections only even ports.
                    let step = u32::from(port >> 1) % SLOTS_OF_REMOTE;
                    self.mask(u32::from(self.slot_of_host(tenant, &outer.address).0) + step)
                }
                None => self.slot_by_affinity(tenant, side, tuple),
            },
            Some(Balanced::SourcePort) => self.mask(outer.port.into()),
            Some(_) => self.slot_of_endpoint(tenant, tuple.protocol, outer),
        }
    }

    /// Returns the inside or external port of an IPv4 flow, unless the flow belongs to a NAT64.
    fn near_port(&self, nat: PoolId, side: Side, tuple: &FlowTuple) -> Option<u16> {
        let to = tuple.destination.ipv4().filter(|_| tuple.has_ports())?;
        if side == Side::Inside {
            return Some(tuple.source.port);
        }
        if let Some(inside) = self.static_map.inside_of(tuple.protocol, &tuple.destination) {
            return inside.ipv4().map(|_| inside.port);
        }
        let port = tuple.destination.port;
        let mut others = self.pools.iter().filter(|pool| pool.nat() != nat && pool.holds(to));
        (!others.any(|pool| port == 0 || pool.slot_of(to, port).is_some())).then_some(port)
    }

    #[inline(always)]
    fn slot_by_affinity(&self, tenant: TenantId, side: Side, tuple: &FlowTuple) -> SlotId {
        let affinity = match self.affinity {
            Affinity::InsideHost if !tuple.has_ports() => Affinity::OutsideEndpoint,
            affinity => affinity,
        };
        match (affinity, side) {
            (Affinity::FiveTuple, _) => self.slot_of_flow(&FlowKey::canonical(tenant, tuple)),
            (Affinity::InsideHost, Side::Inside) => {
                self.slot_of_host(tenant, &tuple.source.address)
            }
            (Affinity::InsideHost, Side::Outside) => {
                let destination = &tuple.destination;
                if !self.static_map.is_empty()
                    && let Some(host) = self.static_map.inside_of(tuple.protocol, destination)
                {
                    return self.slot_of_host(tenant, &host.address);
                }
                let Some(v4) = destination.ipv4() else {
                    return self.slot_of_host(tenant, &destination.address);
                };
                match self.pools.iter().find_map(|pool| pool.slot_of(v4, destination.port)) {
                    Some(slot) => slot,
                    None if destination.port == 0 && self.pools.iter().any(|p| p.holds(v4)) => {
                        self.slot_of_flow(&FlowKey::canonical(tenant, tuple))
                    }
                    None => self.slot_of_host(tenant, &destination.address),
                }
            }
            (Affinity::OutsideEndpoint, Side::Inside) => {
                self.slot_of_endpoint(tenant, tuple.protocol, &tuple.destination)
            }
            (Affinity::OutsideEndpoint, Side::Outside) => {
                self.slot_of_endpoint(tenant, tuple.protocol, &tuple.source)
            }
        }
    }

    /// Returns the slot that the flows of an inside host have behind a NAT.
    #[must_use]
    #[inline(always)]
    pub fn slot_of_host(&self, tenant: TenantId, address: &Address) -> SlotId {
        let [a, b, c, d] = words_of(address);
        let mask = &self.subscriber_mask;
        let hash = |[a, b, c, d]: [u32; 4]| steer_hash(self.seed, &[a, b, c, d, tenant.0.into()]);
        self.mask(match address.ipv4() {
            // With the constant words of IPv4, the compiler does most of the work.
            Some(v4) => hash(words_of(&Address::v4(v4.octets()))),
            None => hash([a & mask[0], b & mask[1], c & mask[2], d & mask[3]]),
        })
    }

    #[inline]
    fn slot_of_endpoint(&self, tenant: TenantId, protocol: u8, end: &Endpoint) -> SlotId {
        let [a, b, c, d] = words_of(&end.address);
        let tenant_and_protocol = u32::from(tenant.0) << 8 | u32::from(protocol);
        self.mask(steer_hash(self.seed, &[a, b, c, d, u32::from(end.port), tenant_and_protocol]))
    }

    #[inline]
    fn slot_of_flow(&self, key: &FlowKey) -> SlotId {
        let [a, b, c, d] = words_of(&key.low.address);
        let [e, f, g, h] = words_of(&key.high.address);
        let ports = u32::from(key.low.port) << 16 | u32::from(key.high.port);
        let tenant_and_protocol = u32::from(key.tenant.0) << 8 | u32::from(key.protocol);
        self.mask(steer_hash(self.seed, &[a, b, c, d, e, f, g, h, ports, tenant_and_protocol]))
    }

    /// Returns the slot that the lowest bits of a number select.
    #[inline]
    #[must_use]
    pub const fn mask(&self, hash: u32) -> SlotId {
        SlotId((hash & (self.slots - 1)) as u16 | self.first_slot)
    }
}

/// Splits an address into little-endian words.
#[inline]
const fn words_of(address: &Address) -> [u32; 4] {
    let [low, high] = address.words();
    [low as u32, (low >> 32) as u32, high as u32, (high >> 32) as u32]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steering::static_map::StaticMapping;
    use nearstate_store::PoolId;

    #[test]
    fn steer_hash_is_murmur3() {
        // Published test vectors of MurmurHash3_x86_32 for whole words.
        assert_eq!(steer_hash(0, &[]), 0);
        assert_eq!(steer_hash(1, &[]), 0x514e_28b7);
        assert_eq!(steer_hash(0, &[0xffff_ffff]), 0x7629_3b50);
        assert_eq!(steer_hash(0, &[0x8765_4321]), 0xf55b_516b);
        assert_eq!(steer_hash(0x5082_edee, &[0x8765_4321]), 0x2362_f9de);
        assert_eq!(steer_hash(0, &[0]), 0x2362_f9de);
    }

    fn tuple() -> FlowTuple {
        FlowTuple {
            protocol: 17,
            source: Endpoint::v4([10, 0, 0, 1], 1000),
            destination: Endpoint::v4([192, 0, 2, 1], 53),
        }
    }

    #[test]
    fn both_directions_agree_on_five_tuple_and_on_the_outside_endpoint() {
        for affinity in [Affinity::FiveTuple, Affinity::OutsideEndpoint] {
            let steering = Steering::new(7, 1024, affinity, vec![]);
            let out = steering.slot(TenantId(0), Side::Inside, &tuple());
            let back = steering.slot(TenantId(0), Side::Outside, &tuple().reversed());
            assert_eq!(out, back, "{affinity:?}");
        }
    }

    #[test]
    fn a_packet_to_a_static_mapping_goes_to_the_slot_of_its_host() {
        let addresses = (0..8).map(|i| [198, 19, 0, i].into()).collect();
        let pool = PoolSpec::new(PoolId(0), addresses, 1024, 4).unwrap();
        let mapping = StaticMapping {
            external: [198, 19, 0, 1].into(),
            inside: [10, 0, 0, 1].into(),
            port: Some((17, 443, 1000)),
        };
        let steering = Steering::new(7, 1024, Affinity::InsideHost, vec![pool])
            .with_static_map(StaticMap::new(&[mapping]).unwrap());
        let inwards = FlowTuple {
            protocol: 17,
            source: tuple().destination,
            destination: Endpoint::v4([198, 19, 0, 1], 443),
        };
        let host = steering.slot(TenantId(0), Side::Inside, &tuple());
        assert_eq!(steering.slot(TenantId(0), Side::Outside, &inwards), host);
        let other = FlowTuple { protocol: 6, ..inwards };
        assert_ne!(steering.slot(TenantId(0), Side::Outside, &other), host);
    }

    #[test]
    fn later_fragments_from_inside_go_with_their_host_and_those_to_a_nat_are_spread() {
        let addresses = (0..8).map(|i| [198, 19, 0, i].into()).collect();
        let pool = PoolSpec::new(PoolId(0), addresses, 1024, 4).unwrap();
        let steering = Steering::new(7, 1024, Affinity::InsideHost, vec![pool]);
        let portless = |end: Endpoint| Endpoint { port: 0, ..end };
        let FlowTuple { source, destination, .. } = tuple();
        let later =
            FlowTuple { source: portless(source), destination: portless(destination), ..tuple() };
        let host = steering.slot(TenantId(0), Side::Inside, &tuple());
        assert_eq!(steering.slot(TenantId(0), Side::Inside, &later), host);
        let slots: std::collections::BTreeSet<SlotId> = (0..64)
            .map(|sender| {
                let source = Endpoint::v4([192, 0, 2, sender], 0);
                let inwards =
                    FlowTuple { source, destination: Endpoint::v4([198, 19, 0, 1], 0), ..later };
                steering.slot(TenantId(0), Side::Outside, &inwards)
            })
            .collect();
        assert!(slots.len() > 48, "{}", slots.len());
        // An address that is not the NAT's belongs to the slot of its host, with or without ports.
        let untranslated = later.reversed();
        assert_eq!(steering.slot(TenantId(0), Side::Outside, &untranslated), host);
    }

    #[test]
    fn without_ports_both_directions_have_the_slot_of_the_outside_host() {
        let addresses = (0..8).map(|i| [198, 19, 0, i].into()).collect();
        let pool = PoolSpec::new(PoolId(0), addresses, 1024, 4).unwrap();
        let steering = Steering::new(7, 1024, Affinity::InsideHost, vec![pool]);
        let remote = Endpoint::v4([192, 0, 2, 1], 0);
        let outwards = |host| FlowTuple {
            protocol: 50,
            source: Endpoint::v4([10, 0, 0, host], 0),
            destination: remote,
        };
        let slot = steering.slot(TenantId(0), Side::Inside, &outwards(1));
        assert_eq!(steering.slot(TenantId(0), Side::Inside, &outwards(2)), slot);
        for to in [Endpoint::v4([198, 19, 0, 1], 0), Endpoint::v4([10, 0, 0, 1], 0)] {
            let inwards = FlowTuple { protocol: 50, source: remote, destination: to };
            assert_eq!(steering.slot(TenantId(0), Side::Outside, &inwards), slot, "{to}");
        }
    }

    #[test]
    fn all_hosts_of_a_subscriber_have_one_slot() {
        let pool = PoolSpec::new(PoolId(1), vec![[198, 19, 1, 0].into()], 16, 4).unwrap();
        let pool = pool.with_subscriber_bits(64).unwrap();
        let steering = Steering::new(7, 16, Affinity::InsideHost, vec![pool]);
        let slot_of = |host: u128| {
            let source = Endpoint::new(core::net::Ipv6Addr::from_bits(host).into(), 1000);
            steering.slot(TenantId(0), Side::Inside, &FlowTuple { source, ..tuple() })
        };
        let home = 0x2001_0db8_u128 << 96;
        assert!((0..64).all(|host| slot_of(home | host << 50) == slot_of(home)));
        assert!((1..64).any(|other| slot_of(home | other << 64) != slot_of(home)));
    }

    #[test]
    fn an_answer_to_a_nat_port_goes_to_the_slot_that_gave_the_port() {
        let addresses = (0..8).map(|i| [198, 19, 0, i].into()).collect();
        let pool = PoolSpec::new(PoolId(0), addresses, 1024, 4).unwrap();
        let steering = Steering::new(7, 1024, Affinity::InsideHost, vec![pool.clone()]);
        let slot = steering.slot(TenantId(0), Side::Inside, &tuple());
        let (address, port) = pool.block_start(pool.blocks_of(slot).start);
        let answer = FlowTuple {
            protocol: 17,
            source: tuple().destination,
            destination: Endpoint::v4(address.octets(), port + 13),
        };
        assert_eq!(steering.slot(TenantId(0), Side::Outside, &answer), slot);
        let untranslated = steering.slot(TenantId(0), Side::Outside, &tuple().reversed());
        assert_eq!(untranslated, slot);
    }
}
