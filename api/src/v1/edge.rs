//! The provider edge: its file, its speaker, and its sessions, tables and routes.

use super::input::{Object, Path, Query, page_size, parse_optional};
use super::listing::Named;
use super::settings::{ChangeHeader, Versioned};
use crate::access::{Caller, Operator, OrTenant, Visit};
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use crate::tenants::{FileChange, Filed, TenantChangeReport};
use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use nearstate_control::{ClusterClient, EdgeReport, EdgeRoutes, EdgeSessions, EdgeTables};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(get_edge, put_edge, remove_edge))
        .routes(routes!(choose_speaker, release_speaker))
        .routes(routes!(list_edge_sessions))
        .routes(routes!(list_edge_tables))
        .routes(routes!(list_edge_routes))
        .routes(routes!(list_tenant_sessions))
        .routes(routes!(list_tenant_routes))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct FileQuery {
    /// A note for the new version.
    note: Option<String>,
    /// Only check the file, and say what it would do.
    #[serde(default)]
    dry_run: bool,
}

/// Shows the edge: its file, its speaker, its labels, and probable mistakes.
#[utoipa::path(
    get, path = "/v1/edge",
    responses((status = OK, body = EdgeReport, headers(("ETag" = String))))
)]
async fn get_edge(
    State(api): State<Api>,
    caller: Caller,
) -> Result<Versioned<EdgeReport>, Problem> {
    let edge = api.paced(&caller, api.client().edge()).await??;
    let edge =
        edge.ok_or_else(|| Problem::new(ProblemKind::NotFound, "the cluster has no edge"))?;
    Ok(Versioned(edge.version, edge))
}

/// The file of an edge.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewEdge {
    /// TOML text, as for `nearstate edge apply`.
    document: String,
}

/// Sets up the edge, or replaces its file.
///
/// `If-Match: "0"` requires that the cluster has no edge.
#[utoipa::path(
    put, path = "/v1/edge", security(("token" = ["operator"])),
    params(FileQuery, ChangeHeader), request_body = NewEdge,
    responses((status = OK, body = TenantChangeReport, headers(("ETag" = String))))
)]
async fn put_edge(
    State(api): State<Api>,
    Operator(caller): Operator,
    Query(query): Query<FileQuery>,
    headers: HeaderMap,
    Object(new): Object<NewEdge>,
) -> Result<Versioned<TenantChangeReport>, Problem> {
    let change = FileChange {
        document: new.document,
        note: query.note.unwrap_or_default(),
        preconditions: ChangeHeader::read(&headers)?,
        dry_run: query.dry_run,
        ..FileChange::default()
    };
    let report = api.apply_file(&caller, Filed::Edge, change).await?;
    Ok(Versioned(report.version, report))
}

/// Removes an edge without customers, and ends its sessions.
#[utoipa::path(
    delete, path = "/v1/edge", security(("token" = ["operator"])), params(ChangeHeader),
    responses((status = OK, body = TenantChangeReport))
)]
async fn remove_edge(
    State(api): State<Api>,
    Operator(caller): Operator,
    headers: HeaderMap,
) -> Result<Json<TenantChangeReport>, Problem> {
    let seen = api.check_file(Filed::Edge, &ChangeHeader::read(&headers)?).await?;
    let order = async { Ok(api.client().remove_version(None, seen).await?.into()) };
    api.audited(&caller, "remove the edge", order).await.map(Json)
}

/// The choice of a speaker.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ChosenSpeaker {
    /// The name of the node.
    #[schema(example = "n2")]
    node: String,
}

