//! Refuses a query at the operations that take none. Without that, `?dry_run=true` would be ignored
//! and the change made. Operations with parameters refuse unknown ones themselves.

use crate::access::{Caller, Role};
use crate::problem::{Problem, ProblemKind};
use axum::extract::{MatchedPath, Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use serde_json::Value;
use std::sync::Arc;

/// The paths of the OpenAPI document.
#[derive(Clone)]
pub(super) struct Operations(Arc<Value>);

impl Operations {
    pub(super) fn of(document: &utoipa::openapi::OpenApi) -> Self {
        Self(Arc::new(serde_json::to_value(&document.paths).expect("the keys of paths are text")))
    }

    /// Returns the lowest role of an operation, if it takes no query.
    fn without_query(&self, method: &Method, path: &str) -> Option<Role> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let operation = self.0[path].get(method.as_str().to_lowercase())?;
        let mut parameters = operation["parameters"].as_array().into_iter().flatten();
        if parameters.any(|parameter| parameter["in"] == "query") {
            return None;
        }
        let scope = operation["security"][0]["token"][0].as_str();
        Some(scope.and_then(|role| role.parse().ok()).unwrap_or(Role::Reader))
    }
}

/// Runs before each handler. A missing token or role is reported first, as the handlers do.
pub(super) async fn refuse(
    State(operations): State<Operations>,
    path: MatchedPath,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    if request.uri().query().is_some_and(|query| !query.is_empty())
        && let Some(role) = operations.without_query(request.method(), path.as_str())
        && let Some(Ok(caller)) = request.extensions().get::<Result<Caller, Problem>>()
        && (caller.tenant().is_none() || path.as_str().starts_with("/v1/tenants/"))
    {
        caller.require(role)?;
        let detail = "this operation takes no query: remove it. Previews are below /v1/plans, or \
                      need `dry_run` in the body";
        return Err(Problem::new(ProblemKind::Malformed, detail));
    }
    Ok(next.run(request).await)
}
