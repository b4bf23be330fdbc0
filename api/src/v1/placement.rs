//! Where shards and replicas are, and the plans that change it: rebalances and drains.

use super::input::{Object, Path, Query};
use crate::access::{Caller, Operator};
use crate::problem::Problem;
use crate::state::Api;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use nearstate_control::{DrainReport, PlacementReport, RebalanceOrder, RebalancePlan};
use nearstate_text::counted;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(get_placement))
        .routes(routes!(plan_rebalance, rebalance))
        .routes(routes!(plan_drain))
        .routes(routes!(drain, undrain))
}

/// Shows failure domains, drained nodes, and the slots and entries of each node and shard.
#[utoipa::path(get, path = "/v1/placement", responses((status = OK, body = PlacementReport)))]
async fn get_placement(
    State(api): State<Api>,
    _: Caller,
) -> Result<Json<PlacementReport>, Problem> {
    Ok(Json(api.client().placement().await?))
}

/// Measures the load for 2 s, and shows how a rebalance would even it out. Nothing changes.
///
/// The owners read all their tables for it, so readers may not ask.
#[utoipa::path(
    get, path = "/v1/plans/rebalance", security(("token" = ["operator"])),
    responses((status = OK, body = RebalanceOrder))
)]
async fn plan_rebalance(
    State(api): State<Api>,
    Operator(caller): Operator,
) -> Result<Json<RebalancePlan>, Problem> {
    Ok(Json(api.paced(&caller, api.client().plan_rebalance()).await??))
}

/// Carries out the plan that GET has returned. `/v1/placement` shows the progress.
#[utoipa::path(
    post, path = "/v1/plans/rebalance", security(("token" = ["operator"])),
    request_body = RebalanceOrder, responses((status = ACCEPTED, body = RebalanceOrder))
)]
async fn rebalance(
    State(api): State<Api>,
    Operator(caller): Operator,
    Object(plan): Object<RebalancePlan>,
) -> Result<(StatusCode, Json<RebalanceOrder>), Problem> {
    let slots = counted(plan.slots_to_move(), "slot");
    let action = format!("rebalance: move {slots} and {}", counted(plan.handovers.len(), "shard"));
    let order = async { Ok(api.client().rebalance(&plan).await?) };
    Ok((StatusCode::ACCEPTED, Json(api.audited(&caller, &action, order).await?)))
}

/// Shows what a drain of a node would move, or what is left of one that runs.
#[utoipa::path(
    get, path = "/v1/plans/drain/{node}", params(("node" = String, Path, example = "n3")),
    responses((status = OK, body = DrainReport))
)]
async fn plan_drain(
    State(api): State<Api>,
    _: Caller,
    Path(node): Path<String>,
) -> Result<Json<DrainReport>, Problem> {
    Ok(Json(api.client().plan_drain(&node).await?))
}

#[derive(serde::Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct DrainQuery {
    /// Whether the node also withdraws its BGP routes, and leaves a switch's traffic to another.
    withdraw: Option<bool>,
}

/// Lets other nodes take over the shards and replicas of a node. Its plan shows the progress.
#[utoipa::path(
    put, path = "/v1/members/{node}/drain", security(("token" = ["operator"])),
    params(("node" = String, Path, example = "n3"), DrainQuery),
    responses((status = ACCEPTED, body = DrainReport))
)]
async fn drain(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(node): Path<String>,
    Query(query): Query<DrainQuery>,
) -> Result<(StatusCode, Json<DrainReport>), Problem> {
    let order = async {
        Ok(match query.withdraw {
            Some(true) => api.client().drain_and_withdraw(&node).await?,
            _ => api.client().drain(&node).await?,
        })
    };
    Ok((StatusCode::ACCEPTED, Json(api.audited(&caller, &format!("drain {node}"), order).await?)))
}

/// Lets a drained node take work again.
#[utoipa::path(
    delete, path = "/v1/members/{node}/drain", security(("token" = ["operator"])),
    params(("node" = String, Path, example = "n3")),
    responses((status = NO_CONTENT, description = "The node is not drained"))
)]
async fn undrain(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(node): Path<String>,
) -> Result<StatusCode, Problem> {
    let order = async { Ok(api.client().undrain(&node).await?) };
    api.audited(&caller, &format!("undrain {node}"), order).await.map(|_| StatusCode::NO_CONTENT)
}
