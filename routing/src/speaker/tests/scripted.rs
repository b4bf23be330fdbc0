//! A speaker against a peer that misbehaves.

use super::*;
use crate::bgp::tests::update_of;
use crate::bgp::{self, Kind, Notification, Open};
use crate::speaker::fuzzing::Script;
use crate::tcp::{ACK, Header, RST, SYN};

const SECOND: Duration = Duration::from_secs(1);

fn established() -> Script {
    Script::established(&Script::open())
}

fn keepalive() -> Vec<u8> {
    bgp::message(Kind::Keepalive, &[])
}

impl Script {
    fn peer(&self) -> PeerReport {
        self.speaker.peers(self.now).remove(0)
    }

    fn inject(&mut self, header: Header, payload: &[u8]) -> Vec<Header> {
        self.speaker.on_packet(self.now, LinkId(0), &Self::packet(header, payload));
        self.wait(Duration::ZERO)
    }

    fn change(&mut self, change: impl FnOnce(&mut PeerConfig)) {
        let mut config = Self::config();
        change(&mut config.peers[0]);
        self.speaker.reconfigure(self.now, config);
        self.wait(Duration::ZERO);
    }

    /// Closes the window, and gives the speaker much to send.
    fn stop_reading(&mut self) {
        self.header.window = 0;
        self.send(&[]);
        let offer = Offer { can_forward: true, pools: many_prefixes(9000), ..Offer::default() };
        self.speaker.set_offer(self.now, offer);
    }
}

#[test]
fn a_malformed_update_withdraws_its_routes_and_is_reported_once() {
    let mut script = established();
    for _ in 0..3 {
        script.send(&update_of("OPH", "08 0a"));
        assert_eq!(script.peer().accepted, 1);
        script.send(&update_of("OPH c00800", "08 0a"));
        assert_eq!(script.peer().accepted, 0);
    }
    let events: Vec<_> = std::iter::from_fn(|| script.speaker.poll_event()).collect();
    assert!(events.len() == 2 && events[1].text.contains("COMMUNITIES is malformed"));
    script.send(&update_of("OPH", "21 0a"));
    assert_eq!((&*script.peer().state, script.peer().counts["updates-malformed"]), ("idle", 4));
}

#[test]
fn loops_and_martians_are_ignored() {
    let mut script = established();
    script.send(&update_of("OPH", "08 0a 08 7f"));
    script.send(&update_of("OH 400206 0101 0000fde9", "08 0a"));
    let PeerReport { accepted, counts, .. } = script.peer();
    assert_eq!([accepted, counts["routes-looped"], counts["routes-filtered"]], [0, 1, 1]);
}

#[test]
fn a_peer_that_stops_reading_is_probed_and_then_dropped() {
    let mut script = established();
    script.stop_reading();
    let mut probes = 0;
    for _ in 0..18 {
        assert_eq!(script.peer().state, "established");
        script.send(&keepalive());
        let probe = script.header.acknowledged.wrapping_sub(1);
        probes += script.wait(SECOND).iter().filter(|header| header.sequence == probe).count();
    }
    assert!(probes > 3 && script.peer().counts["send-stalled"] == 1);
    assert!(script.peer().last_error.unwrap().contains("stopped reading"));
}

#[test]
fn a_peer_that_reads_again_gets_all_updates() {
    let mut script = established();
    script.stop_reading();
    script.wait(5 * SECOND);
    assert!(script.peer().announced.len() < 9000);
    script.header.window = 700;
    (0..100).for_each(|_| script.send(&[]));
    assert!(script.speaker.is_flushed() && script.peer().announced.len() == 9000);
}

