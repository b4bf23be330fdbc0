//! Single situations of the function `reassembly`.

use super::{CLIENT, PASSES, SERVER, SIDES, Talk, name};
use crate::Event;
use crate::extension::Fate;
use crate::functions::reassembly::{STREAMS, mark_restored_stream};
use crate::packet::headers::tcp::flags::{ACK, FIN, RST, SYN, URG};
use nearstate_store::{Entry, Fill, Transaction, Write};

const SMALL: &str = "reassembly = { direction_bytes = 262144, subscriber_bytes = 300000";

fn connected(tables: &str) -> Talk {
    let mut talk = Talk::new("'reassembly'", tables);
    talk.connect();
    talk
}

/// Sends segments of 1,000 bytes from an offset on. Returns the offset of the first dropped one.
fn fill(talk: &mut Talk, from: usize) -> usize {
    (from..2 << 20)
        .step_by(1_000)
        .find(|at| talk.data(CLIENT, *at, [7; 1_000]) != PASSES)
        .unwrap_or(0)
}

#[test]
fn a_repeat_passes_only_with_the_first_bytes() {
    let mut talk = connected("");
    assert_eq!(talk.data(CLIENT, 4, "5678"), PASSES);
    talk.kill_all();
    assert_eq!(talk.data(CLIENT, 2, "34xx"), "stream-conflict");
    assert_eq!(talk.data(CLIENT, 0, "1234567890"), PASSES);
    assert_eq!(talk.data(CLIENT, 8, "9x"), "stream-conflict");
    assert_eq!(talk.data(SERVER, 0, "abcd"), PASSES);
}

#[test]
fn keep_alives_and_urgent_bytes_leave_as_the_stream_has_them() {
    let mut talk = connected("");
    let left = |talk: &Talk, offset, bytes: &[u8]| {
        Fate::Left(SIDES[SERVER], talk.at(CLIENT, offset).payload(bytes).build())
    };
    let urgent = talk.at(CLIENT, 0).flags(ACK | URG).payload(b"ab").build();
    assert_eq!(talk.fate(CLIENT, &urgent), left(&talk, 0, b"ab"));
    let probe = talk.at(CLIENT, 1).payload(b"\0").build();
    assert_eq!(talk.fate(CLIENT, &probe), left(&talk, 1, b"b"));
}

#[test]
fn the_packets_of_a_burst_share_commits_and_load_nothing() {
    let mut talk = connected("");
    let segment = |number: u32| {
        (0, SIDES[CLIENT], talk.at(CLIENT, number * 1_000).payload(&[1; 1_000]).build())
    };
    let frames: Vec<_> = (0..100).map(segment).collect();
    talk.cluster.send_all(&frames[..1]);
    let counts = |talk: &Talk| {
        (talk.cluster.pipe_counts().event(Event::Commits), talk.cluster.count("stream-loads", ""))
    };
    let (commits, loads) = counts(&talk);
    assert!(talk.cluster.send_all(&frames[1..]).iter().all(|fate| name(fate) == PASSES));
    assert_eq!(counts(&talk), (commits + 2, loads));
    assert_eq!(talk.cluster.count("stored-bytes", ""), 100_000);
}

#[test]
fn the_end_of_a_handshake_shares_its_commit_with_the_request() {
    let mut talk = Talk::new("'reassembly'", "");
    assert_eq!(talk.send(CLIENT, &talk.at(CLIENT, u32::MAX).flags(SYN).ack(0)), PASSES);
    talk.ends[SERVER].reverse();
    assert_eq!(talk.send(SERVER, &talk.at(SERVER, u32::MAX).flags(SYN | ACK)), PASSES);
    let burst = [talk.at(CLIENT, 0), talk.at(CLIENT, 0).payload(b"request")];
    let frames = burst.map(|segment| (0, SIDES[CLIENT], segment.build()));
    assert!(talk.cluster.send_all(&frames).iter().all(|fate| name(fate) == PASSES));
    assert_eq!(talk.cluster.pipe_counts().event(Event::Commits), 3);
    talk.kill_all();
    assert_eq!(talk.data(CLIENT, 0, "another"), "stream-conflict");
}

