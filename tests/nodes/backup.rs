//! Copies the state of a running cluster into a file, and starts a new cluster with it.

use crate::process::{
    CLUSTER, Node, PROGRAM, Starting, TIMEOUT, command, form, join, own_address, ready, start,
};
use crate::sender::Sender;
use nearstate_placement::messages::api::Request;
use nearstate_store::net::frame::FRAME_BODY_MAX;
use nearstate_store::{Endpoint, Epoch};
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::pipe;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Instant;

const HOSTS: u8 = 30;
const FLOWS_OF_HOST: u16 = 2;
/// Hosts with a flow that begins just before the backup.
const BUSY_HOSTS: u8 = 20;

fn busy_host(number: u8) -> Endpoint {
    Endpoint::v4([10, 0, 1, number], 3000)
}

fn back_up(node: &Node, file: &Path) -> Output {
    node.run(&format!("backup {}", file.display()))
}

/// Sends a packet of each flow through a node. Returns the external endpoints.
fn send(node: &Node) -> BTreeMap<(u8, u16), Endpoint> {
    let mut sender = Sender::new(node);
    let flows = (1..=HOSTS).flat_map(|host| (0..FLOWS_OF_HOST).map(move |flow| (host, flow)));
    let inside = |(host, flow)| Endpoint::v4([10, 0, 0, host], 2000 + flow);
    flows.map(|flow| (flow, sender.external_of(inside(flow)))).collect()
}

/// The entries of all flow shards: what identifies them, their slot, version and value.
fn entries(node: &Node, shards: u16) -> BTreeMap<String, Value> {
    let mut all = BTreeMap::new();
    for shard in 1..=shards {
        let (_, said) = node.json(&format!("store scan --shard {shard} --limit 10000"));
        assert_eq!(said["is_all"], true);
        for entry in said["entries"].as_array().unwrap() {
            let key = format!("{} {} {}", entry["kind"], entry["protocol"], entry["endpoints"]);
            let kept = serde_json::json!([entry["slot"], entry["version"], entry["value"]]);
            assert_eq!(all.insert(key, kept), None, "{entry:#}");
        }
    }
    all
}

/// The command that runs n1 with the state of a backup.
pub(crate) fn restore(directory: &Path, config: &str, backup: &Path) -> Command {
    let mut command = command(directory, "n1.toml", config);
    command.arg("--restore").arg(backup);
    command
}

/// Runs n1 with a backup that it must refuse. Returns its error output.
fn refusal(config: &str, backup: &Path) -> String {
    let scratch = tempfile::tempdir().unwrap();
    let config = config.replace("DIRECTORY", &scratch.path().display().to_string());
    Starting::new(scratch.path(), "n1.toml", restore(scratch.path(), &config, backup)).refused()
}

/// Starts a cluster with two flow shards, which hold other slots than at first.
fn old_cluster(directory: &Path) -> Vec<Node> {
    let mut nodes = vec![start(directory, "n1.toml", &form(directory))];
    for name in ["n2", "n3"] {
        let config = join(directory, name, &nodes[0].listen);
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    let moved = nodes[0].run("slots move --from 1 --count 5 --to 2");
    assert!(moved.status.success(), "{moved:?}");
    nodes
}

/// Changes the settings of a cluster. Entries of later flows refer to their version.
fn change_settings(directory: &Path, node: &Node) {
    let settings = directory.join("settings.toml");
    let rules = "\"allow out any\", \"deny in any\"";
    std::fs::write(&settings, form(directory).replace("\"allow out any\"", rules)).unwrap();
    let (is_applied, said) = node.json(&format!("config apply {}", settings.display()));
    assert!(is_applied && said["version"] == 2, "{said:#}");
}

/// Copies the state through one node, while flows begin at another. Returns the external endpoints
/// of flows that began before.
fn back_up_under_load(node: &Node, busy: &Node, file: &Path) -> Vec<Endpoint> {
    let is_over = AtomicBool::new(false);
    let (begun, first) = mpsc::channel();
    let (first, output) = std::thread::scope(|scope| {
        let is_over = &is_over;
        scope.spawn(move || {
            let mut sender = Sender::new(busy);
            for flow in (0..150).cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
                // The receiver takes only the first ones.
                let _ = begun.send(sender.external_of(busy_host(flow)));
            }
        });
        let first: Vec<_> = first.iter().take(BUSY_HOSTS.into()).collect();
        let output = back_up(node, file);
        is_over.store(true, Ordering::Relaxed);
        (first, output)
    });
    assert!(output.status.success(), "{output:?}");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    first
}

