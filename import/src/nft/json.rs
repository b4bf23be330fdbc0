//! Turns the output of `nft -j list ruleset` into commands (libnftables-json(5)).

use super::Ruleset;
use super::syntax::{Node, Statement, spelled, words};
use crate::report::Report;
use crate::{ImportError, Place, Source};
use serde_json::Value;

impl Ruleset {
    pub(crate) fn read_json(
        &mut self,
        source: &Source,
        report: &mut Report,
    ) -> Result<(), ImportError> {
        let all: Value =
            serde_json::from_str(&source.text).map_err(|it| source.error(it.to_string()))?;
        let wrong = || source.error("it is not the output of `nft -j list ruleset`");
        for (number, object) in (1..).zip(all["nftables"].as_array().ok_or_else(wrong)?) {
            let (kind, item) = only(object.get("add").unwrap_or(object)).ok_or_else(wrong)?;
            let head =
                ["family", "table", "chain", "name"].iter().filter_map(|it| item[it].as_str());
            let mut nodes = words(kind);
            nodes.extend(head.map(|it| Node::Word(it.to_owned())));
            let place = Place::new(&source.name, number, &spelled(&nodes));
            let line = |nodes| Statement { place: place.clone(), comments: Vec::new(), nodes };
            match kind {
                "rule" => {
                    nodes.extend(items(&item["expr"]).iter().flat_map(statement));
                    nodes.extend(after("comment", &item["comment"]));
                }
                "element" => nodes.push(set(&item["elem"])),
                "table" | "chain" | "set" | "map" => {
                    nodes.push(Node::Block(body(item).map(line).collect()))
                }
                "flush" | "insert" | "replace" | "delete" | "create" | "rename" | "destroy" => {
                    return Err(wrong());
                }
                _ => continue,
            }
            let place = Place::new(&source.name, number, &spelled(&nodes));
            let comments = Vec::from_iter(
                item["comment"].as_str().filter(|_| kind != "rule").map(str::to_owned),
            );
            self.carry_out(&Statement { place, comments, nodes }, report)?;
        }
        Ok(())
    }
}

/// Returns the key and the value of an object with one member.
fn only(value: &Value) -> Option<(&str, &Value)> {
    let (key, inner) = value.as_object().filter(|it| it.len() == 1)?.iter().next()?;
    Some((key, inner))
}

fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(all) => all,
        Value::Null => &[],
        one => core::slice::from_ref(one),
    }
}

/// Returns keywords and a value, or nothing without the value.
fn after(keywords: &str, value: &Value) -> Vec<Node> {
    if value.is_null() { Vec::new() } else { [words(keywords), expression(value)].concat() }
}

fn keywords<'a>(values: impl IntoIterator<Item = &'a Value>) -> Vec<Node> {
    values.into_iter().filter_map(Value::as_str).flat_map(words).collect()
}

fn linked(sign: &str, values: &Value) -> Vec<Node> {
    Vec::from_iter(items(values).iter().map(expression)).join(&words(sign)[..])
}

fn body(item: &Value) -> impl Iterator<Item = Vec<Node>> {
    let devices = item.get("dev").map(|it| [words("devices ="), vec![set(it)]].concat());
    let hook = item.get("hook").map(|it| {
        [
            after("type", &item["type"]),
            after("hook", it),
            devices.unwrap_or_default(),
            after("priority", &item["prio"]),
        ]
        .concat()
    });
    let flags = item.get("flags").map(|it| [words("flags"), keywords(items(it))].concat());
    let elements = item.get("elem").map(|it| [words("elements ="), vec![set(it)]].concat());
    [hook, item.get("policy").map(|it| after("policy", it)), flags, elements].into_iter().flatten()
}

fn set(elements: &Value) -> Node {
    Node::set(items(elements).iter().map(|it| linked(":", it)))
}

fn foreign(value: &Value) -> Vec<Node> {
    vec![Node::Foreign(value.to_string())]
}

fn expression(value: &Value) -> Vec<Node> {
    let (kind, inner) = match value {
        Value::String(text) if text.starts_with('@') || text == "*" => {
            return vec![Node::Word(text.clone())];
        }
        Value::String(text) => return vec![Node::Quoted(text.clone())],
        Value::Number(number) => return words(&number.to_string()),
        Value::Bool(exists) => return words(if *exists { "exists" } else { "missing" }),
        Value::Array(_) => return linked(",", value),
        _ => only(value).unwrap_or(("", value)),
    };
    let named = |keys: &[&str]| keywords(keys.iter().map(|it| &inner[it]));
    match kind {
        "payload" if inner["field"].is_string() && inner["tunnel"].is_null() => {
            named(&["protocol", "field"])
        }
        "meta" | "ct" | "rt" => [words(kind), named(&["dir", "key"])].concat(),
        "tcp option" => [words(kind), named(&["name", "field"])].concat(),
        "fib" => {
            let flags = Vec::from_iter(items(&inner["flags"]).iter().filter_map(Value::as_str));
            [words(&format!("fib {}", flags.join(" . "))), named(&["result"])].concat()
        }
        "set" => vec![set(inner)],
        "prefix" => [expression(&inner["addr"]), after("/", &inner["len"])].concat(),
        "range" => linked("-", inner),
        "concat" => linked(".", inner),
        "&" | "|" => linked(kind, inner),
        "elem" => expression(&inner["val"]),
        "map" | "vmap" => [expression(&inner["key"]), after(kind, &inner["data"])].concat(),
        "accept" | "drop" | "return" | "continue" => words(kind),
        "jump" | "goto" => after(kind, &inner["target"]),
        _ => foreign(value),
    }
}

fn statement(value: &Value) -> Vec<Node> {
    let (kind, inner) = only(value).unwrap_or(("", value));
    match kind {
        "match" => {
            let relation = inner["op"].as_str().filter(|it| *it != "in").unwrap_or_default();
            [expression(&inner["left"]), after(relation, &inner["right"])].concat()
        }
        "reject" if inner["type"] == "tcp reset" => words("reject with tcp reset"),
        "counter" | "log" | "flow" | "reject" | "masquerade" => words(kind),
        "dnat" | "snat" if inner["type_flags"] != "prefix" => {
            [words(kind), after("to", &inner["addr"]), after(".", &inner["port"])].concat()
        }
        "mangle" => [expression(&inner["key"]), after("set", &inner["value"])].concat(),
        "accept" | "drop" | "return" | "continue" | "jump" | "goto" | "vmap" => expression(value),
        "limit" | "quota" | "ct count" | "meter" => foreign(value),
        "set" | "ct helper" | "ct timeout" | "dup" => [words("update"), foreign(value)].concat(),
        // It may end the packet's way.
        _ => [words("xt"), foreign(value)].concat(),
    }
}
