//! Chooses the attachment and the next hop of a packet, among static and learned routes.
//!
//! The longest prefix with a live next hop wins, and of equal ones the static route. A learned
//! route never takes hosts from a network on a link.

use crate::frame::AttachmentId;
use crate::nf::topology::ZoneId;
use crate::router::Vrf;
use crate::router::flow_hash::{Leaving, fold};
use crate::router::neighbours::Station;
use crate::router::routes::{Place, Route};
use core::cell::Cell;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use nearstate_placement::Side;
use nearstate_routing::{LinkId, Neighbour};
use nearstate_store::Address;
use nearstate_store::host::region::prefetch_value;

/// The attachments by which a packet may leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::router) enum Scope {
    Side(Side),
    Zone(ZoneId),
    Attachment(AttachmentId),
}

/// What a search for a route looks for.
#[derive(Clone, Copy)]
pub(super) struct Query<'a> {
    pub(super) scope: Scope,
    pub(super) to: &'a Address,
    pub(super) flow: &'a dyn Fn() -> u64,
    /// Shorter learned prefixes do not count.
    pub(super) length_min: u8,
    pub(super) avoids_dead: bool,
    /// Whether next hops count that are off the link.
    pub(super) is_recursive: bool,
}

impl<'a> Query<'a> {
    #[inline(always)]
    pub(super) fn new(scope: Scope, to: &'a Address) -> Self {
        Self { scope, to, flow: &|| 0, length_min: 0, avoids_dead: false, is_recursive: true }
    }

    /// Returns the query for the routes that win against one.
    #[inline(always)]
    pub(super) fn beyond(self, rival: Option<Choice>) -> Self {
        Self { length_min: self.length_min.max(rival.map_or(0, |it| it.length + 1)), ..self }
    }
}

/// Where a route comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Connected,
    Static,
    Learned,
}

/// The route of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) hop: Station,
    /// The length of the route's prefix.
    pub(crate) length: u8,
    pub(crate) origin: Origin,
}

impl Choice {
    #[inline(always)]
    fn of(route: &Route, to: &Address) -> Self {
        Self {
            hop: Station::new(route.attachment, route.via.unwrap_or(*to)),
            length: route.to.length(),
            origin: if route.via.is_some() { Origin::Static } else { Origin::Connected },
        }
    }
}

impl From<Neighbour> for Station {
    #[inline]
    fn from(Neighbour { link, address }: Neighbour) -> Self {
        Self::new(AttachmentId(link.near().0), address.into())
    }
}

impl From<Station> for Neighbour {
    fn from(Station { attachment, address }: Station) -> Self {
        Self { link: LinkId(attachment.0), address: address.ip() }
    }
}

impl Vrf {
    /// Returns the route of a packet that the chain sends to a side.
    #[inline(always)]
    pub(crate) fn choose(&self, side: Side, packet: &impl Leaving, to: &Address) -> Option<Choice> {
        if self.has_topology {
            return self.choose_by_topology(side, packet, to);
        }
        let place = self.layout.routes.place_of(to);
        match self.undisputed(place, side) {
            Some(route) if route.via.is_none() || !self.learns[side as usize] => {
                Some(Choice::of(route, to))
            }
            route => self.choose_among_rivals(place, route, side, packet, to),
        }
    }

    /// Returns the route of most packets: the only one of the longest static prefix, and alive.
    #[inline(always)]
    fn undisputed(&self, place: Place, side: Side) -> Option<&Route> {
        let route = self.layout.routes.only(place)?;
        (self.admits(Scope::Side(side), route.attachment) && !self.gateways.has_dead())
            .then_some(route)
    }

    #[inline(never)]
    fn choose_among_rivals(
        &self,
        place: Place,
        undisputed: Option<&Route>,
        side: Side,
        packet: &impl Leaving,
        to: &Address,
    ) -> Option<Choice> {
        let query = || Query::new(Scope::Side(side), to);
        let flow = &|| packet.flow_hash();
        let Some(route) = undisputed else { return self.best_at(place, Query { flow, ..query() }) };
        self.search_learned(Query { flow, length_min: route.to.length() + 1, ..query() })
            .or_else(|| Some(Choice::of(route, to)))
    }

    #[inline]
    pub(in crate::router) fn lacks_own_route(&self, side: Side, to: &Address) -> bool {
        let zones = self.topology.zones.as_ref();
        let side = self.carrying_side(side);
        let scope = zones.map_or(Scope::Side(side), |zones| Scope::Zone(zones.of(to)));
        self.best(scope, to).is_none() && !self.is_external(to)
    }

    #[inline(never)]
    fn choose_by_topology(
        &self,
        side: Side,
        packet: &impl Leaving,
        to: &Address,
    ) -> Option<Choice> {
        let from = &packet.source();
        let (scope, is_outside) = match &self.topology.zones {
            Some(zones) => (Scope::Zone(zones.of(to)), zones.of(to) == zones.outside()),
            None => (Scope::Side(self.carrying_side(side)), side == Side::Outside),
        };
        let mut uplinks = self.topology.uplinks.iter().zip(&self.uplinks).filter(|_| is_outside);
        let scope = match uplinks.find(|(uplink, _)| uplink.sources.iter().any(|it| it.holds(from)))
        {
            Some((_, attachment)) => Scope::Attachment((*attachment)?),
            None => scope,
        };
        self.best_for(scope, to, &|| packet.flow_hash())
    }

