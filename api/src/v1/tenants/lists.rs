//! What one tenant has right now: flows, mappings, drops, alerts, functions, rules, sets, backends.

use super::Named;
use crate::access::{Caller, OrTenant, Visit};
use crate::problem::Problem;
use crate::state::Api;
use crate::v1::functions::{CounterQuery, list_counters};
use crate::v1::input::{Path, Query};
use crate::v1::listing::Listing;
use crate::v1::live::{ListQuery, list_alerts, list_drops, list_flows};
use crate::v1::nat::{MappingQuery, SubscriberQuery, get_pools, list_mappings, list_subscribers};
use crate::v1::sets::{ElementQuery, OfSets, list_sets};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use nearstate_control::{
    AlertList, BackendsReport, CounterPage, DropList, FlowList, FunctionList, MappingPage,
    PoolsReport, RuleList, SetElements, SetList, SignatureReport, SubscriberList,
};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_tenant_flows))
        .routes(routes!(list_tenant_mappings))
        .routes(routes!(get_tenant_pools))
        .routes(routes!(list_tenant_subscribers))
        .routes(routes!(list_tenant_drops))
        .routes(routes!(list_tenant_alerts))
        .routes(routes!(get_tenant_signatures))
        .routes(routes!(list_tenant_functions))
        .routes(routes!(list_tenant_counters))
        .routes(routes!(list_tenant_rules))
        .routes(routes!(list_tenant_sets))
        .routes(routes!(list_tenant_elements))
        .routes(routes!(list_tenant_backends))
}

/// Lists the flows of a tenant, as `GET /v1/flows` does.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/flows", params(Named, ListQuery),
    responses((status = OK, body = FlowList))
)]
async fn list_tenant_flows(listing: Listing<ListQuery>) -> Result<Response, Problem> {
    list_flows(listing).await
}

/// Lists the mappings of a tenant's NAT, as `GET /v1/mappings` does.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/mappings", params(Named, MappingQuery),
    responses((status = OK, body = MappingPage))
)]
async fn list_tenant_mappings(listing: Listing<MappingQuery>) -> Result<Response, Problem> {
    list_mappings(listing).await
}

/// Shows the use of a tenant's external ports, as `GET /v1/pools` does.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/pools", params(Named),
    responses((status = OK, body = PoolsReport))
)]
async fn get_tenant_pools(listing: Listing) -> Result<Json<PoolsReport>, Problem> {
    get_pools(listing).await
}

/// Lists the hosts of a tenant with the most external ports, as `GET /v1/subscribers` does.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/subscribers", params(Named, SubscriberQuery),
    responses((status = OK, body = SubscriberList))
)]
async fn list_tenant_subscribers(
    listing: Listing<SubscriberQuery>,
) -> Result<Json<SubscriberList>, Problem> {
    list_subscribers(listing).await
}

/// Lists a sample of a tenant's dropped packets, as `GET /v1/drops` does.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/drops", params(Named, ListQuery),
    responses((status = OK, body = DropList))
)]
async fn list_tenant_drops(listing: Listing<ListQuery>) -> Result<Json<DropList>, Problem> {
    list_drops(listing).await
}

/// Lists the last alerts of a tenant, as `GET /v1/alerts` does.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/alerts", params(Named, ListQuery),
    responses((status = OK, body = AlertList))
)]
async fn list_tenant_alerts(listing: Listing<ListQuery>) -> Result<Json<AlertList>, Problem> {
    list_alerts(listing).await
}

/// Shows how many rules a tenant's intrusion prevention has loaded, and which ones it skips.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/signatures", params(Named),
    responses((status = OK, body = SignatureReport))
)]
async fn get_tenant_signatures(listing: Listing) -> Result<Json<SignatureReport>, Problem> {
    let Listing { api, caller, client, .. } = listing;
    Ok(Json(api.paced(&caller, client.signatures()).await??))
}

/// Describes the functions that a tenant may use.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/functions", params(Named),
    responses((status = OK, body = FunctionList))
)]
async fn list_tenant_functions(
    State(api): State<Api>,
    caller: OrTenant<Caller>,
    Path(named): Path<Named>,
) -> Result<Json<FunctionList>, Problem> {
    let Visit { tenant, .. } = caller.visit(&api, &named.tenant).await?;
    let mut list = FunctionList::of_program();
    list.functions.retain(|it| tenant.record.grant.functions.iter().any(|name| name == it.name));
    Ok(Json(list))
}

/// Lists the counters of a tenant's functions, as `GET /v1/counters` does.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/counters", params(Named, CounterQuery),
    responses((status = OK, body = CounterPage))
)]
async fn list_tenant_counters(listing: Listing<CounterQuery>) -> Result<Response, Problem> {
    list_counters(listing).await
}

/// Lists the rules of a tenant's firewall, with their counts.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/rules", params(Named),
    responses((status = OK, body = RuleList))
)]
async fn list_tenant_rules(listing: Listing) -> Result<Json<RuleList>, Problem> {
    let Listing { api, caller, client, .. } = listing;
    Ok(Json(caller.shown(api.paced(&caller, client.rules()).await??)))
}

/// Lists the sets of a tenant.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/sets", params(Named),
    responses((status = OK, body = SetList, headers(("ETag" = String))))
)]
async fn list_tenant_sets(listing: Listing) -> Result<OfSets<SetList>, Problem> {
    list_sets(listing).await
}

/// Lists the elements of a tenant's set, as `GET /v1/sets/{name}` does.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/sets/{name}",
    params(Named, ("name" = String, Path, example = "office"), ElementQuery),
    responses((status = OK, body = SetElements, headers(("ETag" = String))))
)]
async fn list_tenant_elements(
    State(api): State<Api>,
    caller: OrTenant<Caller>,
    Path((tenant, name)): Path<(String, String)>,
    Query(query): Query<ElementQuery>,
) -> Result<OfSets<SetElements>, Problem> {
    let Visit { caller, client, .. } = caller.visit(&api, &tenant).await?;
    query.page(&api, &caller, &client, &name).await
}

/// Shows the health and the connections of a tenant's backends, as `GET /v1/backends` does.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/backends", params(Named),
    responses((status = OK, body = BackendsReport))
)]
async fn list_tenant_backends(listing: Listing) -> Result<Json<BackendsReport>, Problem> {
    let Listing { api, caller, client, .. } = listing;
    Ok(Json(caller.shown(api.paced(&caller, client.backends()).await??)))
}
