//! A command that fails names the real cause, and none panics at an output that takes nothing.

use crate::life::settled;
use crate::process::{Node, PROGRAM, form, join, start};
use rustix::process::Signal;
use std::fs::File;
use std::io::pipe;
use std::process::{Command, Stdio};

const FLOW: &str = "udp 10.0.0.5:4000 192.0.2.1:443";

/// Runs commands at the same time. Each must fail with its cause.
fn all_fail(node: &Node, commands: &[(&str, &str)]) {
    let spawn = |words| node.command(words).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let running: Vec<_> = commands.iter().map(|(words, _)| spawn(words).unwrap()).collect();
    for ((words, cause), running) in commands.iter().zip(running) {
        let output = running.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && said.contains(cause), "{words}: {said}");
    }
}

#[test]
fn every_command_that_needs_a_majority_names_its_loss() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &form(directory));
    let mut second = start(directory, "n2.toml", &join(directory, "n2", &first.listen));
    settled(&first, 2);
    assert_eq!(first.run("config show").stderr, b"");
    second.end_by(Signal::KILL);
    while first.json("status").1["shards_without_majority"] != serde_json::json!([0, 1, 2]) {}
    let settings = directory.join("settings.toml");
    std::fs::write(&settings, form(directory).replace("allow out", "deny out")).unwrap();
    let commands = [
        &format!("config apply {}", settings.display()),
        &format!("backup {}", directory.join("backup").display()),
        &format!("explain {FLOW}"),
        &format!("end {FLOW}"),
        &format!("store get {FLOW}"),
        "store verify",
        "capacity 1024",
        "replicas 3",
        "shards 3",
        "slots move --from 1 --to 2 --count 1",
        "slots cancel",
        "upgrade confirm",
        "nat pools",
        "nat mappings",
        "nat subscribers",
    ];
    let cause = "lost its majority in shard-0, shard-1, shard-2, with no answer from n2";
    all_fail(&first, &commands.map(|words| (words, cause)));
    let file = settings.display();
    for words in ["show", "history", &format!("diff {file}"), &format!("apply --dry-run {file}")] {
        let output = first.run(&format!("config {words}"));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && said.contains("may be outdated"), "{words}: {said}");
    }
    assert_eq!(first.run("shards").stdout, b"the cluster has 2 shards\n");
}

#[test]
fn a_wrong_shard_table_or_file_is_named_as_the_cause() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let node = start(directory, "n1.toml", &form(directory));
    let [backup, settings] = ["backup", "settings.toml"].map(|name| directory.join(name));
    assert!(node.run(&format!("backup {}", backup.display())).status.success());
    std::fs::write(&settings, "[chain]\nfunctions = [\"firewall\", \"nat\"]\n").unwrap();
    let commands = [
        (&*format!("config apply {}", settings.display()), "needs a section [chain.nat]"),
        (&format!("config apply {}", backup.display()), "it is a backup"),
        ("store scan --shard 9", "no such shard"),
        ("store stat --shard 9", "no such shard"),
        ("slots move --from 9 --to 1 --count 1", "has no shard-9"),
    ];
    all_fail(&node, &commands);
    std::fs::write(&backup, [0x1f, 0x8b, 8, 0]).unwrap();
    let shown = Command::new(PROGRAM).arg("backup").arg(&backup).arg("--show").output().unwrap();
    assert!(String::from_utf8_lossy(&shown.stderr).contains("zcat"), "{shown:?}");
}

#[test]
fn no_command_panics_at_a_full_disk_or_a_closed_pipe() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    settled(&node, 1);
    let full = || File::options().write(true).open("/dev/full").unwrap();
    let closed = || pipe().unwrap().1;
    for words in [
        "status",
        "status --json",
        "config show",
        "config history",
        "upgrade status",
        "reload",
        "slots",
        "shards",
        "capacity 1024",
        "store stat",
        "store hash",
        "nat mappings",
        &format!("explain {FLOW}"),
    ] {
        let output = node.command(words).stdout(full()).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && said.contains("No space"), "{words}: {said}");
        let both = node.command(words).stdout(full()).stderr(full()).status().unwrap();
        let piped = node.command(words).stdout(closed()).stderr(closed()).status().unwrap();
        assert_eq!((both.code(), piped.code()), (Some(1), Some(141)), "{words}");
    }
}
