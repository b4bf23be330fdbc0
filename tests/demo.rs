//! Runs the demo as a new user does, with real processes and a real kill, and checks its report.

use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::checksum::Sum;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_store::Endpoint;
use rustix::process::Signal;
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Lets the tests take turns. The unoptimized nodes of one demo keep two processors busy, and
/// beside a second demo their packets time out.
fn take_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The demo's factor for this build. Unoptimized nodes need longer than a lease for the packets
/// that the demo usually keeps inside them. A packet's first read then expires before its second
/// returns, and the repeated reads overload the stores until the nodes drop packets.
const SLOWER: &str = if cfg!(debug_assertions) { "4" } else { "1" };

fn demo(words: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nearstate"));
    command.args(["demo", "--slower", SLOWER]).args(words.split_whitespace()).stdin(Stdio::null());
    command
}

fn report(output: &Output) -> Value {
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{told}");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {told}"))
}

#[test]
fn a_kill_in_the_middle_loses_no_state_and_no_packet() {
    let _turn = take_turn();
    for steer in ["owner", "random", "owner --pipes 2 --store-threads 2", "random --pipes 3"] {
        let words = format!("--flows 400 --packets 12000 --steer {steer} --kill 40 --json -");
        let report = report(&demo(&words).output().unwrap());
        let count = |key: &str| report[key].as_u64().unwrap();
        assert_eq!((count("mismatches"), count("state_lost")), (0, 0), "{steer}: {report:#}");
        let drops: u64 =
            report["drops"].as_object().unwrap().values().filter_map(Value::as_u64).sum();
        assert_eq!(count("packets_in"), count("packets_out") + drops, "{steer}");
        assert_eq!(report["kills"].as_array().unwrap().len(), 1, "{steer}");
        assert!(report["kills"][0]["replaced_by"].is_string(), "{steer}: {report:#}");
        assert!(count("commits") > 0, "{steer}");
    }
}

#[test]
fn a_kill_in_the_middle_of_a_nat64_loses_no_state_and_no_packet() {
    let _turn = take_turn();
    for (chain, steer) in [("nat64", "random"), ("firewall,nat,nat64", "owner")] {
        let words = "--flows 400 --packets 12000 --kill 40 --json -";
        let words = format!("--chain {chain} --steer {steer} {words}");
        let report = report(&demo(&words).output().unwrap());
        let count = |key: &str| report[key].as_u64().unwrap();
        assert_eq!((count("mismatches"), count("state_lost")), (0, 0), "{chain}: {report:#}");
        assert_eq!(report["kills"].as_array().unwrap().len(), 1, "{chain}");
        assert!(count("commits") >= 400, "the flows are translated: {report:#}");
        assert_eq!(report["drops"].as_object().unwrap().len(), 0, "{chain}: {report:#}");
    }
}

#[test]
fn a_signature_is_found_across_a_kill_and_its_second_half_never_leaves() {
    let _turn = take_turn();
    let words = "--chain firewall,nat,ips --flows 100 --packets 2000 --steer random --json -";
    let report = report(&demo(words).output().unwrap());
    let signature = &report["signature"];
    assert_eq!((&report["mismatches"], &report["state_lost"]), (&0.into(), &0.into()));
    assert_eq!(report["drops"], serde_json::json!({ "rule-denied": 2 }), "{report:#}");
    assert_eq!(signature["first_half_at"], report["kills"][0]["name"], "{report:#}");
    assert!(signature["killed_between"] == true && signature["second_half_left"] == false);
    let alert: Value = serde_json::from_str(signature["alert"].as_str().unwrap()).unwrap();
    assert_eq!(alert["alert"]["action"], "blocked");
}

#[test]
fn slot_moves_under_load_lose_no_state_and_no_packet() {
    let _turn = take_turn();
    let threads = "random --pipes 2 --store-threads 2";
    for (steer, kill) in [(threads, "--no-kill"), ("owner", "--no-kill"), ("random", "--kill 60")] {
        // Every slot has flows, and those that move get some hundred packets during the move.
        let words = "--flows 800 --packets 60000 --chain firewall,nat --moves 32";
        let output = demo(&format!("{words} --steer {steer} {kill} --json -")).output().unwrap();
        let report = report(&output);
        let count = |key: &str| report[key].as_u64().unwrap();
        assert_eq!((count("mismatches"), count("state_lost")), (0, 0), "{steer}: {report:#}");
        let drops: u64 =
            report["drops"].as_object().unwrap().values().filter_map(Value::as_u64).sum();
        assert_eq!(count("packets_in"), count("packets_out") + drops, "{steer}");
        assert_eq!(count("slots_moved"), 32, "{steer}: while packets flowed: {report:#}");
        let told = String::from_utf8(output.stderr).unwrap();
        let arrived = told.lines().filter(|line| line.contains("8 slots moved to")).count();
        assert_eq!(arrived, 4, "{steer}: all ordered moves are complete: {told}");
    }
}

