//! Orders the paths of a prefix, for the forwarding table and for reports.
//!
//! The order depends only on the paths, not on their arrival, so all nodes agree on it.

use super::Rib;
use super::store::Key;
use crate::bgp::DEFAULT_PREFERENCE;
use crate::fib::HOPS_MAX;
use crate::neighbour::Neighbour;
use crate::report::{RouteQuery, RouteReport};
use arrayvec::ArrayVec;
use ipnet::IpNet;
use std::cmp::Reverse;

/// The steps of the choice, in their order. The least rank is best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    preference: Reverse<u32>,
    path_length: usize,
    origin: u8,
    /// The number of otherwise equal paths through the same neighbouring AS with a lower MED.
    lower_meds: usize,
    is_internal: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Ranked {
    rank: Rank,
    via: Neighbour,
    peer: Neighbour,
    first_as: u32,
    med: u32,
    set: Key,
}

impl Ranked {
    fn wins_by_med(&self, other: &Self) -> bool {
        let before_med = |it: &Self| (it.rank.preference, it.rank.path_length, it.rank.origin);
        let is_comparable = self.first_as == other.first_as;
        is_comparable && before_med(self) == before_med(other) && self.med < other.med
    }
}

impl Rib {
    /// Fills `ranked` with the paths of running sessions, best first.
    fn rank(&self, first: Key, ranked: &mut Vec<Ranked>) {
        ranked.clear();
        for key in std::iter::successors(Some(first), |key| self.paths[*key].next) {
            let key = self.paths[key].set;
            let set = &self.sets[key];
            let (source, attributes) = (&self.sources[set.source.0], &set.attributes);
            let given = source.import.local_preference.or(attributes.local_preference);
            let preference = given.unwrap_or(DEFAULT_PREFERENCE);
            let rank = Rank {
                preference: Reverse(if attributes.is_draining() { 0 } else { preference }),
                path_length: attributes.path.length(),
                origin: attributes.origin,
                lower_meds: 0,
                is_internal: source.is_internal,
            };
            let peer = source.import.peer;
            let via = Neighbour { link: peer.link, address: set.via };
            let (first_as, med) = (attributes.path.first(), attributes.med.unwrap_or(0));
            ranked.extend(source.is_alive.then_some(Ranked {
                rank,
                via,
                peer,
                first_as,
                med,
                set: key,
            }));
        }
        for index in 0..ranked.len() {
            let path = ranked[index];
            ranked[index].rank.lower_meds =
                ranked.iter().filter(|it| it.wins_by_med(&path)).count();
        }
        ranked.sort_unstable_by_key(|path| (path.rank, path.via.address, path.peer));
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
        self.rank(first, &mut ranked);
        let (mut hops, mut equal) = (ArrayVec::<Neighbour, HOPS_MAX>::new(), 0);
        for path in &ranked {
            if !hops.contains(&path.via) && hops.try_push(path.via).is_ok() {
                equal += usize::from(path.rank == ranked[0].rank);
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
        let within = query.within.map(|within| within.trunc());
        let is_within = |(prefix, _): &(IpNet, Key)| within.is_none_or(|it| it.contains(prefix));
        let owned = |(prefix, first): (IpNet, &Key)| (prefix, *first);
        let chosen: Box<dyn Iterator<Item = (IpNet, Key)>> = match (query.to, within) {
            (Some(to), _) => {
                Box::new(self.prefixes.get_lpm(&to.into()).map(owned).filter(is_within).into_iter())
            }
            (None, Some(within)) => {
                let itself = self.prefixes.get_key_value(&within).map(owned);
                Box::new(itself.into_iter().chain(self.after(Some(within)).take_while(is_within)))
            }
            (None, None) => Box::new(self.after(None)),
        };
        chosen.flat_map(|(prefix, first)| self.reports(prefix, first)).take(query.limit).collect()
    }

    fn reports(&self, prefix: IpNet, first: Key) -> Vec<RouteReport> {
        let mut ranked = Vec::new();
        self.rank(first, &mut ranked);
        let report = |path: &Ranked| {
            let attributes = &self.sets[path.set].attributes;
            RouteReport {
                prefix: prefix.to_string(),
                link: path.via.link.0,
                via: path.via.address,
                peer: path.peer.address,
                is_best: path.rank == ranked[0].rank,
                as_path: attributes.path.to_string(),
                local_preference: path.rank.preference.0,
                med: attributes.med,
                communities: attributes.communities().map(|it| it.to_string()).collect(),
            }
        };
        ranked.iter().map(report).collect()
    }
}
