//! Tests of next hops on real networks: slow ones, many, proxies, static ones, and failover.

use super::*;
use crate::router::vrf::gateways::{CHECK_MS, FAILOVER_CHECK_MS};
use crate::router::vrf::requests::{OTHER_FORM_MS, RESOLUTION_MS};

const OTHER_HOST: MacAddress = MacAddress([2, 0, 0, 0, 0, 0x78]);
const TWO_ROUTES: &str = r#"
    addresses = ["192.0.2.2/24"]
    routes = ["default via 192.0.2.1", "default via 192.0.2.3"]
"#;

/// Returns a router with these keys outside, which sends no group reports.
fn with_outside(keys: &str) -> World {
    let inside = r#"addresses = ["10.0.0.1/22", "2001:db8:1::1/64"]"#;
    let mut world = configured(&format!("[inside]\n{inside}\n[outside]\n{keys}"), "n1");
    world.router.own.groups = Groups::default();
    world
}

impl World {
    /// Takes all frames that the router sends, and returns copies.
    fn all_sent(&mut self) -> Vec<Frame> {
        let mut all = Vec::new();
        while let Some((frame, _)) = self.router.poll_leaving() {
            all.push(self.frame(frame.side, frame.as_slice()));
            self.pool.give(frame);
        }
        all
    }

    /// Lets time pass, and returns the frames that the router sends. The hosts in `live` answer.
    fn pass(&mut self, ms: u64, live: &[(&str, MacAddress)]) -> Vec<Frame> {
        let until = self.now.plus_ms(ms);
        let mut all = Vec::new();
        while let Some(due) = self.router.next_deadline().filter(|due| *due <= until) {
            self.now = self.now.max(due);
            self.router.on_deadline(self.now, &mut self.pool);
            for frame in self.all_sent() {
                let wanted = arp_of(&frame).map(|message| message.target().to_string());
                if let Some((_, mac)) = live.iter().find(|(it, _)| Some(*it) == wanted.as_deref()) {
                    self.router.on_arrival(self.now, &mut reply(&frame, *mac));
                }
                all.push(frame);
            }
        }
        self.now = until;
        all.extend(self.all_sent());
        all
    }

    /// Returns the Ethernet address to which a packet to the Internet leaves at once.
    fn way_out(&mut self) -> Option<MacAddress> {
        let left = self.leaves(Side::Outside, &udp("10.0.0.7", "8.8.8.8").build());
        left.unwrap().map(|frame| macs(&frame).1)
    }

    fn changes(&mut self) -> Vec<(String, bool)> {
        let all = core::iter::from_fn(|| self.router.own.take_next_hop_change());
        all.map(|hop| (hop.station.address.ip().to_string(), hop.is_silent)).collect()
    }
}

fn arp_of(frame: &Frame) -> Option<ArpMessage<&[u8]>> {
    let is_arp = ether_type(frame) == ethernet::TYPE_ARP;
    ArpMessage::new_checked(&frame.as_slice()[IP_AT..]).filter(|_| is_arp)
}

/// Returns the reply to an ARP request. Like that of Linux, it goes to the sender in the message.
fn reply(request: &Frame, mac: MacAddress) -> Frame {
    let mut frame = Frame { side: request.side, ..Frame::new() };
    frame.copy_from(request.as_slice()).unwrap();
    messages::answer_arp(&mut frame, mac);
    write_macs(&mut frame, mac, arp_of(request).unwrap().sender_mac());
    frame
}

#[test]
fn a_waiting_packet_outlasts_its_lease_but_not_the_resolution() {
    let mut world = world();
    let start = world.now;
    let frame = world.frame(Side::Inside, &udp("8.8.8.8", "10.0.0.7").build());
    let left = world.router.on_leaving(start, (frame, start.plus_ms(32)), &mut world.pool);
    assert!(left.unwrap().is_none());
    world.pass(RESOLUTION_MS - 1, &[]);
    world.answers_request(Side::Inside, "10.0.0.7");
    let (frame, valid_until) = world.router.poll_leaving().unwrap();
    assert_eq!(macs(&frame).1, HOST);
    assert!(
        world.now < valid_until
            && valid_until == start.plus_ms(super::super::vrf::resolution::WAIT_MS)
    );
}