#[test]
fn a_waiting_fin_and_its_acknowledgement_need_no_commit_of_their_own() {
    let mut talk = connected("");
    let commits = |talk: &Talk| talk.cluster.pipe_counts().event(Event::Commits);
    let at = |offset| talk.at(CLIENT, offset);
    let burst = [at(0).payload(b"a"), at(1).payload(b"b"), at(2).flags(FIN | ACK)];
    let frames = burst.map(|segment| (0, SIDES[CLIENT], segment.build()));
    let before = commits(&talk);
    assert!(talk.cluster.send_all(&frames).iter().all(|fate| name(fate) == PASSES));
    let after = commits(&talk);
    assert_eq!(after, before + 1);
    talk.acknowledge(SERVER, 3);
    assert_eq!(commits(&talk), after);

    talk.kill_all();
    assert_ne!(talk.data(CLIENT, 2, "behind the end"), PASSES);
    assert_eq!(talk.send(SERVER, &talk.at(SERVER, 0).flags(FIN | ACK)), PASSES);
    talk.acknowledge(CLIENT, 1);
    assert!(talk.is_cached(), "the closed connection is released");
}

#[test]
fn a_full_direction_goes_on_when_its_hole_is_filled_and_acknowledged() {
    let mut talk = connected(&format!("{SMALL} }}"));
    let stopped = fill(&mut talk, 1_000);
    assert_eq!(stopped, 262_000);
    assert_eq!(talk.data(CLIENT, stopped, [7; 1_000]), "stream-full");
    // The receiver cannot have bytes that the function has not seen.
    talk.acknowledge(SERVER, stopped);
    assert_eq!(talk.data(CLIENT, stopped, [7; 1_000]), "stream-full");
    assert_eq!(talk.data(CLIENT, 0, [7; 1_000]), PASSES);
    talk.acknowledge(SERVER, stopped);
    assert_eq!(fill(&mut talk, stopped), 2 * stopped);
}

#[test]
fn a_subscriber_has_one_bound_for_all_its_connections() {
    let mut talk = connected(&format!("{SMALL} }}"));
    fill(&mut talk, 0);
    talk.connect();
    assert!((30_000..38_000).contains(&fill(&mut talk, 0)));
    talk.ends[CLIENT][0] = super::end("10.0.0.2:1000");
    talk.connect();
    assert_eq!(fill(&mut talk, 0), 262_000);
}

#[test]
fn by_policy_a_flow_without_room_passes_unseen() {
    let mut talk = connected(&format!("{SMALL}, when_full = 'pass' }}"));
    assert_eq!(talk.data(CLIENT, 1 << 30, "far"), "stream-misplaced");
    assert!(!talk.is_cached());
    assert_eq!(fill(&mut talk, 0), 0);
    assert_eq!(talk.cluster.count("passed-unseen", ""), 1);
    assert!(talk.is_cached());
}

#[test]
fn holes_have_a_limit() {
    let mut talk = connected("");
    let fates: Vec<_> = (1..=33).map(|number| talk.data(CLIENT, 2 * number, "x")).collect();
    assert_eq!(fates, [[PASSES; 32].as_slice(), &["stream-full"]].concat());
    assert_eq!(talk.data(CLIENT, 3, "x"), PASSES);
}

#[test]
fn one_end_alone_cannot_restart_or_end_a_stream() {
    let mut talk = connected("");
    assert_eq!(talk.data(CLIENT, 0, "first"), PASSES);
    for flags in [RST, FIN | ACK, SYN] {
        assert_eq!(talk.send(CLIENT, &talk.at(CLIENT, 5).flags(flags)), PASSES);
        assert_eq!(talk.data(CLIENT, 0, "other"), "stream-conflict");
    }
    assert_eq!(
        talk.send(CLIENT, &talk.at(CLIENT, 77).flags(SYN).payload(b"x")),
        "stream-misplaced"
    );
    assert_eq!(talk.data(CLIENT, 5, "behind the FIN"), "stream-misplaced");
    // With the answer of the server, the ports have a new connection.
    talk.bases = [1_000, 2_000];
    talk.shake_hands();
    assert_eq!(talk.data(CLIENT, 0, "other"), PASSES);
}

#[test]
fn the_client_chooses_between_two_answers_to_its_syn() {
    let mut talk = connected("");
    talk.bases[SERVER] = 5_000;
    assert_eq!(talk.send(SERVER, &talk.at(SERVER, u32::MAX).flags(SYN | ACK)), PASSES);
    assert_eq!(talk.data(SERVER, 0, "220"), "stream-misplaced");
    talk.acknowledge(CLIENT, 0);
    assert_eq!(talk.data(SERVER, 0, "220"), PASSES);
    assert_eq!(talk.data(SERVER, 0, "500"), "stream-conflict");
}

