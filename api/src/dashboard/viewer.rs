//! The caller of a page, and the way from a handler's result to the response.

use super::features::Features;
use super::layout::{self, Frame, Page};
use super::parts;
use super::readings::{Pools, Readings, Snapshot};
use super::scope::Scope;
use crate::access::{Caller, OrTenant, Role, Visit, transfer_code};
use crate::clock::now_ms;
use crate::problem::{Problem, ProblemKind};
use crate::settings::{self, PendingRollback};
use crate::state::{Api, SERVERS_PREFIX};
use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use nearstate_control::{BackendsReport, ClusterClient};
use nearstate_nf_node::config::tenant::Tenant;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

/// A caller with a session or a token. Other callers are sent to the login.
pub(super) struct Viewer {
    pub(super) api: Api,
    pub(super) caller: Caller,
    /// Lists what belongs to the scope.
    pub(super) client: ClusterClient,
    pub(super) scope: Scope,
    /// The tenant of the scope.
    pub(super) tenant: Option<Arc<Tenant>>,
    /// Time after which a live page is asked for again.
    pub(super) interval: Duration,
    readings: Arc<Readings>,
    features: Arc<Features>,
    /// The code that moves the session to another node.
    transfer: Option<String>,
    query: String,
}

impl FromRequestParts<Api> for Viewer {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Response> {
        let named = RawPathParams::from_request_parts(parts, api).await.ok();
        let named = named.and_then(|all| {
            all.iter().find(|(key, _)| *key == "tenant").map(|(_, name)| name.to_owned())
        });
        let any = OrTenant::<Caller>::from_request_parts(parts, api).await.map_err(refusal)?;
        let is_own = any.home().is_some();
        let (caller, client, tenant) = match (&named, any.home()) {
            (Some(name), _) => {
                let hide = |it: Problem| refusal(if is_own { it.for_tenants() } else { it });
                let Visit { caller, client, tenant } = any.visit(api, name).await.map_err(hide)?;
                (caller, client, Some(tenant))
            }
            (None, Some(home)) if parts.uri.path() == "/" => {
                return Err(Redirect::to(&format!("/tenants/{home}")).into_response());
            }
            (None, _) => {
                let caller = Caller::from_request_parts(parts, api).await.map_err(refusal)?;
                (caller, api.client().clone(), None)
            }
        };
        let scope = Scope { tenant: named, is_own };
        let readings: Arc<Readings> =
            parts.extensions.get().cloned().expect("the router adds the readings");
        let query = parts.uri.query().unwrap_or_default().to_owned();
        let api = api.clone();
        let interval = readings.interval();
        let features = match &tenant {
            Some(tenant) => Arc::new(Features::of_tenant(tenant)),
            None => readings.features(api.client()).await,
        };
        let transfer = transfer_code(&parts.headers).filter(|_| !is_own);
        Ok(Self {
            api,
            caller,
            client,
            scope,
            tenant,
            interval,
            readings,
            features,
            transfer,
            query,
        })
    }
}

fn refusal(problem: Problem) -> Response {
    match problem.status() {
        StatusCode::UNAUTHORIZED => Redirect::to("/login").into_response(),
        status => (status, layout::login_page(None, Some(&problem))).into_response(),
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

    /// Returns the tenant of a page that only tenants have.
    pub(super) fn visit(&self) -> Result<Visit, Problem> {
        let lacking = || Problem::new(ProblemKind::NotFound, "this page needs a tenant");
        let tenant = self.tenant.clone().ok_or_else(lacking)?;
        Ok(Visit { caller: self.caller.clone(), client: self.client.clone(), tenant })
    }

    /// Asks the nodes. The viewers of a tenant take turns, so that nodes have time for others.
    pub(super) async fn paced_for_tenants<T>(
        &self,
        asking: impl Future<Output = T>,
    ) -> Result<T, Problem> {
        if self.scope.is_own {
            self.api.paced(&self.caller, asking).await
        } else {
            Ok(asking.await)
        }
    }

    /// Shows a problem as the caller may see it.
    pub(super) fn problem(&self, problem: &Problem) -> Markup {
        match self.scope.is_own {
            true => parts::problem(&problem.for_tenants()),
            false => parts::problem(problem),
        }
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
        if self.scope.is_cluster() {
            return self.readings.backends(self.api.client()).await;
        }
        let report = self.paced_for_tenants(self.client.backends()).await??;
        Ok(Arc::new(self.caller.shown(report)))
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
                let content = html! { (form) (self.problem(&problem)) };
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
        let content = html! { (self.problem(&problem)) p { a href=(address) { "Go back" } } };
        self.page(problem.status(), Page { is_live: false, ..page }, &content)
    }

    /// Returns the unconfirmed change of the tenant, or of the cluster's own settings.
    fn rollback(&self) -> Option<PendingRollback> {
        let Some(tenant) = &self.tenant else { return settings::pending(&self.api) };
        tenant.record.rollback.as_ref().map(|it| PendingRollback {
            restores: it.restores,
            deadline_ms: it.deadline_ms,
            by: if it.is_by_tenant { "the tenant" } else { "the operator" }.to_owned(),
        })
    }

    /// Returns the name of each other node with a dashboard, and the link that logs in there.
    fn other_nodes(&self) -> Vec<[String; 2]> {
        let Some(own) = self.api.options().node.as_ref().filter(|_| !self.scope.is_own) else {
            return Vec::new();
        };

        let records = self.api.records();
        let others = records.under::<String>(SERVERS_PREFIX).filter(|(name, _)| *name != own.name);
        others.map(|(name, url)| [name.to_owned(), url + "/login"]).collect()
    }

    pub(super) fn page(&self, status: StatusCode, page: Page, content: &Markup) -> Response {
        let frame = Frame {
            cluster: &self.api.client().target().cluster,
            scope: &self.scope,
            user: &self.caller.name,
            role: self.caller.role,
            interval: self.interval,
            rollback: self.rollback(),
            features: &self.features,
            other_nodes: self.other_nodes(),
            now_ms: now_ms(),
        };
        // The script can read this header, and a saved page does not have it.
        let code =
            self.transfer.as_ref().map(|it| [("server-timing", format!("go;desc=\"{it}\""))]);
        (status, code, layout::page(&frame, page, content)).into_response()
    }
}
