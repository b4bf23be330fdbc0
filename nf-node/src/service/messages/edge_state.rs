//! Asks a node for the sessions, tables and routes of the provider edge. These messages travel
//! inside those about tenants.

use super::routing_state::Destination;
pub use nearstate_routing::edge::{PathReport, SessionReport, TableReport};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Most sessions or tables in one answer.
pub const PAGE_ROWS: usize = 250;

/// A question that an [`EdgeAtNode`] answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EdgeQuestion {
    /// Asks for sessions. Only the speaker has any.
    Sessions {
        /// The name of their table. `None` selects all.
        table: Option<String>,
        /// The number of rows that earlier answers had.
        skip: usize,
    },
    /// Asks for tables.
    Tables {
        /// The name of the table. `None` selects all.
        table: Option<String>,
        /// The number of rows that earlier answers had.
        skip: usize,
    },
    /// Asks for the paths of one table.
    Paths {
        /// The id of its tenant; 0 for the cluster's own.
        table: u16,
        /// `None` selects all.
        to: Option<Destination>,
        /// Most paths, up to [`super::routing_state::ROWS_MAX`].
        limit: usize,
    },
}

/// What one node has of the edge. It has only the list that the question asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct EdgeAtNode {
    /// Whether the node holds the sessions now.
    pub is_speaker: bool,
    /// How far the node has followed the routing log.
    pub log_position: u64,
    /// The size of the routing log.
    pub log_bytes: u64,
    /// The bytes that this process has proposed for the log.
    pub bytes_proposed: u64,
    /// The events at this process, by their names.
    pub counters: BTreeMap<String, u64>,
    /// Whether its tables have all routes, as of that position.
    pub is_whole: bool,
    /// Why it cannot follow the log, or cannot run a session.
    pub problems: Vec<String>,
    /// Whether further rows follow the list.
    pub is_cut: bool,
    /// The sessions.
    pub sessions: Vec<SessionReport>,
    /// The tables.
    pub tables: Vec<TableReport>,
    /// The paths.
    pub paths: Vec<PathReport>,
}

/// Whether a session exchanges routes.
#[must_use]
pub fn is_established(session: &SessionReport) -> bool {
    session.peer.state == "established"
}
