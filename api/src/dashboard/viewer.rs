//! The caller of a page, and the way from a handler's result to the response.

use super::layout::{self, Frame, Page};
use super::parts;
use super::readings::{Pools, Readings, Snapshot};
use crate::access::{Caller, Role};
use crate::clock::now_ms;
use crate::problem::{Problem, ProblemKind};
use crate::settings;
use crate::state::Api;
use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use nearstate_control::BackendsReport;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

/// A caller with a session or a token. Other callers are sent to the login.
pub(super) struct Viewer {
    pub(super) api: Api,
    pub(super) caller: Caller,
    /// Time after which a live page is asked for again.
    pub(super) interval: Duration,
    readings: Arc<Readings>,
    query: String,
}

impl FromRequestParts<Api> for Viewer {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Response> {
        let caller =
            Caller::from_request_parts(parts, api).await.map_err(|problem| {
                match problem.status() {
                    StatusCode::UNAUTHORIZED => Redirect::to("/login").into_response(),
                    status => (status, layout::login_page(None, Some(&problem))).into_response(),
                }
            })?;
        let readings: Arc<Readings> =
            parts.extensions.get().cloned().expect("the router adds the readings");
        let query = parts.uri.query().unwrap_or_default().to_owned();
        Ok(Self { api: api.clone(), caller, interval: readings.interval(), readings, query })
    }
}

/// Reads the fields of a form or a query.
pub(super) fn fields<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, Problem> {
    serde_urlencoded::from_bytes(encoded).map_err(|error| {
        Problem::new(ProblemKind::Malformed, format!("the request cannot be read: {error}"))
    })
}

impl Viewer {
    /// Reads the fields of the address.
    pub(super) fn query<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        fields(self.query.as_bytes())
    }

    /// Whether the caller may change the cluster.
    pub(super) fn may_change(&self) -> bool {
        self.caller.role >= Role::Operator
    }

    pub(super) async fn snapshot(&self) -> Result<Arc<Snapshot>, Problem> {
        let doubt = async { self.api.doubt().await.is_some() };
        self.readings.snapshot(self.api.client(), doubt).await
    }

    pub(super) async fn backends(&self) -> Result<Arc<BackendsReport>, Problem> {
        self.readings.backends(self.api.client()).await
    }

    pub(super) async fn pools(&self) -> Result<Arc<Pools>, Problem> {
        self.readings.pools(self.api.client()).await
    }

    /// Answers with a page that has the content, or says why there is none.
    pub(super) fn respond(&self, page: Page, content: Result<Markup, Problem>) -> Response {
        self.respond_below(page, html! {}, content)
    }

    /// Does [`Self::respond`], below a form that stays also after a problem.
    pub(super) fn respond_below(
        &self,
        page: Page,
        form: Markup,
        content: Result<Markup, Problem>,
    ) -> Response {
        match content {
            Ok(content) => self.page(StatusCode::OK, page, &html! { (form) (content) }),
            Err(problem) => {
                // Only a fault of the cluster may pass by itself.
                let is_live = page.is_live && problem.status().is_server_error();
                let content = html! { (form) (parts::problem(&problem)) };
                self.page(problem.status(), Page { is_live, ..page }, &content)
            }
        }
    }

    /// Answers a form: leads to an address, or says why nothing has changed.
    pub(super) fn lead_to<T>(
        &self,
        address: &str,
        page: Page,
        done: Result<T, Problem>,
    ) -> Response {
        let Err(problem) = done else { return Redirect::to(address).into_response() };
        let content = html! { (parts::problem(&problem)) p { a href=(address) { "Go back" } } };
        self.page(problem.status(), Page { is_live: false, ..page }, &content)
    }

    pub(super) fn page(&self, status: StatusCode, page: Page, content: &Markup) -> Response {
        let frame = Frame {
            cluster: &self.api.client().target().cluster,
            user: &self.caller.name,
            role: self.caller.role,
            interval: self.interval,
            rollback: settings::pending(&self.api),
            now_ms: now_ms(),
        };
        (status, layout::page(&frame, page, content)).into_response()
    }
}
