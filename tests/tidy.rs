//! Checks those house rules of CONTRIBUTING.md that a program can check, in every Rust file of the
//! project.
//!
//! `EXCEPTIONS` lists the allowed violations with their reasons. An exception that is no longer
//! needed fails the test, so the list only gets shorter.

#[path = "tidy/growth.rs"]
mod growth;
#[path = "tidy/layers.rs"]
mod layers;
#[path = "tidy/layout.rs"]
mod layout;

use layers::LAYERS;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const FILE_LINES_MAX: usize = 600;
const FUNCTION_LINES_MAX: usize = 70;
const LINE_WIDTH_MAX: usize = 100;
const VALUES_MAX: usize = 7;
/// Clippy counts a tuple as one argument, so it would allow functions with any number of values.
const TOO_MANY_VALUES: &str = "a function gets at most 7 values, with those in tuples";
/// Directories with code.
const ROOTS: &[&str] = &[
    "src",
    "store",
    "packet-path",
    "nf-node",
    "placement",
    "inspect",
    "routing",
    "control",
    "api",
    "import",
    "orchestrator",
    "sim",
    "measure",
    "lab",
    "text",
    "test-needs",
    "test-rig",
    "dpdk-sys",
    "tests",
    "benches",
    "examples",
];
/// Names without meaning.
const EMPTY_NAMES: &[&str] = &["util", "utils", "common", "misc", "helper", "helpers"];
/// These words are split, so that this file does not break the rule itself.
const UNFINISHED: &[&str] =
    &[concat!("to", "do!("), concat!("db", "g!("), concat!("unimple", "mented!(")];
/// The files that may contain `unsafe`: the table's memory, the benchmark's counting allocator,
/// system calls for interfaces and for BPF programs, DPDK, and RDMA cards. Checksums and the search
/// for literals choose their vector instructions at run time.
const UNSAFE_FILES: &[&str] = &[
    "store/src/host/mapping.rs",
    "store/src/host/region.rs",
    "store/src/link/rdma/verbs/memory.rs",
    "store/src/link/rdma/verbs/removal.rs",
    "benches/packet_path/allocations.rs",
    "inspect/src/literals/vector.rs",
    "packet-path/src/packet/checksum/vector.rs",
    "packet-path/src/port/interface.rs",
    "packet-path/src/bpf.rs",
    "dpdk-sys/src/lib.rs",
];
/// Pronouns that hide the actor. Comments and documents should name it: leader, pipe, operator.
const VAGUE_WORDS: &[&str] = &["who", "whom", "whose", "whoever", "nobody", "somebody", "anybody"];
/// How many of these words comments and documents have together. The number may only fall.
const VAGUE_WORDS_MAX: usize = 19;
/// Rule, file (and function), reason.
const EXCEPTIONS: &[(&str, &str, &str)] = &[];

/// A violation: the name of the rule, and the place.
type Breach = (&'static str, String);

#[test]
fn the_house_rules_hold() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut breaches = BTreeSet::new();
    let mut count = 0;
    for directory in ROOTS {
        for path in files(&root.join(directory), "rs") {
            let name = path.strip_prefix(root).unwrap().to_string_lossy().replace('\\', "/");
            check_file(&name, &fs::read_to_string(&path).unwrap(), &mut breaches);
            count += 1;
        }
    }
    assert!(count > 20, "only {count} files were found; has the tree moved?");
    let allowed: BTreeSet<(&str, String)> =
        EXCEPTIONS.iter().map(|&(rule, place, _)| (rule, place.to_owned())).collect();
    let mut wrong = Vec::new();
    for (rule, place) in breaches.difference(&allowed) {
        wrong.push(format!("{place}: {rule}"));
    }
    for (rule, place) in allowed.difference(&breaches) {
        wrong.push(format!("{place}: the exception from \"{rule}\" is unnecessary; remove it"));
    }
    for name in UNSAFE_FILES {
        let text = fs::read_to_string(root.join(name)).unwrap_or_default();
        if !has_unsafe(&text) {
            wrong.push(format!("{name}: has no unsafe code; remove it from the list"));
        }
    }
    assert!(wrong.is_empty(), "house rules are broken:\n  {}", wrong.join("\n  "));
}

