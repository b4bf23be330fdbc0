//! TCP window checks.

use super::*;
use crate::counters::Event;
use crate::tail::TailSize;

const OUTSIDE: &str = "out-of-window";
const EXACT: &str = "tcp_window.slack_bytes = 0";
const FAR: u32 = 2_000_000_000;

/// Sender, flags, sequence number, acknowledgement number and verdict.
type Row = (usize, u8, u32, u32, &'static str);

const HANDSHAKE: [Row; 3] = [
    (OPENER, SYN, 100, 0, PASSES),
    (RESPONDER, SYN | ACK, 0, 101, PASSES),
    (OPENER, ACK, 101, 1, PASSES),
];

/// Sends the segments of one connection. Each direction has its own node.
#[track_caller]
fn play(network: &mut Network, rows: &[Row]) {
    let it = FIREWALL.connection(1, 1000);
    for row @ &(from, flags, sequence, acknowledgement, expected) in rows {
        let frame = it.segment(from, flags).seq(sequence).ack(acknowledgement).build();
        assert_eq!(
            verdict(&network.cluster.send(from, it.side(from), &frame)),
            expected,
            "{row:?}"
        );
    }
}

fn after_handshake(guards: &str) -> Network {
    let mut network = FIREWALL.start(guards);
    play(&mut network, &HANDSHAKE);
    network
}

fn state(network: &Network) -> String {
    let (key, entry) = network.cluster.entries(3)[0];
    crate::functions::firewall::describe(&key, Some(&entry.value))
}

#[test]
fn without_slack_a_reset_before_the_acknowledged_number_changes_nothing() {
    let mut network = after_handshake(EXACT);
    play(&mut network, &[1001, 2001, 3001].map(|number| (OPENER, ACK, 101, number, PASSES)));
    play(
        &mut network,
        &[0, 1_000_000, 42, 3000].map(|number| (RESPONDER, RST, number, 0, OUTSIDE)),
    );
    assert!(state(&network).ends_with("established, with window checks"));
    play(&mut network, &[(RESPONDER, RST, 3001, 0, PASSES)]);
    assert!(state(&network).contains("it is reset"));
}

#[test]
fn after_a_fin_an_older_reset_passes() {
    let rows = [
        (RESPONDER, FIN | ACK, 3001, 101, PASSES),
        (OPENER, ACK, 101, 3002, PASSES),
        (RESPONDER, RST, FAR, 0, OUTSIDE),
        (RESPONDER, RST, 1001, 0, PASSES),
    ];
    play(&mut after_handshake(EXACT), &rows);
}

#[test]
fn a_handshake_needs_the_exact_numbers() {
    let rows = [
        HANDSHAKE[0],
        (RESPONDER, SYN | ACK, 0, 102, OUTSIDE),
        (RESPONDER, RST | ACK, 0, 100, OUTSIDE),
        (RESPONDER, RST, 0, 101, OUTSIDE),
        HANDSHAKE[1],
        (OPENER, ACK, 101, 2, OUTSIDE),
        (OPENER, FIN | ACK, 101, 0, OUTSIDE),
        (OPENER, SYN | ACK, 100, 0, OUTSIDE),
        HANDSHAKE[2],
    ];
    play(&mut FIREWALL.start("tcp_window = {}"), &rows);
}

#[test]
fn ports_can_be_used_again_however_the_last_connection_has_ended() {
    let again = [
        (OPENER, SYN, FAR, 0, PASSES),
        (RESPONDER, SYN | ACK, FAR, FAR + 1, PASSES),
        (OPENER, ACK, FAR + 1, FAR + 1, PASSES),
        (RESPONDER, ACK, FAR + 1, FAR + 1, PASSES),
        (RESPONDER, ACK, 1, 101, OUTSIDE),
    ];
    let challenge = [again[0], (RESPONDER, ACK, 1, 101, PASSES), (OPENER, RST, 101, 0, PASSES)];
    let refusal = [again[0], (RESPONDER, RST | ACK, 0, FAR + 1, PASSES)];
    let close = [(OPENER, FIN | ACK, 101, 1, PASSES), (RESPONDER, FIN | ACK, 1, 102, PASSES)];
    for earlier in 0..=5 {
        for between in [&[][..], &challenge, &refusal] {
            let history = [&HANDSHAKE[..], &close].concat();
            play(&mut FIREWALL.start(EXACT), &[&history[..earlier], between, &again].concat());
        }
    }
}

#[test]
fn late_and_forged_syns_leave_the_windows_alone() {
    let mut network = after_handshake(EXACT);
    play(&mut network, &[1, 2, 3, 4].map(|step| (OPENER, ACK, 101, step * 60_000, PASSES)));
    let forged = [(OPENER, SYN, FAR, 0, PASSES), (OPENER, RST, FAR + 1, 0, OUTSIDE)];
    play(
        &mut network,
        &[&HANDSHAKE[..2], &forged, &[(RESPONDER, ACK, 240_000, 101, PASSES)]].concat(),
    );
}

#[test]
fn both_ends_may_open_at_once() {
    let rows = [
        HANDSHAKE[0],
        (RESPONDER, SYN, 0, 0, PASSES),
        (OPENER, SYN | ACK, 100, 1, PASSES),
        HANDSHAKE[1],
        HANDSHAKE[2],
        (OPENER, ACK, FAR, 1, OUTSIDE),
    ];
    play(&mut FIREWALL.start(EXACT), &rows);
}

#[test]
fn data_may_come_with_a_syn_and_before_the_end_of_the_handshake() {
    let mut network = FIREWALL.start(EXACT);
    let mut it = FIREWALL.connection(1, 1000);
    let syn = it.segment(OPENER, SYN).seq(100).payload(&[7; 50]);
    network.deliver(&mut it, OPENER, &syn);
    let answers = [(RESPONDER, SYN | ACK, 0, 151, PASSES), (OPENER, ACK, 151, 1401, PASSES)];
    play(&mut network, &[&HANDSHAKE[..1], &answers].concat());
}

#[test]
fn a_client_may_use_either_of_two_syn_cookies() {
    for (cookie, unused) in [(0, FAR), (FAR, 0)] {
        let mut network = FIREWALL.start(EXACT);
        let answer = |number| (RESPONDER, SYN | ACK, number, 101, PASSES);
        let rows = [
            HANDSHAKE[0],
            answer(0),
            answer(FAR),
            answer(0),
            (OPENER, ACK, 101, cookie + 2, OUTSIDE),
            (OPENER, ACK, FAR, cookie + 1, OUTSIDE),
            (OPENER, ACK, 101, cookie + 1, PASSES),
            (OPENER, ACK, 101, unused + 1, OUTSIDE),
            answer(unused),
            (RESPONDER, ACK, cookie + 1, 101, PASSES),
            (OPENER, ACK, 101, cookie + 500, PASSES),
            (RESPONDER, RST, unused + 1, 0, OUTSIDE),
        ];
        play(&mut network, &rows);
        assert!(state(&network).ends_with("established, with window checks"));
    }
}

#[test]
fn connections_go_on_that_have_sent_while_the_checks_were_off() {
    for at_first in ["", EXACT] {
        let mut network = after_handshake(at_first);
        for guards in ["", EXACT] {
            network.cluster.apply(&FIREWALL.settings(guards)).unwrap();
            play(&mut network, &[(OPENER, ACK, FAR, FAR, PASSES)]);
        }
    }
    let mut network = after_handshake(EXACT);
    network
        .cluster
        .apply(&FIREWALL.settings(&format!("{EXACT}\nadopts_open_flows = true")))
        .unwrap();
    play(&mut network, &[(OPENER, ACK, FAR, FAR, PASSES)]);
}

#[test]
fn long_frames_may_fill_each_window() {
    let mut network = after_handshake(EXACT);
    let tail = TailSize { segments: 63, payload_bytes: 63_000, segment_bytes: 1000 };
    let mut it = FIREWALL.connection(1, 1000);
    for number in (1..1_000_000).step_by(64_000) {
        network.cluster.set_tail(tail);
        let head = it.segment(RESPONDER, ACK).seq(number).ack(101).payload(&[7; 1000]);
        assert_eq!(network.deliver(&mut it, RESPONDER, &head), PASSES);
        assert_eq!(network.deliver(&mut it, RESPONDER, &head.seq(FAR)), OUTSIDE);
        network.cluster.set_tail(TailSize::NONE);
        play(&mut network, &[(OPENER, ACK, 101, number + 64_000, PASSES)]);
    }
}

#[test]
fn dropped_segments_keep_no_flow_alive() {
    let mut network = after_handshake(EXACT);
    play(&mut network, &[HANDSHAKE[2]; 3]);
    for expected in [OUTSIDE, "tcp-midstream"] {
        network.cluster.advance_ms(4_000_000);
        play(&mut network, &[(OPENER, ACK, FAR, 1, expected)]);
    }
}

#[test]
fn a_download_stays_in_the_flow_cache_and_commits_once_for_each_slack() {
    let mut network = after_handshake("tcp_window = {}");
    for number in (1..4_500_000).step_by(10_000) {
        play(
            &mut network,
            &[(RESPONDER, ACK, number, 101, PASSES), (OPENER, ACK, 101, number, PASSES)],
        );
    }
    assert_eq!(network.cluster.count("window-commits", ""), 4);
    assert!(network.cluster.pipe_counts().event(Event::Shortcuts) > 850);
}

/// One end of a TCP that knows all numbers exactly. They do not wrap here.
#[derive(Clone, Copy, Debug)]
struct Host {
    scale: u8,
    /// The highest number that the other end has acknowledged, and the next one to send.
    acknowledged: u64,
    next: u64,
    /// The right edge of the other end's windows.
    edge: u64,
    largest_window: u64,
}

struct Transfer {
    network: Network,
    connection: Connection,
    hosts: [Host; 2],
}

impl Transfer {
    fn open(site: &Site, slack_bytes: u64, scales: [u8; 2]) -> Self {
        let guards = format!("tcp_window.slack_bytes = {slack_bytes}\nhalf_open.budget = 1");
        let mut network = site.start(&guards);
        let mut connection = site.connection(1, 1000);
        let next = (1 << 40) - 70_000;
        let first = next as u32;
        for (from, flags) in [(OPENER, SYN), (RESPONDER, SYN | ACK), (OPENER, ACK)] {
            let segment = connection.segment(from, flags).seq(first - u32::from(flags != ACK));
            let segment =
                segment.ack(first).window(1).tcp_options(&[2, 4, 5, 180, 1, 3, 3, scales[from]]);
            assert_eq!(network.deliver(&mut connection, from, &segment), PASSES);
        }
        let host = |scale: u8| Host {
            scale: scale.min(14),
            acknowledged: next,
            next,
            edge: next + 1,
            largest_window: 1,
        };
        Self { network, connection, hosts: scales.map(host) }
    }

    /// Returns a number in a range, and mostly one of its ends.
    fn between(&mut self, low: u64, high: u64) -> u64 {
        let any = low + u64::from(self.network.below((high - low + 1) as u32));
        [low, high, any][self.network.below(3) as usize]
    }

    fn send(&mut self, from: usize, flags: u8, numbers: [u64; 2], window: u16) -> &'static str {
        let [sequence, acknowledgement] = numbers.map(|number| number as u32);
        let segment = self.connection.segment(from, flags).seq(sequence).ack(acknowledgement);
        self.network.deliver(&mut self.connection, from, &segment.window(window))
    }

    /// Sends data of any length, a retransmission, a probe or a keep-alive.
    fn send_valid(&mut self, from: usize, window_max: u64) {
        let [own, other] = [self.hosts[from], self.hosts[1 - from]];
        let sequence = self.between(own.acknowledged - other.largest_window - 1, own.edge);
        let answer = self.between(other.acknowledged - 2 * own.largest_window, other.next);
        let window = self.between(0, window_max);
        let verdict = self.send(from, ACK, [sequence, answer], window as u16);
        assert_eq!(verdict, PASSES, "{sequence} {answer} from {own:?} to {other:?}");
        self.hosts[from].next = self.between(sequence, own.edge).max(own.next);
        self.hosts[from].largest_window = own.largest_window.max(window << own.scale);
        self.hosts[1 - from].acknowledged = other.acknowledged.max(answer);
        self.hosts[1 - from].edge = other.edge.max(answer + (window << own.scale));
    }

    /// Sends a segment with one number just beyond the bound that the manual states.
    fn send_forged(&mut self, from: usize, slack_bytes: u64) {
        let mut numbers = [from, 1 - from].map(|at| self.hosts[at].acknowledged);
        let wrong = self.network.below(2) as usize;
        let window =
            (self.hosts[1 ^ from ^ wrong].largest_window + 1).next_power_of_two().max(1 << 16);
        let is_reset = wrong == 0 && self.network.below(2) == 0;
        match (self.network.below(2), is_reset) {
            (0, _) => numbers[wrong] += slack_bytes + window + (1 << 16) + 1,
            (_, true) => numbers[wrong] -= slack_bytes + 1,
            (_, false) => numbers[wrong] -= 2 * (slack_bytes + window) + (1 << 16) + 1,
        }
        assert_eq!(self.send(from, if is_reset { RST } else { ACK }, numbers, 0), OUTSIDE);
    }
}

