//! Sends the HTTP request of a probe, and judges the response. It follows no redirection.

use super::probe::{Answer, bytes_of};
use crate::config::chain::CheckConfig;
use crate::service::features::sockets::{Stream, exchange_http};
use crate::service::messages::backends::{Finding, ProbeFailure};
use core::net::SocketAddr;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_LENGTH, HOST, USER_AGENT};
use hyper::{HeaderMap, Method, Request, Response};

pub(super) async fn ask(
    stream: Box<dyn Stream>,
    to: SocketAddr,
    check: &CheckConfig,
    body: &mut Answer,
) -> Finding {
    let failure = |error: hyper::Error| match error.is_parse() {
        true => ProbeFailure::WrongAnswer,
        false => ProbeFailure::Closed,
    };
    exchange_http(stream, request(to, check), |it| judge(it, check, body)).await.map_err(failure)?
}

fn request(to: SocketAddr, check: &CheckConfig) -> Request<Full<Bytes>> {
    let mut request = Request::get(check.path.as_deref().unwrap_or("/"))
        .method(check.method.as_deref().unwrap_or("GET"))
        .header(HOST, check.host.clone().unwrap_or_else(|| to.to_string()))
        .header(USER_AGENT, "nearstate-check")
        .header(CONNECTION, "close")
        .body(Full::from(bytes_of(&check.send).to_vec()))
        .expect("method, path and host were checked with the settings");
    // A whole map replaces the lines above that have its names.
    let own: HeaderMap = check.headers.iter().filter_map(|it| CheckConfig::header(it)).collect();
    request.headers_mut().extend(own);
    // Some servers need a length even without a body (RFC 9110 section 8.6).
    if [Method::POST, Method::PUT, Method::PATCH].contains(request.method()) {
        request.headers_mut().insert(CONTENT_LENGTH, bytes_of(&check.send).len().into());
    }
    request
}

/// Waits for the body only if the check expects something in it.
async fn judge(
    mut response: Response<Incoming>,
    check: &CheckConfig,
    body: &mut Answer,
) -> Finding {
    let status = response.status().as_u16();
    if !check.status.as_ref().map_or((200..400).contains(&status), |it| it.contains(status)) {
        return Err(ProbeFailure::Status(status));
    }
    let mut more = Bytes::new();
    loop {
        if let Some(finding) = body.add(&more, bytes_of(&check.expect)) {
            return finding;
        }
        let frame = response.frame().await.and_then(Result::ok);
        more = frame.ok_or(ProbeFailure::WrongAnswer)?.into_data().unwrap_or_default();
    }
}
