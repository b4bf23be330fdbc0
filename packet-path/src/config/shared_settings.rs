//! The settings that all nodes of a cluster must share, key by key. So a refused node can name the
//! differences.
//!
//! If a node had another pool, it would translate packets differently, and with another capacity
//! its replicas would differ (promise P4). An owner relies on its lease while the other nodes wait
//! for its end, so with any other timing a shard could have two owners (promise P2). If all nodes
//! fail at the same time, the cluster keeps only what a majority stores on disk. Settings that
//! affect only new flows may differ for a while (`MAY_DIFFER`): an operator changes them node by
//! node in a running cluster.

use crate::config::node::{Durability, NodeConfig, TimingConfig};
use nearstate_placement::timing_bounds::TimingBounds;
use nearstate_store::fnv::fnv;
use serde::Serialize;
use std::collections::BTreeMap;
use toml::Value;

/// Keys that may differ between nodes during a change. Existing flows keep the old values.
const MAY_DIFFER: [&str; 5] = [
    "chain.firewall.rules",
    "chain.firewall.rule_epoch",
    "chain.load_balancer.epoch",
    "chain.load_balancer.service",
    "chain.timeouts.dns_s",
];

/// Keys that only messages have, and no configuration.
const LEVEL_KEY: &str = "(level)";
const HEARTBEAT_KEY: &str = "(heartbeat-ms)";
const ELECTION_KEY: &str = "(election-ms)";
const USED_KEY: &str = "(lease-used-ms)";
const WAITED_KEY: &str = "(lease-waited-ms)";
const MARGIN_KEY: &str = "(lease-margin-ms)";

/// What a node of a higher level than 0 says of itself when it joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoiningLevel {
    /// The highest level that the node knows.
    pub level: u32,
    /// The node's timing.
    pub timing: TimingBounds,
}

/// The shared keys, with a hash of each value.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct SharedSettings(BTreeMap<String, u64>);

impl SharedSettings {
    /// Returns the shared settings of a node.
    ///
    /// # Panics
    /// Panics if the settings cannot be written as TOML. This cannot happen, because they were read
    /// from it.
    #[must_use]
    #[inline]
    pub fn of(config: &NodeConfig) -> Self {
        #[derive(Serialize)]
        #[serde(rename_all = "kebab-case")]
        struct Shared<'a> {
            table_capacity: u32,
            steer_seed: u32,
            durability: Durability,
            timing: TimingConfig,
            chain: &'a crate::ChainConfig,
        }
        let NodeConfig { table_capacity, steer_seed, durability, timing, ref chain, .. } = *config;
        let shared = Shared { table_capacity, steer_seed, durability, timing, chain };
        let value = Value::try_from(shared).expect("what was read as TOML can be written");
        let mut all = BTreeMap::new();
        collect(String::new(), &value, &mut all);
        all.retain(|key, _| !MAY_DIFFER.contains(&key.as_str()));
        // Release 0.1.0 refuses unknown keys, and always allows a second address. So this value is
        // left out.
        let allowed = fnv(Value::Boolean(true).to_string());
        all.retain(|key, value| !(key.ends_with(".second_address") && *value == allowed));
        Self(all)
    }

    /// Returns the settings as pairs for a message, with the node's level and timing. Nodes of
    /// release 0.1.0 refuse unknown keys, so only clusters of a higher level get these.
    #[must_use]
    pub fn to_pairs_with_level(&self, joining: JoiningLevel) -> Vec<(String, u64)> {
        let JoiningLevel { level, timing } = joining;
        let own = [
            (LEVEL_KEY, level.into()),
            (HEARTBEAT_KEY, timing.heartbeat_ms),
            (ELECTION_KEY, timing.election_ms),
            (USED_KEY, timing.used_ms),
            (WAITED_KEY, timing.waited_ms),
            (MARGIN_KEY, timing.margin_ms),
        ];
        let own = own.into_iter().map(|(key, value)| (key.to_owned(), value));
        self.to_pairs().into_iter().chain(own).collect()
    }

    /// Takes level and timing out of the pairs of a message. `None` for a node of level 0.
    #[must_use]
    pub fn split_level(pairs: Vec<(String, u64)>) -> (Option<JoiningLevel>, Self) {
        let mut all = Self::from_pairs(pairs);
        let mut take = |key| all.0.remove(key);
        let level = take(LEVEL_KEY);
        let timing = TimingBounds {
            heartbeat_ms: take(HEARTBEAT_KEY).unwrap_or_default(),
            election_ms: take(ELECTION_KEY).unwrap_or_default(),
            used_ms: take(USED_KEY).unwrap_or_default(),
            waited_ms: take(WAITED_KEY).unwrap_or_default(),
            margin_ms: take(MARGIN_KEY).unwrap_or_default(),
        };
        (level.map(|level| JoiningLevel { level: level as u32, timing }), all)
    }

    /// Returns the settings on which the state of flows depends. A cluster that starts with the
    /// state of a backup needs the same.
    #[must_use]
    #[doc(hidden)]
    pub fn of_flows(&self) -> Self {
        let is_of_flows = |key: &str| key == "steer-seed" || key.starts_with("chain.");
        let kept = self.0.iter().filter(|(key, _)| is_of_flows(key));
        Self(kept.map(|(key, value)| (key.clone(), *value)).collect())
    }

    /// Returns the settings as pairs for a message.
    #[must_use]
    pub fn to_pairs(&self) -> Vec<(String, u64)> {
        self.0.iter().map(|(key, value)| (key.clone(), *value)).collect()
    }

    /// Creates settings from the pairs of a message.
    #[must_use]
    pub fn from_pairs(pairs: Vec<(String, u64)>) -> Self {
        Self(pairs.into_iter().collect())
    }

    /// Returns these settings without those that may differ from level 1 on: each node decides by
    /// itself whether it stores its state on disk, and for how many entries its tables have room.
    /// Its timing only has to fit that of the others ([`TimingBounds`]).
    #[must_use]
    pub fn without_own_choices(mut self) -> Self {
        let is_own = |key: &str| {
            ["durability", "table-capacity"].contains(&key) || key.starts_with("timing.")
        };
        self.0.retain(|key, _| !is_own(key));
        self
    }

    /// Returns the keys with different values, or that only one side has, as text. Returns `None`
    /// if there are none.
    #[must_use]
    pub fn differences(&self, others: &Self) -> Option<String> {
        /// The largest number of keys in the text.
        const NAMED: usize = 6;
        let all = self.0.keys().chain(others.0.keys().filter(|key| !self.0.contains_key(*key)));
        let differs = |key: &&String| self.0.get(*key) != others.0.get(*key);
        let named: Vec<_> = all.filter(differs).map(|key| format!("`{key}`")).collect();
        match named.len() {
            0 => None,
            count @ ..=NAMED => Some(named[..count].join(", ")),
            count => Some(format!("{} and {} more", named[..NAMED].join(", "), count - NAMED)),
        }
    }
}

