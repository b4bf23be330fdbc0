//! Describes the entries of mappings to operators.

use crate::functions::nat::mapping::{Grant, Mapping};
use crate::nf::state_key::{KeyKind, remote_words};
use nearstate_store::{Key, Value};

/// Describes an entry of a mapping, or its absence, to operators.
pub(crate) fn describe(key: &Key, value: Option<&Value>) -> String {
    let end = format!("{}{}", key.ends().0, remote_words(key));
    let mapping = value.map(Mapping::decode);
    let is_out = KeyKind::of(key) == Some(KeyKind::NatOut);
    match (is_out, mapping) {
        (true, Some(Mapping { to, pool, life, .. })) => {
            let asked = value.and_then(Grant::of).filter(|grant| grant.lifetime_s > 0);
            let asked = asked.map(|grant| format!("; requested by PCP for {} s", grant.lifetime_s));
            let life = life.name();
            let asked = asked.unwrap_or_default();
            format!("inside endpoint {end} is mapped to {to} of {pool}; {life}{asked}")
        }
        (true, None) => format!("inside endpoint {end} has no mapping"),
        (false, Some(Mapping { to, .. })) => {
            format!("external endpoint {end} belongs to inside endpoint {to}")
        }
        (false, None) => format!("external endpoint {end} belongs to no inside endpoint"),
    }
}
