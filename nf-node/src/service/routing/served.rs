//! Decides for each peer which of the offered prefixes the node can serve. Pure.

use super::offer::{Obstacle, Stock, network};
use super::settings::SpeakerSettings;
use crate::config::router::side_name;
use crate::router::layout::{Attachment, BfdStanding, Layout, SilentHop};
use crate::router::neighbours::Station;
use core::fmt;
use core::net::IpAddr;
use nearstate_placement::Side;
use nearstate_routing::fib::{Fib, Search};
use nearstate_routing::{Announce, Family, IpNet, Neighbour, Offer, PeerConfig, Supply};
use nearstate_store::TenantId;
use std::collections::BTreeMap;

/// Why a peer does not get a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unserved {
    NoRoutes(Side, Family),
    UplinkDown,
    OtherUplink,
    DeadRoute,
    LeadsBack,
}

impl fmt::Display for Unserved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoRoutes(side, family) => {
                return write!(f, "the node has no working {family} route {}", side_name(*side));
            }
            Self::UplinkDown => "its uplink is down",
            Self::OtherUplink => "it belongs to another uplink",
            Self::DeadRoute => "its route is gone, or its link or next hop is down",
            Self::LeadsBack => "its route leads back to this peer",
        })
    }
}

/// The prefixes that each peer does not get.
pub(crate) type AllUnserved = BTreeMap<Neighbour, BTreeMap<IpNet, Unserved>>;

/// What some attachments have for the packets of a family, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Nothing,
    /// Networks or routes, but no default gateway and no needed peer.
    Some,
    /// Their default gateways are dead, and their needed peers have given no live route.
    Lost,
    Works,
}

/// The state of the node's routes at one moment.
pub(super) struct Reachability<'a> {
    pub(super) layout: &'a Layout,
    pub(super) stock: &'a Stock,
    pub(super) settings: &'a SpeakerSettings,
    pub(super) supply: &'a [Supply],
    pub(super) silent: &'a [SilentHop],
    /// Returns the next hops of the learned routes to exactly one prefix, the best first.
    pub(super) learned: &'a dyn Fn(IpNet) -> Vec<Station>,
    /// Returns the next hops of the first learned routes within a prefix.
    pub(super) learned_within: &'a dyn Fn(IpNet) -> Vec<Station>,
    pub(super) table: &'a Fib,
    /// The named prefixes that have had a learned route, with its side.
    pub(super) once_learned: &'a BTreeMap<IpNet, Side>,
}

