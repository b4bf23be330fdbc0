//! The tables of a configuration and their keys, as in the examples.
//!
//! The parser uses them to accept other spellings, and to name the right table of a misplaced key.
//! The configuration's types define the allowed values.

/// A table's path (`""` is the top of the file) and its keys.
pub type Table = (&'static str, &'static [&'static str]);

/// The tables of a node's configuration, except those of its chain.
pub const NODE_TABLES: &[Table] = &[
    (
        "",
        &[
            "cluster",
            "name",
            "domain",
            "listen",
            "metrics",
            "key-file",
            "directory",
            "start",
            "durability",
            "log-directory",
            "state-directory",
            "alerts-file",
            "alerts-file-bytes",
            "port",
            "kernel-path",
            "pipes",
            "store-threads",
            "router",
            "table-capacity",
            "tables",
            "shared-memory-reads",
            "remote",
            "api",
            "nat-records",
            "end-with-stdin",
            "silent",
            "steer-seed",
            "timing",
            "chain",
        ],
    ),
    ("start", &["form", "join"]),
    ("start.form", &["slots", "shards", "replicas", "seeds", "wait-for-majority"]),
    ("start.join", &["seeds"]),
    (
        "port",
        &[
            "kind",
            "path",
            "ring",
            "input",
            "inside_output",
            "outside_output",
            "inside",
            "outside",
            "eal",
        ],
    ),
    (
        "remote",
        &["transport", "rdma-card", "rdma-despite-key", "forward-despite-shm", "replica-reads"],
    ),
    ("api", &["listen", "tls", "certificate-file", "key-file", "names"]),
    ("nat-records", &["directory", "retention-days", "collector"]),
    ("nat-records.collector", &["format", "address", "transport"]),
    ("router", &["inside", "outside", "clamp-mss", "poll-ms", "attachment", "bgp", "bfd"]),
    ("router.inside", ATTACHMENT_KEYS),
    ("router.outside", ATTACHMENT_KEYS),
    ("router.attachment", ATTACHMENT_KEYS),
    ("router.inside.advertisements", ADVERTISEMENT_KEYS),
    ("router.outside.advertisements", ADVERTISEMENT_KEYS),
    ("router.attachment.advertisements", ADVERTISEMENT_KEYS),
    ("router.bfd", &["interval_ms", "multiplier"]),
    ("router.bgp", &["as", "router-id", "drain-ms", "withdraw-dead-services", "peer"]),
    (
        "router.bgp.peer",
        &[
            "address",
            "as",
            "attachment",
            "families",
            "key-file",
            "bfd",
            "hold-time-s",
            "passive",
            "check-ttl",
            "announce",
            "communities",
            "prepend",
            "med",
            "local-preference",
            "accept",
            "prefixes-max",
            "export",
            "allowas-in",
            "local-as",
            "multihop",
            "local",
            "graceful-restart",
            "needed",
        ],
    ),
    (
        "timing",
        &["heartbeat-ms", "election-min-ms", "election-max-ms", "lease-ms", "lease-margin-ms"],
    ),
];

const ATTACHMENT_KEYS: &[&str] = &[
    "name",
    "zone",
    "interface",
    "vlan",
    "addresses",
    "routes",
    "mtu",
    "mac",
    "node-mac",
    "neighbours",
    "node-addresses",
    "icmp-sources",
    "advertisements",
];
const ADVERTISEMENT_KEYS: &[&str] =
    &["prefixes", "dns", "search", "nat64-prefix", "managed", "other", "interval-s", "lifetime-s"];

/// The tables of a chain. A node's and a lab's configuration share them.
pub const CHAIN_TABLES: &[Table] = &[
    (
        "chain",
        &[
            "tenant",
            "functions",
            "inside",
            "remote",
            "detours",
            "service_timeout",
            "set",
            "dns",
            "zone",
            "uplink",
            "nat",
            "nat64",
            "firewall",
            "load_balancer",
            "timeouts",
            "pcp",
        ],
    ),
    (
        "chain.nat",
        &[
            "addresses",
            "port_blocks_per_subscriber",
            "port_hold_down_s",
            "second_address",
            "filtering",
            "untranslated",
            "refuses_direct_calls",
            "static",
            "mapping",
            "pool",
        ],
    ),
    ("chain.nat.pool", &["name", "addresses", "match"]),
    ("chain.service_timeout", &["protocol", "port", "servers", "idle_s", "transitory_s"]),
    (
        "chain.set",
        &[
            "name",
            "elements",
            "file",
            "except",
            "timeout_s",
            "url",
            "json_path",
            "interval_s",
            "domains",
        ],
    ),
    ("chain.dns", &["servers", "interval_s", "hold_s"]),
    ("chain.zone", &["name", "side", "networks", "nat"]),
    ("chain.uplink", &["attachment", "addresses", "weight", "backup", "probes", "end_after_s"]),
    ("chain.nat.static", &["name", "external", "inside", "protocol"]),
    (
        "chain.nat64",
        &[
            "prefix",
            "addresses",
            "subscriber_bits",
            "port_blocks_per_subscriber",
            "port_hold_down_s",
            "second_address",
            "filtering",
            "static",
        ],
    ),
    ("chain.nat64.static", &["name", "external", "inside", "protocol"]),
    (
        "chain.firewall",
        &[
            "rules",
            "rules_file",
            "count_rules",
            "learn_domains",
            "log_flows",
            "judges_hairpins",
            "rule_epoch",
            "adopts_open_flows",
            "check_handshake",
            "limit",
            "half_open",
            "tcp_window",
        ],
    ),
    (
        "chain.firewall.limit",
        &[
            "name",
            "match",
            "per",
            "ipv4_prefix",
            "ipv6_prefix",
            "connections",
            "rate",
            "period_s",
            "burst",
            "action",
        ],
    ),
    ("chain.firewall.half_open", &["budget", "timeout_s"]),
    ("chain.firewall.tcp_window", &["slack_bytes"]),
    ("chain.load_balancer", &["seed", "epoch", "table_size", "service"]),
    (
        "chain.load_balancer.service",
        &[
            "name",
            "protocol",
            "address",
            "backends",
            "method",
            "check",
            "source_nat",
            "proxy_protocol",
            "retries",
            "all_backups",
            "slow_start_s",
            "affinity_s",
        ],
    ),
    (
        "chain.load_balancer.service.check",
        &[
            "kind",
            "port",
            "interval_ms",
            "timeout_ms",
            "rise",
            "fall",
            "path",
            "host",
            "status",
            "send",
            "expect",
            "keeps_connections",
            "when_all_down",
            "starts_down",
            "method",
            "headers",
            "proxy_protocol",
        ],
    ),
    (
        "chain.load_balancer.service.backends",
        &["name", "endpoint", "weight", "backup", "check_port", "max_connections"],
    ),
    (
        "chain.timeouts",
        &["udp_s", "dns_s", "tcp_established_s", "tcp_transitory_s", "icmp_s", "seen_within_ms"],
    ),
    ("chain.pcp", &["enabled", "lifetime_max_s"]),
];

/// Returns an example line for a required key.
pub(super) fn example(key: &str) -> Option<&'static str> {
    Some(match key {
        "cluster" => "cluster = \"office\"",
        "name" => "name = \"n1\"",
        "listen" => "listen = \"127.0.0.1:7001\"",
        "directory" => "directory = \"/dev/shm/nearstate\"",
        "start" => "start = { form = { shards = 3 } }",
        "port" => "port = { kind = \"auto\", inside = \"eth1\", outside = \"eth0\" }",
        "kind" => "kind = \"auto\"",
        "path" => "path = \"/dev/shm/nearstate/n1.ring\"",
        "shards" => "shards = 3",
        "seeds" => "seeds = [\"192.0.2.102:7001\"]",
        "as" => "as = 65000",
        "distinguisher" => "distinguisher = \"65000:1\"",
        "chain" => "[chain]",
        "functions" => "functions = [\"firewall\", \"nat\"]",
        "addresses" => "addresses = [\"198.51.100.0/28\"]",
        "networks" => "networks = [\"10.0.1.0/24\"]",
        "match" => "match = \"in tcp port 22\"",
        "per" => "per = \"source\"",
        "budget" => "budget = 10000",
        "external" => "external = \"198.51.100.1:443\"",
        "protocol" => "protocol = \"tcp\"",
        "address" => "address = \"203.0.113.80:443\"",
        "backends" => "backends = [{ endpoint = \"10.0.1.1:8443\" }]",
        "endpoint" => "endpoint = \"10.0.1.1:8443\"",
        _ => return None,
    })
}

/// Returns the standard spelling of a key that has dashes instead of underscores, or the reverse.
///
/// Tables may spell one key differently, so the one with the most similar path decides.
pub(super) fn usual_name(tables: &[&[Table]], table: &str, key: &str) -> Option<&'static str> {
    let alike = |known: &&&str| {
        let same = |(a, b): (u8, u8)| a == b || matches!((a, b), (b'-', b'_') | (b'_', b'-'));
        known.len() == key.len() && known.bytes().zip(key.bytes()).all(same)
    };
    let known = all(tables).filter_map(|(path, keys)| Some((*path, *keys.iter().find(alike)?)));
    let is_apart = |path: &str| path.starts_with("chain") != table.starts_with("chain");
    known.min_by_key(|(path, _)| (*path != table, is_apart(path))).map(|(_, key)| key)
}

/// Iterates over the tables of all lists.
pub(super) fn all<'a>(tables: &'a [&'a [Table]]) -> impl Iterator<Item = &'a Table> {
    tables.iter().copied().flatten()
}