#[test]
fn segments_behind_a_gap_wait_and_draw_duplicate_acknowledgements() {
    let mut script = established();
    let (header, update) = (script.header, update_of("OPH", "08 0a"));
    for at in (1..update.len()).rev() {
        let early = Header { sequence: header.sequence.wrapping_add(at as u32), ..header };
        let answers = script.inject(early, &update[at..update.len().min(at + 3)]);
        assert_eq!((answers.len(), answers[0].acknowledged), (1, header.sequence));
    }
    script.inject(header, &update[..1]);
    assert_eq!(script.peer().accepted, 1);
}

#[test]
fn segments_with_guessed_numbers_are_only_challenged() {
    let mut script = established();
    let good = script.header;
    let near = good.sequence.wrapping_add(5);
    for header in [
        Header { flags: RST, sequence: near, ..good },
        Header { flags: SYN, sequence: near, ..good },
        Header { acknowledged: good.acknowledged.wrapping_add(9999), ..good },
        Header { acknowledged: good.acknowledged.wrapping_sub(99_999), ..good },
    ] {
        script.wait(SECOND / 10);
        let answers = script.inject(header, &Notification::SHUTDOWN.to_message());
        assert_eq!((answers[0].flags, answers[0].acknowledged), (ACK, good.sequence));
        assert!(script.inject(header, &[]).is_empty() && script.peer().state == "established");
    }
    script.inject(Header { flags: RST, ..good }, &[]);
    assert_eq!(script.peer().counts["connections-lost"], 1);
}

#[test]
fn strangers_get_few_resets_and_unsigned_or_routed_segments_none() {
    let mut script = established();
    let syn = Header { flags: SYN, ..script.header };
    let answers = |script: &mut Script, link, packet: &[u8]| {
        (0..500).for_each(|_| script.speaker.on_packet(script.now, LinkId(link), packet));
        script.wait(Duration::ZERO).len()
    };
    let mut packet = Script::packet(syn, &[]);
    assert_eq!(answers(&mut script, 1, &packet), 100);
    script.change(|peer| peer.key = Md5Key::new(b"k").ok());
    script.wait(9 * SECOND);
    assert_eq!(answers(&mut script, 0, &packet), 0);
    script.change(|peer| peer.checks_ttl = true);
    packet[8] = 254;
    assert_eq!((answers(&mut script, 0, &packet), script.peer().counts["wrong-ttl"]), (0, 500));
}

#[test]
fn without_route_refresh_only_a_wider_filter_resets() {
    let mut script = Script::established(&Open { has_refresh: false, ..Script::open() });
    script.send(&update_of("OPH", "08 0a 08 0b"));
    script.change(|peer| peer.accept = list("10.0.0.0/8"));
    assert_eq!(script.peer().accepted, 1);
    script.change(|_| {});
    assert!(script.heard.ends_with(&Notification::RECONFIGURED.to_message()));
}

#[test]
fn unacceptable_starts_get_their_notifications() {
    let open = Script::open;
    for (stream, wanted) in [
        (keepalive(), "unexpected message (5/1)"),
        ([open().to_message(), update_of("", "")].concat(), "unexpected message (5/2)"),
        ([open().to_message(), keepalive(), open().to_message()].concat(), "(5/3)"),
        (Open { hold_time_s: 1, ..open() }.to_message(), "hold time"),
        (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(), "bad message header"),
    ] {
        let mut script = Script::connected();
        script.send(&stream);
        assert!(script.peer().last_error.unwrap().contains(wanted), "{wanted}");
    }
}