impl Reachability<'_> {
    fn side_of(&self, attachment: &Attachment) -> Option<Side> {
        self.stock.topology.side_of(&attachment.zone)
    }

    fn attachment_of(&self, peer: Neighbour) -> Option<&Attachment> {
        self.layout.attachment(Station::from(peer).attachment)
    }

    fn is_up(&self, attachment: &Attachment) -> bool {
        !self.layout.board.link(attachment.link).is_down
    }

    fn is_alive(&self, station: Station) -> bool {
        let has_failed = self
            .layout
            .gateway(station)
            .is_some_and(|it| it.has_bfd && it.status.bfd() == BfdStanding::Down);
        let is_silent = self.silent.contains(&SilentHop { tenant: TenantId(0), station });
        !has_failed
            && !is_silent
            && self.layout.attachment(station.attachment).is_some_and(|it| self.is_up(it))
    }

    fn side_at(&self, hop: Station) -> Option<Side> {
        self.side_of(self.layout.attachment(hop.attachment)?)
    }

    /// Whether the longest live route on a side leads to an address, as the router chooses it.
    fn reaches(&self, side: Side, to: IpAddr, is_recursive: bool) -> bool {
        let has_it =
            |it: &&Attachment| it.config.addresses.iter().any(|it| it.network.holds(&to.into()));
        if let Some(attachment) = self.on(side).find(has_it) {
            return self.is_alive(Station::new(attachment.id, to.into()));
        }
        let fixed = self.on(side).flat_map(|Attachment { id, config, .. }| {
            let routes = config.routes.iter().filter(move |it| it.to.holds(&to.into()));
            routes.filter(|it| it.is_blackhole() || self.is_alive(Station::new(*id, it.via.into())))
        });
        let fixed = fixed.max_by_key(|it| it.to.length());
        let usable = |it: Neighbour| {
            let hop = Station::from(it);
            let works = self.side_at(hop) == Some(side)
                && if it.link.is_far() {
                    is_recursive && self.works(hop)
                } else {
                    self.is_alive(hop)
                };
            (works || hop.is_blackhole()).then_some(hop)
        };
        let length_min = fixed.map_or(0, |it| it.to.length() + 1);
        match self.table.search(Search { destination: to, length_min, flow: &|| 0 }, usable) {
            Some(learned) => !learned.via.is_blackhole(),
            None => fixed.is_some_and(|it| !it.is_blackhole()),
        }
    }

    /// Whether a next hop is alive, and resolves if a peer beyond the link has named it.
    fn works(&self, hop: Station) -> bool {
        match self.side_at(hop).filter(|_| self.is_recursive(hop)) {
            Some(side) => self.reaches(side, hop.address.ip(), false),
            None => self.is_alive(hop),
        }
    }

    fn is_recursive(&self, hop: Station) -> bool {
        let mut far = self.supply.iter().filter(|it| it.peer.link.is_far());
        far.any(|it| Station::from(Neighbour { address: it.via, ..it.peer }) == hop)
    }

    /// Whether a side depends on a recursive default route that does not resolve. The routes of its
    /// peers on the links then lead only into the fabric.
    fn has_unresolved_default(&self, side: Side, family: Family) -> bool {
        let mut hops = self.hops_of(family.default_route());
        hops.retain(|hop| self.side_at(*hop) == Some(side) && !hop.is_blackhole());
        hops.iter().any(|hop| self.is_recursive(*hop)) && !hops.iter().any(|hop| self.works(*hop))
    }

    /// Returns `once_learned` for the next decision.
    pub(super) fn learned_by_now(&self) -> BTreeMap<IpNet, Side> {
        let lines = self.settings.speaker.peers.iter().flat_map(|it| &it.announce);
        let with_side = |line: &Announce| {
            let Announce::Prefix(prefix) = *line else { return None };
            let known = self.once_learned.get(&prefix).copied();
            Some((prefix, known.or_else(|| self.side_at(*(self.learned)(prefix).first()?))?))
        };
        lines.filter_map(with_side).collect()
    }

    fn way_of_peer(&self, peer: &PeerConfig, family: Family) -> Reach {
        let works = |it: &Supply| {
            let hop = Station::from(Neighbour { address: it.via, ..it.peer });
            (it.peer, it.family) == (peer.neighbour, family)
                && !hop.is_blackhole()
                && self.works(hop)
        };
        let has_default = || {
            (self.learned)(family.default_route()).iter().any(|it| {
                it.attachment == Station::from(peer.neighbour).attachment && self.works(*it)
            })
        };
        let is_needed = self.settings.needed.contains(&peer.neighbour);
        match peer.families.contains(&family) {
            true if self.supply.iter().any(works) && (is_needed || has_default()) => Reach::Works,
            true if is_needed => Reach::Lost,
            true if !peer.accept.is_empty() => Reach::Some,
            _ => Reach::Nothing,
        }
    }

    fn way_of(&self, attachment: &Attachment, family: Family) -> Reach {
        let Attachment { id, name, config, .. } = attachment;
        let mut uplinks = self.stock.topology.uplinks.iter().filter(|it| it.attachment == *name);
        if family == Family::Ipv4 && uplinks.any(|it| it.is_down() && !it.terms.probes.is_empty()) {
            return Reach::Lost;
        }
        let networks = config
            .addresses
            .iter()
            .filter(|it| Family::of(it.address) == family)
            .map(|_| Reach::Some);
        let routes =
            config.routes.iter().filter(|it| Family::of(it.via) == family && !it.is_blackhole());
        let routes = routes.map(|it| match it.to.length() {
            0 if self.is_alive(Station::new(*id, it.via.into())) => Reach::Works,
            0 => Reach::Lost,
            _ => Reach::Some,
        });
        let peers = self
            .settings
            .speaker
            .peers
            .iter()
            .filter(|it| Station::from(it.neighbour).attachment == *id);
        networks
            .chain(routes)
            .chain(peers.map(|it| self.way_of_peer(it, family)))
            .fold(Reach::Nothing, Reach::max)
    }

    fn on(&self, side: Side) -> impl Iterator<Item = &Attachment> {
        self.layout.attachments().filter(move |it| self.side_of(it) == Some(side))
    }

    /// Returns the ways inside and outside, each for IPv4 and IPv6.
    fn of_sides(&self) -> [[Reach; 2]; 2] {
        let way = |side, family| {
            if self.has_unresolved_default(side, family) {
                return Reach::Lost;
            }
            self.on(side).map(|it| self.way_of(it, family)).fold(Reach::Nothing, Reach::max)
        };
        [Side::Inside, Side::Outside]
            .map(|side| [Family::Ipv4, Family::Ipv6].map(|it| way(side, it)))
    }

    /// Returns why the node cannot pass any packets between its sides.
    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        let ways = self.of_sides();
        [Side::Outside, Side::Inside].into_iter().skip(self.layout.has_one_side.into()).find_map(
            |side| {
                if !self.on(side).any(|it| self.is_up(it)) {
                    return Some(Obstacle::LinksDown(side));
                }
                let mut needed =
                    self.settings.needed.iter().filter_map(|it| self.attachment_of(*it));
                let lacks_all = needed.any(|it| self.side_of(it) == Some(side))
                    && !ways[side as usize].contains(&Reach::Works);
                lacks_all.then_some(Obstacle::NoRoutes(side))
            },
        )
    }

    pub(super) fn unserved(&self, offer: &Offer) -> AllUnserved {
        let ways = self.of_sides();
        let of_peer = |peer: &PeerConfig| {
            let attachment = self.attachment_of(peer.neighbour)?;
            let side = self.side_of(attachment)?;
            let own = [Family::Ipv4, Family::Ipv6].map(|it| self.way_of(attachment, it));
            let audience = Audience { peer, attachment, side, own, ways };
            let lines = peer.announce.iter().flat_map(|line| {
                offer.prefixes(*line, peer).into_iter().map(move |it| (*line, it))
            });
            let all: BTreeMap<_, _> = lines
                .filter_map(|(line, it)| Some((it, self.why_unserved(&audience, line, it)?)))
                .collect();
            (!all.is_empty()).then_some((peer.neighbour, all))
        };
        self.settings.speaker.peers.iter().filter_map(of_peer).collect()
    }

    fn why_unserved(&self, to: &Audience<'_>, line: Announce, prefix: IpNet) -> Option<Unserved> {
        match line {
            _ if prefix.prefix_len() == 0 => self.why_no_default(to, prefix),
            _ if to.peer.loopbacks.contains(&prefix) => None,
            Announce::Prefix(_) => {
                self.why_no_answers(to, prefix).or_else(|| self.why_no_route(to, prefix))
            }
            // Both providers may carry a prefix that the settings name.
            _ if self.is_foreign(to.attachment, prefix) => Some(Unserved::OtherUplink),
            _ => self.why_no_answers(to, prefix),
        }
    }

    fn why_no_default(&self, to: &Audience<'_>, prefix: IpNet) -> Option<Unserved> {
        let family = Family::of(prefix.addr());
        let side = if self.layout.has_one_side { to.side } else { to.side.opposite() };
        let ways = to.ways[side as usize];
        let way = match ways[family as usize] {
            Reach::Nothing | Reach::Lost if self.stock.has_nat64 => ways[Family::Ipv4 as usize],
            way => way,
        };
        match way {
            Reach::Nothing | Reach::Lost => Some(Unserved::NoRoutes(side, family)),
            Reach::Some if to.side == Side::Outside => self.why_no_route(to, prefix),
            _ => None,
        }
    }

    /// Returns the attachment of the uplink that has a prefix.
    fn uplink_of(&self, prefix: IpNet) -> Option<&str> {
        let mut all = self.stock.topology.uplinks.iter();
        Some(&all.find(|it| it.sources.iter().any(|it| network(it).contains(&prefix)))?.attachment)
    }

    fn is_foreign(&self, attachment: &Attachment, prefix: IpNet) -> bool {
        self.stock.topology.uplinks.iter().any(|it| it.attachment == attachment.name)
            && self.uplink_of(prefix).is_some_and(|it| it != attachment.name)
    }

    /// Checks the way on which the answers to the packets for a prefix leave.
    fn why_no_answers(&self, to: &Audience<'_>, prefix: IpNet) -> Option<Unserved> {
        let family = Family::of(prefix.addr());
        // Hosts inside are most often on a link, and need no route.
        if to.side == Side::Inside && !self.layout.has_one_side {
            return None;
        }
        match self.uplink_of(prefix) {
            Some(name) if name == to.attachment.name => {
                (to.own[family as usize] == Reach::Lost).then_some(Unserved::UplinkDown)
            }
            _ => (to.ways[to.side as usize][family as usize] == Reach::Lost)
                .then_some(Unserved::NoRoutes(to.side, family)),
        }
    }

    /// Checks the routes to exactly a prefix that the settings name. One that never had any is the
    /// operator's summary.
    fn why_no_route(&self, to: &Audience<'_>, prefix: IpNet) -> Option<Unserved> {
        let mut of_chain = self.stock.pools.iter().chain(&self.stock.services);
        if prefix.prefix_len() > 0 && of_chain.any(|it| it.contains(&prefix) || prefix.contains(it))
        {
            return None;
        }
        let hops = self.hops_of(prefix);
        let Some(&best) = hops.iter().find(|hop| hop.is_blackhole() || self.works(**hop)) else {
            let side = match hops.first() {
                Some(dead) => self.side_at(*dead),
                None => Some(*self.once_learned.get(&prefix).filter(|it| **it != to.side)?),
            };
            let is_served =
                side.is_some_and(|it| it != to.side && self.has_other_route(it, prefix));
            return (!is_served).then_some(Unserved::DeadRoute);
        };
        let peer = to.peer.neighbour.into();
        let shares =
            self.is_alive(peer) && [best, peer].iter().all(|it| self.has_weight(prefix, *it));
        (best == peer || shares).then_some(Unserved::LeadsBack)
    }

    /// Whether a live route on a side covers a prefix, or a part of one that is no default route.
    fn has_other_route(&self, side: Side, prefix: IpNet) -> bool {
        let serves = |hop| self.side_at(hop) == Some(side) && self.works(hop);
        prefix.prefix_len() > 0
            && (self.reaches(side, prefix.addr(), true)
                || (self.learned_within)(prefix).into_iter().any(serves))
    }

    /// Returns the next hops of all routes to exactly a prefix, the best first.
    fn hops_of(&self, prefix: IpNet) -> Vec<Station> {
        let mut hops = Vec::new();
        for Attachment { id, config, .. } in self.layout.attachments() {
            let networks = config.addresses.iter().map(|it| (it.network, it.address));
            let all = networks.chain(config.routes.iter().map(|it| (it.to, it.via)));
            hops.extend(
                all.filter(|(it, _)| network(it) == prefix)
                    .map(|(_, via)| Station::new(*id, via.into())),
            );
        }
        hops.extend((self.learned)(prefix));
        hops
    }

    fn has_weight(&self, prefix: IpNet, hop: Station) -> bool {
        let mut routes =
            self.layout.attachment(hop.attachment).into_iter().flat_map(|it| &it.config.routes);
        routes.any(|it| it.weight > 0 && it.via == hop.address.ip() && network(&it.to) == prefix)
    }
}