/// Adds the values of a table and of all tables in it.
fn collect(path: String, value: &Value, into: &mut BTreeMap<String, u64>) {
    let Value::Table(table) = value else {
        into.insert(path, fnv(value.to_string()));
        return;
    };
    for (key, value) in table {
        let dot = if path.is_empty() { "" } else { "." };
        collect(format!("{path}{dot}{key}"), value, into);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node::{self, FIREWALL_AND_NAT};

    fn of(text: &str) -> SharedSettings {
        SharedSettings::of(&test_node::config(text))
    }

    #[test]
    fn differences_are_named_by_key_and_firewall_rules_may_differ() {
        let ours = of(FIREWALL_AND_NAT);
        for (from, to, differs) in [
            ("[chain]", "name = \"n2\"\n[chain]", None),
            ("allow out any", "deny out any", None),
            ("198.19.0.0/24", "198.19.9.0/24", Some("`chain.nat.addresses`")),
            ("[chain]", "table-capacity = 128\n[chain]", Some("`table-capacity`")),
            ("[chain]", "durability = \"disk\"\n[chain]", Some("`durability`")),
            ("[chain]", "timing = { lease-ms = 60 }\n[chain]", Some("`timing.lease-ms`")),
            (
                "[chain.nat]",
                "[chain.timeouts]\nudp_s = 400\n[chain.nat]",
                Some("`chain.timeouts.udp_s`"),
            ),
        ] {
            assert!(FIREWALL_AND_NAT.contains(from));
            let theirs = of(&FIREWALL_AND_NAT.replacen(from, to, 1));
            let theirs = SharedSettings::from_pairs(theirs.to_pairs());
            assert_eq!(ours.differences(&theirs).as_deref(), differs, "{to}");
        }
        // A node of release 0.1.0 does not send this key, and allows a second address.
        for (said, differs) in [("true", None), ("false", Some("`chain.nat.second_address`"))] {
            let said = format!("[chain.nat]\nsecond-address = {said}\n");
            let theirs = of(&FIREWALL_AND_NAT.replacen("[chain.nat]\n", &said, 1));
            assert_eq!(ours.differences(&theirs).as_deref(), differs);
        }
        let none = ours.differences(&SharedSettings::default()).unwrap();
        assert!(none.starts_with("`chain.functions`, ") && none.ends_with(" more"), "{none}");
    }
}
