//! Tests of the messages about common errors in a configuration.

use super::*;
use crate::config::node::NodeConfig;
use std::collections::BTreeSet;

const GOOD: &str = r#"name = "n1"
cluster = "office"
listen = "127.0.0.1:7001"
directory = "/dev/shm/nearstate"
table-capacity = 4096
start = { form = { shards = 3 } }
port = { kind = "auto", inside = "eth1", outside = "eth0" }

[router.inside]
addresses = ["10.0.0.1/24"]

[router.outside]
addresses = ["192.0.2.2/24"]

[timing]
lease-ms = 40

[chain]
functions = ["firewall", "nat"]

[chain.nat]
addresses = ["198.51.100.0/28"]
port_hold_down_s = 120

[chain.firewall]
rules = ["allow out any"]
"#;

fn read_good(from: &str, to: &str) -> Result<NodeConfig, String> {
    assert!(GOOD.contains(from), "the test replaces nothing: {from}");
    NodeConfig::parse(&GOOD.replacen(from, to, 1)).map_err(|error| error.to_string())
}

#[test]
fn an_error_contains_its_line_and_a_correction() {
    for (from, to, said) in [
        (
            "name = \"n1\"",
            "nmae = \"n1\"",
            "line 1: the top of the file has no key `nmae`; did you mean `name`?",
        ),
        ("name = \"n1\"\n", "", "line 1: `name` is missing: add, for example, name = \"n1\""),
        ("name = \"n1\"", "name = n1", "line 1: a text stands in quotes: name = \"n1\""),
        ("name = \"n1\"", "name = \u{201c}n1\u{201d}", "line 1: \u{201c} is a typographic quote"),
        ("name = \"n1\"", "name\u{a0}= \"n1\"", "line 1: the line has a special space"),
        (
            "listen = \"127.0.0.1:7001\"",
            "listen = 127.0.0.1:7001",
            "line 3: a text stands in quotes",
        ),
        ("127.0.0.1:7001", "node1", "[2001:db8::1]:7001, or HOST:PORT, as node1:7001"),
        ("\"127.0.0.1:7001\"", "7001", "it is the number 7001, and must be IP:PORT in quotes"),
        (
            "4096",
            "\"4096\"",
            "line 5: `table-capacity`: it is a text, \"4096\", and must be a whole number",
        ),
        (
            "4096",
            "-1",
            "line 5: `table-capacity`: it is the number -1, and must be a whole number from 0",
        ),
        (
            "rules = [\"allow out any\"]",
            "key-file = \"k\"",
            "`key-file` belongs to the top of the file",
        ),
        ("[chain.nat]", "[nat]", "line 21: `nat` is a table of another one: write [chain.nat]"),
        ("shards = 3 }", "shards = 3 }, join = { seeds = [] }", "`start` is either form or join"),
        ("\"firewall\", \"nat\"", "\"firewal\", \"nat\"", "did you mean `firewall`?"),
        ("kind = \"auto\"", "kind = \"afxdp\"", "af-xdp"),
        ("198.51.100.0/28", "198.51.100.0/x", "line 22: `chain.nat.addresses`: NAT address"),
        ("= 120", "= \"1 week, or so\"", "a number of seconds, as 300, or a time with its unit"),
    ] {
        let message = read_good(from, to).unwrap_err();
        assert!(message.contains(said), "{to}: {message:?} does not say {said:?}");
    }
}

#[test]
fn keys_accept_dashes_or_underscores_and_times_accept_units() {
    let good = NodeConfig::parse(GOOD).unwrap();
    for (from, to) in [
        ("table-capacity", "table_capacity"),
        ("lease-ms", "lease_ms"),
        ("port_hold_down_s = 120", "port-hold-down-s = \"2m\""),
        ("lease-ms = 40", "lease_ms = \"40ms\""),
        ("name =", "\u{feff}name ="),
        ("\n", "\r\n"),
    ] {
        assert_eq!(read_good(from, to).as_ref(), Ok(&good), "{to}");
    }
    let twice = read_good("table-capacity = 4096", "table-capacity = 4096\ntable_capacity = 64");
    let twice = twice.unwrap_err();
    assert!(twice.contains("`table-capacity` is set twice"), "{twice}");
}