#[test]
fn a_burst_to_two_thousand_unknown_neighbours_loses_no_packet() {
    let mut world = with_outside(r#"addresses = ["192.0.2.2/24"]"#);
    let v4 = (2..1023).map(|host| ("8.8.8.8", format!("10.0.{}.{}", host / 256, host % 256)));
    let v6 = (2..1023).map(|host| ("2001:db8:9::9", format!("2001:db8:1::{host:x}")));
    let packets: Vec<_> = v4.chain(v6).collect();
    for ttl in [1, 2] {
        for (from, to) in &packets {
            assert!(world.leaves(Side::Inside, &udp(from, to).ttl(ttl).build()).unwrap().is_none());
        }
    }
    let requests = world.all_sent().len() + world.pass(0, &[]).len();
    assert_eq!(requests, packets.len(), "requests without a buffer follow at once");
    for (from, to) in &packets {
        world.answers_request(Side::Inside, to);
        for ttl in [1, 2] {
            assert_eq!(world.sent().as_slice()[IP_AT..], udp(from, to).ttl(ttl).build()[IP_AT..]);
        }
    }
    assert!(world.router.poll_output().is_none() && world.router.next_deadline().is_none());
}

#[test]
fn a_released_packet_leaves_first_even_behind_a_pcp_request() {
    let mut world = world();
    world.leaves(Side::Inside, &udp("8.8.8.8", "10.0.0.7").build()).unwrap();
    world.sent();
    world.router.keep_question(Frame::new());
    world.answers_request(Side::Inside, "10.0.0.7");
    assert_eq!(macs(&world.router.poll_leaving().unwrap().0).1, HOST);
}

/// A proxy answers only a request with the address of its sender.
#[test]
fn the_reply_of_a_proxy_reaches_the_node_that_asked_through_any_node() {
    let mut world = world();
    let side = Side::Inside;
    let (shared, node) = (world.router.mac(side), world.router.station(side));
    world.answers_request(side, "10.0.0.7");
    world.leaves(side, &udp("8.8.8.8", "10.0.0.50").build()).unwrap();
    world.sent();
    let request = world.pass(OTHER_FORM_MS, &[]).remove(0);
    let message = arp_of(&request).unwrap();
    assert_eq!((message.sender().to_string(), message.sender_mac()), ("10.0.0.1".into(), shared));
    assert_eq!(macs(&request), (node, MacAddress::BROADCAST), "switches learn nothing new");
    let mut answer = reply(&request, HOST);
    assert_eq!(named("n2").router.on_arrival(world.now, &mut answer), Arrival::Answered);
    assert_eq!(named("n3").router.on_arrival(world.now, &mut answer), Arrival::Taken, "once");
    assert_eq!(world.router.on_arrival(world.now, &mut answer), Arrival::Taken);
    assert_eq!(macs(&world.sent()), (shared, HOST));
}

#[test]
fn a_node_relays_a_reply_although_it_waits_for_the_same_neighbour() {
    let (mut one, mut other) = (world(), named("n2"));
    for node in [&mut one, &mut other] {
        node.leaves(Side::Inside, &udp("8.8.8.8", "10.0.0.50").build()).unwrap();
        node.sent();
    }
    let request = one.pass(OTHER_FORM_MS, &[]).remove(0);
    let mut answer = reply(&request, HOST);
    assert_eq!(other.router.on_arrival(other.now, &mut answer), Arrival::Answered);
    assert_eq!(one.router.on_arrival(one.now, &mut answer), Arrival::Taken);
    for node in [&mut one, &mut other] {
        assert_eq!(macs(&node.sent()).1, HOST);
    }
}

#[test]
fn requests_come_from_the_shared_address_if_the_link_may_deliver_no_other() {
    let keys = r#"
        addresses = ["192.0.2.2/24"]
        routes = ["default via 192.0.2.1", "default via fe80::1"]
        mac = "02:00:00:00:07:07"
    "#;
    let are_shared = |world: &mut World, ms| -> Vec<bool> {
        let shared = world.router.mac(Side::Outside);
        world.pass(ms, &[]).iter().map(|frame| macs(frame).0 == shared).collect()
    };
    assert_eq!(are_shared(&mut with_outside(keys), OTHER_FORM_MS), [false, false, true, true]);
    let mut world = with_outside(&format!("{keys}node-mac = \"02:00:00:00:07:07\""));
    assert_eq!(are_shared(&mut world, 1000), [true; 4]);
    // On standby, the address belongs to another cluster.
    world.router.own.set_standby(true);
    assert!(are_shared(&mut world, 2 * CHECK_MS).is_empty() && world.changes().is_empty());
}

#[test]
fn a_gateway_may_be_outside_the_own_network() {
    for (route, gateway) in [
        ("default via 198.51.100.1 onlink", "198.51.100.1"),
        ("default via 169.254.1.1", "169.254.1.1"),
    ] {
        let mut world =
            with_outside(&format!("addresses = [\"192.0.2.2/32\"]\nroutes = [\"{route}\"]"));
        assert_eq!(world.way_out(), None);
        let sent = world.pass(OTHER_FORM_MS, &[(gateway, HOST)]);
        assert_eq!(sent.last().map(ether_type), Some(ethernet::TYPE_IPV4), "{route}");
        assert_eq!(world.way_out(), Some(HOST));
    }
}

#[test]
fn a_static_neighbour_is_never_requested_or_replaced() {
    let mut world = with_outside(&format!(
        "addresses = [\"192.0.2.2/24\"]\nroutes = [\"default via 192.0.2.1\"]\n\
         neighbours = [\"192.0.2.1 at {OTHER_HOST}\"]"
    ));
    world.router = world.router.beside(3);
    world.router.own.groups = Groups::default();
    world.answers_request(Side::Outside, "192.0.2.1");
    assert!(world.pass(10 * neighbours::REACHABLE_MS, &[]).is_empty());
    assert_eq!((world.way_out(), world.all_sent().len()), (Some(OTHER_HOST), 0));
}

#[test]
fn a_prefix_uses_its_first_gateway_that_answers() {
    let mut world = with_outside(TWO_ROUTES);
    let (first, second) = (("192.0.2.1", HOST), ("192.0.2.3", OTHER_HOST));
    // The packet waits for the first gateway, and leaves by the second.
    assert_eq!(world.way_out(), None);
    let sent = world.pass(0, &[second]);
    assert_eq!(macs(sent.last().unwrap()), (world.router.mac(Side::Outside), OTHER_HOST));
    let change = |(address, _): (&str, _), is_silent| (address.to_owned(), is_silent);
    for (live, used, changes) in [
        (vec![second], OTHER_HOST, vec![change(first, true)]),
        (vec![second], OTHER_HOST, vec![]),
        (vec![first, second], HOST, vec![change(first, false)]),
        (vec![second], OTHER_HOST, vec![change(first, true)]),
        (vec![first], HOST, vec![change(first, false), change(second, true)]),
    ] {
        world.pass(FAILOVER_CHECK_MS + RESOLUTION_MS, &live);
        assert_eq!((world.way_out(), world.changes()), (Some(used), changes));
    }
    let mut copy = world.router.fresh();
    assert!(copy.own.layout.next_hops().map(|hop| hop.is_silent).eq([false, true]));
    assert_eq!(copy.own.take_next_hop_change(), None);
}

#[test]
fn a_neighbour_is_requested_again_after_its_link_has_returned() {
    let mut world = with_outside(r#"addresses = ["192.0.2.2/24"]"#);
    let leaves_to = |world: &mut World| {
        let left = world.leaves(Side::Inside, &udp("8.8.8.8", "10.0.0.7").build());
        left.unwrap().map(|frame| macs(&frame).1)
    };
    for mac in [HOST, OTHER_HOST] {
        world.router.on_link_return();
        world.router.own.groups = Groups::default();
        leaves_to(&mut world);
        world.pass(RESOLUTION_MS, &[("10.0.0.7", mac)]);
        assert_eq!(leaves_to(&mut world), Some(mac));
    }
}

#[test]
fn a_silent_gateway_without_packets_gets_no_probes() {
    let mut world = with_outside(TWO_ROUTES);
    let live = [("192.0.2.3", OTHER_HOST)];
    world.pass(FAILOVER_CHECK_MS + RESOLUTION_MS, &live);
    let sent = world.pass(RESOLUTION_MS, &live);
    let requests =
        sent.iter().filter_map(arp_of).filter(|it| it.target().to_string() == "192.0.2.1");
    let senders: Vec<_> = requests.map(|request| request.sender()).collect();
    assert!(!senders.is_empty() && senders.iter().all(|one| !one.is_unspecified()), "{senders:?}");
}

/// Linux leaves out the Ethernet address when it answers a unicast solicitation.
#[test]
fn an_advertisement_without_an_address_confirms_the_known_one() {
    let mut world =
        with_outside("addresses = [\"2001:db8:2::2/128\"]\nroutes = [\"::/0 via fe80::1\"]");
    world.answers_request(Side::Outside, "fe80::1");
    let mut frame = world.pass(CHECK_MS, &[]).remove(0);
    assert_eq!(macs(&frame).1, HOST);
    let target = "fe80::1".parse().unwrap();
    messages::answer_neighbour(&mut frame, HOST, target);
    frame.len -= 8;
    Ipv6Packet::new_unchecked(&mut frame.bytes[IP_AT..]).set_payload_len(24);
    errors::fill_checksum_v6(&mut frame.as_mut_slice()[IP_AT..]);
    assert_eq!(world.router.on_arrival(world.now, &mut frame), Arrival::Taken);
    assert!(world.pass(CHECK_MS - 1, &[]).is_empty() && world.changes().is_empty());
}
