//! Tenants: their files, versions and usage, their lists, and their tokens.

mod lists;
mod tokens;
mod usage;

use super::input::{Object, Path, Query};
use super::listing::Named;
use super::settings::{ChangeHeader, Versioned};
use crate::access::{Caller, Operator, OrTenant, Visit};
use crate::problem::Problem;
use crate::state::Api;
use crate::tenants::{FileChange, Filed, TenantChangeReport, TenantStatus};
use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use nearstate_control::TenantList;
use nearstate_nf_node::config::tenant::TenantVersion;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_tenants))
        .routes(routes!(get_tenant, put_tenant, remove_tenant))
        .routes(routes!(list_tenant_versions))
        .routes(routes!(undo_tenant))
        .routes(routes!(confirm_tenant))
        .merge(lists::routes())
        .merge(tokens::routes())
        .merge(usage::routes())
}

/// Lists all tenants, with their quotas and what they use of them.
#[utoipa::path(get, path = "/v1/tenants", responses((status = OK, body = TenantList)))]
async fn list_tenants(State(api): State<Api>, caller: Caller) -> Result<Json<TenantList>, Problem> {
    Ok(Json(api.paced(&caller, api.client().tenants(None)).await??))
}

/// A tenant with its file.
#[derive(Serialize, ToSchema)]
struct CurrentTenant {
    #[serde(flatten)]
    status: TenantStatus,
    /// Its file, as TOML text.
    document: String,
    /// The files that its chain names, by their paths.
    files: BTreeMap<String, String>,
}

/// Shows a tenant: its file, its functions, its quotas and what it uses of them.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}", params(Named),
    responses((status = OK, body = CurrentTenant, headers(("ETag" = String))))
)]
async fn get_tenant(
    State(api): State<Api>,
    caller: OrTenant<Caller>,
    Path(named): Path<Named>,
) -> Result<Versioned<CurrentTenant>, Problem> {
    let visit = caller.visit(&api, &named.tenant).await?;
    let status = visit.status().await?;
    let record = &visit.tenant.record;
    let document = record.version.document.clone();
    let files = record.files.clone();
    Ok(Versioned(record.version.number, CurrentTenant { status, document, files }))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct TenantQuery {
    /// A note for the new version.
    note: Option<String>,
    /// Only check the file, and say what it would do.
    #[serde(default)]
    dry_run: bool,
    /// End the open flows that the new firewall rules deny.
    #[serde(default)]
    end_denied_flows: bool,
    /// Take the change back unless `POST /v1/tenants/{tenant}/confirm` follows within so many
    /// seconds.
    #[param(minimum = 1, maximum = 3600)]
    confirm_within_s: Option<u32>,
}

/// The file of a tenant.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewTenant {
    /// TOML text, as for `nearstate tenant apply`.
    document: String,
    /// The files that its chain names, by their paths. A missing one keeps its content.
    #[serde(default)]
    files: BTreeMap<String, String>,
}

/// Adds a tenant, or replaces its file.
///
/// A token of the tenant may change only `[chain]`, with the functions and addresses that the
/// operator has granted. `If-Match: "0"` requires that the tenant is new.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}", security(("token" = ["operator"])),
    params(Named, TenantQuery, ChangeHeader), request_body = NewTenant,
    responses((status = OK, body = TenantChangeReport, headers(("ETag" = String))))
)]
async fn put_tenant(
    State(api): State<Api>,
    caller: OrTenant<Operator>,
    Path(named): Path<Named>,
    Query(query): Query<TenantQuery>,
    headers: HeaderMap,
    Object(new): Object<NewTenant>,
) -> Result<Versioned<TenantChangeReport>, Problem> {
    let caller = caller.admit(&api, Some(&named.tenant)).await?.caller;
    let change = FileChange {
        document: new.document,
        files: new.files,
        note: query.note.unwrap_or_default(),
        preconditions: ChangeHeader::read(&headers)?,
        dry_run: query.dry_run,
        end_denied_flows: query.end_denied_flows,
        confirm_within_s: query.confirm_within_s,
    };
    let report = api.apply_tenant(&caller, &named.tenant, change).await?;
    Ok(Versioned(report.version, report))
}

