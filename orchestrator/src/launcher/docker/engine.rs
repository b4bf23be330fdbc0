//! Sends HTTP requests to a Docker Engine, through a Unix socket or by TLS with certificates.
//!
//! An engine gives root on its host, and gets the cluster's key. So there is no plain TCP.

#![expect(clippy::disallowed_methods, reason = "the edge: sockets and tasks are started here")]

use crate::launcher::host::HostError;
use core::time::Duration;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

/// Timeout of a request that only reads.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a request that changes a container.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Bytes of an answer.
const ANSWER_BYTES_MAX: usize = 4 << 20;

type Failure = Box<dyn Error + Send + Sync>;

/// The address of an engine.
#[derive(Clone, Debug)]
pub(crate) enum Endpoint {
    Unix(PathBuf),
    Tls {
        /// `HOST:PORT`.
        address: String,
        /// The name that the engine's certificate must have.
        name: ServerName<'static>,
        config: Arc<ClientConfig>,
    },
}

impl Endpoint {
    /// Parses an address in the form of `DOCKER_HOST`, and reads the certificates for TCP.
    pub(crate) fn new(url: &str, certificates: Option<&Path>) -> Result<Self, String> {
        const FORM: &str = "write unix:///PATH or tcp://HOST:PORT";
        match (url.split_once("://"), certificates) {
            (Some(("unix", path)), None) if path.starts_with('/') => Ok(Self::Unix(path.into())),
            (Some(("unix", _)), Some(_)) => Err("a Unix socket takes no `certificates`".to_owned()),
            (Some(("tcp", address)), Some(certificates)) => {
                let (host, port) = address.rsplit_once(':').ok_or(FORM)?;
                port.parse::<u16>().map_err(|_| FORM)?;
                let host = host.trim_start_matches('[').trim_end_matches(']');
                let name = ServerName::try_from(host.to_owned()).map_err(|_| FORM)?;
                let config = Arc::new(client_config(certificates)?);
                Ok(Self::Tls { address: address.to_owned(), name, config })
            }
            (Some(("tcp", _)), None) => Err("TCP without TLS would expose the host and the \
                 cluster's key; set `certificates` to a directory with ca.pem, cert.pem and key.pem"
                .to_owned()),
            (Some(("ssh", _)), _) => Err("forward the engine's socket with `ssh -N -L \
                 PATH:/var/run/docker.sock HOST`, and write unix:///PATH"
                .to_owned()),
            _ => Err(FORM.to_owned()),
        }
    }
}

impl core::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Tls { address, .. } => write!(f, "tcp://{address}"),
        }
    }
}

/// Reads the files that the Docker client has in `DOCKER_CERT_PATH`.
fn client_config(directory: &Path) -> Result<ClientConfig, String> {
    let unusable = |file: &str, error: &dyn Error| {
        format!("{} cannot be used: {error}", directory.join(file).display())
    };
    let certificates = |file: &str| {
        let all = CertificateDer::pem_file_iter(directory.join(file));
        all.and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(|error| unusable(file, &error))
    };
    let mut roots = RootCertStore::empty();
    if roots.add_parsable_certificates(certificates("ca.pem")?).0 == 0 {
        return Err(format!("{} has no certificate", directory.join("ca.pem").display()));
    }
    let key = PrivateKeyDer::from_pem_file(directory.join("key.pem"));
    let key = key.map_err(|error| unusable("key.pem", &error))?;
    #[expect(deprecated, reason = "ring has no post-quantum algorithms, but is linked anyway")]
    let provider = rustls::crypto::ring::default_provider();
    ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("ring has the default versions")
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates("cert.pem")?, key)
        .map_err(|error| unusable("cert.pem", &error))
}

/// The body of a request.
pub(super) enum Body {
    Empty,
    Json(serde_json::Value),
    Tar(Vec<u8>),
}

/// An engine's answer.
pub(super) struct Answer(Response<Bytes>);

impl Answer {
    pub(super) fn status(&self) -> StatusCode {
        self.0.status()
    }

