//! Accepts connections, and speaks TLS and HTTP/1.1 on each.

use super::room::{Client, Room};
use super::tls::Acceptor;
use crate::limits::RETRY_PAUSE;
use crate::limits::{HEAD_BYTES_MAX, HEAD_TIMEOUT, Limit};
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use axum::Router;
use axum::http::Request;
use axum::http::header::CONNECTION;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::net::sockopt::set_tcp_user_timeout;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;
/// Time after which the kernel closes a connection with a client that takes no more data.
const SEND_TIMEOUT_MS: u32 = 30_000;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Serves each connection in a task of its own. Never ends.
pub(super) async fn accept_all(
    listener: TcpListener,
    api: Api,
    router: Router,
    acceptor: Option<Acceptor>,
) {
    let mut room = Room::default();
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "the API cannot accept a connection");
                sleep(RETRY_PAUSE).await;
                continue;
            }
        };
        if room.is_full() {
            api.limits().reached(Limit::Connections);
        }
        let Some(client) = room.enter(peer.ip().to_canonical(), Instant::now()) else { continue };
        let api = api.clone();
        let router = router.clone();
        let acceptor = acceptor.clone();
        tokio::spawn(async move {
            tokio::select! {
                limit = serve(stream, acceptor, router, &client) => {
                    limit.into_iter().for_each(|limit| api.limits().reached(limit));
                }
                () = client.replaced() => {}
            }
        });
        // The replaced connection closes, and the open ones advance, before the next one comes.
        tokio::task::yield_now().await;
    }
}

/// Serves a connection until it ends. Returns the limit that has ended it, if one has.
async fn serve(
    stream: TcpStream,
    acceptor: Option<Acceptor>,
    router: Router,
    client: &Client,
) -> Option<Limit> {
    // Other errors concern only this client.
    let (stream, router) = match timeout(HEAD_TIMEOUT, open(stream, acceptor, router)).await {
        Ok(opened) => opened.ok()?,
        Err(_) => return Some(Limit::HeadTime),
    };
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        router.clone().oneshot(request)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    // The buffer alone admits a longer head that arrives at once.
    http.max_buf_size(HEAD_BYTES_MAX).max_header_size(HEAD_BYTES_MAX);
    match http.serve_connection(TokioIo::new(stream), service).await {
        Err(error) if error.is_timeout() => Some(Limit::HeadTime),
        Err(error) if error.is_parse_too_large() => Some(Limit::HeadBytes),
        _ => None,
    }
}

/// Makes the TLS handshake, if the server has TLS. Returns the stream, and the routes for it.
async fn open(
    stream: TcpStream,
    acceptor: Option<Acceptor>,
    router: Router,
) -> io::Result<(Box<dyn Stream>, Router)> {
    stream.set_nodelay(true)?;
    set_tcp_user_timeout(&stream, SEND_TIMEOUT_MS)?;
    let Some(acceptor) = acceptor else { return Ok((Box::new(stream), router)) };
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first == [TLS_HANDSHAKE] {
        return Ok((Box::new(acceptor.accept(stream).await?), router));
    }
    let refusal = || async {
        let detail = "this port speaks TLS: begin the URL with https://";
        ([(CONNECTION, "close")], Problem::new(ProblemKind::Malformed, detail))
    };
    Ok((Box::new(stream), Router::new().fallback(refusal)))
}
