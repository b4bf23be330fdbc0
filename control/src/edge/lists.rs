//! The sessions, tables and routes of the edge. A client of one tenant lists only that tenant's.

use super::{schemas, speaker_in};
use crate::client::{ClusterClient, RequestError, To};
use futures::future::join_all;
use nearstate_nf_node::config::tenant::DEFAULT_TENANT;
use nearstate_nf_node::packet::prefix::Prefix;
use nearstate_nf_node::service::TenantQuestion;
use nearstate_nf_node::service::edge_state::{
    EdgeAtNode, EdgeQuestion, PathReport, SessionReport, TableReport,
};
use nearstate_nf_node::service::routing_state::Destination;
use nearstate_placement::Member;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::IpAddr;
use utoipa::ToSchema;

/// The BGP sessions that belong to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct EdgeSessions {
    /// The node that holds them. There is none during a takeover, or without an edge.
    pub speaker: Option<String>,
    /// The sessions, ordered by table.
    #[schema(value_type = Vec<schemas::EdgeSession>)]
    pub sessions: Vec<SessionReport>,
    /// The nodes that were asked in vain.
    pub no_answer: Vec<String>,
}

/// The routing tables of the edge at each node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct EdgeTables {
    /// The nodes that have answered.
    pub nodes: Vec<NodeTables>,
    /// Those that have not.
    pub no_answer: Vec<String>,
}

/// The routing tables of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NodeTables {
    /// The name of the node.
    pub node: String,
    /// Whether it holds the sessions.
    pub is_speaker: bool,
    /// How far it has followed the routing log.
    pub log_position: u64,
    /// The size of that log.
    pub log_bytes: u64,
    /// The bytes that its process has proposed for the log.
    pub bytes_proposed: u64,
    /// The events at its process, by their names.
    pub counters: BTreeMap<String, u64>,
    /// Whether its tables have all routes, as of that position.
    pub is_whole: bool,
    /// Why it cannot follow the log, or cannot run a session.
    pub problems: Vec<String>,
    /// The tables.
    #[schema(value_type = Vec<schemas::EdgeTable>)]
    pub tables: Vec<TableReport>,
}

/// The routes of one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct EdgeRoutes {
    /// The name of the table's tenant.
    pub table: String,
    /// The paths, ordered by prefix.
    #[schema(value_type = Vec<schemas::EdgePath>)]
    pub paths: Vec<PathReport>,
    /// Whether the table has more of them than the limit.
    pub is_cut: bool,
}

impl ClusterClient {
    pub(super) async fn ask_edge(
        &self,
        member: &Member,
        question: EdgeQuestion,
    ) -> Result<EdgeAtNode, RequestError> {
        self.ask_edge_at(To::member(member), question).await
    }

    async fn ask_edge_at(
        &self,
        to: To,
        question: EdgeQuestion,
    ) -> Result<EdgeAtNode, RequestError> {
        self.send(to, &TenantQuestion::Edge(question)).await?.expected()
    }

    /// Fetches all pages of a list. `question` gets the table's name and the rows so far.
    async fn edge_list(
        &self,
        member: &Member,
        question: fn(Option<String>, usize) -> EdgeQuestion,
    ) -> Result<EdgeAtNode, RequestError> {
        let table = || self.tenant.as_ref().map(|it| it.file.name.clone());
        let mut all = self.ask_edge(member, question(table(), 0)).await?;
        while all.is_cut {
            let rows = all.sessions.len() + all.tables.len();
            let next = self.ask_edge(member, question(table(), rows)).await?;
            all.is_cut = next.is_cut && next.sessions.len() + next.tables.len() > 0;
            all.is_speaker &= next.is_speaker;
            all.sessions.extend(next.sessions);
            all.tables.extend(next.tables);
        }
        Ok(all)
    }

