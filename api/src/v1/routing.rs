//! The routers of the nodes: their routes, their neighbours and their BGP sessions.

use super::input::{Query, page_size, parse_optional};
use crate::access::Caller;
use crate::problem::Problem;
use crate::state::Api;
use axum::Json;
use axum::extract::State;
use nearstate_control::{BgpReport, NeighboursReport, RoutesReport};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_routes))
        .routes(routes!(list_neighbours))
        .routes(routes!(get_bgp))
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
