//! The routing tables of an edge: they take routes by their targets, and choose among them.
//!
//! A table has only the routes that it imports. So a new target needs a route refresh (RFC 4364,
//! 4.3.2). Each change goes to the forwarding table at once, and to a journal for the sessions.

mod journal;
mod paths;
mod report;
mod sweep;

pub(super) use journal::Journal;
pub(super) use paths::{Origin, Path, Set};

use super::change::{Announcement, RouteScope, Source, SourceId};
use super::forwarding::{Forwarding, Way};
use super::plan::{PeerPlan, Plan};
use crate::bgp::Exceptions;
use crate::fib::FibWriter;
use crate::names::{Distinguisher, RouteTarget, TableId};
use crate::policy::accepts;
use crate::rib::{Key, Prefixes, add_to};
use ipnet::IpNet;
use paths::{Choice, Giver, Paths};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use sweep::Sweep;

/// A table, or the ways to other edges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    Table(TableId),
    Transports,
}

impl Place {
    fn table(self) -> TableId {
        if let Self::Table(id) = self { id } else { TableId::OWN }
    }
}

/// A prefix that has another best path, for the peers of its table.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnicastNews {
    pub(super) prefix: IpNet,
    /// Whether any peer may have had a route.
    pub(super) was_exported: bool,
    /// The source of that route, which never got it back.
    pub(super) was_from: Option<SourceId>,
}

/// An own VPN route that has changed.
#[derive(Clone, Copy, Debug)]
pub(super) struct VpnNews {
    pub(super) distinguisher: Distinguisher,
    pub(super) prefix: IpNet,
}

pub(super) struct Table {
    pub(super) prefixes: Prefixes,
    pub(super) journal: Journal<UnicastNews>,
    fib: FibWriter<Way>,
    digest: u64,
    table_full: u64,
}

impl Table {
    fn new() -> Self {
        let prefixes = Prefixes::new();
        let journal = Journal::default();
        Self { prefixes, journal, fib: FibWriter::empty(), digest: 0, table_full: 0 }
    }
}

/// A source with its counts.
pub(super) struct Counted {
    pub(super) source: Source,
    /// Its paths, without copies between tables.
    pub(super) accepted: u64,
    /// Whether it has had a route beyond its limit, which no table took.
    pub(super) is_over: bool,
    pub(super) exceptions: Exceptions,
}

pub(super) struct Tables {
    pub(super) plan: Plan,
    /// Rises with each change of the plan.
    pub(super) revision: u64,
    pub(super) all: BTreeMap<Place, Table>,
    pub(super) paths: Paths,
    pub(super) sources: BTreeMap<SourceId, Counted>,
    pub(super) vpn_journal: Journal<VpnNews>,
    /// The entry of the log that is being applied.
    pub(super) entry: u64,
    /// The table that has each own distinguisher.
    pub(super) holders: BTreeMap<Distinguisher, TableId>,
    pub(super) importers: BTreeMap<RouteTarget, Vec<TableId>>,
    /// The number of paths with a distinguisher in each table. A withdrawal has no targets.
    imported: BTreeMap<(Distinguisher, TableId), u64>,
    /// The number of VPN paths to each edge, by whether they count as unreachable.
    edges: BTreeMap<(IpAddr, bool), u64>,
    /// Whether transports have changed since those marks were checked.
    has_new_transports: bool,
    sweeps: VecDeque<Sweep>,
}

