//! What each request passes before its handler: origin, caller, turn and the limits of its body.
//!
//! **Invariant:** A request that may change something runs to its end, even if its client leaves.
//! Test: `a_change_runs_to_its_end_after_its_client_has_left`.

use super::room::Client;
use crate::access::{Caller, origin};
use crate::limits::{
    ANONYMOUS_BODY_BYTES_MAX, BODY_BYTES_MAX, BODY_TIMEOUT, Limit, TENANT_BODY_BYTES_MAX,
};
use crate::problem::{ForTenants, Problem, ProblemKind, RETRY_AFTER_S, STALE};
use crate::state::Api;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Extension, Request, State};
use axum::http::StatusCode;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, REFERRER_POLICY, RETRY_AFTER,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use core::panic::AssertUnwindSafe;
use futures::FutureExt;
use futures::future::{OptionFuture, join};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use nearstate_control::SettingsDoubt;
use tokio::time::timeout;

/// The headers of each response, unless its handler has set them.
const HEADERS: [(HeaderName, &str); 4] = [
    (CACHE_CONTROL, "no-store"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "same-origin"),
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'; form-action 'self'; \
         base-uri 'none'",
    ),
];

/// Serves one request.
pub(super) async fn guard(
    State(api): State<Api>,
    Extension(client): Extension<Client>,
    request: Request,
    next: Next,
) -> Response {
    let is_read = request.method().is_safe();
    let serving = serve(api, client, request, next);
    let served = if is_read {
        AssertUnwindSafe(serving).catch_unwind().await.ok()
    } else {
        tokio::spawn(serving).await.ok()
    };
    let failed = || Err(Problem::new(ProblemKind::Internal, "see the node's log, and report it"));
    let mut response = served.unwrap_or_else(failed).into_response();
    if is_read && response.status() == StatusCode::SERVICE_UNAVAILABLE {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_S));
    }
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

async fn serve(
    api: Api,
    client: Client,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (mut head, body) = request.into_parts();
    let caller = Caller::identify(&api, &head.headers, client.address()).await;
    let serving = caller.is_ok().then(|| client.begin_serving());
    let tenant = caller.as_ref().ok().and_then(Caller::tenant);
    let is_of_tenant = tenant.is_some();
    let _own_turn = OptionFuture::from(tenant.map(|it| api.tenant_permit(it))).await.transpose()?;
    let _turn =
        OptionFuture::from(caller.is_ok().then(|| api.request_permit())).await.transpose()?;
    let body = match &caller {
        Ok(_) if is_of_tenant => read_body(&api, body, TENANT_BODY_BYTES_MAX).await?,
        Ok(_) => read_body(&api, body, BODY_BYTES_MAX).await?,
        // The handler refuses the caller in its own way: a page leads to the login.
        Err(_) => read_body(&api, body, ANONYMOUS_BODY_BYTES_MAX).await.unwrap_or_default(),
    };
    let caller = caller.and_then(|caller| caller.require_valid(&api).map(|()| caller));
    if !head.method.is_safe() {
        origin::check(&head.headers)?;
    }
    // Pages ask for the doubt themselves, and their scripts and styles need not wait for it.
    let may_be_stale = caller.is_ok() && head.uri.path().starts_with("/v1/");
    head.extensions.insert(caller);
    let doubt = OptionFuture::from(may_be_stale.then(|| api.doubt()));
    let (mut response, doubt) = join(next.run(Request::from_parts(head, body.into())), doubt).await;
    if is_of_tenant && let Some(ForTenants(plain)) = response.extensions_mut().remove() {
        response = plain.into_response();
    }
    if let Some(doubt) = doubt.flatten() {
        let cause = if doubt == SettingsDoubt::Stopped { "other-cluster" } else { "no-majority" };
        response.headers_mut().insert(STALE, HeaderValue::from_static(cause));
    }
    // The connection serves until the body has been sent, so the body owns the mark.
    let owning = move |error| {
        let _serving = &serving;
        error
    };
    Ok(response.map(|body| Body::new(body.map_err(owning))))
}

async fn read_body(api: &Api, body: Body, bytes_max: usize) -> Result<Bytes, Problem> {
    let too_large = || {
        api.limits().reached(Limit::BodyBytes);
        Problem::new(ProblemKind::TooLarge, format_args!("send at most {bytes_max} bytes"))
    };
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large());
    }
    match timeout(BODY_TIMEOUT, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => Err(Problem::new(ProblemKind::Malformed, error)),
        Err(_) => {
            api.limits().reached(Limit::BodyTime);
            let detail = format_args!("send the body within {} s", BODY_TIMEOUT.as_secs());
            Err(Problem::new(ProblemKind::Timeout, detail))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::room::Room;
    use crate::{ApiConfig, ApiOptions};
    use axum::routing::any;
    use axum::{Router, middleware};
    use nearstate_control::{ClusterClient, Target};
    use tokio::time::Instant;
    use tower::ServiceExt;

    #[tokio::test]
    async fn a_handler_that_panics_fails_only_its_request() {
        async fn broken() {
            panic!("a bug");
        }
        let options = ApiOptions::new(ApiConfig::plain(([127, 0, 0, 1], 0).into()));
        let api = Api::new(options, ClusterClient::new(Target::new("test", Vec::new())));
        let guard = middleware::from_fn_with_state(api, guard);
        let router = Router::new().route("/", any(broken)).layer(guard);
        let client = Room::default().enter([127, 0, 0, 1].into(), Instant::now()).unwrap();
        for method in ["GET", "POST"] {
            let request = Request::builder().method(method).extension(client.clone());
            let response = router.clone().oneshot(request.body(Body::empty()).unwrap()).await;
            assert_eq!(response.unwrap().status(), 500);
        }
    }
}
