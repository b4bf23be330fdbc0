//! One HTTP request on a connection of its own.

use super::network::Stream;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;

/// Most bytes and lines in the head of a response.
const HEAD_BYTES_MAX: usize = 32 << 10;
const HEADERS_MAX: usize = 1024;

/// Sends a request, and keeps the connection while `read` has the response.
pub(crate) async fn exchange_http<F: Future>(
    stream: Box<dyn Stream>,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> hyper::Result<F::Output> {
    let mut client = http1::Builder::new();
    client.max_buf_size(HEAD_BYTES_MAX).title_case_headers(true).max_headers(HEADERS_MAX);
    // Clients must accept these (RFC 7230 section 3.2.4).
    client.allow_obsolete_multiline_headers_in_responses(true);
    client.allow_spaces_after_header_name_in_responses(true);
    let (mut sender, connection) = client.handshake(TokioIo::new(stream)).await?;
    // A connection that ends passes its response or its error to the request.
    let driven = async {
        let _ = connection.await;
        core::future::pending().await
    };
    tokio::select! {
        outcome = async { Ok(read(sender.send_request(request).await?).await) } => outcome,
        never = driven => never,
    }
}
