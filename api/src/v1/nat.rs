//! The mappings of a NAT, and the use of its ports.

use super::input::{Query, page_size};
use crate::access::Caller;
use crate::problem::Problem;
use crate::state::Api;
use axum::Json;
use axum::extract::State;
use nearstate_control::{PoolsReport, SubscriberList};
use serde::Deserialize;
use std::time::Duration;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(get_pools)).routes(routes!(list_subscribers))
}

/// Shows the use of each pool of external ports.
#[utoipa::path(get, path = "/v1/pools", responses((status = OK, body = PoolsReport)))]
async fn get_pools(State(api): State<Api>, caller: Caller) -> Result<Json<PoolsReport>, Problem> {
    Ok(Json(api.paced(&caller, api.client().nat_pools(Duration::ZERO)).await??))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct SubscriberQuery {
    /// Most subscribers in the list.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

/// Lists the inside addresses with the most external ports.
#[utoipa::path(
    get, path = "/v1/subscribers", params(SubscriberQuery),
    responses((status = OK, body = SubscriberList))
)]
async fn list_subscribers(
    State(api): State<Api>,
    caller: Caller,
    Query(query): Query<SubscriberQuery>,
) -> Result<Json<SubscriberList>, Problem> {
    let limit = page_size(query.limit)?;
    Ok(Json(api.paced(&caller, api.client().nat_subscribers(limit)).await??))
}
