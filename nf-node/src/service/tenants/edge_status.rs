//! Tells operators what this node has of the provider edge.

use crate::service::edge::EdgeStatus;
use crate::service::messages::edge_state::{
    EdgeAtNode, EdgeQuestion, PAGE_ROWS, PathReport, SessionReport, is_established,
};
use crate::service::messages::refusal::Refusal;
use crate::service::messages::routing_state::{ROWS_MAX, printable, query};
use crate::service::state::node_state::NodeState;
use nearstate_routing::edge::TableId;
use serde::Serialize;

/// Most bytes of the rows in one answer.
const ROWS_BYTES_MAX: usize = 512 << 10;
/// Most problems in one answer.
const PROBLEMS_MAX: usize = 32;

/// Returns what the node's process has counted, by name.
pub(crate) const fn events(EdgeStatus { counts, .. }: &EdgeStatus) -> [(&'static str, u64); 4] {
    [
        ("takeovers", counts.takeovers),
        ("packets-relayed", counts.packets_relayed),
        ("packets-lost", counts.packets_lost),
        ("packets-invalid", counts.packets_invalid),
    ]
}

/// Returns the rows that fit an answer, and whether any are left.
fn page<T: Serialize>(rows: impl Iterator<Item = T>, most: usize) -> (Vec<T>, bool) {
    let mut taken = Vec::new();
    let mut bytes = 0;
    for row in rows {
        bytes += serde_json::to_vec(&row).map_or(0, |text| text.len());
        if taken.len() == most || bytes > ROWS_BYTES_MAX {
            return (taken, true);
        }
        taken.push(row);
    }
    (taken, false)
}

/// A peer chooses the words of its notifications.
fn printable_session(session: &SessionReport) -> SessionReport {
    let mut session = session.clone();
    session.peer.last_error = session.peer.last_error.as_deref().map(printable);
    session
}

fn printable_path(mut path: PathReport) -> PathReport {
    path.as_path = printable(&path.as_path);
    path
}

pub(super) async fn answer(
    state: &NodeState,
    question: EdgeQuestion,
) -> Result<EdgeAtNode, Refusal> {
    let status = state.edge.status();
    let mut answer = EdgeAtNode {
        is_speaker: status.is_speaker,
        log_position: status.position,
        log_bytes: status.log_bytes,
        bytes_proposed: status.counts.bytes_proposed,
        counters: events(&status).map(|(name, count)| (name.to_owned(), count)).into(),
        is_whole: status.is_whole,
        problems: status.problems.iter().take(PROBLEMS_MAX).map(|it| printable(it)).collect(),
        ..EdgeAtNode::default()
    };
    match question {
        EdgeQuestion::Sessions { table, skip } => {
            let all = status.sessions.iter();
            let asked = all.filter(|it| table.as_ref().is_none_or(|name| *name == it.table));
            (answer.sessions, answer.is_cut) =
                page(asked.skip(skip).map(printable_session), PAGE_ROWS);
        }
        EdgeQuestion::Tables { table, skip } => {
            let all = status.tables.iter();
            let asked = all.filter(|it| table.as_ref().is_none_or(|name| *name == it.name));
            (answer.tables, answer.is_cut) = page(asked.skip(skip).cloned(), PAGE_ROWS);
        }
        EdgeQuestion::Paths { table, to, limit } => {
            // One row beyond the limit tells that the list is cut.
            let limit = limit.min(ROWS_MAX);
            let paths = state.edge.paths(TableId(table), query(to, limit + 1)).await;
            let paths =
                paths.ok_or_else(|| Refusal::for_now("the node's edge is busy; try again"))?;
            (answer.paths, answer.is_cut) = page(paths.into_iter().map(printable_path), limit);
        }
    }
    Ok(answer)
}

/// Returns the counts for the node's status. A node without an edge has none.
pub(crate) fn counts(state: &NodeState) -> Vec<(&'static str, u64)> {
    let status = state.edge.status();
    let roster = state.tenants.roster();
    let mut all = vec![
        ("edge_unreadable", roster.unreadable_edge.iter().count()),
        ("edge_tables_full", status.tables.iter().filter(|it| it.table_full > 0).count()),
        ("edge_problems", status.problems.len()),
    ];
    if status.is_speaker && roster.edge.is_some() {
        all.extend([
            ("edge_speaker", 1),
            ("edge_sessions", status.sessions.len()),
            ("edge_sessions_down", status.sessions.iter().filter(|it| !is_established(it)).count()),
            ("edge_labels", roster.labels().count()),
        ]);
    }
    all.into_iter().filter(|(_, count)| *count > 0).map(|(name, it)| (name, it as u64)).collect()
}
