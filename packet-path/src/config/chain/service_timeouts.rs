//! The tables `[[chain.service_timeout]]`: shorter lifetimes for the flows to one service.

use super::ServiceProtocol;
use crate::duration;
use crate::packet::prefix::Prefix;
use serde::{Deserialize, Deserializer, Serialize};

/// Shorter lifetimes for the flows to one port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ServiceTimeoutConfig {
    /// The transport protocol.
    pub protocol: ServiceProtocol,
    /// The port of the servers.
    pub port: u16,
    /// The addresses of the servers. An empty list stands for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<Prefix>,
    /// The lifetime of a UDP flow or an established TCP connection.
    #[serde(default, deserialize_with = "seconds", skip_serializing_if = "Option::is_none")]
    pub idle_s: Option<u32>,
    /// The lifetime of a TCP connection that opens, is closed or was reset.
    #[serde(default, deserialize_with = "seconds", skip_serializing_if = "Option::is_none")]
    pub transitory_s: Option<u32>,
}

fn seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    duration::seconds(from).map(Some)
}
