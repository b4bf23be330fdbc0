//! What a router tells operators: its routes, its neighbours, and the way of a traced packet.

use super::choice::{Choice, Origin, Scope};
use super::wire;
use crate::frame::{AttachmentId, Frame};
use crate::nf::topology::Zones;
use crate::packet::headers::{ethernet, ipv4, ipv6};
use crate::packet::prefix::Prefix;
use crate::router::layout::Attachment;
use crate::router::layout::{BfdStanding, UNTAGGED};
use crate::router::neighbours::{KnownNeighbour, Station};
use crate::router::routes::Route;
use crate::router::{IP_AT, Vrf, destination, source};
use core::fmt;
use core::net::IpAddr;
use nearstate_placement::Side;
use nearstate_store::{Address, Time};

/// A route, as operators see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedRoute {
    pub prefix: Prefix,
    /// `connected`, `static` or `learned`.
    pub origin: &'static str,
    pub attachment: String,
    /// `None` if the destination is on the link.
    pub via: Option<IpAddr>,
    /// `up`, `idle`, `link-down`, `bfd-down`, `silent`, `unresolved` or `blackhole`.
    pub state: &'static str,
}

impl NamedRoute {
    pub fn is_up(&self) -> bool {
        [UP, BLACKHOLE].contains(&self.state)
    }
}

impl fmt::Display for NamedRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { prefix, origin, attachment, via, .. } = self;
        if self.state == BLACKHOLE {
            return write!(f, "{prefix} ({origin}), a blackhole");
        }
        write!(f, "{prefix} ({origin}) on the attachment {attachment}")?;
        via.map_or(Ok(()), |via| write!(f, ", next hop {via}"))
    }
}

/// A route of the configuration.
pub struct FixedRoute {
    pub route: NamedRoute,
    /// Whether it wins against the other routes of the configuration to its prefix.
    pub is_preferred: bool,
}

const UP: &str = "up";
const BLACKHOLE: &str = "blackhole";

