//! Tokens and sessions, and the audit log of what their callers have changed.

use super::input::{Object, Path, Query, page_size};
use super::settings::ChangeHeader;
use crate::access::{
    AccessError, Administrator, Caller, Credential, Issued, Operator, Role, TokenRequest,
    check_terms, issuing_token, list_credentials,
};
use crate::audit::AuditEntry;
use crate::problem::Problem;
use crate::state::Api;
use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_tokens, create_token))
        .routes(routes!(get_token, put_token, revoke_token))
        .routes(routes!(list_audit_entries))
}

/// The valid tokens, login links and sessions, by name.
#[derive(Serialize, ToSchema)]
pub(super) struct TokenList {
    pub(super) tokens: Vec<Credential>,
}

/// Lists the valid tokens, login links and sessions, without their secrets.
#[utoipa::path(
    get, path = "/v1/tokens", security(("token" = ["administrator"])),
    responses((status = OK, body = TokenList))
)]
async fn list_tokens(State(api): State<Api>, _: Administrator) -> Result<Json<TokenList>, Problem> {
    Ok(Json(TokenList { tokens: list_credentials(api.client()).await? }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewToken {
    /// A name that no valid token has. The audit log shows it.
    #[schema(pattern = "^[A-Za-z0-9][A-Za-z0-9_.@-]{0,47}$", example = "monitoring")]
    name: String,
    role: Role,
    /// Seconds until the token expires.
    #[schema(minimum = 1, maximum = 315360000, example = 86400)]
    lifetime_s: u64,
}

impl NewToken {
    pub(super) async fn issue(
        &self,
        api: &Api,
        caller: &Caller,
        tenant: Option<String>,
    ) -> Result<(StatusCode, Json<Issued>), Problem> {
        api.require_majority().await?;
        let lifetime = Duration::from_secs(self.lifetime_s);
        let request = TokenRequest { tenant, ..TokenRequest::new(&self.name, self.role, lifetime) };
        Ok((StatusCode::CREATED, Json(issuing_token(api.client(), &request, Some(caller)).await?)))
    }
}

/// Creates a token. Only this response has its secret.
#[utoipa::path(
    post, path = "/v1/tokens", security(("token" = ["administrator"])),
    request_body = NewToken, responses((status = CREATED, body = Issued))
)]
async fn create_token(
    State(api): State<Api>,
    Administrator(caller): Administrator,
    Object(new): Object<NewToken>,
) -> Result<(StatusCode, Json<Issued>), Problem> {
    new.issue(&api, &caller, None).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TokenTerms {
    role: Role,
    /// Seconds from its creation until the token expires.
    #[schema(minimum = 1, maximum = 315360000, example = 86400)]
    lifetime_s: u64,
}

pub(super) async fn find(api: &Api, name: &str) -> Result<Option<Credential>, Problem> {
    Ok(list_credentials(api.client()).await?.into_iter().find(|it| it.name == name))
}

impl TokenTerms {
    pub(super) async fn ensure(
        self,
        api: &Api,
        caller: &Caller,
        tenant: Option<String>,
        name: String,
        headers: &HeaderMap,
    ) -> Result<Response, Problem> {
        let Self { role, lifetime_s } = self;
        check_terms(&name, Duration::from_secs(lifetime_s))?;
        let full = tenant.as_ref().map_or_else(|| name.clone(), |it| format!("{it}/{name}"));
        let found = find(api, &full).await?;
        ChangeHeader::read(headers)?.check_existence(found.is_some())?;
        match found {
            Some(same)
                if (same.role, (same.expires_ms - same.created_ms) / 1000)
                    == (role, lifetime_s) =>
            {
                return Ok(Json(same).into_response());
            }
            Some(_) => api.revoke(&full, caller).await?,
            None => {}
        }
        Ok(NewToken { name, role, lifetime_s }.issue(api, caller, tenant).await?.into_response())
    }
}

/// Shows a token without its secret.
#[utoipa::path(
    get, path = "/v1/tokens/{name}", security(("token" = ["administrator"])),
    params(("name" = String, Path, example = "ci")), responses((status = OK, body = Credential))
)]
async fn get_token(
    State(api): State<Api>,
    _: Administrator,
    Path(name): Path<String>,
) -> Result<Json<Credential>, Problem> {
    find(&api, &name).await?.map(Json).ok_or_else(|| AccessError::Unknown(name).into())
}

/// Creates a token, or replaces one with another role or lifetime.
///
/// Only the status 201 comes with a secret. With 200 the token stays as it is.
#[utoipa::path(
    put, path = "/v1/tokens/{name}", security(("token" = ["administrator"])),
    params(("name" = String, Path, example = "ci")), request_body = TokenTerms,
    responses((status = CREATED, body = Issued), (status = OK, body = Credential))
)]
async fn put_token(
    State(api): State<Api>,
    Administrator(caller): Administrator,
    Path(name): Path<String>,
    headers: HeaderMap,
    Object(terms): Object<TokenTerms>,
) -> Result<Response, Problem> {
    terms.ensure(&api, &caller, None, name, &headers).await
}

/// Ends a token, a login link or a session at all nodes.
#[utoipa::path(
    delete, path = "/v1/tokens/{name}", security(("token" = ["administrator"])),
    params(("name" = String, Path, example = "monitoring")),
    responses((status = NO_CONTENT, description = "It is revoked"))
)]
async fn revoke_token(
    State(api): State<Api>,
    Administrator(caller): Administrator,
    Path(name): Path<String>,
) -> Result<StatusCode, Problem> {
    api.revoke(&name, &caller).await.map(|()| StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct AuditQuery {
    /// The `next` of the page before.
    cursor: Option<String>,
    /// Most entries in the page.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

/// One page of the audit log.
#[derive(Serialize, ToSchema)]
struct AuditPage {
    /// The entries, the newest first.
    entries: Vec<AuditEntry>,
    /// The cursor of the older entries, or null at the end.
    next: Option<String>,
}

/// Lists the newest changes, with their callers and outcomes.
#[utoipa::path(
    get, path = "/v1/audit", security(("token" = ["operator"])), params(AuditQuery),
    responses((status = OK, body = AuditPage))
)]
async fn list_audit_entries(
    State(api): State<Api>,
    _: Operator,
    Query(query): Query<AuditQuery>,
) -> Result<Json<AuditPage>, Problem> {
    let records = api.client().records().await?;
    let limit = page_size(query.limit)?;
    let is_older = |key: &str| query.cursor.as_deref().is_none_or(|cursor| key < cursor);
    let mut older: Vec<_> = AuditEntry::all_in(&records).filter(|(key, _)| is_older(key)).collect();
    let page = older.split_off(older.len().saturating_sub(limit));
    let next = page.first().filter(|_| !older.is_empty()).map(|(key, _)| (*key).to_owned());
    Ok(Json(AuditPage { entries: page.into_iter().rev().map(|(_, it)| it).collect(), next }))
}