#[test]
fn a_wrong_encoding_is_named() {
    assert_eq!(decode("# café\n".as_bytes()), Ok("# café\n"));
    let latin = decode(b"name = \"n1\"\n# caf\xe9\nx = 1\n").unwrap_err();
    assert_eq!((latin.line, latin.column), (2, 6));
    assert!(latin.message.contains("not UTF-8"), "{latin}");
    let wide = decode(b"\xff\xfen\0a\0").unwrap_err();
    assert!(wide.line == 1 && wide.message.contains("UTF-16"), "{wide}");
}

#[test]
fn a_path_of_keys_is_found_in_its_line() {
    let lines = |path| line_of(GOOD, path, &[NODE_TABLES, CHAIN_TABLES]);
    assert_eq!(lines("chain.firewall.rules.0"), Some(26));
    assert_eq!(lines("chain.nat.untranslated"), Some(21));
    assert_eq!(lines("start.form.shards"), Some(6));
    assert_eq!(lines("log-directory"), None);
}

/// Returns the keys that the parser accepts in a table. Its error about an unknown key lists them.
fn keys_of_reader(table: &str) -> BTreeSet<String> {
    let header = match table {
        "" => String::new(),
        list if [
            "limit",
            "set",
            "zone",
            "uplink",
            "static",
            "nat.pool",
            "service_timeout",
            "service",
            "backends",
            "attachment",
            "peer",
            "collector",
        ]
        .iter()
        .any(|end| list.ends_with(end)) =>
        {
            let above = list.strip_suffix(".backends").map(|above| format!("[[{above}]]\n"));
            format!("{}[[{list}]]\n", above.unwrap_or_default())
        }
        "chain.load_balancer.service.check" => {
            format!("[[chain.load_balancer.service]]\n[{table}]\n")
        }
        "router.attachment.advertisements" => format!("[[router.attachment]]\n[{table}]\n"),
        table => format!("[{table}]\n"),
    };
    let kinds: &[&str] = match table {
        "port" => &["shm", "pcap", "auto", "af-xdp", "af-packet", "dpdk", "tap"],
        _ => &[""],
    };
    let mut keys = BTreeSet::new();
    for kind in kinds {
        let kind = if kind.is_empty() { String::new() } else { format!("kind = \"{kind}\"\n") };
        let text = format!("{header}{kind}no-such-key = 1\n");
        let error = toml::from_str::<NodeConfig>(&text).unwrap_err();
        let message = error.message();
        assert!(message.contains("no-such-key"), "{text}: {error}");
        // The error lists the variants of an enum in another format than the fields of a table.
        keys.extend(match message.split_once("available keys: ") {
            Some((_, names)) => names.split(", ").map(str::to_owned).collect::<Vec<_>>(),
            None => message.split('`').skip(3).step_by(2).map(str::to_owned).collect(),
        });
        keys.extend((table == "port").then(|| "kind".to_owned()));
    }
    keys
}

#[test]
fn the_tables_contain_every_key_of_the_parser() {
    for (table, keys) in NODE_TABLES.iter().chain(CHAIN_TABLES) {
        let expected: BTreeSet<String> = keys.iter().map(|key| (*key).to_owned()).collect();
        assert_eq!(expected, keys_of_reader(table), "[{table}]");
    }
}

#[test]
fn each_table_has_its_own_spelling_of_a_key() {
    let lists = [NODE_TABLES, CHAIN_TABLES];
    for (path, keys) in tables::all(&lists) {
        for key in *keys {
            assert_eq!(tables::usual_name(&lists, path, &key.replace('_', "-")), Some(*key));
        }
    }
    let text = format!(
        "{GOOD}[chain.dns]\ninterval_s = 7\n[router.inside.advertisements]\ninterval_s = 7"
    );
    assert_eq!(read::<NodeConfig>(&text, &lists).unwrap().chain.dns.unwrap().interval_s, 7);
}
