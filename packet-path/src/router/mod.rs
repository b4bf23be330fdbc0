//! The node as a router, between the links and the pipe.
//!
//! This code is pure. It takes frames and the time, and returns frames and decisions. The driver
//! ([`crate::pipe::driver`]) sends the frames and counts the drops.
//!
//! All nodes of a cluster form one router. On each attachment they share an Ethernet address and IP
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

mod advertising;
mod announcement;
mod arp;
mod arrival;
mod changes;
mod choice;
#[doc(hidden)]
pub mod detours;
#[doc(hidden)]
pub mod edge;
mod errors;
mod fragmentation;
mod gateways;
mod groups;
mod interface;
mod kernel_view;
#[doc(hidden)]
pub mod layout;
mod leaving;
mod lists;
mod messages;
pub mod neighbours;
#[doc(hidden)]
pub mod peers;
mod presence;
#[doc(hidden)]
pub mod refusals;
#[doc(hidden)]
pub mod report;
mod requests;
mod resolution;
mod routes;
#[doc(hidden)]
pub mod tenants;
#[cfg(test)]
mod tests;
mod wire;

use crate::config::router::{RouterConfig, RouterConfigError};
use crate::frame::{AttachmentId, Frame, FramePool, LINKS_MAX, Mark};
use crate::nf::topology::Topology;
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::headers::ipv4::Ipv4Packet;
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::multicast_listener::ReportReason;
use crate::packet::headers::neighbour;
use crate::port::LinkStatus;
use crate::verdict::DropReason;
use advertising::Advertising;
use changes::LearnedChanges;
use core::net::Ipv6Addr;
use detours::DetourTable;
use errors::ErrorLimit;
use gateways::Gateways;
pub use gateways::NextHop;
use groups::Groups;
use interface::Interface;
pub(crate) use kernel_view::{Hop, Neighbour, Passage};
use layout::{Layout, LayoutParts};
use nearstate_placement::Side;
use nearstate_store::{Address, TenantId, Time};
use neighbours::{Neighbours, Room};
use peers::Sessions;
use presence::Presence;
use refusals::ended::EndedConnections;
use requests::Requests;
use std::collections::VecDeque;
use std::sync::Arc;

/// The usual MTU of Ethernet.
const MTU_USUAL: usize = 1500;
/// Length of the output queue from which a router creates no more frames.
const OUTPUT_MAX: usize = 256;

/// Room that the router wants before it begins a step of a few frames.
const STEP_FRAMES: usize = 4;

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

/// Which of a node's routers this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// That of the first packet thread. It runs BFD, advertises, and reports for all.
    First,
    /// That of another packet thread.
    Further,
    /// A copy that only shows what would happen.
    Copy,
}

