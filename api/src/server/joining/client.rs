//! Presents a token to a node that has a certificate of the token's authority.

use super::{Application, HALF_BYTES, PATH, REMEDY, Welcome, hash_of};
use crate::limits::BODY_BYTES_MAX;
use crate::server::tls::provider;
use http_body_util::{BodyExt, Limited};
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::error::Error;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Trusts the authority with this hash, which the server sends with its own certificate.
#[derive(Debug)]
struct PinnedAuthority {
    hash: String,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedAuthority {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            issuers.iter().filter(|it| hash_of(it) == self.hash).cloned(),
        );
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots.into(), self.provider.clone())
                .build();
        verifier.map_err(|_| CertificateError::UnknownIssuer)?.verify_server_cert(
            server,
            &[],
            name,
            ocsp,
            now,
        )
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            server,
            signed,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            server,
            signed,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Asks the server at the other end of a connection.
pub async fn ask(
    stream: TcpStream,
    token: &str,
    name: Option<String>,
) -> Result<Welcome, Box<dyn Error>> {
    let halves =
        token.trim().split_once('.').filter(|(a, b)| [a.len(), b.len()] == [2 * HALF_BYTES; 2]);
    let (secret, hash) = halves.ok_or("the token is incomplete: copy the whole command")?;
    let provider = Arc::new(provider());
    let config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?;
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(PinnedAuthority {
        hash: hash.to_owned(),
        provider,
    }));
    // Each certificate of the authority has this name, and any node of the cluster will do.
    let stream = TlsConnector::from(Arc::new(config.with_no_client_auth()))
        .connect("localhost".try_into()?, stream)
        .await;
    let stream = stream.map_err(|it| {
        format!(
            "the server has not proved that it belongs to the token's cluster ({it}): check its \
             address, this host's clock and the token; {REMEDY}"
        )
    })?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let body = serde_json::to_string(&Application { secret: secret.to_owned(), name })?;
    let (head, body) = sender
        .send_request(hyper::Request::post(PATH).header(HOST, "localhost").body(body)?)
        .await?
        .into_parts();
    let body =
        Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(|it| it.to_string())?.to_bytes();
    if head.status.is_success() {
        return Ok(serde_json::from_slice(&body)?);
    }
    Err(serde_json::from_slice::<serde_json::Value>(&body)?["detail"]
        .as_str()
        .unwrap_or(head.status.as_str())
        .into())
}
