//! Answers the questions about routes, neighbours and BGP sessions.

use crate::config::router::side_name;
use crate::packet::prefix::Prefix;
use crate::pipe::Stages as _;
use crate::router::election::Electorate;
use crate::router::layout::{Attachment, Layout, UNTAGGED};
use crate::router::neighbours::{KnownNeighbour, Station};
use crate::router::vrf::Vrf;
use crate::router::vrf::report::{FixedRoute, NamedRoute};
use crate::service::messages::refusal::Refusal;
use crate::service::messages::routing_state::{
    ANNOUNCED_MAX, AttachmentRow, BgpState, Destination, NeighbourRow, PEERS_MAX, PeerRow,
    ROWS_MAX, RouteRow, RoutingQuestion, RoutingState, Standing, printable, query,
};
use crate::service::routing::{BgpStatus, Routing};
use crate::service::state::node_state::NodeState;
use nearstate_routing::edge::{PathReport, TableId};
use nearstate_routing::{
    BLACKHOLE, LinkId, Neighbour, PeerReport, RefusedRoute, RouteQuery, RouteReport,
};
use nearstate_store::TenantId;

/// Most withheld prefixes that an answer names for one peer.
const WITHHELD_MAX: usize = 4;
const NO_ROUTER: &str = "no router is known on the link: let it send IPv6 router advertisements";

pub(super) async fn answer(
    state: &NodeState,
    question: RoutingQuestion,
) -> Result<RoutingState, Refusal> {
    let busy = || Refusal::for_now("the node starts, or one of its threads does not answer");
    state.pipes.get().ok_or_else(busy)?;
    let Some(routing) = state.routing() else { return Ok(RoutingState::default()) };
    let mut answer = RoutingState { has_router: true, ..RoutingState::default() };
    let tenant = match question {
        RoutingQuestion::TenantRoutes { id, .. } | RoutingQuestion::TenantNeighbours { id, .. } => {
            Some(TenantId(id))
        }
        _ => None,
    };
    let router = || match tenant {
        None => state.present_router().map(|router| router.own).ok_or_else(busy),
        Some(id) => {
            vrf_of(state, id).ok_or_else(|| Refusal::for_now("the node does not serve the tenant"))
        }
    };
    // One row beyond the limit tells that a list is cut.
    match question {
        RoutingQuestion::Routes { to, limit } | RoutingQuestion::TenantRoutes { to, limit, .. } => {
            let limit = limit.min(ROWS_MAX);
            let learned = match tenant {
                None => learned(routing, to, limit + 1).await.ok_or_else(busy)?,
                Some(_) => Vec::new(),
            };
            let table = TableId(tenant.map_or(0, |id| id.0));
            // After a failure of its edge, a node still forwards by its other routes.
            let paths = state.edge.paths(table, query(to, limit + 1)).await;
            let router = router()?;
            answer.routes = routes(&router, to, &learned);
            add_edge_routes(&mut answer.routes, &router, to, paths.as_deref().unwrap_or(&[]));
            answer.is_cut = cut(&mut answer.routes, limit) || paths.is_none();
        }
        RoutingQuestion::Neighbours { limit } | RoutingQuestion::TenantNeighbours { limit, .. } => {
            let limit = limit.min(ROWS_MAX);
            let mut known = Vec::with_capacity(limit + 1);
            let asked = routing.ask_pipe(move |edge| {
                let router = tenant.map_or(Some(&edge.router.own), |id| edge.router.vrf_of(id));
                router.inspect(|router| router.list_neighbours(edge.now, limit + 1, &mut known));
                known
            });
            let mut known = asked.await.ok_or_else(busy)?;
            let router = router()?;
            answer.attachments =
                router.layout().attachments().map(|it| attachment(&router, it)).collect();
            answer.is_cut = cut(&mut known, limit) | cut(&mut answer.attachments, ROWS_MAX);
            answer.neighbours = known.iter().map(|it| neighbour(&router, it)).collect();
        }
        RoutingQuestion::RefusedRoutes { id, to, limit } => {
            let limit = limit.min(ROWS_MAX);
            answer.routes = refused(state, routing, TableId(id), query(to, limit + 1)).await;
            answer.is_cut = cut(&mut answer.routes, limit);
        }
        RoutingQuestion::Standing {} => answer.standing = Some(standing(state, routing)),
        RoutingQuestion::Bgp {} => {
            answer.bgp = bgp(routing);
            answer.is_cut = answer.bgp.as_mut().is_some_and(|bgp| cut(&mut bgp.peers, PEERS_MAX));
        }
    }
    Ok(answer)
}

