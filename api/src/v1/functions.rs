//! The network functions: what they declare, and their counters.

use super::input::{Path, page_size, parse_optional};
use super::listing::Listing;
use crate::access::Caller;
use crate::problem::Problem;
use crate::state::Api;
use axum::Json;
use axum::response::{IntoResponse, Response};
use nearstate_control::{CounterFilter, CounterPage, FunctionList, FunctionReport};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_functions))
        .routes(routes!(get_function))
        .routes(routes!(list_counters))
}

/// Describes all functions that a chain can list.
#[utoipa::path(get, path = "/v1/functions", responses((status = OK, body = FunctionList)))]
async fn list_functions(_: Caller) -> Json<FunctionList> {
    Json(FunctionList::of_program())
}

/// Describes a function's state, counters and drop reasons, and what it loses in which failure.
#[utoipa::path(
    get, path = "/v1/functions/{name}", params(("name" = String, Path, example = "firewall")),
    responses((status = OK, body = FunctionReport))
)]
async fn get_function(
    _: Caller,
    Path(name): Path<String>,
) -> Result<Json<FunctionReport>, Problem> {
    Ok(Json(FunctionReport::named(&name)?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct CounterQuery {
    /// Only counters of this function.
    #[param(example = "firewall")]
    function: Option<String>,
    /// Only counters with this text in their name or label.
    #[serde(default, rename = "match")]
    text: String,
    /// Whether counters at 0 are listed too.
    #[serde(default)]
    zeros: bool,
    /// The `next` of the page before.
    cursor: Option<String>,
    /// Most counters in the page.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

/// Lists the counters of the chain's functions as sums over the nodes, one page at a time.
///
/// Each node counts from its start. The list has ended when `next` is null.
#[utoipa::path(
    get, path = "/v1/counters", params(CounterQuery), responses((status = OK, body = CounterPage))
)]
pub(super) async fn list_counters(listing: Listing<CounterQuery>) -> Result<Response, Problem> {
    let Listing { api, caller, client, query } = listing;
    let limit = api.paced_size(&caller, page_size(query.limit)?);
    let after = parse_optional("cursor", query.cursor.as_deref().filter(|it| !it.is_empty()))?;
    let mut filter = CounterFilter::default();
    filter.text = query.text;
    filter.zeros = query.zeros;
    if let Some(name) = query.function {
        filter.function = FunctionReport::named(&name)?.name.to_owned();
    }
    let page = async {
        let page = client.function_counters(&filter, after, limit).await?;
        Ok(Json(caller.shown(page)).into_response())
    };
    api.paced(&caller, page).await?
}