#[test]
fn a_closed_connection_keeps_no_bytes_and_soon_no_entry() {
    let mut talk = connected("");
    assert_eq!(talk.send(CLIENT, &talk.at(CLIENT, 0).flags(ACK | FIN).payload(b"bye")), PASSES);
    talk.received[SERVER] = 4;
    assert_eq!(talk.send(SERVER, &talk.at(SERVER, 0).flags(ACK | FIN)), PASSES);
    talk.acknowledge(CLIENT, 1);
    assert_eq!(talk.cluster.count("released", ""), 1);
    talk.cluster.advance_ms(400_000);
    assert_eq!(talk.cluster.entries(STREAMS.kind), []);
}

#[test]
fn a_connection_without_its_start_follows_the_policy() {
    for (policy, first, other) in [
        ("inspect", PASSES, "stream-conflict"),
        ("pass", PASSES, PASSES),
        ("drop", "stream-unknown", "stream-unknown"),
    ] {
        let mut talk = Talk::new("'reassembly'", &format!("reassembly.midstream = '{policy}'"));
        assert_eq!(
            [talk.data(CLIENT, 9, "first"), talk.data(CLIENT, 9, "other")],
            [first, other],
            "{policy}"
        );
    }
}

#[test]
fn data_needs_both_numbers_of_its_connection() {
    let mut talk = connected("");
    let forged = talk.at(CLIENT, 0).ack(1 << 30).payload(b"forged");
    assert_eq!(talk.send(CLIENT, &forged), "stream-misplaced");
    assert_eq!(talk.data(CLIENT, 3 << 30, "forged"), "stream-misplaced");
    assert_eq!(talk.data(CLIENT, 0, "honest"), PASSES);
}

#[test]
fn a_third_syn_does_not_shift_the_stream() {
    let mut talk = Talk::new("'reassembly'", "");
    assert_eq!(talk.send(CLIENT, &talk.at(CLIENT, u32::MAX).flags(SYN).payload(b"junk")), PASSES);
    for offset in [3, 900] {
        assert_eq!(talk.send(CLIENT, &talk.at(CLIENT, offset).flags(SYN)), PASSES);
    }
    talk.received[SERVER] = 4;
    assert_eq!(talk.send(SERVER, &talk.at(SERVER, u32::MAX).flags(SYN | ACK)), "stream-misplaced");
}

#[test]
fn a_connection_that_goes_on_after_a_reset_keeps_its_bytes() {
    let mut talk = connected("");
    assert_eq!(talk.data(CLIENT, 0, "first"), PASSES);
    assert_eq!(talk.send(CLIENT, &talk.at(CLIENT, 5).flags(RST)), PASSES);
    talk.acknowledge(CLIENT, 0);
    talk.cluster.advance_ms(400_000);
    assert_eq!(talk.data(CLIENT, 0, "other"), "stream-conflict");
}

#[test]
fn after_a_restore_no_data_passes_behind_bytes_that_the_backup_lacks() {
    let mut talk = connected("");
    assert_eq!(talk.data(CLIENT, 0, "1234"), PASSES);
    let (key, Entry { slot, mut value, .. }) = talk.cluster.entries(STREAMS.kind)[0];
    mark_restored_stream(&key, &mut value);
    let mut changes = Transaction { slot, ..Transaction::default() };
    changes.writes.push(Write::Put { key, value, fill: Fill::default(), ttl_s: 60 });
    assert!(talk.cluster.commit(&changes));
    talk.kill_all();
    assert_eq!(talk.data(CLIENT, 0, "1234"), PASSES);
    assert_eq!(talk.data(CLIENT, 8, "9"), "stream-misplaced");
    assert_eq!(talk.data(CLIENT, 4, "5"), PASSES);
    talk.acknowledge(SERVER, 8);
    assert_eq!(talk.data(CLIENT, 8, "9"), "stream-misplaced");
    // This server has only bytes that the store knows, so a hole is a loss again.
    talk.acknowledge(SERVER, 5);
    assert_eq!(talk.data(CLIENT, 8, "9"), PASSES);
}
