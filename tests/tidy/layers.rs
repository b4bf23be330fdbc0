//! Which folder may import which.

/// Folders of a directory and the other folders that each may import from. "" is the directory's
/// root. Every folder may import from a root that comes first, and none from one that comes last.
pub(crate) type Layers = &'static [(&'static str, &'static [&'static str])];
pub(crate) const LAYERS: &[(&str, Layers)] = &[
    (
        "control/src",
        &[
            ("", &[]),
            ("client", &[]),
            ("store", &["client"]),
            ("feedback", &["client"]),
            ("flow", &["client", "store"]),
            ("nat", &["client", "store"]),
            ("backup", &["client", "store"]),
            ("cluster", &["client", "flow"]),
            ("live", &["client", "store", "nat", "cluster"]),
            ("placement", &["client", "cluster"]),
            ("tenants", &["client"]),
        ],
    ),
    (
        "nf-node/src",
        &[
            // The registry in `extension` is the one way up: parsers, chains and the rules of
            // entries ask it for functions that are built on them.
            ("", &["extension"]),
            ("packet", &[]),
            ("nf", &["packet", "extension"]),
            ("port", &["packet"]),
            ("config", &["packet", "nf", "port", "extension"]),
            ("chain", &["packet", "nf", "config", "extension"]),
            ("extension", &["packet", "nf", "config", "chain", "functions"]),
            ("functions", &["packet", "nf", "config", "chain", "extension"]),
            ("router", &["packet", "nf", "port", "config"]),
            ("state", &["packet", "nf", "config"]),
            ("kernel_path", &["packet", "port", "router"]),
            ("nat_records", &["nf", "config", "chain"]),
            (
                "pipe",
                &[
                    "packet",
                    "nf",
                    "port",
                    "config",
                    "chain",
                    "router",
                    "state",
                    "kernel_path",
                    "extension",
                ],
            ),
            ("trace", &["packet", "nf", "config", "chain", "router", "pipe", "extension"]),
            (
                "service",
                &[
                    "packet",
                    "nf",
                    "port",
                    "config",
                    "chain",
                    "router",
                    "state",
                    "trace",
                    "pipe",
                    "kernel_path",
                    "extension",
                    "functions",
                    "nat_records",
                ],
            ),
        ],
    ),
    (
        "sim/src",
        &[
            ("", &["evidence", "client"]),
            ("world", &[]),
            ("evidence", &["world"]),
            ("client", &["evidence"]),
            ("traffic", &["evidence"]),
            ("processes", &["evidence", "world", "client", "traffic"]),
            ("functions", &["evidence", "traffic"]),
            ("cluster", &["evidence", "world", "client", "traffic", "processes", "functions"]),
        ],
    ),
    (
        "nf-node/src/service",
        &[
            ("messages", &[]),
            ("load", &["messages"]),
            ("alerts", &["messages"]),
            ("routing", &[]),
            ("state", &["messages", "load", "alerts", "routing"]),
            ("join", &["messages", "state"]),
            ("members", &["messages", "load", "routing", "state", "join"]),
            ("changes", &["messages", "alerts", "routing", "state", "join", "members"]),
            ("backends", &["messages", "state"]),
            ("feedback", &["messages", "state"]),
            ("tenants", &["messages", "alerts", "routing", "state", "join", "changes"]),
            (
                "answers",
                &[
                    "messages", "load", "state", "join", "members", "changes", "backends",
                    "routing", "feedback", "tenants", "alerts",
                ],
            ),
            (
                "metrics",
                &["messages", "alerts", "state", "members", "backends", "answers", "tenants"],
            ),
            (
                "",
                &[
                    "messages", "state", "join", "members", "changes", "backends", "answers",
                    "metrics", "alerts", "routing", "feedback", "tenants",
                ],
            ),
        ],
    ),
    (
        "placement/src",
        &[
            ("", &[]),
            ("steering", &[]),
            ("system", &[]),
            ("planning", &["system"]),
            ("messages", &["steering", "system"]),
        ],
    ),
    (
        "routing/src",
        &[
            ("", &[]),
            ("fib", &[]),
            ("bfd", &[]),
            ("tcp", &[]),
            ("bgp", &[]),
            ("rib", &["fib", "bgp"]),
            ("speaker", &["fib", "tcp", "bgp", "rib"]),
        ],
    ),
    (
        "lab/src",
        &[
            ("", &[]),
            ("demo", &[]),
            ("inspection", &["demo"]),
            ("network", &["demo"]),
            ("bench", &["demo", "inspection"]),
        ],
    ),
    (
        "lab/src/demo",
        &[
            ("", &["packets", "sending", "evaluation", "nodes", "watch"]),
            ("packets", &[""]),
            ("sending", &["", "packets"]),
            ("evaluation", &["", "packets", "sending"]),
            ("nodes", &["", "packets", "sending", "evaluation"]),
            ("watch", &["", "packets", "sending", "nodes"]),
        ],
    ),
    (
        "store/src",
        &[
            ("", &[]),
            ("host", &[]),
            ("table", &["host"]),
            ("pools", &["host"]),
            ("large", &[]),
            ("net", &["host"]),
            ("disk", &["host", "net"]),
            ("flow", &["pools", "table", "large"]),
            ("raft", &["host", "net", "table", "disk", "flow"]),
            ("shard", &["host", "net", "table", "large", "flow", "raft"]),
            ("link", &["host", "net", "table", "large", "flow", "shard"]),
            ("server", &["host", "net", "table", "large", "disk", "flow", "raft", "shard", "link"]),
        ],
    ),
];
