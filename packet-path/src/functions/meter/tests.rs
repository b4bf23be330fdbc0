//! Tests of the meter in real pipes.

use super::{COUNT, MeterReading};
use crate::counters::Event;
use crate::extension::{Fate, TestCluster};
use crate::functions::classifier::tests::{CLASSES, datagram};
use crate::packet::{PacketBuilder, parse};
use core::net::IpAddr;
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::Endpoint;
use nearstate_store::splitmix::splitmix64;
use std::collections::BTreeMap;

/// Returns the sums of the readings that have any packets.
fn sums(readings: Vec<MeterReading>, by_host: bool) -> BTreeMap<String, [u64; 2]> {
    let mut sums = BTreeMap::<_, [u64; 2]>::new();
    for it in readings.into_iter().filter(|it| it.packets > 0) {
        let name = format!("{} {:?} {:?}", it.class, it.side, it.host.filter(|_| by_host));
        let sum = sums.entry(name).or_default();
        *sum = [sum[0] + it.packets, sum[1] + it.bytes];
    }
    sums
}

fn readings(cluster: &mut TestCluster) -> Vec<MeterReading> {
    cluster.advance_ms(1);
    let entries = cluster.entries(COUNT.kind);
    entries.iter().filter_map(|(key, entry)| MeterReading::of(key, &entry.value)).collect()
}

/// Sends random datagrams and their answers. Returns what the meter has to count.
fn talk(cluster: &mut TestCluster, mut seed: u64) -> Vec<MeterReading> {
    let mut model = Vec::new();
    for _ in 0..400 {
        let [host, port, bytes, there, back, ..] = splitmix64(&mut seed).to_le_bytes();
        let (host, port) = (host % 6, 442 + u16::from(port % 2));
        let frame = datagram(host.into(), port, 60 + usize::from(bytes));
        let Fate::Left(_, left) = cluster.send(there.into(), Inside, &frame) else { panic!() };
        let tuple = parse(&left).unwrap().tuple;
        let answer = PacketBuilder::udp(tuple.destination, tuple.source).build();
        assert!(matches!(cluster.send(back.into(), Outside, &answer), Fate::Left(..)));
        let class = match (port, host) {
            (443, _) => "web",
            (_, 0 | 1) => continue,
            _ => "other",
        };
        let host = Some(IpAddr::from([10, 0, 0, host]));
        model.extend([(Inside, frame), (Outside, answer)].map(|(side, frame)| MeterReading {
            class: class.into(),
            side,
            host,
            packets: 1,
            bytes: frame.len() as u64,
        }));
    }
    model
}

#[test]
fn counts_equal_those_of_a_model() {
    let nat = ", 'nat']\nnat.addresses = ['198.19.0.0/28']";
    let chains = [(nat, "class", true), (nat, "inside-host", true), ("]", "inside-host", false)];
    for (seed, (rest, per, is_cached)) in (1..).zip(chains) {
        let settings = format!(
            "[chain]\nfunctions = ['classifier', 'meter', 'firewall'{rest}\n{CLASSES}\
             meter = {{ classes = ['web', 'other'], per = '{per}', host_idle_s = 60 }}"
        );
        let mut cluster = TestCluster::new(&settings).unwrap();
        let model = talk(&mut cluster, seed);
        let shortcuts = cluster.pipe_counts().event(Event::Shortcuts);
        assert_eq!(shortcuts > 400, is_cached, "{per}: {shortcuts}");
        assert_eq!(sums(readings(&mut cluster), true), sums(model.clone(), per != "class"));
        cluster.advance_ms(80_000);
        assert_eq!(sums(readings(&mut cluster), true), sums(model, false));
    }
}

#[test]
fn a_meter_behind_a_limiter_counts_only_what_passes() {
    let settings = "[chain]\nfunctions = ['rate-limiter', 'meter']\n\
                    rate_limiter.limit = [{ name = 'all', rate = '400 pps' }]";
    let mut cluster = TestCluster::new(settings).unwrap();
    (0..300).for_each(|_| drop(cluster.send(0, Inside, &datagram(1, 53, 60))));
    let dropped = cluster.count("rate-limited", "all");
    assert!(dropped > 100);
    assert_eq!(readings(&mut cluster)[0].packets, 300 - dropped);
}

#[test]
fn a_full_table_stops_no_packet() {
    let settings = "[chain]\nfunctions = ['meter']\nmeter.per = 'inside-host'";
    let mut cluster = TestCluster::new(settings).unwrap();
    for host in 0..16_400 {
        assert!(matches!(cluster.send(0, Inside, &datagram(host, 53, 60)), Fate::Left(..)));
    }
    let counted: u64 = readings(&mut cluster).iter().map(|reading| reading.packets).sum();
    assert!(counted < 16_400);
    assert_eq!(cluster.count("unmetered", ""), 16_400 - counted);
}

/// The choice of a backend by its connections reads the flow's entry only in the second pass.
#[test]
fn the_first_packet_to_a_service_is_counted_once() {
    for method in ["hash", "least-connections"] {
        let settings = format!(
            "[chain]\nfunctions = ['firewall', 'meter', 'load-balancer']\n\
             firewall.rules = ['allow in any']\n\
             [[chain.load_balancer.service]]\nprotocol = 'udp'\nmethod = '{method}'\n\
             address = '198.19.1.1:53'\nbackends = [{{ endpoint = '10.0.0.9:53' }}]"
        );
        let mut cluster = TestCluster::new(&settings).unwrap();
        for port in 0..30_u16 {
            let client = Endpoint::v4([203, 0, 113, 7], 2000 + port);
            let frame = PacketBuilder::udp(client, Endpoint::v4([198, 19, 1, 1], 53)).build();
            assert!(matches!(cluster.send(port.into(), Outside, &frame), Fate::Left(..)));
        }
        let packets: u64 = readings(&mut cluster).iter().map(|it| it.packets).sum();
        assert_eq!(packets, 30, "{method}");
    }
}
