//! The routes, neighbours and BGP sessions of all nodes.

use crate::client::{ClusterClient, RequestError, To};
use crate::schemas;
use futures::future::join_all;
use nearstate_nf_node::packet::prefix::Prefix;
use nearstate_nf_node::service::routing_state::{
    AttachmentRow, BgpState, Destination, NeighbourRow, RouteRow, RoutingQuestion, RoutingState,
};
use serde::Serialize;
use std::collections::HashMap;
use std::hash::Hash;
use utoipa::ToSchema;

/// The names of the members that were asked about their routing, by their answers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct AskedNodes {
    /// The nodes that the report covers.
    pub routers: Vec<String>,
    /// Those of them with more rows than the limit.
    pub cut: Vec<String>,
    /// Nodes without `[router]` in their configuration.
    pub without_router: Vec<String>,
    /// Nodes that did not answer.
    pub no_answer: Vec<String>,
    /// Nodes of an earlier release.
    pub without_data: Vec<String>,
}

/// The routes of the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct RoutesReport {
    /// The routes, ordered by prefix. In the routes to an address, the used ones come first.
    pub routes: Vec<SharedRoute>,
    /// The nodes that were asked.
    pub nodes: AskedNodes,
}

/// A route that is equal on some nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SharedRoute {
    /// The route.
    #[schema(value_type = schemas::RouteRow)]
    pub route: RouteRow,
    /// The names of the nodes.
    pub nodes: Vec<String>,
}

/// The attachments and the neighbours of the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NeighboursReport {
    /// The attachments.
    pub attachments: Vec<SharedAttachment>,
    /// The neighbours, ordered by attachment and address.
    pub neighbours: Vec<SharedNeighbour>,
    /// The nodes that were asked.
    pub nodes: AskedNodes,
}

/// An attachment that is equal on some nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SharedAttachment {
    /// The attachment.
    #[schema(value_type = schemas::AttachmentRow)]
    pub attachment: AttachmentRow,
    /// The names of the nodes.
    pub nodes: Vec<String>,
}

/// A neighbour that is equal on some nodes, apart from its age.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SharedNeighbour {
    /// The neighbour, with its age on the first of the nodes.
    #[schema(value_type = schemas::NeighbourRow)]
    pub neighbour: NeighbourRow,
    /// The names of the nodes.
    pub nodes: Vec<String>,
}

/// The BGP sessions of the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct BgpReport {
    /// The nodes that have peers.
    pub speakers: Vec<NodeBgp>,
    /// The nodes that were asked.
    pub nodes: AskedNodes,
}

/// The BGP sessions of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NodeBgp {
    /// The name of the node.
    pub node: String,
    /// Its speaker.
    #[schema(value_type = schemas::BgpState)]
    pub bgp: BgpState,
}

/// The answers of the nodes with a router, in the order of `nodes.routers`.
struct Answers {
    states: Vec<RoutingState>,
    nodes: AskedNodes,
}

/// A row, and the nodes that have it.
struct Merged<T> {
    row: T,
    nodes: Vec<String>,
}

impl Answers {
    /// Joins the rows with equal keys, in the order of their first appearance.
    fn merge<T: Clone + Eq + Hash>(
        &self,
        rows: fn(&RoutingState) -> &Vec<T>,
        key: fn(&T) -> T,
    ) -> Vec<Merged<T>> {
        let mut merged: Vec<Merged<T>> = Vec::new();
        let mut places = HashMap::new();
        for (node, state) in self.nodes.routers.iter().zip(&self.states) {
            for row in rows(state) {
                let at = *places.entry(key(row)).or_insert(merged.len());
                if at == merged.len() {
                    merged.push(Merged { row: row.clone(), nodes: Vec::new() });
                }
                if merged[at].nodes.last() != Some(node) {
                    merged[at].nodes.push(node.clone());
                }
            }
        }
        merged
    }
}

impl ClusterClient {
    async fn ask_routers(
        &self,
        only: Option<&str>,
        question: RoutingQuestion,
    ) -> Result<Answers, RequestError> {
        let question = match (self.tenant.as_ref().map(|it| it.record.id), question) {
            (Some(id), RoutingQuestion::Routes { to, limit }) => {
                RoutingQuestion::TenantRoutes { id, to, limit }
            }
            (Some(id), RoutingQuestion::Neighbours { limit }) => {
                RoutingQuestion::TenantNeighbours { id, limit }
            }
            _ => question,
        };
        let mut members = self.map().await?.members;
        members.retain(|it| it.state.is_live() && only.is_none_or(|name| name == it.name));
        let asked: Vec<_> = members.iter().map(|it| self.send(To::member(it), &question)).collect();
        let replies = join_all(asked).await;
        let mut states = Vec::new();
        let mut nodes = AskedNodes::default();
        for (member, reply) in members.iter().zip(replies) {
            let name = member.name.clone();
            match reply.map(|reply| reply.answer) {
                Ok(state) if state.has_router => {
                    nodes.cut.extend(state.is_cut.then(|| name.clone()));
                    nodes.routers.push(name);
                    states.push(state);
                }
                Ok(_) => nodes.without_router.push(name),
                Err(RequestError::TooOld(_)) => nodes.without_data.push(name),
                Err(_) => nodes.no_answer.push(name),
            }
        }
        Ok(Answers { states, nodes })
    }

