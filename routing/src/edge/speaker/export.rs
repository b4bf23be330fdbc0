//! Writes the updates of a session: the news in the journals first, then a walk over all routes.

use super::import::{EdgeExchange, Places};
use crate::bgp::{self, Attributes, Export, NextHop, Route};
use crate::config::PeerConfig;
use crate::edge::change::{Cursor, PeerId, RouteScope, Walk};
use crate::edge::plan::{CorePlan, PeerOptions, PeerPlan};
use crate::edge::tables::{Origin, Path, Place, Table, Tables, UnicastNews, VpnNews};
use crate::names::{Distinguisher, Label, TableId};
use crate::neighbour::Family;
use crate::policy::{Actions, NO_ACTIONS, accepts, decide};
use crate::rib::{Key, after};
use crate::speaker::Agreement;
use ipnet::IpNet;
use std::collections::BTreeMap;

/// The prefixes that are packed into updates together.
const BATCH_PREFIXES: usize = 512;

/// What routes share if they go into one update.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    family: Family,
    /// `None` for a route that no table has.
    set: Option<Key>,
}

/// The updates for some prefixes.
#[derive(Default)]
pub(super) struct Batch {
    announced: BTreeMap<Group, Vec<Route>>,
    withdrawn: BTreeMap<Family, Vec<Route>>,
    /// Whether the End-of-RIB markers follow.
    ends: bool,
    /// The prefixes that were looked at.
    pub(super) work: usize,
}

impl Batch {
    fn announce(&mut self, family: Family, set: Option<Key>, route: Route) {
        self.announced.entry(Group { family, set }).or_default().push(route);
    }

    fn withdraw(&mut self, family: Family, route: Route) {
        self.withdrawn.entry(family).or_default().push(route);
    }
}

/// The messages of a batch.
#[derive(Default)]
pub(super) struct Written {
    pub(super) messages: Vec<Vec<u8>>,
    /// A route that the edge has no next hop for.
    pub(super) without_hop: Option<IpNet>,
    /// A route with attributes that do not fit into a message.
    pub(super) too_long: Option<IpNet>,
}

/// All that decides what one peer gets.
pub(super) struct Exporter<'a> {
    tables: &'a Tables,
    table: &'a Table,
    id: TableId,
    core: &'a CorePlan,
    plan: &'a PeerPlan,
    config: &'a PeerConfig,
    agreement: Agreement,
}

impl<'a> Exporter<'a> {
    pub(super) fn new(
        tables: &'a Tables,
        config: &'a PeerConfig,
        of: &EdgeExchange,
    ) -> Option<Self> {
        let PeerId { table: id, address } = config.neighbour.into();
        let table = tables.table(id)?;
        let plan = tables.peer_plan(id, address)?;
        let core = tables.plan.core.as_ref()?;
        let agreement = of.agreement.clone();
        Some(Self { tables, table, id, core, plan, config, agreement })
    }

    fn has(&self, family: Family) -> bool {
        self.agreement.families.contains(&family)
    }

    fn has_unicast(&self) -> bool {
        Family::UNICAST.into_iter().any(|family| self.has(family))
    }

    fn has_vpn(&self) -> bool {
        self.agreement.families.iter().any(|family| family.is_vpn())
    }

    pub(super) fn ends(&self) -> Places {
        Places { unicast: self.table.journal.end(), vpn: self.tables.vpn_journal.end() }
    }

    /// Returns the first entry of the log with news that the session has not read.
    pub(super) fn unread_entry(&self, places: Places) -> Option<u64> {
        let unicast = self.table.journal.entry_at(places.unicast).filter(|_| self.has_unicast());
        let vpn = self.tables.vpn_journal.entry_at(places.vpn).filter(|_| self.has_vpn());
        unicast.into_iter().chain(vpn).min()
    }

    /// Returns the next batch, unless the peer has all.
    pub(super) fn next_batch(&self, exchange: &mut EdgeExchange) -> Option<Batch> {
        let EdgeExchange { debts, places, .. } = exchange;
        let places = places.get_or_insert(self.ends());
        let mut batch = Batch::default();
        if self.unread_entry(*places).is_some() {
            let unicast = self.table.journal.read(&mut places.unicast, BATCH_PREFIXES);
            let vpn = self.tables.vpn_journal.read(&mut places.vpn, BATCH_PREFIXES);
            batch.work = unicast.len() + vpn.len();
            unicast.into_iter().for_each(|news| self.add_unicast(news, debts.repairs, &mut batch));
            vpn.into_iter().for_each(|news| self.add_vpn(news, debts.repairs, &mut batch));
            return Some(batch);
        }
        debts.walk = match debts.walk {
            Walk::Begins => self.add_fixed(debts.repairs, &mut batch),
            Walk::Unicast(last) => self.walk_table(last, debts.repairs, &mut batch),
            Walk::Vpn(cursor) => self.walk_vpns(cursor, debts.repairs, &mut batch),
            Walk::Done => return None,
        };
        if debts.walk == Walk::Done {
            batch.ends = std::mem::take(&mut debts.owes_ends);
            let repeats = std::mem::take(&mut debts.repeats);
            debts.walk = if repeats { Walk::Begins } else { Walk::Done };
            debts.repairs &= repeats;
        }
        batch.work += 1;
        Some(batch)
    }