#[test]
fn the_bpf_objects_match_their_sources() {
    if !nearstate_test_needs::programs(&["clang-14"]) {
        return;
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/build-bpf");
    let output = std::process::Command::new(script).arg("--check").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn folders_import_only_from_folders_below_them() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut wrong = Vec::new();
    for (source, layers) in LAYERS {
        let folder_of = |name: &str| layers.iter().find(|(folder, _)| *folder == name);
        for path in files(&root.join(source), "rs") {
            let name = path.strip_prefix(root.join(source)).unwrap().to_string_lossy().into_owned();
            // Tests may import everything, and the crate's root re-exports what programs use.
            if name == "lib.rs" || name.ends_with("_paths.rs") || name.contains("test") {
                continue;
            }
            let folder = name.split_once('/').map_or("", |(folder, _)| folder);
            let Some((_, allowed)) = folder_of(folder) else {
                wrong.push(format!("{source}/{name}: LAYERS has no folder {folder}"));
                continue;
            };
            let directory = module_of(source);
            let text = fs::read_to_string(&path).unwrap();
            for import in imports(&text, &module_of(&format!("{source}/{name}"))) {
                let Some([first, ..]) = import.strip_prefix(&directory[..]) else { continue };
                // Other imports are items and files of the root.
                let to = folder_of(first).map_or("", |(folder, _)| folder);
                let is_bottom = to.is_empty() && layers[0].0.is_empty();
                if to != folder && !is_bottom && !allowed.contains(&to) {
                    let import = import.join("::");
                    wrong.push(format!("{source}/{name}: {folder:?} may not import {import}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "imports violate the layers:\n  {}", wrong.join("\n  "));
}

#[test]
fn comments_and_documents_name_the_actor() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = files(&root.join("docs"), "md");
    paths.extend(["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"].map(|name| root.join(name)));
    paths.extend(ROOTS.iter().flat_map(|directory| files(&root.join(directory), "rs")));
    let mut found: Vec<(usize, PathBuf)> = paths
        .into_iter()
        .map(|path| (vague_words(&fs::read_to_string(&path).unwrap(), &path), path))
        .collect();
    let total: usize = found.iter().map(|(count, _)| count).sum();
    found.sort_unstable_by(|a, b| b.cmp(a));
    found.truncate(5);
    assert!(
        total <= VAGUE_WORDS_MAX,
        "name the actor instead of {VAGUE_WORDS:?}: {total} of them, at most {VAGUE_WORDS_MAX} are \
         allowed. Most: {found:?}"
    );
}

/// Counts the vague words in a document, or in comments of Rust code. A command's name is none.
fn vague_words(text: &str, path: &Path) -> usize {
    let is_code = path.extension().is_some_and(|extension| extension == "rs");
    let start = |line: &str| if is_code { line.find("//").unwrap_or(line.len()) } else { 0 };
    let prose = text.lines().flat_map(|line| line[start(line)..].split("nat who"));
    let words = prose.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
    words.filter(|word| VAGUE_WORDS.contains(&word.to_lowercase().as_str())).count()
}

/// Returns the module of a file or directory, from the root of its crate.
fn module_of(path: &str) -> Vec<String> {
    let parts = path.trim_end_matches(".rs").split('/').skip_while(|part| *part != "src").skip(1);
    parts.filter(|part| *part != "mod").map(str::to_owned).collect()
}

/// Returns the paths that begin with `crate::` or `super::` in the code of a module, from the root
/// of its crate. It skips test modules and hidden re-exports, which only keep old paths working.
fn imports(text: &str, module: &[String]) -> BTreeSet<Vec<String>> {
    let mut code = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line == "#[doc(hidden)]" {
            lines.next();
        } else if line == "#[cfg(test)]" {
            if lines.next().is_some_and(|line| line.ends_with('{')) {
                lines.by_ref().take_while(|line| *line != "}").for_each(drop);
            }
        } else if !line.trim_start().starts_with("//") {
            code.push_str(line);
        }
    }
    let mut found = BTreeSet::new();
    for (at, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if !code[..at].ends_with("::") {
            resolve(module.to_vec(), &code[at..], &mut found);
        }
    }
    found
}

/// Follows a path such as `super::a::{B, c::D}` from a module, and adds all of its ends.
fn resolve(mut module: Vec<String>, path: &str, found: &mut BTreeSet<Vec<String>>) {
    if let Some(list) = path.strip_prefix('{') {
        return items(list).into_iter().for_each(|item| resolve(module.clone(), item, found));
    }
    let part = first_part(path);
    let rest = path[part.len()..].strip_prefix("::");
    match &*part {
        "crate" => module.clear(),
        "super" => drop(module.pop()),
        _ => module.push(part),
    }
    match rest {
        Some(rest) => resolve(module, rest, found),
        None => drop(found.insert(module)),
    }
}

#[test]
fn imports_are_followed_from_the_root_of_the_crate() {
    let text = "use super::a;\nuse super::super::{C, state::B};\nuse crate::service::{d::E};";
    let found = imports(text, &module_of("nf-node/src/service/join/form.rs"));
    let found: Vec<String> = found.iter().map(|path| path.join("::")).collect();
    assert_eq!(found, ["service::C", "service::d::E", "service::join::a", "service::state::B"]);
}

/// Returns the items of a list such as `a::B, c::{D, E}}`, up to its closing bracket.
fn items(list: &str) -> Vec<&str> {
    let mut depth = 0;
    let mut found = Vec::new();
    let mut start = 0;
    for (at, symbol) in list.char_indices() {
        let closes = matches!(symbol, ')' | ']' | '}' | '>') && !list[..at].ends_with('-');
        if depth == 0 && (closes || symbol == ',') {
            found.push(list[start..at].trim());
            start = at + 1;
        }
        match symbol {
            '(' | '[' | '{' | '<' => depth += 1,
            _ if closes && depth == 0 => break,
            _ if closes => depth -= 1,
            _ => {}
        }
    }
    found.retain(|item| !item.is_empty());
    found
}

fn first_part(path: &str) -> String {
    path.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
}

/// Returns all files with an extension below a directory, sorted by name.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let Ok(entries) = fs::read_dir(directory) else { return found };
    for entry in entries {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("target") {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn check_file(name: &str, text: &str, breaches: &mut BTreeSet<Breach>) {
    let mut breach = |rule, place: String| {
        breaches.insert((rule, place));
    };
    if !text.starts_with("//!") {
        breach("a file begins with what it is (//!)", name.to_owned());
    }
    let product = without_tests(text);
    if product.len() > FILE_LINES_MAX {
        breach("a file has at most 600 lines without its tests", name.to_owned());
    }
    if text.lines().any(|line| line.chars().count() > LINE_WIDTH_MAX) {
        breach("a line has at most 100 characters", name.to_owned());
    }
    if UNFINISHED.iter().any(|word| text.contains(word)) {
        breach("nothing is left unfinished", name.to_owned());
    }
    let stem = Path::new(name).file_stem().unwrap().to_string_lossy();
    let is_empty_name = |part: &str| EMPTY_NAMES.contains(&part);
    if is_empty_name(&stem) || name.split('/').any(is_empty_name) {
        breach("a module's name says what it is", name.to_owned());
    }
    if has_unsafe(text) && !UNSAFE_FILES.contains(&name) {
        breach("unsafe code is in the listed files only", name.to_owned());
    }
    for (function, lines) in functions(text) {
        if lines > FUNCTION_LINES_MAX {
            breach("a function has at most 70 lines", format!("{name} {function}"));
        }
    }
    if !name.contains("test") {
        for (function, _) in values(&product.join("\n")).iter().filter(|(_, n)| *n > VALUES_MAX) {
            breach(TOO_MANY_VALUES, format!("{name} {function}"));
        }
    }
}

/// Returns the lines outside test modules. Relies on the format of `cargo fmt`: a test module ends
/// at the first line that contains only a brace.
fn without_tests(text: &str) -> Vec<&str> {
    let mut lines = text.lines().peekable();
    let mut found = Vec::new();
    while let Some(line) = lines.next() {
        let opens_module = |next: &&str| next.starts_with("mod ") && next.ends_with('{');
        if line == "#[cfg(test)]" && lines.next_if(opens_module).is_some() {
            lines.by_ref().take_while(|line| *line != "}").for_each(drop);
        } else {
            found.push(line);
        }
    }
    found
}

/// Returns the names of all functions with the number of values that each gets besides `self`.
fn values(text: &str) -> Vec<(String, usize)> {
    let count = |declaration: &str| {
        let name = first_part(declaration);
        let rest = &declaration[name.len()..];
        let arguments = match rest.strip_prefix('(') {
            Some(arguments) => arguments,
            None => rest.strip_prefix('<')?.split_once(">(")?.1,
        };
        let types = items(arguments).into_iter().filter_map(|one| one.rsplit_once(": "));
        Some((name, types.map(|(_, kind)| width(kind)).sum()))
    };
    text.split("fn ").skip(1).filter_map(count).collect()
}

/// Returns the number of values of a type: those of its elements if it is a tuple.
fn width(kind: &str) -> usize {
    let elements = kind.trim_start_matches('&').strip_prefix('(').map(items);
    elements.map_or(1, |elements| elements.into_iter().map(width).sum())
}

fn has_unsafe(text: &str) -> bool {
    // The word is split for the same reason as above.
    let word = concat!("uns", "afe ");
    let openings = ["{", "fn ", "impl", "extern", "trait"];
    text.lines().filter(|line| !line.trim_start().starts_with("//")).any(|line| {
        line.match_indices(word)
            .any(|(at, _)| openings.iter().any(|next| line[at + word.len()..].starts_with(next)))
    })
}

/// Returns the names and lengths of all functions with a body. Relies on the format of `cargo fmt`:
/// a body ends at the first line that contains only a brace with the indentation of the function.
fn functions(text: &str) -> Vec<(String, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    for (first, line) in lines.iter().enumerate() {
        let Some(name) = function_name(line) else { continue };
        let indent = &line[..line.len() - line.trim_start().len()];
        let end = format!("{indent}}}");
        let rest = lines[first..].iter();
        let body_begins = rest.clone().position(|line| line.ends_with('{') || line.ends_with('}'));
        let declaration_ends = rest.clone().position(|line| line.ends_with(';'));
        if declaration_ends.is_some_and(|at| body_begins.is_none_or(|begins| at < begins)) {
            continue;
        }
        let length = if line.ends_with('}') { 0 } else { rest.take_while(|l| **l != end).count() };
        found.push((name.to_owned(), length + 1));
    }
    found
}

/// Returns the name of a function that begins on this line.
fn function_name(line: &str) -> Option<&str> {
    let at = if line.trim_start().starts_with("fn ") {
        line.find("fn ")? + 3
    } else {
        let at = line.find(" fn ")?;
        let words = line[..at].split_whitespace();
        let known = ["pub", "pub(crate)", "pub(super)", "const", "async", "unsafe", "extern"];
        if !words.clone().all(|word| known.contains(&word) || word == "\"C\"") {
            return None;
        }
        at + 4
    };
    let name = &line[at..];
    Some(&name[..name.find(|c: char| !c.is_alphanumeric() && c != '_')?])
}

#[test]
fn each_check_finds_its_violation() {
    let long = format!("fn long() {{\n{}}}\n", "    step();\n".repeat(80));
    let bad = format!("fn f() {{}}\n{}\n{}", "x".repeat(101), long);
    let bad = format!("{bad}{}{}\n", concat!("uns", "afe {}\n"), UNFINISHED[0]);
    let mut breaches = BTreeSet::new();
    check_file("src/util/mod.rs", &bad, &mut breaches);
    assert_eq!(breaches.len(), 6, "{breaches:?}");
    breaches.clear();
    check_file("src/good.rs", "//! Good.\n\nfn f() {\n    g();\n}\n", &mut breaches);
    assert!(breaches.is_empty(), "{breaches:?}");
    assert_eq!(vague_words("who();\n/// Nobody, whose.\n", Path::new("a.rs")), 2);
    assert_eq!(vague_words("Who is anybody? Ask `nearstate nat who`.", Path::new("a.md")), 2);
    let text = "use crate::{a::B, c::{D, E},\n    f};\nuse crate::g::H;\n// crate::i\n";
    let first_parts = imports(text, &[]).into_iter().map(|path| path[0].clone());
    assert!(first_parts.collect::<BTreeSet<_>>().into_iter().eq(["a", "c", "f", "g"]));
    let text = "#[cfg(test)]\nuse a::B;\n#[cfg(test)]\nmod tests {\n    f!();\n}\nf!();\n";
    assert_eq!(without_tests(text).len(), 3);
    let text = "impl A {\n    pub(crate) const fn one(\n        a: u8,\n    ) -> u8 {\n    \
                    a\n    }\n}\ntrait B {\n    fn two(&self) -> u8;\n    fn three(&self) {}\n}\n";
    assert_eq!(functions(text), [("one".to_owned(), 5), ("three".to_owned(), 1)]);
    let text = "fn one(&self, a: u8, (b, c): (u8, &(u8, [u8; 2]))) {}\n\
                    fn two<F: Fn(u8, u8) -> u8>(f: F, g: impl Fn(u8, u8) -> u8) {}\n";
    assert_eq!(values(text), [("one".to_owned(), 4), ("two".to_owned(), 2)]);
}
