//! A service of the load balancer, and its backends.

use super::written_service::WrittenService;
use super::{BalancingMethod, ChainConfig, CheckConfig, CheckKind, ItemName};
use crate::packet::proxy_header::ProxyVersion;
use core::net::{IpAddr, SocketAddr};
use core::ops::RangeInclusive;
use serde::{Deserialize, Serialize};

/// A service of the load balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "WrittenService", into = "WrittenService")]
pub struct ServiceConfig {
    /// Its name.
    pub name: Option<ItemName>,
    /// The transport protocol.
    pub protocol: ServiceProtocol,
    /// The virtual endpoint, such as `203.0.113.80:443`. Of several ports it has the first.
    pub address: SocketAddr,
    /// All ports, if there are several.
    #[doc(hidden)]
    pub ports: Vec<RangeInclusive<u16>>,
    /// Whether flows keep their port. The backends then have that of `address` here.
    #[doc(hidden)]
    pub keeps_port: bool,
    /// [`ChainConfig::feed`] adds their addresses to `backends`.
    #[doc(hidden)]
    pub named_backends: Vec<NamedBackend>,
    /// The backends that serve it.
    pub backends: Vec<BackendConfig>,
    /// How a new flow gets its backend.
    pub method: BalancingMethod,
    /// The health check of the backends.
    pub check: Option<CheckConfig>,
    /// The addresses that backends see in place of the clients'. Without any they see the clients.
    pub source_nat: Vec<IpAddr>,
    /// The version of the PROXY header that tells backends the client's address.
    pub proxy_protocol: Option<ProxyVersion>,
    /// How many other backends a connection tries if one refuses or ignores its SYN.
    pub retries: u8,
    /// Whether all backups stand in together. Otherwise only the first that is up does.
    pub all_backups: bool,
    /// The time in which a backend that is new or up again reaches its weight.
    pub slow_start_s: u32,
    /// How long after its last new flow a client's address keeps its backend.
    pub affinity_s: u32,
}

impl ServiceConfig {
    /// Creates a service with the defaults of all other keys.
    #[must_use]
    pub fn new(
        protocol: ServiceProtocol,
        address: SocketAddr,
        backends: Vec<BackendConfig>,
    ) -> Self {
        Self {
            name: None,
            protocol,
            address,
            ports: Vec::new(),
            keeps_port: false,
            named_backends: Vec::new(),
            backends,
            method: BalancingMethod::default(),
            check: None,
            source_nat: Vec::new(),
            proxy_protocol: None,
            retries: 0,
            all_backups: false,
            slow_start_s: 0,
            affinity_s: 0,
        }
    }

    /// Returns the check of one backend, with its port and its PROXY header decided.
    #[doc(hidden)]
    pub fn check_of(&self, backend: &BackendConfig) -> Option<CheckConfig> {
        let mut check = self.check.clone()?;
        check.port = backend.check_port.or(check.port);
        let has_own_port = check.port.is_some_and(|port| port != backend.endpoint.port());
        if !has_own_port && check.kind != CheckKind::Udp {
            check.proxy_protocol = check.proxy_protocol.or(self.proxy_protocol);
        }
        Some(check)
    }

    /// Whether a backend gets no flows before it has passed a probe.
    #[doc(hidden)]
    pub fn starts_down(&self) -> bool {
        self.check.as_ref().is_some_and(|check| check.starts_down)
    }

    /// Returns the backends, and one without an address for each name.
    pub(crate) fn listed(&self) -> impl Iterator<Item = &BackendConfig> {
        self.backends.iter().chain(self.named_backends.iter().map(|it| &it.template))
    }

    /// Whether a backend has a limit of connections.
    #[doc(hidden)]
    pub fn has_limits(&self) -> bool {
        self.listed().any(|it| it.max_connections.is_some())
    }