/// Returns a copy of a tenant's VRF, as [`NodeState::present_router`] does for the node's.
fn vrf_of(state: &NodeState, id: TenantId) -> Option<Vrf> {
    let served = state.served().roster;
    let routing = &served.with_id(id)?.routing;
    let mut router = state.present_router()?.own.of_tenant(id, routing.clone(), 0);
    router.catch_up(routing.layout.clone());
    Some(router)
}

pub(super) fn standing(state: &NodeState, routing: &Routing) -> Standing {
    let layout = routing.layout();
    let map = state.cluster.view.map();
    let is_connected = |node: &_| state.cluster.store().is_some_and(|it| it.is_connected(*node));
    Standing {
        is_announcing: routing
            .bgp()
            .is_some_and(|it| it.router_id.is_some() && it.obstacle.is_none()),
        lacking: layout.lacking(&state.served().default.chain.topology()),
        unheard: layout.heard_so(|it| it.is_unheard).cloned().collect(),
        shared: layout.heard_so(|it| it.has_met).cloned().collect(),
        silent: routing.silent_hops(),
        is_new: super::member_watch::is_new(state),
        bfd: layout.bfd_ends(),
        connected: map.members.iter().map(|it| it.id).filter(is_connected).map(|id| id.0).collect(),
    }
}

/// Shortens a list. Returns whether it has lost rows.
fn cut<T>(rows: &mut Vec<T>, limit: usize) -> bool {
    let is_longer = rows.len() > limit;
    rows.truncate(limit);
    is_longer
}

/// Returns `None` if the speaker does not answer.
async fn learned(
    routing: &Routing,
    to: Option<Destination>,
    limit: usize,
) -> Option<Vec<RouteReport>> {
    if routing.bgp().is_none() {
        return Some(Vec::new());
    }
    let query = query(to, limit);
    routing.ask_speaker(move |worker| worker.speaker.routes(&query)).await
}

/// Returns the routes that the node's own speaker has refused, and those of the edge.
async fn refused(
    state: &NodeState,
    routing: &Routing,
    table: TableId,
    query: RouteQuery,
) -> Vec<RouteRow> {
    let row = |it: &RefusedRoute, attachment: &str| RouteRow {
        prefix: it.prefix.to_string(),
        origin: "learned".to_owned(),
        attachment: attachment.to_owned(),
        via: Some(it.via),
        state: "refused".to_owned(),
        is_used: false,
        as_path: Some(printable(&it.as_path)),
        refusal: Some(printable(&format!("from {}: {}", it.peer.address, it.reason))),
    };
    let layout = routing.layout();
    let mut rows = Vec::new();
    if table == TableId::OWN {
        let query = query.clone();
        let own = routing.ask_speaker(move |it| it.speaker.refused(&query)).await;
        rows.extend(
            own.iter()
                .flatten()
                .map(|it| row(it, layout.name_of(Station::from(it.peer).attachment))),
        );
    }
    if let Some(thread) = state.edge.thread.get() {
        let of_edge = thread.ask(move |it| it.edge.refused(table, &query)).await;
        rows.extend(of_edge.iter().flatten().map(|it| row(it, "")));
    }
    rows
}