/// The router of one node.
#[derive(Debug)]
pub struct Router {
    layout: Arc<Layout>,
    topology: Topology,
    role: Role,
    /// By the number of the attachment: inside, outside, then the further ones.
    interfaces: Vec<Interface>,
    /// By the number of the link.
    links: [LinkStatus; LINKS_MAX],
    /// Whether the side of a frame names its attachment, and no frame has a tag.
    is_plain: bool,
    /// Whether the port notes the interface of each frame.
    notes_links: bool,
    /// Whether the chain has zones or uplinks.
    has_topology: bool,
    /// The attachment of each uplink of the chain, if the node has it.
    uplinks: Vec<Option<AttachmentId>>,
    /// Whether BGP may have routes, inside and outside.
    learns: [bool; 2],
    /// External addresses of the chain, sorted.
    external: Vec<Address>,
    /// Addresses of services, sorted. The router answers pings to them.
    services: Vec<Address>,
    /// The addresses of source NAT among them.
    sources: Vec<Address>,
    /// Whether an address of the router is also an external address of the chain.
    shares_external: bool,
    /// Whether source NAT uses one of the router's addresses.
    shares_inside: bool,
    /// Whether hosts inside may send PCP requests, over IPv4 and IPv6.
    answers_pcp: [bool; 2],
    presence: Presence,
    /// Whether the router announces nothing, even if it is visible.
    is_muted: bool,
    /// The attachment with which an announcement goes on when there is room again.
    announcing: Option<AttachmentId>,
    /// The same for the search for other nodes.
    probing: Option<AttachmentId>,
    /// Counts the changes of routes, preferred gateways and external addresses.
    route_changes: u64,
    learned_changes: LearnedChanges,
    neighbours: Neighbours,
    requests: Requests,
    gateways: Gateways,
    sessions: Sessions,
    advertising: Advertising,
    /// Whether another cluster has the shared addresses.
    is_standby: bool,
    groups: Groups,
    error_limit: ErrorLimit,
    ended: EndedConnections,
    output: VecDeque<Output>,
    detours: Option<Arc<DetourTable>>,
    /// The tenant that this router belongs to.
    tenant: TenantId,
    /// Only the node's own router has them.
    tenants: Option<Box<tenants::Tenants>>,
    edge: Option<edge::EdgeLink>,
    /// The address of the edge in the core. Only the node's own router has it.
    loopback: Option<Address>,
    transports: edge::Transports,
    treatment: edge::Treatment,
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
        external: Vec<Address>,
        settings: RouterSettings<'_>,
    ) -> Result<Self, RouterConfigError> {
        let RouterSettings { cluster, node, .. } = settings;
        let parts = LayoutParts { config, cluster, node, port: None, before: None, exchange: None };
        Self::with_layout(Arc::new(Layout::new(parts)), external, settings)
    }

    /// Does the same as [`Router::new`] for a layout.
    #[doc(hidden)]
    pub fn with_layout(
        layout: Arc<Layout>,
        external: Vec<Address>,
        settings: RouterSettings<'_>,
    ) -> Result<Self, RouterConfigError> {
        layout.check_external(&external)?;
        let mut router = Self::blank(layout, Role::First, settings.seed, Mark::CLUSTER);
        for side in [Side::Inside, Side::Outside] {
            let mtu = Some(settings.mtu[side as usize]);
            router.set_link(side.into(), LinkStatus { mtu, is_down: false });
        }
        router.set_chain_addresses(ChainAddresses { external, ..ChainAddresses::default() });
        Ok(router)
    }

    /// Creates a router that knows neither its chain nor its links.
    fn blank(layout: Arc<Layout>, role: Role, seed: u64, tenant: TenantId) -> Self {
        let room = Room::of(tenant, &layout);
        // All waiting packets may enter the queue at once.
        let outputs = if role == Role::Copy { 0 } else { OUTPUT_MAX + room.waiting };
        let mut router = Self {
            layout: layout.clone(),
            topology: Topology::default(),
            role,
            interfaces: Vec::new(),
            links: [LinkStatus::default(); LINKS_MAX],
            is_plain: true,
            notes_links: false,
            has_topology: false,
            uplinks: Vec::new(),
            learns: [false; 2],
            external: Vec::new(),
            services: Vec::new(),
            sources: Vec::new(),
            shares_external: false,
            shares_inside: false,
            answers_pcp: [false; 2],
            presence: Presence::default(),
            is_muted: false,
            announcing: None,
            probing: None,
            route_changes: 0,
            learned_changes: LearnedChanges::default(),
            neighbours: Neighbours::with_room(seed, room),
            requests: Requests::with_room(seed, room),
            gateways: Gateways::default(),
            sessions: Sessions::new(seed),
            advertising: Advertising::new(seed),
            is_standby: false,
            groups: Groups::default(),
            error_limit: ErrorLimit::new(seed.rotate_left(32)),
            ended: EndedConnections::default(),
            output: VecDeque::with_capacity(outputs),
            detours: None,
            tenant,
            tenants: None,
            edge: None,
            loopback: None,
            transports: edge::Transports::default(),
            treatment: edge::Treatment::default(),
        };
        router.adopt(layout);
        router
    }

    fn copy(&self, role: Role, seed: u64) -> Self {
        let mut copy = Self::blank(self.layout.clone(), role, seed, self.tenant);
        self.layout.link_numbers().for_each(|it| copy.set_link(it, self.links[usize::from(it.0)]));
        let is_external = |address: &&Address| self.sources.binary_search(address).is_err();
        copy.set_chain_addresses(ChainAddresses {
            external: self.external.iter().filter(is_external).copied().collect(),
            services: self.services.clone(),
            answers_pcp: self.answers_pcp,
        });
        copy.set_topology(self.topology.clone());
        copy.detours.clone_from(&self.detours);
        copy
    }

    /// Returns a router with the same settings, without learned neighbours and pending frames.
    #[must_use]
    pub fn fresh(&self) -> Self {
        let mut copy = self.copy(Role::Copy, 0);
        copy.gateways.believe_reports();
        copy
    }

    /// Returns the router of another packet thread, with other random numbers. It has the same
    /// settings, and resolves the addresses of the gateways by itself.
    #[must_use]
    pub fn beside(&self, seed: u64) -> Self {
        self.copy(Role::Further, seed)
    }

    #[doc(hidden)]
    pub const fn layout(&self) -> &Arc<Layout> {
        &self.layout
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

    /// Returns the Ethernet address that all nodes share on a side.
    #[must_use]
    pub const fn mac(&self, side: Side) -> MacAddress {
        self.interfaces.as_slice()[side as usize].shared_mac
    }

    /// Returns the Ethernet address that only this node uses on a side.
    #[must_use]
    pub const fn station(&self, side: Side) -> MacAddress {
        self.interfaces.as_slice()[side as usize].node_mac
    }

    #[inline(always)]
    #[doc(hidden)]
    pub fn interface(&self, attachment: impl Into<AttachmentId>) -> &Interface {
        &self.interfaces[usize::from(attachment.into().0)]
    }

    /// Whether this is an external address of the chain, or of a tenant on this router's outside.
    #[inline]
    fn is_external(&self, address: &Address) -> bool {
        self.is_of_chain(address) || self.tenants.as_ref().is_some_and(|it| it.has_address(address))
    }

    /// Whether this is an external address of the chain. The first two comparisons exclude most
    /// addresses quickly.
    #[inline]
    fn is_of_chain(&self, address: &Address) -> bool {
        let first = self.external.first();
        let last = self.external.last();
        first.is_some_and(|first| first <= address)
            && last.is_some_and(|last| address <= last)
            && self.external.binary_search(address).is_ok()
    }

    #[inline]
    fn is_own(&self, address: &Address) -> bool {
        self.layout.own(address).is_some() || self.loopback.as_ref() == Some(address)
    }

    /// Queues a PCP request for the pipe. Returns the frame if the queue is full.
    pub(crate) fn keep_question(&mut self, frame: Frame) -> Option<Frame> {
        if self.output.len() >= OUTPUT_MAX {
            return Some(frame);
        }
        self.output.push_back(Output::Question(frame));
        None
    }

    /// Whether there is room for a few frames that the router sends itself.
    fn has_room(&self, pool: &FramePool) -> bool {
        self.output.len() + STEP_FRAMES <= OUTPUT_MAX && pool.free() >= STEP_FRAMES
    }

    /// Takes a buffer for a frame that the router sends itself, if the output queue has room and
    /// the attachment carries frames.
    fn take_frame(&self, on: impl Into<AttachmentId>, pool: &mut FramePool) -> Option<Frame> {
        let interface = self.interface(on);
        let side = interface.side.filter(|_| self.output.len() < OUTPUT_MAX)?;
        let mut frame = pool.take()?;
        frame.side = side;
        frame.set_mark(Mark {
            is_on_own_wire: self.tenant != Mark::CLUSTER,
            ..Mark::of(self.tenant)
        });
        self.direct(&mut frame, interface.id);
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
        let due = [
            self.requests.next_deadline(),
            self.gateways.next_deadline(),
            self.groups.next_deadline(),
            self.advertising.next_deadline(),
            self.announcing.or(self.probing).map(|_| Time(0)),
            self.peers_due(),
            self.tenants.as_ref().and_then(|tenants| tenants.next_deadline()),
        ];
        due.into_iter().flatten().min()
    }

    /// Sends due reports, requests, advertisements and packets of sessions, and drops packets with
    /// an unreachable next hop.
    pub fn on_deadline(&mut self, now: Time, pool: &mut FramePool) {
        self.serve_peers(now, pool);
        self.send_edge_packets(now, pool);
        self.send_probes(now, pool);
        while self.has_room(pool)
            && let Some((attachment, reason)) = self.groups.next_due(now)
        {
            if let Some(mut frame) = self.take_frame(attachment, pool) {
                let (groups, node) =
                    (self.groups.of(attachment), self.interface(attachment).node_mac);
                messages::write_report(&mut frame, node, groups, reason);
                self.output.push_back(Output::Send(frame, Time(u64::MAX)));
            }
            if reason == ReportReason::Begins {
                self.announce_node_addresses(attachment, pool);
            }
        }
        self.resolve_due(now, pool);
        self.go_on_announcing(pool);
        self.advertise(now, pool);
        self.serve_tenants(now, pool);
    }
}