/// Takes back the last change of a tenant, also an unconfirmed one.
///
/// A second undo goes one change further back. `If-Match` makes a repeated request harmless.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/undo", security(("token" = ["operator"])),
    params(Named, UndoQuery, ChangeHeader),
    responses((status = OK, body = TenantChangeReport, headers(("ETag" = String))))
)]
async fn undo_tenant(
    State(api): State<Api>,
    caller: OrTenant<Operator>,
    Path(named): Path<Named>,
    Query(query): Query<UndoQuery>,
    headers: HeaderMap,
) -> Result<Versioned<TenantChangeReport>, Problem> {
    let visit = caller.visit(&api, &named.tenant).await?;
    let mut report = api.undo_tenant(&visit, &ChangeHeader::read(&headers)?).await?;
    if query.end_denied_flows {
        api.end_denied_flows(&visit.caller, Some(&visit.tenant), &mut report).await;
    }
    Ok(Versioned(report.version, report))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct UndoQuery {
    /// End the open flows that the restored firewall rules deny.
    #[serde(default)]
    end_denied_flows: bool,
}

/// Keeps the change of a tenant that waits for its confirmation. Status 409 if it is too late.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/confirm", security(("token" = ["operator"])),
    params(Named, ConfirmQuery), responses((status = NO_CONTENT, description = "The change stays"))
)]
async fn confirm_tenant(
    State(api): State<Api>,
    caller: OrTenant<Operator>,
    Path(named): Path<Named>,
    Query(query): Query<ConfirmQuery>,
) -> Result<StatusCode, Problem> {
    let visit = caller.visit(&api, &named.tenant).await?;
    api.confirm_tenant(&visit, query.deadline_ms).await.map(|()| StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ConfirmQuery {
    /// The `rollback_at_ms` of the change. Status 409 if another change waits.
    deadline_ms: Option<u64>,
}

/// Removes a tenant, ends its flows and revokes its tokens. Its own tokens cannot do this.
#[utoipa::path(
    delete, path = "/v1/tenants/{tenant}", security(("token" = ["operator"])),
    params(Named, ChangeHeader), responses((status = OK, body = TenantChangeReport))
)]
async fn remove_tenant(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(named): Path<Named>,
    headers: HeaderMap,
) -> Result<Json<TenantChangeReport>, Problem> {
    let seen = api.check_file(Filed::Tenant(&named.tenant), &ChangeHeader::read(&headers)?).await?;
    api.remove_tenant(&caller, &named.tenant, seen).await.map(Json)
}

/// The kept versions of a tenant's file.
#[derive(Serialize, ToSchema)]
struct TenantHistory {
    /// The versions, the oldest first.
    versions: Vec<KeptFile>,
}

/// One version of a tenant's file.
#[derive(Serialize, ToSchema)]
struct KeptFile {
    /// Its number, from 1.
    version: u64,
    /// When it was applied, in seconds since 1970.
    applied_s: u64,
    /// Whether the tenant has applied it, and not the operator.
    is_by_tenant: bool,
    /// The earlier version that an undo or a rollback has brought back.
    restores: Option<u64>,
    /// The reason that came with it.
    note: String,
    /// The text.
    document: String,
}

/// Lists the kept versions of a tenant's file.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/versions", params(Named),
    responses((status = OK, body = TenantHistory))
)]
async fn list_tenant_versions(
    State(api): State<Api>,
    caller: OrTenant<Caller>,
    Path(named): Path<Named>,
) -> Result<Json<TenantHistory>, Problem> {
    let Visit { client, .. } = caller.visit(&api, &named.tenant).await?;
    let kept = |it: TenantVersion| {
        let TenantVersion { number, applied_s, is_by_tenant, restores, note, document, .. } = it;
        KeptFile { version: number, applied_s, is_by_tenant, restores, note, document }
    };
    let versions = client.tenant_history(&named.tenant).await?.into_iter().map(kept).collect();
    Ok(Json(TenantHistory { versions }))
}
