//! Where and how a node serves the REST API and the dashboard.

use crate::config::node::{NodeConfigError, range};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// Further names of a server.
const NAMES_MAX: usize = 64;
/// Bytes of a host name (RFC 1035).
const NAME_BYTES_MAX: usize = 253;

/// Where the server's certificate comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ApiTls {
    /// The cluster's own authority issues it.
    #[default]
    Cluster,
    /// The operator supplies it in files.
    Files,
    /// The server speaks plain HTTP, on loopback only.
    Off,
}

/// The table `api` of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ApiConfig {
    /// The address of the server. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// Where the certificate comes from.
    #[serde(default)]
    pub tls: ApiTls,
    /// The PEM file with the server's certificate, and then those of its issuers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_file: Option<PathBuf>,
    /// The PEM file with the key of the server's certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// Host names and addresses under which clients reach the server. Login links use the first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

impl ApiConfig {
    /// A server without TLS. The address must be one of loopback.
    #[must_use]
    pub const fn plain(listen: SocketAddr) -> Self {
        Self { listen, tls: ApiTls::Off, certificate_file: None, key_file: None, names: Vec::new() }
    }

    /// Checks that the keys fit together, and that no token would cross a network unencrypted.
    ///
    /// # Errors
    /// Names the wrong setting and its allowed values.
    pub fn check(&self) -> Result<(), NodeConfigError> {
        if self.tls == ApiTls::Off && !self.listen.ip().is_loopback() {
            let expected = "a loopback address with `tls = \"off\"`, because tokens would cross \
                            the network unencrypted: remove that key, and the cluster issues a \
                            certificate";
            return Err(range("api.listen", &self.listen, expected));
        }
        let files = [&self.certificate_file, &self.key_file];
        if files.iter().any(|file| file.is_some() != (self.tls == ApiTls::Files)) {
            return Err(NodeConfigError::Conflict(
                "`api.tls = \"files\"`, `api.certificate-file` and `api.key-file` belong together: \
                 give all three, or neither file",
            ));
        }
        if self.names.len() > NAMES_MAX {
            let found = format!("a list of {}", self.names.len());
            return Err(range("api.names", &found, &format!("at most {NAMES_MAX} names")));
        }
        match self.names.iter().find(|name| !is_host(name)) {
            Some(name) => Err(range("api.names", name, "host names or addresses, without ports")),
            None => Ok(()),
        }
    }
}

fn is_host(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_allowed);
    name.parse::<IpAddr>().is_ok() || name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_wrong_setting() {
        for (keys, said) in [
            ("listen = '0.0.0.0:1'\nnames = ['edge.example.com', '::1']", None),
            ("listen = '[::1]:1'\ntls = 'off'", None),
            ("listen = '0.0.0.0:1'\ntls = 'off'", Some("a loopback address")),
            ("listen = '0.0.0.0:1'\ntls = 'files'\nkey-file = 'k'", Some("belong together")),
            ("listen = '0.0.0.0:1'\ncertificate-file = 'c'", Some("belong together")),
            ("listen = '0.0.0.0:1'\nnames = ['edge:8443']", Some("without ports")),
        ] {
            let error = toml::from_str::<ApiConfig>(keys).unwrap().check().err();
            let error = error.map(|error| error.to_string());
            assert_eq!(error.is_some(), said.is_some(), "{keys}");
            assert!(error.zip(said).is_none_or(|(error, said)| error.contains(said)), "{keys}");
        }
    }
}
