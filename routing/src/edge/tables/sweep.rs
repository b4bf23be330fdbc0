//! Changes of settings and sources. They take effect in sweeps over tables, a few prefixes a step.
//!
//! No other change is applied before the sweeps have ended, so all nodes get the same result.

use super::paths::{Giver, Origin, Path, Set};
use super::{Counted, Place, Table, Tables, VpnNews};
use crate::bgp::Attributes;
use crate::edge::change::{RouteScope, Source, SourceId};
use crate::edge::plan::{CorePlan, OwnRoute, TablePlan};
use crate::names::{Distinguisher, Label, TableId};
use crate::rib::after;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

pub(super) struct Sweep {
    place: Place,
    after: Option<IpNet>,
    /// The tables that get the routes of this one anew.
    followers: Vec<TableId>,
    /// The distinguishers under which all own routes of the table are news.
    renews: Vec<Distinguisher>,
    /// The next hops that have died or returned. Their prefixes are news.
    hops: BTreeSet<IpAddr>,
}

impl Sweep {
    fn of(place: Place) -> Self {
        Self {
            place,
            after: None,
            followers: Vec::new(),
            renews: Vec::new(),
            hops: BTreeSet::new(),
        }
    }
}

impl Tables {
    pub(in crate::edge) fn set_core(&mut self, core: Option<CorePlan>) {
        if self.plan.core == core {
            return;
        }
        self.revision += 1;
        let new = core.as_ref().map_or_else(Vec::new, |core| core.transports.clone());
        let old = std::mem::replace(&mut self.plan.core, core).map(|core| core.transports);
        let giver = Giver { home: TableId::OWN, peer: None, scope: RouteScope::Transport };
        for way in &new {
            self.add_setting(way.to.trunc(), way.label, Set::of_settings(giver, true, way.via));
        }
        for gone in old.iter().flatten().filter(|old| new.iter().all(|it| it.to != old.to)) {
            self.remove_everywhere(gone.to.trunc(), giver);
        }
    }

    pub(in crate::edge) fn set_table(&mut self, id: TableId, new: Option<TablePlan>) {
        let old = self.plan.tables.get(&id).cloned();
        if old == new {
            return;
        }
        self.revision += 1;
        let [was, is] = [&old, &new].map(|plan| plan.clone().unwrap_or_default());
        let giver = Giver { home: id, peer: None, scope: RouteScope::Unicast };
        // The VPN must lose a route under the settings with which it has got that.
        let key = |route: &OwnRoute| (route.prefix, route.is_exported);
        let kept: BTreeSet<_> = is.routes.iter().map(key).collect();
        for gone in was.routes.iter().filter(|route| !kept.contains(&key(route))) {
            self.remove_everywhere(gone.prefix.trunc(), giver);
        }
        let mut related = self.followers_of(id);
        let table = self.all.entry(Place::Table(id)).or_insert_with(Table::new);
        let is_empty = table.prefixes.is_empty();
        self.index(id, new);
        for OwnRoute { prefix, is_exported } in &is.routes {
            let set = Set::of_settings(giver, *is_exported, Ipv4Addr::UNSPECIFIED.into());
            self.add_setting(prefix.trunc(), None, set);
        }
        self.follow_dead_hops(id, [&was, &is]);
        let filters = |plan: &TablePlan| -> Vec<_> {
            plan.peers.iter().map(|peer| (peer.address, peer.accept.clone())).collect()
        };
        let is_gone = !self.plan.tables.contains_key(&id);
        let has_new_filters = !is_empty || id == TableId::OWN;
        if was.vpn == is.vpn && !is_gone && (!has_new_filters || filters(&was) == filters(&is)) {
            return;
        }
        let distinguishers = [&was, &is].map(|plan| Some(plan.vpn.as_ref()?.distinguisher));
        let mut renews: Vec<_> = distinguishers.into_iter().flatten().collect();
        renews.dedup();
        renews.retain(|_| was.vpn != is.vpn);
        let followers = self.followers_of(id);
        self.sweeps.push_back(Sweep { renews, followers, ..Sweep::of(Place::Table(id)) });
        let is_imported = |(_, plan): &(&TableId, &TablePlan)| {
            let both = plan.vpn.as_ref().zip(is.vpn.as_ref());
            both.is_some_and(|(from, to)| from.export.iter().any(|it| to.import.contains(it)))
        };
        related.extend(self.plan.tables.iter().filter(is_imported).map(|(id, _)| *id));
        related.extend(self.followers_of(id));
        let related: BTreeSet<_> = related.into_iter().filter(|other| *other != id).collect();
        let sweep = |other| Sweep { followers: vec![id], ..Sweep::of(Place::Table(other)) };
        self.sweeps.extend(related.into_iter().map(sweep));
        if id == TableId::OWN {
            self.sweeps.extend(self.all.keys().copied().map(Sweep::of));
        }
    }

    fn follow_dead_hops(&mut self, id: TableId, plans: [&TablePlan; 2]) {
        let [was, is] = plans.map(|it| BTreeSet::from_iter(it.dead_hops.iter().copied()));
        if was != is && self.plan.tables.contains_key(&id) {
            let sweep = |id| Sweep { hops: &was ^ &is, ..Sweep::of(Place::Table(id)) };
            self.sweeps.extend([id].into_iter().chain(self.followers_of(id)).map(sweep));
        }
    }

