//! Warnings about routes and neighbours that have no effect, and about hosts without a route.

use super::unused::{is_martian, named_hosts};
use crate::config::address_plan::{NATS, addresses_of, section};
use crate::config::chain::{ChainConfig, ZoneSide};
use crate::config::router::{BgpPeer, PeerPolicy, Route, RouterConfig, RouterSide, side_name};
use crate::nf::topology::OUTSIDE;
use crate::packet::prefix::Prefix;
use core::net::IpAddr;
use nearstate_placement::Side;
use nearstate_routing::Announce;
use std::collections::BTreeSet;

/// Returns the warnings about a router that serves this chain.
pub(super) fn of(router: &RouterConfig, chain: &ChainConfig) -> Vec<String> {
    let mut all = Vec::new();
    for side in [Side::Inside, Side::Outside] {
        let part = router.side(side);
        let name = side_name(side);
        for (at, route) in part.routes.iter().enumerate() {
            if let Some(reason) = why_unused(router, part, route, &part.routes[..at]) {
                all.push(format!("`router.{name}.routes`: {route} has no effect: {reason}"));
            }
        }
        let gateways: BTreeSet<IpAddr> = part.routes.iter().map(|route| route.via).collect();
        for gateway in gateways.into_iter().filter(|gateway| is_external(chain, *gateway)) {
            all.push(format!(
                "`router.{name}.routes`: the gateway {gateway} is an external address of a NAT, so \
                 the nodes answer in its place: take it out of the NAT's addresses"
            ));
        }
        for neighbour in &part.neighbours {
            let address = neighbour.address;
            let is_gateway = part.routes.iter().any(|route| route.via == address);
            let is_near = part.addresses.iter().any(|own| own.network.holds(&address.into()));
            if is_own(router, address) || !is_gateway && !is_near {
                all.push(format!(
                    "`router.{name}.neighbours`: {neighbour} has no effect: it is neither a \
                     gateway nor another host in a network of `router.{name}.addresses`"
                ));
            }
        }
    }
    for own in router.inside.addresses.iter().filter(|own| !is_link_local(&own.network)) {
        if router.outside.addresses.iter().any(|other| other.network == own.network) {
            all.push(format!(
                "`router`: both sides have {}; give each its own network",
                own.network
            ));
        }
    }
    let own_as = router.bgp.as_ref().map(|bgp| bgp.asn);
    let unsent = router.peers().iter().filter(|it| it.prepend > 0 && Some(it.asn) == own_as);
    all.extend(unsent.map(|it| PeerPolicy::unsent_prepend(it.address)));
    all.extend(missing_routes(router, chain));
    all.extend(unknown_names(router, chain));
    all.extend(baseless_default(router, chain));
    let sources: BTreeSet<_> = chain.services().iter().flat_map(|it| &it.source_nat).collect();
    all.extend(sources.into_iter().filter_map(|source| {
        let why = why_unanswered(router, source.to_canonical())?;
        Some(format!(
            "`source_nat`: {source} {why}; give the inside address, or a free one beside it"
        ))
    }));
    all
}

/// Warns of a tenant's forwards and backends that lead to its router. Releases have accepted them.
pub(super) fn of_targets(router: &RouterConfig, chain: &ChainConfig) -> Vec<String> {
    let is_router = |host| is_own(router, host) && !is_external(chain, host);
    let wrong = named_hosts(chain).into_iter().filter(|(_, host)| is_router(*host));
    Vec::from_iter(
        wrong.map(|(key, host)| {
            format!("`{key}`: {host} is the router's own address: name a server")
        }),
    )
}

/// Returns why the answers of backends may miss an address of source NAT.
fn why_unanswered(router: &RouterConfig, source: IpAddr) -> Option<&'static str> {
    let RouterSide { addresses, routes, neighbours, .. } = &router.inside;
    let mut hosts = routes.iter().map(|it| it.via).chain(neighbours.iter().map(|it| it.address));
    if !addresses.iter().any(|own| own.network.holds(&source.into())) {
        Some("is in no network of `router.inside`, so backends need a route to it")
    } else if addresses.iter().any(|own| own.address != source && own.network.reserves(source)) {
        Some("is the first or the broadcast address of its network")
    } else {
        hosts.any(|host| host == source).then_some("belongs to a gateway or a neighbour")
    }
}

