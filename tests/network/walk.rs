//! Runs the commands of docs/first-gateway.md as they stand there.
//!
//! The page's first command opens a shell with its own network, mounts and processes. So the walk
//! meets no other test, and the kernel removes all of it when that shell ends.

use crate::rig::{PROGRAM, can_use};
use std::path::Path;
use std::process::{Command, Stdio};

/// Ends a walk in which a wait never returns.
const TIMEOUT_S: &str = "180";
/// Ends the walk at its first failed command or the timeout, and then prints the logs of the nodes.
const PRELUDE: &str =
    "set -ex\ntrap 'exit 1' TERM\ntrap 'test $? = 0 || tail -n 30 n?.log >&2' EXIT\n";

/// Returns the page's blocks of commands.
fn blocks() -> Vec<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/first-gateway.md");
    let page = std::fs::read_to_string(page).unwrap();
    let blocks = page.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    blocks.map(str::to_owned).collect()
}

/// Returns the word after each occurrence of a text.
fn words_after<'a>(said: &'a str, text: &str) -> Vec<&'a str> {
    said.split(text).skip(1).filter_map(|rest| rest.split_whitespace().next()).collect()
}

#[test]
fn the_walk_of_the_manual_leads_to_a_ping_that_survives_a_killed_node() {
    if !can_use(&["ping", "unshare", "timeout"]) {
        return;
    }
    let blocks = blocks();
    let (sandbox, steps) = blocks.split_first().unwrap();
    let sandbox = sandbox.trim().strip_prefix("sudo ").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let installed = Path::new(PROGRAM).parent().unwrap().display();
    let output = Command::new("timeout")
        .args(["--kill-after=5", TIMEOUT_S, "sh", "-c", &format!("exec {sandbox} -c \"$STEPS\"")])
        .env_clear()
        .env("PATH", format!("{installed}:{}", std::env::var("PATH").unwrap()))
        .env("STEPS", format!("{PRELUDE}{}", steps.concat()))
        .current_dir(directory.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));

    let answers = said.matches("bytes from 192.0.2.1").count();
    assert_eq!(answers, 15, "five before the kill, after it, and after the restart: {said}");
    let (_, after_kill) = said.split_once("\nkilled ").unwrap();
    let victim = after_kill.lines().next().unwrap();
    assert_ne!(words_after(after_kill, "owned by ")[0], victim, "{said}");
    let external = words_after(&said, "-> ");
    assert!(external.len() >= 2 && external[0].starts_with("198.51.100."), "{said}");
    assert!(external.iter().all(|end| *end == external[0]), "the mapping stays: {said}");
}