#[test]
fn more_nodes_than_replicas_share_the_shards_and_survive_a_kill() {
    let _turn = take_turn();
    for nodes in [4, 5] {
        let words = format!("--nodes {nodes} --flows 600 --packets 12000 --kill 40 --json -");
        let report = report(&demo(&words).output().unwrap());
        let count = |key: &str| report[key].as_u64().unwrap();
        assert_eq!((count("mismatches"), count("state_lost")), (0, 0), "{nodes}: {report:#}");
        assert!(report["kills"][0]["replaced_by"].is_string(), "{nodes}: {report:#}");
        let seen = report["nodes"].as_array().unwrap();
        assert_eq!(seen.len(), nodes + 1, "all nodes, and the replacement of the killed one");
        for node in &seen[..nodes] {
            let commits = node["commits"].as_u64().unwrap();
            assert!(commits > 0, "{nodes}: {} owns nothing: {report:#}", node["name"]);
        }
        // Locality would be far lower if packets went to nodes that cannot own their slots.
        let locality = report["locality"].as_f64().unwrap();
        assert!(locality > 0.6, "{nodes}: {report:#}");
    }
}

/// Returns the run directories of a demo, in all places where it may create them.
fn run_directories(demo: u32, temporary: &Path) -> Vec<PathBuf> {
    let prefix = format!("nearstate-demo-{demo}-");
    let list = |parent: &Path| std::fs::read_dir(parent).into_iter().flatten().flatten();
    let all = list(temporary).chain(list(Path::new("/dev/shm")));
    let of_it = all.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    of_it.map(|entry| entry.path()).collect()
}

