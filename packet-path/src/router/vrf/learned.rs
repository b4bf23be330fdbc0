//! The routes that the node's own speaker and the edge have learned, and their next hops.
//!
//! A next hop off the link is *recursive*: a second search finds the neighbour that leads to it.
//! That search skips recursive routes, so no route resolves through itself (RFC 4271, 9.1.2.1).

use super::choice::{Choice, Origin, Query, Scope};
use crate::frame::Mark;
use crate::router::Vrf;
use crate::router::layout::SilentHop;
use crate::router::neighbours::Station;
use core::sync::atomic::Ordering::Relaxed;
use nearstate_placement::Side;
use nearstate_routing::edge::Way;
use nearstate_routing::fib::{Hop, NEIGHBOURS_MAX, Search};
use nearstate_routing::{Fib, Neighbour};
use nearstate_store::Address;

impl Vrf {
    /// Of equal prefixes, that of the node's own speaker wins against that of the edge.
    #[inline(never)]
    pub(super) fn learned(&self, query: Query<'_>) -> Option<Choice> {
        self.search_learned(query)
    }

    /// Does the same in the caller, which keeps the query in registers.
    #[inline(always)]
    pub(super) fn search_learned(&self, query: Query<'_>) -> Option<Choice> {
        let of_node = match &self.layout.exchange {
            Some(it) => self.search(
                &it.fib,
                query,
                #[inline(always)]
                |via| self.hop_of_neighbour(via, &query),
            ),
            None => None,
        };
        let Some(table) = self.table() else { return of_node };
        self.search(table, query.beyond(of_node), |way| self.hop_of_way(way, &query)).or(of_node)
    }

    #[inline(always)]
    fn search<H: Hop>(
        &self,
        table: &Fib<H>,
        query: Query<'_>,
        hop_of: impl Fn(H) -> Option<Station>,
    ) -> Option<Choice> {
        let Query { scope, to, flow, length_min, avoids_dead, .. } = query;
        let search = Search { destination: to.ip(), length_min, flow };
        let found = table.search(
            search,
            #[inline(always)]
            |via| {
                hop_of(via).filter(|hop| {
                    // A blackhole route of any peer holds for all packets.
                    (self.admits(scope, hop.attachment) || hop.is_blackhole())
                        && !(avoids_dead && self.gateways.is_dead(*hop))
                })
            },
        )?;
        Some(Choice { hop: found.via, length: found.length, origin: Origin::Learned })
    }

    #[inline(always)]
    fn hop_of_neighbour(&self, via: Neighbour, query: &Query<'_>) -> Option<Station> {
        let station = Station::from(via);
        // During a change of the table the link may be any.
        let interface = self.interfaces.get(usize::from(station.attachment.0))?;
        if !via.link.is_far() || station.is_blackhole() {
            return Some(station);
        }
        self.resolve(&station.address, &[interface.side?], query)
    }

    fn hop_of_way(&self, way: Way, query: &Query<'_>) -> Option<Station> {
        let Way::Neighbour(via) = way else { return None };
        self.station_of(way)
            .or_else(|| self.resolve(&via.into(), &[Side::Inside, Side::Outside], query))
    }

    /// Returns the neighbour that leads to a recursive next hop.
    #[inline(never)]
    fn resolve(&self, via: &Address, sides: &[Side], query: &Query<'_>) -> Option<Station> {
        let place = query.is_recursive.then(|| self.layout.routes.place_of(via))?;
        let flow = &|| (query.flow)() ^ crate::router::flow_hash::fold(query.to);
        let on = |side: &Side| {
            self.best_at(
                place,
                Query { flow, is_recursive: false, ..Query::new(Scope::Side(*side), via) },
            )
        };
        sides.iter().filter_map(on).max_by_key(|it| it.length).map(|it| it.hop)
    }

    /// Returns the neighbour that leads to a peer or a next hop of the node's own speaker.
    pub fn hop_to(&self, via: Neighbour) -> Option<Station> {
        self.hop_of_neighbour(via, &Query::new(Scope::Side(Side::Outside), &via.address.into()))
    }

