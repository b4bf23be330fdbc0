//! Holds running nodes and commands to what `tests/released_items` has recorded of each release.
//!
//! `.ci/record-release` runs these tests with `NEARSTATE_RECORD=DIRECTORY`. They then write what
//! they see into that directory, and compare nothing.

mod keys;
mod plain;
#[path = "../../../upgrade/release.rs"]
mod release;
mod site;
mod stored;
mod tour;

use std::path::{Path, PathBuf};

/// Returns the directory for the record, while a release is being recorded.
fn recording() -> Option<PathBuf> {
    std::env::var_os("NEARSTATE_RECORD").map(PathBuf::from)
}

/// Returns the directories of the releases that have a file with this name.
fn releases_with(file: &str) -> Vec<PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released_items").read_dir();
    let all = all.unwrap().map(|entry| entry.unwrap().path());
    let found = Vec::from_iter(all.filter(|release| release.join(file).exists()));
    assert!(!found.is_empty(), "no release has {file}");
    found
}