    /// Returns the body of a success, or the engine's message as an error.
    pub(super) fn bytes(self) -> Result<Bytes, HostError> {
        #[derive(Deserialize)]
        struct Refusal {
            message: String,
        }
        if self.status().is_success() {
            return Ok(self.0.into_body());
        }
        let refusal = serde_json::from_slice::<Refusal>(self.0.body());
        Err(HostError::Refused(refusal.map_or(self.status().to_string(), |it| it.message)))
    }

    pub(super) fn json<T: DeserializeOwned>(self) -> Result<T, HostError> {
        serde_json::from_slice(&self.bytes()?)
            .map_err(|error| HostError::Refused(format!("its answer cannot be read: {error}")))
    }
}

/// A client of one engine. It keeps its connection as long as that works.
pub(super) struct Engine {
    endpoint: Endpoint,
    connection: Option<Connection>,
}

struct Connection {
    requests: SendRequest<Full<Bytes>>,
    /// The beginning of each path, with the engine's version of the API.
    prefix: String,
}

impl Engine {
    pub(super) const fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, connection: None }
    }

    pub(super) async fn get(&mut self, path: &str) -> Result<Answer, HostError> {
        self.call(Method::GET, path, Body::Empty).await
    }

    pub(super) async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Body,
    ) -> Result<Answer, HostError> {
        let limit = if method == Method::GET { READ_TIMEOUT } else { CHANGE_TIMEOUT };
        // A connection with a failed or unfinished request is dropped.
        let open = self.connection.take().filter(|open| !open.requests.is_closed());
        let call = async {
            let mut connection = match open {
                Some(open) => open,
                None => Connection::open(&self.endpoint).await?,
            };
            let answer = connection.send(method, path, body).await?;
            Ok::<_, Failure>((connection, answer))
        };
        let why = match tokio::time::timeout(limit, call).await {
            Ok(Ok((connection, answer))) => {
                self.connection = Some(connection);
                return Ok(answer);
            }
            // The cause says more than the error of HTTP.
            Ok(Err(error)) => error.source().map_or_else(|| error.to_string(), ToString::to_string),
            Err(_) => format!("silent for {} s", limit.as_secs()),
        };
        Err(HostError::NoEngine { engine: self.endpoint.to_string(), why })
    }
}

impl Connection {
    async fn open(endpoint: &Endpoint) -> Result<Self, Failure> {
        match endpoint {
            Endpoint::Unix(path) => Self::over(UnixStream::connect(path).await?).await,
            Endpoint::Tls { address, name, config } => {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                let connector = TlsConnector::from(config.clone());
                Self::over(connector.connect(name.clone(), stream).await?).await
            }
        }
    }

    async fn over(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<Self, Failure> {
        let (requests, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // The task ends when `requests` is dropped.
        tokio::spawn(connection);
        let mut connection = Self { requests, prefix: String::new() };
        // Engines refuse versions that are too old for them, and the calls are the same in all.
        let pong = connection.send(Method::GET, "/_ping", Body::Empty).await?;
        let version = pong.0.headers().get("api-version").ok_or("it is another HTTP server")?;
        connection.prefix = format!("/v{}", version.to_str()?);
        Ok(connection)
    }

    async fn send(&mut self, method: Method, path: &str, body: Body) -> Result<Answer, Failure> {
        let request = Request::builder().method(method).uri(format!("{}{path}", self.prefix));
        let request = request.header(HOST, "docker");
        let (request, bytes) = match body {
            Body::Empty => (request, Vec::new()),
            Body::Json(value) => {
                (request.header(CONTENT_TYPE, "application/json"), value.to_string().into_bytes())
            }
            Body::Tar(bytes) => (request.header(CONTENT_TYPE, "application/x-tar"), bytes),
        };
        self.requests.ready().await?;
        let response = self.requests.send_request(request.body(Full::from(bytes))?).await?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?.to_bytes();
        Ok(Answer(Response::from_parts(head, body)))
    }
}