    /// Returns the first key that nodes below level 3 cannot read.
    #[doc(hidden)]
    pub fn needs_level_3(&self) -> Option<&'static str> {
        let keys = [
            ("the method client-host", self.method == BalancingMethod::ClientHost),
            ("the method round-robin", self.method == BalancingMethod::RoundRobin),
            ("the method each-datagram", self.method == BalancingMethod::EachDatagram),
            ("`proxy_protocol`", self.proxy_protocol.is_some()),
            ("`max_connections`", self.has_limits()),
            ("a service with several ports", !self.ports.is_empty()),
            ("a backend without a port", self.keeps_port),
            ("a backend with a name", !self.named_backends.is_empty()),
            ("`retries`", self.retries > 0),
            ("`backup`", self.all_backups || self.backends.iter().any(|it| it.backup)),
            ("`check_port`", self.backends.iter().any(|it| it.check_port.is_some())),
            ("`slow_start_s`", self.slow_start_s > 0),
            ("`affinity_s`", self.affinity_s > 0),
        ];
        let own = keys.into_iter().find_map(|(key, is_used)| is_used.then_some(key));
        own.or_else(|| self.check.as_ref()?.needs_level_3())
    }
}

/// The protocol of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceProtocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl ServiceProtocol {
    /// Returns the name in configurations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        }
    }

    /// Returns the IP protocol number.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }
}

/// A backend of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackendConfig {
    /// Its name within the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<ItemName>,
    /// The endpoint that the backend listens on.
    pub endpoint: SocketAddr,
    /// The backend's weight relative to the others. 0 drains it.
    #[serde(default = "weight")]
    pub weight: u16,
    /// Whether it gets new flows only while all other backends are down or drained.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backup: bool,
    /// The port of its probes, in place of that of the check.
    #[serde(default, skip_serializing_if = "is_default")]
    pub check_port: Option<u16>,
    /// Its most open connections through this service, at all nodes together.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_connections: Option<u32>,
    /// The position of the name that has this address, among those of the service.
    #[doc(hidden)]
    #[serde(skip)]
    pub of_name: Option<usize>,
}

/// A name in DNS. Each of its addresses is a backend.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct NamedBackend {
    /// In small letters.
    pub host: String,
    /// Its position in the written list.
    pub at: usize,
    /// Has all but the address.
    pub template: BackendConfig,
}

pub(super) const fn weight() -> u16 {
    1
}

/// Nodes of earlier releases cannot read newer keys, so their defaults are not written.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl BackendConfig {
    /// Creates a backend with the defaults of all other keys.
    #[must_use]
    pub const fn new(endpoint: SocketAddr, weight: u16) -> Self {
        Self {
            name: None,
            endpoint,
            weight,
            backup: false,
            check_port: None,
            max_connections: None,
            of_name: None,
        }
    }
}

impl ChainConfig {
    /// Returns the first of these hosts that would lose its address to a service or to source NAT.
    #[doc(hidden)]
    pub fn displaced_host(&self, mut hosts: impl Iterator<Item = IpAddr>) -> Option<IpAddr> {
        let takes =
            |it: &ServiceConfig, host| it.address.ip() == host || it.source_nat.contains(&host);
        hosts.find(|host| self.services().iter().any(|service| takes(service, *host)))
    }

    /// Returns the first setting that a router with one interface cannot serve.
    #[doc(hidden)]
    pub fn needs_two_sides(&self) -> Option<&'static str> {
        let shows_clients = self.services().iter().any(|it| it.source_nat.is_empty());
        let is_service = |host| self.services().iter().any(|it| it.address.ip() == host);
        let mut backends = self.services().iter().flat_map(|it| &it.backends);
        let reasons = [
            ("a NAT", self.nat.is_some() || self.nat64.is_some()),
            ("a zone or an uplink", !self.zones.is_empty() || !self.uplinks.is_empty()),
            ("a chain without `load-balancer`", self.load_balancer.is_none()),
            ("a service without `source_nat`", shows_clients),
            (
                "a service at the address of a backend",
                backends.any(|it| is_service(it.endpoint.ip())),
            ),
        ];
        reasons.into_iter().find_map(|(reason, applies)| applies.then_some(reason))
    }
}
