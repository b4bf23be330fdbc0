//! Restates the whole state in the log, so that the entries before can go.
//!
//! The pieces stand between ordinary changes, and change nothing at a node that has the state. A
//! node that begins at the first piece gets incomplete journals for these entries. So the earlier
//! entries go only when no session needs those journals.

use crate::edge::change::{Announcement, Change, Cursor};
use crate::edge::plan::Plan;
use crate::edge::state::State;
use crate::edge::tables::Place;
use crate::names::TableId;
use crate::rib::after;
use ipnet::IpNet;
use std::collections::BTreeMap;

/// The prefixes of one piece. Routes with equal attributes share them only within a piece.
pub(super) const PIECE_PREFIXES: usize = 8192;
/// The routes of one change. A node gives them to all importing tables in one step.
pub(super) const CHANGE_ROUTES: usize = 512;
/// The log of a removed edge may keep this many bytes.
const LEFT_OVER_BYTES: u64 = 4096;
/// The log may have this many bytes of changes for each path.
const BYTES_PER_PATH: u64 = 32;

pub(super) struct Restatement {
    first: u64,
    /// [`State::bytes_since_checkpoint`] at the beginning.
    bytes_before: u64,
    /// `None` stands for the transports, which come last.
    cursor: Option<Cursor>,
    last_transport: Option<IpNet>,
}

impl Restatement {
    pub(super) fn is_due(state: &State, bytes_min: u64) -> bool {
        let allowed =
            bytes_min.max(state.checkpoint.bytes).max(state.tables.paths.count * BYTES_PER_PATH);
        let is_left_over = state.tables.plan == Plan::default()
            && state.checkpoint.bytes.saturating_add(state.bytes_since_checkpoint)
                > LEFT_OVER_BYTES;
        (state.bytes_since_checkpoint > allowed || is_left_over)
            && state.exported > state.checkpoint.last
    }

    /// Adds all but the routes to an empty record.
    pub(super) fn begin(state: &State, changes: &mut Vec<Change>) -> Self {
        let State { tables, sessions, bfd, .. } = state;
        changes.push(Change::Core(tables.plan.core.clone()));
        changes.extend(tables.plan.tables.iter().map(|(id, it)| Change::of_table(*id, it)));
        changes.extend(tables.sources.iter().map(|(id, it)| Change::Source(*id, Some(it.source))));
        let special = tables.sources.iter().filter(|it| it.1.exceptions != Default::default());
        changes.extend(special.map(|(id, it)| Change::Exceptions(*id, it.exceptions)));
        changes
            .extend(sessions.iter().map(|(id, it)| Change::Session(*id, Some(it.clone().into()))));
        changes.extend(bfd.iter().map(|(id, it)| Change::Bfd(*id, Some(*it))));
        let first = state.position;
        let bytes_before = state.bytes_since_checkpoint;
        Self { first, bytes_before, cursor: Some(Cursor::default()), last_transport: None }
    }

    /// Adds the next routes, before any new change of the record. Returns whether more follow.
    pub(super) fn add_piece(&mut self, state: &State, changes: &mut Vec<Change>) -> bool {
        let (from, last) = match self.cursor {
            Some(cursor) => (Place::Table(cursor.table), cursor.after),
            None => (Place::Transports, self.last_transport),
        };
        let prefixes = state.tables.all.range(from..).flat_map(|(&place, table)| {
            after(&table.prefixes, last.filter(|_| place == from)).map(move |it| (place, it))
        });
        let (paths, mut groups, mut count) = (&state.tables.paths, BTreeMap::<_, Vec<_>>::new(), 0);
        for (place, (prefix, first)) in prefixes.take(PIECE_PREFIXES) {
            let table = if let Place::Table(table) = place { Some(table) } else { None };
            for path in paths.list(Some(first)) {
                let holder = table.unwrap_or(TableId::OWN);
                if state.tables.is_first_holder(holder, prefix, &paths.sets[path.set]) {
                    groups.entry(path.set).or_default().push((prefix, path.label()));
                }
            }
            self.cursor = table.map(|table| Cursor { table, after: Some(prefix) });
            self.last_transport = table.is_none().then_some(prefix);
            count += 1;
        }
        let lists =
            groups.iter().flat_map(|(set, all)| all.chunks(CHANGE_ROUTES).map(move |it| (set, it)));
        changes.extend(lists.filter_map(|(set, routes)| {
            let set = &paths.sets[*set];
            let routes = routes.to_vec();
            let source = set.origin.source()?;
            let attributes = set.attributes.clone();
            let routes =
                Announcement { source, scope: set.scope, via: set.via, attributes, routes };
            Some(Change::Announce(routes.into()))
        }));
        if count < PIECE_PREFIXES {
            let bytes = state.bytes_since_checkpoint - self.bytes_before;
            changes.push(Change::Checkpoint { first: self.first, bytes });
        }
        count == PIECE_PREFIXES
    }
}
