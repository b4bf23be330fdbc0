//! Selects the mappings of a NAT among the entries of a table.

use crate::functions::nat::mapping::Mapping;
use crate::nf::state_key::{self, KeyKind};
use nearstate_placement::steering::ip_protocol::has_ports;
use nearstate_store::{Endpoint, Key, Value};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The mappings to list. The default lists all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MappingFilter {
    /// Only mappings of this inside address.
    pub inside: Option<IpAddr>,
    /// Only mappings with this external address.
    pub external: Option<IpAddr>,
    /// Only mappings with this external port.
    pub external_port: Option<u16>,
}

/// The endpoints of a mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MappingEnds {
    /// The inside endpoint.
    pub inside: Endpoint,
    /// The endpoint under which the outside sees it.
    pub external: Endpoint,
    /// The only remote host that the mapping is for, if it has one.
    pub remote: Option<IpAddr>,
}

impl MappingFilter {
    /// Returns the mapping in an entry, if the entry has one that passes the filter.
    #[must_use]
    pub fn select(&self, key: &Key, value: &Value) -> Option<MappingEnds> {
        let (first, second) = key.ends();
        let (inside, remote) = match KeyKind::of(key)? {
            KeyKind::NatOut => (first, state_key::remote_of(key).map(|remote| remote.ip())),
            KeyKind::BalanceReply if !has_ports(key.protocol()) => (second, Some(first.ip())),
            _ => return None,
        };
        let external = Mapping::decode(value).to;
        let passes = self.inside.is_none_or(|wanted| wanted == inside.ip())
            && self.external.is_none_or(|wanted| wanted == external.ip())
            && self.external_port.is_none_or(|wanted| wanted == external.port);
        passes.then_some(MappingEnds { inside, external, remote })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::TenantId;

    const INSIDE: Endpoint = Endpoint::v4([10, 0, 0, 1], 4000);
    const EXTERNAL: Endpoint = Endpoint::v4([198, 19, 0, 1], 2050);

    #[test]
    fn a_filter_compares_addresses_and_the_external_port() {
        let key = state_key::nat_out(TenantId(0), 17, INSIDE);
        let mut value = [0; 64];
        value[..18].copy_from_slice(&EXTERNAL.to_bytes());
        let value = Value::from_bytes(&value);
        let other = Some(IpAddr::from([192, 0, 2, 1]));
        let exact = MappingFilter {
            inside: Some(INSIDE.ip()),
            external: Some(EXTERNAL.ip()),
            external_port: Some(EXTERNAL.port),
        };
        for (filter, passes) in [
            (exact, true),
            (MappingFilter { external_port: None, ..exact }, true),
            (MappingFilter { inside: other, ..exact }, false),
            (MappingFilter { external: other, ..exact }, false),
            (MappingFilter { external_port: Some(2051), ..exact }, false),
        ] {
            assert_eq!(filter.select(&key, &value).is_some(), passes, "{filter:?}");
        }
    }
}
