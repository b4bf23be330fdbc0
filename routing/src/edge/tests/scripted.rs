//! An edge against bytes that the RFCs describe, and against a peer that misbehaves.

use super::*;
use crate::bgp::{self, Kind};
use crate::edge::fuzzing::{self, Script, greeting};
use crate::neighbour::Families;
use crate::tcp::{Header, Outgoing, RST};

/// ORIGIN, an empty AS_PATH, and the route target 65000:1.
const ATTRIBUTES: &str = "40010100 400200 c01008 0002fde800000001";

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<_> = text.chars().filter_map(|it| it.to_digit(16)).collect();
    digits.chunks(2).map(|pair| (pair[0] << 4 | pair[1]) as u8).collect()
}

/// Returns an update with one multiprotocol attribute.
fn update(code: u8, value: &str, others: &str) -> Vec<u8> {
    let attributes =
        [&[0x80, code, hex(value).len() as u8][..], &hex(value), &hex(others)].concat();
    bgp::message(Kind::Update, &[&[0, 0, 0, attributes.len() as u8][..], &attributes].concat())
}

fn established() -> Script {
    let mut script = Script::connected();
    script.send(&greeting(None));
    script
}

fn count(script: &Script, name: &str) -> u64 {
    script.edge.sessions(script.now)[0].peer.counts[name]
}

#[test]
fn vpn_routes_are_read_as_their_rfcs_write_them() {
    let mut script = established();
    let remote =
        |label| Some(Way::Remote { edge: [10, 255, 0, 2].into(), label: Label::from_bits(label) });
    let route = "0000fde800000007 0a0200";
    script.send(&update(
        14,
        &format!("0001 80 0c 0000000000000000 0aff0002 00 70 0012c1 {route}"),
        ATTRIBUTES,
    ));
    assert_eq!(way(&script.edge, RED, "10.2.0.1"), remote(300));
    // A next hop of 48 bytes has a second, link-local address.
    let hops = "0000000000000000 00000000000000000000ffff0aff0002 \
                0000000000000000 fe800000000000000000000000000002";
    script.send(&update(
        14,
        &format!("0002 80 30 {hops} 00 78 0012d1 0000fde800000007 20010db8"),
        ATTRIBUTES,
    ));
    assert_eq!(way(&script.edge, RED, "2001:db8::1"), remote(301));
    // The label field of a withdrawal means nothing (RFC 8277, 2.4).
    script.send(&update(15, &format!("0001 80 70 000000 {route}"), ""));
    assert_eq!(way(&script.edge, RED, "10.2.0.1"), None);
    script.send(&update(
        14,
        &format!("0001 80 0c 0000000000000000 0aff0002 00 70 000031 {route}"),
        ATTRIBUTES,
    ));
    assert_eq!((way(&script.edge, RED, "10.2.0.1"), count(&script, "routes-unusable")), (None, 1));
    // This prefix is shorter than its label and its distinguisher.
    script.send(&update(15, "0001 80 20 800000 00", ""));
    assert_eq!(
        (way(&script.edge, RED, "2001:db8::1"), count(&script, "updates-malformed")),
        (None, 1)
    );
}

#[test]
fn an_own_vpn_route_has_label_distinguisher_and_the_address_of_the_edge() {
    let mut script = established();
    let reach = hex("0001 80 0c 0000000000000000 c0000201 00 70 000641 0000000000000000 0a0100");
    assert!(script.tcp.received().windows(reach.len()).any(|it| it == reach));
}

#[test]
fn a_forged_reset_ends_no_session_also_after_a_takeover() {
    let mut script = established();
    script.edge.set_speaking(script.now, false);
    script.send(&[]);
    script.tcp.send(script.now, &bgp::message(Kind::Keepalive, &[]));
    let Outgoing { ends, header, .. } = script.tcp.poll_segment(script.now).unwrap();
    let header =
        Header { sequence: header.sequence.wrapping_add(1000), flags: RST, ..Header::default() };
    let mut packet = Vec::new();
    Outgoing { ends, header, payload: Vec::new() }.write(None, &mut packet);
    script.edge.on_packet(script.now, TableId::OWN, &packet);
    script.send(&[]);
    let session = script.edge.sessions(script.now).remove(0);
    assert_eq!(
        (&*session.peer.state, session.takeovers, session.peer.counts["segments-refused"]),
        ("established", 1, 1)
    );
}

#[test]
fn the_hold_timer_waits_for_the_repetition_of_what_a_takeover_has_lost() {
    let life_s = |has_takeover: bool, has_loss: bool| {
        let mut script = established();
        script.edge.set_speaking(script.now, !has_takeover);
        script.send(&[]);
        if has_loss {
            // This peer never runs its timer, so it repeats nothing.
            script.tcp.send(script.now, &bgp::message(Kind::Keepalive, &[]));
            script.tcp.poll_segment(script.now).unwrap();
        }
        let began = script.now;
        while script.edge.sessions(script.now)[0].peer.state == "established" {
            script.send(&[]);
        }
        script.now.since(began).as_secs()
    };
    assert!((120..=129).contains(&life_s(true, true)));
    assert!(life_s(true, false) <= 9 && life_s(false, true) <= 9);
}

#[test]
fn a_peer_that_stops_reading_loses_its_session() {
    let mut script = established();
    let mut packet = Vec::new();
    for _ in 0..25 {
        // The peer's keepalives go on, and acknowledge nothing new.
        script.tcp.send(script.now, &bgp::message(Kind::Keepalive, &[]));
        while let Some(segment) = script.tcp.poll_segment(script.now) {
            segment.write(None, &mut packet);
            script.edge.on_packet(script.now, TableId::OWN, &packet);
        }
        script.now = script.now + Duration::from_secs(1);
        script.edge.poll_alone(script.now);
    }
    assert_eq!(count(&script, "send-stalled"), 1);
}

