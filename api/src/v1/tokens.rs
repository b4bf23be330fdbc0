//! Tokens and sessions, and the audit log of what their callers have changed.

use super::input::{Object, Path, Query, page_size};
use crate::access::{
    Administrator, Caller, Credential, Issued, Operator, Role, TokenRequest, issuing_token,
    list_credentials,
};
use crate::audit::AuditEntry;
use crate::problem::Problem;
use crate::state::Api;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_tokens, create_token))
        .routes(routes!(revoke_token))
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
