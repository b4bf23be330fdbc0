//! The cluster's own certificate authority. Its key is a record, so each node issues the
//! certificate of its own server, and clients trust one certificate for all nodes.

use super::tls::{Identity, TlsError};
use crate::clock::now_ms;
use crate::state::ApiOptions;
use nearstate_control::{ClusterClient, RecordsError};
use nearstate_placement::system::records::{RecordChange, RecordRefusal, Records};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use time::{Duration, OffsetDateTime};

const KEY: &str = "api/authority";
const AUTHORITY_LIFETIME: Duration = Duration::days(20 * 365);
const SERVER_LIFETIME: Duration = Duration::days(90);
/// A certificate is valid from this long before its issue, for clients with a late clock.
const BACKDATING: Duration = Duration::days(1);
/// Characters of the cluster's name in the common name, which RFC 5280 limits to 64.
const CLUSTER_CHARS_MAX: usize = 40;
/// Age at which a server replaces its certificate.
pub(super) const RENEWAL_MS: u64 = 30 * 86_400_000;

/// The authority as the cluster stores it. Certificate and key are PEM text.
#[derive(Serialize, Deserialize)]
pub(super) struct Authority {
    name: String,
    certificate: String,
    key: String,
}

impl Authority {
    fn generate(cluster: &str) -> Result<Self, rcgen::Error> {
        let key = KeyPair::generate()?;
        // Browsers confuse two authorities of one name, as those of a cluster that is formed again.
        let name = format!("Nearstate {cluster:.CLUSTER_CHARS_MAX$} {}", now_ms() / 1000);
        let certificate = authority_parameters(&name).self_signed(&key)?.pem();
        Ok(Self { name, certificate, key: key.serialize_pem() })
    }

    /// Returns the cluster's authority. Creates it if the cluster has none.
    pub(super) async fn of(client: &ClusterClient) -> Result<Self, TlsError> {
        let mut records: Records = client.records().await?;
        if let Some(authority) = records.get(KEY) {
            return Ok(authority);
        }
        let new = Self::generate(&client.target().cluster).map_err(TlsError::issue)?;
        match client.change_records(&RecordChange::new().expect(KEY, 0).put(KEY, &new)).await {
            Ok(_) => Ok(new),
            // Another node was faster.
            Err(error @ RecordsError::Refused(RecordRefusal::Changed(_))) => {
                while records.revision_of(KEY) == 0
                    && let Some(newer) = client.newer_records(records.revision()).await?
                {
                    records = newer;
                }
                records.get(KEY).ok_or(error.into())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Issues a certificate with a new key, for all names of a server.
    pub(super) fn issue(&self, options: &ApiOptions) -> Result<Identity, rcgen::Error> {
        let mut server = parameters("Nearstate node", SERVER_LIFETIME);
        server.subject_alt_names = CertificateParams::new(names_of(options))?.subject_alt_names;
        server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        server.use_authority_key_identifier_extension = true;
        server.is_ca = IsCa::ExplicitNoCa;
        let issuer = Issuer::new(authority_parameters(&self.name), KeyPair::from_pem(&self.key)?);
        let key = KeyPair::generate()?;
        // A host that joins knows only the hash of the authority.
        let chain = server.signed_by(&key, &issuer)?.pem() + &self.certificate;
        Ok(Identity { chain: chain.into_bytes(), key: key.serialize_pem().into_bytes() })
    }
}

/// Returns the certificate of the cluster's own authority as PEM text. Creates the authority if the
/// cluster has none.
///
/// # Errors
/// If no node answers, or the cluster cannot store a new authority.
pub async fn authority_certificate(client: &ClusterClient) -> Result<String, TlsError> {
    Ok(Authority::of(client).await?.certificate)
}

fn parameters(name: &str, lifetime: Duration) -> CertificateParams {
    let now = OffsetDateTime::UNIX_EPOCH + std::time::Duration::from_secs(now_ms() / 1000);
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = now - BACKDATING;
    parameters.not_after = now + lifetime;
    parameters
}

fn authority_parameters(name: &str) -> CertificateParams {
    let mut authority = parameters(name, AUTHORITY_LIFETIME);
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    authority
}

/// Returns the host names and addresses under which clients may reach a server.
fn names_of(ApiOptions { config, node, .. }: &ApiOptions) -> Vec<String> {
    let mut names: BTreeSet<String> = ["localhost", "127.0.0.1", "::1"].map(String::from).into();
    names.extend(config.names.iter().cloned());
    names.extend(node.iter().flat_map(|node| [node.name.clone(), node.address.to_string()]));
    let address = config.listen.ip();
    names.extend((!address.is_unspecified()).then(|| address.to_string()));
    names.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_name_fits_with_a_long_name_of_the_cluster() {
        assert!(Authority::generate(&"c".repeat(64)).unwrap().name.len() <= 64);
    }
}
