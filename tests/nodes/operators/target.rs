//! Checks how commands find their cluster: by flags, by the environment, or by the configuration of
//! the local node.

use super::client::cluster;
use crate::process::{CLUSTER, Node, PROGRAM, closed_address, form, start};
use nearstate_store::ClusterKey;
use nearstate_test_rig::command::Ended;
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::path::Path;
use std::process::Command;

/// Runs a command with only these variables, each without its prefix `NEARSTATE_`.
fn run(words: &str, variables: &[(&str, &str)]) -> Ended {
    let mut command = Command::new(PROGRAM);
    // Without the variable, a command would read the configuration of a real node on this host.
    command.env_clear().env("NEARSTATE_CONFIG", "/nonexistent/node.toml");
    command.envs(variables.iter().map(|(name, value)| (format!("NEARSTATE_{name}"), value)));
    Ended::run(command.args(words.split_whitespace()))
}

/// Runs a command that must succeed, and returns its output. On a busy machine a shard may lack an
/// owner for a moment, which is no error but exit code 1: then the command runs again.
#[track_caller]
fn succeeds(words: &str, variables: &[(&str, &str)]) -> String {
    WAIT.until_ok(|| {
        let ran = run(words, variables);
        if ran.code == Some(0) {
            return Ok(ran.output);
        }
        assert!(!ran.errors.contains("error:"), "{words}: {ran:?}");
        Err(format!("{words}: {ran:?}"))
    })
}

/// Starts n1 with the key file `cluster.key`.
fn node_with_key(directory: &Path) -> Node {
    let key_file = directory.join("cluster.key");
    ClusterKey::create(&key_file).unwrap();
    let config = format!("key-file = \"{}\"\n{}", key_file.display(), form(directory));
    let mut node = start(directory, "n1.toml", &config);
    node.key_file = Some(key_file);
    node
}

/// Writes a configuration of n1 with a relative path of the key file. Returns its path.
fn local_config(directory: &Path, listen: &str) -> String {
    let path = directory.join("local.toml");
    let config = form(directory).replace("127.0.0.1:0", listen);
    std::fs::write(&path, format!("key-file = \"cluster.key\"\n{config}")).unwrap();
    path.display().to_string()
}

#[test]
fn commands_find_the_local_node_by_its_configuration() {
    let scratch = tempfile::tempdir().unwrap();
    let node = node_with_key(scratch.path());
    let config = local_config(scratch.path(), &node.listen);
    let local = [("CONFIG", &*config)];
    let backup = format!("backup {}", scratch.path().join("flows.backup").display());
    for words in [
        "status",
        "slots",
        "slots cancel",
        "shards",
        "config show",
        "config history",
        "upgrade status",
        "reload",
        "replicas 1",
        "store stat",
        "store hash",
        "store verify",
        "nat pools",
        "end --host 10.0.0.1 --dry-run",
        &backup,
    ] {
        assert!(!succeeds(words, &local).is_empty(), "{words}");
    }
    run("forget n1", &local).failed(1, &["n1 (id 1) answers"]);

    // Flags and variables replace single values. With a named node, the file is not read.
    run("status --cluster other", &local).failed(1, &["n1 at", "\"other\"", "hint: ", "--cluster"]);
    run("status", &[local[0], ("CLUSTER", "other")]).failed(1, &["\"other\""]);
    run("status --key-file /nonexistent/key", &local).failed(1, &["/nonexistent/key", "hint: "]);
    let named = format!("status --node {} --cluster {CLUSTER}", node.listen);
    run(&named, &local).failed(1, &["the cluster's key", "--key-file"]);

    let port = node.listen.rsplit_once(':').unwrap().1;
    local_config(scratch.path(), &format!("localhost:{port}"));
    succeeds("status", &local);
    drop(node);
    local_config(scratch.path(), &closed_address());
    run("status", &local).failed(1, &["n1 does not answer at 127."]);
}

#[test]
fn errors_of_the_local_configuration_say_what_to_do() {
    let scratch = tempfile::tempdir().unwrap();
    run("status", &[]).failed(1, &["/nonexistent/node.toml cannot be read", "give --node"]);
    let config = local_config(scratch.path(), "127.0.0.1:0");
    run("status", &[("CONFIG", &config)]).failed(1, &["has port 0", "give --node"]);
    std::fs::write(&config, "nmae = 1\n").unwrap();
    run("status", &[("CONFIG", &config)]).failed(1, &["local.toml is invalid", "nmae"]);
    run("status", &[("NODE", "n1")]).failed(2, &["NEARSTATE_NODE", "give IP:PORT"]);
}

