//! The node as a router, between the links and the pipe.
//!
//! This code is pure. It takes frames and the time, and returns frames and decisions. The driver
//! ([`crate::pipe::driver`]) sends the frames and counts the drops.
//!
//! All nodes of a cluster form one router. On each side they share an Ethernet address and IP
//! addresses. Every node answers ARP requests and neighbour solicitations for these addresses and
//! for the chain's external addresses. Each node has its own table of neighbours ([`neighbours`]).
//!
//! **Invariant:** All nodes give the same answer for a shared address, so the first one may win.
//! Test: `all_nodes_give_the_same_answer_for_a_shared_address`.
//!
//! **Invariant:** A node first asks from its own Ethernet address (`resolution`), so that the
//! answer returns to this node. Test:
//! `address_requests_come_from_the_nodes_own_ethernet_address`.
//!
//! Hosts may send PCP requests to the router (RFC 6887). The router recognizes them, and the pipe
//! answers.
//!
//! The router checks a packet twice. On arrival it checks that the packet is addressed to a router,
//! has hops left and leads to the other side. On departure it finds the next hop and checks the
//! MTU.
//!
//! **Invariant:** An ICMP error about a departing packet passes through the chain. The error quotes
//! the packet as the chain has changed it, and the chain translates it for the original sender.
//! Test: `errors_about_translated_packets_go_through_the_pipe`.

mod announcement;
mod arp;
mod arrival;
pub(crate) mod detours;
mod errors;
mod fragmentation;
mod gateways;
mod groups;
mod interface;
mod kernel_view;
mod leaving;
mod link_change;
mod lists;
mod messages;
pub mod neighbours;
mod presence;
mod requests;
mod resolution;
mod routes;
#[cfg(test)]
mod tests;

use crate::config::router::{RouterConfig, RouterConfigError};
use crate::frame::{Frame, FramePool};
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::headers::ipv4::Ipv4Packet;
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::neighbour;
use crate::packet::{self, Verify};
use crate::router::neighbours::Station;
use crate::verdict::DropReason;
use core::net::Ipv6Addr;
use detours::DetourTable;
use errors::{ErrorLimit, IcmpError};
use gateways::Gateways;
pub(crate) use gateways::NextHop;
use groups::Groups;
use interface::Interface;
use nearstate_placement::Side;
use nearstate_store::pools::spec::BLOCK_PORTS;
use nearstate_store::{Address, Time};
use neighbours::{Neighbours, WAITING_MAX};
use presence::Presence;
use requests::Requests;
use routes::Routes;
use std::collections::VecDeque;
use std::sync::Arc;

/// The usual MTU of Ethernet.
const MTU_USUAL: usize = 1500;
/// Length of the output queue from which a router creates no more frames.
const OUTPUT_MAX: usize = 256;
/// Capacity of the output queue. All waiting packets may enter it at once.
const OUTPUT_ROOM: usize = OUTPUT_MAX + WAITING_MAX;

/// Decision about a frame that has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The pipe processes it.
    ForPipe,
    /// The router has processed it, and sends no answer.
    Taken,
    /// A PCP request from inside (RFC 6887). The pipe answers it.
    Question,
    /// The frame now holds the answer. The caller sends it on the side that the frame came from.
    Answered,
    /// Dropped without an answer.
    Dropped(DropReason),
    /// Dropped. The frame now holds the ICMP error for its sender.
    Refused(DropReason),
}

/// Frames that the router passes to the driver, apart from its answers.
#[derive(Debug)]
pub enum Output {
    /// A frame to send on its side, before this time.
    Send(Frame, Time),
    /// An ICMP error about a packet that the pipe has changed. The pipe processes it like an
    /// arriving frame.
    ForPipe(Frame),
    /// A PCP request. The pipe answers it.
    Question(Frame),
    /// A packet that had left the pipe, and was then dropped.
    Dropped(Frame, DropReason),
}

/// Settings of a router that are not in its configuration.
#[derive(Clone, Copy, Debug)]
pub struct RouterSettings<'a> {
    /// Name of the cluster. The shared Ethernet addresses are derived from it.
    pub cluster: &'a str,
    /// Name of the node. Its own Ethernet addresses are derived from it.
    pub node: &'a str,
    /// MTU of the links inside and outside. The configuration can lower it.
    pub mtu: [usize; 2],
    /// Random number, different in each process.
    pub seed: u64,
}

/// The addresses of a chain that its router answers for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainAddresses {
    /// External addresses of NATs and services.
    pub external: Vec<Address>,
    /// Addresses of services.
    pub services: Vec<Address>,
    /// Whether hosts inside may request port mappings, over IPv4 and IPv6.
    pub answers_pcp: [bool; 2],
}

