//! The smallest configuration of a node, for the unit tests of this crate and of `nf-node`.

use crate::config::node::NodeConfig;

/// The keys that every node needs.
const REQUIRED: &str = r#"cluster = "c"
name = "n1"
listen = "127.0.0.1:0"
directory = "run"
start = { form = { shards = 3 } }
port = { kind = "shm", path = "ring" }
"#;

/// The table of a chain with only a firewall.
pub const FIREWALL: &str = "[chain]\nfunctions = [\"firewall\"]\n";

/// The tables of a chain with a firewall and a NAT.
pub const FIREWALL_AND_NAT: &str = r#"[chain]
functions = ["firewall", "nat"]
[chain.nat]
addresses = ["198.19.0.0/24"]
[chain.firewall]
rules = ["allow out any"]
"#;

/// Returns a configuration with these keys and tables, and with the required keys that they lack.
#[inline]
pub fn text(own: &str) -> String {
    let top = own.lines().map(str::trim).take_while(|line| !line.starts_with('['));
    let keys: Vec<_> = top.filter_map(|line| line.split(' ').next()).collect();
    let lacks = |line: &&str| line.split(' ').next().is_some_and(|key| !keys.contains(&key));
    REQUIRED.split_inclusive('\n').filter(lacks).chain([own]).collect()
}

/// Returns the configuration of [`text`], parsed.
#[inline]
pub fn config(own: &str) -> NodeConfig {
    NodeConfig::parse(&text(own)).unwrap()
}
