//! What the cluster does right now: its load, its backends, its flows, drops and alerts.

use super::input::{Query, page_size, parse, parse_optional};
use super::listing::Listing;
use crate::access::Caller;
use crate::problem::Problem;
use crate::state::Api;
use crate::tenants::check_filter;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use nearstate_control::{
    AlertList, BackendsReport, ClusterLoad, DropList, Filter, FlowList, MeterReport,
    SignatureReport,
};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(get_load))
        .routes(routes!(list_backends))
        .routes(routes!(list_flows))
        .routes(routes!(list_drops))
        .routes(routes!(list_alerts))
        .routes(routes!(get_signatures))
        .routes(routes!(get_meter))
}

/// Shows the busy share of each node's pipes, and its rates of packets and drops.
#[utoipa::path(get, path = "/v1/load", responses((status = OK, body = ClusterLoad)))]
async fn get_load(State(api): State<Api>, _: Caller) -> Result<Json<ClusterLoad>, Problem> {
    Ok(Json(api.client().loads().await?))
}

/// Shows the health and the open connections of the load balancer's backends.
#[utoipa::path(get, path = "/v1/backends", responses((status = OK, body = BackendsReport)))]
async fn list_backends(State(api): State<Api>, _: Caller) -> Result<Json<BackendsReport>, Problem> {
    Ok(Json(api.client().backends().await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListQuery {
    /// Terms that must all hold, as for `nearstate watch`.
    #[serde(default)]
    #[param(example = "udp host=10.0.0.0/8 port!=53")]
    filter: String,
    /// The `next` of the page before.
    #[serde(default)]
    cursor: String,
    /// Most items in the page.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

impl ListQuery {
    fn filter(&self, caller: &Caller) -> Result<Filter, Problem> {
        if caller.tenant().is_some() {
            check_filter(&self.filter)?;
        }
        parse("filter", &self.filter)
    }
}

/// Lists the flows, one page at a time.
///
/// A page may be short or empty before the end. The list has ended when `next` is null.
#[utoipa::path(
    get, path = "/v1/flows", params(ListQuery), responses((status = OK, body = FlowList))
)]
pub(super) async fn list_flows(listing: Listing<ListQuery>) -> Result<Response, Problem> {
    let Listing { api, caller, client, query } = listing;
    let limit = api.paced_size(&caller, page_size(query.limit)?);
    let filter = query.filter(&caller)?;
    let cursor = parse("cursor", &query.cursor)?;
    let page = async {
        Ok(Json(caller.shown(client.flows(&filter, cursor, limit).await?)).into_response())
    };
    api.paced(&caller, page).await?
}

/// Lists a sample of the packets that nodes have dropped last, the newest first.
///
/// With the `next` of an answer as its cursor, a request gets only later drops.
#[utoipa::path(
    get, path = "/v1/drops", params(ListQuery), responses((status = OK, body = DropList))
)]
pub(super) async fn list_drops(listing: Listing<ListQuery>) -> Result<Json<DropList>, Problem> {
    let Listing { api, caller, client, query } = listing;
    let limit = page_size(query.limit)?;
    let filter = query.filter(&caller)?;
    let cursor = parse("cursor", &query.cursor)?;
    let drops = api.paced(&caller, client.recent_drops(&filter, &cursor, limit)).await??;
    Ok(Json(caller.shown(drops)))
}

/// Lists the alerts that nodes have raised last, the newest first.
///
/// With the `next` of an answer as its cursor, a request gets only later alerts. After a failure a
/// later answer may repeat an alert, with the same `id`.
#[utoipa::path(
    get, path = "/v1/alerts", params(ListQuery), responses((status = OK, body = AlertList))
)]
pub(super) async fn list_alerts(listing: Listing<ListQuery>) -> Result<Json<AlertList>, Problem> {
    let Listing { api, caller, client, query } = listing;
    let limit = page_size(query.limit)?;
    let filter = query.filter(&caller)?;
    let cursor = parse("cursor", &query.cursor)?;
    let alerts = api.paced(&caller, client.recent_alerts(&filter, &cursor, limit)).await??;
    Ok(Json(caller.shown(alerts)))
}

/// Shows how many rules the intrusion prevention has loaded, and which ones it skips.
#[utoipa::path(get, path = "/v1/signatures", responses((status = OK, body = SignatureReport)))]
async fn get_signatures(
    State(api): State<Api>,
    _: Caller,
) -> Result<Json<SignatureReport>, Problem> {
    Ok(Json(api.client().signatures().await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct MeterQuery {
    /// Only this host.
    #[param(example = "10.0.0.7")]
    host: Option<String>,
    /// Most hosts in the report.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

/// Shows the packets and bytes that the meter has counted, by class and host.
#[utoipa::path(
    get, path = "/v1/meter", params(MeterQuery), responses((status = OK, body = MeterReport))
)]
async fn get_meter(
    State(api): State<Api>,
    caller: Caller,
    Query(query): Query<MeterQuery>,
) -> Result<Json<MeterReport>, Problem> {
    let host = parse_optional("host", query.host.as_deref())?;
    let limit = page_size(query.limit)?;
    Ok(Json(api.paced(&caller, api.client().meter()).await??.narrowed(host, limit)))
}
