//! The tables and their paths, for people.

use super::paths::{Candidate, Origin, Path};
use super::{Place, Tables};
use crate::edge::change::{RouteScope, SourceId};
use crate::edge::forwarding::Way;
use crate::edge::plan::TablePlan;
use crate::edge::report::{PathReport, TableReport};
use crate::names::{Label, RouteTarget, TableId};
use crate::report::RouteQuery;
use crate::rib::{Ranked, chosen, order};
use ipnet::IpNet;
use std::collections::BTreeSet;

fn texts(targets: &[RouteTarget]) -> Vec<String> {
    targets.iter().map(ToString::to_string).collect()
}

impl Tables {
    /// Returns the places that reports count as one table.
    fn parts(&self, id: TableId) -> impl Iterator<Item = &super::Table> + Clone {
        let transports = (id == TableId::OWN).then_some(Place::Transports);
        [Place::Table(id)].into_iter().chain(transports).filter_map(|place| self.all.get(&place))
    }

    pub(in crate::edge) fn reports(&self) -> Vec<TableReport> {
        let report = |(&id, plan): (&TableId, &TablePlan)| {
            let vpn = plan.vpn.as_ref();
            let parts = self.parts(id);
            TableReport {
                id,
                name: plan.name.clone(),
                distinguisher: vpn.map(|vpn| vpn.distinguisher.to_string()),
                import: texts(vpn.map_or(&[], |vpn| &vpn.import)),
                export: texts(vpn.map_or(&[], |vpn| &vpn.export)),
                labels: vpn.into_iter().flat_map(|vpn| vpn.labels.map(Label::get)).collect(),
                prefixes: parts.clone().map(|table| table.prefixes.len() as u64).sum(),
                table_full: parts.clone().map(|table| table.table_full).sum(),
                digest: parts.fold(0, |digest, table| digest ^ table.digest),
            }
        };
        self.plan.tables.iter().map(report).collect()
    }

    /// `live` are the sources that have a session.
    pub(in crate::edge) fn path_reports(
        &self,
        id: TableId,
        query: &RouteQuery,
        live: &BTreeSet<SourceId>,
    ) -> Vec<PathReport> {
        let reports = |(prefix, first)| {
            let ranked = self.paths.ranked(id, Some(first));
            let is_unreachable = |path: &Path| self.paths.sets[path.set].is_unreachable;
            let others = self.paths.list(Some(first)).filter(is_unreachable);
            let mut others: Vec<_> = others.map(|path| self.paths.rank(id, path)).collect();
            order(&mut others);
            let report = |it: &Ranked<Candidate>| {
                let source = self.paths.sets[it.path.path.set].origin.source();
                PathReport {
                    is_best: !is_unreachable(&it.path.path) && it.is_as_good_as(&ranked[0]),
                    is_stale: source.is_some_and(|source| !live.contains(&source)),
                    local_preference: it.preference(),
                    ..self.path_report(prefix, it.path)
                }
            };
            ranked.iter().chain(&others).map(report).collect::<Vec<_>>()
        };
        let prefixes = self.parts(id).flat_map(|table| chosen(&table.prefixes, query));
        prefixes.flat_map(reports).take(query.limit).collect()
    }

    fn path_report(&self, prefix: IpNet, Candidate { way, path, .. }: Candidate) -> PathReport {
        let set = &self.paths.sets[path.set];
        let transports = self.all[&Place::Transports].fib.reader();
        let transport = transports.look_up(set.via, |_| true).map(|found| found.via);
        let (kind, top) = match (way, transport) {
            (Way::Remote { .. }, Some(Way::Core { label, .. })) => ("vpn", label),
            (Way::Remote { .. }, _) => ("vpn", None),
            (Way::Own, _) => ("own", None),
            (Way::Neighbour(_), _) => ("peer", None),
            (Way::Table(_), _) => ("table", None),
            (Way::Core { .. }, _) => ("transport", None),
        };
        let home = self.plan.tables.get(&set.home).filter(|_| matches!(way, Way::Table(_)));
        let has_via =
            matches!(set.origin, Origin::Session { .. }) || set.scope == RouteScope::Transport;
        PathReport {
            prefix: prefix.to_string(),
            kind: kind.to_owned(),
            via: has_via.then_some(set.via),
            from_table: home.map(|plan| plan.name.clone()),
            peer: set.origin.peer(),
            distinguisher: if let RouteScope::Vpn(it) = set.scope {
                Some(it.to_string())
            } else {
                None
            },
            labels: top.into_iter().chain(path.label()).map(Label::get).collect(),
            is_unreachable: set.is_unreachable,
            as_path: set.attributes.path.to_string(),
            med: set.attributes.med,
            communities: set.attributes.communities().map(|it| it.to_string()).collect(),
            targets: texts(set.attributes.targets()),
            ..PathReport::default()
        }
    }
}
