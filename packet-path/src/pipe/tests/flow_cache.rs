//! Sends the same random packets through two pipes, with and without a flow cache, and compares all
//! results. Meanwhile entries change, move and expire, answers of the store come late, and leases
//! end during processing.

use super::dice::Dice;
use crate::chain::Chain;
use crate::counters::{CounterSnapshot, Event};
use crate::frame::{BURST_MAX, Burst, Frame};
use crate::packet::headers::tcp::flags::{ACK, FIN, PSH, RST, SYN};
use crate::packet::{self, PacketBuilder};
use crate::pipe::{Output, Pipe, PipeSettings, SteeredChain};
use crate::state::baseline::{Baseline, BaselineConfig};
use crate::state_access::{Access, Completion, QueueFull, ReadAnswer, StateAccess, Token};
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, Entry, Key, KeyHash, SlotId, Spot, Tally, Time, Transaction};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const SLOTS: u32 = 64;
/// All leases end at multiples of this time.
const LEASE_NS: u64 = 1_000_000;

fn lease_end(now: Time) -> Time {
    Time((now.0 / LEASE_NS + 1) * LEASE_NS)
}

/// Adds a lease to an answer.
fn leased(now: Time, answer: ReadAnswer) -> ReadAnswer {
    match answer {
        ReadAnswer::Here { found, access, .. } => {
            ReadAnswer::Here { found, access, valid_until: lease_end(now) }
        }
        other => other,
    }
}

/// A baseline with late answers to transactions. Records what packets note at each entry.
struct RecordingStore {
    baseline: Baseline,
    late: VecDeque<(Time, Completion)>,
    dice: Dice,
    notes: BTreeMap<Key, (Time, Tally)>,
    keys: BTreeMap<u64, Key>,
}

impl RecordingStore {
    fn note(&mut self, key: Key, now: Time, tally: Tally) {
        let (seen, counted) = self.notes.entry(key).or_default();
        (*seen, *counted) = (now, counted.plus(tally));
    }
}

impl StateAccess for RecordingStore {
    fn prefetch(&self, slot: SlotId, key: &Key) -> KeyHash {
        self.baseline.prefetch(slot, key)
    }

    fn prefetch_entry(&self, slot: SlotId, hash: KeyHash) -> KeyHash {
        self.baseline.prefetch_entry(slot, hash)
    }

