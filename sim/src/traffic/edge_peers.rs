//! The neighbours of a simulated provider edge: the router of one customer, and a far edge.

use nearstate_routing::edge::{
    CorePlan, Edge, Label, OwnRoute, PathReport, PeerPlan, Plan, TableId, TablePlan, Transport, Vpn,
};
use nearstate_routing::{
    Announce, Family, FibWriter, Instant, IpNet, LinkId, Neighbour, Offer, PeerConfig, PeerReport,
    PrefixRule, RouteQuery, Speaker, SpeakerConfig,
};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::Duration;

/// The customer with the router. It is the first tenant.
pub(crate) const RED: TableId = TableId(1);
/// Longer than any outage of a simulation, so that each lost session is a fault.
const HOLD_TIME_S: u16 = 240;
const CORE: [Ipv4Addr; 2] = [Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 2)];
const SITE: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 1, 0, 1), Ipv4Addr::new(10, 1, 0, 2)];
const SITE_NETWORK: &str = "10.1.0.0/24";

/// Returns the file of the edge. Its labels suffice for three customers, so they soon go round.
pub(crate) fn edge_file() -> String {
    let [own, far] = CORE;
    format!(
        "asn = 65000\naddress = '{own}'\nlabels = [100, 105]\n\
         [[transport]]\nto = '{far}/32'\nvia = '{far}'\n[[peer]]\naddress = '{far}'\n\
         local = '{own}'\nasn = 65000\nfamilies = ['vpnv4']\nhold-time-s = {HOLD_TIME_S}\n"
    )
}

/// Returns the file of the customer with this number. The first has the router.
pub(crate) fn customer_file(number: u64) -> String {
    let [own, site] = SITE;
    let peer = format!(
        "[[peer]]\naddress = '{site}'\nasn = 65101\naccept = ['all']\nannounce = ['all']\n\
         hold-time-s = {HOLD_TIME_S}\n"
    );
    format!(
        "name = 'c{number}'\nslots = 1\n[router.inside]\nvlan = {}\naddresses = ['{own}/24']\n\
         [vpn]\ndistinguisher = '65000:{number}'\ntargets = ['65000:{number}']\n{}",
        100 + number,
        if number == u64::from(RED.0) { &peer } else { "" }
    )
}

fn prefixes(first_byte: u8, range: Range<u32>) -> Vec<IpNet> {
    let address = |number: u32| Ipv4Addr::from(u32::from(first_byte) << 24 | number << 8);
    range.map(|number| IpNet::new_assert(address(number).into(), 24)).collect()
}

fn far_plan(routes: &[IpNet]) -> Plan {
    let [near, own] = CORE;
    let mut peer = PeerPlan::new(near.into(), 65000, own.into());
    (peer.families, peer.hold_time_s) = (vec![Family::Vpnv4], HOLD_TIME_S);
    (peer.accept, peer.announce) = (vec![PrefixRule::ALL], vec![PrefixRule::ALL]);
    let mut vpn = Vpn::new(Default::default(), [200, 201].map(Label::from_bits));
    vpn.import = "65000:1".parse().into_iter().collect();
    vpn.export.clone_from(&vpn.import);
    let mut plan = Plan::default();
    let mut core = TablePlan::default();
    let mut red = TablePlan::default();
    core.peers.push(peer);
    red.vpn = Some(vpn);
    red.routes.extend(routes.iter().map(|prefix| OwnRoute::new(*prefix, true)));
    let mut edge = CorePlan::new(65000, own);
    edge.transports.push(Transport::new(IpNet::default(), near.into(), None));
    (plan.core, plan.tables) = (Some(edge), [(TableId::OWN, core), (RED, red)].into());
    plan
}

/// See the module documentation.
pub(crate) struct EdgePeers {
    site: Speaker,
    far: Edge,
    site_routes: Vec<IpNet>,
    far_routes: Vec<IpNet>,
}

