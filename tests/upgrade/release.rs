//! Builds the program of a release from the project's git history.

use nearstate_test_needs::{Need, skip};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

/// Returns the program of a release. An earlier build is used again. `None` if the history lacks
/// the release. The test is then reported as skipped.
pub(crate) fn program(release: &str) -> Option<PathBuf> {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap();
    build(release).inspect_err(|why| skip(Need::History, why)).ok()
}

fn build(release: &str) -> Result<PathBuf, String> {
    let project = Path::new(env!("CARGO_MANIFEST_DIR"));
    let commit = format!("{release}^{{commit}}");
    let mut find = Command::new("git");
    find.arg("-C").arg(project).args(["cat-file", "-e", &commit]);
    match find.output() {
        Ok(output) if output.status.success() => {}
        Ok(_) => return Err(format!("the git history has no commit {release}")),
        Err(error) => return Err(format!("git cannot be run: {error}")),
    }
    let place = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("released").join(release);
    let source = place.join("source");
    let target = place.join("target");
    let program = target.join("release/nearstate");
    if !program.exists() {
        extract(project, release, &place, &source);
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--release", "--locked", "--bin", "nearstate", "--target-dir"]);
        // The test needs few packets a second. Without optimization the build takes a quarter of
        // the time.
        let profile = [("LTO", "off"), ("OPT_LEVEL", "0"), ("CODEGEN_UNITS", "16"), ("DEBUG", "0")];
        cargo.envs(profile.map(|(key, value)| (format!("CARGO_PROFILE_RELEASE_{key}"), value)));
        run(cargo.arg(&target).current_dir(&source));
    }
    Ok(program)
}

/// Writes the files of the release into a directory. The project's own index stays unchanged.
fn extract(project: &Path, release: &str, place: &Path, source: &Path) {
    if source.exists() {
        return;
    }
    std::fs::create_dir_all(place).unwrap();
    // A directory that was written only in part never gets the final name.
    let part = tempfile::tempdir_in(place).unwrap();
    let index = part.path().join("index");
    let git = |words: &[&OsStr]| {
        let mut git = Command::new("git");
        git.arg("-C").arg(project).env("GIT_INDEX_FILE", &index).args(words);
        run(&mut git);
    };
    let prefix = format!("--prefix={}/source/", part.path().display());
    git(&["read-tree".as_ref(), release.as_ref()]);
    git(&["checkout-index".as_ref(), "--all".as_ref(), prefix.as_ref()]);
    std::fs::rename(part.path().join("source"), source).unwrap();
}

fn run(command: &mut Command) {
    let status = command.status().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(status.success(), "{command:?}: {status}");
}
