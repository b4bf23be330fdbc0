//! Tests of the rate limiter in real pipes.

use super::rate::Rate;
use crate::counters::Event;
use crate::extension::ticket::Unit;
use crate::extension::{Fate, TestCluster};
use crate::functions::classifier::tests::{CLASSES, datagram};
use crate::packet::PacketBuilder;
use crate::packet::headers::ipv4::Ipv4Packet;
use crate::tail::TailSize;
use nearstate_placement::Side::{self, Inside, Outside};
use nearstate_store::Endpoint;
use nearstate_store::splitmix::splitmix64;

fn settings(limits: &str) -> String {
    format!(
        "[chain]\nfunctions = ['classifier', 'rate-limiter', 'firewall']\n{CLASSES}\
         firewall.rules = ['allow in any']\nrate_limiter.limit = [{limits}]"
    )
}

fn cluster(limits: &str) -> TestCluster {
    TestCluster::new(&settings(limits)).unwrap()
}

fn has_left(fate: &Fate) -> bool {
    assert!(matches!(fate, Fate::Left(..) | Fate::Dropped("rate-limited")), "{fate:?}");
    matches!(fate, Fate::Left(..))
}

/// Sends copies of a frame to one node. Returns how many leave.
fn passed(cluster: &mut TestCluster, side: Side, frame: &[u8], copies: usize) -> usize {
    (0..copies).filter(|_| has_left(&cluster.send(0, side, frame))).count()
}

#[test]
fn three_nodes_pass_as_much_as_one_exact_bucket() {
    const BYTES_PER_MS: usize = 500;
    const BURST: usize = 250 * BYTES_PER_MS;
    const ERROR: usize = (TestCluster::NODES + 1) * (BURST / 8 + 1_500);
    // Packets have 780 bytes on average, so the first load is below the limit.
    for (mut seed, each_round) in [(1, 5), (2, 9), (3, 40)] {
        let mut cluster = cluster("{ name = 'all', rate = '4 Mbit/s' }");
        let (mut level, mut by_model, mut by_nodes) = (0_usize, 0, 0);
        let mut before = cluster.now();
        for _ in 0..300 {
            let mut below = |sides| splitmix64(&mut seed) as usize % sides;
            let frames: Vec<_> = (0..each_round)
                .map(|_| (below(3), Inside, datagram(below(20) as u16, 53, 60 + below(1_440))))
                .collect();
            for (fate, (.., frame)) in cluster.send_all(&frames).iter().zip(&frames) {
                by_nodes += if has_left(fate) { frame.len() } else { 0 };
                let granted = if level < BURST { frame.len() } else { 0 };
                (level, by_model) = (level + granted, by_model + granted);
            }
            assert!(by_nodes.abs_diff(by_model) <= ERROR, "{by_nodes} and {by_model} bytes");
            cluster.advance_ms(10);
            let span_ms = cluster.now().as_ms() - before.as_ms();
            (level, before) =
                (level.saturating_sub(span_ms as usize * BYTES_PER_MS), cluster.now());
        }
        assert!(by_nodes.abs_diff(by_model) < by_model / 50, "{by_nodes} and {by_model} bytes");
        assert_eq!(cluster.count("rate-limited", "all") == 0, each_round == 5);
    }
}

#[test]
fn traffic_below_its_limit_stays_in_the_cache_and_commits_rarely() {
    let mut cluster = cluster("{ name = 'all', rate = '1 Gbit/s', per = 'inside-host' }");
    assert_eq!(passed(&mut cluster, Inside, &datagram(1, 53, 100), 2_000), 2_000);
    assert!(cluster.count("draws", "all") < 40);
    assert!(cluster.pipe_counts().event(Event::Shortcuts) > 1_950);
}

#[test]
fn cached_flows_pay_also_after_new_settings() {
    let limit = "{ name = 'all', rate = '4000 pps' }";
    let (mut cluster, frame) = (cluster(limit), datagram(1, 53, 60));
    assert_eq!(passed(&mut cluster, Inside, &frame, 500), 500);
    // The flow cache outlasts these settings, and the accounts do not.
    cluster.apply(&format!("{}\ntimeouts.udp_s = 400", settings(limit))).unwrap();
    for shortcuts in [0, 1] {
        // Each grant lets the slice grow, so the flow soon returns to the cache.
        let before = cluster.pipe_counts().event(Event::Shortcuts);
        passed(&mut cluster, Inside, &frame, 1 + 99 * shortcuts as usize);
        assert_eq!((cluster.pipe_counts().event(Event::Shortcuts) - before).min(1), shortcuts);
    }
    let rest = passed(&mut cluster, Inside, &frame, 900);
    assert!((270..=470).contains(&rest), "{rest}");
}