#[test]
fn a_key_file_in_place_of_a_configuration_is_not_quoted() {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("cluster.key");
    ClusterKey::create(&file).unwrap();
    let key = std::fs::read_to_string(&file).unwrap();
    let digits = &key.split_whitespace().nth(1).unwrap()[..16];
    let file = file.to_str().unwrap();
    let closed = closed_address();
    for ran in [
        run("slots", &[("CONFIG", file)]),
        run(&format!("node --config {file}"), &[]),
        run(&format!("config apply {file} --node {closed}"), &[]),
    ] {
        assert!(!ran.errors.contains(digits), "{ran:?}");
        ran.failed(1, &["it is a key file"]);
    }
    let directory = scratch.path().to_str().unwrap();
    run("slots", &[("NODE", &closed), ("KEY_FILE", directory)]).failed(1, &["is a directory"]);
}

#[test]
fn variables_name_the_cluster_and_flags_win() {
    let scratch = tempfile::tempdir().unwrap();
    let node = node_with_key(scratch.path());
    let key_file = node.key_file.as_ref().unwrap().to_str().unwrap();
    let closed = closed_address();
    let both = format!("{closed},,{},", node.listen);
    let right = [("NODE", &*both), ("CLUSTER", CLUSTER), ("KEY_FILE", key_file)];
    assert!(succeeds("status", &right).contains("n1 (id 1)"));
    let wrong = [("NODE", &*closed), ("CLUSTER", "other"), ("KEY_FILE", "/nonexistent/key")];
    let flags = format!("--node {} --cluster {CLUSTER} --key-file {key_file}", node.listen);
    succeeds(&format!("status {flags}"), &wrong);

    // Commands on files ignore the variables.
    let file = scratch.path().join("flows.backup").display().to_string();
    succeeds(&format!("backup {file}"), &right);
    succeeds(&format!("backup {file} --show"), &wrong);
}

#[test]
fn of_several_nodes_one_has_to_answer() {
    let scratch = tempfile::tempdir().unwrap();
    let nodes = cluster(scratch.path(), 2);
    let [n1, n2] = [&nodes[0].listen, &nodes[1].listen];
    let closed = closed_address();
    let named = [("CLUSTER", CLUSTER)];
    for flags in [
        format!("--node {closed} --node {n1}"),
        format!("--node {closed},{n1}"),
        format!("--nodes {closed},{n1}"),
    ] {
        for words in ["slots", "config show", "store stat", "nat pools"] {
            succeeds(&format!("{words} {flags}"), &named);
        }
    }
    let reloaded = succeeds(&format!("reload --node {n1},{n2}"), &named);
    assert_eq!(reloaded, "n1 (id 1): nothing to apply\nn2 (id 2): nothing to apply\n");
    run(&format!("status --node {closed},{n1}"), &[])
        .failed(1, &["none of the 2 nodes", &closed, "another cluster", "--cluster"]);

    nodes[1].signal(Signal::STOP);
    let status = run(&format!("status --json --node {n2},{n1}"), &named);
    assert!(serde_json::from_str::<serde_json::Value>(&status.output).is_ok(), "{status:?}");
    status.failed(1, &[&format!("waiting for n2 at {n2}\n")]);
}

#[test]
fn all_commands_about_a_cluster_have_the_same_flags() {
    let flags = |words: &str| {
        let help = succeeds(&format!("{words} -h"), &[]);
        let section = help.split("\n\n").find(|section| section.starts_with("Cluster:"));
        let section = section.unwrap_or_else(|| panic!("{help}"));
        let flags = section.lines().filter_map(|line| line.strip_prefix("      --"));
        flags.map(|line| line.split(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    for words in [
        "status",
        "config apply",
        "upgrade confirm",
        "slots",
        "slots move",
        "replicas",
        "capacity",
        "shards",
        "forget",
        "reload",
        "store scan",
        "store verify",
        "nat mappings",
        "explain",
        "end",
        "backup",
        "trace",
    ] {
        assert_eq!(flags(words), ["node", "cluster", "key-file"], "{words}");
    }
}