    /// Adds the default routes and the edge's own address.
    fn add_fixed(&self, repairs: bool, batch: &mut Batch) -> Walk {
        for family in Family::UNICAST.into_iter().filter(|family| self.has(*family)) {
            let prefix = family.default_route();
            if self.plan.announces_default {
                batch.announce(family, None, prefix.into());
            } else if repairs {
                self.add_unicast(
                    UnicastNews { prefix, was_exported: true, was_from: None },
                    true,
                    batch,
                );
            }
        }
        if self.has(Family::Ipv4Labelled) {
            let prefix = IpNet::V4(self.core.address.into());
            let route = Route { label: Some(Label::IMPLICIT_NULL), ..prefix.into() };
            match accepts(&self.plan.announce, prefix) {
                true => batch.announce(Family::Ipv4Labelled, None, route),
                false if repairs => batch.withdraw(Family::Ipv4Labelled, route),
                false => {}
            }
        }
        Walk::Unicast(None)
    }

    fn walk_table(&self, mut last: Option<IpNet>, repairs: bool, batch: &mut Batch) -> Walk {
        let is_needed = self.has_unicast() && (repairs || !self.plan.announce.is_empty());
        let most = if is_needed { BATCH_PREFIXES } else { 0 };
        for (prefix, _) in after(&self.table.prefixes, last).take(most) {
            let best = self.tables.best(self.id, prefix).map(|it| &self.tables.paths.sets[it.set]);
            let was_exported = repairs && best.is_some_and(|set| set.is_exported());
            let was_from = best.and_then(|set| set.origin.source());
            self.add_unicast(UnicastNews { prefix, was_exported, was_from }, repairs, batch);
            (last, batch.work) = (Some(prefix), batch.work + 1);
        }
        match batch.work {
            BATCH_PREFIXES => Walk::Unicast(last),
            _ if self.has_vpn() => Walk::Vpn(Cursor::default()),
            _ => Walk::Done,
        }
    }

    fn walk_vpns(&self, cursor: Cursor, repairs: bool, batch: &mut Batch) -> Walk {
        for (&table, plan) in self.tables.plan.tables.range(cursor.table..) {
            let both = plan.vpn.as_ref().zip(self.tables.all.get(&Place::Table(table)));
            let Some((vpn, Table { prefixes, .. })) = both else { continue };
            for (prefix, first) in after(prefixes, cursor.after.filter(|_| table == cursor.table)) {
                let is_own = |path: Path| self.tables.paths.sets[path.set].is_for_vpn_of(table);
                let is_allowed = repairs || accepts(&self.plan.announce, prefix);
                let is_exported = is_allowed
                    && self.tables.paths.list(Some(first)).any(is_own)
                    && self.vpn_path(vpn.distinguisher, prefix).is_some();
                if is_exported {
                    self.add_vpn(
                        VpnNews { distinguisher: vpn.distinguisher, prefix },
                        repairs,
                        batch,
                    );
                }
                batch.work += 1;
                if batch.work == BATCH_PREFIXES {
                    return Walk::Vpn(Cursor { table, after: Some(prefix) });
                }
            }
        }
        Walk::Done
    }

    /// Tells whether the rules of BGP let the peer have a path of its table.
    fn may_have(&self, prefix: IpNet, path: Path) -> bool {
        let set = &self.tables.paths.sets[path.set];
        let is_internal = self.agreement.dialect.is_internal;
        let is_echo = match set.origin {
            Origin::Session { peer, is_internal: is_from_inside, .. } => {
                let is_of_table = set.scope == RouteScope::Unicast && set.home == self.id;
                let leads_back = [peer, set.via].contains(&self.plan.address);
                is_of_table && (leads_back || (is_internal && is_from_inside))
            }
            Origin::Settings { .. } => {
                let PeerOptions { returning, foreign, .. } = &self.plan.options;
                set.home == self.id
                    && (returning.contains(&prefix)
                        || foreign.iter().any(|it| it.contains(&prefix)))
            }
        };
        set.is_exported() && !is_echo && set.attributes.may_go_to(is_internal)
    }

    fn add_unicast(&self, news: UnicastNews, repairs: bool, batch: &mut Batch) {
        let prefix = news.prefix;
        let family = Family::of(news.prefix.addr());
        if !self.has(family) || (self.plan.announces_default && prefix.prefix_len() == 0) {
            return;
        }
        let is_allowed = accepts(&self.plan.announce, prefix);
        let best = is_allowed.then(|| self.tables.best(self.id, prefix)).flatten();
        let sender = news.was_from.and_then(|source| self.tables.sources.get(&source));
        let was_own = sender.is_some_and(|it| it.source.peer == self.config.neighbour.into());
        match best.filter(|path| self.may_have(prefix, *path)) {
            Some(path) => batch.announce(family, Some(path.set), prefix.into()),
            None if news.was_exported && !was_own && (is_allowed || repairs) => {
                batch.withdraw(family, prefix.into());
            }
            None => {}
        }
    }

