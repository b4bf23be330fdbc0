//! Writes the configuration of a node from the table `[node]` of a policy. Pure.

use super::policy::FleetPolicy;
use super::seats::Seat;
use crate::launcher::host::NodePaths;
use std::net::SocketAddr;
use std::path::Path;
use toml::{Table, Value};

/// Keys that the orchestrator sets.
pub(super) const OWN_KEYS: &[&str] = &[
    "name",
    "listen",
    "domain",
    "start",
    "directory",
    "log-directory",
    "state-directory",
    "end-with-stdin",
];
/// Keys that cannot differ between hosts.
pub(super) const SHARED_KEYS: &[&str] = &["cluster", "key-file", "durability"];
/// The words that the orchestrator replaces in texts.
pub(super) const PLACEHOLDERS: [&str; 4] = ["{name}", "{number}", "{address}", "{directory}"];

/// How a node enters the cluster, with the addresses of other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// It forms the cluster with a majority of these nodes, unless one of them is a member.
    Form(Vec<SocketAddr>),
    Join(Vec<SocketAddr>),
}

/// Returns the configuration of a seat's node.
pub(super) fn text(policy: &FleetPolicy, seat: &Seat, entry: &Entry) -> String {
    with_paths(policy, seat, entry, &policy.paths(seat))
}

/// Returns the configuration of a seat's node, with these paths.
pub(super) fn with_paths(
    policy: &FleetPolicy,
    seat: &Seat,
    entry: &Entry,
    paths: &NodePaths,
) -> String {
    let host = &policy.hosts[seat.host];
    let path = |path: &Path| Value::from(path.to_string_lossy().into_owned());
    let mut node = host.node.clone();
    node.iter_mut().for_each(|(_, value)| fill_in(value, seat, paths));
    // Tables in `directory` would be files on a disk.
    node.entry("shared-memory-reads").or_insert(false.into());
    let lasting = if policy.is_durable { &paths.lasting_directory } else { &paths.directory };
    let own = [
        ("name", Some(seat.name.as_str().into())),
        ("listen", Some(seat.listen.to_string().into())),
        ("domain", Some(host.domain.as_str().into())),
        ("start", Some(start(policy, entry))),
        ("directory", Some(path(&paths.directory))),
        ("state-directory", Some(path(lasting))),
        ("log-directory", policy.is_durable.then(|| path(lasting))),
        ("key-file", paths.key_file.as_deref().map(path)),
    ];
    node.extend(table(own));
    node.to_string()
}

/// Makes a table of the keys that have a value.
fn table<const N: usize>(pairs: [(&str, Option<Value>); N]) -> Table {
    pairs.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
}

fn start(policy: &FleetPolicy, entry: &Entry) -> Value {
    let (Entry::Form(seeds) | Entry::Join(seeds)) = entry;
    let seeds = ("seeds", Some(seeds.iter().map(ToString::to_string).collect::<Vec<_>>().into()));
    let (way, keys) = match entry {
        Entry::Join(_) => ("join", table([seeds])),
        Entry::Form(others) => {
            let keys = table([
                seeds,
                ("wait-for-majority", Some((!others.is_empty()).into())),
                ("shards", policy.form.shards.map(|shards| i64::from(shards).into())),
                ("replicas", Some(i64::from(policy.form.replicas).into())),
                ("slots", policy.form.slots.map(Value::from)),
            ]);
            ("form", keys)
        }
    };
    table([(way, Some(keys.into()))]).into()
}

/// Replaces the placeholders in all texts of a value.
fn fill_in(value: &mut Value, seat: &Seat, paths: &NodePaths) {
    match value {
        Value::String(text) => {
            let listen = seat.listen.to_string();
            // An IPv6 address keeps its brackets, so that a port can follow.
            let address = listen.rsplit_once(':').map_or("", |(address, _)| address);
            let number = seat.number.to_string();
            let directory = paths.directory.to_string_lossy();
            let values: [&str; PLACEHOLDERS.len()] = [&seat.name, &number, address, &directory];
            for (placeholder, value) in PLACEHOLDERS.into_iter().zip(values) {
                *text = text.replace(placeholder, value);
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| fill_in(value, seat, paths)),
        Value::Table(table) => table.iter_mut().for_each(|(_, value)| fill_in(value, seat, paths)),
        _ => {}
    }
}

/// Returns the first word in braces that is neither a placeholder nor a `${VARIABLE}`.
pub(super) fn unknown_placeholder(text: &str) -> Option<&str> {
    let starts = text.match_indices('{').filter(|(at, _)| !text[..*at].ends_with('$'));
    let mut words = starts.filter_map(|(at, _)| text[at..].split_inclusive('}').next());
    words.find(|word| !PLACEHOLDERS.contains(word))
}

/// Returns the shared keys with those of one host. Tables are merged, other values replaced.
pub(super) fn merged(shared: &Table, own: &Table) -> Table {
    let mut all = shared.clone();
    for (key, value) in own {
        let value = match (shared.get(key), value) {
            (Some(Value::Table(shared)), Value::Table(own)) => merged(shared, own).into(),
            _ => value.clone(),
        };
        all.insert(key.clone(), value);
    }
    all
}

/// Returns the path of the key or table in a line of a written configuration, counted from 1.
pub(super) fn key_at(text: &str, line: usize) -> String {
    let lines: Vec<&str> = text.lines().take(line).collect();
    let table = lines.iter().rfind(|line| line.starts_with('['));
    let table = table.map(|line| line.trim_matches(['[', ']']));
    let key = lines.last().and_then(|line| Some(line.split_once(" = ")?.0));
    table.into_iter().chain(key).collect::<Vec<_>>().join(".")
}