    /// Asks the speaker for its sessions.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn edge_sessions(&self) -> Result<EdgeSessions, RequestError> {
        let map = self.map().await?;
        let mut report = EdgeSessions::default();
        let live = map.members.iter().filter(|it| it.state.is_live());
        // The map names a new speaker only after its election, so the others come next.
        let (named, others): (Vec<_>, Vec<_>) = live.partition(|it| speaker_in(&map) == Some(it));
        for members in [named, others] {
            let question = |table, skip| EdgeQuestion::Sessions { table, skip };
            let asked: Vec<_> = members.iter().map(|it| self.edge_list(it, question)).collect();
            for (member, answer) in members.iter().zip(join_all(asked).await) {
                match answer {
                    Ok(EdgeAtNode { is_speaker: true, sessions, .. }) => {
                        (report.speaker, report.sessions) = (Some(member.name.clone()), sessions);
                        return Ok(report);
                    }
                    Ok(_) => {}
                    Err(_) => report.no_answer.push(member.name.clone()),
                }
            }
        }
        Ok(report)
    }

    /// Asks all live members, or `only` one, for their tables.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn edge_tables(&self, only: Option<&str>) -> Result<EdgeTables, RequestError> {
        let mut members = self.map().await?.members;
        let mut report = EdgeTables::default();
        members.retain(|it| it.state.is_live() && only.is_none_or(|name| name == it.name));
        let question = |table, skip| EdgeQuestion::Tables { table, skip };
        let asked: Vec<_> = members.iter().map(|it| self.edge_list(it, question)).collect();
        for (member, answer) in members.iter().zip(join_all(asked).await) {
            let node = member.name.clone();
            match answer {
                Ok(it) => report.nodes.push(NodeTables {
                    node,
                    is_speaker: it.is_speaker,
                    log_position: it.log_position,
                    log_bytes: it.log_bytes,
                    bytes_proposed: it.bytes_proposed,
                    counters: it.counters,
                    is_whole: it.is_whole,
                    problems: it.problems,
                    tables: it.tables,
                }),
                Err(_) => report.no_answer.push(node),
            }
        }
        Ok(report)
    }

    /// Asks one node for at most `limit` paths of the tenant's table, or of the cluster's own.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn edge_routes(
        &self,
        to: Option<Destination>,
        limit: usize,
    ) -> Result<EdgeRoutes, RequestError> {
        let own = self.tenant.as_deref().map(|it| (it.record.id, &*it.file.name));
        let (table, name) = own.unwrap_or((0, DEFAULT_TENANT));
        let mut report = EdgeRoutes { table: name.to_owned(), ..EdgeRoutes::default() };
        // An answer has a limit of its own, so a longer list comes in ever smaller parts.
        let mut parts = vec![to];
        while let Some(to) = parts.pop() {
            let limit = limit - report.paths.len();
            let question = EdgeQuestion::Paths { table, to, limit };
            let EdgeAtNode { mut paths, is_cut, .. } = self.ask_edge_at(To::Any, question).await?;
            let halves = halves_of(to).filter(|_| is_cut && paths.len() < limit);
            if let Some(halves) = halves {
                let is_whole =
                    |it: &PathReport| it.prefix.parse().ok().map(Destination::Within) == to;
                paths.retain(|path| to.is_some() && is_whole(path));
                parts.extend(halves.into_iter().rev().map(|half| Some(Destination::Within(half))));
            }
            report.paths.extend(paths);
            if is_cut && halves.is_none() {
                report.is_cut = true;
                break;
            }
        }
        Ok(report)
    }
}

/// Divides a selection of routes. The halves lack only the routes of the prefix itself.
fn halves_of(to: Option<Destination>) -> Option<[Prefix; 2]> {
    let (addresses, length): ([IpAddr; 2], _) = match to {
        None => ([[0; 4].into(), [0_u8; 16].into()], 0),
        Some(Destination::Within(whole)) => {
            let first = whole.address();
            let at = u32::from(whole.length());
            let middle = match first {
                IpAddr::V4(it) => {
                    (it.to_bits() | (1_u32 << 31).checked_shr(at)?).to_be_bytes().into()
                }
                IpAddr::V6(it) => {
                    (it.to_bits() | (1_u128 << 127).checked_shr(at)?).to_be_bytes().into()
                }
            };
            ([first, middle], whole.length() + 1)
        }
        Some(_) => return None,
    };
    let [low, high] = addresses.map(|address| Prefix::new(address, length).ok());
    Some([low?, high?])
}
