//! The decisions of the feedback, and the reports of services.

use super::input::{Object, Query, parse};
use crate::access::{Caller, Operator, OrTenant, Reporter};
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use nearstate_control::{
    DecisionAction, DecisionList, DecisionOrder, ReportReceipt, ServiceReport,
};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_decisions, add_decision, remove_decisions))
        .routes(routes!(send_reports))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct TenantQuery {
    /// The tenant. Without it, that of the token, or else `default`.
    #[param(example = "default")]
    tenant: Option<String>,
}

/// Lists the weights, limits and blocks that have not expired.
#[utoipa::path(
    get, path = "/v1/decisions", params(TenantQuery), responses((status = OK, body = DecisionList))
)]
async fn list_decisions(
    State(api): State<Api>,
    caller: OrTenant<Caller>,
    Query(query): Query<TenantQuery>,
) -> Result<Json<DecisionList>, Problem> {
    let admitted = caller.admit(&api, query.tenant.as_deref()).await?;
    Ok(Json(api.client().decisions(admitted.name_or_default()).await?))
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum NewAction {
    Block,
    Limit,
    Weight,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewDecision {
    /// An address or a prefix of clients; for a weight, the endpoint of a backend.
    #[schema(example = "198.51.100.7")]
    subject: String,
    #[schema(inline)]
    action: NewAction,
    /// For a limit: the new flows a second.
    flows_per_s: Option<u32>,
    /// For a weight: the part that the backend keeps, from 1 to 100.
    #[schema(maximum = 100)]
    percent: Option<u8>,
    /// Seconds until the decision expires, at most a year.
    #[schema(example = 3600)]
    lifetime_s: u64,
    /// The author, such as `fail2ban-sshd`; the token's name without it.
    by: Option<String>,
    /// Why, in at most 120 bytes.
    #[serde(default)]
    reason: String,
}

/// Adds a decision. It takes effect in any mode, and replaces its author's one on the subject.
#[utoipa::path(
    post, path = "/v1/decisions", security(("token" = ["operator"])), params(TenantQuery),
    request_body = NewDecision, responses((status = CREATED, body = DecisionList))
)]
async fn add_decision(
    State(api): State<Api>,
    caller: OrTenant<Operator>,
    Query(query): Query<TenantQuery>,
    Object(new): Object<NewDecision>,
) -> Result<(StatusCode, Json<DecisionList>), Problem> {
    let admitted = caller.admit(&api, query.tenant.as_deref()).await?;
    let caller = &admitted.caller;
    let tenant = admitted.name_or_default();
    let action = match (new.action, new.flows_per_s, new.percent) {
        (NewAction::Block, None, None) => DecisionAction::Block,
        (NewAction::Limit, Some(flows_per_s), None) => DecisionAction::Limit { flows_per_s },
        (NewAction::Weight, None, Some(percent)) => DecisionAction::Weight { percent },
        _ => {
            let detail = "give a limit `flows_per_s`, a weight `percent`, and a block neither";
            return Err(Problem::new(ProblemKind::Refused, detail));
        }
    };
    let mut order = DecisionOrder::new(parse("subject", &new.subject)?, action, new.lifetime_s);
    // The name of a tenant's token begins with the tenant and a slash.
    let own_name = || caller.name.rsplit('/').next().unwrap_or_default().to_owned();
    (order.by, order.reason) = (new.by.unwrap_or_else(own_name), new.reason);
    let added = api.add_decision(caller, tenant, &order).await?;
    Ok((StatusCode::CREATED, Json(added)))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct RemovalQuery {
    /// The subject as the list has it.
    #[param(example = "198.51.100.7")]
    subject: String,
    /// Only the decision of this author.
    by: Option<String>,
    /// The tenant. Without it, that of the token, or else `default`.
    #[param(example = "default")]
    tenant: Option<String>,
}

/// Removes the decisions on a subject, and lists them. The list is empty if there were none.
#[utoipa::path(
    delete, path = "/v1/decisions", security(("token" = ["operator"])), params(RemovalQuery),
    responses((status = OK, body = DecisionList))
)]
async fn remove_decisions(
    State(api): State<Api>,
    caller: OrTenant<Operator>,
    Query(RemovalQuery { subject, by, tenant }): Query<RemovalQuery>,
) -> Result<Json<DecisionList>, Problem> {
    let admitted = caller.admit(&api, tenant.as_deref()).await?;
    let tenant = admitted.name_or_default();
    let subject = parse("subject", &subject)?;
    Ok(Json(api.remove_decisions(&admitted.caller, tenant, subject, by.as_deref()).await?))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewReports {
    /// Up to 256 reports.
    reports: Vec<NewReport>,
}

/// What a service has seen since its last report.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewReport {
    /// The endpoint of a backend, or the address of a client.
    #[schema(example = "10.0.0.11:80")]
    subject: String,
    /// The number of good events, such as requests that succeeded.
    #[serde(default)]
    good: u64,
    /// The number of bad ones, such as errors of a backend or failed logins of a client.
    #[serde(default)]
    bad: u64,
    /// The mean time that a backend took for them, in milliseconds.
    latency_ms: Option<f64>,
}

impl NewReport {
    fn read(&self, number: usize) -> Result<ServiceReport, Problem> {
        let refused =
            |why: &str| Problem::new(ProblemKind::Refused, format_args!("report {number}: {why}"));
        let subject = self.subject.parse().map_err(|why: String| refused(&why))?;
        if self.latency_ms.is_some_and(|latency_ms| latency_ms < 0.0) {
            return Err(refused("the latency is negative"));
        }
        let mut report = ServiceReport::new(subject, self.good, self.bad);
        report.latency_us = self.latency_ms.map(|latency_ms| (latency_ms * 1000.0) as u64);
        Ok(report)
    }
}

/// Tells the policy how backends and clients behave. If one report is refused, none counts.
///
/// An operator may call this too, but no reader.
#[utoipa::path(
    post, path = "/v1/reports", security(("token" = ["reporter"])), params(TenantQuery),
    request_body = NewReports, responses((status = ACCEPTED, body = ReportReceipt))
)]
async fn send_reports(
    State(api): State<Api>,
    caller: OrTenant<Reporter>,
    Query(query): Query<TenantQuery>,
    Object(NewReports { reports }): Object<NewReports>,
) -> Result<(StatusCode, Json<ReportReceipt>), Problem> {
    let admitted = caller.admit(&api, query.tenant.as_deref()).await?;
    let reports = (1..).zip(&reports).map(|(number, report)| report.read(number));
    let reports = reports.collect::<Result<Vec<_>, _>>()?;
    let receipt = api.client().report(admitted.name_or_default(), &reports).await?;
    Ok((StatusCode::ACCEPTED, Json(receipt)))
}
