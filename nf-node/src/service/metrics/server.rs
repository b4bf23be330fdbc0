//! Serves the node's metrics over HTTP, at `/metrics`, and its probes.
//!
//! A scrape reads counters and the state of the shards. It changes nothing. The number of
//! connections and their duration are limited. A new connection displaces the oldest one, because
//! an engine would restart a node if idle connections kept its probes out. The edge: has timeouts.
#![expect(clippy::disallowed_methods, reason = "the edge: has timeouts")]

use super::node_series::Sources;
use crate::service::members::replica_standing::obstacles_to_stop;
use crate::service::state::metrics_listener::MetricsListener;
use core::time::Duration;
use futures::StreamExt;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Connections that are served at the same time: one ends when this many newer ones have come.
const CONNECTIONS_MAX: usize = 32;
/// Longest duration of a connection.
const CONNECTION_MAX: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);
/// Why a node without a cluster is not ready.
const STARTING: &str = "the node is starting; its log says what it waits for";
/// The text format of Prometheus.
const TEXT_FORMAT: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// Serves metrics at the newest listener. A starting node has no `sources`. Never ends.
pub(crate) async fn serve(
    mut listeners: watch::Receiver<MetricsListener>,
    sources: Option<Sources<'_>>,
) -> ! {
    loop {
        let listener = listeners.borrow_and_update().clone();
        tokio::select! {
            Ok(()) = listeners.changed() => {}
            () = serve_at(listener.as_deref(), sources) => {}
        }
    }
}

/// Serves metrics until it is dropped. Without a listener, it only waits.
async fn serve_at(listener: Option<&TcpListener>, sources: Option<Sources<'_>>) {
    let Some(listener) = listener else { return core::future::pending().await };
    let mut connections = FuturesUnordered::new();
    let mut newest = VecDeque::<AbortHandle>::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.next(), if !connections.is_empty() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let (connection, handle) = abortable(serve_connection(stream, sources));
                    connections.push(connection);
                    newest.push_back(handle);
                    let displaced = newest.len().saturating_sub(CONNECTIONS_MAX);
                    newest.drain(..displaced).for_each(|oldest| oldest.abort());
                    // The connection gets its turn before others can displace it.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection for metrics");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, sources: Option<Sources<'_>>) {
    let service = service_fn(|request| respond(request, sources));
    let connection =
        http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    // An error concerns only this client.
    let _ = timeout(CONNECTION_MAX, connection).await;
}

async fn respond(
    request: Request<Incoming>,
    sources: Option<Sources<'_>>,
) -> Result<Response<Full<Bytes>>, !> {
    // Load balancers probe with HEAD. The library leaves the body out then.
    let method = if request.method() == Method::HEAD { &Method::GET } else { request.method() };
    let (status, text) = match (method, request.uri().path(), sources) {
        (&Method::GET, "/metrics", Some(sources)) => match metrics_text(sources).await {
            Ok(text) => (StatusCode::OK, text),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        },
        (&Method::GET, "/livez", _) => {
            verdict("live", &sources.map(Sources::obstacles_to_life).unwrap_or_default())
        }
        (&Method::GET, "/readyz", Some(sources)) => {
            verdict("ready", &sources.obstacles_to_readiness().await)
        }
        (&Method::GET, "/stopz", Some(sources)) => {
            verdict("ready to stop", &obstacles_to_stop(sources.state).await)
        }
        (&Method::GET, "/metrics" | "/readyz" | "/stopz", None) => {
            verdict("ready", &[STARTING.to_owned()])
        }
        (_, "/metrics" | "/livez" | "/readyz" | "/stopz", _) => {
            (StatusCode::METHOD_NOT_ALLOWED, "use GET\n".to_owned())
        }
        _ => (StatusCode::NOT_FOUND, "there are /metrics, /livez, /readyz and /stopz\n".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, TEXT_FORMAT);
    Ok(response)
}

/// Writes the metrics on another thread. Many tenants or backends would delay the leases.
async fn metrics_text(sources: Sources<'_>) -> Result<String, String> {
    let scrape = sources.scrape().await;
    let text = tokio::task::spawn_blocking(move || scrape.text()).await;
    text.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// Returns the answer of a probe: one word, or a line for each obstacle.
fn verdict(quality: &str, obstacles: &[String]) -> (StatusCode, String) {
    if obstacles.is_empty() {
        return (StatusCode::OK, format!("{quality}\n"));
    }
    let lines = obstacles.iter().map(|obstacle| format!("not {quality}: {obstacle}\n"));
    (StatusCode::SERVICE_UNAVAILABLE, lines.collect())
}