/// The router of one node.
#[derive(Debug)]
pub struct Router {
    /// Inside, then outside.
    interfaces: [Interface; 2],
    /// IP addresses of the router, each with its Ethernet address.
    own: Vec<(Address, MacAddress)>,
    /// External addresses of the chain, sorted.
    external: Vec<Address>,
    /// Addresses of services, sorted. The router answers pings to them.
    services: Vec<Address>,
    /// Whether an address of the router is also an external address of the chain.
    shares_external: bool,
    /// Whether source NAT uses one of the router's addresses.
    shares_inside: bool,
    /// Whether hosts inside may send PCP requests, over IPv4 and IPv6.
    answers_pcp: [bool; 2],
    presence: Presence,
    /// Whether the router announces nothing, even if it is visible.
    is_muted: bool,
    routes: Routes,
    /// Counts the changes of preferred gateways and of external addresses.
    route_changes: u64,
    neighbours: Neighbours,
    requests: Requests,
    gateways: Gateways,
    /// Whether an answer has arrived at the node's own Ethernet address, inside and outside.
    is_node_mac_delivered: [bool; 2],
    /// Whether another cluster has the shared addresses.
    is_standby: bool,
    groups: Groups,
    error_limit: ErrorLimit,
    /// MTU to which the MSS of TCP connections is clamped, if it is clamped.
    clamp_mss_to: Option<usize>,
    output: VecDeque<Output>,
    detours: Option<Arc<DetourTable>>,
}

impl Router {
    /// Creates a router for a chain with these external addresses.
    ///
    /// Router and chain may share an outside address. The router then answers pings to it, and the
    /// chain gets all other packets.
    ///
    /// # Errors
    /// If an inside address of the router is an external address of the chain.
    pub fn new(
        config: &RouterConfig,
        mut external: Vec<Address>,
        settings: RouterSettings<'_>,
    ) -> Result<Self, RouterConfigError> {
        external.sort_unstable();
        let interfaces =
            [Side::Inside, Side::Outside].map(|side| Interface::new(config, side, settings));
        let mut own = Vec::new();
        for (side, interface) in [Side::Inside, Side::Outside].into_iter().zip(&interfaces) {
            let addresses = config.side(side).addresses.iter().map(|own| own.address.into());
            own.extend(addresses.map(|address| (address, interface.shared_mac)));
            for mac in [interface.shared_mac, interface.node_mac] {
                own.push((Address::from_octets(neighbour::link_local(mac).octets()), mac));
            }
        }
        let is_shared = |address: &&Address| external.binary_search(address).is_ok();
        let mut shared = own.iter().map(|(own, _)| own).filter(is_shared).peekable();
        let shares_external = shared.peek().is_some();
        let inside = &config.inside.addresses;
        if let Some(both) = shared.find(|one| inside.iter().any(|own| own.address == one.ip())) {
            return Err(RouterConfigError::OfChain(both.ip()));
        }
        let mut routes = Routes::new(config);
        let mut neighbours = Neighbours::new(settings.seed);
        for side in [Side::Inside, Side::Outside] {
            for fixed in &config.side(side).neighbours {
                neighbours.add_static(Station { side, address: fixed.address.into() }, fixed.mac);
            }
        }
        let watched = routes.gateways().filter(|gateway| neighbours.last_mac(*gateway).is_none());
        let gateways = Gateways::new(watched, |gateway| routes.has_rival(gateway));
        routes.prefer(|gateway| gateways.reach(gateway));
        let shorter = interfaces[0].mtu.min(interfaces[1].mtu);
        Ok(Self {
            groups: Groups::new(&own, &external, &interfaces),
            interfaces,
            own,
            external,
            services: Vec::new(),
            shares_external,
            shares_inside: false,
            answers_pcp: [false; 2],
            presence: Presence::default(),
            is_muted: false,
            routes,
            route_changes: 0,
            neighbours,
            requests: Requests::new(settings.seed),
            gateways,
            is_node_mac_delivered: [false; 2],
            is_standby: false,
            error_limit: ErrorLimit::new(settings.seed.rotate_left(32)),
            clamp_mss_to: Some(shorter).filter(|it| config.clamp_mss && *it < MTU_USUAL),
            output: VecDeque::with_capacity(OUTPUT_ROOM),
            detours: None,
        })
    }

    /// Returns a router with the same settings, without learned neighbours and pending frames.
    #[must_use]
    pub fn fresh(&self) -> Self {
        let Self { interfaces, shares_external, answers_pcp, clamp_mss_to, .. } = *self;
        let own = self.own.clone();
        let external = self.external.clone();
        let routes = &self.routes;
        Self {
            groups: Groups::new(&own, &external, &interfaces),
            interfaces,
            own,
            external,
            services: self.services.clone(),
            shares_external,
            shares_inside: self.shares_inside,
            answers_pcp,
            presence: Presence::default(),
            is_muted: false,
            routes: routes.clone(),
            route_changes: 0,
            neighbours: self.neighbours.fresh(0),
            requests: Requests::new(0),
            gateways: self.gateways.fresh(),
            is_node_mac_delivered: [false; 2],
            is_standby: false,
            error_limit: ErrorLimit::new(0),
            clamp_mss_to,
            output: VecDeque::new(),
            detours: self.detours.clone(),
        }
    }