    fn read(
        &mut self,
        now: Time,
        request: (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let answer = self.baseline.read(now, request, wanted, into);
        if let ReadAnswer::Here { found: true, .. } = answer {
            self.keys.insert(into.stamp(), *wanted.0);
        }
        leased(now, answer)
    }

    fn read_seen(
        &mut self,
        (now, tally): (Time, Tally),
        request: (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let answer = self.baseline.read_seen((now, tally), request, wanted, into);
        if let ReadAnswer::Here { found: true, .. } = answer {
            self.keys.insert(into.stamp(), *wanted.0);
            self.note(*wanted.0, now, tally);
        }
        leased(now, answer)
    }

    fn saw(&mut self, (now, tally): (Time, Tally), _: SlotId, key: &Key) {
        self.note(*key, now, tally);
    }

    fn spot(&self, key: &Key, stamp: u64) -> Option<Spot> {
        self.baseline.spot(key, stamp)
    }

    fn look_again(
        &mut self,
        (now, tally): (Time, Tally),
        spots: &[Spot],
        alive: u8,
    ) -> Option<(Access, Time)> {
        let (access, _) = self.baseline.look_again((now, tally), spots, alive)?;
        for (at, spot) in spots.iter().enumerate().filter(|(at, _)| alive >> at & 1 == 1) {
            self.note(self.keys[&spot.stamp], now, tally);
            assert!(at < spots.len());
        }
        Some((access, lease_end(now)))
    }

    fn submit(&mut self, now: Time, token: Token, asked: &Transaction) -> Result<(), QueueFull> {
        self.baseline.submit(now, token, asked)?;
        let decided = self.baseline.poll(now).expect("the baseline decides at once");
        self.late.push_back((now.plus_ns(self.dice.roll(4) * 1_000_000), decided));
        Ok(())
    }

    fn poll(&mut self, now: Time) -> Option<Completion> {
        assert!(self.baseline.poll(now).is_none(), "polling only expires entries");
        self.late.pop_front_if(|(at, _)| *at <= now).map(|(_, decided)| decided)
    }
}

/// The side and bytes of a packet that left, or its drop reason.
type End = Result<(Side, Vec<u8>), DropReason>;

/// The results of packets, in order.
#[derive(Default)]
struct Ends {
    now: Time,
    /// Time that passes at each read of the clock.
    step_ns: u64,
    ended: Vec<(u64, End)>,
}

impl Output for Ends {
    fn clock(&mut self) -> Time {
        self.now = self.now.plus_ns(self.step_ns);
        self.now
    }

    fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
        self.ended.push((frame.tag, Ok((frame.side, frame.as_slice().to_vec()))));
        Ok(())
    }

    fn dropped(&mut self, frame: Frame, reason: DropReason) {
        self.ended.push((frame.tag, Err(reason)));
    }
}

type RecordingPipe = Pipe<RecordingStore>;

fn pipe(chain: &str, seed: u64, cached_flows: usize) -> RecordingPipe {
    let chain = Chain::new(&toml::from_str(chain).unwrap(), SLOTS).unwrap();
    let baseline = Baseline::new(BaselineConfig {
        // So small that entries move, and some find no room.
        capacity: 120,
        slots: SLOTS,
        pools: chain.pools().to_vec(),
        hash_key: seed,
        pending_max: 1,
    });
    let access = RecordingStore {
        baseline: baseline.unwrap(),
        late: VecDeque::new(),
        dice: Dice::new(seed),
        notes: BTreeMap::new(),
        keys: BTreeMap::new(),
    };
    let settings = PipeSettings { client: 1, parked_max: 64, seed, shortcuts: cached_flows };
    Pipe::new(SteeredChain::new(Arc::new(chain), 9), access, settings)
}

/// Returns an inside host, an outside host and a service. In IPv6 the outside host may be one that
/// a NAT64 represents.
fn ends(dice: &mut Dice) -> [Endpoint; 3] {
    let host = dice.roll(6) as u8 + 1;
    let far = dice.roll(3) as u8 + 1;
    let ports = [1000 + dice.roll(4) as u16, 53 + dice.roll(2) as u16, 53];
    let family = dice.roll(4);
    let texts = match family {
        0 | 1 => [format!("10.0.0.{host}"), format!("192.0.2.{far}"), "203.0.113.80".into()],
        2 => [format!("fd00::{host}"), format!("2001:db8::{far}"), "2001:db8:1::80".into()],
        _ => [format!("fd00::{host}"), format!("64:ff9b::8.8.8.{far}"), "2001:db8:1::80".into()],
    };
    core::array::from_fn(|at| Endpoint::new(texts[at].parse().unwrap(), ports[at]))
}

/// Returns a random packet of a few flows. Most are plain, and some answer earlier packets.
fn packet(dice: &mut Dice, seen: &[(Side, FlowTuple)]) -> (Side, Vec<u8>) {
    let [host, far, service] = ends(dice);
    let (side, tuple) = match (dice.roll(8), seen.get(dice.roll(seen.len() as u64 + 1) as usize)) {
        (0..4, Some((side, tuple))) => (*side, tuple.reversed()),
        (4, _) => (Side::Outside, FlowTuple { protocol: 17, source: far, destination: service }),
        (5, Some((_, tuple))) if tuple.source.ipv4().is_some() == host.ipv4().is_some() => {
            // A hairpin.
            (Side::Inside, FlowTuple { protocol: 17, source: host, destination: tuple.source })
        }
        _ => {
            let protocol = if dice.roll(2) == 0 { 6 } else { 17 };
            (Side::Inside, FlowTuple { protocol, source: host, destination: far })
        }
    };
    let FlowTuple { protocol, source, destination } = tuple;
    let builder = match protocol {
        6 => {
            let flags =
                [ACK, ACK, ACK | PSH, SYN, SYN | ACK, FIN | ACK, RST][dice.roll(7) as usize];
            let segment = PacketBuilder::tcp(source, destination).flags(flags);
            let stamp = [1, 1, 8, 10, 1, 2, 3, 4, 5, 6, 7, 8];
            if dice.roll(2) == 0 { segment.tcp_options(&stamp) } else { segment }
        }
        17 if dice.roll(8) == 0 => PacketBuilder::udp(source, destination).no_checksum(),
        17 => PacketBuilder::udp(source, destination),
        _ => PacketBuilder::echo_request(source, destination),
    };
    // Segments are empty, so every reset has the next sequence number. The pipe without a flow
    // cache cannot check it and accepts all resets.
    let longest = [80, 80, 80, 1400][dice.roll(4) as usize];
    let bytes = if protocol == 6 { 0 } else { dice.roll(longest) };
    let payload = vec![dice.roll(256) as u8; bytes as usize];
    let builder = builder.payload(&payload).ident(dice.roll(1 << 16) as u16);
    let builder = match dice.roll(30) {
        0 => builder.ttl(0),
        1 => builder.vlan(7),
        2 if source.ipv4().is_some() => builder.ip_options(&[1, 1, 1, 1]),
        3 => builder.padding(9),
        _ => builder,
    };
    (side, varied(builder.build(), dice))
}

/// Sets header fields that no function reads but a translation keeps. Sometimes damages a bit.
fn varied(mut bytes: Vec<u8>, dice: &mut Dice) -> Vec<u8> {
    match bytes[12..14] {
        [0x08, 0] => {
            bytes[15] = dice.roll(256) as u8;
            bytes[20] = dice.roll(2) as u8 * 0x40;
            packet::headers::ipv4::Ipv4Packet::new_unchecked(&mut bytes[14..]).fill_checksum();
        }
        [0x86, 0xdd] => {
            let class_and_label = 0x6000_0000 | dice.roll(1 << 28) as u32;
            bytes[14..18].copy_from_slice(&class_and_label.to_be_bytes());
        }
        _ => {}
    }
    if dice.roll(12) == 0 {
        let at = dice.roll(bytes.len() as u64 - 14) as usize + 14;
        bytes[at] ^= 1 << dice.roll(8);
    }
    bytes
}

fn turn(
    pipe: &mut RecordingPipe,
    now: Time,
    step_ns: u64,
    packets: &[(u64, Side, Vec<u8>)],
) -> Ends {
    let mut ends = Ends { now, step_ns, ended: vec![] };
    let mut burst = Burst::new();
    for (tag, side, bytes) in packets {
        let mut frame = Frame::new();
        frame.copy_from(bytes).unwrap();
        (frame.side, frame.tag) = (*side, *tag);
        burst.push(frame);
    }
    pipe.on_burst(now, &mut burst, &mut ends);
    while pipe.on_completions(now, &mut ends) > 0 {}
    pipe.on_deadline(now, &mut ends);
    ends
}

/// Returns all counters except that of the flow cache.
fn counts(pipe: &RecordingPipe) -> Vec<(String, u64)> {
    let counts: CounterSnapshot = pipe.counters().snapshot();
    let named = counts.named().into_iter().filter(|(name, _)| name != Event::Shortcuts.name());
    named.collect()
}

/// Sends random packets through both pipes. Returns the numbers of packets, of cache hits and of
/// expired leases.
fn compare(chain: &str, seed: u64) -> [u64; 3] {
    let mut dice = Dice::new(seed);
    let mut uncached = pipe(chain, seed, 0);
    let mut cached = pipe(chain, seed, 40);
    let mut now = Time(1_000_000_000);
    let mut tag = 0;
    let mut seen = vec![];
    for _ in 0..300 {
        let packets: Vec<_> = (0..dice.roll(BURST_MAX as u64 + 1))
            .map(|_| {
                tag += 1;
                let (side, bytes) = packet(&mut dice, &seen);
                (tag, side, bytes)
            })
            .collect();
        let step_ns = if dice.roll(3) == 0 { LEASE_NS * 6 / 10 } else { 0 };
        let expected = turn(&mut uncached, now, step_ns, &packets);
        let found = turn(&mut cached, now, step_ns, &packets);
        assert_eq!(found.ended, expected.ended, "seed {seed}, until packet {tag}");
        assert_eq!(counts(&cached), counts(&uncached), "seed {seed}, until packet {tag}");
        let notes = |pipe: &mut RecordingPipe| pipe.access_mut().notes.clone();
        assert_eq!(notes(&mut cached), notes(&mut uncached), "seed {seed}, until packet {tag}");
        for (_, end) in expected.ended {
            if let Some((side, bytes)) = end.ok()
                && let Ok(parsed) = packet::parse(&bytes)
            {
                seen.push((side, parsed.tuple));
            }
        }
        seen.drain(..seen.len().saturating_sub(40));
        // Sometimes long enough for unused entries to expire.
        now = now.plus_ms(if dice.roll(40) == 0 { 200_000 } else { dice.roll(3) });
    }
    let counts = cached.counters().snapshot();
    [tag, counts.event(Event::Shortcuts), counts.event(Event::LeasesOver)]
}

/// P4: a packet that uses the flow cache has the same result as one that passes the chain.
#[test]
fn the_flow_cache_does_not_change_results() {
    let nat = "[nat]\naddresses = [\"198.19.0.0/28\"]";
    let chains = [
        format!("functions = [\"nat\"]\n{nat}"),
        format!("functions = [\"firewall\", \"nat\"]\n{nat}\n[firewall]"),
        format!("functions = [\"firewall\", \"nat\"]\n{nat}\nfiltering = \"address-dependent\""),
        format!("functions = [\"nat\"]\n{nat}\nuntranslated = [\"192.0.2.1/32\"]"),
        "functions = [\"firewall\"]\n[firewall]".to_owned(),
        "functions = [\"firewall\", \"load-balancer\"]\n[load_balancer]\n\
         [[load_balancer.service]]\nprotocol = \"udp\"\naddress = \"203.0.113.80:53\"\n\
         backends = [{ endpoint = \"10.0.0.1:1000\" }, { endpoint = \"10.0.0.2:1001\" }]\n\
         [[load_balancer.service]]\nprotocol = \"udp\"\naddress = \"[2001:db8:1::80]:53\"\n\
         backends = [{ endpoint = \"[fd00::1]:1000\" }, { endpoint = \"[fd00::2]:1001\" }]"
            .to_owned(),
        "functions = [\"nat64\"]\n[nat64]\naddresses = [\"198.19.0.0/28\"]".to_owned(),
        "functions = [\"firewall\", \"nat64\"]\n[nat64]\naddresses = [\"198.19.0.0/28\"]"
            .to_owned(),
    ];
    let mut late = 0;
    for (number, chain) in chains.iter().enumerate() {
        let mut packets = 0;
        let mut cached_flows = 0;
        for seed in 1..=8 {
            let [sent, taken, leases_over] = compare(chain, seed + 10 * number as u64);
            (packets, cached_flows, late) =
                (packets + sent, cached_flows + taken, late + leases_over);
        }
        assert!(cached_flows * 40 > packets, "{chain}: {cached_flows} of {packets}");
    }
    assert!(late > 100, "leases ended under {late} packets");
}

#[test]
fn known_flows_of_both_versions_and_of_a_nat64_use_the_flow_cache() {
    let firewall = "functions = [\"firewall\"]\n[firewall]";
    let nat64 = "functions = [\"nat64\"]\n[nat64]\naddresses = [\"198.19.0.0/28\"]";
    for (chain, host, far) in [
        (firewall, "10.0.0.1", "8.8.8.8"),
        (firewall, "fd00::1", "2001:db8::1"),
        (nat64, "fd00::1", "64:ff9b::8.8.8.8"),
    ] {
        let [host, far] = [(host, 1000), (far, 53)]
            .map(|(text, port)| Endpoint::new(text.parse().unwrap(), port));
        let mut pipe = pipe(chain, 1, 40);
        let mut now = Time(1_000_000_000);
        let mut send = |side, bytes: Vec<u8>| {
            let mut ended = turn(&mut pipe, now, 0, &[(0, side, bytes)]).ended;
            now = now.plus_ms(5);
            ended.extend(turn(&mut pipe, now, 0, &[]).ended);
            let hits = pipe.counters().snapshot().event(Event::Shortcuts);
            (ended.pop().map(|(_, end)| end.unwrap().1), hits)
        };
        let mut hits = vec![];
        let mut answer = None;
        for _ in 0..6 {
            let (left, _) = send(Side::Inside, PacketBuilder::udp(host, far).build());
            answer = left.map(|left| packet::parse(&left).unwrap().tuple.reversed()).or(answer);
            let Some(FlowTuple { source, destination, .. }) = answer else { continue };
            hits.push(send(Side::Outside, PacketBuilder::udp(source, destination).build()).1);
        }
        assert!(matches!(hits[..], [.., before, after] if after == before + 2), "{far}: {hits:?}");
    }
}

/// The pipe reads headers in the frame's buffer, where an earlier packet may have left the rest.
#[test]
fn old_bytes_behind_a_short_frame_do_not_make_it_a_packet_of_a_known_flow() {
    for (host, far) in [("10.0.0.1", "8.8.8.8"), ("fd00::1", "2001:db8::1")] {
        let [host, far] = [host, far].map(|text| Endpoint::new(text.parse().unwrap(), 1000));
        let udp = || PacketBuilder::udp(host, far).payload(&[7; 20]);
        for bytes in [udp().build(), udp().no_checksum().build(), udp().vlan(7).build()] {
            let mut pipe = pipe("functions = [\"firewall\"]\n[firewall]", 1, 40);
            let mut now = Time(1_000_000_000);
            for _ in 0..4 {
                turn(&mut pipe, now, 0, &[(0, Side::Inside, udp().build())]);
                now = now.plus_ms(5);
            }
            for len in 0..=bytes.len() {
                let mut frame = Frame::new();
                frame.copy_from(&bytes).unwrap();
                frame.len = len as u16;
                let mut ends = Ends { now, ..Ends::default() };
                let hits = pipe.counters().snapshot().event(Event::Shortcuts);
                pipe.on_burst(now, &mut Burst::from_iter([frame]), &mut ends);
                let is_hit = pipe.counters().snapshot().event(Event::Shortcuts) > hits;
                let expected = packet::parse(&bytes[..len]).map(drop);
                assert_eq!(is_hit, expected.is_ok(), "{len} bytes to {far}");
                assert_eq!(ends.ended.pop().unwrap().1.map(drop), expected, "{len} bytes to {far}");
            }
        }
    }
}
