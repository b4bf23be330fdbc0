//! The settings by which steering selects a branch: services, source NAT and ranges of ports.

use super::ChainConfig;
use crate::config::address_plan::all_mappings;
use core::net::IpAddr;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

impl ChainConfig {
    pub(crate) const fn has_nat(&self) -> bool {
        self.nat.is_some() || self.nat64.is_some()
    }

    pub(crate) fn has_source_nat(&self) -> bool {
        self.services().iter().any(|service| !service.source_nat.is_empty())
    }

    pub(super) fn has_port_ranges(&self) -> bool {
        all_mappings(self).any(|mapping| mapping.further_ports > 0)
    }
}

/// Reads a list of addresses, or a text with one or more.
pub(super) fn addresses<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<IpAddr>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "give one address or a list, such as [\"10.0.0.1\"]")]
    enum Texts {
        One(String),
        Many(Vec<String>),
    }
    let text = match Texts::deserialize(from)? {
        Texts::One(text) => text,
        Texts::Many(texts) => texts.join(","),
    };
    let wrong = |word| D::Error::custom(format!("'{word}' is no single address, such as 10.0.0.1"));
    let words = text.split(',').flat_map(str::split_whitespace);
    words.map(|word| word.parse().map_err(|_| wrong(word))).collect()
}