impl Vrf {
    /// Returns `up`, or why an attachment or a next hop on it carries nothing.
    pub fn state_of(&self, attachment: AttachmentId, via: Option<Address>) -> &'static str {
        let interface = self.interfaces.get(usize::from(attachment.0));
        let Some(interface) = interface.filter(|it| it.side.is_some()) else { return "idle" };
        let hop = via.map(|via| Station::new(attachment, via));
        match hop.and_then(|hop| self.layout.gateway(hop)) {
            _ if hop.is_some_and(Station::is_blackhole) => BLACKHOLE,
            _ if interface.is_down => "link-down",
            _ if hop.is_some_and(|hop| self.gateways.is_silent(hop)) => "silent",
            Some(it) if it.has_bfd && it.status.bfd() == BfdStanding::Down => "bfd-down",
            _ => UP,
        }
    }

    fn name_route(
        &self,
        prefix: Prefix,
        origin: Origin,
        attachment: AttachmentId,
        via: Option<Address>,
    ) -> NamedRoute {
        NamedRoute {
            prefix,
            origin: match origin {
                Origin::Connected => "connected",
                Origin::Static => "static",
                Origin::Learned => "learned",
            },
            attachment: self.layout.name_of(attachment).to_owned(),
            via: via.map(|via| via.ip()).filter(|via| !via.is_unspecified()),
            state: self.state_of(attachment, via),
        }
    }

    fn name_choice(&self, to: &Address, choice: Choice) -> Option<NamedRoute> {
        let Choice { hop, length, origin } = choice;
        let via = (origin != Origin::Connected).then_some(hop.address);
        Some(self.name_route(Prefix::around(to.ip(), length).ok()?, origin, hop.attachment, via))
    }

    /// Describes a path that the BGP speaker has learned.
    pub fn name_learned(&self, prefix: Prefix, via: Station) -> NamedRoute {
        self.name_route(prefix, Origin::Learned, via.attachment, Some(via.address))
    }

    /// Does the same for a next hop that may be recursive. It has the state of the way to it.
    pub fn name_path(&self, prefix: Prefix, via: nearstate_routing::Neighbour) -> NamedRoute {
        let named = self.name_learned(prefix, via.into());
        match self.hop_to(via) {
            Some(hop) => NamedRoute { via: named.via, ..self.name_learned(prefix, hop) },
            None => NamedRoute { state: "unresolved", ..named },
        }
    }

    /// Returns the connected and the static routes, ordered by prefix.
    pub fn fixed_routes(&self) -> Vec<FixedRoute> {
        // Routes compete only within a side and a zone, and each uplink has its own packets.
        let scope = |route: &Route| {
            let it = self.interface(route.attachment);
            (it.side, it.zone, self.uplinks.contains(&Some(it.id)).then_some(it.id))
        };
        let reach = |route: &Route| route.gateway().map(|it| self.gateways.reach(it));
        let all: Vec<&Route> = self.layout.routes.all().collect();
        let mut found = Vec::new();
        for group in all.chunk_by(|one, other| one.to == other.to) {
            for route in group.iter().copied() {
                let rivals = group.iter().copied().filter(|it| scope(it) == scope(route));
                let shares =
                    |it: &Route| it.weight.min(route.weight) > 0 && reach(it) == reach(route);
                let is_first = rivals
                    .min_by_key(|it| reach(it))
                    .is_some_and(|it| core::ptr::eq(it, route) || shares(it));
                let origin = if route.via.is_some() { Origin::Static } else { Origin::Connected };
                found.push(FixedRoute {
                    route: self.name_route(route.to, origin, route.attachment, route.via),
                    is_preferred: is_first && self.interface(route.attachment).side.is_some(),
                });
            }
        }
        found
    }

    /// Returns the best route to an address on any side. Of equal ones that outside wins.
    pub(in crate::router) fn best_anywhere(&self, to: &Address) -> Option<Choice> {
        if let Some(zones) = &self.topology.zones {
            return self.best(Scope::Zone(zones.of(to)), to);
        }
        let sides = [Side::Inside, Side::Outside].into_iter();
        sides.filter_map(|side| self.best(Scope::Side(side), to)).max_by_key(|it| it.length)
    }

    /// Returns the route to an address, for packets that belong to no uplink.
    pub fn route_to(&self, to: &Address) -> Option<NamedRoute> {
        self.name_choice(to, self.best_anywhere(to)?)
    }

    /// Returns the side on which an address lies.
    pub(crate) fn side_of(&self, host: &Address) -> Option<Side> {
        self.interface(self.best_anywhere(host)?.hop.attachment).side
    }

    /// Returns the route of an IP packet that leaves the chain.
    pub(crate) fn route_of(&self, frame: &Frame) -> Option<NamedRoute> {
        let to = destination(frame);
        self.name_choice(&to, self.choose(frame.side, frame, &to)?)
    }

    /// Adds at most `limit` neighbours to a list that has room for them, the gateways first.
    pub fn list_neighbours(&self, now: Time, limit: usize, list: &mut Vec<KnownNeighbour>) {
        let gateways = self.layout.gateways.iter().map(|gateway| gateway.station);
        let hosts = self.neighbours.stations().filter(|it| self.layout.gateway(*it).is_none());
        list.extend(gateways.chain(hosts).take(limit).map(|it| self.neighbours.known(now, it)));
    }

    /// Makes a traced frame, which has only a side, look as the port would deliver it. Returns its
    /// attachment: that of its tag, or else that of the route to its source.
    pub(crate) fn place_on_wire(&self, frame: &mut Frame) -> AttachmentId {
        let of_side = AttachmentId::from(frame.side);
        if self.is_plain {
            return of_side;
        }
        frame.note_link(frame.side.into());
        let vlan = match frame.as_slice().get(IP_AT - 2..IP_AT + ethernet::TAG_BYTES) {
            Some(&[a, b, c, d, ..]) if u16::from_be_bytes([a, b]) == ethernet::TYPE_VLAN => {
                Some(u16::from_be_bytes([c & 0xf, d]))
            }
            _ => None,
        };
        let tagged = vlan.filter(|vlan| *vlan != UNTAGGED);
        let fits = |id: &AttachmentId| {
            let interface = self.interface(*id);
            interface.side.is_some() && tagged.is_none_or(|vlan| vlan == interface.vlan)
        };
        // The router drops a frame of an unknown VLAN as it is.
        let Some(any) = [of_side].into_iter().chain(self.layout.ids()).find(fits) else {
            return of_side;
        };
        if vlan.is_some() {
            wire::remove_tag(frame);
        }
        let attachment = self.attachment_of_source(frame).filter(fits).unwrap_or(any);
        frame.note_attachment(attachment);
        // The arrival reports a frame that is too short or too long for its tag.
        let _ = self.put_on_wire(frame);
        attachment
    }

    fn attachment_of_source(&self, frame: &Frame) -> Option<AttachmentId> {
        let ([.., high, low], packet) = frame.as_slice().split_first_chunk::<IP_AT>()?;
        let header_bytes = match u16::from_be_bytes([*high, *low]) {
            ethernet::TYPE_IPV4 => ipv4::HEADER_BYTES,
            ethernet::TYPE_IPV6 => ipv6::HEADER_BYTES,
            _ => return None,
        };
        if packet.len() < header_bytes {
            return None;
        }
        let from = source(frame);
        let to = destination(frame);
        // The side of a lateral packet says nothing about its attachment.
        let is_here = |zones: &Zones| {
            zones.get(zones.of(&from)).side == frame.side
                || zones.lateral_side(&from, &to).is_some()
        };
        let zones = self.topology.zones.as_deref().filter(|zones| is_here(zones));
        let scope = zones.map_or(Scope::Side(frame.side), |zones| Scope::Zone(zones.of(&from)));
        // A host on a link comes by that link, also if its attachment names another zone.
        let has_host =
            |it: &&Attachment| it.config.addresses.iter().any(|own| own.network.holds(&from));
        let on_link = zones.and_then(|_| self.layout.attachments().find(has_host));
        on_link.map(|it| it.id).or_else(|| Some(self.best(scope, &from)?.hop.attachment))
    }
}
