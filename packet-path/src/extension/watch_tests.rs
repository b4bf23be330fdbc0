//! Tests of watched flows, with two watchers that count segments and object to some.

use super::*;
use crate::counters::Event;
use crate::functions::entry_rules::counted;
use crate::nf::state_key::KeyKind;
use crate::packet::PacketBuilder;
use crate::packet::headers::udp;
use crate::tail::TailSize;
use nearstate_placement::Side::Inside;
use nearstate_store::Endpoint;

const WATCHED: Term = Term::new("watched", "Segments.");
static WATCHERS: Definition = Definition::new("watchers", "Watch.", build).counters(&[WATCHED]);
const SETTINGS: &str = "[chain]\nfunctions = ['firewall', 'watchers']";
const PAYLOAD: &[u8] = b"watched";

/// Lets so many packets of a flow pass in the cache, and sends the next one through the chain.
#[derive(Debug)]
struct Watcher {
    patience: u64,
    watched: Counter,
}

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    for (label, patience) in [("first", 9), ("second", 3)] {
        let watched = setup.counter(&WATCHED, label);
        setup.add(Watcher { patience, watched });
    }
    Ok(())
}

impl PacketFunction for Watcher {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        if !call.has_passed_cached() {
            call.count(self.watched, call.tally().packets());
        }
        call.watch([0, self.patience, call.tuple().source.port.into(), 0]);
        Ok(())
    }

    fn passes_cached(&self, packet: &mut CachedPacket<'_>) -> bool {
        let datagram = &packet.frame.as_slice()[packet.transport_at..];
        let datagram = udp::UdpDatagram::new_checked(datagram).unwrap();
        assert_eq!(datagram.payload(), PAYLOAD);
        assert_eq!(packet.note[1..3], [self.patience, datagram.source_port().into()]);
        packet.note[0] += 1;
        let passes = packet.note[0] <= self.patience;
        if passes {
            packet.count(self.watched, packet.tail.tally(packet.frame).packets());
        }
        passes
    }
}

/// Sends rounds of packets, for an IPv4 flow and for an IPv6 flow behind a VLAN tag.
fn send(cluster: &mut TestCluster, rounds: usize) {
    let v6 = |text: &str| Endpoint::new(text.parse().unwrap(), 6);
    let flows = [
        PacketBuilder::udp(Endpoint::v4([10, 0, 0, 1], 4), Endpoint::v4([192, 0, 2, 1], 53)),
        PacketBuilder::udp(v6("fd00::1"), v6("2001:db8::1")).vlan(7),
    ];
    let frames = flows.map(|flow| (0, Inside, flow.payload(PAYLOAD).build()));
    for _ in 0..rounds {
        assert!(cluster.send_all(&frames).iter().all(|fate| matches!(fate, Fate::Left(..))));
    }
}

#[test]
fn each_watcher_and_each_entry_counts_each_segment_once() {
    register(&WATCHERS).unwrap();
    let mut cluster = TestCluster::new(SETTINGS).unwrap();
    cluster.set_tail(TailSize { segments: 2, payload_bytes: 14, segment_bytes: 7 });
    // The first packet opens its flow. Then one of four passes the chain.
    send(&mut cluster, 21);
    assert_eq!(cluster.pipe_counts().event(Event::Shortcuts), 2 * 15);
    assert_eq!(["first", "second"].map(|label| cluster.count("watched", label)), [2 * 63; 2]);
    cluster.advance_ms(20_000);
    let flows = cluster.entries(KeyKind::Firewall as u8);
    let packets = flows.iter().map(|(key, entry)| counted(key, &entry.value).unwrap().0);
    assert_eq!(packets.collect::<Vec<_>>(), [63; 2]);
}

#[test]
fn notes_end_with_their_chain() {
    register(&WATCHERS).unwrap();
    let mut cluster = TestCluster::new(SETTINGS).unwrap();
    send(&mut cluster, 3);
    // The flow cache outlasts these settings.
    cluster.apply(&format!("{SETTINGS}\ntimeouts.udp_s = 400")).unwrap();
    for shortcuts in [2, 4] {
        send(&mut cluster, 1);
        assert_eq!(cluster.pipe_counts().event(Event::Shortcuts), shortcuts);
    }
    assert_eq!(cluster.count("watched", "second"), 10);
}