#[test]
fn a_host_beyond_its_limit_takes_nothing_from_other_hosts_or_classes() {
    let mut cluster = cluster(
        "{ name = 'web', class = 'web', rate = '1000 pps' }, \
         { name = 'host', rate = '400 pps', per = 'inside-host' }",
    );
    let mut flood = |host, port| passed(&mut cluster, Inside, &datagram(host, port, 60), 300);
    let [first, second, third] = [1, 2, 3].map(|host| flood(host, 443));
    assert!((100..=108).contains(&first) && second == first, "{first}, {second}");
    assert!((250..=267).contains(&(first + second + third)), "{third}");
    // What the class has stopped did not count for the host.
    assert!((100..=108).contains(&(third + flood(3, 53))));
}

#[test]
fn a_stranger_has_one_limit_for_its_ipv6_network_in_the_named_direction() {
    let mut cluster =
        cluster("{ name = 'a', rate = '1 pps', per = 'outside-host', direction = 'in' }");
    let end = |text: &str| Endpoint::new(text.parse().unwrap(), 53);
    for (stranger, expected) in [("2001:db8::1", 1), ("2001:db8::2", 0), ("2001:db8:1::1", 1)] {
        let frame = |from, to| PacketBuilder::udp(end(from), end(to)).build();
        assert_eq!(passed(&mut cluster, Outside, &frame(stranger, "fd00::1"), 3), expected);
        assert_eq!(passed(&mut cluster, Inside, &frame("fd00::1", stranger), 3), 3);
    }
}

#[test]
fn long_frames_and_fragmented_datagrams_beyond_the_burst_get_their_rate() {
    let whole = datagram(1, 53, 1_042);
    let mut first_of_40 = whole.clone();
    first_of_40[20] = 0x20;
    first_of_40[38..40].copy_from_slice(&(40 * 1_008_u16).to_be_bytes());
    let tail = TailSize { segments: 39, payload_bytes: 39_000, segment_bytes: 1_000 };
    for (mut frame, tail) in [(whole, tail), (first_of_40, TailSize::NONE)] {
        let mut cluster = cluster("{ name = 'all', rate = '40 packets/s' }");
        cluster.set_tail(tail);
        let each_100_ms = (0..200).map(|ident| {
            cluster.advance_ms(100);
            frame[19] = ident;
            Ipv4Packet::new_unchecked(&mut frame[14..]).fill_checksum();
            passed(&mut cluster, Inside, &frame, 1)
        });
        assert!((20..=21).contains(&each_100_ms.sum::<usize>()));
    }
}

#[test]
fn a_used_burst_outlasts_nodes_and_settings_until_its_rate_changes() {
    let slow = "{ name = 'all', rate = '1 pps' }";
    let (mut cluster, frame) = (cluster(slow), datagram(1, 53, 60));
    assert_eq!(passed(&mut cluster, Inside, &frame, 9), 1);
    cluster.kill(0);
    cluster.apply(&settings(&format!("{{ name = 'new', rate = '1 Mpps' }}, {slow}"))).unwrap();
    assert_eq!(passed(&mut cluster, Inside, &frame, 9), 0);
    cluster.apply(&settings(&slow.replace("1 pps", "1 kpps"))).unwrap();
    assert_eq!(passed(&mut cluster, Inside, &frame, 9), 9);
    cluster.advance_ms(150_000);
    assert_eq!(cluster.entries(super::BUCKET.kind).len(), 0);
}

#[test]
fn rates_are_read_as_people_write_them() {
    for text in ["2.5 Mbit/s", " 2500kbit ", "2.5Mbps", "2_500_000 BITS / S", "0.0025 Gb/s"] {
        assert_eq!(text.parse(), Ok(Rate { per_s: 2_500_000, unit: Unit::Bits }), "{text}");
    }
    assert_eq!("1.1k packets/s".parse(), Ok(Rate { per_s: 1_100, unit: Unit::Packets }));
    for (words, texts) in [
        ("and a unit", &["", "5", "Mbit/s", "nan pps", "1e9 pps", "5 packets/min", "5 é"][..]),
        ("not bytes", &["1 MB/s", "1 MBps", "1 mbytes/second"]),
        ("comma", &["1,500 pps"]),
        ("whole", &["0 pps", "-1 pps", "1.5 pps", "999 bit/s", "11 Tbit/s"]),
    ] {
        for text in texts {
            assert!(text.parse::<Rate>().unwrap_err().contains(words), "{text}");
        }
    }
}
