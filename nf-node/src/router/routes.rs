//! The routes: the side of a destination, and the next hop to it.
//!
//! The longest matching prefix wins. A sorted list is enough for the few routes of a gateway. A
//! packet is not forwarded if its route leads back to its own side.
//!
//! Of several routes to one prefix, the first with a gateway that answers wins. The list is sorted
//! again when a gateway changes, so a packet pays nothing for that.

use crate::config::router::{RouterConfig, RouterSide};
use crate::packet::prefix::Prefix;
use crate::router::gateways::Reach;
use crate::router::neighbours::Station;
use nearstate_placement::Side;
use nearstate_store::Address;

#[derive(Clone, Copy, Debug)]
struct Route {
    to: Prefix,
    side: Side,
    /// The gateway; `None` if the destination is on the link.
    via: Option<Address>,
    /// The router's address in the network, if that is on the link.
    own: Option<Address>,
    /// Position in the configuration.
    number: usize,
}

impl Route {
    fn gateway(&self) -> Option<Station> {
        Some(Station { side: self.side, address: self.via? })
    }

    /// IPv4 addresses are stored as IPv6 addresses, so an IPv6 prefix could match them.
    #[inline]
    fn holds(&self, address: &Address) -> bool {
        self.to.holds(address) && self.to.is_ipv4() == address.ipv4().is_some()
    }
}

/// All routes, longest prefix first.
#[derive(Clone, Debug)]
pub(super) struct Routes(Vec<Route>);

impl Routes {
    pub(super) fn new(config: &RouterConfig) -> Self {
        let mut entries = Vec::new();
        for side in [Side::Outside, Side::Inside] {
            let RouterSide { addresses, routes, .. } = config.side(side);
            let mut add = |to, via, own| {
                entries.push(Route { to, side, via, own, number: entries.len() });
            };
            addresses.iter().for_each(|own| add(own.network, None, Some(own.address.into())));
            routes.iter().for_each(|route| add(route.to, Some(route.via.into()), None));
        }
        let mut routes = Self(entries);
        routes.prefer(|_| Reach::Answers);
        routes
    }

    /// Sorts the routes. Among those to one prefix, the reach of the gateways decides.
    pub(super) fn prefer(&mut self, reach: impl Fn(Station) -> Reach) {
        self.0.sort_unstable_by_key(|entry| {
            (core::cmp::Reverse(entry.to.length()), entry.gateway().map(&reach), entry.number)
        });
    }

    /// Returns the side of a destination. Returns `None` if there is no route, or if both sides
    /// have an equally long prefix.
    #[inline]
    pub(super) fn side_of(&self, destination: &Address) -> Option<Side> {
        let mut holding = self.0.iter().filter(|entry| entry.holds(destination));
        let best = holding.next()?;
        let is_tie =
            |entry: &Route| entry.to.length() == best.to.length() && entry.side != best.side;
        (!holding.any(is_tie)).then_some(best.side)
    }

    /// Returns the next hop of a packet that leaves on a side.
    #[inline]
    pub(super) fn next_hop(&self, side: Side, destination: Address) -> Option<Address> {
        let matches = |entry: &&Route| entry.side == side && entry.holds(&destination);
        Some(self.0.iter().find(matches)?.via.unwrap_or(destination))
    }

    /// Returns the gateways of all routes.
    pub(super) fn gateways(&self) -> impl Iterator<Item = Station> {
        self.0.iter().filter_map(Route::gateway)
    }

    pub(super) fn is_gateway(&self, station: Station) -> bool {
        self.gateways().any(|gateway| gateway == station)
    }

    /// Whether another gateway on the same side has a route to a prefix of this one.
    pub(super) fn has_rival(&self, gateway: Station) -> bool {
        let mut own = self.0.iter().filter(|entry| entry.gateway() == Some(gateway));
        own.any(|own| {
            let mut alike = self.0.iter().filter(|it| it.to == own.to && it.side == own.side);
            alike.any(|other| other.via != own.via)
        })
    }

