//! The servers that feeds come from: those of DNS, and URLs.

use crate::duration;
use core::fmt;
use core::net::SocketAddr;
use http::Uri;
use serde::{Deserialize, Serialize};

const URL_BYTES_MAX: usize = 4096;
const DNS_PORT: u16 = 53;

/// The table `[chain.dns]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct DnsConfig {
    /// Without any, a node asks the resolver of its host.
    pub servers: Vec<DnsServer>,
    /// The time between two lookups of a backend's name.
    #[serde(deserialize_with = "duration::seconds")]
    pub interval_s: u32,
    /// How long an address gets new flows after the last answer that had it.
    #[serde(deserialize_with = "duration::seconds")]
    pub hold_s: u32,
}

impl Default for DnsConfig {
    fn default() -> Self {
        Self { servers: Vec::new(), interval_s: 5, hold_s: 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
#[doc(hidden)]
pub struct DnsServer(pub SocketAddr);

impl TryFrom<String> for DnsServer {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let found = text.parse().or_else(|_| text.parse().map(|it| SocketAddr::new(it, DNS_PORT)));
        found.map(Self).map_err(|_| format!("{text:?} is no IP address, with or without a port"))
    }
}

/// A URL of HTTP or HTTPS. It is displayed without its query, which may have a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[doc(hidden)]
pub struct Url(Uri);

impl TryFrom<String> for Url {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let parsed = text.trim().parse().ok().filter(|_| text.len() <= URL_BYTES_MAX).map(Self);
        let is_whole = |it: &Self| {
            let has_port = it.0.host() != Some(it.authority());
            matches!(it.0.scheme_str(), Some("http" | "https"))
                && !it.host().is_empty()
                && has_port == it.0.port_u16().is_some_and(|port| port > 0)
        };
        match parsed {
            Some(url) if url.authority().contains('@') => {
                Err("a URL has no user or password, because all readers of the settings see it"
                    .into())
            }
            Some(url) if is_whole(&url) => Ok(url),
            _ => Err("this is no URL such as \"https://example.com/list.txt\"".into()),
        }
    }
}

impl From<Url> for String {
    fn from(url: Url) -> Self {
        url.0.to_string()
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme(), self.authority(), self.0.path())
    }
}

#[doc(hidden)]
impl Url {
    fn scheme(&self) -> &str {
        self.0.scheme_str().unwrap_or_default()
    }

    pub fn has_tls(&self) -> bool {
        self.scheme() == "https"
    }

    pub fn authority(&self) -> &str {
        self.0.authority().map_or("", |it| it.as_str())
    }

    pub fn host(&self) -> &str {
        self.0.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    pub fn port(&self) -> u16 {
        self.0.port_u16().unwrap_or(if self.has_tls() { 443 } else { 80 })
    }

    /// Returns path and query.
    pub fn target(&self) -> String {
        let path = self.0.path();
        self.0.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"))
    }

    /// Returns where a redirection leads (RFC 3986 section 5.2). Servers resolve dots themselves.
    pub fn join(&self, location: &str) -> Result<Self, String> {
        let base = self.to_string();
        let has_scheme = location.split(['/', '?', '#']).next().is_some_and(|it| it.contains(':'));
        let head = match location.as_bytes() {
            _ if has_scheme => 0,
            [b'/', b'/', ..] => self.scheme().len() + 1,
            [b'/', ..] => base.len() - self.0.path().len(),
            [b'?', ..] => base.len(),
            _ => base.rfind('/').map_or(0, |at| at + 1),
        };
        let next = Self::try_from([&base[..head], location].concat());
        match next.map_err(|_| "the server redirects to an invalid URL")? {
            next if self.has_tls() && !next.has_tls() => {
                Err("the server redirects from HTTPS to HTTP".to_owned())
            }
            next => Ok(next),
        }
    }
}
