//! What operators read in the logs of nodes: names of nodes, and no debug text of Rust.

use crate::process::{Node, command, form, join, ready};
use nearstate_placement::MemberState;
use nearstate_store::Epoch;
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::fs::{self, File};
use std::path::Path;

/// Starts a node that writes its usual log, and the debug lines of this project, to `NAME.log`.
fn start_logging(directory: &Path, name: &str, config: &str) -> Node {
    let file = format!("{name}.toml");
    let mut command = command(directory, &file, config);
    command.env("NEARSTATE_LOG", "debug,openraft=off");
    command.stderr(File::create(directory.join(format!("{name}.log"))).unwrap());
    ready(directory, &file, command.spawn().unwrap())
}

/// Waits until each of these nodes knows all of them as the voters of every shard.
fn wait_for_voters(nodes: [&Node; 3]) {
    let all_vote = |node: &&Node| {
        let shards = node.status().expect("it answers").shards;
        let votes = |voter: &&Node| shards.iter().all(|shard| shard.voters.contains(&voter.id));
        shards.iter().all(|shard| !shard.changing) && nodes.iter().all(votes)
    };
    WAIT.until("not all nodes vote", || nodes.iter().all(all_vote));
}

/// Whether a line has debug text: `Name(..)`, `Name { .. }`, a list, or a variant as a value.
fn has_debug_text(line: &str) -> bool {
    let is_type = |before: &str| {
        let word = before.rsplit(|letter: char| !letter.is_alphanumeric()).next().unwrap();
        word.starts_with(char::is_uppercase)
    };
    let follows_type = |mark| line.match_indices(mark).any(|(at, _)| is_type(&line[..at]));
    let is_debug_value = |value: &str| {
        let word = value.split(' ').next().unwrap();
        let is_variant =
            word.starts_with(char::is_uppercase) && word.chars().all(char::is_alphabetic);
        is_variant || word.starts_with('[')
    };
    // Errors of the operating system begin with a capital letter.
    let fields = line.split(" error=").next().unwrap();
    follows_type("(") || follows_type(" {") || fields.split('=').skip(1).any(is_debug_value)
}

/// Whether a line calls a node only by its id.
fn has_bare_id(line: &str) -> bool {
    line.split("node-").skip(1).any(|rest| rest.starts_with(|digit: char| digit.is_ascii_digit()))
}

#[test]
fn the_checks_find_debug_text_and_bare_ids() {
    for line in ["action=AddLearner(NodeId(4))", "a Key { kind: 1 }", "ask=None x=1", "kept=[1, 2]"]
    {
        assert!(has_debug_text(line), "{line}");
    }
    assert!(has_bare_id("disconnected node=node-4"));
    let good = "INFO nearstate_store::net: disconnected node=n2 (id 2) state=dead";
    assert!(!has_debug_text(good) && !has_bare_id(good));
}

#[test]
fn logs_of_a_join_a_kill_and_a_leave_have_names_and_no_debug_text() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start_logging(directory, "n1", &form(directory));
    let [mut second, mut third] = ["n2", "n3"]
        .map(|name| start_logging(directory, name, &join(directory, name, &first.listen)));
    wait_for_voters([&first, &second, &third]);
    third.end_by(Signal::KILL);
    first.map_with(Epoch(0), |map| !map.state_of(third.id).is_live());
    // The new node has the name of the dead one, so that it takes its place at once.
    let killed = fs::read_to_string(directory.join("n3.log")).unwrap();
    let fourth = start_logging(directory, "n3", &join(directory, "n3", &first.listen));
    wait_for_voters([&first, &second, &fourth]);
    assert_eq!(second.end_by(Signal::TERM), Some(0));
    first.map_with(Epoch(0), |map| map.state_of(second.id) != MemberState::Alive);

    let read = |name| fs::read_to_string(directory.join(format!("{name}.log"))).unwrap();
    let logs = killed + &["n1", "n2", "n3"].map(read).concat();
    // A joining node may connect before the map with its name has arrived.
    let may_be_new = |line: &str| line.contains(" connected ") || line.contains("connection");
    let is_wrong = |line: &&str| has_debug_text(line) || has_bare_id(line) && !may_be_new(line);
    let wrong: Vec<&str> = logs.lines().filter(is_wrong).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for words in [
        "add n2 (id 2) as a learner",
        "disconnected node=n3 (id 3)",
        "node=n3 (id 3) state=dead",
        "left the cluster node=n2 (id 2)",
    ] {
        assert!(logs.contains(words), "{words:?} is missing in\n{logs}");
    }
}