/// Adds the routes that the sessions of the edge have learned.
fn add_edge_routes(
    rows: &mut Vec<RouteRow>,
    router: &Vrf,
    to: Option<Destination>,
    paths: &[PathReport],
) {
    let own = rows.len();
    rows.extend(paths.iter().filter(|path| path.kind != "own").map(|path| edge_row(router, path)));
    if let Some(Destination::Address(_)) = to {
        // The longest prefix wins, and of equal ones that of the node's own routes.
        let length = |at: &usize| rows[*at].prefix.parse().map_or(0, |it: Prefix| it.length());
        let taken = (0..rows.len()).rev().filter(|at| rows[*at].is_used).max_by_key(length);
        rows.iter_mut().enumerate().for_each(|(at, row)| row.is_used = Some(at) == taken);
        if let Some(at) = taken.filter(|at| *at >= own) {
            rows[..=at].rotate_right(1);
        }
    }
}

/// A route to another edge or another table has no attachment.
fn edge_row(router: &Vrf, path: &PathReport) -> RouteRow {
    let neighbour = path.via.filter(|_| path.kind == "peer");
    let hop = neighbour.and_then(|via| router.hop_of_edge_to(via));
    let state = match hop {
        Some(hop) => router.state_of(hop.attachment, Some(hop.address)),
        None if neighbour.is_some() => "unresolved",
        None if path.is_unreachable => "silent",
        None => "up",
    };
    RouteRow {
        prefix: path.prefix.clone(),
        origin: "learned".to_owned(),
        attachment: hop.map_or("", |it| router.layout().name_of(it.attachment)).to_owned(),
        via: path.via.filter(|via| *via != BLACKHOLE),
        state: state.to_owned(),
        is_used: path.is_best && ["up", "blackhole"].contains(&state),
        as_path: Some(printable(&path.as_path)),
        refusal: None,
    }
}

fn route_row(route: &NamedRoute, is_used: bool, as_path: Option<&str>) -> RouteRow {
    RouteRow {
        prefix: route.prefix.to_string(),
        origin: route.origin.to_owned(),
        attachment: route.attachment.clone(),
        via: route.via,
        state: route.state.to_owned(),
        is_used,
        as_path: as_path.map(printable),
        refusal: None,
    }
}

fn selects(to: Option<Destination>, prefix: Prefix) -> bool {
    match to {
        Some(Destination::Address(address)) => {
            prefix.is_ipv4() == address.is_ipv4() && prefix.holds(&address.into())
        }
        Some(Destination::Within(outer)) => {
            outer.is_ipv4() == prefix.is_ipv4()
                && outer.length() <= prefix.length()
                && outer.holds(&prefix.address().into())
        }
        None => true,
    }
}

/// Returns the selected routes. That to an address comes first, and learned ones come last.
fn routes(router: &Vrf, to: Option<Destination>, learned: &[RouteReport]) -> Vec<RouteRow> {
    let mut fixed = router.fixed_routes();
    fixed.retain(|it| selects(to, it.route.prefix));
    let name = |path: &RouteReport| {
        let via = Neighbour { link: LinkId(path.link), address: path.via };
        Some(router.name_path(path.prefix.parse().ok()?, via))
    };
    let learned: Vec<_> = learned.iter().filter_map(|path| Some((name(path)?, path))).collect();
    let mut rows = Vec::new();
    for FixedRoute { route, is_preferred } in &fixed {
        let has_lost = route.via.is_some()
            && !route.is_up()
            && learned.iter().any(|(it, _)| it.prefix == route.prefix && it.is_up());
        rows.push(route_row(route, *is_preferred && !has_lost, None));
    }
    for (route, path) in &learned {
        let wins = |it: &FixedRoute| {
            it.route.prefix == route.prefix && it.is_preferred && it.route.is_up()
        };
        let first = route.prefix.address().into();
        let is_on_link = router
            .layout()
            .attachments()
            .flat_map(|it| &it.config.addresses)
            .any(|it| it.network.length() <= route.prefix.length() && it.network.holds(&first));
        // The paths of a prefix come in their order, and a dead one leaves its place to the next.
        let first_alive = learned.iter().find(|(it, _)| it.prefix == route.prefix && it.is_up());
        let is_best = path.is_best || first_alive.is_some_and(|(_, it)| it == path);
        let is_used = is_best && route.is_up() && !is_on_link && !fixed.iter().any(wins);
        rows.push(route_row(route, is_used, Some(&path.as_path)));
    }
    if let Some(Destination::Address(address)) = to {
        rows.iter_mut().for_each(|row| row.is_used = false);
        if let Some(taken) = router.route_to(&address.into()) {
            let plain = route_row(&taken, false, None);
            let at = rows.iter().position(|row| RouteRow { as_path: None, ..row.clone() } == plain);
            let row = at.map_or(plain, |at| rows.remove(at));
            rows.insert(0, RouteRow { is_used: true, ..row });
        }
    }
    rows
}

