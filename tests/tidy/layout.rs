//! Rules for the layout of the sources: folders stay small, and paths name files that exist.
//!
//! A moved item keeps its released path as a hidden alias. Only programs of users need those.

use super::{ROOTS, files, first_part, items};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

const FOLDER_FILES_MAX: usize = 25;
const HIDDEN: &str = "#[doc(hidden)]";
/// The module that contains only aliases. Its parent re-exports them.
const EARLIER_PATHS: &str = "earlier_paths";
/// This crate has no released paths. Its hidden exports serve the benchmarks.
const WITHOUT_ALIASES: &str = "lab/";

/// `nf-node` re-exports this crate, so both have the same paths. Its hidden modules are no aliases:
/// they serve `nf-node`.
const PACKET_PATH: &str = "packet-path/";

/// A Rust file, with its name from the root of the project.
struct Source {
    name: String,
    text: String,
}

impl Source {
    fn new(name: &str, text: &str) -> Self {
        Self { name: name.to_owned(), text: text.to_owned() }
    }

    /// Returns the path of the file's module, if the file is part of a library.
    fn module(&self) -> Option<Vec<String>> {
        let name = self.name.replace(PACKET_PATH, "nf-node/");
        let (folder, file) = name.split_once("/src/")?;
        let mut module = vec![format!("nearstate_{}", folder.replace('-', "_"))];
        let parts = file.trim_end_matches(".rs").split('/');
        module.extend(parts.filter(|part| !["lib", "mod"].contains(part)).map(str::to_owned));
        Some(module)
    }

    /// Returns the absolute paths of the aliases that the file declares.
    fn aliases(&self) -> Vec<String> {
        let Some(mut module) = self.module() else { return Vec::new() };
        let has_only_aliases = module.pop_if(|last| last == EARLIER_PATHS).is_some();
        let mut names = Vec::new();
        for (at, start) in self.text.match_indices("\npub ") {
            if !has_only_aliases && !self.text[..at].ends_with(HIDDEN) {
                continue;
            }
            let item = &self.text[at + start.len()..];
            if let Some(tree) = item.strip_prefix("use ") {
                names.extend(leaves(tree).into_iter().map(|leaf| leaf.name));
            } else if let Some(name) = item.strip_prefix("mod ")
                && !self.name.starts_with(PACKET_PATH)
            {
                names.push(first_part(name));
            }
        }
        names.retain(|name| !name.is_empty());
        names.iter().map(|name| format!("{}::{name}", module.join("::"))).collect()
    }

    /// Returns the paths in code and comments that begin at a crate or at a parent module, as
    /// absolute paths. Relies on the format of `cargo fmt`: a module ends with a line of one brace.
    fn paths(&self) -> Vec<String> {
        let mut found = Vec::new();
        for block in self.text.split_inclusive("\n}\n") {
            let (outer, inner) = block.split_once("\nmod tests {").unwrap_or((block, ""));
            let mut module = self.module().unwrap_or_default();
            for text in [outer, inner] {
                found.extend(written_paths(text).iter().filter_map(|path| absolute(path, &module)));
                module.push("tests".to_owned());
            }
        }
        found
    }
}

/// One path of a `use` tree, and the name that it gets.
struct Leaf {
    path: String,
    name: String,
}

fn is_in_path(symbol: char) -> bool {
    symbol.is_alphanumeric() || matches!(symbol, '_' | ':')
}

/// Returns the paths of the tree at the start of a text, such as `a::{b, c::D as E}`.
fn leaves(tree: &str) -> Vec<Leaf> {
    let (path, rest) = tree.split_at(tree.find(|c| !is_in_path(c)).unwrap_or(tree.len()));
    if let Some(list) = rest.strip_prefix('{') {
        let below = items(list).into_iter().flat_map(leaves);
        return below.map(|leaf| Leaf { path: format!("{path}{}", leaf.path), ..leaf }).collect();
    }
    let name = rest.strip_prefix(" as ").or(path.rsplit("::").next());
    vec![Leaf { path: path.to_owned(), name: name.map(first_part).unwrap_or_default() }]
}

/// Returns the paths in a text as they are written, except for those that aliases point to.
fn written_paths(text: &str) -> Vec<String> {
    let starts = ["crate::", "super::", "nearstate_"].iter().flat_map(|s| text.match_indices(*s));
    let is_wanted = |before: &str| {
        let declares_alias = before.strip_suffix("\npub use ").is_some_and(|s| s.ends_with(HIDDEN));
        !before.ends_with(is_in_path) && !declares_alias
    };
    let starts = starts.map(|(at, _)| at).filter(|at| is_wanted(&text[..*at]));
    starts.flat_map(|at| leaves(&text[at..])).map(|leaf| leaf.path).collect()
}

