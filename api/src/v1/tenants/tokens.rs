//! The tokens, login links and sessions of one tenant.

use super::Named;
use crate::access::{
    AccessError, Administrator, Credential, Issued, LoginRequest, OrTenant, Role, Visit,
    credentials_of, issuing_login,
};
use crate::problem::Problem;
use crate::state::Api;
use crate::v1::input::{Object, Path};
use crate::v1::tokens::{NewToken, TokenList, TokenTerms, find};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_tenant_tokens, create_tenant_token))
        .routes(routes!(get_tenant_token, put_tenant_token, revoke_tenant_token))
        .routes(routes!(create_tenant_login))
}

/// Lists the valid tokens, login links and sessions of a tenant, without their secrets.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/tokens", security(("token" = ["administrator"])),
    params(Named), responses((status = OK, body = TokenList))
)]
async fn list_tenant_tokens(
    State(api): State<Api>,
    caller: OrTenant<Administrator>,
    Path(named): Path<Named>,
) -> Result<Json<TokenList>, Problem> {
    let Visit { tenant, client, .. } = caller.visit(&api, &named.tenant).await?;
    Ok(Json(TokenList { tokens: credentials_of(&client.records().await?, &tenant) }))
}

/// Creates a token that opens only this tenant. Only this response has its secret.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/tokens", security(("token" = ["administrator"])),
    params(Named), request_body = NewToken, responses((status = CREATED, body = Issued))
)]
async fn create_tenant_token(
    State(api): State<Api>,
    caller: OrTenant<Administrator>,
    Path(named): Path<Named>,
    Object(new): Object<NewToken>,
) -> Result<(StatusCode, Json<Issued>), Problem> {
    let caller = caller.admit(&api, Some(&named.tenant)).await?.caller;
    new.issue(&api, &caller, Some(named.tenant)).await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct NamedToken {
    /// The name of the tenant.
    #[param(example = "acme")]
    tenant: String,
    /// The name of the token, without the tenant and the slash.
    #[param(example = "monitoring")]
    name: String,
}

/// Shows a token of a tenant without its secret.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/tokens/{name}", security(("token" = ["administrator"])),
    params(NamedToken), responses((status = OK, body = Credential))
)]
async fn get_tenant_token(
    State(api): State<Api>,
    caller: OrTenant<Administrator>,
    Path(NamedToken { tenant, name }): Path<NamedToken>,
) -> Result<Json<Credential>, Problem> {
    caller.visit(&api, &tenant).await?;
    find(&api, &format!("{tenant}/{name}"))
        .await?
        .map(Json)
        .ok_or_else(|| AccessError::Unknown(name).into())
}

/// Creates a token of a tenant, or replaces one with another role or lifetime.
///
/// Only the status 201 comes with a secret. With 200 the token stays as it is.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}/tokens/{name}", security(("token" = ["administrator"])),
    params(NamedToken), request_body = TokenTerms,
    responses((status = CREATED, body = Issued), (status = OK, body = Credential))
)]
async fn put_tenant_token(
    State(api): State<Api>,
    caller: OrTenant<Administrator>,
    Path(NamedToken { tenant, name }): Path<NamedToken>,
    headers: axum::http::HeaderMap,
    Object(terms): Object<TokenTerms>,
) -> Result<Response, Problem> {
    let caller = caller.visit(&api, &tenant).await?.caller;
    terms.ensure(&api, &caller, Some(tenant), name, &headers).await
}

/// Ends a token, a login link or a session of a tenant.
#[utoipa::path(
    delete, path = "/v1/tenants/{tenant}/tokens/{name}", security(("token" = ["administrator"])),
    params(NamedToken), responses((status = NO_CONTENT, description = "It is revoked"))
)]
async fn revoke_tenant_token(
    State(api): State<Api>,
    caller: OrTenant<Administrator>,
    Path(named): Path<NamedToken>,
) -> Result<StatusCode, Problem> {
    let Visit { caller, tenant, .. } = caller.visit(&api, &named.tenant).await?;
    api.revoke(&format!("{}/{}", tenant.file.name, named.name), &caller).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewLogin {
    /// The beginning of the session's name, such as that of a person.
    #[schema(pattern = "^[A-Za-z0-9][A-Za-z0-9_.@-]{0,47}$", example = "ann")]
    name: String,
    role: Role,
}

/// Creates a login link for the pages of a tenant.
///
/// The link is `/login?code=` and the secret. It works once, within 15 minutes.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/logins", security(("token" = ["administrator"])),
    params(Named), request_body = NewLogin, responses((status = CREATED, body = Issued))
)]
async fn create_tenant_login(
    State(api): State<Api>,
    caller: OrTenant<Administrator>,
    Path(named): Path<Named>,
    Object(new): Object<NewLogin>,
) -> Result<(StatusCode, Json<Issued>), Problem> {
    let caller = caller.admit(&api, Some(&named.tenant)).await?.caller;
    api.require_majority().await?;
    let request =
        LoginRequest { name: new.name, tenant: Some(named.tenant), ..LoginRequest::new(new.role) };
    Ok((StatusCode::CREATED, Json(issuing_login(api.client(), &request, Some(&caller)).await?)))
}
