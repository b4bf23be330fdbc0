//! The keys of `[chain.nat]` that choose a flow's external endpoint: `mapping`, and named pools.

use super::{AddressRange, ChainConfig, NatConfig};
use crate::config::address_plan::{Addresses, addresses_of};
use crate::config::address_range::{self, covering};
use nearstate_store::pools::pool_set::ADDRESSES_OF_ALL_MAX;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Which flows share an external endpoint (RFC 4787 section 4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum NatMapping {
    /// An inside endpoint has one external port for all destinations, and has it alone.
    #[default]
    EndpointIndependent,
    /// Each connection has a mapping, so one external port serves many destinations.
    AddressAndPortDependent,
}

impl NatMapping {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// External addresses that only the selected flows get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct NatPoolConfig {
    /// The name in messages.
    pub name: String,
    /// The addresses. They are also among those of the NAT.
    #[serde(deserialize_with = "address_range::list")]
    pub addresses: Vec<AddressRange>,
    /// Rules without their action, such as `out any from @billing`.
    #[serde(rename = "match")]
    pub selectors: Vec<String>,
}

/// Returns the addresses of a list. One more than the limit is enough for its error.
pub(crate) fn listed(ranges: &[AddressRange]) -> Addresses {
    addresses_of(ranges).take(ADDRESSES_OF_ALL_MAX + 1).collect()
}

impl Serialize for NatConfig {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        // A pool that an operator removes from this text must take its addresses along.
        let named = self.named_addresses();
        let mut written = self.clone();
        if !named.is_empty() {
            written.addresses = covering(&(&listed(&self.addresses) - &named));
        }
        Self::serialize(&written, to)
    }
}

impl<'de> Deserialize<'de> for NatConfig {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // Grants, routes and the tables of ports then need to know nothing of named pools.
        let mut section = Self::deserialize(from)?;
        let named = section.named_addresses();
        if !named.is_empty() {
            section.addresses = covering(&(&listed(&section.addresses) | &named));
        }
        Ok(section)
    }
}

impl NatConfig {
    /// Returns the addresses of all named pools.
    pub(crate) fn named_addresses(&self) -> Addresses {
        let all = self.pools.iter().flat_map(|pool| addresses_of(&pool.addresses));
        all.take(ADDRESSES_OF_ALL_MAX + 1).collect()
    }
}

impl ChainConfig {
    /// Whether the NAT44 has a mapping for each connection.
    #[doc(hidden)]
    #[must_use]
    pub fn maps_connections(&self) -> bool {
        self.nat.as_ref().is_some_and(|nat| nat.mapping == NatMapping::AddressAndPortDependent)
    }

    /// Returns the named pools for which the shards need rows of their own.
    pub(crate) fn pools_with_rows(&self) -> &[NatPoolConfig] {
        self.nat.as_ref().filter(|_| !self.maps_connections()).map_or(&[], |nat| &nat.pools)
    }
}
