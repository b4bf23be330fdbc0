//! Start, join, shutdown and failure of nodes, and their messages about it.

use crate::process::{Node, PROGRAM, Starting, command, form, join, own_address, ready, start};
use nearstate_placement::messages::api::ShardRole;
use nearstate_placement::{Map, MemberState};
use nearstate_store::{Epoch, NodeId, ShardId, Term};
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

/// Waits until every shard has this many voters and its preferred owner, and this node owns a
/// shard.
pub(crate) fn settled(node: &Node, voters: usize) -> Map {
    loop {
        let map = node.map_with(Epoch(0), |map| map.is_formed());
        let shards = node.status().unwrap().shards;
        let whole = shards.iter().all(|shard| shard.voters.len() == voters);
        let owned = map.shards.iter().all(|s| s.owner.is_some_and(|o| o.0 == s.preferred));
        let flow = |id| map.shards[1..].iter().filter(|s| s.preferred == id).count();
        let counts: Vec<usize> = map.alive().map(|member| flow(member.id)).collect();
        let spread = counts.iter().max().unwrap() - counts.iter().min().unwrap() < 2;
        if whole && owned && spread && shards.iter().any(|shard| shard.role == ShardRole::Owner) {
            return map;
        }
    }
}

/// Runs a node that must not start, and returns its error output.
fn refusal(directory: &Path, config: &str) -> String {
    let output = command(directory, "refused.toml", config).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Names of the files of a directory, sorted.
fn files(directory: &Path) -> Vec<String> {
    let names = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn status_and_trace_work_on_a_cluster_of_two_nodes() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &form(directory));
    // By names, which stand for addresses of both IP versions on most hosts.
    let by_name = join(directory, "n2", &first.listen.replace("127.0.0.1", "localhost"));
    let by_name = by_name.replace("\"127.0.0.1:0\"", "\"localhost:0\"");
    assert_eq!(by_name.matches("localhost").count(), 2, "{by_name}");
    let second = start(directory, "n2.toml", &by_name);
    settled(&first, 2);

    let status = second.run("status --json");
    assert!(status.status.success(), "{status:?}");
    let status = String::from_utf8(status.stdout).unwrap();
    for name in ["\"n1\"", "\"n2\"", "packets_in"] {
        assert!(status.contains(name), "{name} is not in {status}");
    }
    let (_, port) = second.listen.rsplit_once(':').unwrap();
    let by_name = ["status", "--cluster", "test", "--node", &format!("localhost:{port}")];
    let status = Command::new(PROGRAM).args(by_name).output().unwrap();
    assert!(status.status.success(), "host names are taken: {status:?}");
    let status = String::from_utf8(status.stdout).unwrap();
    assert!(status.lines().all(|line| line.chars().count() <= 100), "{status}");
    assert!(status.contains("n1 (id 1)") && status.contains("n2 (id 2)"), "{status}");

    // A DNS query from 10.0.0.1 to 192.0.2.1. Every node reads the owner's entries.
    let hex = "0200000000020200000000010800450000200001000040\
               11aeca0a000001c0000201 04d2 0035 000c 0000 61626364";
    let hex: String = hex.split_whitespace().collect();
    for node in [&first, &second] {
        let trace = format!("trace --side inside --hex {hex}");
        // On a busy machine an owner may renew its lease late.
        let words = WAIT.until_answer(
            || node.printed(&trace),
            |words| !words.contains("no lease at the moment"),
        );
        for said in [
            "from inside: UDP, udp 10.0.0.1:1234 -> 192.0.2.1:53",
            "the owner, under its lease",
            "step 2/2  nat",
            "reads   the mapping of inside endpoint udp 10.0.0.1:1234",
            "leaves    then 46 bytes to outside: UDP, udp 198.19.0.",
        ] {
            assert!(words.contains(said), "{said:?} is not in {words}");
        }
    }
}

#[test]
fn a_second_node_with_the_name_of_a_live_one_is_refused_and_leaves_no_files() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &form(directory));
    let second = start(directory, "n2.toml", &join(directory, "n2", &first.listen));
    settled(&first, 2);
    let applied = || {
        let shards = first.status().unwrap().shards;
        shards.iter().find(|shard| shard.shard == ShardId::SYSTEM).unwrap().applied.0
    };
    let before = applied();
    let other = tempfile::tempdir().unwrap();
    for (name, holder) in [("n1", &first), ("n2", &second)] {
        let said = refusal(other.path(), &join(other.path(), name, &first.listen));
        let named = format!("{name} (id {}) at {} is alive", holder.id.0, holder.listen);
        assert!(said.contains(&named) && said.contains("`name`"), "{said}");
    }
    // The cluster itself may still write a few entries.
    assert!(applied() < before + 20, "repeated join requests fill the log of the system shard");
    assert_eq!(files(other.path()), ["refused.toml"], "nothing is left");
}

