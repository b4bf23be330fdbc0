//! The usage of one tenant or of all, as JSON or CSV.

use super::Named;
use crate::access::{Admitted, Caller, OrTenant};
use crate::problem::Problem;
use crate::state::Api;
use crate::v1::input::{Path, Query};
use axum::Json;
use axum::extract::State;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use nearstate_control::{UsagePeriod, UsageSheet, UsageStep};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(get_usage)).routes(routes!(get_tenant_usage))
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum Format {
    Json,
    Csv,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct PeriodQuery {
    /// The period is this month. Default: the present one.
    #[param(example = "2026-12")]
    month: Option<String>,
    /// The time zone of the month, such as Europe/Berlin. Default: UTC.
    zone: Option<String>,
    /// Instead of a month: the beginning of the period, as people write it.
    from: Option<String>,
    /// The beginning of the next period. Default: now.
    until: Option<String>,
    /// The time that one line covers. Default: the whole period.
    #[param(inline)]
    by: Option<UsageStep>,
    /// CSV has only the lines. The headers `Usage-Gaps` and `Usage-Is-Final` tell what they lack.
    #[param(inline)]
    format: Option<Format>,
}

impl PeriodQuery {
    async fn answer(self, api: &Api, admitted: &Admitted) -> Result<Response, Problem> {
        let mut period = UsagePeriod::default();
        (period.month, period.zone) = (self.month, self.zone);
        (period.from, period.until) = (self.from, self.until);
        let sheet = api.usage(admitted, &period, self.by.unwrap_or_default()).await?;
        let Some(Format::Csv) = self.format else { return Ok(Json(sheet).into_response()) };
        let headers = [
            (CONTENT_TYPE, "text/csv; charset=utf-8"),
            (CONTENT_DISPOSITION, "attachment; filename=\"usage.csv\""),
        ];
        let doubts = [
            ("usage-gaps", sheet.gaps.len().to_string()),
            ("usage-is-final", sheet.reported_until.is_none().to_string()),
        ];
        Ok((headers, doubts, sheet.to_csv()).into_response())
    }
}

/// Shows the packets, bytes and flows of all tenants in a billing period.
#[utoipa::path(
    get, path = "/v1/usage", params(PeriodQuery),
    responses((status = OK, content((UsageSheet = "application/json"), (String = "text/csv"))))
)]
async fn get_usage(
    State(api): State<Api>,
    caller: Caller,
    Query(query): Query<PeriodQuery>,
) -> Result<Response, Problem> {
    query.answer(&api, &Admitted { caller, name: None, own: None }).await
}

/// Shows the packets, bytes and flows of a tenant in a billing period.
///
/// An operator may also name `default`, or a tenant that was removed.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/usage", params(Named, PeriodQuery),
    responses((status = OK, content((UsageSheet = "application/json"), (String = "text/csv"))))
)]
async fn get_tenant_usage(
    State(api): State<Api>,
    caller: OrTenant<Caller>,
    Path(named): Path<Named>,
    Query(query): Query<PeriodQuery>,
) -> Result<Response, Problem> {
    query.answer(&api, &caller.admit(&api, Some(&named.tenant)).await?).await
}