    /// Does the same for a next hop of the edge.
    pub fn hop_of_edge_to(&self, via: core::net::IpAddr) -> Option<Station> {
        self.hop_of_way(Way::Neighbour(via), &Query::new(Scope::Side(Side::Outside), &via.into()))
    }

    /// Whether a next hop of the edge resolves to a live neighbour.
    #[inline(never)]
    pub(in crate::router) fn reaches_by_routes(&self, via: core::net::IpAddr) -> bool {
        self.station_of(Way::Neighbour(via)).is_none()
            && self.hop_of_edge_to(via).is_some_and(|hop| !self.gateways.is_dead(hop))
    }

    /// Returns the neighbour inside that leads a flow to a recursive next hop.
    #[inline(never)]
    pub(in crate::router) fn hop_inside_to(
        &self,
        via: core::net::IpAddr,
        to: &Address,
        flow: &dyn Fn() -> u64,
    ) -> Option<Station> {
        let query = Query { flow, ..Query::new(Scope::Side(Side::Inside), to) };
        let hop = self.resolve(&via.into(), &[Side::Inside, Side::Outside], &query)?;
        self.admits(query.scope, hop.attachment).then_some(hop)
    }

    fn tables_of_edge(&self) -> impl Iterator<Item = &Fib<Way>> {
        self.table()
            .into_iter()
            .chain(self.transport_table().filter(|_| self.tenant == Mark::CLUSTER))
    }

    fn next_hop_changes(&self) -> u64 {
        let of_node = self.layout.exchange.iter().map(|it| it.fib.neighbour_changes());
        of_node.chain(self.tables_of_edge().map(Fib::neighbour_changes)).sum()
    }

    pub(in crate::router) fn has_new_next_hops(&self) -> bool {
        self.watched_changes != Some(self.next_hop_changes())
    }

    /// Watches the gateways of the layout, and the next hops of the learned routes.
    #[cold]
    pub(in crate::router) fn watch_next_hops(&mut self) {
        let changes = self.next_hop_changes();
        let on_link = |address: core::net::IpAddr| self.layout.routes.station_of(address.into());
        let mut all = Vec::new();
        let mut is_whole = self.layout.exchange.iter().all(|it| {
            it.fib.neighbours(|via| {
                all.extend(if via.link.is_far() { on_link(via.address) } else { Some(via.into()) })
            })
        });
        for table in self.tables_of_edge() {
            is_whole &= table.neighbours(|way| {
                if let Way::Neighbour(via) | Way::Core { via, .. } = way {
                    all.extend(on_link(via));
                }
            });
        }
        if all.len() >= NEIGHBOURS_MAX && self.role == crate::router::Role::First {
            self.layout.board.full_next_hop_lists.fetch_add(1, Relaxed);
        }
        self.watched_changes = is_whole.then_some(changes);
        if !is_whole {
            all.extend(self.gateways.stations());
        }
        all.retain(|it| self.layout.attachment(it.attachment).is_some() && !it.is_blackhole());
        self.gateways.adopt(&self.layout, all);
        self.follow_gateways();
    }

    /// Returns the next hops that do not answer, and those on links that are down.
    pub(in crate::router) fn silent_hops(&self) -> impl Iterator<Item = SilentHop> {
        let is_down = |it: &Station| self.interface(it.attachment).is_down;
        let silent = self.gateways.silent().filter(move |it| !is_down(it));
        silent
            .chain(self.gateways.stations().filter(is_down))
            .map(|station| SilentHop { tenant: self.tenant, station })
    }

    /// Takes over what the first router has reported, for a copy that hears no answers.
    pub(in crate::router) fn believe_reports(&mut self) {
        let all = self.layout.board.silent_hops().into_iter().filter(|it| it.tenant == self.tenant);
        let known =
            all.map(|it| it.station).filter(|it| self.layout.attachment(it.attachment).is_some());
        let silent: Vec<_> = known.collect();
        self.gateways.adopt(&self.layout, silent.clone());
        self.gateways.believe_reports(&silent);
    }
}
