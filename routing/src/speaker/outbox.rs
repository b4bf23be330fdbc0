//! The routes of one family that a node announces to one peer.
//!
//! A change of the own routes only marks its prefixes. Updates are written when TCP has room, so a
//! slow peer costs no memory, and gets only the latest state.

use crate::bgp::{self, Export, PREFIXES_PER_UPDATE};
use crate::neighbour::Family;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) struct Outbox {
    pub(super) family: Family,
    wanted: BTreeMap<IpNet, Arc<Export>>,
    /// The prefixes that the peer has, once it has read all updates.
    pub(super) announced: BTreeSet<IpNet>,
    to_announce: BTreeSet<IpNet>,
    to_withdraw: BTreeSet<IpNet>,
    owes_end_of_rib: bool,
    pub(super) owes_refresh: bool,
}

impl Outbox {
    pub(super) fn new(family: Family) -> Self {
        Self {
            family,
            wanted: BTreeMap::new(),
            announced: BTreeSet::new(),
            to_announce: BTreeSet::new(),
            to_withdraw: BTreeSet::new(),
            owes_end_of_rib: true,
            owes_refresh: false,
        }
    }

    pub(super) fn set(&mut self, wanted: BTreeMap<IpNet, Arc<Export>>) {
        let is_current = |prefix: &IpNet| {
            let is_sent = self.announced.contains(prefix) && !self.to_announce.contains(prefix);
            is_sent && self.wanted.get(prefix) == wanted.get(prefix)
        };
        self.to_announce = wanted.keys().copied().filter(|prefix| !is_current(prefix)).collect();
        self.to_withdraw =
            self.announced.iter().copied().filter(|it| !wanted.contains_key(it)).collect();
        self.wanted = wanted;
    }

    pub(super) fn announce_again(&mut self) {
        self.to_announce.extend(self.wanted.keys());
    }

    pub(super) fn has_output(&self) -> bool {
        let has_changes = !self.to_announce.is_empty() || !self.to_withdraw.is_empty();
        has_changes || self.owes_end_of_rib || self.owes_refresh
    }

    /// Returns the next update. New prefixes go first, since they may replace withdrawn ones.
    pub(super) fn next_update(&mut self) -> Option<Vec<u8>> {
        if let Some(export) = self.to_announce.first().map(|it| &self.wanted[it]) {
            let alike = self.to_announce.extract_if(.., |it| self.wanted[it] == *export);
            let prefixes: Vec<IpNet> = alike.take(PREFIXES_PER_UPDATE).collect();
            self.announced.extend(&prefixes);
            return Some(export.announcement(&prefixes));
        }
        let gone = std::iter::from_fn(|| self.to_withdraw.pop_first());
        let prefixes: Vec<IpNet> = gone.take(PREFIXES_PER_UPDATE).collect();
        for prefix in &prefixes {
            self.announced.remove(prefix);
        }
        let is_due = !prefixes.is_empty() || std::mem::take(&mut self.owes_end_of_rib);
        is_due.then(|| bgp::withdrawal(self.family, &prefixes))
    }
}
