//! The paths of all tables: a list for each prefix, with shared attributes.

use crate::bgp::Attributes;
use crate::edge::change::{RouteScope, SourceId};
use crate::edge::forwarding::Way;
use crate::fib::{HOPS_MAX, Hop};
use crate::names::{Label, TableId};
use crate::rib::{Distance, Key, Ranked, Sets, Slab, order};
use arrayvec::ArrayVec;
use ipnet::IpNet;
use siphasher::sip::SipHasher13;
use std::hash::Hasher;
use std::net::IpAddr;

/// Where a path comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::edge) enum Origin {
    Settings { is_exported: bool },
    Session { peer: IpAddr, source: SourceId, is_internal: bool },
}

impl Origin {
    pub(in crate::edge) fn source(self) -> Option<SourceId> {
        if let Self::Session { source, .. } = self { Some(source) } else { None }
    }

    pub(in crate::edge) fn peer(self) -> Option<IpAddr> {
        if let Self::Session { peer, .. } = self { Some(peer) } else { None }
    }
}

/// All that a path has besides its prefix and its label.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::edge) struct Set {
    pub(in crate::edge) origin: Origin,
    /// The table of the settings or of the peer.
    pub(in crate::edge) home: TableId,
    pub(in crate::edge) scope: RouteScope,
    pub(in crate::edge) via: IpAddr,
    pub(in crate::edge) attributes: Attributes,
    /// Whether it is a VPN route to an edge without a transport. It is never chosen.
    pub(in crate::edge) is_unreachable: bool,
}

/// A prefix has one path from each giver. So a new session replaces the routes of an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Giver {
    pub(super) home: TableId,
    pub(super) peer: Option<IpAddr>,
    pub(super) scope: RouteScope,
}

impl Set {
    pub(super) fn giver(&self) -> Giver {
        Giver { home: self.home, peer: self.origin.peer(), scope: self.scope }
    }

    /// Tells whether a table has this path from another table of this edge.
    pub(in crate::edge) fn is_copy_in(&self, table: TableId) -> bool {
        self.scope == RouteScope::Unicast && self.home != table
    }

    /// Tells whether the path may go from its table into the VPN.
    pub(in crate::edge) fn is_for_vpn_of(&self, table: TableId) -> bool {
        let is_own = self.scope == RouteScope::Unicast && self.home == table;
        is_own && self.is_exported() && self.attributes.may_go_to(true)
    }

    pub(in crate::edge) fn is_exported(&self) -> bool {
        self.origin != Origin::Settings { is_exported: false }
    }

    fn distance(&self, table: TableId) -> Distance {
        match self.origin {
            _ if self.is_copy_in(table) => Distance::OtherTable,
            Origin::Settings { .. } => Distance::Own,
            Origin::Session { is_internal: false, .. } => Distance::External,
            Origin::Session { .. } => Distance::Internal,
        }
    }

    fn way(&self, table: TableId, label: Option<Label>) -> Way {
        match (self.scope, self.via, label) {
            (RouteScope::Transport, via, label) => Way::Core { via, label },
            (RouteScope::Vpn(_), IpAddr::V4(edge), Some(label)) => Way::Remote { edge, label },
            _ if self.is_copy_in(table) => Way::Table(self.home),
            _ if self.origin.peer().is_none() => Way::Own,
            _ => Way::Neighbour(self.via),
        }
    }
}

/// A path without its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::edge) struct Path {
    pub(in crate::edge) set: Key,
    /// The label, or [`Label::IMPLICIT_NULL`]. An option would take four bytes more.
    label: Label,
}

impl Path {
    pub(super) fn new(set: Key, label: Option<Label>) -> Self {
        Self { set, label: label.unwrap_or(Label::IMPLICIT_NULL) }
    }

    pub(in crate::edge) fn label(self) -> Option<Label> {
        (self.label != Label::IMPLICIT_NULL).then_some(self.label)
    }
}