#[test]
fn windows_pass_all_valid_segments_and_drop_all_beyond_the_bound() {
    for (site, scales) in SITES.iter().zip([[0, 0], [7, 2], [14, 200], [9, 12], [0, 8]]) {
        for slack_bytes in [0, 1 << 20, 1 << 28] {
            let mut transfer = Transfer::open(site, slack_bytes, scales);
            for step in 0..400 {
                let from = transfer.network.below(2) as usize;
                transfer.send_valid(from, u64::min(step * step, 65_535));
                transfer.send_forged(from, slack_bytes);
                if step % 200 == 0 {
                    transfer.network.cluster.kill(from);
                }
            }
            assert!(transfer.hosts[OPENER].acknowledged > 1 << 40, "the numbers have wrapped");
            assert_eq!(transfer.send(OPENER, RST, [transfer.hosts[OPENER].next, 0], 0), PASSES);
        }
    }
}

#[test]
fn any_segments_get_the_same_verdicts_at_one_node_and_at_random_ones() {
    let guards = "tcp_window.slack_bytes = 50000\nhalf_open.budget = 99";
    let [mut one, mut many] = [guards; 2].map(|guards| FIREWALL.start(guards));
    let numbers = [0, 1, 1, 1, 60_000, 170_000, 340_000, FAR];
    let flags = [SYN, SYN | ACK, SYN | ACK, FIN | ACK, RST | ACK, ACK, ACK, ACK, ACK, ACK];
    for step in 0..5000 {
        let mut it = FIREWALL.connection(1, 1000 + step / 200);
        let [from, kind, sequence, answer, scale] =
            [2, 10, 8, 8, 3].map(|n| many.below(n) as usize);
        let segment = it.segment(from, flags[kind]).seq(numbers[sequence]).ack(numbers[answer]);
        let segment =
            segment.window(many.below(1 << 16) as u16).tcp_options(&[1, 3, 3, scale as u8]);
        let expected = verdict(&one.cluster.send(0, it.side(from), &segment.build()));
        assert_ne!(expected, "contention", "each segment reaches a fixed point");
        assert_eq!(many.deliver(&mut it, from, &segment), expected, "{step}");
    }
    assert!(one.cluster.count(OUTSIDE, "") > 100 && one.cluster.count("window-commits", "") > 100);
}
