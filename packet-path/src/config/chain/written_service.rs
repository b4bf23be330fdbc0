//! A service as a file has it: with a list of ports, and with backends by address or by name.

use super::service::{NamedBackend, is_default, weight};
use super::{
    BackendConfig, BalancingMethod, CheckConfig, ItemName, ProxyVersion, ServiceConfig,
    ServiceProtocol, branches,
};
use crate::config::host_names::HostName;
use crate::duration;
use crate::nf::rules::Element;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use core::ops::RangeInclusive;
use serde::{Deserialize, Serialize};

/// Most ports and ranges in the list of a service.
const RANGES_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct ServiceConfig")]
pub(super) struct WrittenService {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<ItemName>,
    protocol: ServiceProtocol,
    address: Ports,
    backends: Vec<WrittenBackend>,
    #[serde(default, skip_serializing_if = "is_default")]
    method: BalancingMethod,
    #[serde(default, skip_serializing_if = "is_default")]
    check: Option<CheckConfig>,
    #[serde(default, deserialize_with = "branches::addresses", skip_serializing_if = "is_default")]
    source_nat: Vec<IpAddr>,
    #[serde(default, skip_serializing_if = "is_default")]
    proxy_protocol: Option<ProxyVersion>,
    #[serde(default, skip_serializing_if = "is_default")]
    retries: u8,
    #[serde(default, skip_serializing_if = "is_default")]
    all_backups: bool,
    #[serde(default, deserialize_with = "duration::seconds", skip_serializing_if = "is_default")]
    slow_start_s: u32,
    #[serde(default, deserialize_with = "duration::seconds", skip_serializing_if = "is_default")]
    affinity_s: u32,
}

/// An address with a port, or with a list such as `80,443,8000-8099`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct Ports {
    first: SocketAddr,
    all: Vec<RangeInclusive<u16>>,
}

impl TryFrom<String> for Ports {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let address = |text: &str| text.parse::<SocketAddr>().map_err(|it| it.to_string());
        let Some((host, list)) = text.rsplit_once(':').filter(|it| it.1.contains([',', '-']))
        else {
            return Ok(Self { first: address(&text)?, all: Vec::new() });
        };
        let range = |word: &str| match word.trim().parse() {
            Ok(Element::Ports { first, last }) => Ok(first..=last),
            _ => Err(format!("{word:?} is no port from 1 to 65535, and no range such as 80-89")),
        };
        let all: Vec<_> = list.split(',').map(range).collect::<Result<_, _>>()?;
        if all.len() > RANGES_MAX {
            return Err(format!("a service has at most {RANGES_MAX} ports and ranges: join some"));
        }
        Ok(Self { first: address(&format!("{host}:{}", all[0].start()))?, all })
    }
}

impl From<Ports> for String {
    fn from(Ports { first, all }: Ports) -> Self {
        let text = first.to_string();
        let range = |it: &RangeInclusive<u16>| {
            Element::Ports { first: *it.start(), last: *it.end() }.to_string()
        };
        match text.rsplit_once(':').filter(|_| !all.is_empty()) {
            Some((host, _)) => {
                format!("{host}:{}", Vec::from_iter(all.iter().map(range)).join(","))
            }
            None => text,
        }
    }
}

/// The value of a backend's key `endpoint`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[doc(hidden)]
pub enum BackendEnd {
    Endpoint(SocketAddr),
    Address(IpAddr),
    Name { host: String, port: Option<u16> },
}

impl TryFrom<String> for BackendEnd {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if let Ok(endpoint) = text.parse() {
            return Ok(Self::Endpoint(endpoint));
        }
        // IPv6 needs its brackets, or a port would pass for a part of the address.
        let with_port = format!("{text}:1");
        if let Ok(endpoint) = with_port.parse::<SocketAddr>() {
            return Ok(Self::Address(endpoint.ip()));
        }
        let has_port = text.contains(':');
        match if has_port { &text } else { &with_port }.to_ascii_lowercase().parse() {
            // To HAProxy a sign means an offset.
            Ok(HostName { host, port }) if !text.contains('+') => {
                Ok(Self::Name { host, port: has_port.then_some(port) })
            }
            _ => Err(format!(
                "{text:?} is no backend: write \"10.0.0.5:80\", \"[2001:db8::5]:80\" or \
                 \"web.example.com:80\", or leave the port out to keep that of the service"
            )),
        }
    }
}

impl core::str::FromStr for BackendEnd {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.to_owned().try_into()
    }
}

impl fmt::Display for BackendEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Endpoint(endpoint) => endpoint.fmt(f),
            Self::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
            Self::Address(address) => address.fmt(f),
            Self::Name { host, port: Some(port) } => write!(f, "{host}:{port}"),
            Self::Name { host, port: None } => f.write_str(host),
        }
    }
}