/// A peer, with the ways that its packets may take.
struct Audience<'a> {
    peer: &'a PeerConfig,
    attachment: &'a Attachment,
    side: Side,
    /// Those of its attachment, by family.
    own: [Reach; 2],
    /// By side and family.
    ways: [[Reach; 2]; 2],
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::Chain;
    use crate::port::LinkStatus;
    use crate::router::layout::LayoutParts;
    use core::net::IpAddr;

    fn station(address: &str) -> Station {
        let side = if address.starts_with("10.") { Side::Inside } else { Side::Outside };
        Station::new(side, address.parse::<IpAddr>().unwrap().into())
    }

    /// A node with the peers 10.0.0.2 and 192.0.2.1, which should both get `announce`.
    #[derive(Clone, Copy, Default)]
    struct Case {
        routes: &'static str,
        announce: &'static str,
        is_needed: bool,
        supply: &'static [Family],
        silent: &'static [&'static str],
        is_unplugged: bool,
        /// The next hop of the peer outside, if that peer is beyond the link.
        far_hop: Option<&'static str>,
        was_learned: bool,
        /// Whether that peer has sent a default route.
        has_far_default: bool,
    }

    impl Case {
        fn layout(self) -> Layout {
            let text = format!(
                "inside = {{ addresses = ['10.0.0.1/24'], routes = ['10.1.0.0/16 via 10.0.0.2'] }}
                outside = {{ addresses = ['192.0.2.2/24'], routes = [{}] }}",
                self.routes
            );
            let (config, port, before, exchange) =
                (&toml::from_str(&text).unwrap(), None, None, None);
            let layout = Layout::new(LayoutParts {
                config,
                cluster: "c",
                node: "n",
                port,
                before,
                exchange,
            });
            let mut status = LinkStatus::default();
            status.is_down = self.is_unplugged;
            layout.board.set_link(Side::Inside.into(), status);
            layout
        }

        fn verdict(self) -> String {
            let mut peers = ["10.0.0.2", "192.0.2.1"].map(|it| Neighbour::from(station(it)));
            if self.far_hop.is_some() {
                peers[1].link = peers[1].link.far();
            }
            let named = self.announce.parse().into_iter().filter(|_| self.was_learned);
            let mut settings = SpeakerSettings::default();
            for peer in peers {
                let mut config = PeerConfig::new(peer, 2, peer.address);
                config.families = vec![Family::Ipv4, Family::Ipv6];
                config.announce.extend(self.announce.parse::<Announce>());
                settings.speaker.peers.push(config);
            }
            settings.needed.extend(self.is_needed.then_some(peers[1]));
            let chain = "functions = ['nat']\nnat.addresses = ['198.19.0.1']
                uplink = [{ attachment = 'outside', addresses = ['198.19.0.1/32'] },
                    { attachment = 'other', addresses = ['198.19.1.0/24'] }]";
            let chain = Chain::new(&toml::from_str(chain).unwrap(), 16).unwrap();
            let stock = &Stock::of(&chain, chain.topology().clone());
            let supply = self.supply.iter().map(|&family| Supply {
                peer: peers[1],
                family,
                via: self.far_hop.map_or(peers[1].address, |it| it.parse().unwrap()),
            });
            let silent = self
                .silent
                .iter()
                .map(|it| SilentHop { tenant: TenantId(0), station: station(it) });
            let ways = Reachability {
                layout: &self.layout(),
                stock,
                settings: &settings,
                supply: &Vec::from_iter(supply),
                silent: &Vec::from_iter(silent),
                learned: &|prefix| {
                    let is_it = self.has_far_default && prefix == Family::Ipv4.default_route();
                    let outside = |via: &str| {
                        Station::new(Side::Outside, via.parse::<IpAddr>().unwrap().into())
                    };
                    Vec::from_iter(self.far_hop.filter(|_| is_it).map(outside))
                },
                learned_within: &|_| Vec::new(),
                table: &nearstate_routing::FibWriter::new().reader(),
                once_learned: &named.map(|it| (it, Side::Inside)).collect(),
            };
            let offer = Offer {
                can_forward: true,
                pools: stock.pools.clone(),
                services: vec!["198.19.1.1/32".parse().unwrap()],
                ..Offer::default()
            };
            let unserved = ways.unserved(&offer);
            let lists = peers.map(|it| unserved.get(&it).cloned().unwrap_or_default());
            ways.obstacle().map_or(format!("{:?} {:?}", lists[0], lists[1]), |it| format!("{it:?}"))
        }
    }

    #[test]
    fn a_node_needs_a_link_on_each_side_and_live_routes_where_it_learns_them() {
        let needy = Case { is_needed: true, ..Case::default() };
        let supplied = Case { supply: &[Family::Ipv4], ..needy };
        let far =
            Case { far_hop: Some("10.9.0.1"), routes: "'10.9.0.0/16 via 192.0.2.9'", ..supplied };
        for case in
            [Case::default(), supplied, far, Case { routes: "'default via 192.0.2.9'", ..needy }]
        {
            assert_eq!(case.verdict(), "{} {}");
        }
        for case in [
            needy,
            Case { silent: &["192.0.2.9"], ..far },
            Case { far_hop: Some("10.8.0.1"), ..far },
            Case {
                far_hop: Some("192.0.2.7"),
                silent: &["192.0.2.7"],
                routes: "'192.0.0.0/8 via 192.0.2.9'",
                ..far
            },
            Case { routes: "'10.9.0.0/16 via 192.0.2.9'", ..needy },
            Case { silent: &["192.0.2.1"], ..supplied },
        ] {
            assert_eq!(case.verdict(), "NoRoutes(Outside)");
        }
        assert_eq!(Case { is_unplugged: true, ..supplied }.verdict(), "LinksDown(Inside)");
    }

    #[test]
    fn a_peer_gets_only_the_prefixes_that_the_node_can_serve() {
        let case = |announce, silent| Case {
            routes: "'default via 192.0.2.1'",
            announce,
            silent,
            ..Case::default()
        };
        for (case, wanted) in [
            (
                Case { is_needed: true, supply: &[Family::Ipv4], ..case("::/0", &[]) },
                "{::/0: NoRoutes(Outside, Ipv6)} {::/0: NoRoutes(Inside, Ipv6)}",
            ),
            (case("0.0.0.0/0", &[]), "{} {0.0.0.0/0: LeadsBack}"),
            (
                case("0.0.0.0/0", &["192.0.2.1"]),
                "{0.0.0.0/0: NoRoutes(Outside, Ipv4)} {0.0.0.0/0: DeadRoute}",
            ),
            (case("10.1.0.0/16", &[]), "{10.1.0.0/16: LeadsBack} {}"),
            (
                case("10.1.0.0/16", &["10.0.0.2"]),
                "{10.1.0.0/16: DeadRoute} {10.1.0.0/16: DeadRoute}",
            ),
            (case("10.0.0.0/8", &["10.0.0.2"]), "{} {}"),
            (Case { was_learned: true, ..case("10.2.0.0/24", &[]) }, "{} {10.2.0.0/24: DeadRoute}"),
            (Case { was_learned: true, ..case("10.1.2.0/24", &[]) }, "{} {}"),
            (case("pools", &[]), "{} {}"),
            (case("pools", &["192.0.2.1"]), "{} {198.19.0.1/32: UplinkDown}"),
            (case("services", &[]), "{} {198.19.1.1/32: OtherUplink}"),
        ] {
            assert_eq!(case.verdict(), wanted);
        }
    }

    #[test]
    fn a_recursive_default_route_serves_only_while_it_resolves() {
        let verdict = |routes| {
            Case {
                routes,
                announce: "0.0.0.0/0",
                supply: &[Family::Ipv4],
                far_hop: Some("10.9.0.1"),
                has_far_default: true,
                ..Case::default()
            }
            .verdict()
        };
        assert!(verdict("'10.9.0.0/16 via 192.0.2.9'").starts_with("{} "));
        assert!(verdict("'10.8.0.0/16 via 192.0.2.9'").starts_with("{0.0.0.0/0: NoRoutes"));
    }

    #[test]
    fn a_shorter_live_route_serves_the_other_side_in_place_of_a_dead_one() {
        let routes = "'10.9.0.0/16 via 192.0.2.7', '10.8.0.0/15 via 192.0.2.9'";
        let case =
            Case { routes, announce: "10.9.0.0/16", silent: &["192.0.2.7"], ..Case::default() };
        assert_eq!(case.verdict(), "{} {10.9.0.0/16: DeadRoute}");
    }

    #[test]
    fn a_route_leads_back_only_if_its_best_live_hop_is_the_peer() {
        let verdict = |routes, silent| {
            Case { routes, announce: "10.9.0.0/16", silent, ..Case::default() }.verdict()
        };
        let peer_first = "'10.9.0.0/16 via 192.0.2.1', '10.9.0.0/16 via 192.0.2.9'";
        let peer_last = "'10.9.0.0/16 via 192.0.2.9', '10.9.0.0/16 via 192.0.2.1'";
        assert_eq!(verdict(peer_first, &[]), "{} {10.9.0.0/16: LeadsBack}");
        assert_eq!(verdict(peer_first, &["192.0.2.1"]), "{} {}");
        assert_eq!(verdict(peer_last, &[]), "{} {}");
        let shared = "'10.9.0.0/16 via 192.0.2.9 weight 1', '10.9.0.0/16 via 192.0.2.1 weight 1'";
        assert_eq!(verdict(shared, &[]), "{} {10.9.0.0/16: LeadsBack}");
        assert_eq!(verdict(peer_last, &["192.0.2.9"]), "{} {10.9.0.0/16: LeadsBack}");
    }
}
