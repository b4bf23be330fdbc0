//! Where a node keeps its NAT records, for how long, and which collectors get them.

use crate::config::node::{NodeConfigError, range};
use core::fmt;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;

/// Longest retention: ten years.
const RETENTION_DAYS_MAX: u32 = 3_660;
/// Each collector has a thread.
const COLLECTORS_MAX: usize = 8;

/// The table `nat-records` of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct NatRecordsConfig {
    /// The directory of the daily files.
    pub directory: PathBuf,
    /// Days after which a file is deleted. Laws differ, so there is no default.
    pub retention_days: u32,
    /// The collectors that get the records of the files.
    #[serde(default, rename = "collector", skip_serializing_if = "Vec::is_empty")]
    pub collectors: Vec<CollectorConfig>,
}

/// A receiver of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct CollectorConfig {
    /// What the collector reads.
    pub format: ExportFormat,
    /// Where it listens.
    pub address: SocketAddr,
    /// How the records reach it.
    #[serde(default)]
    pub transport: ExportTransport,
}

/// The form of exported records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ExportFormat {
    /// RFC 7011, with the events of RFC 8158.
    Ipfix,
    /// RFC 3954, with the same fields.
    Netflow9,
    /// RFC 5424.
    Syslog,
}

/// The protocol that carries exported records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ExportTransport {
    /// Datagrams.
    #[default]
    Udp,
    /// One connection.
    Tcp,
}

impl fmt::Display for CollectorConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = format!("{:?}-{:?}", self.format, self.transport).to_lowercase();
        write!(f, "{name}-{}", self.address)
    }
}

impl NatRecordsConfig {
    /// Records in a directory, without collectors.
    #[must_use]
    pub const fn new(directory: PathBuf, retention_days: u32) -> Self {
        Self { directory, retention_days, collectors: Vec::new() }
    }

    pub(super) fn check(&self) -> Result<(), NodeConfigError> {
        if !(1..=RETENTION_DAYS_MAX).contains(&self.retention_days) {
            let expected = format!("from 1 to {RETENTION_DAYS_MAX}");
            return Err(range("nat-records.retention-days", &self.retention_days, &expected));
        }
        if self.collectors.len() > COLLECTORS_MAX {
            let found = format!("a list of {}", self.collectors.len());
            let expected = format!("at most {COLLECTORS_MAX} collectors");
            return Err(range("nat-records.collector", &found, &expected));
        }
        for (at, collector) in self.collectors.iter().enumerate() {
            let CollectorConfig { format, address, transport } = *collector;
            if (format, transport) == (ExportFormat::Netflow9, ExportTransport::Tcp) {
                let expected = "udp for NetFlow 9, whose messages have no length";
                return Err(range("nat-records.collector.transport", &"tcp", expected));
            }
            let expected = if address.port() == 0 || address.ip().is_unspecified() {
                "the address and the port of the collector"
            } else if self.collectors[..at].contains(collector) {
                "in the list only once"
            } else {
                continue;
            };
            return Err(range("nat-records.collector.address", &address, expected));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_wrong_setting() {
        let one = "{ format = 'ipfix', address = '127.0.0.1:4739' }";
        for (days, collectors, said) in [
            (0, String::new(), "retention-days"),
            (1, format!("{one}, {one}"), "only once"),
            (1, one.replace("4739", "0"), "the port of the collector"),
            (1, one.replace("'ipfix'", "'netflow9', transport = 'tcp'"), "udp for NetFlow 9"),
        ] {
            let keys =
                format!("directory = 'd'\nretention-days = {days}\ncollector = [{collectors}]");
            let error = toml::from_str::<NatRecordsConfig>(&keys).unwrap().check().unwrap_err();
            assert!(error.to_string().contains(said), "{error}");
        }
    }
}