    /// Returns the router of another packet thread, with other random numbers. It has the same
    /// settings, and resolves the addresses of the gateways by itself.
    #[must_use]
    pub fn beside(&self, seed: u64) -> Self {
        let mut other = self.fresh();
        other.neighbours = self.neighbours.fresh(seed);
        other.requests = Requests::new(seed);
        other.error_limit = ErrorLimit::new(seed.rotate_left(32));
        other.output = VecDeque::with_capacity(OUTPUT_ROOM);
        other
    }

    /// Lets the pipe answer PCP requests, over IPv4 and IPv6.
    #[must_use]
    pub fn with_pcp(self, answers_pcp: [bool; 2]) -> Self {
        Self { answers_pcp, ..self }
    }

    /// Makes the router answer pings to these addresses of the chain's services.
    #[must_use]
    pub fn with_services(mut self, services: Vec<Address>) -> Self {
        let Self { ref external, answers_pcp, .. } = self;
        let external = external.clone();
        self.set_chain_addresses(ChainAddresses { external, services, answers_pcp });
        self
    }

    /// Replaces the addresses of the chain after a change of the settings. The router announces the
    /// new ones.
    pub fn set_chain_addresses(&mut self, chain: ChainAddresses) {
        let ChainAddresses { mut external, mut services, answers_pcp } = chain;
        external.sort_unstable();
        services.sort_unstable();
        // Source NAT has addresses on the inside, which may be those of the router.
        let is_inside = |address: &&Address| external.binary_search(address).is_err();
        let sources: Vec<Address> = services.iter().filter(is_inside).copied().collect();
        self.shares_inside = sources.iter().any(|source| self.is_own(source));
        external.extend(sources);
        external.sort_unstable();
        if external != self.external {
            self.route_changes += 1;
            self.groups = Groups::new(&self.own, &external, &self.interfaces);
            self.shares_external =
                self.own.iter().any(|(own, _)| external.binary_search(own).is_ok());
        }
        (self.external, self.services, self.answers_pcp) = (external, services, answers_pcp);
    }

    /// Returns the Ethernet address that all nodes share on a side.
    #[must_use]
    pub const fn mac(&self, side: Side) -> MacAddress {
        self.interfaces[side as usize].shared_mac
    }

    /// Returns the Ethernet address that only this node uses on a side.
    #[must_use]
    pub const fn station(&self, side: Side) -> MacAddress {
        self.interfaces[side as usize].node_mac
    }

    const fn interface(&self, side: Side) -> &Interface {
        &self.interfaces[side as usize]
    }

    /// Whether this is an external address of the chain. The first two comparisons exclude most
    /// addresses quickly.
    #[inline]
    fn is_external(&self, address: &Address) -> bool {
        let first = self.external.first();
        let last = self.external.last();
        first.is_some_and(|first| first <= address)
            && last.is_some_and(|last| address <= last)
            && self.external.binary_search(address).is_ok()
    }

    fn is_own(&self, address: &Address) -> bool {
        self.own.iter().any(|(own, _)| own == address)
    }

    /// Queues a PCP request for the pipe. Returns the frame if the queue is full.
    pub(crate) fn keep_question(&mut self, frame: Frame) -> Option<Frame> {
        if self.output.len() >= OUTPUT_MAX {
            return Some(frame);
        }
        self.output.push_back(Output::Question(frame));
        None
    }

    fn write_error(&mut self, now: Time, frame: &mut Frame, error: IcmpError) -> bool {
        let interface = *self.interface(frame.side);
        let ether_type = EthernetFrame::new_unchecked(frame.as_slice()).ether_type();
        let bytes = &frame.as_slice()[IP_AT..];
        if ether_type == ethernet::TYPE_IPV4 {
            let to = Address::v4(Ipv4Packet::new_unchecked(bytes).source().octets());
            let Some(from) = interface.v4 else { return false };
            // Many hosts share an external address, and each has its own port blocks.
            let is_shared = self.is_external(&to);
            let block = if is_shared { source_port(frame) / BLOCK_PORTS } else { 0 };
            self.error_limit.allows(now, &to, block) && errors::write_v4(frame, from, error)
        } else {
            let to = Address::from_octets(Ipv6Packet::new_unchecked(bytes).source().octets());
            self.error_limit.allows(now, &to, 0) && errors::write_v6(frame, interface.v6, error)
        }
    }

