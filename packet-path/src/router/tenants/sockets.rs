//! Carries the connections that a node itself opens for a tenant. Only the tenant's VRF reaches
//! its servers, because other tenants may have the same addresses.
//!
//! They leave from the router's shared address, so any node may get an answer. Its port tells
//! which node waits for it. No list, policer, quota or chain applies to these packets.

use crate::config::chain::ChainConfig;
use crate::edge_drop::EdgeDrop;
use crate::frame::{AttachmentId, BURST_MAX, Frame, FramePool};
use crate::packet::parsed::{Parsed, Transport};
use crate::router::Vrf;
use crate::router::edge::SessionLanes;
use crate::router::layout::Layout;
use crate::router::neighbours::Station;
use crate::router::{Arrival, Output, Role, Router};
use core::net::IpAddr;
use core::ops::Range;
use nearstate_routing::edge::TableId;
use nearstate_store::{Address, Endpoint, TenantId, Time};
use std::sync::Arc;

/// The source ports of sockets. Source NAT, which may share the address, gives out none of them.
pub const SOCKET_PORTS: Range<u16> = 640..1024;

/// The sockets of one tenant, as its VRF knows them.
#[derive(Clone, Debug)]
pub struct Sockets {
    lanes: Arc<SessionLanes>,
    /// The endpoints that they contact, sorted.
    servers: Arc<[Endpoint]>,
    /// Whether they contact others too, which only DNS names.
    has_feeds: bool,
}

impl Sockets {
    /// Returns `None` if the chain contacts no server. All tenants of a node share the lanes.
    pub fn of(chain: &ChainConfig, lanes: Option<&Arc<SessionLanes>>) -> Option<Self> {
        let mut servers = Vec::from_iter(chain.contacted_servers());
        servers.sort_unstable();
        let lanes = lanes.filter(|_| chain.contacts_servers())?.clone();
        Some(Self { lanes, servers: servers.into(), has_feeds: chain.fetches() })
    }

    pub(super) const fn lanes(&self) -> &Arc<SessionLanes> {
        &self.lanes
    }
}

impl Layout {
    /// Returns the router's address for a socket. Without a static route it is that of inside.
    pub fn socket_source(&self, to: IpAddr) -> Option<IpAddr> {
        let address = Address::from(to);
        let routes = self.routes.all().filter(|route| route.to.holds(&address));
        let route = routes.max_by_key(|route| route.to.length());
        let attachment = route.map_or(AttachmentId(0), |route| route.attachment);
        let hop = Station::new(attachment, route.and_then(|it| it.via).unwrap_or(address));
        let of_network = self.routes.own_address_towards(hop).map(|own| own.ip());
        let all = self.attachment(attachment)?.config.addresses.iter().map(|own| own.address);
        let is_global = |own: &IpAddr| !matches!(own, IpAddr::V6(it) if it.is_unicast_link_local());
        of_network
            .into_iter()
            .chain(all)
            .find(|own| own.is_ipv4() == to.is_ipv4() && is_global(own))
    }
}

impl Router {
    /// Returns the lanes if packets wait for this router. Only the first packet thread sends them.
    #[inline]
    pub(in crate::router) fn waiting_sockets(&self) -> Option<&Arc<SessionLanes>> {
        let lanes = self.tenants.as_ref()?.socket_lanes.as_ref()?;
        (self.own.role == Role::First && lanes.has_outgoing()).then_some(lanes)
    }

    /// Sends the waiting packets, each by the VRF of its tenant. Returns those that cannot leave.
    pub(in crate::router) fn send_for_sockets(&mut self, now: Time, pool: &mut FramePool) {
        let Some(lanes) = self.waiting_sockets().cloned() else { return };
        for _ in 0..BURST_MAX {
            let has_sent = self.own.has_room(pool)
                && lanes.take(|table, packet| {
                    let send = |vrf: &mut Vrf| vrf.send_for_socket(now, packet, pool);
                    if self.with_tenant(TenantId(table.0), send) != Some(true) {
                        lanes.strand(table, packet);
                    }
                });
            if !has_sent {
                return;
            }
        }
    }
}

impl Vrf {
    /// Takes a verified packet to this router, if it belongs to a socket.
    pub(in crate::router) fn on_socket_packet(
        &self,
        frame: &mut Frame,
        parsed: &Parsed,
    ) -> Option<Arrival> {
        let sockets = self.treatment.sockets.as_ref()?;
        let is_answer = matches!(parsed.transport, Transport::Tcp { .. } | Transport::Udp)
            && SOCKET_PORTS.contains(&parsed.tuple.destination.port)
            && (sockets.has_feeds || sockets.servers.binary_search(&parsed.tuple.source).is_ok());
        if !is_answer {
            return None;
        }
        let packet = &frame.as_slice()[parsed.ip.into()..parsed.end.into()];
        let is_taken =
            self.role == Role::Copy || sockets.lanes.deliver(TableId(self.tenant.0), packet);
        Some(match is_taken {
            true => Arrival::Taken,
            false => Arrival::Dropped(frame.note_drop(EdgeDrop::SessionQueue)),
        })
    }

    /// Returns whether this node has a way to the server.
    fn send_for_socket(&mut self, now: Time, packet: &[u8], pool: &mut FramePool) -> bool {
        let Some((frame, hop)) = self.route_own_packet(packet, pool) else { return false };
        let Some(hop) = hop.ok().filter(|hop| !self.interface(hop.attachment).is_down) else {
            pool.give(frame);
            return false;
        };
        // The shared Ethernet address would draw a switch's traffic to each prober in turn.
        if let Err((frame, why)) = self.send_own_packet(now, (frame, hop), |it| it.node_mac, pool) {
            self.output.push_back(Output::Dropped(frame, why));
        }
        true
    }
}
