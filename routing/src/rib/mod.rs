//! The accepted routes of all peers, and the choice among them.
//!
//! Each prefix has a list of paths, at most one from each peer. Each change of a list is
//! written to the forwarding table at once. Changes of a whole session take effect in a sweep over
//! all prefixes, a few at a time.

mod choice;
mod import;
mod rank;
mod store;

use crate::bgp::Attributes;
use crate::fib::FibWriter;
use crate::neighbour::{BLACKHOLE, Families, Family};
use crate::report::{Count, RouteQuery, Supply};
use choice::Candidate;
use ipnet::IpNet;
use prefix_trie::joint::JointPrefixMap;
use std::collections::BTreeMap;
use std::net::IpAddr;

pub(crate) use import::Import;
pub(crate) use rank::{Distance, Ranked, order};
pub(crate) use store::{Key, Sets, Slab};

/// The prefixes of one step of a sweep, which takes about a millisecond.
const SWEEP_PREFIXES: usize = 1024;

/// The first path of each prefix.
pub(crate) type Prefixes = JointPrefixMap<IpNet, Key>;

/// Names a session in the RIB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SourceId(Key);

/// What the RIB has refused of a session's routes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Refusals {
    pub(crate) filtered: u64,
    pub(crate) unusable: u64,
    pub(crate) table_full: u64,
}

impl Refusals {
    fn add(&mut self, why: Count) {
        *if why == Count::RoutesFiltered { &mut self.filtered } else { &mut self.unusable } += 1;
    }
}

struct Source {
    import: Import,
    is_internal: bool,
    is_alive: bool,
    /// The families in which its paths count. A graceful restart keeps only some.
    families: Families,
    paths: u64,
    /// The number of paths by family and next hop.
    supply: BTreeMap<(Family, IpAddr), u64>,
    refusals: Refusals,
}

impl Source {
    fn counts_for(&self, prefix: IpNet) -> bool {
        self.is_alive && self.families.contains(Family::of(prefix.addr()))
    }

    fn count(&mut self, prefix: IpNet, via: IpAddr, change: i64) {
        self.paths = self.paths.strict_add_signed(change);
        add_to(&mut self.supply, (Family::of(prefix.addr()), via), change);
    }
}

/// Changes a count. The map keeps none that is 0.
pub(crate) fn add_to<K: Copy + Ord>(counts: &mut BTreeMap<K, u64>, key: K, change: i64) {
    let count = counts.entry(key).or_default();
    *count = count.saturating_add_signed(change);
    if *count == 0 {
        counts.remove(&key);
    }
}

/// All that a path has besides its prefix.
#[derive(PartialEq, Eq, Hash)]
struct Set {
    source: SourceId,
    via: IpAddr,
    attributes: Attributes,
}

#[derive(Clone, Copy)]
struct Path {
    set: Key,
    next: Option<Key>,
}

struct Sweep {
    /// The last prefix that is done.
    after: Option<IpNet>,
    /// Whether settings have changed. Else the sweep ends with the last path of a dead session.
    checks_settings: bool,
    /// Whether a change came while the sweep ran, so that another one must follow.
    repeats: bool,
}

pub(crate) struct Rib {
    fib: FibWriter,
    prefixes: Prefixes,
    paths: Slab<Path>,
    sets: Sets<Set>,
    sources: Slab<Source>,
    sweep: Option<Sweep>,
    scratch: Vec<Ranked<Candidate>>,
}

impl Rib {
    pub(crate) fn new(fib: FibWriter, seed: u64) -> Self {
        Self {
            fib,
            prefixes: JointPrefixMap::new(),
            paths: Slab::new(),
            sets: Sets::new(seed),
            sources: Slab::new(),
            sweep: None,
            scratch: Vec::new(),
        }
    }

    pub(crate) fn add_source(&mut self, import: Import, is_internal: bool) -> SourceId {
        let refusals = Refusals::default();
        let source = Source {
            import,
            is_internal,
            is_alive: true,
            families: Families::with(|_| true),
            paths: 0,
            supply: BTreeMap::new(),
            refusals,
        };
        SourceId(self.sources.insert(source))
    }