    /// Stores the settings of a table, and notes its distinguisher and its targets.
    fn index(&mut self, id: TableId, new: Option<TablePlan>) {
        let old = self.plan.tables.remove(&id).and_then(|plan| plan.vpn);
        for vpn in old.iter() {
            if self.holders.get(&vpn.distinguisher) == Some(&id) {
                self.holders.remove(&vpn.distinguisher);
            }
            for target in &vpn.import {
                let tables = self.importers.entry(*target).or_default();
                tables.retain(|table| *table != id);
                if tables.is_empty() {
                    self.importers.remove(target);
                }
            }
        }
        for vpn in new.iter().flat_map(|plan| &plan.vpn) {
            self.holders.insert(vpn.distinguisher, id);
            vpn.import
                .iter()
                .for_each(|target| self.importers.entry(*target).or_default().push(id));
        }
        self.plan.tables.extend(new.map(|plan| (id, plan)));
    }

    fn add_setting(&mut self, prefix: IpNet, label: Option<Label>, set: Set) {
        let places = self.places_of(set.giver());
        let set = self.paths.sets.intern(set);
        places.into_iter().for_each(|place| self.offer(place, prefix, Path::new(set, label)));
        self.paths.sets.release(set);
    }

    pub(in crate::edge) fn set_source(&mut self, id: SourceId, source: Option<Source>) {
        if let Some(source) = source {
            let new =
                Counted { source, accepted: 0, is_over: false, exceptions: Default::default() };
            self.sources.entry(id).or_insert(new);
        } else if let Some(gone) = self.sources.remove(&id).filter(|gone| gone.accepted > 0) {
            let places = match gone.source.peer.table {
                TableId::OWN => self.all.keys().copied().collect(),
                home => self.places_of(Giver { home, peer: None, scope: RouteScope::Unicast }),
            };
            self.sweeps.extend(places.into_iter().map(Sweep::of));
        }
    }

    /// Starts sweeps if an edge with routes has got or lost its transport. A record calls this
    /// once at its end, since it may have thousands of transports.
    pub(in crate::edge) fn follow_transports(&mut self) {
        if std::mem::take(&mut self.has_new_transports)
            && self.edges.keys().any(|&(edge, is_marked)| self.lacks_transport(edge) != is_marked)
        {
            self.sweeps.extend(self.all.keys().copied().map(Sweep::of));
        }
    }

    pub(in crate::edge) fn has_new_transports(&self) -> bool {
        self.has_new_transports
    }

    pub(in crate::edge) fn is_sweeping(&self) -> bool {
        !self.sweeps.is_empty()
    }

    /// Sweeps up to `most` prefixes, and returns their number.
    pub(in crate::edge) fn sweep(&mut self, most: usize) -> usize {
        let Some(mut sweep) = self.sweeps.pop_front() else { return 0 };
        let Some(table) = self.all.get(&sweep.place) else { return 0 };
        let batch: Vec<_> = after(&table.prefixes, sweep.after).take(most).collect();
        let mut paths = Vec::new();
        for &(prefix, first) in &batch {
            paths.clear();
            paths.extend(self.paths.list(Some(first)));
            if paths.iter().any(|path| sweep.hops.contains(&self.paths.sets[path.set].via)) {
                self.note_news_for_all(sweep.place.table(), prefix);
            }
            paths.iter().for_each(|path| self.revise(&sweep, prefix, *path));
        }
        if let Some((last, _)) = batch.get(most - 1) {
            sweep.after = Some(*last);
            self.sweeps.push_front(sweep);
        } else if matches!(sweep.place, Place::Table(id) if !self.plan.tables.contains_key(&id)) {
            self.all.remove(&sweep.place);
        }
        batch.len()
    }

    fn revise(&mut self, sweep: &Sweep, prefix: IpNet, path: Path) {
        let set = &self.paths.sets[path.set];
        let is_own = set.is_for_vpn_of(sweep.place.table());
        for &distinguisher in sweep.renews.iter().filter(|_| is_own) {
            self.vpn_journal.push(self.entry, VpnNews { distinguisher, prefix });
        }
        if !self.wants(sweep.place, prefix, set) {
            self.put(sweep.place, prefix, set.giver(), None);
        } else if is_own {
            sweep.followers.iter().for_each(|id| self.offer(Place::Table(*id), prefix, path));
        } else if matches!(set.scope, RouteScope::Vpn(_))
            && self.lacks_transport(set.via) != set.is_unreachable
        {
            let turned = Set { is_unreachable: !set.is_unreachable, ..set.clone() };
            let giver = turned.giver();
            let set = self.paths.sets.intern(turned);
            self.put(sweep.place, prefix, giver, Some(Path::new(set, path.label())));
            self.paths.sets.release(set);
        }
    }
}

impl Set {
    fn of_settings(Giver { home, scope, .. }: Giver, is_exported: bool, via: IpAddr) -> Self {
        let origin = Origin::Settings { is_exported };
        Self { origin, home, scope, via, attributes: Attributes::default(), is_unreachable: false }
    }
}
