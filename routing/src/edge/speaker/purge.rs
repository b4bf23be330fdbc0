//! Withdraws the stale routes of some families, in pieces, while those of the others stay.

use super::checkpoint::{CHANGE_ROUTES, PIECE_PREFIXES};
use crate::edge::change::{Change, RouteScope, SourceId};
use crate::edge::tables::{Place, Tables};
use crate::names::TableId;
use crate::neighbour::{Families, Family};
use crate::rib::after;
use ipnet::IpNet;
use std::collections::BTreeMap;

/// A walk over the tables that may have routes of a source.
#[derive(Clone, Copy, Debug)]
pub(super) struct Purge {
    pub(super) families: Families,
    place: Place,
    /// The last prefix of that place that is done.
    last: Option<IpNet>,
    pub(super) is_done: bool,
}

fn family_of(scope: RouteScope, prefix: IpNet) -> Family {
    match (scope, prefix) {
        (RouteScope::Unicast, _) => Family::of(prefix.addr()),
        (RouteScope::Transport, _) => Family::Ipv4Labelled,
        (RouteScope::Vpn(_), IpNet::V4(_)) => Family::Vpnv4,
        (RouteScope::Vpn(_), IpNet::V6(_)) => Family::Vpnv6,
    }
}

impl Purge {
    /// `home` is the table of the source's peer.
    pub(super) fn new(home: TableId, families: Families) -> Self {
        Self { families, place: Place::Table(home), last: None, is_done: families.is_empty() }
    }

    /// Adds the next withdrawals. They would also remove newer routes of the same peer, so they
    /// must stand before those in the record.
    pub(super) fn add_piece(&mut self, id: SourceId, tables: &Tables, changes: &mut Vec<Change>) {
        let Some(home) = tables.sources.get(&id).map(|it| it.source.peer.table) else { return };
        let Self { place: from, last, .. } = *self;
        let places = tables.all.range(from..);
        let places = places.take_while(|it| home == TableId::OWN || *it.0 == Place::Table(home));
        let prefixes = places.flat_map(|(&place, table)| {
            after(&table.prefixes, last.filter(|_| place == from)).map(move |it| (place, it))
        });
        let (mut groups, mut count) = (BTreeMap::<_, Vec<_>>::new(), 0);
        for (place, (prefix, first)) in prefixes.take(PIECE_PREFIXES) {
            for set in tables.paths.list(Some(first)).map(|path| &tables.paths.sets[path.set]) {
                if set.origin.source() == Some(id)
                    && self.families.contains(family_of(set.scope, prefix))
                {
                    groups.entry(set.scope).or_default().push(prefix);
                }
            }
            (self.place, self.last) = (place, Some(prefix));
            count += 1;
        }
        for (scope, all) in groups {
            changes
                .extend(all.chunks(CHANGE_ROUTES).map(|it| Change::Withdraw(id, scope, it.into())));
        }
        self.is_done = count < PIECE_PREFIXES;
    }
}