#[test]
fn demos_remove_their_files_and_nodes_even_those_of_a_killed_demo() {
    let _turn = take_turn();
    let scratch = tempfile::tempdir().unwrap();
    let mut demos = Vec::new();
    let mut nodes = Vec::new();
    for (signal, when) in
        [(Signal::KILL, "ready"), (Signal::INT, "packets go in"), (Signal::HUP, "ready")]
    {
        let mut child = demo("--flows 2000 --packets 400000")
            .env("TMPDIR", scratch.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut pids = Vec::new();
        for line in lines.by_ref().map_while(Result::ok) {
            if let Some((_, pid)) = line.split_once("pid ") {
                pids.push(pid.trim_end_matches(')').to_owned());
            }
            if line.contains(when) {
                break;
            }
        }
        assert!(!pids.is_empty(), "nodes were launched");
        assert_eq!(run_directories(child.id(), scratch.path()).len(), 1);
        rustix::process::kill_process(rustix::process::Pid::from_child(&child), signal).unwrap();
        // The pipe closes when the demo ends.
        lines.for_each(drop);
        demos.push(child.id());
        let output = child.wait_with_output().unwrap();
        assert!(!output.status.success(), "{signal:?}");
        if signal != Signal::KILL {
            assert!(String::from_utf8_lossy(&output.stderr).contains("interrupted"), "{signal:?}");
            let left: Vec<_> =
                demos.iter().flat_map(|demo| run_directories(*demo, scratch.path())).collect();
            assert!(left.is_empty(), "{signal:?} leaves {left:?}");
        }
        nodes.extend(pids);
    }
    for pid in nodes {
        assert!(!Path::new(&format!("/proc/{pid}/exe")).exists(), "{pid} still runs");
    }
    assert_eq!(std::fs::read_dir(scratch.path()).unwrap().count(), 0);
}

/// Returns a capture of one connection, recorded on the server. Its outgoing packets have no
/// checksums yet, and one is longer than the link's MTU.
fn capture_of_a_server(begins_at: usize) -> Vec<u8> {
    let client = Endpoint::v4([10, 0, 0, 1], 4000);
    let server = Endpoint::v4([192, 0, 2, 1], 80);
    let packet = |from, to, flags, seq| PacketBuilder::tcp(from, to).flags(flags).seq(seq);
    let mut frames = [
        packet(client, server, SYN, 1).build(),
        packet(server, client, SYN | ACK, 8).ack(2).build(),
        packet(client, server, ACK, 2).ack(9).build(),
        packet(server, client, ACK, 9).ack(2).payload(&[7; 2920]).build(),
    ];
    // The packets of the server.
    for frame in frames.iter_mut().skip(1).step_by(2) {
        let addresses = Sum::of(&frame[26..34]);
        let length = frame.len() as u16 - 34;
        let begun = addresses.word(6).word(length).fold();
        frame[50..52].copy_from_slice(&begun.to_be_bytes());
    }
    capture_of(&frames[begins_at..])
}

fn capture_of(frames: &[Vec<u8>]) -> Vec<u8> {
    let mut file = [0xa1b2_c3d4_u32, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_ne_bytes).concat();
    for frame in frames {
        file.extend([1, 0, frame.len() as u32, frame.len() as u32].map(u32::to_ne_bytes).concat());
        file.extend(frame);
    }
    file
}

/// GRE, ESP and SCTP through firewall and NAT, with a random node a packet and a kill.
#[test]
fn protocols_without_ports_lose_no_state_and_no_packet_with_a_kill_in_the_middle() {
    let _turn = take_turn();
    let mut frames = Vec::new();
    for round in 0..40_u8 {
        for (last, protocol) in (1..=20).flat_map(|last| [(last, 47), (last, 50), (last, 132)]) {
            let host = Endpoint::v4([10, 0, 0, last], 0);
            let remote = Endpoint::v4([192, 0, 2, last], 0);
            for (from, to) in [(host, remote), (remote, host)] {
                let packet = PacketBuilder::other(from, to, protocol).payload(&[round; 60]);
                frames.push(packet.build());
            }
        }
    }
    let mut child = demo("--pcap - --steer random --kill 40 --json -")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(&capture_of(&frames)).unwrap();
    let report = report(&child.wait_with_output().unwrap());
    let count = |key: &str| report[key].as_u64().unwrap();
    assert_eq!((count("mismatches"), count("state_lost")), (0, 0), "{report:#}");
    assert_eq!(count("packets_out"), frames.len() as u64, "{report:#}");
    assert_eq!(report["kills"].as_array().unwrap().len(), 1, "{report:#}");
}

#[test]
fn a_capture_of_a_server_passes_and_a_missing_start_is_explained() {
    let _turn = take_turn();
    for (begins_at, code, packets_out) in [(0, 0, 5), (1, 1, 0)] {
        let mut child = demo("--nodes 1 --pcap - --json -")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(&capture_of_a_server(begins_at)).unwrap();
        let output = child.wait_with_output().unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{told}");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["packets_out"], packets_out, "{report:#}");
        assert_eq!(report["capture"]["segmented"], 1, "{report:#}");
        assert_eq!(report["capture"]["checksums_computed"], 2, "{report:#}");
        let advice = report["advice"].as_str();
        assert_eq!(advice.is_some(), packets_out == 0, "{report:#}");
        assert!(advice.is_none_or(|advice| advice.contains("began before the capture")));
        assert!(told.contains("checksums were left to the network card"), "{told}");
    }
}

#[test]
fn a_run_that_tests_no_state_does_not_end_as_a_good_one() {
    let _turn = take_turn();
    let host = Endpoint::v4([10, 0, 0, 1], 4000);
    let server = Endpoint::v4([192, 0, 2, 1], 80);
    let segment = |from, to| PacketBuilder::tcp(from, to).flags(ACK).build();
    let midstream = [segment(host, server), segment(server, host)];
    let mut labelled = segment(host, server);
    labelled.splice(12..14, [0x88, 0x47, 0, 1, 1, 64]);
    let [one, other] =
        ["2001:db8::1", "2001:db8::2"].map(|ip| Endpoint::new(ip.parse().unwrap(), 7));
    let rows: [(&str, &[Vec<u8>], &str); 4] = [
        ("firewall,nat", &midstream, "Start the capture before the connections"),
        ("nat", &midstream, "no state was tested, and one direction was lost completely"),
        ("nat", &[PacketBuilder::udp(one, other).build()], "no state was tested"),
        ("firewall,nat", &[labelled], "(mostly MPLS). Such frames are not supported"),
    ];
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("in.pcap");
    for (chain, frames, said) in rows {
        std::fs::write(&path, capture_of(frames)).unwrap();
        let words = format!("--nodes 1 --chain {chain} --pcap {}", path.display());
        let told = String::from_utf8(demo(&words).output().unwrap().stdout).unwrap();
        let last = told.lines().last().unwrap();
        assert!(last.contains(said) && !last.contains("--chain nat"), "{told}");
    }
}

#[test]
fn bad_input_is_reported_before_any_node_starts() {
    let directory = tempfile::tempdir().unwrap();
    let empty = directory.path().join("empty.pcap");
    std::fs::write(&empty, b"").unwrap();
    for (words, said, code) in [
        ("--pcap missing.pcap".to_owned(), "does not exist", 1),
        (format!("--pcap {}", empty.display()), "is empty", 1),
        ("--nodes 2 --kill 50".to_owned(), "--nodes 3", 1),
        ("--chain firewall,nta".to_owned(), "'nta'", 2),
        ("--nodes 0".to_owned(), "--nodes", 2),
    ] {
        let output = demo(&words).output().unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{words}: {told}");
        assert!(told.contains("error:") && told.contains(said), "{words}: {told}");
        assert!(!String::from_utf8_lossy(&output.stdout).contains("launched"), "{words}");
    }
}
