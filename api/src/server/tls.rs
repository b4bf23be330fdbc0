//! The certificate of a server: from files, which it follows, or from the cluster's authority.
//!
//! Open connections keep the certificate of their handshake. Files that cannot be used change
//! nothing, so an operator may replace certificate and key one after the other.

use super::authority::{Authority, RENEWAL_MS};
use crate::clock::now_ms;
use crate::limits::RETRY_PAUSE;
use crate::state::Api;
use nearstate_control::{RecordsError, RequestError};
use nearstate_nf_node::config::api::{ApiConfig, ApiTls};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// Pause between two looks at the files, or at the age of an issued certificate.
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// Why a server has no certificate.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TlsError {
    /// No node answers.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// The cluster does not store its new authority.
    #[error("{0}")]
    Records(#[from] RecordsError),
    /// A file cannot be read.
    #[error("{} cannot be read: {source}; check `[api]` and the file's owner", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The file of certificates has none.
    #[error("`api.certificate-file` has no certificate: give a PEM file, the server's one first")]
    NoCertificate,
    /// The key file has no key that can be used.
    #[error(
        "`api.key-file` has no usable key: give an RSA, ECDSA or Ed25519 key as unencrypted PEM"
    )]
    NoKey,
    /// The key is not that of the first certificate.
    #[error("`api.key-file` is not the key of the first certificate in `api.certificate-file`")]
    Mismatch,
    /// The authority cannot issue a certificate.
    #[error("the cluster's authority cannot issue a certificate: {0}; check `api.names`")]
    Issue(String),
}

impl TlsError {
    pub(super) fn issue(error: rcgen::Error) -> Self {
        Self::Issue(error.to_string())
    }
}

/// Certificates and their key, as PEM text.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) chain: Vec<u8>,
    pub(super) key: Vec<u8>,
}

impl Identity {
    fn read(config: &ApiConfig) -> Result<Self, TlsError> {
        let read = |file: &Option<PathBuf>| {
            let path = file.clone().unwrap_or_default();
            std::fs::read(&path).map_err(|source| TlsError::File { path, source })
        };
        Ok(Self { chain: read(&config.certificate_file)?, key: read(&config.key_file)? })
    }

    fn parse(&self) -> Result<CertifiedKey, TlsError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.chain).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or(TlsError::NoCertificate)?;
        let key = PrivateKeyDer::from_pem_slice(&self.key).map_err(|_| TlsError::NoKey)?;
        CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => TlsError::Mismatch,
            rustls::Error::InvalidCertificate(_) => TlsError::NoCertificate,
            _ => TlsError::NoKey,
        })
    }
}

#[expect(deprecated, reason = "ring has no post-quantum algorithms, but the nodes link it anyway")]
pub(super) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Checks the certificate and key files of a configuration, if it has any.
///
/// # Errors
/// If a server could not use them.
pub fn check_tls_files(config: &ApiConfig) -> Result<(), TlsError> {
    if config.tls == ApiTls::Files { Identity::read(config)?.parse().map(drop) } else { Ok(()) }
}

/// The certificate for new connections.
#[derive(Clone, Debug, Default)]
pub(super) struct Certificates(watch::Sender<Option<Arc<CertifiedKey>>>);

impl ResolvesServerCert for Certificates {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.borrow().clone()
    }
}

/// Makes the server's side of TLS handshakes.
#[derive(Clone)]
pub(super) struct Acceptor {
    certificates: Certificates,
    tls: TlsAcceptor,
}

impl Acceptor {
    /// Waits for the first certificate, and makes the handshake. The caller limits the time.
    pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        // The server listens before it has one, and rustls would send the alert "access denied".
        let mut current = self.certificates.0.subscribe();
        current.wait_for(Option::is_some).await.map(drop).expect("the acceptor has a sender");
        self.tls.accept(stream).await
    }
}

/// The origin of the certificate in use.
enum Source {
    Files(Identity),
    Authority { issued_ms: u64 },
}

impl Certificates {
    pub(super) fn acceptor(&self) -> Acceptor {
        let builder = ServerConfig::builder_with_provider(Arc::new(provider()));
        let builder = builder.with_safe_default_protocol_versions().expect("ring has them");
        let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(self.clone()));
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Acceptor { certificates: self.clone(), tls: TlsAcceptor::from(Arc::new(config)) }
    }

    /// Gets the first certificate and each later one. Ends only if the server has no TLS.
    pub(super) async fn keep_current(self, api: Api) {
        let mut source = None;
        let mut logged = None;
        while api.options().config.tls != ApiTls::Off {
            let failure = self.renew(&api, &mut source).await.err().map(|it| it.to_string());
            if let Some(failure) = failure.as_ref().filter(|_| failure != logged) {
                let state = if source.is_some() { "keeps its" } else { "has no" };
                tracing::error!("the API {state} certificate, and tries again: {failure}");
            }
            logged = failure;
            sleep(if source.is_some() { CHECK_PAUSE } else { RETRY_PAUSE }).await;
        }
    }

    async fn renew(&self, api: &Api, source: &mut Option<Source>) -> Result<(), TlsError> {
        let options = api.options();
        let (certificate, new) = if options.config.tls == ApiTls::Files {
            let config = options.config.clone();
            let read = spawn_blocking(move || Identity::read(&config)).await;
            let identity = read.expect("reading files does not panic")?;
            if matches!(source, Some(Source::Files(used)) if *used == identity) {
                return Ok(());
            }
            (identity.parse()?, Source::Files(identity))
        } else {
            if let Some(Source::Authority { issued_ms }) = source
                && issued_ms.abs_diff(now_ms()) < RENEWAL_MS
            {
                return Ok(());
            }
            let issued = Authority::of(api.client()).await?.issue(options);
            (issued.map_err(TlsError::issue)?.parse()?, Source::Authority { issued_ms: now_ms() })
        };
        self.0.send_replace(Some(Arc::new(certificate)));
        *source = Some(new);
        tracing::info!("the API uses a new certificate");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_cannot_be_used_are_told_apart() {
        let [one, other] = [(); 2].map(|()| {
            let made = rcgen::generate_simple_self_signed(["n1".to_owned()]).unwrap();
            Identity { chain: made.cert.pem().into(), key: made.signing_key.serialize_pem().into() }
        });
        let parse = |chain: &[u8], key: &[u8]| {
            Identity { chain: chain.to_vec(), key: key.to_vec() }.parse().map(drop)
        };
        assert!(parse(&one.chain, &one.key).is_ok());
        assert!(matches!(parse(&one.chain, &other.key), Err(TlsError::Mismatch)));
        assert!(matches!(parse(&one.key, &one.key), Err(TlsError::NoCertificate)));
        assert!(matches!(parse(&one.chain, &one.chain), Err(TlsError::NoKey)));
    }
}