#[inline]
fn write_macs(frame: &mut Frame, source: MacAddress, to: MacAddress) {
    let mut header = EthernetFrame::new_unchecked(&mut frame.bytes[..]);
    header.set_destination(to);
    header.set_source(source);
}

/// Gives an IP packet the hop back that its arrival has taken.
#[inline]
fn return_hop(frame: &mut Frame) {
    if EthernetFrame::new_unchecked(frame.as_slice()).ether_type() == ethernet::TYPE_IPV4 {
        Ipv4Packet::new_unchecked(&mut frame.bytes[IP_AT..]).return_hop();
    } else {
        let hops = &mut frame.bytes[IP_AT + ipv6::field::HOP_LIMIT];
        *hops = hops.saturating_add(1);
    }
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

#[inline]
fn source(frame: &Frame) -> Address {
    let bytes = &frame.as_slice()[IP_AT..];
    if EthernetFrame::new_unchecked(frame.as_slice()).ether_type() == ethernet::TYPE_IPV4 {
        Address::v4(Ipv4Packet::new_unchecked(bytes).source().octets())
    } else {
        Address::from_octets(Ipv6Packet::new_unchecked(bytes).source().octets())
    }
}

/// Whether the other packet threads of a node need a frame: it tells or asks for the Ethernet
/// address of a neighbour, or belongs to BFD.
#[inline]
pub(crate) fn is_neighbour_message(frame: &[u8]) -> bool {
    let Some((header, packet)) = frame.split_first_chunk::<IP_AT>() else { return false };
    let (kind, packet) = match EthernetFrame::new_unchecked(header).ether_type() {
        ethernet::TYPE_VLAN => match packet {
            [_, _, high, low, packet @ ..] => (u16::from_be_bytes([*high, *low]), packet),
            _ => return false,
        },
        kind => (kind, packet),
    };
    if peers::is_bfd(kind, packet) {
        return true;
    }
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

fn link_local(mac: MacAddress) -> Address {
    Address::from_octets(neighbour::link_local(mac).octets())
}
