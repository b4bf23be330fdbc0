//! Runs the commands of the systemd unit with a real node.

use crate::process::{Node, PROGRAM, closed_address, form, ready};
use nearstate_store::ClusterKey;
use nearstate_test_needs::programs;
use nearstate_test_rig::wait::WAIT;
use std::path::Path;
use std::process::{Command, Output, Stdio};

const UNIT: &str = include_str!("../../../packaging/nearstate.service");

/// Returns the commands of a setting of the unit. Each runs without a terminal, as in a service.
fn commands(setting: &str, config: &Path) -> impl Iterator<Item = Command> {
    let lines = UNIT.lines().filter_map(move |line| line.strip_prefix(setting)?.strip_prefix('='));
    lines.map(move |line| {
        let line = line.replace("/usr/local/bin/nearstate", PROGRAM);
        let mut command = Command::new("setsid");
        command.args(["sh", "-c", &format!("exec {line}")]).current_dir("/").stdin(Stdio::null());
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("NEARSTATE_CONFIG", config);
        command
    })
}

/// Does what `systemctl reload` does. Returns the output of the command that failed.
fn reload(node: &Node, config: &Path) -> Result<(), Output> {
    commands("ExecReload", config).try_for_each(|mut command| {
        let output = command.env("MAINPID", node.child.id().to_string()).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(output) }
    })
}

#[test]
fn a_reload_of_the_service_fails_with_a_wrong_file_and_applies_a_replaced_key() {
    if !programs(&["setsid", "/bin/kill"]) {
        return;
    }
    assert!(UNIT.contains("\nEnvironment=NEARSTATE_CONFIG=/etc/nearstate/node.toml\n"));
    let scratch = tempfile::tempdir().unwrap();
    let [path, key] = ["n1.toml", "cluster.key"].map(|file| scratch.path().join(file));
    ClusterKey::create(&key).unwrap();
    let config = form(scratch.path()).replace("127.0.0.1:0", &closed_address());
    let config = format!("key-file = \"{}\"\n{config}", key.display());
    std::fs::write(&path, &config).unwrap();
    let started = commands("ExecStart", &path).next().unwrap().stdout(Stdio::piped()).spawn();
    let node = ready(scratch.path(), "n1.toml", started.unwrap());
    reload(&node, &path).unwrap();

    std::fs::write(&path, config.replace("allow out", "allow owt")).unwrap();
    let line = 1 + config.lines().position(|line| line.contains("allow out")).unwrap();
    let said = String::from_utf8(reload(&node, &path).unwrap_err().stdout).unwrap();
    assert!(said.contains(&format!("line {line}")), "{said}");

    // The node refuses commands with this key until it has handled the signal.
    std::fs::write(&path, &config).unwrap();
    std::fs::remove_file(&key).unwrap();
    ClusterKey::create(&key).unwrap();
    WAIT.until_ok(|| reload(&node, &path).map_err(|output| format!("{output:?}")));
}
