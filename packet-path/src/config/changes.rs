//! Finds the keys in which two configurations of one node differ.

use crate::config::node::NodeConfig;
use std::collections::BTreeSet;
use toml::{Table, Value};

/// Returns the paths of all keys with different values, such as `chain.nat.addresses`, in
/// alphabetical order. A missing key has its default.
#[must_use]
#[inline]
pub fn changed_keys(old: &NodeConfig, new: &NodeConfig) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    compare("", &old.to_table(), &new.to_table(), &mut changed);
    changed
}

/// Whether all nodes share a key: the cluster has its value, and not the file of one node.
#[must_use]
pub fn is_of_cluster(key: &str) -> bool {
    let top = key.split('.').next().unwrap_or_default();
    matches!(top, "chain" | "steer-seed" | "timing")
}

fn compare(path: &str, old: &Table, new: &Table, changed: &mut BTreeSet<String>) {
    for key in old.keys().chain(new.keys()) {
        let dot = if path.is_empty() { "" } else { "." };
        let below = format!("{path}{dot}{key}");
        match (old.get(key), new.get(key)) {
            (Some(Value::Table(old)), Some(Value::Table(new))) => {
                compare(&below, old, new, changed)
            }
            (old, new) if old != new => drop(changed.insert(below)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node::{self, FIREWALL_AND_NAT};

    #[test]
    fn changed_keys_are_named_by_path_and_defaults_are_no_change() {
        let joins = "start = { join = { seeds = [\"n2:7001\"] } }";
        let text = format!("{joins}\n{FIREWALL_AND_NAT}");
        for (from, to, changed) in [
            ("[chain]", "table-capacity = 65536\n[chain]", &[][..]),
            ("[chain]", "table-capacity = 128\n[chain]", &["table-capacity"]),
            ("[chain]", "metrics = \"127.0.0.1:1\"\n[chain]", &["metrics"]),
            ("n2:7001", "n3:7001", &["start.join.seeds"]),
            ("n2:7001", "127.0.0.1:7001", &["start.join.seeds"]),
            (
                "join = { seeds = [\"n2:7001\"] }",
                "form = { shards = 2 }",
                &["start.form", "start.join"],
            ),
            ("allow out any", "deny out any", &["chain.firewall.rules"]),
            (
                "[chain.nat]",
                "[chain.timeouts]\nudp_s = 400\n[chain.nat]",
                &["chain.timeouts.udp_s"],
            ),
        ] {
            assert!(text.contains(from), "{from}");
            let found = changed_keys(
                &test_node::config(&text),
                &test_node::config(&text.replacen(from, to, 1)),
            );
            assert_eq!(found.iter().collect::<Vec<_>>(), changed, "{to}");
        }
    }
}
