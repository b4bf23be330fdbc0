//! Starts and ends a server: its thread, its listener and its background tasks.
//!
//! **Invariant:** The server shares no thread and no runtime with the store, because a delay there
//! can cost a lease. A panic ends one request, or restarts one task.

mod authority;
mod connection;
mod directory;
mod guard;
pub mod joining;
mod room;
mod tls;

pub use authority::authority_certificate;
pub use directory::{server_url, server_url_of};
pub(crate) use room::Client;
pub use tls::{TlsError, check_tls_files};

use crate::access::login;
use crate::limits::RETRY_PAUSE;
use crate::problem::{Problem, ProblemKind};
use crate::state::{Api, ApiOptions};
use crate::{dashboard, events, settings, v1};
use axum::extract::DefaultBodyLimit;
use axum::{Router, middleware};
use nearstate_control::ClusterClient;
use nearstate_nf_node::config::api::ApiTls;
use nearstate_nf_node::config::node::NodeConfigError;
use std::io;
use std::net::SocketAddr;
use std::thread;
use thiserror::Error;
use tls::Certificates;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::time::sleep;

/// Name of all threads of a server.
const THREAD_NAME: &str = "api";
/// Bytes of the stack of a thread. The parser of settings is recursive.
const STACK_BYTES: usize = 8 << 20;
/// How much lower the priority of these threads is than that of pipes and store.
const NICENESS: i32 = 5;
/// Connections that the kernel holds until the server accepts them.
const BACKLOG: u32 = 1024;

/// Why a server did not start.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] NodeConfigError),
    /// The address is in use, or is not one of this host.
    #[error(
        "the API cannot listen at {address}: {source}; {}, or change `api.listen`",
        remedy(source)
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The host has no room for a thread or a runtime.
    #[error("the API cannot start its thread: {0}; raise the limits of the process")]
    Thread(#[source] io::Error),
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "give the process CAP_NET_BIND_SERVICE",
        io::ErrorKind::AddrNotAvailable => "give the host that address",
        _ => "free it",
    }
}

/// A running server. It ends when this value is dropped.
#[derive(Debug)]
pub struct ApiServer {
    url: String,
    _running: oneshot::Sender<()>,
}

impl ApiServer {
    /// Listens, and serves on a thread of its own. The cluster need not answer yet.
    ///
    /// # Errors
    /// If the configuration is invalid, or the address cannot be used.
    pub fn start(options: ApiOptions, client: ClusterClient) -> Result<Self, StartError> {
        options.config.check()?;
        let address = options.config.listen;
        let unusable = |source| StartError::Listen { address, source };
        let socket = bind(address).map_err(unusable)?;
        let url = directory::url_of(&options, socket.local_addr().map_err(unusable)?.port());
        let api = Api::new(options, client);
        let (running, ended) = oneshot::channel();
        let (report, started) = std::sync::mpsc::channel();
        let own_url = url.clone();
        let thread = thread::Builder::new().name(THREAD_NAME.to_owned()).stack_size(STACK_BYTES);
        let run = move || match listen(socket, address) {
            Ok((runtime, listener)) => {
                drop(report.send(Ok(())));
                runtime.block_on(serve(api, listener, own_url, ended));
                runtime.shutdown_background();
            }
            Err(error) => drop(report.send(Err(error))),
        };
        thread.spawn(run).map_err(StartError::Thread)?;
        started.recv().map_err(|error| StartError::Thread(io::Error::other(error)))??;
        Ok(Self { url, _running: running })
    }

    /// The URL at which clients reach the server, such as `https://10.0.0.1:8443`.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }
}

/// Whether this thread belongs to a server. A program need not end if such a thread panics.
#[must_use]
pub fn is_api_thread() -> bool {
    thread::current().name() == Some(THREAD_NAME)
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Makes this thread's runtime, and the listener on it.
fn listen(socket: TcpSocket, address: SocketAddr) -> Result<(Runtime, TcpListener), StartError> {
    // On Linux this concerns the calling thread, and those that it starts.
    if let Err(error) = rustix::process::nice(NICENESS) {
        tracing::debug!(%error, "the API keeps the priority of the process");
    }
    let runtime = Builder::new_current_thread().thread_name(THREAD_NAME).enable_all().build();
    let runtime = runtime.map_err(StartError::Thread)?;
    let listener = runtime.block_on(async { socket.listen(BACKLOG) });
    Ok((runtime, listener.map_err(|source| StartError::Listen { address, source })?))
}

async fn serve(api: Api, listener: TcpListener, url: String, ended: oneshot::Receiver<()>) {
    keep_running(&api, Api::keep_records_current);
    keep_running(&api, dashboard::record_history);
    keep_running(&api, events::follow_map);
    keep_running(&api, events::follow_settings);
    keep_running(&api, events::follow_audit_log);
    keep_running(&api, settings::enforce_deadlines);
    tokio::spawn(directory::publish(api.clone(), url));
    let certificates = Certificates::default();
    let acceptor = (api.options().config.tls != ApiTls::Off).then(|| certificates.acceptor());
    keep_running(&api, move |api| certificates.clone().keep_current(api));
    tokio::select! {
        () = connection::accept_all(listener, api.clone(), router(&api), acceptor) => {}
        _ = ended => {}
    }
}

/// Runs a background task, and starts it again after a panic.
fn keep_running<Task>(api: &Api, task: impl Fn(Api) -> Task + Send + 'static)
where
    Task: Future<Output = ()> + Send + 'static,
{
    let api = api.clone();
    tokio::spawn(async move {
        while tokio::spawn(task(api.clone())).await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    });
}

fn router(api: &Api) -> Router {
    let unknown = || async {
        let detail = "this server has no such path; /v1/openapi.json lists those of the API";
        Problem::new(ProblemKind::NotFound, detail)
    };
    let other_method =
        || async { Problem::new(ProblemKind::Method, "use a method of the header `Allow`") };
    (v1::router().merge(login::router()).merge(dashboard::router()))
        .route(joining::PATH, axum::routing::post(joining::admit))
        .fallback(unknown)
        .method_not_allowed_fallback(other_method)
        // The guard limits each body, by the caller.
        .layer(DefaultBodyLimit::disable())
        .layer(middleware::from_fn_with_state(api.clone(), guard::guard))
        .with_state(api.clone())
}
