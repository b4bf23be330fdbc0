//! How a service of the load balancer chooses its backends, and how it checks them.

use super::service::is_default;
use super::{ChainConfig, ProxyVersion, ServiceConfig};
use crate::duration;
use core::fmt;
use core::ops::RangeInclusive;
use core::str::FromStr;
use nearstate_store::Endpoint;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Defines a setting that is one of some words, in any letter case. The first is the default.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$meaning:meta])* $variant:ident = $word:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
        #[non_exhaustive]
        pub enum $name { #[default] $($(#[$meaning])* #[serde(rename = $word)] $variant,)* }

        impl $name {
            /// Returns the word in a configuration.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text = String::deserialize(from)?;
                match text.trim().to_lowercase().replace(['_', ' '], "-").as_str() {
                    $($word => Ok(Self::$variant),)*
                    _ => Err(D::Error::unknown_variant(&text, &[$($word),*])),
                }
            }
        }
    };
}

words! {
    /// How a new flow gets its backend.
    BalancingMethod {
        /// By a hash of the flow.
        Hash = "hash",
        /// By a hash of the client's address, so that all its flows reach one backend.
        ClientAddress = "client-address",
        /// It gets the backend with the fewest open connections for its weight.
        LeastConnections = "least-connections",
        /// As `client-address`, and services with the same hosts give a client the same one.
        ClientHost = "client-host",
        /// The backends take turns, each as often as its weight says.
        RoundRobin = "round-robin",
        /// They take turns with each UDP datagram, also within a flow.
        EachDatagram = "each-datagram",
    }
}

words! {
    /// What a service does while all its backends with a weight are down.
    WhenAllDown {
        /// It uses all backends, because the check may be at fault.
        UseAll = "use-all",
        /// It rejects its clients.
        Reject = "reject",
    }
}

words! {
    /// What a backend must do to pass a probe.
    CheckKind {
        /// Accept a connection.
        Tcp = "tcp",
        /// Complete a TLS handshake, with any certificate.
        Tls = "tls",
        /// Answer a request with an expected status.
        Http = "http",
        /// Do the same over TLS.
        Https = "https",
        /// Answer a datagram.
        Udp = "udp",
    }
}

/// The health check of a service's backends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CheckConfig {
    /// What a backend must do.
    #[serde(default)]
    pub kind: CheckKind,
    /// The port of the probes, if it is not the backend's own.
    pub port: Option<u16>,
    /// The time from the start of one probe to that of the next.
    #[serde(default = "number::<2000>", deserialize_with = "duration::milliseconds")]
    pub interval_ms: u32,
    /// The time that a probe may take.
    #[serde(default = "number::<2000>", deserialize_with = "duration::milliseconds")]
    pub timeout_ms: u32,
    /// Passed probes in a row after which a backend is up.
    #[serde(default = "number::<2>")]
    pub rise: u32,
    /// Failed probes in a row after which a backend is down.
    #[serde(default = "number::<3>")]
    pub fall: u32,
    /// The path of an HTTP request; `/` without this key.
    pub path: Option<String>,
    /// The name in an HTTP request and in a TLS handshake.
    pub host: Option<String>,
    /// The HTTP statuses that pass; 200 to 399 without this key.
    pub status: Option<Statuses>,
    /// What the probe sends: a datagram, the beginning of a connection, or an HTTP body.
    pub send: Option<ProbeBytes>,
    /// What the answer must contain. For HTTP, that is its body.
    pub expect: Option<ProbeBytes>,
    /// Whether open TCP connections stay at a backend that is down, and get no reset.
    #[serde(default)]
    pub keeps_connections: bool,
    /// What the service does while all its backends are down.
    #[serde(default)]
    pub when_all_down: WhenAllDown,
    /// Whether a new backend gets no flows until it has passed a probe.
    #[serde(default, skip_serializing_if = "is_default")]
    pub starts_down: bool,
    /// The method of an HTTP request; GET without this key.
    pub method: Option<String>,
    /// Further lines of an HTTP request, each as `Name: value`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: Vec<String>,
    /// The version of a PROXY header. Probes of a backend's own port have that of the service.
    pub proxy_protocol: Option<ProxyVersion>,
}

impl CheckConfig {
    pub(super) fn needs_level_3(&self) -> Option<&'static str> {
        let has_bytes = self.send.is_some() || self.expect.is_some();
        let keys = [
            ("`starts_down`", self.starts_down),
            ("`check.method`", self.method.is_some()),
            ("`check.headers`", !self.headers.is_empty()),
            ("`check.proxy_protocol`", self.proxy_protocol.is_some()),
            ("`send` or `expect` over TCP", has_bytes && self.kind != CheckKind::Udp),
        ];
        keys.into_iter().find_map(|(key, is_used)| is_used.then_some(key))
    }

    /// Reads one line of `headers`.
    #[doc(hidden)]
    pub fn header(line: &str) -> Option<(http::HeaderName, http::HeaderValue)> {
        let (name, value) = line.split_once(':')?;
        Some((name.trim().parse().ok()?, value.trim().parse().ok()?))
    }
}

const fn number<const N: u32>() -> u32 {
    N
}

/// HTTP statuses, such as `200`, `"200-299, 401"` or `["2xx", 401]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statuses(Vec<RangeInclusive<u16>>);