#[test]
fn the_good_inputs_of_the_fuzz_tests_are_taken() {
    assert!(fuzzing::streams().iter().all(|(_, bytes)| fuzzing::stream(bytes)));
    assert!(fuzzing::entries().iter().filter(|(_, bytes)| fuzzing::entry(bytes)).count() == 2);
}

#[test]
fn a_restarted_peer_replaces_its_session_and_only_its_last_routes_stay() {
    let restart = Some(bgp::Restart::of_all(900, false));
    let mut script = Script::connected();
    for number in 1..=3 {
        script.send(&greeting(restart));
        let reach = "0001 80 0c 0000000000000000 0aff0002 00 70 0012c1 0000fde800000007";
        script.send(&update(14, &format!("{reach} 14000{number}"), ATTRIBUTES));
        assert_eq!(count(&script, "sessions-established"), number);
        // The old connection stays open.
        (0..25).for_each(|_| script.send(&[]));
        let mut ends = script.tcp.ends;
        ends.local.set_port(ends.local.port() + 1);
        script.tcp = crate::tcp::Connection::connect(ends, 7, 1460, false);
        script.send(&[]);
    }
    let has = |to| way(&script.edge, RED, to).is_some();
    assert_eq!(["20.0.1.1", "20.0.2.1", "20.0.3.1"].map(has), [false, true, true]);
}

/// A peer with a VPN route of each IP version, which restarts.
struct Restarting(Script);

impl Restarting {
    fn new(unlisted: &[Family]) -> Self {
        let mut script = Script::connected();
        script.edge.set_level(3);
        let mut peer = Self(script);
        peer.greet(unlisted, &[]);
        let route = "00 70 0012c1 0000fde800000007 0a0200";
        peer.0.send(&update(
            14,
            &format!("0001 80 0c 0000000000000000 0aff0002 {route}"),
            ATTRIBUTES,
        ));
        let hop = "0000000000000000 00000000000000000000ffff0aff0002";
        let route = "00 78 0012d1 0000fde800000007 20010db8";
        peer.0.send(&update(14, &format!("0002 80 18 {hop} {route}"), ATTRIBUTES));
        assert_eq!(peer.has(), [true; 2]);
        peer
    }

    fn greet(&mut self, unlisted: &[Family], lost: &[Family]) {
        let [unlisted, lost] = [unlisted, lost].map(|all| Families::with(|it| all.contains(&it)));
        let exceptions = bgp::Exceptions { unlisted, lost };
        self.0
            .send(&greeting(Some(bgp::Restart { exceptions, ..bgp::Restart::of_all(900, false) })));
    }

    fn returns(&mut self, unlisted: &[Family], lost: &[Family]) {
        (0..25).for_each(|_| self.0.send(&[]));
        let mut ends = self.0.tcp.ends;
        ends.local.set_port(ends.local.port() + 1);
        self.0.tcp = crate::tcp::Connection::connect(ends, 7, 1460, false);
        self.0.send(&[]);
        self.greet(unlisted, lost);
        self.0.send(&[]);
    }

    fn has(&self) -> [bool; 2] {
        ["10.2.0.1", "2001:db8::1"].map(|to| way(&self.0.edge, RED, to).is_some())
    }
}

#[test]
fn stale_routes_go_by_family() {
    let v6: &[_] = &[Family::Vpnv6];
    for [before, unlisted, lost] in [[v6, &[], &[]], [&[], v6, &[]], [&[], &[], v6]] {
        let mut peer = Restarting::new(before);
        peer.returns(unlisted, lost);
        assert_eq!(peer.has(), [true, false], "{before:?} {unlisted:?} {lost:?}");
    }
    let mut peer = Restarting::new(&[]);
    peer.returns(&[], &[]);
    assert_eq!(peer.has(), [true; 2]);
    peer.0.send(&update(15, "0001 80", ""));
    peer.0.send(&[]);
    assert_eq!(peer.has(), [false, true]);
}

#[test]
fn the_end_of_a_family_leaves_the_routes_of_the_new_session() {
    let mut peer = Restarting::new(&[]);
    peer.returns(&[], &[]);
    peer.0.send(&update(15, "0002 80", ""));
    let reach = "0001 80 0c 0000000000000000 0aff0002 00 70 0012c1 0000fde800000007 0a0200";
    peer.0.send(&[update(15, "0001 80", ""), update(14, reach, ATTRIBUTES)].concat());
    peer.0.send(&[]);
    assert_eq!(peer.has(), [true, false]);
}

#[test]
fn without_route_refresh_further_next_hops_keep_the_session_and_a_new_filter_ends_it() {
    let mut script = Script::connected();
    let mut open = greeting(None);
    // Gives the capability a code of private use.
    let at = open.windows(3).rposition(|it| it == [2, 0, 65]).unwrap();
    open[at] = 240;
    script.send(&open);
    script.edge.set_level(3);
    let mut survives = |change: fn(&mut PeerPlan)| {
        let mut plan = script.edge.plan().clone();
        change(&mut plan.tables.get_mut(&TableId::OWN).unwrap().peers[0]);
        script.edge.set_plan(Some(plan));
        script.send(&[]);
        script.edge.sessions(script.now)[0].peer.state == "established"
    };
    assert!(survives(|peer| peer.options.beyond_link = list("0.0.0.0/0")));
    assert!(!survives(|peer| peer.options.allowas_in = 1));
}
