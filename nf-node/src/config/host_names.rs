//! Host names in `listen` and `seeds`, where a configuration may also contain addresses.
//!
//! The address of a name may change, so callers resolve the name whenever they need the address.
//! This module only separates names from addresses.

use crate::config::local_network::LocalNetwork;
use core::fmt;
use core::str::FromStr;
use std::net::SocketAddr;
use toml::de::{DeArray, DeTable, DeValue};

/// The largest length of a host name, and of one of its labels, in bytes (RFC 1035 section 2.3.4).
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A host name and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostName {
    /// The name, such as `node1.example.com`.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// The error for text that is not a host name with a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoHostName;

impl FromStr for HostName {
    type Err = NoHostName;

    fn from_str(text: &str) -> Result<Self, NoHostName> {
        let (host, port) = text.rsplit_once(':').ok_or(NoHostName)?;
        let is_label = |label: &str| {
            let is_known = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
            (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_known)
        };
        // The last label of a name contains a letter (RFC 3696 section 2). Otherwise the text is a
        // wrong address.
        let name = host.strip_suffix('.').unwrap_or(host);
        let last = name.rsplit('.').next().unwrap_or_default();
        let is_name = name.len() <= HOST_BYTES_MAX
            && name.split('.').all(is_label)
            && last.bytes().any(|byte| byte.is_ascii_alphabetic());
        let port = port.parse().map_err(|_| NoHostName)?;
        is_name.then(|| Self { host: host.to_owned(), port }).ok_or(NoHostName)
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The host names of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostNames {
    /// The name in `listen`.
    pub listen: Option<HostName>,
    /// The names in `seeds`. The addresses there stay in the configuration.
    pub seeds: Vec<HostName>,
    /// The subnet or interface in `listen`, until the node has looked for its address there.
    pub listen_network: Option<LocalNetwork>,
}

impl HostNames {
    /// Removes the host names from a document, so that only addresses remain.
    pub(crate) fn take_out(document: &mut DeTable<'_>) -> Self {
        let mut names = Self::default();
        if let Some(DeValue::String(listen)) = document.get_mut("listen").map(|it| it.get_mut())
            && let Some(port) = names.take_listen(listen)
        {
            *listen = SocketAddr::from(([0; 4], port)).to_string().into();
        }
        if let Some(DeValue::Table(start)) = document.get_mut("start").map(|it| it.get_mut()) {
            for (_, way) in start.iter_mut() {
                if let DeValue::Table(way) = way.get_mut()
                    && let Some(DeValue::Array(seeds)) =
                        way.get_mut("seeds").map(|seeds| seeds.get_mut())
                {
                    names.take_seeds(seeds);
                }
            }
        }
        names
    }

    /// Takes the name or the network in `listen`, if it has one, and returns its port.
    fn take_listen(&mut self, text: &str) -> Option<u16> {
        if let Some((network, port)) = LocalNetwork::with_port(text) {
            self.listen_network = Some(network);
            return Some(port);
        }
        Some(self.listen.insert(text.parse().ok()?).port)
    }

    /// Whether `listen` is an address, and no name or network.
    pub(crate) const fn has_listen_address(&self) -> bool {
        self.listen.is_none() && self.listen_network.is_none()
    }

    fn take_seeds(&mut self, seeds: &mut DeArray<'_>) {
        let (names, others): (Vec<_>, Vec<_>) =
            seeds.iter().cloned().partition(|seed| name_of(seed.get_ref()).is_some());
        self.seeds.extend(names.iter().filter_map(|seed| name_of(seed.get_ref())));
        *seeds = others.into_iter().collect();
    }

    /// Inserts the names at their original places. `port` is that of `listen`.
    pub(crate) fn put_back(&self, document: &mut toml::Table, port: u16) {
        if let Some(network) = &self.listen_network {
            document.insert("listen".to_owned(), format!("{network}:{port}").into());
        }
        if let Some(listen) = &self.listen {
            document.insert("listen".to_owned(), listen.to_string().into());
        }
        let Some(toml::Value::Table(start)) = document.get_mut("start") else { return };
        for (_, way) in start.iter_mut() {
            let Some(way) = way.as_table_mut().filter(|_| !self.seeds.is_empty()) else { continue };
            let seeds = way.entry("seeds").or_insert_with(|| toml::Value::Array(Vec::new()));
            if let toml::Value::Array(seeds) = seeds {
                seeds.extend(self.seeds.iter().map(|seed| seed.to_string().into()));
            }
        }
    }
}

fn name_of(value: &DeValue<'_>) -> Option<HostName> {
    match value {
        DeValue::String(text) => text.parse().ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_distinguished_from_addresses_and_invalid_text() {
        for good in ["node1:7001", "n-1.example.com:0", "localhost:7001", "my_node.lan.:65535"] {
            let name: HostName = good.parse().unwrap();
            assert_eq!(name.to_string(), good);
        }
        let long = format!("{}:1", "a".repeat(64));
        for wrong in [
            "node1",
            "7001",
            "*:7001",
            ":7001",
            "::1:7001",
            "[::1]:7001",
            "192.0.2.1:7001",
            "192.0.2.300:7001",
            "node1:70010",
            "node1:",
            "a..b:1",
            "no de:1",
            &long,
        ] {
            assert_eq!(wrong.parse::<HostName>(), Err(NoHostName), "{wrong}");
        }
    }
}
