//! Runs two sessions against each other.

use super::*;

const MS: Duration = Duration::from_millis(1);

fn timing(interval_ms: u32) -> Timing {
    Timing { interval: interval_ms * MS, multiplier: 3 }
}

struct Pair {
    sessions: [Session; 2],
    now: Instant,
    /// Whether the packets of the first session get lost.
    is_cut: bool,
    /// The times of the first session's periodic packets.
    sent: Vec<Instant>,
}

impl Pair {
    fn up() -> Self {
        let sessions = [1, 2].map(|seed| Session::new(timing(100), seed));
        let mut pair = Self { sessions, now: Instant(0), is_cut: false, sent: Vec::new() };
        pair.run(500);
        assert_eq!(pair.states(), [State::Up; 2]);
        pair.sent.clear();
        pair
    }

    fn states(&self) -> [State; 2] {
        self.sessions.each_ref().map(Session::state)
    }

    /// Returns whether both sessions were up all the time.
    fn run(&mut self, time_ms: u32) -> bool {
        let mut stays_up = true;
        for side in (0..2 * time_ms as usize).map(|step| step % 2) {
            self.now = self.now + MS / 2;
            let is_due = self.sessions[side].next_deadline() <= self.now;
            while let Some(packet) = self.sessions[side].poll(self.now) {
                assert!(is_due && packet[1] & (POLL | FINAL) != POLL | FINAL);
                self.sent.extend((side == 0 && packet[1] & FINAL == 0).then_some(self.now));
                if side == 1 || !self.is_cut {
                    _ = self.sessions[1 - side].on_packet(self.now, &packet);
                }
            }
            assert!(self.sessions[side].next_deadline() > self.now);
            stays_up &= self.states() == [State::Up; 2];
        }
        stays_up
    }

    fn gaps_ms(&self) -> std::collections::BTreeSet<u128> {
        self.sent.windows(2).map(|times| times[1].since(times[0]).as_millis()).collect()
    }
}

#[test]
fn packets_have_jitter_and_silence_is_noticed_after_the_detection_time() {
    let mut pair = Pair::up();
    assert!(pair.run(5000));
    let gaps = pair.gaps_ms();
    assert!(gaps.len() > 10 && gaps.iter().all(|gap| (75..=100).contains(gap)), "{gaps:?}");
    assert_eq!(pair.sessions[1].detection_time(), 300 * MS);
    pair.is_cut = true;
    assert!(pair.run(199));
    pair.run(103);
    assert!(!pair.states().contains(&State::Up));
    // The next packet of the peer changes the state once more, which is told at once.
    pair.run(1100);
    pair.sent.clear();
    pair.run(2900);
    assert!(pair.gaps_ms().first().unwrap() >= &750);
    pair.is_cut = false;
    pair.run(2000);
    assert!(pair.run(1000));
}

#[test]
fn a_new_timing_causes_no_flap() {
    let mut pair = Pair::up();
    for interval_ms in [2000, 10, 700, 100] {
        pair.sessions[0].set_timing(timing(interval_ms));
        assert!(pair.run(7000), "{interval_ms}");
        assert_eq!(pair.sessions[1].detection_time(), 3 * interval_ms.max(100) * MS);
    }
}

#[test]
fn the_peer_tells_a_switched_off_session_from_a_failed_one() {
    let mut pair = Pair::up();
    pair.sessions[0].set_admin_down(true);
    pair.run(2);
    assert_eq!(pair.states(), [State::AdminDown, State::Down]);
    assert!(pair.sessions[1].is_peer_admin_down());
    pair.sessions[0].set_admin_down(false);
    pair.run(10);
    assert!(pair.run(1000) && !pair.sessions[1].is_peer_admin_down());
}

#[test]
fn invalid_packets_change_nothing() {
    let Pair { sessions: [mut own, peer], now, .. } = Pair::up();
    let good = peer.packet(0);
    let before = format!("{own:?}");
    for (at, bytes, wanted) in [
        (0, &[0x40][..], Invalid::Malformed),
        (1, &[0xc0 | MULTIPOINT], Invalid::Malformed),
        (1, &[0xc0 | AUTHENTICATED], Invalid::Authenticated),
        (2, &[0], Invalid::Malformed),
        (3, &[23], Invalid::Malformed),
        (3, &[25], Invalid::Malformed),
        (4, &[0; 4], Invalid::Malformed),
        (8, &[0; 4], Invalid::Discriminator),
        (8, &[1; 4], Invalid::Discriminator),
    ] {
        let mut packet = good;
        packet[at..at + bytes.len()].copy_from_slice(bytes);
        assert_eq!(own.on_packet(now, &packet), Err(wanted), "{at}");
    }
    assert_eq!(own.on_packet(now, &good[..23]), Err(Invalid::Malformed));
    assert_eq!(format!("{own:?}"), before);
}

#[test]
fn mutated_packets_never_make_a_session_spin() {
    let Pair { sessions: [mut own, peer], mut now, .. } = Pair::up();
    let mut random = Random::new(3);
    for _ in 0..20_000 {
        let mut packet = peer.packet(0);
        for _ in 0..3 {
            packet[random.next() as usize % PACKET_BYTES] = random.next() as u8;
        }
        now = now + 50 * MS;
        _ = own.on_packet(now, &packet);
        assert!(std::iter::from_fn(|| own.poll(now)).take(3).count() < 3);
    }
}

#[test]
fn the_answer_to_a_poll_that_ends_the_session_has_the_slow_interval() {
    let Pair { sessions: [mut own, mut peer], now, .. } = Pair::up();
    peer.state = State::Down;
    own.on_packet(now, &peer.packet(POLL)).unwrap();
    let answer = Remote::parse(&own.poll(now).unwrap(), peer.discriminator).unwrap();
    assert_eq!((answer.state, answer.flags & FINAL), (State::Down, FINAL));
    assert_eq!(answer.intervals.send_us, SLOW_US);
}