#[test]
fn a_new_cluster_continues_with_the_flows_of_a_backup() {
    let old = tempfile::tempdir().unwrap();
    let nodes = old_cluster(old.path());
    let file = old.path().join("flows.backup");
    let flows = send(&nodes[0]);
    // The node lists its own replicas, and a follower applies the last entry later.
    nodes[0].replicas_agree(3);
    let before = entries(&nodes[0], 2);
    assert_eq!(before.len(), 3 * flows.len(), "each flow has three entries");
    change_settings(old.path(), &nodes[0]);
    let latest = back_up_under_load(&nodes[2], &nodes[1], &file);
    nodes.iter().for_each(|node| node.signal(Signal::KILL));
    drop(nodes);

    // The new cluster has other addresses, three shards instead of two, and disks.
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let address = own_address();
    let new = |config: String| {
        let config = config.replace("127.0.0.1:0", &format!("{address}:0"));
        config.replacen("[chain]\n", "durability = \"disk\"\n[chain]\n", 1)
    };
    let config = new(form(directory).replace("shards = 2", "shards = 3"));
    let first = ready(directory, "n1.toml", restore(directory, &config, &file).spawn().unwrap());
    let has_all = |node: &Node| {
        let after = entries(node, 3);
        let missing = before.iter().find(|(key, entry)| after.get(*key) != Some(entry));
        assert_eq!(missing, None, "of {} entries", after.len());
    };
    has_all(&first);

    // It keeps the state like any other, and starts with a backup only once.
    first.signal(Signal::KILL);
    drop(first);
    let again = restore(directory, &config, &file);
    let again = Starting::new(directory, "n1.toml", again).refused();
    assert!(again.contains("--restore forms a new cluster"), "{again}");
    let first = start(directory, "n1.toml", &config);
    has_all(&first);
    let second = start(directory, "n2.toml", &new(join(directory, "n2", &first.listen)));
    second.map_with(Epoch(0), |map| {
        map.shards.iter().all(|shard| shard.replicas.len() == 2 && shard.owner.is_some())
    });
    assert_eq!(send(&second), flows, "flows keep their external endpoints");
    let mut sender = Sender::new(&second);
    let again = (0..BUSY_HOSTS).map(|host| sender.external_of(busy_host(host)));
    assert_eq!(again.collect::<Vec<_>>(), latest);
    // New flows begin in slots of old ones.
    for host in 1..=HOSTS {
        sender.external_of(Endpoint::v4([10, 0, 0, host], 9000));
    }
    let (is_sound, said) = second.json("store hash");
    assert!(is_sound, "a port has no entry, or replicas differ: {said:#}");
    let (_, said) = second.json("config history");
    assert_eq!(said["versions"].as_array().map(Vec::len), Some(2), "{said:#}");
}

#[test]
fn a_shard_that_is_larger_than_a_message_is_copied_and_restored() {
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let config = |directory| {
        let config = form(directory).replace("shards = 2", "shards = 1");
        config.replace("table-capacity = 1024", "table-capacity = 16384")
    };
    let node = start(old.path(), "n1.toml", &config(old.path()));
    let mut sender = Sender::new(&node);
    for flow in 0..3000_u16 {
        sender.external_of(Endpoint::v4([10, 0, 0, 1 + (flow % 100) as u8], 2000 + flow));
    }
    let file = old.path().join("flows.backup");
    let output = back_up(&node, &file);
    assert!(output.status.success(), "{output:?}");
    assert!(file.metadata().unwrap().len() > FRAME_BODY_MAX as u64);

    let founder = restore(new.path(), &config(new.path()), &file).spawn().unwrap();
    let founder = ready(new.path(), "n1.toml", founder);
    let before = entries(&node, 1);
    assert_eq!(before.len(), 9000, "each flow has three entries");
    assert!(entries(&founder, 1) == before, "the entries differ");
}

#[test]
fn a_backup_waits_for_slots_that_move() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    send(&node);
    assert!(node.run("slots move --from 1 --count 30 --to 2 --no-wait").status.success());
    let output = back_up(&node, &scratch.path().join("flows.backup"));
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_backup_that_does_not_fit_is_refused_with_the_reason() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let node = start(directory, "n1.toml", &form(directory));
    send(&node);
    let file = directory.join("flows.backup");
    let (is_written, written) = node.json(&format!("backup {}", file.display()));
    assert!(is_written);
    let shown = Command::new(PROGRAM).arg("backup").arg(&file).args(["--show", "--json"]).output();
    let shown: Value = serde_json::from_slice(&shown.unwrap().stdout).unwrap();
    assert_eq!(shown, written);
    assert_eq!((&shown["cluster"], &shown["slots"]), (&CLUSTER.into(), &64.into()));
    let settings = Command::new(PROGRAM).arg("backup").arg(&file).arg("--settings").output();
    let settings = String::from_utf8(settings.unwrap().stdout).unwrap();
    assert!(settings.contains("198.19.0.0/28"), "{settings}");

    let good = form(Path::new("DIRECTORY"));
    let changed = |from: &str, to: &str| {
        assert!(good.contains(from));
        good.replace(from, to)
    };
    for (config, reason) in [
        (changed("table-capacity", "steer-seed = 9\ntable-capacity"), "values of `steer-seed`"),
        (changed("slots = 64", "slots = 128"), "`start.form.slots` to 64"),
        (changed("table-capacity = 1024", "table-capacity = 64"), "raise `table-capacity`"),
        (join(Path::new("DIRECTORY"), "n1", &node.listen), "for the node that forms the cluster"),
        (
            changed("shards = 2", &format!("shards = 2, seeds = [\"{}\"]", node.listen)),
            "--restore forms a new cluster",
        ),
    ] {
        let said = refusal(&config, &file);
        assert!(said.contains(reason), "{said}");
    }
    let entries = written["shards"].as_array().unwrap().iter().map(|it| it["entries"].as_u64());
    let fullest = format!("would start with {} entries", entries.max().flatten().unwrap());
    let said = refusal(&changed("table-capacity = 1024", "table-capacity = 64"), &file);
    assert!(said.contains(&fullest), "{said}");
    let whole = std::fs::read(&file).unwrap();
    std::fs::write(&file, &whole[..whole.len() / 2]).unwrap();
    assert!(refusal(&good, &file).contains("cut off or damaged"));

    // A file that is no backup is not replaced, a damaged backup is.
    let other = directory.join("n1.toml");
    let refused = back_up(&node, &other);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is no backup"), "{refused:?}");
    assert!(back_up(&node, &file).status.success());
    assert_eq!(std::fs::read(&file).unwrap().len(), whole.len());
    assert!(node.try_ask(&Request::Status).is_some());
}

