//! Turns a login link into a session, or a token into a cookie, and ends a session.
//!
//! The link only shows a form. Chat programs and mail filters fetch links, and would use it up.

use super::caller::{Caller, SESSION_COOKIE, TOKEN_MARK, invalid};
use super::credentials::{CredentialKind, Issued, SESSION_LIFETIME, redeem, revoking};
use super::role::Role;
use super::tenants::OrTenant;
use crate::audit::AuditEntry;
use crate::dashboard::login_page;
use crate::problem::{Problem, ProblemKind};
use crate::server::Client;
use crate::state::Api;
use axum::Router;
use axum::body::Bytes;
use axum::extract::{Extension, RawQuery, State};
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use maud::Markup;
use nearstate_nf_node::config::api::ApiTls;
use serde::Deserialize;
use std::time::Duration;

/// The query of a link, and the fields of the form.
#[derive(Default, Deserialize)]
struct LoginForm {
    code: Option<String>,
    token: Option<String>,
}

impl LoginForm {
    fn read(encoded: &[u8]) -> Self {
        serde_urlencoded::from_bytes(encoded).unwrap_or_default()
    }
}

pub(crate) fn router() -> Router<Api> {
    Router::new().route("/login", get(show_form).post(log_in)).route("/logout", post(log_out))
}

async fn show_form(RawQuery(query): RawQuery) -> Markup {
    login_page(LoginForm::read(query.unwrap_or_default().as_bytes()).code.as_deref(), None)
}

async fn log_in(
    State(api): State<Api>,
    Extension(client): Extension<Client>,
    form: Bytes,
) -> Response {
    let LoginForm { code, token } = LoginForm::read(&form);
    if let Some(token) = token.as_deref().map(str::trim) {
        let caller =
            Caller::with_secret(&api, CredentialKind::Token, token, client.address()).await;
        return match caller.and_then(|it| it.require(Role::Reader)) {
            Ok(()) => redirect(&api, "/", &format!("{TOKEN_MARK}{token}"), SESSION_LIFETIME),
            Err(problem) => {
                (problem.status(), login_page(None, Some(&problem.for_tenants()))).into_response()
            }
        };
    }
    let code = code.unwrap_or_default();
    match open_session(&api, &client, &code).await {
        Ok(session) => redirect(&api, "/", &session.secret, SESSION_LIFETIME),
        Err(problem) => {
            // The link is still good if only the cluster has failed.
            let code = (problem.kind() != ProblemKind::Unauthenticated).then_some(&*code);
            // The visitor has no session yet, and may belong to a tenant.
            (problem.status(), login_page(code, Some(&problem.for_tenants()))).into_response()
        }
    }
}

async fn open_session(api: &Api, client: &Client, code: &str) -> Result<Issued, Problem> {
    let login = Caller::with_secret(api, CredentialKind::Login, code, client.address()).await?;
    api.require_majority().await?;
    let used = || invalid(CredentialKind::Login, false);
    let (session, change) = redeem(&api.records(), &login).ok_or_else(used)?;
    let entry = AuditEntry::done(Some(&login), "log in");
    match api.change_records(&entry.append_to(change)).await {
        Ok(_) => {
            entry.log_unless_kept();
            Ok(session)
        }
        Err(problem) if problem.kind() == ProblemKind::Conflict => Err(used()),
        Err(problem) => Err(problem),
    }
}

async fn log_out(State(api): State<Api>, caller: Result<OrTenant<Caller>, Problem>) -> Response {
    if let Some(caller) = caller.ok().map(|any| any.0)
        && caller.kind == CredentialKind::Session
        && let Err(problem) = api.revoke(&caller.name, &caller).await
    {
        // The browser forgets the secret, and the session expires.
        tracing::warn!("the session {} stays valid after its logout: {problem}", caller.name);
    }
    redirect(&api, "/login", "", Duration::ZERO)
}

/// Sets the cookie of the session, and sends the browser to a page.
fn redirect(api: &Api, page: &str, secret: &str, lifetime: Duration) -> Response {
    let secure = if api.options().config.tls == ApiTls::Off { "" } else { "; Secure" };
    let cookie = format!(
        "{SESSION_COOKIE}={secret}; Path=/; Max-Age={}; HttpOnly; SameSite=Strict{secure}",
        lifetime.as_secs()
    );
    ([(SET_COOKIE, cookie)], Redirect::to(page)).into_response()
}

impl Api {
    /// Ends a credential, and waits until this server refuses it.
    pub(crate) async fn revoke(&self, name: &str, by: &Caller) -> Result<(), Problem> {
        self.require_majority().await?;
        self.wait_for_records(revoking(self.client(), name, Some(by)).await?).await;
        Ok(())
    }
}
