//! The routers of the nodes: their routes, their neighbours and their BGP sessions.

use super::input::{Path, Query, page_size, parse_optional};
use crate::access::{Caller, Operator};
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use axum::Json;
use axum::extract::State;
use nearstate_control::{
    BgpReport, NeighboursReport, OrderedSessions, RoutesReport, SessionError, SessionOrder,
};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_routes))
        .routes(routes!(list_neighbours))
        .routes(routes!(get_bgp))
        .routes(routes!(clear_sessions))
        .routes(routes!(shut_sessions, unshut_sessions))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct RoutesQuery {
    /// Only the routes to this address, or those within this prefix.
    #[param(example = "198.51.100.7")]
    to: Option<String>,
    /// Only the node with this name.
    node: Option<String>,
    /// Lists the routes of BGP peers that were not accepted, with the reasons.
    refused: Option<bool>,
    /// Most routes of each node.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

/// Lists the connected, static and learned routes of the nodes.
#[utoipa::path(
    get, path = "/v1/routes", params(RoutesQuery), responses((status = OK, body = RoutesReport))
)]
async fn list_routes(
    State(api): State<Api>,
    caller: Caller,
    Query(query): Query<RoutesQuery>,
) -> Result<Json<RoutesReport>, Problem> {
    let to = parse_optional("to", query.to.as_deref())?;
    let limit = page_size(query.limit)?;
    let node = query.node.as_deref();
    Ok(Json(match query.refused {
        Some(true) => api.paced(&caller, api.client().refused_routes(node, to, limit)).await??,
        _ => api.paced(&caller, api.client().routes(node, to, limit)).await??,
    }))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct NeighboursQuery {
    /// Only the node with this name.
    node: Option<String>,
    /// Most neighbours of each node.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

/// Lists the attachments of the nodes, and the gateways, peers and hosts on them.
#[utoipa::path(
    get, path = "/v1/neighbours", params(NeighboursQuery),
    responses((status = OK, body = NeighboursReport))
)]
async fn list_neighbours(
    State(api): State<Api>,
    caller: Caller,
    Query(query): Query<NeighboursQuery>,
) -> Result<Json<NeighboursReport>, Problem> {
    let limit = page_size(query.limit)?;
    Ok(Json(api.paced(&caller, api.client().neighbours(query.node.as_deref(), limit)).await??))
}

/// Shows the BGP sessions of the nodes, and whether each node announces its routes.
#[utoipa::path(get, path = "/v1/bgp", responses((status = OK, body = BgpReport)))]
async fn get_bgp(State(api): State<Api>, _: Caller) -> Result<Json<BgpReport>, Problem> {
    Ok(Json(api.client().bgp(None).await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct SessionsQuery {
    /// Only the own sessions of the node with this name.
    node: Option<String>,
    /// The sessions of this customer instead of those of the cluster.
    tenant: Option<String>,
}

impl SessionsQuery {
    async fn order(
        self,
        api: &Api,
        caller: &Caller,
        order: SessionOrder,
        peer: &str,
    ) -> Result<Json<OrderedSessions>, Problem> {
        let verb = format!("{order:?}").to_lowercase();
        let flags = [("--only", &self.node), ("--tenant", &self.tenant)].into_iter();
        let flags = flags.filter_map(|(flag, it)| Some(format!(" {flag} {}", it.as_ref()?)));
        let words = format!("bgp {verb} {peer}{}", String::from_iter(flags));
        let work = async {
            let client = api.client().within_named(self.tenant.as_deref()).await?;
            client.order_sessions(order, peer, self.node.as_deref()).await.map_err(|it| match it {
                SessionError::Request(error) => error.into(),
                SessionError::Records(error) => error.into(),
                error => Problem::new(ProblemKind::NotFound, error),
            })
        };
        api.audited(caller, &words, work).await.map(Json)
    }
}

/// Ends the sessions with a peer or on an attachment, so that new ones begin at once.
#[utoipa::path(
    post, path = "/v1/bgp/{peer}/clear", security(("token" = ["operator"])),
    params(("peer" = String, Path, example = "192.0.2.1"), SessionsQuery),
    responses((status = OK, body = OrderedSessions))
)]
async fn clear_sessions(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(peer): Path<String>,
    Query(query): Query<SessionsQuery>,
) -> Result<Json<OrderedSessions>, Problem> {
    query.order(&api, &caller, SessionOrder::Clear, &peer).await
}

/// Ends the sessions with a peer or on an attachment, and allows no new ones.
#[utoipa::path(
    put, path = "/v1/bgp/{peer}/shut", security(("token" = ["operator"])),
    params(("peer" = String, Path, example = "192.0.2.1"), SessionsQuery),
    responses((status = OK, body = OrderedSessions))
)]
async fn shut_sessions(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(peer): Path<String>,
    Query(query): Query<SessionsQuery>,
) -> Result<Json<OrderedSessions>, Problem> {
    query.order(&api, &caller, SessionOrder::Shut, &peer).await
}

/// Allows shut sessions again.
#[utoipa::path(
    delete, path = "/v1/bgp/{peer}/shut", security(("token" = ["operator"])),
    params(("peer" = String, Path, example = "192.0.2.1"), SessionsQuery),
    responses((status = OK, body = OrderedSessions))
)]
async fn unshut_sessions(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(peer): Path<String>,
    Query(query): Query<SessionsQuery>,
) -> Result<Json<OrderedSessions>, Problem> {
    query.order(&api, &caller, SessionOrder::Unshut, &peer).await
}