    /// Begins to remove the routes of a session. The number is invalid from now on.
    pub(crate) fn end_source(&mut self, id: SourceId) {
        self.sources[id.0].is_alive = false;
        match self.sources[id.0].paths {
            0 => drop(self.sources.remove(id.0)),
            _ => self.start_sweep(false),
        }
    }

    /// Begins to remove the routes of a session in the other families. Returns whether any stay.
    pub(crate) fn keep_families(&mut self, id: SourceId, stays: impl Fn(Family) -> bool) -> bool {
        let source = &mut self.sources[id.0];
        let kept = Families::with(|it| source.families.contains(it) && stays(it));
        source.families = kept;
        let has = |is_kept| source.supply.keys().any(|(it, _)| kept.contains(*it) == is_kept);
        let [keeps_some, loses_some] = [true, false].map(has);
        if keeps_some && loses_some {
            self.start_sweep(true);
        }
        keeps_some
    }

    /// Returns the next hops of each peer's routes.
    pub(crate) fn supply(&self) -> impl Iterator<Item = Supply> {
        self.sources.iter().filter(|it| it.is_alive).flat_map(|source| {
            let kept = source.supply.keys().filter(|(it, _)| source.families.contains(*it));
            kept.map(|&(family, via)| Supply { peer: source.import.peer, family, via })
        })
    }

    pub(crate) fn import(&self, id: SourceId) -> &Import {
        &self.sources[id.0].import
    }

    /// Begins to apply new settings to the routes that a session has.
    pub(crate) fn set_import(&mut self, id: SourceId, import: Import) {
        if self.sources[id.0].import != import {
            self.sources[id.0].import = import;
            self.start_sweep(true);
        }
    }

    pub(crate) fn accepted(&self, id: SourceId) -> u64 {
        self.sources[id.0].paths
    }

    /// Returns the refusals since the last call.
    pub(crate) fn take_refusals(&mut self, id: SourceId) -> Refusals {
        std::mem::take(&mut self.sources[id.0].refusals)
    }

    /// Returns the number of paths from running sessions.
    pub(crate) fn path_count(&self) -> u64 {
        self.sources.iter().filter(|source| source.is_alive).map(|source| source.paths).sum()
    }

    /// Sets a session's path to each prefix that its filter accepts, and withdraws the others.
    /// `note` learns of each prefix whether it was refused.
    pub(crate) fn announce(
        &mut self,
        source: SourceId,
        prefixes: impl Iterator<Item = IpNet>,
        via: IpAddr,
        attributes: Attributes,
        mut note: impl FnMut(IpNet, Option<Count>),
    ) {
        let peer = self.import(source).peer;
        let set = self.sets.intern(Set { source, via, attributes });
        for prefix in prefixes {
            let refusal = self.import(source).refusal(prefix, via, &self.sets[set].attributes);
            note(prefix, refusal);
            if let Some(refusal) = refusal {
                self.sources[source.0].refusals.add(refusal);
                self.withdraw(source, prefix);
                continue;
            }
            let first = self.prefixes.get(&prefix).copied();
            let next = self.without(prefix, first, |other, _| other.import.peer == peer);
            self.sets.share(set);
            self.sources[source.0].count(prefix, via, 1);
            let first = self.paths.insert(Path { set, next });
            self.publish(prefix, Some(first));
        }
        self.sets.release(set);
    }

    pub(crate) fn withdraw(&mut self, source: SourceId, prefix: IpNet) {
        if let Some(first) = self.prefixes.get(&prefix).copied() {
            let peer = self.import(source).peer;
            let first = self.without(prefix, Some(first), |other, _| other.import.peer == peer);
            self.publish(prefix, first);
        }
    }

