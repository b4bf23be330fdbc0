//! Host names in `listen` and `seeds`, where a configuration may also contain addresses.
//!
//! The address of a name may change, so callers resolve the name whenever they need the address.
//! This module only separates names from addresses.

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
}

impl HostNames {
    /// Removes the host names from a document, so that only addresses remain.
    pub(crate) fn take_out(document: &mut DeTable<'_>) -> Self {
        let mut names = Self::default();
        if let Some(listen) = document.get_mut("listen")
            && let Some(name) = name_of(listen.get_ref())
        {
            let no_address = SocketAddr::from(([0; 4], name.port));
            *listen.get_mut() = DeValue::String(no_address.to_string().into());
            names.listen = Some(name);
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

    fn take_seeds(&mut self, seeds: &mut DeArray<'_>) {
        let (names, others): (Vec<_>, Vec<_>) =
            seeds.iter().cloned().partition(|seed| name_of(seed.get_ref()).is_some());
        self.seeds.extend(names.iter().filter_map(|seed| name_of(seed.get_ref())));
        *seeds = others.into_iter().collect();
    }

    /// Inserts the names at their original places.
    pub(crate) fn put_back(&self, document: &mut toml::Table) {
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