/// Hands all sessions to a node, which then holds them whenever it can.
#[utoipa::path(
    put, path = "/v1/edge/speaker", security(("token" = ["operator"])),
    request_body = ChosenSpeaker,
    responses((status = ACCEPTED, description = "The cluster has the order"))
)]
async fn choose_speaker(
    State(api): State<Api>,
    Operator(caller): Operator,
    Object(ChosenSpeaker { node }): Object<ChosenSpeaker>,
) -> Result<StatusCode, Problem> {
    let order = async { Ok(api.client().choose_speaker(Some(&node)).await?) };
    let action = format!("make {node} the speaker");
    api.audited(&caller, &action, order).await.map(|()| StatusCode::ACCEPTED)
}

/// Ends the choice of a speaker. The sessions stay where they are.
#[utoipa::path(
    delete, path = "/v1/edge/speaker", security(("token" = ["operator"])),
    responses((status = NO_CONTENT, description = "No node is chosen"))
)]
async fn release_speaker(
    State(api): State<Api>,
    Operator(caller): Operator,
) -> Result<StatusCode, Problem> {
    let order = async { Ok(api.client().choose_speaker(None).await?) };
    api.audited(&caller, "choose no speaker", order).await.map(|()| StatusCode::NO_CONTENT)
}

/// Lists the BGP sessions that belong to the cluster, also those of customers.
#[utoipa::path(get, path = "/v1/edge/sessions", responses((status = OK, body = EdgeSessions)))]
async fn list_edge_sessions(
    State(api): State<Api>,
    caller: Caller,
) -> Result<Json<EdgeSessions>, Problem> {
    Ok(Json(api.paced(&caller, api.client().edge_sessions()).await??))
}

/// Lists the routing tables at each node, with their labels.
#[utoipa::path(get, path = "/v1/edge/tables", responses((status = OK, body = EdgeTables)))]
async fn list_edge_tables(
    State(api): State<Api>,
    caller: Caller,
) -> Result<Json<EdgeTables>, Problem> {
    Ok(Json(api.paced(&caller, api.client().edge_tables(None)).await??))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct PathsQuery {
    /// Only the routes to this address, or those within this prefix.
    #[param(example = "10.2.0.7")]
    to: Option<String>,
    /// Most routes.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

impl PathsQuery {
    async fn ask(
        &self,
        api: &Api,
        caller: &Caller,
        client: &ClusterClient,
    ) -> Result<Json<EdgeRoutes>, Problem> {
        let to = parse_optional("to", self.to.as_deref())?;
        let limit = page_size(self.limit)?;
        Ok(Json(caller.shown(api.paced(caller, client.edge_routes(to, limit)).await??)))
    }
}

/// Lists the routes of the edge's own table, with the transports to other edges.
#[utoipa::path(
    get, path = "/v1/edge/routes", params(PathsQuery), responses((status = OK, body = EdgeRoutes))
)]
async fn list_edge_routes(
    State(api): State<Api>,
    caller: Caller,
    Query(query): Query<PathsQuery>,
) -> Result<Json<EdgeRoutes>, Problem> {
    query.ask(&api, &caller, api.client()).await
}

/// Lists the BGP sessions of a customer.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/sessions", params(Named),
    responses((status = OK, body = EdgeSessions))
)]
async fn list_tenant_sessions(
    State(api): State<Api>,
    caller: OrTenant<Caller>,
    Path(named): Path<Named>,
) -> Result<Json<EdgeSessions>, Problem> {
    let Visit { caller, client, .. } = caller.visit(&api, &named.tenant).await?;
    Ok(Json(caller.shown(api.paced(&caller, client.edge_sessions()).await??)))
}

/// Lists the routes in the table of a customer.
///
/// A token of the customer learns nothing about the core or about other customers.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/routes", params(Named, PathsQuery),
    responses((status = OK, body = EdgeRoutes))
)]
async fn list_tenant_routes(
    State(api): State<Api>,
    caller: OrTenant<Caller>,
    Path(named): Path<Named>,
    Query(query): Query<PathsQuery>,
) -> Result<Json<EdgeRoutes>, Problem> {
    let Visit { caller, client, .. } = caller.visit(&api, &named.tenant).await?;
    query.ask(&api, &caller, &client).await
}
