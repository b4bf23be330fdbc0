//! The VRF of one tenant: its attachments, routes, neighbours, addresses and limits of errors.
//!
//! Each tenant has one in each packet thread, and `default` is no exception. A VRF knows no other
//! one, so equal addresses of two tenants never meet. [`super::Router`] passes packets between
//! them.

pub(super) mod advertising;
mod announcement;
pub(super) mod arp;
pub(super) mod arrival;
mod changes;
pub(super) mod choice;
mod fragmentation;
pub(super) mod gateways;
pub(super) mod groups;
mod learned;
pub(super) mod leaving;
mod one_side;
pub(super) mod presence;
pub(super) mod refusals;
pub mod report;
pub(super) mod requests;
pub(super) mod resolution;
mod uplinks;
pub(super) mod wire;

use super::edge::{EdgeLink, Treatment};
use super::election::Instances;
use super::errors::ErrorLimit;
use super::interface::Interface;
use super::layout::Layout;
use super::neighbours::{Neighbours, Room};
use super::peers::Sessions;
use super::tenants::{Directory, TenantRouting};
use super::{ChainAddresses, OUTPUT_MAX, Output, Role, messages};
use crate::frame::{AttachmentId, Frame, FramePool, LINKS_MAX, Mark};
use crate::nf::topology::Topology;
use crate::packet::headers::multicast_listener::ReportReason;
use crate::port::LinkStatus;
use crate::verdict::DropReason;
use advertising::Advertising;
pub use announcement::write_announcement;
use changes::LearnedChanges;
use gateways::Gateways;
use groups::Groups;
use nearstate_placement::Side;
use nearstate_store::{Address, TenantId, Time};
use presence::Presence;
use requests::Requests;
use std::collections::VecDeque;
use std::sync::Arc;
use uplinks::Probes;

/// Room that the router wants before it begins a step of a few frames.
const STEP_FRAMES: usize = 4;

/// The routing state of one tenant in one packet thread.
#[derive(Debug)]
pub struct Vrf {
    pub(super) layout: Arc<Layout>,
    pub(super) topology: Topology,
    pub(super) role: Role,
    /// By the number of the attachment: inside, outside, then the further ones.
    pub(super) interfaces: Vec<Interface>,
    /// By the number of the link.
    pub(super) links: [LinkStatus; LINKS_MAX],
    /// Whether the side of a frame names its attachment, and no frame has a tag.
    pub(super) is_plain: bool,
    /// Whether the port notes the interface of each frame.
    pub(super) notes_links: bool,
    has_one_side: bool,
    /// Whether the chain has zones or uplinks, or the router has one side.
    pub(super) has_topology: bool,
    /// The attachment of each uplink of the chain, if the node has it.
    uplinks: Vec<Option<AttachmentId>>,
    /// Whether BGP may have routes, inside and outside.
    pub(super) learns: [bool; 2],
    /// External addresses of the chain, sorted.
    pub(super) external: Vec<Address>,
    /// Addresses of services, sorted. The router answers pings to them.
    pub(super) services: Vec<Address>,
    /// The addresses of source NAT among them.
    pub(super) sources: Vec<Address>,
    /// Whether an address of the router is also an external address of the chain.
    shares_external: bool,
    /// Whether source NAT uses one of the router's addresses.
    pub(super) shares_inside: bool,
    /// Whether hosts inside may send PCP requests, over IPv4 and IPv6.
    pub(super) answers_pcp: [bool; 2],
    pub(super) presence: Presence,
    /// Whether the router announces nothing, even if it is visible.
    pub(super) is_muted: bool,
    /// The attachment with which an announcement goes on when there is room again.
    announcing: Option<AttachmentId>,
    /// The same for the search for other nodes.
    pub(super) probing: Option<AttachmentId>,
    /// Counts the changes of routes, preferred gateways and external addresses.
    pub(super) route_changes: u64,
    learned_changes: LearnedChanges,
    /// The changes of the learned next hops that `gateways` has followed.
    pub(super) watched_changes: Option<u64>,
    pub(super) elections: Instances,
    probes: Probes,
    pub(super) neighbours: Neighbours,
    pub(super) requests: Requests,
    /// Whether a packet has opened a request since the router has noted the deadline.
    pub(super) has_new_request: bool,
    pub(super) gateways: Gateways,
    pub(super) sessions: Sessions,
    advertising: Advertising,
    /// Whether another cluster has the shared addresses.
    pub(super) is_standby: bool,
    pub(super) groups: Groups,
    error_limit: ErrorLimit,
    pub(super) output: VecDeque<Output>,
    /// The tenant that it belongs to.
    pub(super) tenant: TenantId,
    /// Only the VRF of `default` has it. The listed tenants use its outside.
    pub(super) directory: Option<Arc<Directory>>,
    pub(super) edge: Option<EdgeLink>,
    /// The address of the edge in the core. Only the VRF of `default` has it.
    pub(super) loopback: Option<Address>,
    pub(super) treatment: Treatment,
}

