//! Orders the paths of a prefix, for the forwarding table and for reports.

use super::{Distance, Import, Key, Ranked, Rib, chosen, order};
use crate::fib::HOPS_MAX;
use crate::neighbour::{BLACKHOLE, Neighbour};
use crate::policy::NO_ACTIONS;
use crate::report::{RouteQuery, RouteReport};
use arrayvec::ArrayVec;
use ipnet::IpNet;
use std::net::IpAddr;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate {
    via: IpAddr,
    peer: Neighbour,
    set: Key,
}

impl Rib {
    /// Fills `ranked` with the paths of running sessions, best first.
    fn rank(&self, prefix: IpNet, first: Key, ranked: &mut Vec<Ranked<Candidate>>) {
        ranked.clear();
        for key in std::iter::successors(Some(first), |key| self.paths[*key].next) {
            let key = self.paths[key].set;
            let set = &self.sets[key];
            let source = &self.sources[set.source.0];
            let distance = if source.is_internal { Distance::Internal } else { Distance::External };
            let Import { peer, local_preference, .. } = source.import;
            let path = Candidate { via: set.via, peer, set: key };
            let path = match source.import.actions(prefix, &set.attributes) {
                None => Ranked::new(path, &set.attributes, local_preference, distance),
                Some(actions) => {
                    let via = if actions.is_blackhole { BLACKHOLE } else { set.via };
                    let changed = actions.on_import(&set.attributes, local_preference);
                    Ranked::new(Candidate { via, ..path }, &changed, None, distance)
                }
            };
            ranked.extend(source.counts_for(prefix).then_some(path));
        }
        order(ranked);
    }

    /// Stores the list of a prefix, and writes its best paths to the forwarding table.
    ///
    /// A full table lacks the prefix until its next change. A removed path can also cause that,
    /// since the remaining next hops may need a new group.
    pub(super) fn publish(&mut self, prefix: IpNet, first: Option<Key>) {
        let Some(first) = first else {
            self.prefixes.remove(&prefix);
            self.fib.remove(prefix);
            return;
        };
        self.prefixes.insert(prefix, first);
        let mut ranked = std::mem::take(&mut self.scratch);
        self.rank(prefix, first, &mut ranked);
        let (mut hops, mut equal) = (ArrayVec::<Neighbour, HOPS_MAX>::new(), 0);
        for path in &ranked {
            let via = Neighbour { address: path.path.via, ..path.path.peer };
            if !hops.contains(&via) && hops.try_push(via).is_ok() {
                equal += usize::from(path.is_as_good_as(&ranked[0]));
            }
        }
        self.scratch = ranked;
        if self.fib.insert(prefix, &hops, equal).is_err() {
            self.fib.remove(prefix);
            let source = self.sets[self.paths[first].set].source;
            self.sources[source.0].refusals.table_full += 1;
        }
    }

    pub(crate) fn routes(&self, query: &RouteQuery) -> Vec<RouteReport> {
        let chosen = chosen(&self.prefixes, query);
        chosen.flat_map(|(prefix, first)| self.reports(prefix, first)).take(query.limit).collect()
    }

    fn reports(&self, prefix: IpNet, first: Key) -> Vec<RouteReport> {
        let mut ranked = Vec::new();
        self.rank(prefix, first, &mut ranked);
        let report = |it: &Ranked<Candidate>| {
            let path = it.path;
            let set = &self.sets[path.set];
            let actions = self.import(set.source).actions(prefix, &set.attributes);
            let attributes = actions.unwrap_or(&NO_ACTIONS).on_import(&set.attributes, None);
            RouteReport {
                prefix: prefix.to_string(),
                link: path.peer.link.0,
                via: path.via,
                peer: path.peer.address,
                is_best: it.is_as_good_as(&ranked[0]),
                as_path: attributes.path.to_string(),
                local_preference: it.preference(),
                med: attributes.med,
                communities: attributes.communities().map(|it| it.to_string()).collect(),
            }
        };
        ranked.iter().map(report).collect()
    }
}