    /// Removes the chosen paths of a list, and those of dead sessions. Returns the rest.
    fn without(
        &mut self,
        prefix: IpNet,
        first: Option<Key>,
        mut is_chosen: impl FnMut(&mut Source, &Set) -> bool,
    ) -> Option<Key> {
        let mut rest = first;
        let mut kept = None;
        while let Some(key) = rest {
            let path = self.paths[key];
            rest = path.next;
            let set = &self.sets[path.set];
            let id = set.source;
            let source = &mut self.sources[id.0];
            if source.counts_for(prefix) && !is_chosen(source, set) {
                self.paths[key].next = kept.replace(key);
                continue;
            }
            source.count(prefix, set.via, -1);
            if source.paths == 0 && !source.is_alive {
                self.sources.remove(id.0);
            }
            self.paths.remove(key);
            self.sets.release(path.set);
        }
        kept
    }

    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweep.is_some()
    }

    fn start_sweep(&mut self, checks_settings: bool) {
        let sweep =
            self.sweep.get_or_insert(Sweep { after: None, checks_settings, repeats: false });
        sweep.checks_settings |= checks_settings;
        sweep.repeats |= sweep.after.is_some();
    }

    /// Does one step of the sweep, if one runs.
    pub(crate) fn sweep(&mut self) {
        let Some(mut sweep) = self.sweep.take() else { return };
        let batch: Vec<_> = after(&self.prefixes, sweep.after).take(SWEEP_PREFIXES).collect();
        for &(prefix, first) in &batch {
            let first =
                self.without(prefix, Some(first), |Source { import, refusals, .. }, set| {
                    let via = || if import.reaches(set.via) { set.via } else { BLACKHOLE };
                    let refusal = sweep
                        .checks_settings
                        .then(|| import.refusal(prefix, via(), &set.attributes));
                    refusal.flatten().inspect(|why| refusals.add(*why)).is_some()
                });
            self.publish(prefix, first);
        }
        sweep.after = batch.get(SWEEP_PREFIXES - 1).map(|(prefix, _)| *prefix);
        let goes_on = sweep.after.is_some() || std::mem::take(&mut sweep.repeats);
        let is_needed = sweep.checks_settings || self.sources.iter().any(|it| !it.is_alive);
        self.sweep = (goes_on && is_needed).then_some(sweep);
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        let records = self.paths.iter().count() + self.sources.iter().count();
        self.prefixes.len() + self.sets.len() + records == 0
    }
}

/// Returns the prefixes after this one, or all, each with its first path. IPv4 comes first.
pub(crate) fn after(all: &Prefixes, last: Option<IpNet>) -> impl Iterator<Item = (IpNet, Key)> {
    let JointPrefixMap { t1: ipv4, t2: ipv6 } = all;
    let (ipv4, ipv6) = match last.unwrap_or(Family::Ipv4.default_route()) {
        IpNet::V4(from) => (Some(ipv4.iter_from(&from, last.is_none())), ipv6.iter()),
        IpNet::V6(from) => (None, ipv6.iter_from(&from, false)),
    };
    let ipv4 = ipv4.into_iter().flatten().map(|(prefix, key)| (prefix.into(), *key));
    ipv4.chain(ipv6.map(|(prefix, key)| (prefix.into(), *key)))
}

/// Returns the prefixes that a query asks for, each with its first path.
pub(crate) fn chosen<'a>(
    all: &'a Prefixes,
    query: &RouteQuery,
) -> Box<dyn Iterator<Item = (IpNet, Key)> + 'a> {
    let within = query.within.map(|within| within.trunc());
    let is_within = move |(prefix, _): &(IpNet, Key)| within.is_none_or(|it| it.contains(prefix));
    let owned = |(prefix, first): (IpNet, &Key)| (prefix, *first);
    match (query.to, within) {
        (Some(to), _) => Box::new(all.get_lpm(&to.into()).map(owned).filter(is_within).into_iter()),
        (None, Some(within)) if query.is_exact => {
            Box::new(all.get_key_value(&within).map(owned).into_iter())
        }
        (None, Some(within)) => {
            let itself = all.get_key_value(&within).map(owned);
            Box::new(itself.into_iter().chain(after(all, Some(within)).take_while(is_within)))
        }
        (None, None) => Box::new(after(all, None)),
    }
}
