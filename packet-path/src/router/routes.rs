//! The static routes: the networks of the attachments, and those behind gateways.
//!
//! The longest matching prefix wins. Of several routes to one prefix, the first with a gateway that
//! answers wins. If it has a weight, it shares the flows with the others that have one.

use crate::config::router::RouterSide;
use crate::frame::AttachmentId;
use crate::packet::prefix::Prefix;
use crate::packet::prefix_ranges::PrefixRanges;
use crate::router::neighbours::Station;
use crate::router::vrf::gateways::Reach;
use crate::weights::by_weight;
use nearstate_store::Address;

/// A route of the configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) to: Prefix,
    pub(crate) attachment: AttachmentId,
    /// The gateway; `None` if the destination is on the link.
    pub(crate) via: Option<Address>,
    /// Its share of the flows, or 0.
    pub(crate) weight: u8,
    /// The router's address in the network, if that is on the link.
    own: Option<Address>,
}

impl Route {
    #[inline]
    pub(crate) fn gateway(&self) -> Option<Station> {
        Some(Station::new(self.attachment, self.via?))
    }
}

/// The longest static prefix that holds a destination, if there is one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place(Option<usize>);

/// All static routes.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// The routes of each prefix, in the order of the configuration.
    groups: Vec<Box<[Route]>>,
    index: PrefixRanges,
    /// For each prefix, whether it is the longest one of an address of the router.
    has_own: Vec<bool>,
}

impl Routes {
    pub(super) fn new<'a>(all: impl Iterator<Item = (AttachmentId, &'a RouterSide)>) -> Self {
        let mut entries = Vec::new();
        for (attachment, RouterSide { addresses, routes, .. }) in all {
            let mut add =
                |to, via, weight, own| entries.push(Route { to, attachment, via, weight, own });
            addresses.iter().for_each(|own| add(own.network, None, 0, Some(own.address.into())));
            routes
                .iter()
                .for_each(|route| add(route.to, Some(route.via.into()), route.weight, None));
        }
        entries.sort_by_key(|route| (route.to.address(), route.to.length()));
        let groups: Vec<Box<[Route]>> =
            entries.chunk_by(|one, other| one.to == other.to).map(Into::into).collect();
        let prefixes: Vec<Prefix> = groups.iter().map(|group| group[0].to).collect();
        Self { has_own: vec![false; groups.len()], groups, index: PrefixRanges::new(&prefixes) }
    }

    /// Notes an address of the router.
    pub(super) fn note_own(&mut self, address: &Address) {
        self.index.longest(address).into_iter().for_each(|at| self.has_own[at] = true);
    }

    #[inline]
    pub(super) fn place_of(&self, destination: &Address) -> Place {
        Place(self.index.longest(destination))
    }

    /// Whether a destination may be an address of the router.
    #[inline]
    pub(super) fn may_be_own(&self, place: Place) -> bool {
        place.0.and_then(|at| self.has_own.get(at)).is_none_or(|has_own| *has_own)
    }

    /// Returns the route of the longest prefix, if that has no other one.
    #[inline(always)]
    pub(super) fn only(&self, place: Place) -> Option<&Route> {
        if let [only] = &**self.groups.get(place.0?)? { Some(only) } else { None }
    }

    /// Returns the best of those routes to a destination that the caller admits.
    #[inline]
    pub(super) fn best(
        &self,
        place: Place,
        admits: impl Fn(&Route) -> bool,
        reach: impl Fn(Station) -> Reach,
        flow: impl Fn() -> u64,
    ) -> Option<&Route> {
        let mut at = place.0?;
        loop {
            let found = match &**self.groups.get(at)? {
                [only] => admits(only).then_some(only),
                several => among(several.iter().filter(|it| admits(it)), &reach, &flow),
            };
            if found.is_some() {
                return found;
            }
            at = self.index.parent(at)?;
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Route> {
        self.groups.iter().flatten()
    }

    /// Whether another gateway has a route to a prefix of this one.
    pub(super) fn has_rival(&self, gateway: Station) -> bool {
        let is_it = |route: &Route| route.gateway() == Some(gateway);
        let is_further = |route: &Route| route.attachment.0 > 1 || gateway.attachment.0 > 1;
        // Inside and outside never stand in for each other.
        let is_rival = |route: &Route| {
            !is_it(route) && (route.attachment == gateway.attachment || is_further(route))
        };
        self.groups.iter().any(|group| group.iter().any(is_it) && group.iter().any(is_rival))
    }

    /// Returns the longest network of a neighbour's attachment that holds its address.
    fn network_of(&self, Station { attachment, address }: Station) -> Option<&Route> {
        let mut holding = self.index.holding(&address).flat_map(|at| &self.groups[at]);
        holding.find(|route| route.attachment == attachment && route.via.is_none())
    }

    /// Returns the neighbour with an address, by the longest network that holds it.
    #[inline]
    pub(super) fn station_of(&self, address: Address) -> Option<Station> {
        let mut at = self.index.longest(&address)?;
        loop {
            if let Some(route) = self.groups.get(at)?.iter().find(|route| route.via.is_none()) {
                return Some(Station::new(route.attachment, address));
            }
            at = self.index.parent(at)?;
        }
    }

    /// Returns the router's address in the network of a neighbour.
    pub(super) fn own_address_towards(&self, neighbour: Station) -> Option<Address> {
        self.network_of(neighbour)?.own
    }

    /// Whether a neighbour can have the address: it is in a network of the link, and not the
    /// network or broadcast address.
    pub(super) fn is_on_link(&self, neighbour: Station) -> bool {
        let network = self.network_of(neighbour);
        network.is_some_and(|route| !is_network_or_broadcast(&route.to, &neighbour.address))
    }
}

/// Chooses among the routes to one prefix.
#[inline]
fn among<'a>(
    routes: impl Iterator<Item = &'a Route> + Clone,
    reach: impl Fn(Station) -> Reach,
    flow: impl Fn() -> u64,
) -> Option<&'a Route> {
    let reach = |route: &&Route| route.gateway().map(&reach);
    let first = routes.clone().min_by_key(reach)?;
    if first.weight == 0 {
        return Some(first);
    }
    by_weight(routes, |it| it.weight.into(), |it| reach(it) == reach(&first), flow())
}

/// Whether an IPv4 address is the network or broadcast address of its network. Routers do not
/// forward packets to these (RFC 2644).
fn is_network_or_broadcast(network: &Prefix, address: &Address) -> bool {
    let hosts = u32::MAX.checked_shr(network.length().into()).unwrap_or(0);
    let Some(host) = address.ipv4().map(|address| address.to_bits() & hosts) else { return false };
    hosts > 1 && (host == 0 || host == hosts)
}