/// The command that writes a backup of a node's cluster.
fn backup_command(node: &Node, to: &str, directory: &Path) -> Command {
    let mut command = node.command(&format!("backup {to}"));
    command.current_dir(directory).stderr(Stdio::piped());
    command
}

#[test]
fn a_backup_passes_through_pipes_and_brings_its_settings() {
    let [old, new, job] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let node = start(old.path(), "n1.toml", &form(old.path()));
    let flows = send(&node);
    change_settings(old.path(), &node);
    let written =
        |to| backup_command(&node, to, job.path()).stdout(Stdio::piped()).spawn().unwrap();
    for (to, from) in [("-", "-"), ("/dev/stdout", "/dev/stdin")] {
        let mut writer = written(to);
        let mut show = Command::new(PROGRAM);
        let shown = show.args(["backup", from, "--show"]).stdin(writer.stdout.take().unwrap());
        let shown = shown.output().unwrap();
        assert!(writer.wait().unwrap().success() && shown.status.success(), "{shown:?}");
    }
    let named_pipe = old.path().join("pipe");
    mkfifoat(CWD, &named_pipe, Mode::RWXU).unwrap();
    let writer = written(named_pipe.to_str().unwrap());
    assert!(std::fs::read(&named_pipe).unwrap().starts_with(b"NSBACKUP"));
    let output = writer.wait_with_output().unwrap();
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert_eq!(job.path().read_dir().unwrap().count(), 0);

    // The founder has another chain, from which another number of slots would follow.
    let config = form(new.path()).replace("198.19.0.0/28", "198.19.9.0/24");
    let mut writer = written("-");
    let mut founder = restore(new.path(), &config.replace("slots = 64, ", ""), Path::new("-"));
    let founder = founder.stdin(writer.stdout.take().unwrap()).spawn().unwrap();
    let founder = ready(new.path(), "n1.toml", founder);
    assert!(writer.wait().unwrap().success());
    assert_eq!(send(&founder), flows, "flows keep their external endpoints");
    assert_eq!(founder.run("config show").stdout, node.run("config show").stdout);
}

#[test]
fn a_backup_that_fails_or_is_killed_leaves_nothing_behind() {
    let [scratch, job] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    let fails = |command: &mut Command, cause: &str| {
        let output = command.output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && said.contains(cause), "{output:?}");
    };
    let full = File::options().write(true).open("/dev/full").unwrap();
    fails(backup_command(&node, "-", job.path()).stdout(full), "No space left");
    let closed = pipe().unwrap().1;
    fails(backup_command(&node, "-", job.path()).stdout(closed), "Broken pipe");
    let words = format!("backup flows --cluster {CLUSTER} --node {}", node.listen);
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -f 0; exec \"$@\"", "sh", PROGRAM]).args(words.split(' '));
    fails(limited.current_dir(job.path()), "File too large");

    // The command opens its file, and then waits for the paused node.
    node.signal(Signal::STOP);
    let mut killed = backup_command(&node, "flows", job.path()).spawn().unwrap();
    let has_file = || {
        let open = std::fs::read_dir(format!("/proc/{}/fd", killed.id())).unwrap();
        open.flatten().any(|it| it.path().read_link().is_ok_and(|to| to.starts_with(job.path())))
    };
    let deadline = Instant::now() + TIMEOUT;
    while !has_file() {
        assert!(Instant::now() < deadline, "the backup does not begin");
        std::thread::yield_now();
    }
    killed.kill().unwrap();
    killed.wait().unwrap();
    assert_eq!(job.path().read_dir().unwrap().count(), 0);
}