    #[inline(always)]
    pub(in crate::router) fn admits(&self, scope: Scope, attachment: AttachmentId) -> bool {
        self.interfaces.get(usize::from(attachment.0)).is_some_and(|interface| match scope {
            Scope::Side(side) => interface.side == Some(side),
            Scope::Zone(zone) => interface.zone == Some(zone),
            Scope::Attachment(id) => id == attachment && interface.side.is_some(),
        })
    }

    /// Returns the route of a VRF without zones and uplinks, unless it depends on the flow.
    pub(in crate::router) fn choose_for_all_flows(
        &self,
        side: Side,
        to: &Address,
    ) -> Option<Choice> {
        let is_spread = Cell::new(false);
        let choice = self.best_for(Scope::Side(side), to, &|| is_spread.replace(true).into());
        choice.filter(|_| !is_spread.get())
    }

    /// Returns the best route to a destination within a scope, for any one of its flows.
    #[inline(always)]
    pub(in crate::router) fn best(&self, scope: Scope, to: &Address) -> Option<Choice> {
        self.best_for(scope, to, &|| 0)
    }

    #[inline(always)]
    fn best_for(&self, scope: Scope, to: &Address, flow: &dyn Fn() -> u64) -> Option<Choice> {
        self.best_at(self.layout.routes.place_of(to), Query { flow, ..Query::new(scope, to) })
    }

    #[inline(always)]
    pub(super) fn best_at(&self, place: Place, query: Query<'_>) -> Option<Choice> {
        let fixed = self.fixed(place, query, |_| true);
        let learns = match query.scope {
            Scope::Side(side) => self.learns[side as usize],
            _ => self.learns != [false; 2],
        };
        match fixed {
            _ if !learns && !self.gateways.has_dead() => fixed,
            Some(Choice { origin: Origin::Connected, .. }) => fixed,
            _ if self.gateways.has_dead() => self.best_beside_dead(place, query, fixed),
            _ => self.learned(query.beyond(fixed)).or(fixed),
        }
    }

    /// Returns the best connected or static route.
    #[inline(always)]
    fn fixed(
        &self,
        place: Place,
        query: Query<'_>,
        is_usable: impl Fn(Station) -> bool,
    ) -> Option<Choice> {
        let Query { scope, to, flow, .. } = query;
        let admits =
            |it: &Route| self.admits(scope, it.attachment) && it.gateway().is_none_or(&is_usable);
        let reach = |gateway| self.gateways.reach(gateway);
        let route = self.layout.routes.best(place, admits, reach, move || flow() ^ fold(to))?;
        Some(Choice::of(route, to))
    }

    /// A dead next hop keeps its packets only if no other route exists. They then cause errors.
    #[inline(never)]
    fn best_beside_dead(
        &self,
        place: Place,
        query: Query<'_>,
        fixed: Option<Choice>,
    ) -> Option<Choice> {
        let is_alive = |hop| !self.gateways.is_dead(hop);
        let live =
            fixed.filter(|it| is_alive(it.hop)).or_else(|| self.fixed(place, query, is_alive));
        let live = self.learned(Query { avoids_dead: true, ..query.beyond(live) }).or(live);
        live.or_else(|| self.learned(query.beyond(fixed))).or(fixed)
    }

    /// Whether the longest static route to a destination has only dead gateways.
    #[inline]
    pub(in crate::router) fn has_dead_route(&self, to: &Address) -> bool {
        let routes = &self.layout.routes;
        let best =
            || routes.best(routes.place_of(to), |_| true, |it| self.gateways.reach(it), || 0);
        self.gateways.has_dead()
            && best().and_then(Route::gateway).is_some_and(|it| self.gateways.is_dead(it))
    }

    /// Lets the learned route of a packet come into the processor's cache while the chain runs.
    #[inline(always)]
    pub(super) fn prefetch_route(&self, to: Ipv4Addr) {
        if self.learns != [false; 2] {
            self.layout.exchange.iter().for_each(|it| it.fib.prepare(to, prefetch_value));
            self.prefetch_way(to.into());
        }
    }

    /// Whether the best route to a destination leads back to this side. That is not so if the
    /// other side has an equally long prefix.
    #[inline(always)]
    pub(in crate::router) fn leads_back(&self, place: Place, side: Side, to: &Address) -> bool {
        (self.learns[side as usize] || self.undisputed(place, side.opposite()).is_none())
            && self.has_longer_route(place, side, to)
    }

    #[inline(never)]
    fn has_longer_route(&self, place: Place, side: Side, to: &Address) -> bool {
        let [back, on] = [side, side.opposite()].map(|it| Query::new(Scope::Side(it), to));
        if !self.learns[side as usize] && self.fixed(place, back, |_| true).is_none() {
            return false;
        }
        let back = back.beyond(self.best_at(place, on));
        self.best_at(place, back).is_some_and(|it| it.length >= back.length_min)
    }

    /// Whether an attachment has a default route with a gateway that is not known to be dead.
    pub(super) fn has_default(&self, attachment: AttachmentId, like: &Address) -> bool {
        let default = self.best(Scope::Attachment(attachment), &unspecified_like(like).into());
        !self.interface(attachment).is_down
            && default.is_some_and(|it| !self.gateways.is_dead(it.hop) && !it.hop.is_blackhole())
    }
}

fn unspecified_like(address: &Address) -> IpAddr {
    match address.ipv4() {
        Some(_) => Ipv4Addr::UNSPECIFIED.into(),
        None => Ipv6Addr::UNSPECIFIED.into(),
    }
}
