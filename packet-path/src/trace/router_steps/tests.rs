//! Traces through the chain and the router of a node.

use super::TraceRouter;
use crate::chain::Chain;
use crate::nf::Changes;
use crate::packet::headers::ethernet;
use crate::packet::{self, PacketBuilder};
use crate::router::{Router, RouterSettings};
use crate::state_access::Access;
use crate::trace::{ChainTracer, DryRun, Found, TraceRecord, TraceStore};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::{Address, Endpoint, Key, Refusal, ShardId, SlotId, Time};

const ROUTER: &str = "[inside]\naddresses = [\"10.0.0.1/24\"]\n[outside]\nmtu = 1400\n\
                      addresses = [\"192.0.2.2/24\"]\nroutes = [\"default via 192.0.2.1\"]";
const CHAIN: &str = "functions = [\"firewall\", \"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]";

/// A store without entries. Its owner gives this answer to every dry run.
struct Empty(DryRun);

impl TraceStore for Empty {
    fn read(&mut self, _: SlotId, _: &Key) -> Option<Found> {
        Some(Found { entry: None, shard: ShardId(1), access: Some(Access::Local) })
    }

    fn dry_run(&mut self, _: SlotId, changes: &Changes) -> DryRun {
        assert!(!changes.writes.is_empty());
        self.0
    }
}

fn router(chain: &Chain) -> TraceRouter {
    let settings = RouterSettings { cluster: "c", node: "n1", mtu: [1500; 2], seed: 1 };
    let config = toml::from_str(ROUTER).unwrap();
    TraceRouter::copy_of(&Router::new(&config, chain.external_addresses(), settings).unwrap())
}

/// Traces a frame from inside. The owner gives `answer` to every dry run.
fn traced(frame: &[u8], answer: DryRun) -> (Vec<TraceRecord>, String) {
    let chain = Chain::new(&toml::from_str(CHAIN).unwrap(), 1024).unwrap();
    let steering = chain.steering(7);
    let input = ChainTracer { chain: &chain, steering: &steering, now: Time::from_ms(5) };
    let mut router = router(&chain);
    let records = input.trace((Side::Inside, frame), Some(&mut router), &mut Empty(answer));
    let text = records.iter().map(|record| format!("{record}\n")).collect();
    (records, text)
}

fn question(to: [u8; 4]) -> PacketBuilder {
    PacketBuilder::udp(Endpoint::v4([10, 0, 0, 6], 1200), Endpoint::v4(to, 53))
}

const WEB: [u8; 4] = [203, 0, 113, 7];

#[test]
fn a_trace_ends_where_the_router_drops_the_packet() {
    let plain = question(WEB).build();
    let tagged = |number: u8| {
        let tag = [&ethernet::TYPE_VLAN.to_be_bytes()[..], &[0xa0, number]].concat();
        [&plain[..12], &tag, &plain[12..]].concat()
    };
    let mut whole = question(WEB).payload(&[7; 1400]).build();
    let mut header = packet::headers::ipv4::Ipv4Packet::new_unchecked(&mut whole[14..34]);
    header.set_flags_offset(packet::headers::ipv4::DONT_FRAGMENT);
    header.fill_checksum();
    let rows = [
        ("priority tag", tagged(0), None),
        ("VLAN 5", tagged(5), Some(DropReason::OtherVlan)),
        ("hop limit used up", question(WEB).ttl(1).build(), Some(DropReason::TtlExpired)),
        ("longer than the link", whole, Some(DropReason::TooBig)),
        ("to the router", question([10, 0, 0, 1]).build(), Some(DropReason::ToRouter)),
        ("to a neighbour", question([10, 0, 0, 77]).build(), Some(DropReason::SameSide)),
        ("valid", plain.clone(), None),
    ];
    for (what, frame, expected) in rows {
        let (records, text) = traced(&frame, DryRun::Commits(None));
        match (expected, records.last()) {
            (Some(expected), Some(TraceRecord::Dropped(reason))) => {
                assert_eq!(*reason, expected, "{what}");
                assert!(text.contains(&format!("router    drops it, {reason}: ")), "{text}");
                assert!(!text.contains("leaves"), "{what}: {text}");
            }
            (None, Some(TraceRecord::Leaves(_))) => {
                assert!(text.contains("router    forwards it"), "{what}: {text}");
            }
            _ => panic!("{what}: {text}"),
        }
    }
    let mut elsewhere = plain;
    elsewhere[5] = 0x99;
    let (_, text) = traced(&elsewhere, DryRun::Commits(None));
    assert!(text.contains("station   02:00:00:00:00:99 is not this node"), "{text}");
    assert!(text.contains("other-station"), "{text}");
}

#[test]
fn a_trace_finds_the_vlan_of_its_source_and_names_the_route() {
    let chain = Chain::new(&toml::from_str(CHAIN).unwrap(), 1024).unwrap();
    let steering = chain.steering(7);
    let input = ChainTracer { chain: &chain, steering: &steering, now: Time::from_ms(5) };
    let settings = RouterSettings { cluster: "c", node: "n1", mtu: [1500; 2], seed: 1 };
    let config = toml::from_str(&ROUTER.replace("[inside]", "[inside]\nvlan = 7")).unwrap();
    let router = Router::new(&config, chain.external_addresses(), settings).unwrap();
    let route = "0.0.0.0/0 (static) on the attachment outside, next hop 192.0.2.1";
    for (packet, expected) in [
        (question(WEB), Some(route)),
        (question(WEB).vlan(7), Some(route)),
        (question(WEB).vlan(8), None),
    ] {
        let (mut copy, mut store) = (TraceRouter::copy_of(&router), Empty(DryRun::Commits(None)));
        let records = input.trace((Side::Inside, &packet.build()[..]), Some(&mut copy), &mut store);
        assert_eq!(copy.into_route().map(|it| it.to_string()).as_deref(), expected, "{records:?}");
    }
}

#[test]
fn a_trace_shows_the_owners_refusal_or_the_allocated_port() {
    let frame = question(WEB).build();
    for (refusal, reason) in [
        (Refusal::QuotaReached, DropReason::QuotaReached),
        (Refusal::PoolEmpty, DropReason::PortsExhausted),
        (Refusal::TableFull, DropReason::TableFull),
    ] {
        let (records, text) = traced(&frame, DryRun::Refused(refusal));
        assert_eq!(records.last(), Some(&TraceRecord::Dropped(reason)), "{text}");
        assert!(text.contains(&format!("owner     refuses the commit, {reason}: ")), "{text}");
    }
    let (records, text) = traced(&frame, DryRun::Silent);
    assert_eq!(records.last(), Some(&TraceRecord::Waits), "{text}");
    let (_, text) = traced(&frame, DryRun::Unknown);
    assert!(text.contains("owner     not asked: it may refuse") && text.contains("leaves"));
    let chain = Chain::new(&toml::from_str(CHAIN).unwrap(), 1024).unwrap();
    let slot = chain
        .steering(7)
        .slot(chain.tenant(), Side::Inside, &{ packet::parse(&frame).unwrap().tuple });
    let (address, port) = chain.pools()[0].block_start(chain.pools()[0].blocks_of(slot).start);
    let mut taken = [0; 6];
    taken[..4].copy_from_slice(&address.octets());
    taken[4..].copy_from_slice(&port.to_be_bytes());
    let (records, text) = traced(&frame, DryRun::Commits(Some(taken)));
    let Some(TraceRecord::Leaves(departure)) = records.last() else { panic!("{text}") };
    let source = departure.packet.unwrap().1.source;
    assert_eq!((source.address, source.port), (Address::v4(address.octets()), port), "{text}");
}