fn attachment(router: &Vrf, attachment: &Attachment) -> AttachmentRow {
    let Attachment { id, name, zone, link, vlan, .. } = attachment;
    let further = router.layout().link(*link).and_then(|link| link.name.clone());
    let interface = further.or_else(|| link.side().map(|it| format!("port.{}", side_name(it))));
    AttachmentRow {
        name: name.clone(),
        zone: zone.clone(),
        interface: interface.unwrap_or_default(),
        vlan: (*vlan != UNTAGGED).then_some(*vlan),
        mtu: router.interface(*id).mtu,
        state: router.state_of(*id, None).to_owned(),
        role: (router.layout().board.election.electorate() != Electorate::None)
            .then(|| router.interface(*id).duty.name().to_owned()),
    }
}

fn bfd_of(layout: &Layout, station: Station) -> Option<String> {
    layout.gateway(station).filter(|it| it.has_bfd).map(|it| it.status.bfd().name().to_owned())
}

fn neighbour(router: &Vrf, known: &KnownNeighbour) -> NeighbourRow {
    let layout = router.layout();
    let Station { attachment, address } = known.station;
    let gateway = layout.gateway(known.station);
    NeighbourRow {
        attachment: layout.name_of(attachment).to_owned(),
        address: address.ip(),
        mac: known.mac.map(|mac| mac.to_string()),
        kind: known.kind.to_owned(),
        age_s: known.age_s,
        gateway: gateway.map(|_| router.state_of(attachment, Some(address)).to_owned()),
        bfd: bfd_of(layout, known.station),
    }
}

fn peer(layout: &Layout, status: &BgpStatus, peer: &PeerReport) -> PeerRow {
    let neighbour = Neighbour { link: LinkId(peer.link), address: peer.address };
    let station = Station::from(neighbour);
    let withheld = status.unserved.get(&neighbour).into_iter().flatten().take(WITHHELD_MAX);
    let is_sought = !neighbour.link.is_far() && layout.gateway(station).is_none();
    PeerRow {
        attachment: layout.name_of(station.attachment).to_owned(),
        address: peer.address,
        asn: peer.asn,
        state: peer.state.clone(),
        since_s: peer.since_s,
        bfd: bfd_of(layout, station),
        accepted: peer.accepted,
        announced: peer.announced.len() as u64,
        first_announced: peer.announced.iter().take(ANNOUNCED_MAX).cloned().collect(),
        withheld: withheld.map(|(prefix, why)| format!("{prefix}: {why}")).collect(),
        last_error: peer.last_error.as_deref().or(is_sought.then_some(NO_ROUTER)).map(printable),
        counts: peer.counts.clone().into_iter().filter(|(_, count)| *count > 0).collect(),
    }
}

/// Returns the state of BGP, if the node has peers.
pub(crate) fn bgp(routing: &Routing) -> Option<BgpState> {
    let status = routing.bgp()?;
    let layout = routing.layout();
    Some(BgpState {
        asn: status.asn,
        router_id: status.router_id?,
        obstacle: status.obstacle.map(|obstacle| obstacle.to_string()),
        routes: status.routes,
        peers: status.peers.iter().map(|it| peer(&layout, &status, it)).collect(),
    })
}