#[test]
fn a_node_hands_its_shards_over_before_it_shuts_down() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let mut first = start(directory, "n1.toml", &form(directory));
    let second = start(directory, "n2.toml", &join(directory, "n2", &first.listen));
    let third = start(directory, "n3.toml", &join(directory, "n3", &first.listen));
    let before = settled(&first, 3);
    let owned: Vec<(ShardId, Term)> = before
        .shards
        .iter()
        .filter_map(|shard| shard.owner.filter(|o| o.0 == first.id).map(|o| (shard.shard, o.1)))
        .collect();
    assert!(owned.iter().any(|(shard, _)| *shard == ShardId::SYSTEM), "{before:?}");
    assert_eq!(first.end_by(Signal::TERM), Some(0));

    // When the node has left, other nodes own its shards, without waiting for failure detection.
    let after = second.map_with(before.epoch, |map| !map.state_of(first.id).is_live());
    assert_eq!(after.state_of(first.id), MemberState::Left, "{after:?}");
    for (shard, term) in owned {
        let (owner, now) = after.shard(shard).unwrap().owner.unwrap();
        assert!(owner != first.id && now > term, "{shard}: {after:?}");
    }
    let said = third.run("status");
    let said = String::from_utf8(said.stdout).unwrap();
    let line = said.lines().find(|line| line.starts_with("n1 (id 1)")).expect("it is still shown");
    assert!(line.contains("left") && line.contains(" ago"), "{said}");

    // After a restart, the new member replaces the old one with the same name.
    let back = start(directory, "n1.toml", &join(directory, "n1", &second.listen));
    assert!(back.id > third.id);
    let said = third.printed("status");
    let has_row = |start: &str| said.lines().any(|line| line.starts_with(start));
    assert!(!has_row("n1 (id 1)") && has_row("n1 (id 4)"), "{said}");
}

#[test]
fn a_node_that_is_told_to_end_during_a_pause_still_reports_that_it_has_left() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &form(directory));
    let _second = start(directory, "n2.toml", &join(directory, "n2", &first.listen));
    let mut third = start(directory, "n3.toml", &join(directory, "n3", &first.listen));
    settled(&first, 3);
    third.signal(Signal::STOP);
    // By then the node's last contact with the others is too old for a handover.
    let paused = first.map_with(Epoch(0), |map| map.state_of(third.id) == MemberState::Suspected);
    third.signal(Signal::TERM);
    assert_eq!(third.end_by(Signal::CONT), Some(0));
    let after = first.map_with(paused.epoch, |map| !map.state_of(third.id).is_live());
    let state = after.state_of(third.id);
    assert!(matches!(state, MemberState::Left | MemberState::Departed), "{after:?}");
}

#[test]
fn when_one_of_two_nodes_leaves_the_other_continues_alone() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let mut first = start(directory, "n1.toml", &form(directory));
    let second = start(directory, "n2.toml", &join(directory, "n2", &first.listen));
    settled(&first, 2);
    assert_eq!(first.end_by(Signal::TERM), Some(0));
    // With two voters and one of them gone, no commit would be possible.
    let alone = second.map_with(Epoch(0), |map| !map.state_of(first.id).is_live());
    assert!(alone.shards.iter().all(|shard| shard.replicas == [second.id]), "{alone:?}");
    let _third = start(directory, "n3.toml", &join(directory, "n3", &second.listen));
    settled(&second, 2);
}

/// The signal arrives between the admission and the ready line, when the founder makes the second
/// node a voter.
#[test]
fn a_node_that_is_told_to_end_during_its_join_costs_no_shard_its_majority() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &form(directory));
    let config = join(directory, "n2", &first.listen);
    for _ in 0..10 {
        let second = Starting::new(directory, "n2.toml", command(directory, "n2.toml", &config));
        second.says("state=alive");
        second.signal(Signal::TERM);
        let mut second = second.ready();
        assert_eq!(second.child.wait().unwrap().code(), Some(0));
        let shards = first.status().unwrap().shards;
        assert!(shards.iter().all(|shard| shard.voters.len() == 1), "{shards:?}");
    }
    let _second = start(directory, "n2.toml", &config);
    settled(&first, 2);
}

