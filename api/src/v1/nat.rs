//! The mappings of a NAT, and the use of its ports.

use super::input::{Query, page_size, parse_optional};
use super::listing::Listing;
use crate::access::{Administrator, Admitted, OrTenant};
use crate::audit::AuditEntry;
use crate::clock::now_ms;
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use nearstate_control::{
    HolderQuery, HolderReport, MappingFilter, MappingPage, PoolsReport, SubscriberList,
};
use nearstate_text::moment;
use serde::Deserialize;
use std::time::Duration;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_mappings))
        .routes(routes!(get_pools))
        .routes(routes!(list_subscribers))
        .routes(routes!(find_holder))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct MappingQuery {
    /// Only mappings of this inside address.
    inside: Option<String>,
    /// Only mappings with this external address.
    external: Option<String>,
    /// Only mappings with this external port.
    #[param(maximum = 65535)]
    external_port: Option<u16>,
    /// The `next` of the page before.
    cursor: Option<String>,
    /// Most mappings in the page.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

/// Lists the mappings of the NAT, one page at a time.
///
/// A page may be short or empty before the end. The list has ended when `next` is null.
#[utoipa::path(
    get, path = "/v1/mappings", params(MappingQuery), responses((status = OK, body = MappingPage))
)]
pub(super) async fn list_mappings(listing: Listing<MappingQuery>) -> Result<Response, Problem> {
    let Listing { api, caller, client, query } = listing;
    let limit = api.paced_size(&caller, page_size(query.limit)?);
    let mut filter = MappingFilter::default();
    filter.inside = parse_optional("inside", query.inside.as_deref())?;
    filter.external = parse_optional("external", query.external.as_deref())?;
    filter.external_port = query.external_port;
    let cursor = parse_optional("cursor", query.cursor.as_deref())?.unwrap_or_default();
    let page =
        async { Ok(Json(client.nat_mapping_page(filter, cursor, limit).await?).into_response()) };
    api.paced(&caller, page).await?
}

/// Shows the use of each pool of external ports.
#[utoipa::path(get, path = "/v1/pools", responses((status = OK, body = PoolsReport)))]
pub(super) async fn get_pools(listing: Listing) -> Result<Json<PoolsReport>, Problem> {
    let Listing { api, caller, client, .. } = listing;
    Ok(Json(api.paced(&caller, client.nat_pools(Duration::ZERO)).await??))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct SubscriberQuery {
    /// Most subscribers in the list.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

/// Lists the inside addresses with the most external ports.
#[utoipa::path(
    get, path = "/v1/subscribers", params(SubscriberQuery),
    responses((status = OK, body = SubscriberList))
)]
pub(super) async fn list_subscribers(
    listing: Listing<SubscriberQuery>,
) -> Result<Json<SubscriberList>, Problem> {
    let Listing { api, caller, client, query } = listing;
    Ok(Json(api.paced(&caller, client.nat_subscribers(page_size(query.limit)?)).await??))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct HolderParameters {
    /// The external address with its port, or alone for all ports and protocols.
    #[param(example = "198.51.100.7:40123")]
    endpoint: String,
    /// The time with its zone. It stands for all of its last written unit.
    #[param(example = "2026-12-27T13:03:05Z")]
    at: String,
    /// Seconds by which the clock that gave the time may be wrong.
    #[param(maximum = 65535)]
    margin_s: Option<u16>,
    /// Only this protocol: a name or a number.
    protocol: Option<String>,
    /// The remote host of a protocol without ports, or `ADDRESS[:PORT]` of a connection.
    remote: Option<String>,
    /// Name only subscribers of this tenant. The token of a tenant always gets only those.
    tenant: Option<String>,
}

/// Finds the subscriber that had an external port at a time.
///
/// Only the verdicts `held`, `free` and `not-of-tenant` are certain. The node logs each request
/// with its caller.
#[utoipa::path(
    get, path = "/v1/port-holders", params(HolderParameters),
    security(("token" = ["administrator"])), responses((status = OK, body = HolderReport))
)]
async fn find_holder(
    State(api): State<Api>,
    caller: OrTenant<Administrator>,
    Query(asked): Query<HolderParameters>,
) -> Result<Json<HolderReport>, Problem> {
    let Admitted { caller, name, own } = caller.admit(&api, asked.tenant.as_deref()).await?;
    let margin = Duration::from_secs(asked.margin_s.unwrap_or(0).into());
    let remote = parse_optional("remote", asked.remote.as_deref())?;
    let query = HolderQuery::new(&asked.endpoint, &asked.at, margin)
        .and_then(|query| query.narrowed_to(asked.protocol.as_deref(), remote))
        .map_err(|error| Problem::new(ProblemKind::Refused, error))?;
    let search = api.client().nat_holder(&query, name.as_deref());
    let report = match own.map(|tenant| tenant.record.added_s.saturating_mul(1000)) {
        Some(added_ms) => {
            // Records go by the name, which an earlier tenant may have had.
            let first_ms = moment::period(&asked.at, now_ms())?.first_ms;
            if first_ms.saturating_sub(margin.as_secs() * 1000) < added_ms {
                let added = moment::utc(added_ms);
                let detail = format!("the tenant exists since {added}: ask about a later period");
                return Err(Problem::new(ProblemKind::Refused, detail));
            }
            caller.shown(api.paced(&caller, search).await??)
        }
        None => search.await?,
    };
    // The audit log needs a majority, and the records are also wanted after an outage.
    let action = format!("find the holder of {} at {}", report.endpoint, report.from);
    AuditEntry::done(Some(&caller), &action).log();
    Ok(Json(report))
}