    /// Asks all live members, or `only` one, for at most `limit` of their routes.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn routes(
        &self,
        only: Option<&str>,
        to: Option<Destination>,
        limit: usize,
    ) -> Result<RoutesReport, RequestError> {
        self.list_routes(only, to, RoutingQuestion::Routes { to, limit }).await
    }

    /// Does the same for the routes of BGP peers that the nodes or the edge have not accepted.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn refused_routes(
        &self,
        only: Option<&str>,
        to: Option<Destination>,
        limit: usize,
    ) -> Result<RoutesReport, RequestError> {
        let id = self.tenant.as_ref().map_or(0, |it| it.record.id);
        self.list_routes(only, to, RoutingQuestion::RefusedRoutes { id, to, limit }).await
    }

    async fn list_routes(
        &self,
        only: Option<&str>,
        to: Option<Destination>,
        question: RoutingQuestion,
    ) -> Result<RoutesReport, RequestError> {
        let answers = self.ask_routers(only, question).await?;
        let merged = answers.merge(|state| &state.routes, RouteRow::clone).into_iter();
        let mut routes: Vec<_> =
            merged.map(|Merged { row, nodes }| SharedRoute { route: row, nodes }).collect();
        let is_to_address = matches!(to, Some(Destination::Address(_)));
        routes.sort_by_cached_key(|SharedRoute { route, .. }| {
            let prefix = route.prefix.parse::<Prefix>().ok().map(|it| (it.address(), it.length()));
            (is_to_address && !route.is_used, prefix, !route.is_used)
        });
        Ok(RoutesReport { routes, nodes: answers.nodes })
    }

    /// Asks all live members, or `only` one, for their attachments and at most `limit` neighbours.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn neighbours(
        &self,
        only: Option<&str>,
        limit: usize,
    ) -> Result<NeighboursReport, RequestError> {
        let answers = self.ask_routers(only, RoutingQuestion::Neighbours { limit }).await?;
        let attachments = answers.merge(|state| &state.attachments, AttachmentRow::clone);
        let attachments = attachments
            .into_iter()
            .map(|Merged { row, nodes }| SharedAttachment { attachment: row, nodes });
        let mut neighbours = answers.merge(|state| &state.neighbours, without_age);
        neighbours.sort_by_cached_key(|it| (it.row.attachment.clone(), it.row.address));
        let neighbours = neighbours
            .into_iter()
            .map(|Merged { row, nodes }| SharedNeighbour { neighbour: row, nodes });
        Ok(NeighboursReport {
            attachments: attachments.collect(),
            neighbours: neighbours.collect(),
            nodes: answers.nodes,
        })
    }

    /// Asks all live members, or `only` one, for their BGP sessions.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn bgp(&self, only: Option<&str>) -> Result<BgpReport, RequestError> {
        let Answers { states, nodes } = self.ask_routers(only, RoutingQuestion::Bgp {}).await?;
        let named = nodes.routers.iter().cloned().zip(states);
        let speakers =
            named.filter_map(|(node, it)| Some(NodeBgp { node, bgp: it.bgp? })).collect();
        Ok(BgpReport { speakers, nodes })
    }
}

fn without_age(row: &NeighbourRow) -> NeighbourRow {
    let mut row = row.clone();
    row.age_s = None;
    row
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn neighbours_that_differ_only_in_age_appear_once() {
        let state = |kind: &str, age_s: u64| {
            let row = json!({"attachment": "a", "address": "::1", "kind": kind, "age_s": age_s});
            let mut state = RoutingState::default();
            state.neighbours.push(serde_json::from_value(row).unwrap());
            state
        };
        let states = vec![state("reachable", 1), state("stale", 40), state("reachable", 2)];
        let routers = ["n1", "n2", "n3"].map(str::to_owned).to_vec();
        let answers = Answers { states, nodes: AskedNodes { routers, ..AskedNodes::default() } };
        let merged = answers.merge(|state| &state.neighbours, without_age);
        let nodes: Vec<_> = merged.iter().map(|it| it.nodes.join(" ")).collect();
        assert_eq!(nodes, ["n1 n3", "n2"]);
    }
}