/// Otherwise a leader could make the node a voter just when it has decided that no group needs it.
#[test]
fn a_node_without_a_replica_announces_that_it_leaves() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &form(directory));
    let config = |name| join(directory, name, &first.listen);
    let _others = ["n2", "n3"].map(|name| start(directory, &format!("{name}.toml"), &config(name)));
    settled(&first, 3);
    let fourth = Starting::new(directory, "n4.toml", command(directory, "n4.toml", &config("n4")));
    fourth.says("state=alive");
    fourth.signal(Signal::TERM);
    assert!(fourth.says("state=leaving").contains("node=n4"));
}

#[test]
fn log_status_and_join_errors_report_the_loss_of_a_majority() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let founder = &mut command(directory, "n1.toml", &form(directory));
    let founder = founder.stderr(Stdio::piped()).spawn().unwrap();
    let mut first = ready(directory, "n1.toml", founder);
    let log = BufReader::new(first.child.stderr.take().unwrap());
    let others = ["n2", "n3"].map(|name| {
        start(directory, &format!("{name}.toml"), &join(directory, name, &first.listen))
    });
    settled(&first, 3);
    for mut other in others {
        assert_eq!(other.end_by(Signal::KILL), None);
    }
    let said = refusal(directory, &join(directory, "n2", &first.listen));
    assert!(said.contains("has no majority") && said.contains("only n1 (id 1) answers"), "{said}");
    let status = first.run("status");
    assert_eq!(status.status.code(), Some(1));
    let status = String::from_utf8(status.stdout).unwrap();
    assert!(status.contains("No majority of shard-0"), "{status}");
    let is = |name, state| status.lines().any(|l| l.starts_with(name) && l.contains(state));
    // Between the kills a majority may still suspect the first.
    assert!(is("n2 (id 2)", "silent") || is("n2 (id 2)", "suspected"), "{status}");
    assert!(is("n3 (id 3)", "silent"), "{status}");
    let mut lines = log.lines().map(Result::unwrap);
    assert!(
        lines.any(|line| line.contains("WARN") && line.contains("these shards have no leader"))
    );
    // The reader of the log must outlive the node.
    drop(first);
}

#[test]
fn a_node_that_still_tries_to_join_ends_with_its_launcher() {
    let scratch = tempfile::tempdir().unwrap();
    let config = join(scratch.path(), "n2", "127.0.0.1:1");
    let launched = config.replace("table-capacity", "end-with-stdin = true\n table-capacity");
    let mut command = command(scratch.path(), "n2.toml", &launched);
    command.stdin(Stdio::piped()).stderr(Stdio::piped()).env("NEARSTATE_LOG", "debug");
    let mut child = command.spawn().unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(log.any(|line| line.contains("not let in yet")), "it tries");
    drop(child.stdin.take());
    let rest: Vec<String> = log.collect();
    assert_eq!(child.wait().unwrap().code(), Some(0), "{rest:?}");
}

#[test]
fn a_node_removes_its_files_at_every_signal_that_shuts_it_down() {
    // For SIGHUP see `super::reload`.
    for signal in [Signal::TERM, Signal::INT, Signal::QUIT, Signal::XCPU, Signal::POWER] {
        let scratch = tempfile::tempdir().unwrap();
        let mut node = start(scratch.path(), "n1.toml", &form(scratch.path()));
        assert!(files(scratch.path()).len() > 2, "regions and a ring");
        assert_eq!(node.end_by(signal), Some(0), "{signal:?}");
        assert_eq!(files(scratch.path()), ["n1.toml"], "{signal:?}");
        // The cluster had no other member, so the node may form a new one.
        let mut again = start(scratch.path(), "n1.toml", &form(scratch.path()));
        assert_eq!(again.end_by(signal), Some(0), "{signal:?}");
    }
}

#[test]
fn the_files_of_a_killed_node_are_removed_when_it_restarts() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    // With one replica of each shard, the cluster continues without the second node.
    let alone = form(directory).replace("shards = 2", "shards = 2, replicas = 1");
    let first = start(directory, "n1.toml", &alone);
    let config = join(directory, "n2", &first.listen);
    let mut second = start(directory, "n2.toml", &config);
    assert_eq!(second.end_by(Signal::KILL), None);
    let regions = || -> BTreeSet<String> {
        let is_one = |name: &String| name.starts_with("test.n2.") && name.ends_with(".region");
        files(directory).into_iter().filter(is_one).collect()
    };
    let left = regions();
    assert_eq!(left.len(), 2, "a killed process cannot clean up");
    let _again = start(directory, "n2.toml", &config);
    let now = regions();
    assert_eq!(now.len(), 2);
    assert!(now.is_disjoint(&left), "{left:?} is still there");
}

