//! `nearstate orchestrate --check`. The crate's own tests have a case for each error.

use super::site::command;
use std::path::Path;

#[test]
fn the_example_passes_the_check_which_lists_its_nodes() {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/policy.toml");
    let output = command(&example).arg("--check").output().unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(said.starts_with("cluster nearstate runs 3 to 5 of these nodes:\n"), "{said}");
    assert!(said.contains("a-3 at 127.0.0.1:7003, domain rack-1, a process in "), "{said}");
}

#[test]
fn a_wrong_file_is_refused_with_its_name_and_a_key_is_not_shown() {
    let directory = tempfile::tempdir().unwrap();
    let path = |file| directory.path().join(file);
    std::fs::write(path("wrong.toml"), "[size]\nmim = 3\n").unwrap();
    nearstate_store::ClusterKey::create(&path("cluster.key")).unwrap();
    for (file, words) in [
        ("wrong.toml", "line 2: [size] has no key `mim`; did you mean `min`?"),
        ("cluster.key", "it is a key file"),
        ("missing.toml", "No such file"),
    ] {
        let output = command(&path(file)).arg("--check").output().unwrap();
        let told = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1));
        assert!(told.contains(file) && told.contains(words), "{told}");
        assert!(!told.contains("nearstate-key-"), "{told}");
    }
}