fn is_external(chain: &ChainConfig, address: IpAddr) -> bool {
    NATS.into_iter().map(|nat| section(chain, nat)).any(|nat| {
        addresses_of(nat.addresses).any(|one| one == address)
            || nat.mappings.iter().any(|mapping| mapping.external.address == address)
    })
}

fn is_own(router: &RouterConfig, address: IpAddr) -> bool {
    router.inside.addresses.iter().chain(&router.outside.addresses).any(|it| it.address == address)
}

/// Returns why no packet takes a route, which follows the `earlier` ones of its side.
fn why_unused(
    router: &RouterConfig,
    side: &RouterSide,
    route: &Route,
    earlier: &[Route],
) -> Option<String> {
    let mut rivals = earlier.iter().filter(|other| other.to == route.to);
    let is_static = |other: &&Route| side.neighbours.iter().any(|one| one.address == other.via);
    let reason = if route.is_blackhole() && !route.is_onlink {
        return None;
    } else if is_own(router, route.via) {
        "its gateway is the router itself"
    } else if route.via.is_unspecified() || route.via.is_multicast() || route.via.is_loopback() {
        "no neighbour can have the address of its gateway"
    } else if is_martian(&route.to) || is_link_local(&route.to) {
        "the router forwards no packets to such addresses"
    } else if side.addresses.iter().any(|own| own.network == route.to) {
        "this network is on the link"
    } else if networks(router).any(|network| network == route.to) {
        "this network is on the other side's link"
    } else if networks(router).any(|network| is_broadcast(network, route.via)) {
        "its gateway is the broadcast address of a network"
    } else if rivals.clone().any(|other| other.via == route.via) {
        "it is listed twice"
    } else {
        let Route { via, .. } =
            rivals.find(|it| is_static(it) && it.weight.min(route.weight) == 0)?;
        return Some(format!(
            "{via} comes first, and a static neighbour always counts as answering"
        ));
    };
    Some(reason.to_owned())
}

fn networks(router: &RouterConfig) -> impl Iterator<Item = Prefix> {
    router.inside.addresses.iter().chain(&router.outside.addresses).map(|own| own.network)
}

fn is_broadcast(network: Prefix, address: IpAddr) -> bool {
    network.reserves(address) && address != network.address()
}

fn is_link_local(prefix: &Prefix) -> bool {
    match prefix.address() {
        IpAddr::V4(first) => first.is_link_local() && prefix.length() >= 16,
        IpAddr::V6(first) => first.is_unicast_link_local() && prefix.length() >= 10,
    }
}

/// Returns the prefixes that a side leads to.
fn reached(side: &RouterSide) -> impl Iterator<Item = Prefix> {
    side.addresses.iter().map(|own| own.network).chain(side.routes.iter().map(|route| route.to))
}

/// Returns the side of a further attachment.
fn side_of(attachment: &RouterSide, chain: &ChainConfig) -> Side {
    side_of_zone(attachment.zone.as_deref().unwrap_or_default(), chain)
}

fn side_of_zone(name: &str, chain: &ChainConfig) -> Side {
    let is_outer = chain.zones.iter().any(|it| it.name == name && it.side == ZoneSide::Outside);
    if is_outer || name == OUTSIDE { Side::Outside } else { Side::Inside }
}

/// Warns about zones and attachments that only one of router and chain names. A file without zones
/// may belong to a cluster that has some.
fn unknown_names(router: &RouterConfig, chain: &ChainConfig) -> Vec<String> {
    let is_zone = |name: &str| name == OUTSIDE || chain.zones.iter().any(|it| it.name == name);
    let idle = router.named().filter(|it| !chain.zones.is_empty() && !is_zone(it.zone)).map(|it| {
        let name = it.name;
        let zone = it.zone;
        format!("`router.attachment.zone`: the chain has no zone {zone}, so {name} carries nothing")
    });
    let uplinks = chain.uplinks.iter().map(|uplink| &uplink.attachment);
    let missing = uplinks.filter(|name| router.named().all(|it| it.name != **name)).map(|name| {
        format!("`chain.uplink`: [router] has no attachment {name}, so this uplink is always down")
    });
    idle.chain(missing).collect()
}

/// Returns the peers on the attachments of a side.
fn peers_on<'a>(
    side: Side,
    router: &'a RouterConfig,
    chain: &'a ChainConfig,
) -> impl Iterator<Item = &'a BgpPeer> {
    router.peers().iter().filter(move |peer| {
        let found = router.attachment_of(peer).map(|it| side_of_zone(it.zone, chain));
        found == Some(side)
    })
}

