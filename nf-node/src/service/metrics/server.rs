//! Serves the node's metrics over HTTP, at `/metrics`.
//!
//! A scrape reads counters and the state of the shards. It changes nothing. The number of
//! connections and their duration are limited. The edge: has timeouts.
#![expect(clippy::disallowed_methods, reason = "the edge: has timeouts")]

use super::scrape::Sources;
use crate::service::state::metrics_listener::MetricsListener;
use core::convert::Infallible;
use core::time::Duration;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Connections that are served at the same time. More of them wait.
const CONNECTIONS_MAX: usize = 8;
/// Longest duration of a connection.
const CONNECTION_MAX: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);
/// The text format of Prometheus.
const TEXT_FORMAT: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// Serves metrics at the newest listener. Never ends.
pub(crate) async fn serve(mut listeners: watch::Receiver<MetricsListener>, sources: Sources<'_>) {
    loop {
        let listener = listeners.borrow_and_update().clone();
        tokio::select! {
            Ok(()) = listeners.changed() => {}
            () = serve_at(listener.as_deref(), sources) => {}
        }
    }
}

/// Serves metrics until it is dropped. Without a listener, it only waits.
async fn serve_at(listener: Option<&TcpListener>, sources: Sources<'_>) {
    let Some(listener) = listener else { return core::future::pending().await };
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(()) = connections.next(), if !connections.is_empty() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => connections.push(serve_connection(stream, sources)),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection for metrics");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, sources: Sources<'_>) {
    let service = service_fn(|request| respond(request, sources));
    let connection =
        http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    // An error concerns only this client.
    let _ = timeout(CONNECTION_MAX, connection).await;
}

async fn respond(
    request: Request<Incoming>,
    sources: Sources<'_>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (status, text) = match (request.method(), request.uri().path()) {
        (&Method::GET, "/metrics") => match sources.scrape().await.text() {
            Ok(text) => (StatusCode::OK, text),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        },
        (_, "/metrics") => (StatusCode::METHOD_NOT_ALLOWED, "use GET\n".to_owned()),
        _ => (StatusCode::NOT_FOUND, "the metrics are at /metrics\n".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, TEXT_FORMAT);
    Ok(response)
}