impl From<BackendEnd> for String {
    fn from(end: BackendEnd) -> Self {
        end.to_string()
    }
}

/// An entry of a service's list `backends`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct BackendConfig")]
#[doc(hidden)]
pub struct WrittenBackend {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<ItemName>,
    pub endpoint: BackendEnd,
    #[serde(default = "weight")]
    pub weight: u16,
    #[serde(default, skip_serializing_if = "is_default")]
    pub backup: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub check_port: Option<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_connections: Option<u32>,
}

impl ServiceConfig {
    /// Returns the address with all ports.
    #[doc(hidden)]
    pub fn written_address(&self) -> String {
        Ports { first: self.address, all: self.ports.clone() }.into()
    }

    /// Returns how a file names the backend with this endpoint.
    #[doc(hidden)]
    pub const fn written_end(&self, endpoint: SocketAddr) -> BackendEnd {
        match self.keeps_port && endpoint.port() == self.address.port() {
            true => BackendEnd::Address(endpoint.ip()),
            false => BackendEnd::Endpoint(endpoint),
        }
    }

    /// Returns the list of backends as a file has it.
    #[doc(hidden)]
    pub fn written_backends(&self) -> Vec<WrittenBackend> {
        let written = |endpoint, it: &BackendConfig| {
            let BackendConfig { name, weight, backup, check_port, max_connections, .. } = *it;
            WrittenBackend { name, endpoint, weight, backup, check_port, max_connections }
        };
        let fixed = self.backends.iter().filter(|it| it.of_name.is_none());
        let mut all = Vec::from_iter(fixed.map(|it| written(self.written_end(it.endpoint), it)));
        for NamedBackend { host, at, template } in &self.named_backends {
            let port = (!self.keeps_port).then_some(template.endpoint.port());
            let end = BackendEnd::Name { host: host.clone(), port };
            all.insert(all.len().min(*at), written(end, template));
        }
        all
    }

    fn add_written(&mut self, at: usize, written: WrittenBackend) {
        let WrittenBackend { name, endpoint, weight, backup, check_port, max_connections } =
            written;
        let own_port = self.address.port();
        let with = |endpoint, of_name| BackendConfig {
            name,
            endpoint,
            weight,
            backup,
            check_port,
            max_connections,
            of_name,
        };
        match endpoint {
            BackendEnd::Endpoint(endpoint) => self.backends.push(with(endpoint, None)),
            BackendEnd::Address(host) => self.backends.push(with((host, own_port).into(), None)),
            BackendEnd::Name { host, port } => {
                let endpoint = (Ipv4Addr::UNSPECIFIED, port.unwrap_or(own_port)).into();
                let template = with(endpoint, Some(self.named_backends.len()));
                self.named_backends.push(NamedBackend { host, at, template });
            }
        }
    }
}

impl TryFrom<WrittenService> for ServiceConfig {
    type Error = String;

    fn try_from(written: WrittenService) -> Result<Self, String> {
        let lacks_port = |it: &WrittenBackend| {
            matches!(it.endpoint, BackendEnd::Address(_) | BackendEnd::Name { port: None, .. })
        };
        let without = written.backends.iter().find(|it| lacks_port(it));
        if let Some(one) = without.filter(|_| !written.backends.iter().all(lacks_port)) {
            let end = &one.endpoint;
            return Err(format!("the backend {end} has no port: give one to all, or to none"));
        }
        let mut service = Self {
            name: written.name,
            ports: written.address.all,
            keeps_port: without.is_some(),
            method: written.method,
            check: written.check,
            source_nat: written.source_nat,
            proxy_protocol: written.proxy_protocol,
            retries: written.retries,
            all_backups: written.all_backups,
            slow_start_s: written.slow_start_s,
            affinity_s: written.affinity_s,
            ..Self::new(written.protocol, written.address.first, Vec::new())
        };
        written.backends.into_iter().enumerate().for_each(|(at, it)| service.add_written(at, it));
        Ok(service)
    }
}

impl From<ServiceConfig> for WrittenService {
    fn from(service: ServiceConfig) -> Self {
        Self {
            name: service.name,
            protocol: service.protocol,
            backends: service.written_backends(),
            address: Ports { first: service.address, all: service.ports },
            method: service.method,
            check: service.check,
            source_nat: service.source_nat,
            proxy_protocol: service.proxy_protocol,
            retries: service.retries,
            all_backups: service.all_backups,
            slow_start_s: service.slow_start_s,
            affinity_s: service.affinity_s,
        }
    }
}