/// Warns about a default route for hosts inside that leads only to the outside's own networks.
fn baseless_default(router: &RouterConfig, chain: &ChainConfig) -> Option<String> {
    let mut inside = peers_on(Side::Inside, router, chain);
    let peer = inside.find(|it| it.announce.contains(&Announce::Default))?.address;
    let has_way = router.has_one_side()
        || router.named().flat_map(|it| &it.config.routes).any(|it| it.to.length() == 0)
        || peers_on(Side::Outside, router, chain).any(|it| !it.accept.is_empty());
    (!has_way).then(|| {
        format!(
            "`router.bgp.peer`: the node announces `default` to {peer}, but has neither a default \
             route nor a peer with `accept` outside, so it drops most packets as `no-route`"
        )
    })
}

/// Warns about parts of the chain that no packet can reach.
fn missing_routes(router: &RouterConfig, chain: &ChainConfig) -> Vec<String> {
    let mut all = Vec::new();
    let mut warn = |key: &str, what: String, side| {
        let side = side_name(side);
        all.push(format!(
            "`{key}`: [router.{side}] has no address or route for {what}, so packets to there are \
             dropped as `no-route`"
        ));
    };
    let holds = |prefix: &Prefix, address: IpAddr| prefix.holds(&address.into());
    let of_side = |side: Side| {
        let further = router.attachments.iter().filter(move |it| side_of(it, chain) == side);
        reached(router.side(side)).chain(further.flat_map(reached))
    };
    let learns_inside = peers_on(Side::Inside, router, chain).any(|it| !it.accept.is_empty());
    for prefix in chain.inside.iter().filter(|prefix| !is_martian(prefix) && !learns_inside) {
        let overlaps = |to: Prefix| holds(&to, prefix.address()) || holds(prefix, to.address());
        if !of_side(Side::Inside).any(overlaps) {
            warn("chain.inside", prefix.to_string(), Side::Inside);
        }
    }
    for (key, host) in named_hosts(chain) {
        if !learns_inside && !of_side(Side::Inside).any(|to| holds(&to, host)) {
            warn(key, host.to_string(), Side::Inside);
        }
    }
    for (key, is_used, side, is_ipv4) in [
        ("chain.nat", chain.nat.is_some(), Side::Inside, true),
        ("chain.nat", chain.nat.is_some(), Side::Outside, true),
        ("chain.nat64", chain.nat64.is_some(), Side::Inside, false),
        ("chain.nat64", chain.nat64.is_some(), Side::Outside, true),
    ] {
        if is_used
            && !router.has_link_local_peer(side_name(side))
            && !of_side(side).any(|to| to.is_ipv4() == is_ipv4)
        {
            warn(key, if is_ipv4 { "IPv4" } else { "IPv6" }.to_owned(), side);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTER: &str = r#"
        [inside]
        addresses = ["10.0.0.1/24"]
        routes = ["240.0.0.0/16 via 10.0.0.2"]
        neighbours = ["10.0.0.9 at 02:00:00:00:00:09"]
        [outside]
        addresses = ["192.0.2.2/32"]
        routes = ["default via 169.254.1.1", "default via 192.0.2.1 onlink"]
        neighbours = ["192.0.2.1 at 02:00:00:00:00:01"]
    "#;
    const CHAIN: &str = r#"
        functions = ["nat"]
        inside = ["10.0.0.0/8", "240.0.1.0/24"]
        [nat]
        addresses = ["198.51.100.1"]
        static = [{ external = "198.51.100.9", inside = "10.0.0.8" }]
    "#;

    fn after(from: &str, to: &str) -> Vec<String> {
        let router: RouterConfig = toml::from_str(&ROUTER.replace(from, to)).unwrap();
        router.check().unwrap();
        of(&router, &toml::from_str(&CHAIN.replace(from, to)).unwrap())
    }

    #[test]
    fn a_forward_to_the_router_gets_a_warning() {
        let router = toml::from_str(ROUTER).unwrap();
        let count = |to| {
            of_targets(&router, &toml::from_str(&CHAIN.replace("10.0.0.8", to)).unwrap()).len()
        };
        assert_eq!(["10.0.0.8", "10.0.0.1"].map(count), [0, 1]);
    }

    #[test]
    fn a_side_needs_routes_or_a_peer_that_gives_them() {
        let warnings = |inside: &str, outside: &str| {
            let router = format!(
                "inside.addresses = ['10.0.0.1/24']\noutside.addresses = ['192.0.2.2/24']\n\
                 [bgp]\nas = 1\npeer = [{{ address = '10.0.0.2', as = 2, {inside} }}, \
                 {{ address = '192.0.2.1', as = 2, {outside} }}]"
            );
            of(&toml::from_str(&router).unwrap(), &toml::from_str(CHAIN).unwrap()).concat()
        };
        let [gives, takes] = ["accept = ['all']", "announce = ['default']"];
        assert_eq!(warnings(gives, takes), "");
        assert!(warnings(takes, takes).contains("announces `default` to 10.0.0.2"));
        let learned = warnings(takes, gives);
        assert!(!learned.contains("`default`") && learned.contains("240.0.1.0/24"), "{learned}");
    }

    #[test]
    fn a_misspelt_zone_or_uplink_gets_a_warning() {
        let further = "[[attachment]]\nname = 'dmz'\nzone = 'DMZ'\ninterface = 'eth3'\n\
                       addresses = ['10.0.2.1/24']";
        let router = toml::from_str(&format!("{ROUTER}{further}")).unwrap();
        let with =
            |more| unknown_names(&router, &toml::from_str(&format!("{more}{CHAIN}")).unwrap());
        assert!(with("").is_empty());
        let found = with(
            "zone = [{ name = 'inside', networks = [] }, { name = 'dmz', networks = [] }]\n\
             uplink = [{ attachment = 'isp', addresses = [] }]",
        );
        assert!(matches!(&found[..], [a, b] if a.contains("zone DMZ") && b.contains("isp")));
    }

    #[test]
    fn a_source_of_the_balancer_needs_a_free_address_on_the_inside_link() {
        let with = |source| {
            let service = format!(
                "load_balancer.service = [{{ protocol = 'tcp', address = '203.0.113.80:80', \
                 backends = [], source_nat = '{source}' }}]\n[nat]"
            );
            after("[nat]", &service).concat()
        };
        assert_eq!(["10.0.0.1", "10.0.0.3"].map(with), ["", ""]);
        for (source, said) in [
            ("192.0.2.2", "need a route"),
            ("10.0.0.255", "broadcast"),
            ("10.0.0.2", "a gateway"),
            ("10.0.0.9", "a neighbour"),
        ] {
            assert!(with(source).contains(said), "{source}");
        }
    }

    #[test]
    fn each_unused_or_missing_route_causes_one_warning() {
        assert_eq!(after("nothing", ""), [""; 0]);
        let second = |route: &str| ("10.0.0.2\"", format!("10.0.0.2\", \"{route}\""));
        for ((from, to), said) in [
            (second("240.0.0.0/16 via 10.0.0.2"), "listed twice"),
            (second("10.1.0.0/16 via 10.0.0.1"), "the router itself"),
            (second("10.1.0.0/16 via 0.0.0.0 onlink"), "no neighbour can have"),
            (second("10.0.0.0/24 via 10.0.0.2"), "on the link"),
            (second("192.0.2.2/32 via 10.0.0.2"), "on the other side's link"),
            (second("10.1.0.0/16 via 10.0.0.255"), "the broadcast address"),
            (("198.51.100.1", "192.0.2.1".into()), "the nodes answer in its place"),
            (("192.0.2.2/32", "10.0.0.3/24".into()), "both sides have 10.0.0.0/24"),
            (second("224.0.0.0/4 via 10.0.0.2"), "forwards no packets"),
            (second("169.254.0.0/16 via 10.0.0.2"), "forwards no packets"),
            (("192.0.2.1 at", "169.254.1.1 at".into()), "169.254.1.1 comes first"),
            (("10.0.0.9 at", "10.9.0.9 at".into()), "neither a gateway nor"),
            (("240.0.1.0/24", "240.1.0.0/24".into()), "no address or route for 240.1.0.0/24"),
            (("10.0.0.8", "10.8.0.8".into()), "`chain.nat.static`: [router.inside] has no"),
            (("[nat]", "nat64 = { addresses = [\"198.51.100.2\"] }\n[nat]".into()), "for IPv6"),
        ] {
            let warnings = after(from, &to);
            assert!(matches!(&warnings[..], [one] if one.contains(said)), "{to}: {warnings:?}");
        }
    }
}