#[test]
fn a_node_with_smaller_tables_is_refused_and_one_with_new_rules_joins() {
    let scratch = tempfile::tempdir().unwrap();
    let first = start(scratch.path(), "n1.toml", &form(scratch.path()));
    let config = join(scratch.path(), "n2", &first.listen);
    let said = refusal(scratch.path(), &config.replace("1024", "512"));
    assert!(said.contains("`table-capacity` is 512, and the cluster's"), "{said}");
    assert!(config.contains("allow out any"));
    start(scratch.path(), "n2.toml", &config.replace("allow out any", "deny out any"));
}

#[test]
fn a_node_that_knows_no_members_of_its_cluster_forms_no_second_one() {
    let scratch = tempfile::tempdir().unwrap();
    let mut node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    assert_eq!(node.end_by(Signal::KILL), None);
    // The first releases wrote only the marker file.
    let left = files(scratch.path());
    let last_known = left.iter().find(|name| name.ends_with(".last-known")).unwrap();
    std::fs::remove_file(scratch.path().join(last_known)).unwrap();
    let said = refusal(scratch.path(), &form(scratch.path()));
    assert!(said.contains("has formed the cluster before"), "{said}");
}

/// A service manager restarts nodes with their first configuration.
#[test]
fn a_founder_that_restarts_rejoins_through_its_seeds() {
    let scratch = tempfile::tempdir().unwrap();
    let second = format!("{}:7001", own_address());
    let seeds = format!("shards = 2, seeds = [\"{second}\"]");
    let forms = form(scratch.path()).replace("shards = 2", &seeds);
    let mut first = start(scratch.path(), "n1.toml", &forms);
    let joins = join(scratch.path(), "n2", &first.listen).replace("127.0.0.1:0", &second);
    let second = start(scratch.path(), "n2.toml", &joins);
    // Before that, the second node cannot continue alone.
    settled(&second, 2);
    assert_eq!(first.end_by(Signal::TERM), Some(0));
    let mut again = start(scratch.path(), "n1.toml", &forms);
    assert_eq!(again.id, NodeId(3));
    settled(&second, 2);
    // A reboot removes marker files in memory. The node forms no second cluster even then.
    assert_eq!(again.end_by(Signal::TERM), Some(0));
    std::fs::remove_file(scratch.path().join("test.n1.formed")).unwrap();
    assert_eq!(start(scratch.path(), "n1.toml", &forms).id, NodeId(4));
}

/// Starts a server that sends the same bytes to every client.
fn another_program(words: &'static [u8]) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let _ = stream.read(&mut [0; 4096]);
            let _ = stream.write_all(words);
        }
    });
    address
}

#[test]
fn errors_distinguish_other_clusters_from_other_programs() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    let web = another_program(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n");
    let mute = another_program(b"");
    let unused = "127.0.0.1:1".to_owned();
    for (address, cluster, said) in [
        (&node.listen, "tset", "belongs to another cluster than \"tset\""),
        (&web, "test", "another program listens there"),
        (&mute, "test", "ends the connection without an answer"),
        (&unused, "test", "no node answers at 127.0.0.1:1"),
    ] {
        let asked = ["status", "--node", address, "--cluster", cluster];
        let output = Command::new(PROGRAM).args(asked).output().unwrap();
        let words = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && words.contains(said), "{said:?}: {words}");
    }
    let other = tempfile::tempdir().unwrap();
    let good = join(other.path(), "n2", &node.listen);
    for (from, to, said) in [
        ("cluster = \"test\"", "cluster = \"tset\"", "belongs to another cluster"),
        (node.listen.as_str(), web.as_str(), "another program listens there"),
    ] {
        let words = refusal(other.path(), &good.replace(from, to));
        assert!(words.contains(said) && words.contains("none of its `seeds`"), "{words}");
    }
}

