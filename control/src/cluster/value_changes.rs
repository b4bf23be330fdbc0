//! Lists the values in which two versions of the settings differ, key by key. Pure.

use crate::address_range::AddressRange;
use nearstate_nf_node::config::address_range;
use nearstate_nf_node::config::chain::ChainConfig;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use toml::Value;
use utoipa::ToSchema;

/// Keys with external addresses. One more address may change all prefixes in their lists.
const ADDRESS_KEYS: [&str; 2] = ["chain.nat.addresses", "chain.nat64.addresses"];

/// The change of one key. Both lists are empty if the elements of a list have another order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ValueChange {
    /// The path of the key, such as `chain.firewall.rules`.
    pub key: String,
    /// The old value, or the elements that a list has lost.
    pub removed: Vec<String>,
    /// The new value, or the elements that a list has got.
    pub added: Vec<String>,
}

/// The values of each key. A list has several.
type Values = BTreeMap<String, Vec<String>>;

/// Returns the changed keys in alphabetical order.
pub(super) fn between(old: &ChainConfig, new: &ChainConfig) -> Vec<ValueChange> {
    let [old, new] = [old, new].map(|chain| {
        let mut all = Values::new();
        let value = Value::try_from(chain).expect("what was read as TOML can be written");
        collect("chain", &value, &mut all);
        all
    });
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let change = |key: &String| {
        let [old, new] = [&old, &new].map(|all| all.get(key).map_or(&[][..], Vec::as_slice));
        let without =
            if ADDRESS_KEYS.contains(&key.as_str()) { addresses_without } else { without };
        (old != new).then(|| ValueChange {
            key: key.clone(),
            removed: without(old, new),
            added: without(new, old),
        })
    };
    keys.into_iter().filter_map(change).collect()
}

fn collect(key: &str, value: &Value, into: &mut Values) {
    match value {
        Value::Table(table) => {
            table.iter().for_each(|(name, value)| collect(&format!("{key}.{name}"), value, into));
        }
        Value::Array(list) => list.iter().for_each(|element| collect_element(key, element, into)),
        value => into.entry(key.to_owned()).or_default().push(words(value)),
    }
}

fn collect_element(key: &str, element: &Value, into: &mut Values) {
    // A service may have thousands of backends, so they get a key of their own.
    let service = ["protocol", "address", "backends"].map(|name| element.get(name));
    let text = if let [Some(protocol), Some(address), Some(backends)] = service {
        let name = format!("{} {}", words(protocol), words(address));
        collect(&format!("{key}[{name}].backends"), backends, into);
        name
    } else {
        words(element)
    };
    into.entry(key.to_owned()).or_default().push(text);
}

fn words(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns the elements of a list that the other one lacks. Equal elements count one by one.
fn without(list: &[String], other: &[String]) -> Vec<String> {
    let mut left = BTreeMap::<&String, usize>::new();
    other.iter().for_each(|element| *left.entry(element).or_default() += 1);
    let is_missing = |element: &&String| {
        left.get_mut(*element).filter(|count| **count > 0).map(|count| *count -= 1).is_none()
    };
    list.iter().filter(is_missing).cloned().collect()
}

/// Returns the addresses of a list of prefixes that the other one lacks, as ranges.
fn addresses_without(list: &[String], other: &[String]) -> Vec<String> {
    let [list, other] = [list, other].map(|texts| {
        let prefixes = texts.iter().filter_map(|text| text.parse().ok());
        prefixes.flat_map(address_range::AddressRange::addresses).collect::<BTreeSet<Ipv4Addr>>()
    });
    AddressRange::all_of(&list - &other).iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::config::cluster_document::ClusterDocument;

    const OLD: &str = r#"
        [chain]
        functions = ["firewall", "load-balancer"]
        [chain.firewall]
        rules = ["deny in udp", "allow in tcp"]
        [[chain.load_balancer.service]]
        protocol = "tcp"
        address = "203.0.113.80:443"
        backends = [{ endpoint = "10.0.1.1:80" }, { endpoint = "10.0.1.2:80" }]
    "#;

    #[test]
    fn each_changed_key_is_listed_with_the_values_that_differ() {
        const RULES: &str = "chain.firewall.rules";
        let chain = |text: &str| ClusterDocument::parse(text).unwrap().chain;
        let backends = "chain.load_balancer.service[tcp 203.0.113.80:443].backends";
        let backend = "{ endpoint = \"10.0.1.2:80\", weight = 1 }";
        let timeout = "timeouts.udp_s = 400\n[chain.firewall]";
        for (from, to, expected) in [
            ("in udp", "in esp", [RULES, "deny in udp", "deny in esp"]),
            ("in tcp\"", "in tcp\", \"deny in udp\"", [RULES, "", "deny in udp"]),
            ("deny in udp\", \"allow in tcp", "allow in tcp\", \"deny in udp", [RULES, "", ""]),
            ("[chain.firewall]", timeout, ["chain.timeouts.udp_s", "300", "400"]),
            (", { endpoint = \"10.0.1.2:80\" }", "", [backends, backend, ""]),
        ] {
            let changes = between(&chain(OLD), &chain(&OLD.replace(from, to)));
            let row = |it: ValueChange| [it.key, it.removed.concat(), it.added.concat()];
            assert_eq!(changes.into_iter().map(row).collect::<Vec<_>>(), [expected]);
        }
    }
}