impl Tables {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            plan: Plan::default(),
            revision: 0,
            all: BTreeMap::from([(Place::Transports, Table::new())]),
            paths: Paths::new(seed),
            sources: BTreeMap::new(),
            vpn_journal: Journal::default(),
            entry: 0,
            holders: BTreeMap::new(),
            importers: BTreeMap::new(),
            imported: BTreeMap::new(),
            edges: BTreeMap::new(),
            has_new_transports: false,
            sweeps: VecDeque::new(),
        }
    }

    pub(super) fn forwarding(&self) -> Forwarding {
        let fib = |id| Some(self.table(id)?.fib.reader());
        Forwarding::new(&self.plan, self.all[&Place::Transports].fib.reader(), fib)
    }

    pub(super) fn table(&self, id: TableId) -> Option<&Table> {
        self.all.get(&Place::Table(id))
    }

    pub(super) fn peer_plan(&self, table: TableId, address: IpAddr) -> Option<&PeerPlan> {
        self.plan.tables.get(&table)?.peers.iter().find(|peer| peer.address == address)
    }

    /// Returns the best path with a live next hop, which peers may get. Dead next hops stay in the
    /// forwarding table, so that the nodes notice their return.
    pub(super) fn best(&self, table: TableId, prefix: IpNet) -> Option<Path> {
        let first = self.table(table)?.prefixes.get(&prefix).copied();
        let best = self.paths.choose(table, first).best?;
        if !self.is_dead(best) {
            return Some(best);
        }
        let ranked = self.paths.ranked(table, first);
        ranked.iter().map(|it| it.path.path).find(|path| !self.is_dead(*path))
    }

    fn is_dead(&self, path: Path) -> bool {
        let Set { home, scope, via, .. } = &self.paths.sets[path.set];
        *scope == RouteScope::Unicast
            && self.plan.tables.get(home).is_some_and(|it| it.dead_hops.binary_search(via).is_ok())
    }

    /// Returns the distinguisher with which the VPN gets a path that is best in a table.
    pub(super) fn exported_as(
        &self,
        table: TableId,
        prefix: IpNet,
        best: Path,
    ) -> Option<Distinguisher> {
        let is_for_vpn = self.paths.sets[best.set].is_for_vpn_of(table);
        let vpn = is_for_vpn.then(|| self.plan.tables.get(&table))??.vpn.as_ref()?;
        accepts(&vpn.announce, prefix).then_some(vpn.distinguisher)
    }

    pub(super) fn trim_journals(&mut self, entry: u64) {
        self.all.values_mut().for_each(|table| table.journal.trim(entry));
        self.vpn_journal.trim(entry);
    }

    pub(super) fn has_news_before(&self, entry: u64) -> bool {
        let unicast = self.all.values().filter_map(|table| table.journal.entry_at(0));
        unicast.chain(self.vpn_journal.entry_at(0)).any(|first| first < entry)
    }

    fn importers_of(&self, targets: &[RouteTarget]) -> Vec<TableId> {
        let lists = targets.iter().filter_map(|target| self.importers.get(target));
        let mut all: Vec<_> = lists.flatten().copied().collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns the other tables that import the routes of a table.
    fn followers_of(&self, home: TableId) -> Vec<TableId> {
        let vpn = self.plan.tables.get(&home).and_then(|table| table.vpn.as_ref());
        let mut all = self.importers_of(vpn.map_or(&[], |vpn| &vpn.export));
        all.retain(|table| *table != home);
        all
    }

    /// Returns the places that may have a path of a giver.
    fn places_of(&self, Giver { home, scope, .. }: Giver) -> Vec<Place> {
        match scope {
            RouteScope::Transport => vec![Place::Transports],
            RouteScope::Unicast => {
                [home].into_iter().chain(self.followers_of(home)).map(Place::Table).collect()
            }
            RouteScope::Vpn(it) => {
                let tables = self.imported.range((it, TableId(0))..=(it, TableId(u16::MAX)));
                tables.map(|(key, _)| Place::Table(key.1)).collect()
            }
        }
    }

    /// Tells whether a place should have a path, by the present settings and sources.
    fn wants(&self, place: Place, prefix: IpNet, set: &Set) -> bool {
        let plan = |table| self.plan.tables.get(&table);
        let is_given = match set.origin {
            Origin::Session { peer, source, .. } => {
                let peer = self.peer_plan(set.home, peer);
                self.sources.contains_key(&source)
                    && peer.is_some_and(|it| accepts(&it.accept, prefix))
            }
            // A change of the settings removes their old paths itself.
            Origin::Settings { .. } => true,
        };
        let Place::Table(table) = place else { return is_given };
        let imports = |targets: &[RouteTarget]| {
            let vpn = plan(table).and_then(|plan| plan.vpn.as_ref());
            vpn.is_some_and(|vpn| targets.iter().any(|target| vpn.import.contains(target)))
        };
        let is_shared = || {
            let vpn = plan(set.home).and_then(|plan| plan.vpn.as_ref());
            vpn.is_some_and(|vpn| imports(&vpn.export) && accepts(&vpn.announce, prefix))
        };
        is_given
            && match set.scope {
                RouteScope::Vpn(_) => imports(set.attributes.targets()),
                _ if set.home == table => true,
                _ => set.is_for_vpn_of(set.home) && is_shared(),
            }
    }

    fn lacks_transport(&self, edge: IpAddr) -> bool {
        self.all[&Place::Transports].prefixes.get_lpm(&edge.into()).is_none()
    }

    /// Returns the other tables that have paths with a distinguisher.
    fn others_with(
        &self,
        distinguisher: Distinguisher,
        table: TableId,
    ) -> impl DoubleEndedIterator<Item = TableId> {
        let keys = (distinguisher, TableId(0))..=(distinguisher, TableId(u16::MAX));
        self.imported.range(keys).map(|(key, _)| key.1).filter(move |other| *other != table)
    }

    fn has_path_of(&self, place: Place, prefix: IpNet, set: &Set) -> bool {
        let path = self.path_of(place, prefix, set.giver());
        path.is_some_and(|it| self.paths.sets[it.set].origin == set.origin)
    }

    /// Tells whether a table is the one of all tables with this path that stands for the others.
    pub(super) fn is_first_holder(&self, table: TableId, prefix: IpNet, set: &Set) -> bool {
        let RouteScope::Vpn(distinguisher) = set.scope else { return !set.is_copy_in(table) };
        let mut earlier = self.others_with(distinguisher, table).take_while(|it| *it < table);
        !earlier.any(|other| self.has_path_of(Place::Table(other), prefix, set))
    }

    /// Returns the number of routes, once for each table that they may go to.
    pub(super) fn announce(&mut self, routes: Announcement) -> usize {
        let Announcement { source, scope, via, attributes, routes } = routes;
        let Some(&Counted { source: Source { peer, is_internal, .. }, .. }) =
            self.sources.get(&source)
        else {
            return 0;
        };
        let limit = self.peer_plan(peer.table, peer.address).map_or(0, |it| it.prefixes_max.into());
        let origin = Origin::Session { peer: peer.address, source, is_internal };
        let is_unreachable = matches!(scope, RouteScope::Vpn(_)) && self.lacks_transport(via);
        let set = Set { origin, home: peer.table, scope, via, attributes, is_unreachable };
        let giver = set.giver();
        let mut places = self.places_of(giver);
        if matches!(scope, RouteScope::Vpn(_)) {
            places
                .extend(self.importers_of(set.attributes.targets()).into_iter().map(Place::Table));
            places.sort_unstable();
            places.dedup();
        }
        let set = self.paths.sets.intern(set);
        for &(prefix, label) in &routes {
            let prefix = prefix.trunc();
            let is_known = |place: &Place| self.has_path_of(*place, prefix, &self.paths.sets[set]);
            if self.sources[&source].accepted >= limit && !places.iter().any(is_known) {
                let is_over =
                    places.iter().any(|it| self.wants(*it, prefix, &self.paths.sets[set]));
                self.sources.entry(source).and_modify(|it| it.is_over |= is_over);
                continue;
            }
            places.iter().for_each(|place| self.offer(*place, prefix, Path::new(set, label)));
        }
        self.paths.sets.release(set);
        routes.len() * places.len().max(1)
    }

    pub(super) fn withdraw(&mut self, source: SourceId, scope: RouteScope, prefix: IpNet) {
        if let Some(peer) = self.sources.get(&source).map(|it| it.source.peer) {
            let giver = Giver { home: peer.table, peer: Some(peer.address), scope };
            self.remove_everywhere(prefix.trunc(), giver);
        }
    }

    fn remove_everywhere(&mut self, prefix: IpNet, giver: Giver) {
        self.places_of(giver).into_iter().for_each(|place| self.put(place, prefix, giver, None));
    }

    fn path_of(&self, place: Place, prefix: IpNet, giver: Giver) -> Option<Path> {
        self.path_in(self.all.get(&place)?.prefixes.get(&prefix).copied(), giver)
    }

    fn path_in(&self, first: Option<Key>, giver: Giver) -> Option<Path> {
        self.paths.list(first).find(|path| self.paths.sets[path.set].giver() == giver)
    }

    /// Gives a place a path if it wants that one. The giver's earlier path goes in any case.
    fn offer(&mut self, place: Place, prefix: IpNet, path: Path) {
        let set = &self.paths.sets[path.set];
        self.put(place, prefix, set.giver(), self.wants(place, prefix, set).then_some(path));
    }

    /// Replaces the path of a giver.
    fn put(&mut self, place: Place, prefix: IpNet, giver: Giver, new: Option<Path>) {
        let Some(table) = self.all.get(&place) else { return };
        let mut first = table.prefixes.get(&prefix).copied();
        let old = self.path_in(first, giver);
        if old == new {
            return;
        }
        let before = self.paths.choose(place.table(), first);
        if let Some(old) = old {
            first = self.paths.unlink(first, old);
            self.count(place, prefix, old, -1);
        }
        if let Some(new) = new {
            first = Some(self.paths.push(first, new));
            self.count(place, prefix, new, 1);
        }
        self.publish(place, prefix, first, &before);
        old.into_iter().for_each(|old| self.paths.sets.release(old.set));
    }

    /// A route counts once for its source, however many tables import it.
    fn count(&mut self, place: Place, prefix: IpNet, path: Path, change: i64) {
        let set = &self.paths.sets[path.set];
        let table = place.table();
        let has_it = |other| self.has_path_of(Place::Table(other), prefix, set);
        let is_copy = match set.scope {
            // Tables get and lose a route in rising order, so these searches end at once.
            RouteScope::Vpn(it) if change > 0 => self.others_with(it, table).any(has_it),
            RouteScope::Vpn(it) => self.others_with(it, table).rev().any(has_it),
            _ => set.is_copy_in(table),
        };
        let source = set.origin.source().filter(|_| !is_copy);
        if let Some(counted) = source.and_then(|source| self.sources.get_mut(&source)) {
            counted.accepted = counted.accepted.saturating_add_signed(change);
        }
        if let RouteScope::Vpn(distinguisher) = set.scope {
            add_to(&mut self.imported, (distinguisher, table), change);
            add_to(&mut self.edges, (set.via, set.is_unreachable), change);
        }
    }

    /// Stores the list of a prefix, and tells the forwarding table and the journals what is new.
    fn publish(&mut self, place: Place, prefix: IpNet, first: Option<Key>, before: &Choice) {
        let now = self.paths.choose(place.table(), first);
        if let Place::Table(id) = place {
            if before.best.into_iter().chain(now.best).any(|it| self.is_dead(it)) {
                self.note_news_for_all(id, prefix);
            } else if before.best != now.best {
                self.note_news(id, prefix, before.best, now.best);
            }
        }
        self.has_new_transports |= place == Place::Transports;
        let Some(table) = self.all.get_mut(&place) else { return };
        match first {
            Some(first) => table.prefixes.insert(prefix, first),
            None => table.prefixes.remove(&prefix),
        };
        table.digest ^= before.digest(prefix) ^ now.digest(prefix);
        if table.fib.insert(prefix, &now.ways, now.equal).is_err() {
            table.fib.remove(prefix);
            table.table_full += 1;
        }
    }

    /// Notes a prefix for which the peers may have any of its paths, because next hops are dead.
    fn note_news_for_all(&mut self, id: TableId, prefix: IpNet) {
        let vpn = self.plan.tables.get(&id).and_then(|it| it.vpn.as_ref());
        if let Some(vpn) = vpn.filter(|it| accepts(&it.announce, prefix)) {
            self.vpn_journal.push(self.entry, VpnNews { distinguisher: vpn.distinguisher, prefix });
        }
        if let Some(table) = self.all.get_mut(&Place::Table(id)) {
            table
                .journal
                .push(self.entry, UnicastNews { prefix, was_exported: true, was_from: None });
        }
    }

    fn note_news(&mut self, id: TableId, prefix: IpNet, before: Option<Path>, now: Option<Path>) {
        let exported =
            [before, now].into_iter().find_map(|best| self.exported_as(id, prefix, best?));
        if let Some(distinguisher) = exported {
            self.vpn_journal.push(self.entry, VpnNews { distinguisher, prefix });
        }
        let set = |path: Option<Path>| path.map(|path| &self.paths.sets[path.set]);
        let was = set(before).filter(|set| set.is_exported());
        // A peer never gets its own routes back.
        let is_news = |peer: &PeerPlan| {
            let is_foreign = |set: &Set| set.home != id || set.origin.peer() != Some(peer.address);
            !peer.announce.is_empty() && was.into_iter().chain(set(now)).any(is_foreign)
        };
        // The peer may have the route from before it had no list.
        let is_wanted =
            |peer: &PeerPlan| is_news(peer) || (was.is_some() && peer.announce.is_empty());
        let has_readers =
            self.plan.tables.get(&id).is_some_and(|it| it.peers.iter().any(is_wanted));
        if let Some(table) = self.all.get_mut(&Place::Table(id)).filter(|_| has_readers) {
            let was_from = was.and_then(|set| set.origin.source());
            table
                .journal
                .push(self.entry, UnicastNews { prefix, was_exported: was.is_some(), was_from });
        }
    }
}