impl EdgePeers {
    pub(crate) fn new(seed: u64) -> Self {
        let [edge, own] = SITE;
        let mut peer =
            PeerConfig::new(Neighbour { link: LinkId(0), address: edge.into() }, 65000, own.into());
        peer.hold_time = Duration::from_secs(HOLD_TIME_S.into());
        (peer.accept, peer.announce) = (vec![PrefixRule::ALL], vec![Announce::Pools]);
        let mut config = SpeakerConfig::new(65101, own);
        config.peers.push(peer);
        let site = Speaker::new(config, FibWriter::new(), seed, Instant(0));
        let mut peers =
            Self { site, far: Edge::new(!seed), site_routes: Vec::new(), far_routes: Vec::new() };
        peers.announce(0..1, 0..1);
        peers
    }

    /// Lets each of the two announce the prefixes with these numbers, and no others.
    pub(crate) fn announce(&mut self, site: Range<u32>, far: Range<u32>) {
        (self.site_routes, self.far_routes) = (prefixes(20, site), prefixes(30, far));
        let offer =
            Offer { can_forward: true, pools: self.site_routes.clone(), ..Offer::default() };
        self.site.set_offer(Instant(0), offer);
        self.far.set_plan(Some(far_plan(&self.far_routes)));
    }

    pub(crate) fn on_packet(&mut self, now: Instant, table: TableId, packet: &[u8]) {
        match table {
            TableId::OWN => self.far.on_packet(now, table, packet),
            _ => self.site.on_packet(now, LinkId(0), packet),
        }
    }

    /// Runs both, and shows `send` their packets.
    pub(crate) fn poll(&mut self, now: Instant, mut send: impl FnMut(TableId, &[u8])) {
        let mut packet = Vec::new();
        self.far.poll_alone(now);
        while let Some(table) = self.far.poll_packet(&mut packet) {
            send(table, &packet);
        }
        self.site.poll(now);
        while self.site.poll_packet(now, &mut packet).is_some() {
            send(RED, &packet);
        }
    }

    fn reports(&self, now: Instant) -> impl Iterator<Item = PeerReport> {
        self.far.sessions(now).into_iter().map(|it| it.peer).chain(self.site.peers(now))
    }

    /// Describes a session that one of the two has lost.
    pub(crate) fn lost_session(&self, now: Instant) -> Option<String> {
        let has_lost = |it: &PeerReport| {
            it.counts["sessions-established"] > u64::from(it.state == "established")
        };
        let PeerReport { local, last_error, .. } = self.reports(now).find(has_lost)?;
        Some(format!("{local} has lost its session: {}", last_error.unwrap_or_default()))
    }

    fn far_paths(&self) -> impl Iterator<Item = PathReport> {
        self.far.paths(RED, &RouteQuery::new(usize::MAX)).into_iter().filter(|it| it.kind == "vpn")
    }

    /// Describes what one of the two lacks of the other's routes, or has beyond them.
    pub(crate) fn missing(&self, label: u32) -> Option<String> {
        let with_network = |all: &[IpNet]| -> BTreeSet<String> {
            all.iter().map(ToString::to_string).chain([SITE_NETWORK.to_owned()]).collect()
        };
        let at_site =
            self.site.routes(&RouteQuery::new(usize::MAX)).into_iter().map(|it| it.prefix);
        let at_far =
            self.far_paths().map(|it| if it.labels == [label] { it.prefix } else { String::new() });
        let sides: [(_, BTreeSet<_>, _); 2] = [
            ("the customer's router", at_site.collect(), with_network(&self.far_routes)),
            ("the far edge", at_far.collect(), with_network(&self.site_routes)),
        ];
        let (name, has, wanted) = sides.into_iter().find(|(_, has, wanted)| has != wanted)?;
        let wrong = has.symmetric_difference(&wanted).count();
        Some(format!("{name} has {} routes, and {wrong} are missing or wrong", has.len()))
    }
}
