//! Sends the HTTP request of a probe, and judges the response. It follows no redirection.

use super::probe::{ANSWER_BYTES_MAX, Answer, Stream, bytes_of};
use crate::config::chain::CheckConfig;
use crate::service::messages::backends::{Finding, ProbeFailure};
use core::net::SocketAddr;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, CONTENT_LENGTH, HOST, USER_AGENT};
use hyper::{HeaderMap, Method, Request, Response};
use hyper_util::rt::TokioIo;

/// Most header lines of a response.
const HEADERS_MAX: usize = 1024;

pub(super) async fn ask(
    stream: impl Stream,
    to: SocketAddr,
    check: &CheckConfig,
    body: &mut Answer,
) -> Finding {
    let failure = |error: hyper::Error| match error.is_parse() {
        true => ProbeFailure::WrongAnswer,
        false => ProbeFailure::Closed,
    };
    let mut client = http1::Builder::new();
    client.max_buf_size(ANSWER_BYTES_MAX).title_case_headers(true).max_headers(HEADERS_MAX);
    // Clients must accept these (RFC 7230 section 3.2.4).
    client.allow_obsolete_multiline_headers_in_responses(true);
    client.allow_spaces_after_header_name_in_responses(true);
    let (mut sender, connection) = client.handshake(TokioIo::new(stream)).await.map_err(failure)?;
    // A connection that ends passes its response or its error to the request.
    let driven = async {
        let _ = connection.await;
        core::future::pending().await
    };
    let judged = async {
        judge(sender.send_request(request(to, check)).await.map_err(failure)?, check, body).await
    };
    tokio::select! {
        finding = judged => finding,
        never = driven => never,
    }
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
