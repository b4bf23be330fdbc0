//! Runs the commands of the manual's first pages as they stand there.
//!
//! The first command of docs/first-gateway.md opens a shell with its own network, mounts and
//! processes. So a walk meets no other test, and the kernel removes all of it when that shell ends.

use crate::rig::{PROGRAM, can_use};
use std::path::Path;
use std::process::{Command, Stdio};

/// Ends a walk in which a wait never returns.
const TIMEOUT_S: &str = "300";
/// Ends the walk at its first failed command or the timeout, and then prints the logs of the nodes.
const PRELUDE: &str =
    "set -ex\ntrap 'exit 1' TERM\ntrap 'test $? = 0 || tail -n 30 n?/n?.log >&2' EXIT\n";

/// Returns the page's blocks of commands.
fn blocks(page: &str) -> Vec<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("docs/{page}.md"));
    let page = std::fs::read_to_string(page).unwrap();
    let blocks = page.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    blocks.map(str::to_owned).collect()
}

/// Returns the word after each occurrence of a text.
fn words_after<'a>(said: &'a str, text: &str) -> Vec<&'a str> {
    said.split(text).skip(1).filter_map(|rest| rest.split_whitespace().next()).collect()
}

/// Runs commands in the shell that the first walk opens, and returns their output.
fn in_sandbox(steps: &str) -> String {
    let blocks = blocks("first-gateway");
    let sandbox = blocks[0].trim().strip_prefix("sudo ").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let installed = Path::new(PROGRAM).parent().unwrap().display();
    let output = Command::new("timeout")
        .args(["--kill-after=5", TIMEOUT_S, "sh", "-c", &format!("exec {sandbox} -c \"$STEPS\"")])
        .env_clear()
        .env("PATH", format!("{installed}:{}", std::env::var("PATH").unwrap()))
        .env("STEPS", format!("{PRELUDE}{steps}"))
        .current_dir(directory.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
    said.into_owned()
}

#[test]
fn the_walk_of_the_manual_leads_to_a_ping_that_survives_a_killed_node() {
    if !can_use(&["ping", "unshare", "timeout"]) {
        return;
    }
    let said = in_sandbox(&blocks("first-gateway")[1..].concat());
    assert!(said.contains("allow in tcp to 10.0.0.7 port 80"), "{said}");
    let answers = said.matches("bytes from 192.0.2.1").count();
    assert_eq!(answers, 15, "five before the kill, after it, and after the restart: {said}");
    let (_, after_kill) = said.split_once("\nkilled ").unwrap();
    let victim = after_kill.lines().next().unwrap();
    assert_ne!(words_after(after_kill, "owned by ")[0], victim, "{said}");
    let external = words_after(&said, "-> ");
    assert!(external.len() >= 2 && external[0].starts_with("192.0.2.2:"), "{said}");
    assert!(external.iter().all(|end| *end == external[0]), "the mapping stays: {said}");
}

/// Runs a function of `moves.sh`, which has the hosts and the checks.
fn play(story: &str) {
    if can_use(&["unshare", "timeout", "nft", "conntrack", "python3"]) {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/network/walk/moves.sh");
        let said = in_sandbox(&format!("exec bash '{script}' {story}"));
        assert!(said.ends_with("passed\n"), "{said}");
    }
}

#[test]
#[ignore = "long: .ci/long programs"]
fn a_move_from_nftables_keeps_all_connections() {
    play("from_nftables");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn a_take_over_that_is_killed_at_any_step_loses_nothing() {
    play("killed");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn a_move_from_haproxy_serves_clients() {
    play("from_haproxy");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn wrong_tokens_change_nothing_and_the_everyday_commands_work() {
    play("new_gateway");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn init_starts_the_unit_and_the_gateway_returns_after_a_loss_of_power() {
    if can_use(&["systemctl", "nsenter", "pgrep"]) {
        play("under_systemd");
    }
}