struct Link {
    path: Path,
    next: Option<Key>,
}

/// The fields before `path` differ between any two paths, and are equal at all nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate {
    pub(super) way: Way,
    giver: Giver,
    pub(super) path: Path,
}

/// The result of the choice for one prefix.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Choice {
    pub(super) best: Option<Path>,
    pub(super) ways: ArrayVec<Way, HOPS_MAX>,
    /// This many of the ways share the traffic.
    pub(super) equal: usize,
}

impl Choice {
    /// Returns the part of this prefix in the digest of its table.
    pub(super) fn digest(&self, prefix: IpNet) -> u64 {
        let Some(_) = self.best else { return 0 };
        let mut hasher = SipHasher13::new();
        let head = (self.equal as u32) << 8 | u32::from(prefix.prefix_len());
        let all = self.ways.iter().map(|way| way.to_words());
        for words in all.chain([crate::fib::address_words(head, prefix.addr())]) {
            hasher.write(words.map(u32::to_le_bytes).as_flattened());
        }
        hasher.finish()
    }
}

pub(in crate::edge) struct Paths {
    pub(in crate::edge) sets: Sets<Set>,
    links: Slab<Link>,
    pub(in crate::edge) count: u64,
}

impl Paths {
    pub(super) fn new(seed: u64) -> Self {
        Self { sets: Sets::new(seed), links: Slab::new(), count: 0 }
    }

    pub(in crate::edge) fn list(&self, first: Option<Key>) -> impl Iterator<Item = Path> {
        std::iter::successors(first, |key| self.links[*key].next).map(|key| self.links[key].path)
    }

    /// Returns the list with one more path.
    pub(super) fn push(&mut self, next: Option<Key>, path: Path) -> Key {
        self.sets.share(path.set);
        self.count += 1;
        self.links.insert(Link { path, next })
    }

    /// Returns the list without a path. The caller releases the path's set.
    pub(super) fn unlink(&mut self, mut rest: Option<Key>, path: Path) -> Option<Key> {
        let mut kept = None;
        while let Some(key) = rest {
            rest = self.links[key].next;
            if self.links[key].path == path {
                self.links.remove(key);
                self.count -= 1;
            } else {
                self.links[key].next = kept.replace(key);
            }
        }
        kept
    }

    fn candidate(&self, table: TableId, path: Path) -> Candidate {
        let set = &self.sets[path.set];
        Candidate { way: set.way(table, path.label()), giver: set.giver(), path }
    }

    pub(super) fn rank(&self, table: TableId, path: Path) -> Ranked<Candidate> {
        let set = &self.sets[path.set];
        Ranked::new(self.candidate(table, path), &set.attributes, None, set.distance(table))
    }

    /// Returns the paths of a list that may be chosen, best first (RFC 4271, 9.1.2.1).
    pub(super) fn ranked(&self, table: TableId, first: Option<Key>) -> Vec<Ranked<Candidate>> {
        let usable = self.list(first).filter(|path| !self.sets[path.set].is_unreachable);
        let mut ranked: Vec<_> = usable.map(|path| self.rank(table, path)).collect();
        order(&mut ranked);
        ranked
    }

    pub(super) fn choose(&self, table: TableId, first: Option<Key>) -> Choice {
        let mut choice = Choice::default();
        let Some(Link { path, next }) = first.map(|first| &self.links[first]) else {
            return choice;
        };
        if next.is_none() && !self.sets[path.set].is_unreachable {
            choice.ways.push(self.candidate(table, *path).way);
            return Choice { best: Some(*path), equal: 1, ..choice };
        }
        let ranked = self.ranked(table, first);
        for it in &ranked {
            if !choice.ways.contains(&it.path.way) && choice.ways.try_push(it.path.way).is_ok() {
                choice.equal += usize::from(it.is_as_good_as(&ranked[0]));
            }
        }
        Choice { best: ranked.first().map(|it| it.path.path), ..choice }
    }
}