impl Statuses {
    #[doc(hidden)]
    pub fn contains(&self, status: u16) -> bool {
        self.0.iter().any(|range| range.contains(&status))
    }
}

impl FromStr for Statuses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let range = |part: &str| {
            let (low, high) = part.split_once('-').unwrap_or((part, part));
            let low: u16 = low.trim().replace(['x', 'X'], "0").parse().ok()?;
            let high: u16 = high.trim().replace(['x', 'X'], "9").parse().ok()?;
            (200 <= low && low <= high && high <= 599).then_some(low..=high)
        };
        let parts = text.split(',').filter(|part| !part.trim().is_empty());
        let ranges: Option<Vec<_>> = parts.map(range).collect();
        ranges.filter(|ranges| !ranges.is_empty()).map(Self).ok_or_else(|| {
            format!("{text:?} is no list of statuses from 200 to 599, such as \"200-299, 401\"")
        })
    }
}

impl Serialize for Statuses {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.0.iter().map(|range| format!("{}-{}", range.start(), range.end())))
    }
}

impl<'de> Deserialize<'de> for Statuses {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let value = toml::Value::deserialize(from)?;
        let items = value.as_array().map_or(core::slice::from_ref(&value), Vec::as_slice);
        let text = |item: &toml::Value| item.as_str().map_or_else(|| item.to_string(), Into::into);
        items.iter().map(text).collect::<Vec<_>>().join(", ").parse().map_err(D::Error::custom)
    }
}

/// Bytes of a probe: a text, or `hex:` and two digits for each byte.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ProbeBytes(#[doc(hidden)] pub Vec<u8>);

impl TryFrom<String> for ProbeBytes {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let hex = text.split_once(':').filter(|(mark, _)| mark.eq_ignore_ascii_case("hex"));
        let Some((_, digits)) = hex else { return Ok(Self(text.into_bytes())) };
        let digits: Vec<_> = digits.chars().filter(|c| !c.is_whitespace() && *c != ':').collect();
        let byte =
            |pair: &[char]| Some((pair[0].to_digit(16)? * 16 + pair.get(1)?.to_digit(16)?) as u8);
        let bytes: Option<_> = digits.chunks(2).map(byte).collect();
        bytes.map(Self).ok_or("write two digits for each byte, as in \"hex: 00 ff\"")
    }
}

impl fmt::Display for ProbeBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("hex:")?;
        self.0.iter().try_for_each(|byte| write!(f, " {byte:02x}"))
    }
}

impl Serialize for ProbeBytes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl BalancingMethod {
    /// Whether all flows of a client's address get one backend.
    pub(crate) const fn keeps_clients(self) -> bool {
        matches!(self, Self::ClientAddress | Self::ClientHost)
    }
}

impl ChainConfig {
    /// Whether nodes open connections of their own for this chain.
    #[doc(hidden)]
    pub fn contacts_servers(&self) -> bool {
        self.fetches() || self.contacted_servers().next().is_some()
    }

    /// Returns the checked backends. The settings do not name the addresses of other servers.
    #[doc(hidden)]
    pub fn contacted_servers(&self) -> impl Iterator<Item = Endpoint> {
        let checked = self.services().iter().filter_map(|it| Some((it, it.check.as_ref()?)));
        checked.flat_map(|(service, check)| {
            service.backends.iter().map(|it| {
                let port = it.check_port.or(check.port).unwrap_or(it.endpoint.port());
                Endpoint::new(it.endpoint.ip(), port)
            })
        })
    }
}

impl ServiceConfig {
    /// Explains changes of the method, the check and similar keys to operators.
    pub(crate) fn effects_on_choices(&self, old: &Self) -> impl Iterator<Item = String> {
        let Self { address, method, .. } = self;
        let method = (*method != old.method).then(|| {
            let spreads = [*method, old.method].contains(&BalancingMethod::EachDatagram);
            let effect = if spreads { "follow it too" } else { "keep their backends" };
            format!("method of {address}: {}; open flows {effect}", method.name())
        });
        let check = match (&old.check, &self.check) {
            _ if self.starts_down() && !old.starts_down() => {
                Some("backends get new flows once they pass a probe; open flows go on")
            }
            (None, Some(_)) => Some("added; backends count as up until they fail it"),
            (Some(_), None) => Some("removed; all backends count as up"),
            (old, new) => (old != new).then_some("changed; verdicts stay until it finds others"),
        };
        let keys = [
            ("proxy_protocol", self.proxy_protocol != old.proxy_protocol),
            ("retries", self.retries != old.retries),
            ("all_backups", self.all_backups != old.all_backups),
            ("slow_start_s", self.slow_start_s != old.slow_start_s),
            ("affinity_s", self.affinity_s != old.affinity_s),
        ];
        let changed = keys.into_iter().filter(|(_, is_changed)| *is_changed);
        let check = check.map(|effect| format!("check of {address}: {effect}"));
        let others =
            changed.map(move |(key, _)| format!("{key} of {address}: new flows follow it"));
        let ports = (self.ports != old.ports).then(|| {
            format!("ports of {address}: {}; flows of removed ones are cut", self.written_address())
        });
        let first = (*address != old.address).then(|| {
            format!("WARNING: {address} is another first port: limits and verdicts start anew")
        });
        ports.into_iter().chain(first).chain(method).chain(check).chain(others)
    }
}
