//! Chooses the attachment and the next hop of a packet, among static and learned routes.
//!
//! The longest prefix wins, and of equal ones the static route while its gateway answers. A learned
//! route never takes hosts from a network on a link.

use crate::frame::AttachmentId;
use crate::nf::topology::ZoneId;
use crate::router::Vrf;
use crate::router::neighbours::Station;
use crate::router::routes::Place;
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

impl From<Neighbour> for Station {
    #[inline]
    fn from(Neighbour { link, address }: Neighbour) -> Self {
        Self::new(AttachmentId(link.0), address.into())
    }
}

impl From<Station> for Neighbour {
    fn from(Station { attachment, address }: Station) -> Self {
        Self { link: LinkId(attachment.0), address: address.ip() }
    }
}

impl Vrf {
    /// Returns the route of a packet that the chain sends to a side. `source` is asked only if
    /// the chain has uplinks.
    #[inline(always)]
    pub(crate) fn choose(
        &self,
        side: Side,
        source: impl FnOnce() -> Address,
        to: &Address,
    ) -> Option<Choice> {
        if !self.has_topology {
            return self.best(Scope::Side(side), to);
        }
        self.choose_by_topology(side, &source(), to)
    }

    #[inline]
    pub(in crate::router) fn lacks_own_route(&self, side: Side, to: &Address) -> bool {
        let zones = self.topology.zones.as_ref();
        let side = self.carrying_side(side);
        let scope = zones.map_or(Scope::Side(side), |zones| Scope::Zone(zones.of(to)));
        self.best(scope, to).is_none() && !self.is_external(to)
    }

    #[inline(never)]
    fn choose_by_topology(&self, side: Side, from: &Address, to: &Address) -> Option<Choice> {
        let (scope, is_outside) = match &self.topology.zones {
            Some(zones) => (Scope::Zone(zones.of(to)), zones.of(to) == zones.outside()),
            None => (Scope::Side(self.carrying_side(side)), side == Side::Outside),
        };
        let mut uplinks = self.topology.uplinks.iter().zip(&self.uplinks).filter(|_| is_outside);
        match uplinks.find(|(uplink, _)| uplink.sources.iter().any(|it| it.holds(from))) {
            Some((_, attachment)) => self.best(Scope::Attachment((*attachment)?), to),
            None => self.best(scope, to),
        }
    }

    #[inline(always)]
    pub(in crate::router) fn admits(&self, scope: Scope, attachment: AttachmentId) -> bool {
        self.interfaces.get(usize::from(attachment.0)).is_some_and(|interface| match scope {
            Scope::Side(side) => interface.side == Some(side),
            Scope::Zone(zone) => interface.zone == Some(zone),
            Scope::Attachment(id) => id == attachment && interface.side.is_some(),
        })
    }

    /// Returns the best route to a destination within a scope.
    #[inline(always)]
    pub(in crate::router) fn best(&self, scope: Scope, to: &Address) -> Option<Choice> {
        self.best_at(self.layout.routes.place_of(to), scope, to)
    }

    #[inline(always)]
    fn best_at(&self, place: Place, scope: Scope, to: &Address) -> Option<Choice> {
        let admits = |attachment| self.admits(scope, attachment);
        let route = self.layout.routes.best(place, admits, |gateway| self.gateways.reach(gateway));
        let fixed = route.map(|route| Choice {
            hop: Station::new(route.attachment, route.via.unwrap_or(*to)),
            length: route.to.length(),
            origin: if route.via.is_some() { Origin::Static } else { Origin::Connected },
        });
        let learns = match scope {
            Scope::Side(side) => self.learns[side as usize],
            _ => self.learns != [false; 2],
        };
        if learns { self.best_with_learned(scope, to, fixed) } else { fixed }
    }

    #[inline(never)]
    fn best_with_learned(
        &self,
        scope: Scope,
        to: &Address,
        fixed: Option<Choice>,
    ) -> Option<Choice> {
        if fixed.is_some_and(|fixed| fixed.origin == Origin::Connected) {
            return fixed;
        }
        // The table has only the longest prefix. If that leads elsewhere, a default route may not.
        let learned = match self.learned(scope, to.ip()) {
            Ok(learned) => learned,
            Err(OutOfScope) if fixed.is_some_and(|fixed| fixed.length > 0) => None,
            Err(OutOfScope) => {
                let default = self.learned(scope, unspecified_like(to)).ok().flatten();
                default.filter(|default| default.length == 0)
            }
        };
        match (learned, fixed) {
            (Some(learned), Some(fixed)) => {
                let wins = learned.length > fixed.length
                    || learned.length == fixed.length && self.gateways.is_dead(fixed.hop);
                Some(if wins { learned } else { fixed })
            }
            _ => learned.or(fixed),
        }
    }

    /// Of equal prefixes, that of the node's own speaker wins against that of the edge.
    #[inline]
    fn learned(&self, scope: Scope, to: IpAddr) -> Result<Option<Choice>, OutOfScope> {
        let of_node = self.learned_by_node(scope, to);
        if self.edge.is_none() {
            return of_node;
        }
        match (of_node, self.learned_by_edge(scope, to)) {
            (Ok(Some(own)), Ok(Some(other))) if other.length > own.length => Ok(Some(other)),
            (Ok(Some(choice)), _) | (_, Ok(Some(choice))) => Ok(Some(choice)),
            (of_node, of_edge) => of_node.and(of_edge),
        }
    }

    #[inline]
    fn learned_by_node(&self, scope: Scope, to: IpAddr) -> Result<Option<Choice>, OutOfScope> {
        let Some(exchange) = &self.layout.exchange else { return Ok(None) };
        let is_admitted = |via: Neighbour| self.admits(scope, AttachmentId(via.link.0));
        let is_usable = |via| is_admitted(via) && !self.gateways.is_dead(Station::from(via));
        let Some(found) = exchange.fib.look_up(to, is_usable) else { return Ok(None) };
        let choice =
            Choice { hop: found.via.into(), length: found.length, origin: Origin::Learned };
        is_admitted(found.via).then_some(Some(choice)).ok_or(OutOfScope)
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
        let Some(back) = self.best_at(place, Scope::Side(side), to) else { return false };
        let on = self.best_at(place, Scope::Side(side.opposite()), to);
        on.is_none_or(|on| on.length < back.length)
    }

    /// Whether an attachment has a default route with a gateway that is not known to be dead.
    pub(super) fn has_default(&self, attachment: AttachmentId, like: &Address) -> bool {
        let default = self.best(Scope::Attachment(attachment), &unspecified_like(like).into());
        !self.interface(attachment).is_down
            && default.is_some_and(|it| !self.gateways.is_dead(it.hop))
    }
}

/// The longest learned prefix leads only to attachments outside the scope.
pub(in crate::router) struct OutOfScope;

fn unspecified_like(address: &Address) -> IpAddr {
    match address.ipv4() {
        Some(_) => Ipv4Addr::UNSPECIFIED.into(),
        None => Ipv6Addr::UNSPECIFIED.into(),
    }
}
