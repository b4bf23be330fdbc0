//! The node as a router, between the links and the pipe.
//!
//! This code is pure. It takes frames and the time, and returns frames and decisions. The driver
//! ([`crate::pipe::driver`]) sends the frames and counts the drops.
//!
//! [`Router`] has what a packet thread has once: the tenants and their directory, detours, the
//! ways to other edges, and ended connections. `vrf` has what each tenant has. `packets` and
//! `events` find the VRFs that a call concerns.
//!
//! All nodes of a cluster form one router. On each attachment they share an Ethernet address and IP
//! addresses. The active node (`election`) answers ARP and neighbour discovery for these and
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

#[doc(hidden)]
pub mod detours;
#[doc(hidden)]
pub mod edge;
#[doc(hidden)]
pub mod election;
#[doc(hidden)]
pub mod ended;
mod errors;
mod events;
mod flow_hash;
mod interface;
mod kernel_view;
#[doc(hidden)]
pub mod layout;
mod lists;
mod messages;
pub mod neighbours;
mod packets;
#[doc(hidden)]
pub mod peers;
mod routes;
#[doc(hidden)]
pub mod tenants;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod vrf;

use crate::config::router::{RouterConfig, RouterConfigError};
use crate::frame::{Frame, FramePool, Mark};
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::headers::ipv4::Ipv4Packet;
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::neighbour;
use crate::port::LinkStatus;
use crate::verdict::DropReason;
use core::net::Ipv6Addr;
use detours::DetourTable;
use ended::EndedConnections;
pub(crate) use kernel_view::{Hop, Neighbour, Passage};
use layout::{Layout, LayoutParts};
use nearstate_placement::Side;
use nearstate_store::{Address, Time};
use std::sync::Arc;
use vrf::Vrf;
pub use vrf::gateways::NextHop;

/// The usual MTU of Ethernet.
const MTU_USUAL: usize = 1500;
/// Length of the output queue from which a router creates no more frames.
const OUTPUT_MAX: usize = 256;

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
    /// The VRF of the tenant `default`. Its output queue also takes the frames of all others.
    #[doc(hidden)]
    pub own: Vrf,
    tenants: Option<Box<tenants::Tenants>>,
    detours: Option<Arc<DetourTable>>,
    ended: EndedConnections,
    transports: edge::Transports,
    /// The changes of the election that the VRFs have followed.
    election_changes: u64,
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
        let mut router =
            Self::around(Vrf::blank(layout, Role::First, settings.seed, Mark::CLUSTER));
        for side in [Side::Inside, Side::Outside] {
            let mtu = Some(settings.mtu[side as usize]);
            router.set_link(side.into(), LinkStatus { mtu, is_down: false });
        }
        router.set_chain_addresses(ChainAddresses { external, ..ChainAddresses::default() });
        Ok(router)
    }

    fn around(own: Vrf) -> Self {
        Self {
            own,
            tenants: None,
            detours: None,
            ended: EndedConnections::default(),
            transports: edge::Transports::default(),
            election_changes: 0,
        }
    }

    fn copy(&self, role: Role, seed: u64) -> Self {
        Self { detours: self.detours.clone(), ..Self::around(self.own.copy(role, seed)) }
    }

    /// Returns a router with the same settings, without learned neighbours and pending frames.
    #[must_use]
    pub fn fresh(&self) -> Self {
        let mut copy = self.copy(Role::Copy, 0);
        copy.own.believe_reports();
        copy
    }

    /// Returns the router of another packet thread, with other random numbers. It has the same
    /// settings, and resolves the addresses of the gateways by itself.
    #[must_use]
    pub fn beside(&self, seed: u64) -> Self {
        self.copy(Role::Further, seed)
    }

    /// Lets the pipe answer PCP requests, over IPv4 and IPv6.
    #[must_use]
    pub fn with_pcp(mut self, answers_pcp: [bool; 2]) -> Self {
        self.own.answers_pcp = answers_pcp;
        self
    }

    /// Makes the router answer pings to these addresses of the chain's services.
    #[must_use]
    pub fn with_services(mut self, services: Vec<Address>) -> Self {
        let Vrf { ref external, answers_pcp, .. } = self.own;
        let external = external.clone();
        self.set_chain_addresses(ChainAddresses { external, services, answers_pcp });
        self
    }

    /// Returns the Ethernet address that all nodes share on a side.
    #[must_use]
    pub const fn mac(&self, side: Side) -> MacAddress {
        self.own.interfaces.as_slice()[side as usize].shared_mac
    }

    /// Returns the Ethernet address that only this node uses on a side.
    #[must_use]
    pub const fn station(&self, side: Side) -> MacAddress {
        self.own.interfaces.as_slice()[side as usize].node_mac
    }

    #[doc(hidden)]
    pub const fn layout(&self) -> &Arc<Layout> {
        &self.own.layout
    }

    /// Queues a PCP request for the pipe. Returns the frame if the queue is full.
    pub(crate) fn keep_question(&mut self, frame: Frame) -> Option<Frame> {
        if self.own.output.len() >= OUTPUT_MAX {
            return Some(frame);
        }
        self.own.output.push_back(Output::Question(frame));
        None
    }

    /// Returns the next frame to send. Fragments, and packets that waited for their next hop, leave
    /// before later packets.
    #[inline]
    pub fn poll_leaving(&mut self) -> Option<(Frame, Time)> {
        if self.own.output.is_empty() {
            return None;
        }
        let at = self.own.output.iter().position(|output| matches!(output, Output::Send(..)))?;
        match self.own.output.remove(at)? {
            Output::Send(frame, valid_until) => Some((frame, valid_until)),
            _ => unreachable!("`position` checks the variant"),
        }
    }

    /// Returns the next output.
    #[inline]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.own.output.pop_front()
    }

    /// Returns when to call [`Router::on_deadline`]; `None` for never.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        if self.has_edge_packets() || self.waiting_sockets().is_some() {
            return Some(Time(0));
        }
        let of_tenants = self.tenants.as_ref().and_then(|tenants| tenants.next_deadline());
        self.own.next_deadline().into_iter().chain(of_tenants).min()
    }

    /// Sends due reports, requests, advertisements and packets of sessions, and drops packets with
    /// an unreachable next hop.
    pub fn on_deadline(&mut self, now: Time, pool: &mut FramePool) {
        self.own.serve_peers(now, pool);
        self.send_edge_packets(now, pool);
        self.send_for_sockets(now, pool);
        self.own.on_deadline(now, pool);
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

#[inline(always)]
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
/// address of a neighbour, or belongs to BFD or the election.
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
    if peers::is_bfd(kind, packet) || election::is_election(kind, packet) {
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