#[test]
fn configuration_errors_are_reported_before_the_node_starts() {
    let scratch = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let listen = format!("`listen` is {address}");
    let directory = format!("directory = \"{}\"", scratch.path().display());
    let ring = format!("path = \"{}/n1.ring\"", scratch.path().display());
    for (from, to, said) in [
        ("cluster =", "clutser =", "did you mean `cluster`?"),
        ("127.0.0.1:0", address.as_str(), listen.as_str()),
        ("127.0.0.1:0", address.as_str(), "a port that is free"),
        ("127.0.0.1:0", "192.0.2.1:0", "`listen` is 192.0.2.1:0"),
        ("table-capacity = 1024", "table-capacity = 0", "`table-capacity` is 0"),
        ("slots = 64", "slots = 63", "a power of two"),
        ("\"firewall\", \"nat\"", "\"nat\", \"router\"", "router"),
        ("allow out any", "allow owt any", "owt"),
        (directory.as_str(), "directory = \"/dev/null/run\"", "`directory` is /dev/null/run"),
        (ring.as_str(), "path = \"/missing/n1.ring\"", "`port.path`: cannot create /missing"),
    ] {
        let config = form(scratch.path());
        assert!(config.contains(from), "{from}");
        let words = refusal(scratch.path(), &config.replace(from, to));
        assert!(words.contains(said), "{words:?} does not say {said:?}");
    }
    let missing =
        Command::new(PROGRAM).args(["node", "--config", "missing.toml"]).output().unwrap();
    let words = String::from_utf8(missing.stderr).unwrap();
    assert!(
        missing.status.code() == Some(1) && words.contains("missing.toml (--config)"),
        "{words}"
    );
}

#[test]
fn usage_errors_exit_with_code_2_and_the_help_shows_ranges() {
    for words in [
        "trace --side inside --hex 00 --chain nat,firewall",
        "demo --chain firewall,nta",
        "status --node localhost",
        "status --node 127.0.0.1:0",
    ] {
        let output = Command::new(PROGRAM).args(words.split_whitespace()).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{words}: {output:?}");
    }
    let help = Command::new(PROGRAM).args(["demo", "--help"]).output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    for range in ["1 to 1000000 ", "1 to 10000000 ", "1 to 9;", "1 to 99 %"] {
        assert!(help.contains(range), "{range:?} is not in {help}");
    }
}

/// Two of three nodes without disks are lost, and with them the majority of every shard.
#[test]
fn forget_lets_a_cluster_continue_without_its_lost_majority() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &form(directory));
    let mut others = ["n2", "n3"].map(|name| {
        start(directory, &format!("{name}.toml"), &join(directory, name, &first.listen))
    });
    settled(&first, 3);
    let said = |words: &str| {
        let output = first.run(words);
        let all = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8(all).unwrap())
    };
    let (code, words) = said("forget n2 n3");
    assert!(code == Some(1) && words.contains("n2 (id 2) answers"), "{words}");
    for node in &mut others {
        node.end_by(Signal::KILL);
    }
    let (code, words) = said("store verify");
    for line in ["n3 (id 3) does not answer", "nothing was compared in shard-0, shard-1"] {
        assert!(code == Some(1) && words.contains(line), "{line}: {words}");
    }
    let (_, words) = said("reload --all");
    assert!(words.contains("n2 (id 2): no node answers at "), "{words}");
    let (_, plan) = first.json("forget n2 n3 --dry-run");
    assert!(plan["nodes"][1] == "n3 (id 3)" && plan["applied"] == false, "{plan:#}");
    let (_, words) = said("forget n2 n3 --dry-run");
    assert!(words.contains("n2 (id 2) would be forgotten"), "{words}");
    let (code, words) = said("replicas 2");
    assert!(code == Some(1) && words.contains("has lost its majority"), "{words}");
    assert!(!words.contains("the node at"), "{words}");
    let (code, words) = said("forget n2");
    assert!(code == Some(1) && words.contains("needs n3 (id 3) too"), "{words}");
    let (code, words) = said("forget n2 n3");
    for line in ["shard-0 goes on with what n1", "n2 (id 2) is forgotten", "n3 (id 3) is forgotten"]
    {
        assert!(code == Some(0) && words.contains(line), "{line}: {words}");
    }
    // New nodes can join and get replicas.
    let fourth = start(directory, "n4.toml", &join(directory, "n4", &first.listen));
    let has_place = |map: &Map| map.shards.iter().all(|s| s.replicas.contains(&fourth.id));
    first.map_with(Epoch(0), has_place);
    WAIT.until_answer(|| said("status"), |(code, _)| *code == Some(0));
}
