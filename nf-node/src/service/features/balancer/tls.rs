//! The TLS client of probes. A probe asks whether a backend lives and sends no secret, so the
//! client accepts any certificate. Nothing else may use it.

use crate::service::features::sockets::Stream;
use crate::service::messages::backends::ProbeFailure;
use core::net::SocketAddr;
use rustls::AlertDescription::{HandshakeFailure, InsufficientSecurity};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use std::sync::{Arc, LazyLock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Signatures that ring cannot verify, which a probe does not do anyway: ECDSA with P-521, Ed448,
/// and those of keys for RSA-PSS.
const FURTHER_SCHEMES: [u16; 5] = [0x0603, 0x0808, 0x0809, 0x080a, 0x080b];
/// Suites of TLS 1.2 that rustls lacks: ECDHE with CBC, DHE, and the key exchange by RSA.
const OLD_SUITES: [u16; 20] = [
    0xc009, 0xc00a, 0xc013, 0xc014, 0xc023, 0xc024, 0xc027, 0xc028, 0x0033, 0x0039, 0x0067, 0x006b,
    0x009e, 0x009f, 0x002f, 0x0035, 0x003c, 0x003d, 0x009c, 0x009d,
];

static CONNECTOR: LazyLock<TlsConnector> = LazyLock::new(|| {
    #[expect(
        deprecated,
        reason = "ring has no post-quantum algorithms, but the nodes link it anyway"
    )]
    let provider = rustls::crypto::ring::default_provider();
    let mut schemes = provider.signature_verification_algorithms.supported_schemes();
    let further = FURTHER_SCHEMES.map(SignatureScheme::from);
    let further = Vec::from_iter(further.into_iter().filter(|it| !schemes.contains(it)));
    schemes.extend(further);
    let mut config = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .expect("ring has them")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate { schemes }))
        .with_no_client_auth();
    // Each probe should meet what a new client meets.
    config.resumption = Resumption::disabled();
    Arc::new(config).into()
});

/// Fails with [`ProbeFailure::OldSuites`] if the server refuses the offer, for whatever reason.
pub(super) async fn connect(
    stream: Box<dyn Stream>,
    to: SocketAddr,
    host: Option<&str>,
) -> Result<TlsStream<Box<dyn Stream>>, ProbeFailure> {
    let name = host.and_then(|host| ServerName::try_from(host.to_owned()).ok());
    let handshake = CONNECTOR.connect(name.unwrap_or_else(|| to.ip().into()), stream);
    handshake.await.map_err(|error| match error.get_ref().and_then(|it| it.downcast_ref()) {
        Some(Error::AlertReceived(HandshakeFailure | InsufficientSecurity)) => {
            ProbeFailure::OldSuites
        }
        _ => ProbeFailure::Handshake,
    })
}

/// Whether a server answers a ClientHello of TLS 1.2 that has only [`OLD_SUITES`].
pub(super) async fn has_old_suites(mut stream: Box<dyn Stream>, host: Option<&str>) -> bool {
    let mut answer = [0; 11];
    stream.write_all(&old_hello(host)).await.is_ok()
        && stream.read_exact(&mut answer).await.is_ok()
        // A record of the handshake, with a ServerHello of TLS 1.2.
        && matches!(answer, [22, _, _, _, _, 2, _, _, _, 3, 3])
}

/// The format is that of RFC 5246, section 7.4.1.2.
fn old_hello(host: Option<&str>) -> Vec<u8> {
    let sized = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let list = |all: &[u16]| sized(&Vec::from_iter(all.iter().flat_map(|it| it.to_be_bytes())));
    let extension = |kind: u8, body: &[u8]| [&[0, kind], &*sized(body)].concat();
    let name = host.map(|host| extension(0, &sized(&[&[0], &*sized(host.as_bytes())].concat())));
    let groups = extension(10, &list(&[23, 24, 25, 29]));
    let signatures = extension(13, &list(&[0x0401, 0x0501, 0x0403, 0x0503, 0x0603, 0x0804]));
    let extensions = sized(&[name.unwrap_or_default(), groups, signatures].concat());
    // The version, 32 bytes that need no randomness, no session, and no compression.
    let hello = [&[3, 3][..], &[0; 33], &list(&OLD_SUITES), &[1, 0], &extensions].concat();
    [&[22, 3, 1], &*sized(&[&[1, 0], &*sized(&hello)].concat())].concat()
}

#[derive(Debug)]
struct AnyCertificate {
    schemes: Vec<SignatureScheme>,
}

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }
}