    /// Returns the path that the VPN gets, with its label.
    fn vpn_path(&self, distinguisher: Distinguisher, prefix: IpNet) -> Option<(Path, Label)> {
        let table = *self.tables.holders.get(&distinguisher)?;
        let best = self.tables.best(table, prefix)?;
        self.tables.exported_as(table, prefix, best)?;
        let labels = self.tables.plan.tables.get(&table)?.vpn.as_ref()?.labels;
        Some((best, labels[usize::from(prefix.addr().is_ipv6())]))
    }

    fn add_vpn(
        &self,
        VpnNews { distinguisher, prefix }: VpnNews,
        repairs: bool,
        batch: &mut Batch,
    ) {
        let family = if prefix.addr().is_ipv6() { Family::Vpnv6 } else { Family::Vpnv4 };
        let is_allowed = accepts(&self.plan.announce, prefix);
        if !self.has(family) || !(is_allowed || repairs) {
            return;
        }
        let route = Route { prefix, label: None, distinguisher };
        match self.vpn_path(distinguisher, prefix).filter(|_| is_allowed) {
            Some((path, label)) => {
                batch.announce(family, Some(path.set), Route { label: Some(label), ..route })
            }
            None => batch.withdraw(family, route),
        }
    }

    fn export_of(&self, Group { family, set }: Group, actions: &Actions) -> Option<Export> {
        let Agreement { dialect, has_extended_next_hop, .. } = self.agreement;
        let set = set.map(|set| &self.tables.paths.sets[set]);
        let mut attributes = set.map_or_else(Attributes::default, |set| set.attributes.clone());
        let home =
            set.filter(|_| family.is_vpn()).and_then(|set| self.tables.plan.tables.get(&set.home));
        attributes
            .set_targets(home.and_then(|plan| plan.vpn.as_ref()).map_or(&[], |vpn| &vpn.export));
        if set.is_none_or(|set| set.origin.peer().is_none()) {
            attributes.local_preference = self.plan.local_preference;
        }
        if self.plan.overrides_as && !dialect.is_internal {
            attributes.path.replace(self.plan.asn, self.config.local_as.unwrap_or(self.core.asn));
        }
        let hop = match family {
            Family::Vpnv4 | Family::Vpnv6 => {
                NextHop { address: self.core.address.into(), link_local: None }
            }
            Family::Ipv4Labelled => NextHop::own(self.config, Family::Ipv4, false)?,
            _ => NextHop::own(self.config, family, has_extended_next_hop)?,
        };
        Some(Export::of(
            &attributes.for_peer(self.core.asn, self.config, dialect, actions),
            dialect,
            family,
            hop,
        ))
    }

    /// Sorts the routes of a group by their actions. `None` has those that a condition refuses.
    fn by_actions(
        &self,
        group: Group,
        routes: Vec<Route>,
    ) -> BTreeMap<Option<&Actions>, Vec<Route>> {
        let own = Attributes::default();
        let attributes = group.set.map_or(&own, |set| &self.tables.paths.sets[set].attributes);
        let mut sorted = BTreeMap::<_, Vec<_>>::new();
        for route in routes {
            let actions = decide(&self.plan.announce, route.prefix, attributes);
            let is_fixed = group.set.is_none() && route.prefix.prefix_len() == 0;
            sorted.entry(actions.or(is_fixed.then_some(&NO_ACTIONS))).or_default().push(route);
        }
        sorted
    }

    /// All prefixes of a batch have their present state, so the order of its messages is free.
    pub(super) fn write(&self, mut batch: Batch) -> Written {
        let mut written = Written::default();
        for (group, routes) in batch.announced {
            for (actions, routes) in self.by_actions(group, routes) {
                let example = routes.first().map(|route| route.prefix);
                let export = actions.map(|actions| self.export_of(group, actions));
                match export.map(|it| it.map(|export| export.announcements(&routes))) {
                    Some(Some(Some(messages))) => {
                        written.messages.extend(messages);
                        continue;
                    }
                    Some(Some(None)) => written.too_long = example,
                    Some(None) => written.without_hop = example,
                    None => {}
                }
                batch.withdrawn.entry(group.family).or_default().extend(routes);
            }
        }
        for (family, routes) in &batch.withdrawn {
            written.messages.extend(bgp::withdrawals(*family, routes));
        }
        let ended = self.agreement.families.iter().filter(|_| batch.ends);
        written.messages.extend(ended.map(|family| bgp::withdrawal(*family, &[])));
        written
    }
}