impl Vrf {
    /// Creates a VRF that knows neither its chain nor its links.
    pub(super) fn blank(layout: Arc<Layout>, role: Role, seed: u64, tenant: TenantId) -> Self {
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
            has_one_side: false,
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
            watched_changes: None,
            elections: Instances::default(),
            probes: Probes::default(),
            neighbours: Neighbours::with_room(seed, room),
            requests: Requests::with_room(seed, room),
            has_new_request: false,
            gateways: Gateways::default(),
            sessions: Sessions::new(seed),
            advertising: Advertising::new(seed),
            is_standby: false,
            groups: Groups::default(),
            error_limit: ErrorLimit::new(seed.rotate_left(32)),
            output: VecDeque::with_capacity(outputs),
            tenant,
            directory: None,
            edge: None,
            loopback: None,
            treatment: Treatment::default(),
        };
        router.adopt(layout);
        router
    }

    pub(super) fn copy(&self, role: Role, seed: u64) -> Self {
        let mut copy = Self::blank(self.layout.clone(), role, seed, self.tenant);
        copy.copy_links(self);
        let is_external = |address: &&Address| self.sources.binary_search(address).is_err();
        copy.set_chain_addresses(ChainAddresses {
            external: self.external.iter().filter(is_external).copied().collect(),
            services: self.services.clone(),
            answers_pcp: self.answers_pcp,
        });
        copy.set_topology(self.topology.clone());
        copy
    }

    #[doc(hidden)]
    pub const fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    #[inline(always)]
    #[doc(hidden)]
    pub fn interface(&self, attachment: impl Into<AttachmentId>) -> &Interface {
        &self.interfaces[usize::from(attachment.into().0)]
    }

    /// Whether this is an external address of the chain, or of a tenant on this router's outside.
    #[inline]
    pub(super) fn is_external(&self, address: &Address) -> bool {
        self.is_of_chain(address)
            || self.directory.as_ref().is_some_and(|it| it.tenant_of(address).is_some())
    }

    /// Whether this is an external address of the chain. The first two comparisons exclude most
    /// addresses quickly.
    #[inline]
    pub(super) fn is_of_chain(&self, address: &Address) -> bool {
        let first = self.external.first();
        let last = self.external.last();
        first.is_some_and(|first| first <= address)
            && last.is_some_and(|last| address <= last)
            && self.external.binary_search(address).is_ok()
    }

    #[inline]
    pub(super) fn is_own(&self, address: &Address) -> bool {
        self.layout.own(address).is_some() || self.loopback.as_ref() == Some(address)
    }

    /// Whether there is room for a few frames that the router sends itself.
    pub(super) fn has_room(&self, pool: &FramePool) -> bool {
        self.output.len() + STEP_FRAMES <= OUTPUT_MAX && pool.free() >= STEP_FRAMES
    }

    /// Takes a buffer for a frame that the router sends itself, if the output queue has room and
    /// the attachment carries frames.
    pub(super) fn take_frame(
        &self,
        on: impl Into<AttachmentId>,
        pool: &mut FramePool,
    ) -> Option<Frame> {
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

    /// Returns when to call [`Vrf::on_deadline`]; `None` for never.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let due = [
            self.requests.next_deadline(),
            self.gateways.next_deadline(),
            self.groups.next_deadline(),
            self.advertising.next_deadline(),
            self.announcing.or(self.probing).map(|_| Time(0)),
            self.peers_due(),
            self.elections.next_deadline(),
            self.probes.next_deadline(),
        ];
        due.into_iter().flatten().min()
    }

    /// Sends due reports, requests and advertisements, and drops packets with an unreachable next
    /// hop. [`Vrf::serve_peers`] comes first.
    pub(super) fn on_deadline(&mut self, now: Time, pool: &mut FramePool) {
        self.serve_elections(now, pool);
        self.probe_uplinks(now, pool);
        while self.has_room(pool)
            && let Some((attachment, reason)) = self.groups.next_due(now)
        {
            if let Some(mut frame) = self.take_frame(attachment, pool) {
                let groups = self.groups.of(attachment);
                let node = self.interface(attachment).node_mac;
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
    }

    /// Makes the VRF of a tenant, with the state of this one's links.
    pub fn of_tenant(&self, tenant: TenantId, routing: TenantRouting, seed: u64) -> Self {
        let mut router = Self::blank(routing.layout, self.role, seed, tenant);
        (router.presence, router.is_muted) = (self.presence, self.is_muted);
        router.copy_links(self);
        router.set_chain_addresses(routing.addresses);
        router.set_topology(routing.topology);
        router.treatment = routing.treatment;
        router.link_to_edge(self.edge.as_ref());
        router
    }

    /// Queues a frame that the pipe is to process, or returns it if the queue is full.
    pub(super) fn pass_to_pipe(&mut self, frame: Frame) -> Result<(), (Frame, DropReason)> {
        if self.output.len() >= self.output.capacity() {
            return Err((frame, DropReason::OutputFull));
        }
        self.output.push_back(Output::ForPipe(frame));
        Ok(())
    }

    /// Whether an address is outside. Without zones the side of its packet tells.
    #[inline]
    pub(super) fn is_outside(&self, side: Side, address: impl FnOnce() -> Address) -> bool {
        match &self.topology.zones {
            Some(zones) => zones.of(&address()) == zones.outside(),
            None => side == Side::Outside,
        }
    }

    /// Whether a packet that has left has caused frames or a deadline, which the router must take.
    #[inline(always)]
    pub(super) fn has_news(&self) -> bool {
        !self.output.is_empty() || self.has_new_request
    }

    /// Whether other tenants use this VRF's outside, or have used it. Frames have marks then.
    #[inline(always)]
    pub(super) const fn has_tenants(&self) -> bool {
        self.directory.is_some()
    }
}
