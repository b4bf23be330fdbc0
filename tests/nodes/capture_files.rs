//! Nodes that replay a capture: their messages, counters and exit codes.

use crate::process::{command, form};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_nf_node::port::capture::CaptureReader;
use nearstate_store::Endpoint;
use std::path::Path;

/// Result of a replay.
struct Ended {
    code: Option<i32>,
    log: String,
    /// Packets that left to the inside, and to the outside.
    left: (usize, usize),
}

/// Replays a whole capture. The chain has no NAT, so outside hosts can connect to inside hosts.
fn run(capture: &[u8], inside: &str) -> Ended {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    std::fs::write(directory.join("in.pcap"), capture).unwrap();
    let path = |name: &str| directory.join(name).display().to_string();
    let shm = format!("kind = \"shm\", path = \"{}\", ring = 64", path("n1.ring"));
    let pcap = format!(
        "kind = \"pcap\", input = \"{}\", inside_output = \"{}\", outside_output = \"{}\"",
        path("in.pcap"),
        path("inside.pcap"),
        path("outside.pcap")
    );
    let functions = format!("functions = [\"firewall\"]\ninside = [{inside}]");
    let mut config = form(directory);
    for (from, to) in [
        (&*shm, &*pcap),
        ("functions = [\"firewall\", \"nat\"]", &functions),
        ("[chain.nat]\n        addresses = [\"198.19.0.0/28\"]", ""),
        ("\"allow out any\"", "\"allow out any\", \"allow in tcp to 10.0.0.1 port 443\""),
    ] {
        assert!(config.contains(from), "{from} is not in {config}");
        config = config.replace(from, to);
    }
    let output = command(directory, "n1.toml", &config).output().unwrap();
    let count = |name: &str| packets(&directory.join(name));
    Ended {
        code: output.status.code(),
        log: String::from_utf8(output.stderr).unwrap(),
        left: (count("inside.pcap"), count("outside.pcap")),
    }
}

fn packets(path: &Path) -> usize {
    CaptureReader::open(path).unwrap().map(Result::unwrap).count()
}

/// A capture of a connection from outside to inside, with at most `kept_max` bytes of each packet.
fn call_from_outside(kept_max: usize) -> Vec<u8> {
    let inside = Endpoint::v4([10, 0, 0, 1], 443);
    let outside = Endpoint::v4([192, 0, 2, 1], 4000);
    let packet = |from, to, flags, seq| PacketBuilder::tcp(from, to).flags(flags).seq(seq);
    let frames = [
        packet(outside, inside, SYN, 1).build(),
        packet(inside, outside, SYN | ACK, 8).ack(2).build(),
        packet(outside, inside, ACK, 2).ack(9).payload(&[7; 60]).build(),
    ];
    let mut capture =
        [0xa1b2_c3d4_u32, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_ne_bytes).concat();
    for frame in frames {
        let kept = &frame[..frame.len().min(kept_max)];
        let words = [1, 0, kept.len() as u32, frame.len() as u32].map(u32::to_ne_bytes);
        capture.extend(words.concat());
        capture.extend(kept);
    }
    capture
}

#[test]
fn the_chain_configuration_names_the_inside_hosts_of_a_capture() {
    let capture = call_from_outside(usize::MAX);
    let known = run(&capture, "\"10.0.0.0/8\"");
    assert_eq!((known.code, known.left), (Some(0), (2, 1)), "{}", known.log);
    // Without the key `inside`, the first sender is inside.
    let guessed = run(&capture, "");
    assert_eq!((guessed.code, guessed.left), (Some(0), (1, 2)), "{}", guessed.log);
}

#[test]
fn truncated_packets_of_a_capture_are_counted() {
    let Ended { code, log, left } = run(&call_from_outside(70), "\"10.0.0.0/8\"");
    assert_eq!((code, left), (Some(0), (1, 1)), "{log}");
    assert!(log.contains("packets_in=3") && log.contains("drop:cut-short=1"), "{log}");
    assert!(log.contains("tcpdump -s 0"), "{log}");
}

#[test]
fn a_damaged_capture_fails_the_node_and_a_truncated_one_is_a_warning() {
    let whole = call_from_outside(usize::MAX);
    let cut_off = run(&whole[..whole.len() - 1], "\"10.0.0.0/8\"");
    assert_eq!((cut_off.code, cut_off.left), (Some(0), (1, 1)), "{}", cut_off.log);
    assert!(cut_off.log.contains("WARN") && cut_off.log.contains("cut off after packet 2"));
    let damaged = run(&[&whole[..], &[0xff; 40]].concat(), "\"10.0.0.0/8\"");
    assert_eq!((damaged.code, damaged.left), (Some(1), (2, 1)), "{}", damaged.log);
    assert!(damaged.log.contains("damaged after packet 3"), "{}", damaged.log);
}