    /// Returns the router's address in the network of a neighbour.
    pub(super) fn own_address_towards(
        &self,
        Station { side, address }: Station,
    ) -> Option<Address> {
        let matches = |entry: &&Route| entry.side == side && entry.holds(&address);
        self.0.iter().filter(matches).find_map(|entry| entry.own)
    }

    /// Whether a neighbour on this side can have the address: it is in a network of the link, and
    /// not the network or broadcast address.
    pub(super) fn is_on_link(&self, side: Side, address: &Address) -> bool {
        let is_on_side = |entry: &&Route| entry.side == side && entry.via.is_none();
        let network = self.0.iter().filter(is_on_side).find(|entry| entry.holds(address));
        network.is_some_and(|entry| !is_network_or_broadcast(&entry.to, address))
    }
}

/// Whether an IPv4 address is the network or broadcast address of its network. Routers do not
/// forward packets to these (RFC 2644).
fn is_network_or_broadcast(network: &Prefix, address: &Address) -> bool {
    let hosts = u32::MAX.checked_shr(network.length().into()).unwrap_or(0);
    let Some(host) = address.ipv4().map(|address| address.to_bits() & hosts) else { return false };
    hosts > 1 && (host == 0 || host == hosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes() -> Routes {
        let config = r#"
            [inside]
            addresses = ["10.0.0.1/24", "2001:db8:1::1/64"]
            routes = ["10.1.0.0/16 via 10.0.0.2"]
            [outside]
            addresses = ["192.0.2.2/28", "2001:db8:2::2/64"]
            routes = [
                "default via 192.0.2.1",
                "default via 2001:db8:2::1",
                "10.1.9.0/24 via 192.0.2.3",
            ]
        "#;
        Routes::new(&toml::from_str(config).unwrap())
    }

    fn address(text: &str) -> Address {
        text.parse::<core::net::IpAddr>().unwrap().into()
    }

    #[test]
    fn the_longest_prefix_wins() {
        let routes = routes();
        for (to, side, inside, outside) in [
            ("10.0.0.7", Some(Side::Inside), Some("10.0.0.7"), Some("192.0.2.1")),
            ("10.1.8.1", Some(Side::Inside), Some("10.0.0.2"), Some("192.0.2.1")),
            ("10.1.9.1", Some(Side::Outside), Some("10.0.0.2"), Some("192.0.2.3")),
            ("8.8.8.8", Some(Side::Outside), None, Some("192.0.2.1")),
            ("2001:db8:1::7", Some(Side::Inside), Some("2001:db8:1::7"), Some("2001:db8:2::1")),
            ("2001:db8:9::7", Some(Side::Outside), None, Some("2001:db8:2::1")),
        ] {
            let to = address(to);
            assert_eq!(routes.side_of(&to), side, "{to}");
            assert_eq!(routes.next_hop(Side::Inside, to), inside.map(address), "{to}");
            assert_eq!(routes.next_hop(Side::Outside, to), outside.map(address), "{to}");
        }
    }

    #[test]
    fn a_destination_with_a_default_route_on_both_sides_has_no_side() {
        let config = r#"
            [inside]
            addresses = ["10.0.0.1/24"]
            routes = ["default via 10.0.0.2"]
            [outside]
            addresses = ["192.0.2.2/31"]
            routes = ["default via 192.0.2.3"]
        "#;
        let routes = Routes::new(&toml::from_str(config).unwrap());
        assert_eq!(routes.side_of(&address("8.8.8.8")), None);
        assert_eq!(routes.side_of(&address("10.0.0.9")), Some(Side::Inside));
        assert!(routes.is_on_link(Side::Outside, &address("192.0.2.3")), "a /31 has two hosts");
    }

    #[test]
    fn network_and_broadcast_addresses_are_not_on_link() {
        let routes = routes();
        for (to, expected) in
            [("10.0.0.0", false), ("10.0.0.1", true), ("10.0.0.255", false), ("10.1.0.9", false)]
        {
            assert_eq!(routes.is_on_link(Side::Inside, &address(to)), expected, "{to}");
        }
        assert!(routes.is_on_link(Side::Inside, &address("2001:db8:1::")));
        assert!(!routes.is_on_link(Side::Outside, &address("10.0.0.9")));
    }
}
