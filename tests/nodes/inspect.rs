//! Runs `nearstate inspect` and `nearstate bench inspection` over a small capture.

use crate::process::PROGRAM;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::cutter::cut;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_nf_node::port::capture::CaptureWriter;
use nearstate_store::Endpoint;
use nearstate_test_rig::command::Ended;
use serde_json::Value;
use std::process::{Command, Stdio};
use tempfile::TempDir;

const RULES: &str = "drop tcp $HOME_NET any -> any 80 (content:\"two halves\"; sid:1;)
alert tcp any any -> any any (unheard_of; sid:9;)\n";
const MORE_RULES: &str = "alert udp any any -> any any (content:\"in fragments\"; sid:2;)\n";
/// The capture has a packet in each second from this one on: 2023-11-14T22:13:20.
const FIRST_S: u64 = 1_700_000_000;

/// Writes rules and a capture. Each client sends the first rule's signature in its own way.
fn files() -> TempDir {
    let server = Endpoint::v4([192, 0, 2, 1], 80);
    let client = |port| Endpoint::v4([10, 0, 0, 1], port);
    let whole = |from| PacketBuilder::tcp(from, server).flags(ACK).payload(b"two halves");
    let split = PacketBuilder::tcp(client(1001), server).flags(ACK).ack(1);
    let mut damaged = whole(client(1002)).build();
    damaged[50] ^= 1;
    let mut frames = vec![
        split.clone().flags(SYN).seq(0).build(),
        PacketBuilder::tcp(server, client(1001)).flags(SYN | ACK).seq(0).ack(1).build(),
        split.clone().seq(1).payload(b"two ha").build(),
        damaged,
        whole(client(1003)).flags(0).vlan(7).build(),
        whole(Endpoint::v4([127, 0, 0, 1], 1004)).build(),
        whole(client(1005)).payload(&[&[b'x'; 20_000][..], b"two halves"].concat()).build(),
        split.seq(7).payload(b"lves").build(),
    ];
    let datagram = PacketBuilder::udp(client(1006), server).payload(b"........in fragments");
    frames.extend(cut(&datagram.build(), 0, &[3]).into_iter().rev());
    let directory = tempfile::tempdir().unwrap();
    let mut capture = CaptureWriter::create(&directory.path().join("in.pcap")).unwrap();
    for (second, frame) in (FIRST_S..).zip(frames) {
        capture.write(second.min(FIRST_S + 8) * 1_000_000_000, &frame).unwrap();
    }
    capture.finish().unwrap();
    std::fs::write(directory.path().join("a.rules"), RULES).unwrap();
    std::fs::write(directory.path().join("b.rules"), MORE_RULES).unwrap();
    directory
}

fn run(files: &TempDir, words: &str) -> Ended {
    let mut command = Command::new(PROGRAM);
    command.args(words.split_whitespace()).current_dir(files.path()).stdin(Stdio::null());
    Ended::run(&mut command)
}

/// Returns the second, the source and the rule of each alert, and what the command has told.
fn alerts(files: &TempDir, flags: &str) -> (Vec<String>, String) {
    let words = "inspect --rules a.rules --rules b.rules --pcap in.pcap";
    let Ended { code, output, errors } = run(files, &format!("{words} {flags}"));
    assert_eq!(code, Some(0), "{errors}");
    let short = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        assert_eq!(line["alert"]["action"], "allowed");
        let time = line["timestamp"].as_str().unwrap().strip_prefix("2023-11-14T22:13:").unwrap();
        let source = line["src_ip"].as_str().unwrap();
        format!("{} {source}:{} {}", &time[..2], line["src_port"], line["alert"]["signature_id"])
    };
    (output.lines().map(short).collect(), errors)
}

const HOME: &str = "--var HOME_NET=[10.0.0.0/8,127.0.0.0/8]";
const ALL: [&str; 6] = [
    "23 10.0.0.1:1002 1",
    "24 10.0.0.1:1003 1",
    "25 127.0.0.1:1004 1",
    "26 10.0.0.1:1005 1",
    "27 10.0.0.1:1001 1",
    "28 10.0.0.1:1006 2",
];

#[test]
fn rules_see_packets_that_a_gateway_refuses_and_flags_leave_some_out() {
    let files = files();
    let (found, told) = alerts(&files, HOME);
    assert_eq!(found, ALL, "{told}");
    for words in
        ["a.rules:2:", "2 rules loaded, 1 skipped", "wrong checksum", "10 packets, 6 alerts"]
    {
        assert!(told.contains(words), "{words}: {told}");
    }
    let (found, told) = alerts(&files, "--verify-checksums --depth 0");
    assert_eq!(found, [ALL[1], ALL[3], ALL[4], ALL[5]], "{told}");
    assert!(told.contains("not inspected, bad-checksum: 1 packet"), "{told}");
    assert_eq!(alerts(&files, "--midstream pass").0, ALL[4..]);
}

#[test]
fn a_cluster_that_loses_a_node_prints_the_same_alerts() {
    let (found, told) = alerts(&files(), &format!("{HOME} --nodes 3 --steer random --kill 20"));
    assert_eq!(found, ALL, "{told}");
    assert!(told.contains("killing") && told.contains("raises the same alerts"), "{told}");
}

#[test]
fn errors_say_what_is_wrong_and_print_no_line() {
    let files = files();
    std::fs::write(files.path().join("empty.rules"), "# nothing\n").unwrap();
    for (flags, code, words) in [
        ("--pcap in.pcap", 2, "--rules"),
        ("--rules a.rules --pcap in.pcap --var HOME_NET", 2, "a name and a value"),
        ("--rules a.rules --pcap in.pcap --kill 50", 2, "--nodes"),
        ("--rules a.rules --pcap in.pcap --kill 50 --nodes 2", 1, "no majority"),
        ("--rules none.rules --pcap in.pcap", 1, "none.rules cannot be read"),
        ("--rules empty.rules --pcap in.pcap", 1, "empty.rules has no rules"),
        ("--rules a.rules --pcap in.pcap --var HOME_NET=home", 1, "--var HOME_NET: "),
        ("--rules in.pcap --pcap a.rules", 1, "a.rules is not a capture"),
        ("--rules a.rules --pcap none.pcap", 1, "does not exist"),
    ] {
        let ended = run(&files, &format!("inspect {flags}"));
        assert_eq!((ended.code, &*ended.output), (Some(code), ""), "{flags}: {}", ended.errors);
        assert!(ended.errors.contains(words), "{flags}: {}", ended.errors);
    }
}

#[test]
#[ignore = "long: .ci/long programs"]
fn the_benchmark_has_a_figure_for_each_system() {
    let files = files();
    let words = "bench inspection --pcap in.pcap --rule-count 100 --bulk-mb 2 --json out.json";
    let ended = run(&files, words);
    assert_eq!(ended.code, Some(0), "{}", ended.errors);
    let found = std::fs::read(files.path().join("out.json")).unwrap();
    let found: Value = serde_json::from_slice(&found).unwrap();
    for cost in [&found["capture"]["one_node"], &found["bulk"]["three_replicas"]] {
        assert!(cost["processor_s"].as_f64().unwrap() > 0.0, "{found:#}");
        assert_eq!(cost["drops"], serde_json::json!({}));
    }
    assert_eq!(found["released"].as_array().unwrap().len(), 3);
    assert_eq!(found["alerts"].is_object(), found["suricata"].is_string(), "{found:#}");
}
