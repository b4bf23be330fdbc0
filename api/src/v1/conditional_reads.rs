//! Evaluates `If-Match` and `If-None-Match` for reads (RFC 9110 section 13.2.2).

use super::settings::ChangeHeader;
use crate::problem::{Problem, ProblemKind};
use axum::extract::Request;
use axum::http::header::ETAG;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

/// Paths that answer with settings only. The others add counts or state, which have no version.
const SETTINGS_ONLY: [&str; 3] = ["/v1/forwards", "/v1/services", "/v1/sets"];

/// Marks an answer of those paths that has more, such as a set with a feed.
#[derive(Clone, Copy)]
pub(super) struct HasState(pub(super) bool);

/// Replaces an answer with a version if a precondition fails.
pub(super) async fn evaluate(request: Request, next: Next) -> Result<Response, Problem> {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let has_state = !SETTINGS_ONLY.iter().any(|path| request.uri().path().starts_with(path));
    let preconditions = ChangeHeader::read(request.headers()).ok().filter(|_| is_read);
    let response = next.run(request).await;
    let tag = response.headers().get(ETAG).filter(|_| response.status() == StatusCode::OK).cloned();
    let version = tag.as_ref().and_then(|it| it.to_str().ok()?.trim_matches('"').parse().ok());
    let (Some(preconditions), Some(tag), Some(version)) = (preconditions, tag, version) else {
        return Ok(response);
    };
    if !preconditions.expect(version) {
        let detail = format!("version {version} is in force, which `If-Match` does not name");
        return Err(Problem::new(ProblemKind::Outdated, detail));
    }
    let has_feeds = matches!(response.extensions().get(), Some(HasState(true)));
    if !has_state && !has_feeds && preconditions.know(version) {
        return Ok((StatusCode::NOT_MODIFIED, [(ETAG, tag)]).into_response());
    }
    Ok(response)
}