/// Returns the absolute form of a path that is written in a module.
fn absolute(path: &str, module: &[String]) -> Option<String> {
    let mut parts: Vec<&str> = module.iter().map(String::as_str).collect();
    if path.starts_with("nearstate_") {
        parts.clear();
    }
    for part in path.split("::") {
        match part {
            "crate" => parts.truncate(1),
            "super" => _ = parts.pop()?,
            _ => parts.push(part),
        }
    }
    Some(parts.join("::"))
}

/// Returns each use of an alias, with its file.
fn uses_of_aliases(sources: &[Source]) -> BTreeSet<String> {
    let released = sources.iter().filter(|source| !source.name.starts_with(WITHOUT_ALIASES));
    let aliases: BTreeSet<String> = released.flat_map(Source::aliases).collect();
    let mut found = BTreeSet::new();
    for source in sources {
        if source.name.starts_with("tests/released_items") || source.name.contains(EARLIER_PATHS) {
            continue;
        }
        for path in source.paths() {
            let ends = path.match_indices("::").map(|(at, _)| at).chain([path.len()]);
            let used = ends.filter_map(|end| aliases.get(&path[..end]));
            found.extend(used.map(|alias| format!("{}: {alias}", source.name)));
        }
    }
    found
}

/// Returns the folders with too many Rust files, and the number of their files.
fn crowded_folders(sources: &[Source]) -> BTreeMap<&Path, usize> {
    let mut counts = BTreeMap::new();
    for folder in sources.iter().filter_map(|source| Path::new(&source.name).parent()) {
        *counts.entry(folder).or_default() += 1;
    }
    counts.retain(|_, count| *count > FOLDER_FILES_MAX);
    counts
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |path: &Path| {
        let name = path.strip_prefix(root).unwrap().to_string_lossy();
        Source::new(&name, &fs::read_to_string(path).unwrap())
    };
    let paths = ROOTS.iter().flat_map(|directory| files(&root.join(directory), "rs"));
    paths.map(|path| read(&path)).collect()
}

#[test]
fn no_path_goes_through_an_alias() {
    let wrong = Vec::from_iter(uses_of_aliases(&sources()));
    assert!(wrong.is_empty(), "use the real paths of these aliases:\n  {}", wrong.join("\n  "));
}

#[test]
fn no_folder_has_more_than_25_files() {
    let sources = sources();
    let crowded = crowded_folders(&sources);
    assert!(crowded.is_empty(), "give these folders subfolders by topic: {crowded:?}");
}

#[test]
fn each_way_to_use_an_alias_is_found() {
    let found_in = |name: &str, text: &str| {
        let hidden = format!("pub use a::Open;\n{HIDDEN}\npub use crate::was::Item as Former;\n");
        uses_of_aliases(&[
            Source::new("x/src/earlier_paths.rs", "\npub use crate::new::{moved, now as was};\n"),
            Source::new("x/src/new/mod.rs", &hidden),
            Source::new(name, text),
        ])
    };
    for (name, text, alias) in [
        ("x/src/a.rs", "use crate::moved::B;", "moved"),
        ("x/src/a.rs", "use crate::{\n    B,\n    was::{self, C},\n};", "was"),
        ("x/src/a.rs", "/// See [`crate::new::Former`].", "new::Former"),
        ("x/src/new/a.rs", "let b = super::Former::new();", "new::Former"),
        ("x/src/a.rs", "\nmod tests {\n    use super::super::was;\n}\n", "was"),
        ("tests/a.rs", "use nearstate_x::{B, moved};", "moved"),
    ] {
        assert_eq!(found_in(name, text), [format!("{name}: nearstate_x::{alias}")].into());
    }
    for (name, text) in [
        ("x/src/a.rs", "use crate::new::{Open, moved, now};\nuse crate::moved_on;"),
        ("x/src/a.rs", "\nmod tests {\n    use super::was;\n}\n"),
        ("y/src/a.rs", "use crate::moved;"),
        ("tests/released_items/main.rs", "use nearstate_x::moved;"),
    ] {
        assert_eq!(found_in(name, text), BTreeSet::new(), "{text}");
    }
}

#[test]
fn a_folder_is_crowded_by_its_own_files_only() {
    let file = |number| Source::new(&format!("a/{number}.rs"), "");
    let mut sources: Vec<Source> = (0..FOLDER_FILES_MAX).map(file).collect();
    sources.push(Source::new("a/b/c.rs", ""));
    assert!(crowded_folders(&sources).is_empty());
    sources.push(file(FOLDER_FILES_MAX));
    assert_eq!(crowded_folders(&sources), [(Path::new("a"), FOLDER_FILES_MAX + 1)].into());
}
