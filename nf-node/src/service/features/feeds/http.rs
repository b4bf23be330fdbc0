//! Gets the body of a URL, within limits of time and size.

use super::dns::Resolver;
use crate::config::feeds::Url;
use crate::service::features::sockets::{Networks, Stream, exchange_http};
use crate::service::messages::backends::ProbeFailure;
use crate::service::state::node_state::RELEASE;
use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body as _, Incoming};
use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, CONNECTION, CONTENT_LENGTH, HOST, LOCATION, TRANSFER_ENCODING,
    USER_AGENT,
};
use hyper::{Request, Response, StatusCode};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::sync::{Arc, LazyLock};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The time for a download with its redirections, and for one connection to open.
const TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REDIRECTIONS_MAX: usize = 5;
/// Most addresses of each IP version that a download tries.
const ADDRESSES_MAX: usize = 3;
/// Only a few bodies at a time may be larger.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// The memory for bodies.
struct Budget {
    mib_max: usize,
    /// A large body needs a permit of each.
    large: Vec<&'static Semaphore>,
}

impl Budget {
    fn of(networks: &Networks) -> Self {
        static OF_DEFAULT: Semaphore = Semaphore::const_new(4);
        static OF_FURTHER: Semaphore = Semaphore::const_new(32);
        /// By the id. One tenant's slow servers must not take all permits.
        static OF_EACH: LazyLock<Vec<Semaphore>> =
            LazyLock::new(|| (0..1024).map(|_| Semaphore::new(1)).collect());
        match networks {
            Networks::Host => Self { mib_max: 32, large: vec![&OF_DEFAULT] },
            Networks::Router { page, .. } => {
                let own = &OF_EACH[usize::from(page.tenant.id().0) % OF_EACH.len()];
                Self { mib_max: 4, large: vec![own, &OF_FURTHER] }
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Body {
    bytes: Vec<u8>,
    permits: Vec<SemaphorePermit<'static>>,
}

impl Body {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

enum Answer {
    Body(Body),
    Redirection(String),
}

pub(super) async fn get(resolver: &Resolver, mut url: Url) -> Result<Body, String> {
    let follow = async {
        for _ in 0..=REDIRECTIONS_MAX {
            match ask(resolver, &url).await? {
                Answer::Body(body) => return Ok(body),
                Answer::Redirection(location) => url = url.join(&location)?,
            }
        }
        Err(format!("the server redirects more than {REDIRECTIONS_MAX} times"))
    };
    let late = |_| format!("no whole answer within {} s", TIMEOUT.as_secs());
    timeout(TIMEOUT, follow).await.map_err(late)?
}

async fn ask(resolver: &Resolver, url: &Url) -> Result<Answer, String> {
    let request = Request::get(url.target())
        .header(HOST, url.authority())
        .header(USER_AGENT, format!("nearstate/{RELEASE}"))
        .header(ACCEPT, "*/*")
        .header(ACCEPT_ENCODING, "identity")
        .header(CONNECTION, "close")
        .body(Full::default())
        .map_err(|error| error.to_string())?;
    let mut stream = connect(resolver, url).await?;
    if url.has_tls() {
        stream = secure(stream, url.host()).await.map_err(|why| format!("TLS fails: {why}"))?;
    }
    let answer = exchange_http(stream, request, |response| {
        read(response, Budget::of(&resolver.networks), url.has_tls())
    })
    .await;
    answer.map_err(|error| format!("HTTP fails: {error}"))?
}

async fn connect(resolver: &Resolver, url: &Url) -> Result<Box<dyn Stream>, String> {
    let host = url.host();
    let mut of_name = None;
    let mut of_server = None;
    for is_ipv4 in [true, false] {
        let found = match host.parse::<IpAddr>() {
            Ok(address) => {
                Ok((address.is_ipv4() == is_ipv4).then_some(address).into_iter().collect())
            }
            Err(_) => resolver.resolve(host, is_ipv4).await,
        };
        of_name = of_name.or(found.as_ref().err().map(|why| format!("{host}: {why}")));
        for address in found.unwrap_or_default().into_iter().take(ADDRESSES_MAX) {
            let server = SocketAddr::new(address, url.port());
            let why =
                match timeout(CONNECT_TIMEOUT, resolver.networks.to(address).connect(server, None))
                    .await
                {
                    Ok(Ok(stream)) => return Ok(stream),
                    Ok(Err(ProbeFailure::NoRoute)) => "no route leads to it".to_owned(),
                    Ok(Err(failure)) => failure.to_string(),
                    Err(_) => "no answer".to_owned(),
                };
            of_server.get_or_insert(format!("{server}: {why}"));
        }
    }
    Err(of_server.or(of_name).unwrap_or_default())
}

/// Verifies the server by the host's certificates, as they are now.
async fn secure(stream: Box<dyn Stream>, host: &str) -> Result<Box<dyn Stream>, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err("the node trusts no authority: install ca-certificates".to_owned());
    }
    #[expect(deprecated, reason = "ring has no post-quantum algorithms, but nodes link it anyway")]
    let provider = rustls::crypto::ring::default_provider();
    let config = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .expect("ring has them")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
    let secured = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    let explain = |error: std::io::Error| match error.get_ref().and_then(|it| it.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => {
            format!("{error}; the server needs one for its name from an authority of the node")
        }
        _ => error.to_string(),
    };
    Ok(Box::new(secured.map_err(explain)?))
}

async fn read(
    mut response: Response<Incoming>,
    budget: Budget,
    has_tls: bool,
) -> Result<Answer, String> {
    let status = response.status();
    let location = response.headers().get(LOCATION).and_then(|it| it.to_str().ok());
    if let Some(location) = location.filter(|_| matches!(status.as_u16(), 301..=303 | 307 | 308)) {
        return Ok(Answer::Redirection(location.to_owned()));
    }
    if status != StatusCode::OK {
        return Err(format!("the server answers {status}"));
    }
    // Otherwise a server that dies ends the body as one that has finished (RFC 9112 section 8).
    let shows_end = has_tls
        || [CONTENT_LENGTH, TRANSFER_ENCODING].iter().any(|it| response.headers().contains_key(it));
    let mut body = Body::default();
    loop {
        let size = response.size_hint().lower().saturating_add(body.bytes.len() as u64);
        if size > (budget.mib_max as u64) << 20 {
            return Err(format!("the answer has more than {} MiB", budget.mib_max));
        }
        if body.bytes.len() > SMALL_BYTES_MAX {
            for permits in &budget.large[body.permits.len()..] {
                body.permits.extend(permits.acquire().await);
            }
        }
        let Some(frame) = response.frame().await else {
            let doubt = "the answer may be cut: let the server send Content-Length, or use HTTPS";
            return if shows_end { Ok(Answer::Body(body)) } else { Err(doubt.to_owned()) };
        };
        let frame = frame.map_err(|_| "the answer breaks off")?;
        body.bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
}