#[test]
fn mutated_streams_packets_and_texts_cause_no_panic() {
    let rounds = 300;
    let texts =
        ["deny 10.0.0.0/8 ge 16 le 24", "65000:1:2", "::/0"].map(|text| (text, text.into()));
    let parse = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        let rule = text.parse::<PrefixRule>();
        if let Ok(rule) = &rule {
            assert_eq!(rule.to_string().parse().as_ref(), Ok(rule));
        }
        rule.is_ok() | text.parse::<Announce>().is_ok() | text.parse::<Community>().is_ok()
    };
    let mut random = Random::new(1);
    let mut mutate = |run: fn(&[u8]) -> bool, inputs: &[(&str, Vec<u8>)]| {
        assert!(inputs.iter().all(|(_, input)| run(input)));
        for (_, input) in inputs.iter().cycle().take(inputs.len() * rounds) {
            let mut input = input.clone();
            for _ in 0..=random.next() % 3 {
                let (at, byte) = (random.next() as usize % input.len(), random.next() as u8);
                match random.next() % 8 {
                    0 => input.truncate(at + 1),
                    1 => input.insert(at, byte),
                    2..5 => input[at] ^= 1 << (byte % 8),
                    _ => input[at] = byte,
                }
            }
            run(&input);
        }
    };
    mutate(fuzzing::stream, &fuzzing::streams());
    mutate(fuzzing::packet, &fuzzing::packets());
    mutate(parse, &texts);
}

#[test]
fn routes_that_a_new_filter_refuses_do_not_count_towards_the_limit() {
    for (new_routes, wanted) in [(10, "established"), (11, "idle")] {
        let mut script = established();
        let routes = |first: u32, count: u32| -> String {
            (first..first + count).map(|number| format!("18 {number:06x}")).collect()
        };
        (0..4).for_each(|part| script.send(&update_of("OPH", &routes((11 + part) << 16, 999))));
        script.change(|peer| (peer.accept, peer.prefixes_max) = (list("10.0.0.0/8 le 24"), 10));
        assert!(script.speaker.peers.shared.routes.rib.is_sweeping());
        script.send(&update_of("OPH", &routes(10 << 16, new_routes)));
        (0..4).for_each(|_| script.send(&[]));
        assert_eq!(script.peer().state, wanted);
    }
}

#[test]
fn each_fault_of_routes_gets_one_line_that_names_a_route() {
    for (attributes, accepted, words) in [
        ("OPH c00800", 0, "COMMUNITIES is malformed"),
        ("OPH c00701 00", 2, "AGGREGATOR is malformed: the node ignores that attribute"),
        ("OPHO", 2, "ORIGIN is repeated"),
        ("OP 400304 c6336401", 0, "via 198.51.100.1"),
    ] {
        let mut script = established();
        script.send(&[update_of(attributes, "08 0a"), update_of(attributes, "08 0b")].concat());
        let events: Vec<_> = std::iter::from_fn(|| script.speaker.poll_event()).collect();
        assert_eq!((events.len(), script.peer().accepted), (2, accepted), "{events:?}");
        assert!(events[1].text.contains(words) && events[1].text.contains("10.0.0.0/8"));
    }
}

#[test]
fn unwanted_routes_and_needless_attributes_get_no_line() {
    let mut script = established();
    script.change(|peer| peer.accept = list("default"));
    script.send(&update_of("OP 400304 c6336401", "08 0a"));
    script.send(&update_of("OPH 400504 00000001", "00"));
    assert_eq!((script.peer().accepted, script.peer().last_error), (1, None));
}

#[test]
fn a_running_session_follows_a_lower_mtu() {
    let mut script = established();
    script.change(|peer| peer.mtu = 400);
    let offer = Offer { can_forward: true, pools: many_prefixes(500), ..Offer::default() };
    script.speaker.set_offer(script.now, offer);
    let headers = script.wait(Duration::ZERO);
    assert_eq!(headers[1].sequence.wrapping_sub(headers[0].sequence), 360);
}

#[test]
fn acknowledgements_stay_within_a_window_that_has_shrunk() {
    let mut script = established();
    let closed = Header { window: 0, ..script.header };
    let offer = Offer { can_forward: true, pools: many_prefixes(500), ..Offer::default() };
    script.speaker.set_offer(script.now, offer);
    assert!(!script.wait(Duration::ZERO).is_empty());
    assert_eq!(script.inject(closed, &keepalive())[0].sequence, closed.acknowledged);
}