    /// Sends an ICMP error about a dropped packet to its sender, through the pipe.
    #[cold]
    fn report_failure(
        &mut self,
        now: Time,
        frame: Frame,
        error: IcmpError,
        reason: DropReason,
        pool: &mut FramePool,
    ) -> (Frame, DropReason) {
        if self.output.len() < OUTPUT_MAX
            && let Some(mut copy) = pool.take()
        {
            copy.bytes[..frame.len.into()].copy_from_slice(frame.as_slice());
            (copy.len, copy.side, copy.is_own) = (frame.len, frame.side, true);
            if self.write_error(now, &mut copy, error) {
                self.output.push_back(Output::ForPipe(copy));
            } else {
                pool.give(copy);
            }
        }
        (frame, reason)
    }

    /// Takes a buffer for a frame that the router sends itself, if the output queue has room.
    fn take_frame(&self, side: Side, pool: &mut FramePool) -> Option<Frame> {
        let has_room = self.output.len() < OUTPUT_MAX;
        let mut frame = has_room.then(|| pool.take()).flatten()?;
        frame.side = side;
        Some(frame)
    }

    /// Returns the next frame to send. Fragments, and packets that waited for their next hop, leave
    /// before later packets.
    #[inline]
    pub fn poll_leaving(&mut self) -> Option<(Frame, Time)> {
        if self.output.is_empty() {
            return None;
        }
        let at = self.output.iter().position(|output| matches!(output, Output::Send(..)))?;
        match self.output.remove(at)? {
            Output::Send(frame, valid_until) => Some((frame, valid_until)),
            _ => unreachable!("`position` checks the variant"),
        }
    }

    /// Returns the next output.
    #[inline]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.output.pop_front()
    }

    /// Returns when to call [`Router::on_deadline`]; `None` for never.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let due = [self.requests.next_deadline(), self.gateways.next_deadline()];
        due.into_iter().chain([self.groups.next_deadline()]).flatten().min()
    }

    /// Sends due group reports and address requests, and drops packets with an unreachable next
    /// hop.
    pub fn on_deadline(&mut self, now: Time, pool: &mut FramePool) {
        while let Some((side, reason)) = self.groups.next_due(now) {
            if let Some(mut frame) = self.take_frame(side, pool) {
                let groups = self.groups.of(side);
                messages::write_report(&mut frame, self.station(side), groups, reason);
                self.output.push_back(Output::Send(frame, Time(u64::MAX)));
            }
        }
        self.resolve_due(now, pool);
    }
}

#[inline]
fn write_macs(frame: &mut Frame, source: MacAddress, to: MacAddress) {
    let mut header = EthernetFrame::new_unchecked(&mut frame.bytes[..]);
    header.set_destination(to);
    header.set_source(source);
}

/// Returns the source port of a frame; 0 if it has none.
#[cold]
fn source_port(frame: &Frame) -> u16 {
    let parsed = packet::parse_with(frame.as_slice(), Verify::Headers);
    parsed.map_or(0, |parsed| parsed.tuple.source.port)
}

#[inline]
fn destination(frame: &Frame) -> Address {
    let bytes = &frame.as_slice()[IP_AT..];
    if EthernetFrame::new_unchecked(frame.as_slice()).ether_type() == ethernet::TYPE_IPV4 {
        Address::v4(Ipv4Packet::new_unchecked(bytes).destination().octets())
    } else {
        Address::from_octets(Ipv6Packet::new_unchecked(bytes).destination().octets())
    }
}

/// Whether a frame tells or asks for the Ethernet address of a neighbour. All packet threads of a
/// node need it.
#[inline]
pub(crate) fn is_neighbour_message(frame: &[u8]) -> bool {
    let Some((header, packet)) = frame.split_first_chunk::<IP_AT>() else { return false };
    let (kind, packet) = match EthernetFrame::new_unchecked(header).ether_type() {
        // A tag with VLAN 0 carries only a priority.
        ethernet::TYPE_VLAN => match packet {
            [_, _, high, low, packet @ ..] => (u16::from_be_bytes([*high, *low]), packet),
            _ => return false,
        },
        kind => (kind, packet),
    };
    match packet.first_chunk::<{ ipv6::HEADER_BYTES }>() {
        Some(header) if kind == ethernet::TYPE_IPV6 => {
            let header = Ipv6Packet::new_unchecked(header);
            header.next_header() == ipv6::PROTOCOL_ICMPV6
                && header.hop_limit() == neighbour::HOP_LIMIT
        }
        _ => kind == ethernet::TYPE_ARP,
    }
}

fn is_link_local(address: &Address) -> bool {
    Ipv6Addr::from(address.octets()).is_unicast_link_local()
}
