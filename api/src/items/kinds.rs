//! The kinds of items, and the keys that commands and forms offer for each. Pure.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

/// The keys of an item, as the settings spell them.
pub type Keys = Map<String, Value>;

/// A kind of named item in the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ItemKind {
    Rules,
    Forwards,
    Sets,
    Services,
    Backends,
    Pools,
}

/// How a person types a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Text,
    /// A number, a boolean or a list in TOML if it is one, and otherwise a text.
    Any,
    Choice(&'static [&'static str]),
    /// Texts with this sign between them.
    List(char),
    /// Endpoints with commas between them, each with `NAME=` before it or without.
    Backends,
}

#[derive(Clone, Copy, Debug)]
pub struct KeyHelp {
    pub key: &'static str,
    pub meaning: &'static str,
    pub example: &'static str,
    pub(crate) shape: Shape,
}

const fn key(
    key: &'static str,
    shape: Shape,
    meaning: &'static str,
    example: &'static str,
) -> KeyHelp {
    KeyHelp { key, meaning, example, shape }
}

const LIST: Shape = Shape::List(',');
const PROTOCOL: KeyHelp =
    key("protocol", Shape::Choice(&["tcp", "udp"]), "Protocol, by default tcp", "udp");
const FROM: KeyHelp =
    key("from", Shape::Text, "Clients that its rule allows: any, none or a list", "@office");
const METHODS: Shape =
    Shape::Choice(&["hash", "round-robin", "least-connections", "client-address", "client-host"]);

const RULE_KEYS: &[KeyHelp] = &[
    key("rule", Shape::Text, "Rule", "allow in tcp to 10.0.0.5 port 22"),
    key("position", Shape::Any, "Position, by default before the rule for all flows", "1"),
];
const FORWARD_KEYS: &[KeyHelp] = &[
    PROTOCOL,
    key("external", Shape::Text, "External port, or address and port", "443"),
    key("inside", Shape::Text, "Inside address, and its port if that differs", "10.0.0.5:8443"),
    FROM,
];
const SET_KEYS: &[KeyHelp] = &[
    key("elements", LIST, "Addresses, prefixes or ports", "192.0.2.0/24,2001:db8::/32"),
    key("except", LIST, "Exceptions", "192.0.2.99"),
    key("url", Shape::Text, "URL with further elements", "https://example.com/office.txt"),
    key("timeout_s", Shape::Any, "Lifetime of added elements", "1h"),
];
const SERVICE_KEYS: &[KeyHelp] = &[
    PROTOCOL,
    key("address", Shape::Text, "Address and ports that clients call", "203.0.113.80:443"),
    key("backends", Shape::Backends, "Backends", "web1=10.0.0.11:8443,web2=10.0.0.12:8443"),
    key("method", METHODS, "Method, by default hash", "round-robin"),
    key("source_nat", LIST, "Addresses that backends see in place of clients", "10.0.0.81"),
    key("check.kind", Shape::Choice(&["tcp", "tls", "http", "https", "udp"]), "Check", "http"),
    key("check.path", Shape::Text, "Path of an HTTP check", "/health"),
    FROM,
];
const BACKEND_KEYS: &[KeyHelp] = &[
    key("endpoint", Shape::Text, "Address or name in DNS, and port", "10.0.0.13:8443"),
    key("weight", Shape::Any, "Weight, by default 1; 0 drains it", "2"),
    key("max_connections", Shape::Any, "Most connections", "100"),
    key("backup", Shape::Choice(&["true", "false"]), "Only while the others are down", "true"),
];
const POOL_KEYS: &[KeyHelp] = &[
    key("addresses", LIST, "External addresses", "198.51.100.25"),
    key("match", Shape::List(';'), "Flows, with ; between two", "out tcp from 10.0.0.25"),
];

impl ItemKind {
    pub const fn noun(self) -> &'static str {
        ["rule", "forward", "set", "service", "backend", "pool"][self as usize]
    }

    /// Returns the usual keys. Commands and the API also take all others of the settings.
    pub const fn usual_keys(self) -> &'static [KeyHelp] {
        [RULE_KEYS, FORWARD_KEYS, SET_KEYS, SERVICE_KEYS, BACKEND_KEYS, POOL_KEYS][self as usize]
    }

    fn shape_of(self, key: &str) -> Shape {
        let usual = self.usual_keys().iter().find(|it| it.key == key).map(|it| it.shape);
        usual.unwrap_or(if ["name", "check.send", "check.expect"].contains(&key) {
            Shape::Text
        } else {
            Shape::Any
        })
    }

    /// Reads typed values. An empty one becomes null, which removes its key.
    pub fn read<'a>(self, typed: impl IntoIterator<Item = (&'a str, &'a str)>) -> Keys {
        let mut keys = Keys::new();
        for (key, text) in typed {
            let key = key.replace('-', "_");
            let value = self.shape_of(&key).read(text.trim());
            let Some((table, inner)) = key.split_once('.') else {
                keys.insert(key, value);
                continue;
            };
            if let Value::Object(table) = keys.entry(table).or_insert(json!({})) {
                table.insert(inner.to_owned(), value);
            }
        }
        // A check without a kind would be one of TCP.
        if keys.get("check").and_then(|it| it.get("kind")).is_some_and(Value::is_null) {
            keys.insert("check".to_owned(), Value::Null);
        }
        keys
    }

    /// Returns each key with its value as a person would type it, the usual ones first.
    pub fn typed(self, keys: &Keys) -> Vec<(String, String)> {
        let mut all = Vec::new();
        for (key, value) in keys {
            match value {
                Value::Object(table) => all
                    .extend(table.iter().map(|(inner, it)| (format!("{key}.{inner}"), plain(it)))),
                _ => all.push((key.clone(), self.shape_of(key).text(value))),
            }
        }
        all.sort_by_key(|(key, _)| {
            self.usual_keys().iter().position(|it| it.key == key).unwrap_or(usize::MAX)
        });
        all
    }
}

/// Returns a value without the quotes of a text.
pub(super) fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

impl Shape {
    fn read(self, text: &str) -> Value {
        let parts = |sign| text.split([sign, '\n']).map(str::trim).filter(|it| !it.is_empty());
        let backend = |it: &str| match it.split_once('=') {
            Some((name, endpoint)) => json!({ "name": name.trim(), "endpoint": endpoint.trim() }),
            None => json!({ "endpoint": it }),
        };
        match self {
            _ if text.is_empty() => Value::Null,
            Self::Text => text.into(),
            Self::Any | Self::Choice(_) => {
                text.parse::<toml::Value>().map_or_else(|_| text.into(), |it| json!(it))
            }
            Self::List(sign) => parts(sign).collect(),
            Self::Backends => parts(',').map(backend).collect(),
        }
    }

    fn text(self, value: &Value) -> String {
        let backend = |it: &Value| {
            Vec::from_iter(["name", "endpoint"].iter().filter_map(|key| it[key].as_str())).join("=")
        };
        match (self, value) {
            (Self::List(sign), Value::Array(all)) => {
                Vec::from_iter(all.iter().map(plain)).join(&sign.to_string())
            }
            (Self::Backends, Value::Array(all)) => {
                Vec::from_iter(all.iter().map(backend)).join(",")
            }
            _ => plain(value),
        }
    }
}
