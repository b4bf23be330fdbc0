//! Keeps out what has grown back before: circles of imports, names without meaning, and tuples
//! that only shorten two statements.

use super::{ROOTS, files, imports, module_of};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The files in the largest circle of imports of a crate. The numbers may only fall.
const CIRCLES_MAX: &[(&str, usize)] = &[("packet-path", 31), ("nf-node", 9), ("store", 12)];
/// The same for all other crates.
const CIRCLE_MAX: usize = 12;
/// Names of types that do not say what they are.
const EMPTY_TYPES: &[&str] = &["Brief", "Desk", "Realm", "Scene", "Seats", "Way", "Workshop"];
/// The files with a released type of such a name.
const RELEASED_NAMES: &[&str] = &[
    "packet-path/src/functions/nat/nat44/mod.rs",
    "packet-path/src/state/remote_choice.rs",
    "routing/src/edge/forwarding.rs",
    "sim/src/evidence/record.rs",
    "store/src/net/ways.rs",
];
/// The statements of the form `let (a, b) = (x, y)` outside tests. The number may only fall.
const TUPLE_STATEMENTS_MAX: usize = 51;

type Module = Vec<String>;

/// Returns the name and the text of each file below a directory that is no test.
fn sources(directory: &str) -> impl Iterator<Item = (String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    files(&root.join(directory), "rs").into_iter().filter_map(move |path| {
        let name = path.strip_prefix(root).unwrap().to_string_lossy().into_owned();
        (!name.contains("test")).then(|| (name, fs::read_to_string(&path).unwrap()))
    })
}

/// Returns the modules that each module of a crate imports. Its root only re-exports.
fn import_graph(source: &str) -> BTreeMap<Module, BTreeSet<Module>> {
    let modules = sources(source).filter(|(name, _)| !name.ends_with("_paths.rs"));
    let mut texts = BTreeMap::from_iter(modules.map(|(name, text)| (module_of(&name), text)));
    texts.remove(&["lib".to_owned()][..]);
    let file_of = |mut path: Module| {
        while !texts.contains_key(&path) {
            path.pop()?;
        }
        Some(path)
    };
    let imported =
        |module: &Module| imports(&texts[module], module).into_iter().filter_map(file_of);
    texts.keys().map(|module| (module.clone(), imported(module).collect())).collect()
}

fn largest_circle(graph: &BTreeMap<Module, BTreeSet<Module>>) -> Vec<&Module> {
    let reached_from = |first| {
        let mut reached = BTreeSet::from([first]);
        let mut open: Vec<&Module> = vec![first];
        while let Some(module) = open.pop() {
            open.extend(graph[module].iter().filter(|next| reached.insert(next)));
        }
        reached
    };
    let reached = BTreeMap::from_iter(graph.keys().map(|module| (module, reached_from(module))));
    let circle = |module| {
        Vec::from_iter(reached[module].iter().copied().filter(|it| reached[it].contains(module)))
    };
    graph.keys().map(circle).max_by_key(Vec::len).unwrap_or_default()
}

#[test]
fn no_circle_of_imports_grows() {
    for name in ROOTS.iter().filter(|name| Path::new(name).join("src").exists()) {
        let graph = import_graph(&format!("{name}/src"));
        let circle = Vec::from_iter(largest_circle(&graph).iter().map(|it| it.join("::")));
        let most = CIRCLES_MAX.iter().find(|it| it.0 == *name).map_or(CIRCLE_MAX, |it| it.1);
        let count = circle.len();
        assert!(count <= most, "{count} files of {name} import each other: {circle:?}");
    }
}

#[test]
fn a_circle_has_only_the_modules_that_reach_each_other() {
    let module = |name: char| vec![name.to_string()];
    let edges = [('a', "b"), ('b', "cd"), ('c', "a"), ('d', ""), ('e', "a")];
    let graph = edges.map(|(from, to)| (module(from), to.chars().map(module).collect())).into();
    assert_eq!(largest_circle(&graph), ['a', 'b', 'c'].map(module).each_ref());
}

#[test]
fn types_have_names_that_say_what_they_are() {
    let mut wrong = Vec::new();
    for (name, text) in ROOTS.iter().flat_map(|directory| sources(directory)) {
        let words = Vec::from_iter(text.split(|it: char| !it.is_alphanumeric()));
        let is_empty = |pair: &&[&str]| {
            ["struct", "enum", "trait", "type"].contains(&pair[0]) && EMPTY_TYPES.contains(&pair[1])
        };
        if !RELEASED_NAMES.contains(&&*name) {
            wrong.extend(words.windows(2).filter(is_empty).map(|it| format!("{name}: {}", it[1])));
        }
    }
    assert!(wrong.is_empty(), "use the field's term for {wrong:#?}");
}

#[test]
fn statements_that_join_two_others_in_a_tuple_get_no_more() {
    let is_joined = |line: &&str| {
        let rest = line.trim_start().strip_prefix("let (");
        rest.and_then(|rest| rest.split_once(") =")).is_some_and(|it| it.1.starts_with(" ("))
    };
    let texts = ROOTS.iter().flat_map(|directory| sources(directory));
    let count: usize = texts.map(|(_, text)| text.lines().filter(is_joined).count()).sum();
    assert!(
        count <= TUPLE_STATEMENTS_MAX,
        "{count} are `let (a, b) = (x, y)`: write two statements"
    );
}
