//! VLANs, further interfaces and zones, from the port's frames to the port's frames.

use super::*;
use crate::config::router::PortNames;
use crate::frame::LinkNumber;
use crate::nf::topology::{Zone, Zones};
use crate::packet::ends::Ends;
use crate::router::layout::UnknownVlan;
use crate::router::peers::Exchange;

const TRUNK: &str = r#"
    [inside]
    vlan = 10
    addresses = ["10.0.0.1/24"]
    [outside]
    addresses = ["192.0.2.2/24"]
    routes = ["default via 192.0.2.1"]
"#;
const DMZ: &str = r#"
    [[attachment]]
    name = "dmz"
    zone = "dmz"
    interface = "eth1"
    vlan = 20
    mtu = 1300
    addresses = ["10.0.2.1/24"]
"#;
const LAB: &str = r#"
    [[attachment]]
    name = "lab"
    zone = "inside"
    interface = "eth3"
    addresses = ["10.0.3.1/24"]
"#;

/// An interface and a VLAN on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wire(u8, u16);
const AT_INSIDE: Wire = Wire(0, 10);
const AT_OUTSIDE: Wire = Wire(1, 0);
const AT_DMZ: Wire = Wire(0, 20);
const AT_LAB: Wire = Wire(2, 0);

pub(super) fn address(text: &str) -> Address {
    end(text).address
}

pub(super) fn layout(
    text: &str,
    before: Option<&Layout>,
    exchange: Option<&Arc<Exchange>>,
) -> Arc<Layout> {
    let config: &RouterConfig = &toml::from_str(text).unwrap();
    let port = Some(PortNames { inside: "eth1", outside: "eth2" });
    config.check_attachments(port).and_then(|()| config.check_sessions()).unwrap();
    Arc::new(Layout::new(LayoutParts {
        config,
        cluster: "test",
        node: "n1",
        port,
        before,
        exchange,
    }))
}

fn zoned() -> World {
    let mut world = world();
    world.router.own.adopt(layout(&[TRUNK, DMZ, LAB].concat(), None, None));
    let zone = |name: &str, network: &str| Zone {
        name: name.to_owned(),
        side: Side::Inside,
        networks: vec![network.parse().unwrap()],
    };
    let zones = Zones::new(vec![zone("inside", "10.0.0.0/16"), zone("dmz", "10.0.2.0/24")]);
    world.router.set_topology(Topology { zones: Some(zones.into()), ..Topology::default() });
    for (id, host) in (0..).zip(["10.0.0.7", "192.0.2.1", "10.0.2.7", "10.0.3.7"]) {
        let station = Station::new(AttachmentId(id), address(host));
        world.router.own.neighbours.learn(world.now, station, HOST, true);
    }
    world
}

impl World {
    /// Gives the router a frame as a port does.
    fn receives(&mut self, Wire(link, vlan): Wire, mut bytes: Vec<u8>) -> (Arrival, Frame) {
        let link = LinkNumber(link);
        bytes[..12].copy_from_slice(
            &[self.router.own.layout.link(link).unwrap().shared_mac.0, HOST.0].concat(),
        );
        if vlan != 0 {
            bytes.splice(12..12, [[0x81, 0], (0xa000 | vlan).to_be_bytes()].concat());
        }
        let mut frame = self.frame(link.side().unwrap_or(Side::Inside), &bytes);
        frame.note_link(link);
        (self.router.on_arrival(self.now, &mut frame), frame)
    }

    fn wire_of(&self, frame: &mut Frame) -> Wire {
        self.router.to_wire(frame).unwrap();
        Wire(
            frame.noted_link().0,
            EthernetFrame::new_unchecked(frame.as_slice()).vlan().unwrap_or(0),
        )
    }

    /// Returns the side that the chain sees, and where the packet leaves. The kernel path agrees.
    fn passes(&mut self, on: Wire, from: &str, to: &str) -> Result<(Side, Wire), Arrival> {
        let (arrival, mut frame) = self.receives(on, udp(from, to).build());
        let ends = Ends { source: address(from), destination: address(to) };
        let wire = crate::frame::Wire::new(LinkNumber(on.0), on.1);
        let in_kernel = [Side::Inside, Side::Outside].into_iter().filter_map(|side| {
            let hop = self.router.hop_towards(Passage {
                tenant: Mark::CLUSTER,
                wire,
                side,
                arrives: ends,
                leaves: ends,
                ports: [0; 4],
            })?;
            Some((side, Wire(hop.wire.link().0, hop.wire.vlan())))
        });
        let in_kernel: Vec<_> = in_kernel.collect();
        assert!(arrival == Arrival::ForPipe || in_kernel.is_empty(), "{in_kernel:?}");
        let side = (arrival == Arrival::ForPipe).then_some(frame.side).ok_or(arrival)?;
        frame.side = side.opposite();
        let mut frame =
            self.router.on_leaving(self.now, (frame, LONG), &mut self.pool).unwrap().unwrap();
        let wire = self.wire_of(&mut frame);
        assert_eq!(parsed(&frame).tuple.destination.address, address(to));
        assert_eq!(in_kernel, [(side, wire)]);
        Ok((side, wire))
    }
}

#[test]
fn packets_pass_between_any_two_attachments() {
    use Side::{Inside, Outside};
    let mut world = zoned();
    let dropped = |reason| Err(Arrival::Dropped(reason));
    for (on, from, to, expected) in [
        (AT_INSIDE, "10.0.0.7", "8.8.8.8", Ok((Inside, AT_OUTSIDE))),
        (AT_OUTSIDE, "8.8.8.8", "10.0.2.7", Ok((Outside, AT_DMZ))),
        (AT_OUTSIDE, "8.8.8.8", "10.0.3.7", Ok((Outside, AT_LAB))),
        (AT_LAB, "10.0.3.7", "10.0.2.7", Ok((Inside, AT_DMZ))),
        (AT_DMZ, "10.0.2.7", "10.0.3.7", Ok((Outside, AT_LAB))),
        (AT_INSIDE, "10.0.0.7", "10.0.3.7", Ok((Inside, AT_LAB))),
        (AT_LAB, "10.0.3.7", "10.0.0.7", Ok((Outside, AT_INSIDE))),
        (AT_INSIDE, "10.0.0.7", "10.0.0.8", dropped(DropReason::SameSide)),
        (AT_OUTSIDE, "8.8.8.8", "9.9.9.9", dropped(DropReason::SameSide)),
        (AT_DMZ, "10.0.0.7", "8.8.8.8", dropped(DropReason::SpoofedSource)),
        (AT_OUTSIDE, "10.0.2.7", "10.0.0.7", dropped(DropReason::SpoofedSource)),
        (Wire(0, 0), "10.0.0.7", "8.8.8.8", dropped(DropReason::OtherVlan)),
        (Wire(1, 20), "10.0.2.7", "8.8.8.8", dropped(DropReason::OtherVlan)),
    ] {
        assert_eq!(world.passes(on, from, to), expected, "{on:?} {from} {to}");
    }
    let unknown = core::iter::from_fn(|| world.router.own.layout.board.unknown_vlans.pop());
    assert!(
        unknown.map(|UnknownVlan { link, vlan }| Wire(link.0, vlan)).eq([Wire(0, 0), Wire(1, 20)])
    );
}

#[test]
fn neither_a_request_for_a_mapping_nor_an_error_may_speak_for_another_zone() {
    let mut world = zoned();
    world.router.own.answers_pcp = [true; 2];
    let gateway = Endpoint { port: pcp::PORT, ..end("10.0.2.1") };
    let request = |from| PacketBuilder::udp(end(from), gateway).payload(&[2; 60]).build();
    let error = |to| {
        let quoted = udp("8.8.8.8", to).build();
        PacketBuilder::icmp_error(end("10.0.2.7"), (3, 3), &quoted).build()
    };
    let spoofed = Arrival::Dropped(DropReason::SpoofedSource);
    for (bytes, expected) in [
        (request("10.0.2.7"), Arrival::Question),
        (request("10.0.0.7"), spoofed),
        (error("10.0.2.9"), Arrival::ForPipe),
        (error("10.0.0.7"), spoofed),
    ] {
        assert_eq!(world.receives(AT_DMZ, bytes).0, expected);
    }
}

#[test]
fn a_traced_host_comes_by_its_link_even_if_that_names_a_wrong_zone() {
    let mut world = zoned();
    let wrong = LAB.replace("zone = \"inside\"", "zone = \"dmz\"");
    world.router.own.adopt(layout(&[TRUNK, DMZ, &wrong].concat(), None, None));
    let mut frame = world.frame(Side::Inside, &udp("10.0.3.7", "8.8.8.8").build());
    assert_eq!(world.router.own.place_on_wire(&mut frame), AttachmentId(3));
}

#[test]
fn without_zones_attachments_reach_only_the_other_side() {
    let mut world = zoned();
    world.router.set_topology(Topology::default());
    assert_eq!(world.passes(AT_LAB, "10.0.3.7", "8.8.8.8"), Ok((Side::Inside, AT_OUTSIDE)));
    for (on, from, reason) in
        [(AT_LAB, "10.0.3.7", DropReason::SameSide), (AT_DMZ, "10.0.2.7", DropReason::OtherVlan)]
    {
        assert_eq!(world.passes(on, from, "10.0.0.7"), Err(Arrival::Dropped(reason)));
    }
}

#[test]
fn an_attachment_answers_for_its_own_addresses_with_its_own_tag_and_mtu() {
    let mut world = zoned();
    let request = |wanted: &str| {
        let (mut frame, host) = (Frame::new(), [10, 0, 2, 8].into());
        messages::write_arp_request(&mut frame, HOST, (host, HOST), wanted.parse().unwrap(), None);
        frame.as_slice().to_vec()
    };
    let (arrival, mut answer) = world.receives(AT_DMZ, request("10.0.2.1"));
    assert_eq!((arrival, world.wire_of(&mut answer)), (Arrival::Answered, AT_DMZ));
    for other in ["10.0.0.1", "198.19.0.1"] {
        assert_eq!(world.receives(AT_DMZ, request(other)).0, Arrival::Taken, "{other}");
    }
    let mut long = udp("8.8.8.8", "10.0.2.7").payload(&[0; 1300]).build();
    Ipv4Packet::new_unchecked(&mut long[IP_AT..]).set_flags_offset(0x4000);
    assert_eq!(world.leaves(Side::Inside, &long).unwrap_err(), DropReason::TooBig);
    let Some(Output::ForPipe(mut error)) = world.router.poll_output() else { panic!("no error") };
    error.side = Side::Outside;
    let mut error =
        world.router.on_leaving(world.now, (error, LONG), &mut world.pool).unwrap().unwrap();
    assert_eq!((source(&error), world.wire_of(&mut error)), (address("192.0.2.2"), AT_OUTSIDE));
}

#[test]
fn a_reload_keeps_numbers_neighbours_and_sessions() {
    let mut world = zoned();
    let before = world.router.own.layout.clone();
    let guests = DMZ.replace("name = \"dmz\"", "name = \"guests\"").replace("20", "30");
    world.router.own.adopt(layout(&[TRUNK, &guests, LAB].concat(), Some(&before), None));
    let id = |name| world.router.own.layout.named(name).map(|it| it.id.0);
    assert_eq!(["dmz", "lab", "guests"].map(id), [None, Some(3), Some(4)]);
    assert_eq!(world.passes(AT_INSIDE, "10.0.0.7", "10.0.3.7"), Ok((Side::Inside, AT_LAB)));
    let dropped = Err(Arrival::Dropped(DropReason::OtherVlan));
    assert_eq!(world.passes(AT_DMZ, "10.0.2.7", "8.8.8.8"), dropped);
    assert!(world.passes(Wire(0, 30), "10.0.2.7", "8.8.8.8").is_ok());
    let gateway = Station::new(Side::Outside, address("192.0.2.1"));
    let [old, new] =
        [&before, &world.router.own.layout].map(|it| &it.gateway(gateway).unwrap().status);
    assert!(Arc::ptr_eq(old, new));
}

#[test]
fn the_announcement_reaches_hundreds_of_vlans_with_few_buffers() {
    let vlan = |number: u16| {
        let [high, low] = number.to_be_bytes();
        format!(
            "[[attachment]]\nname = 'v{number}'\nzone = 'inside'\ninterface = 'inside'\n\
             vlan = {number}\naddresses = ['172.{high}.{low}.1/24']\n"
        )
    };
    let mut world = world();
    world.router.own.adopt(layout(
        &(TRUNK.to_owned() + &String::from_iter((100..700).map(vlan))),
        None,
        None,
    ));
    world.router.announce(&mut world.pool);
    let mut vlans = Vec::new();
    while world.router.next_deadline().is_some_and(|at| at <= world.now) {
        world.router.on_deadline(world.now, &mut world.pool);
        while let Some(Output::Send(mut frame, _)) = world.router.poll_output() {
            let is_arp = ether_type(&frame) == ethernet::TYPE_ARP;
            vlans.extend(Some(world.wire_of(&mut frame).1).filter(|vlan| is_arp && *vlan >= 100));
            world.pool.give(frame);
        }
    }
    assert!(vlans.into_iter().eq(100..700));
}

#[test]
fn one_interface_carries_both_sides_of_services_with_their_errors_and_nothing_else() {
    let mut world = configured("inside = { addresses = ['192.0.2.2/24'], mtu = 1400 }", "n1");
    world.router = world.router.with_services(["192.0.2.2", "192.0.2.80"].map(address).into());
    world.add_neighbour(Side::Inside, "192.0.2.7");
    for (to, expected) in [
        ("192.0.2.80", (Arrival::ForPipe, Side::Outside)),
        ("192.0.2.2", (Arrival::ForPipe, Side::Inside)),
        ("192.0.2.9", (Arrival::Dropped(DropReason::SameSide), Side::Inside)),
    ] {
        let (arrival, frame) = world.arrives(Side::Inside, &udp("192.0.2.7", to));
        assert_eq!((arrival, frame.side), expected, "{to}");
    }
    let answer = udp("192.0.2.80", "192.0.2.7");
    let left = world.leaves(Side::Outside, &answer.build()).unwrap().unwrap();
    assert_eq!(left.noted_attachment(), Side::Inside.into());
    let lost = world.leaves(Side::Outside, &udp("192.0.2.80", "198.51.100.7").build());
    assert_eq!(lost.unwrap_err(), DropReason::NoRoute);
    assert!(
        matches!(world.router.poll_output(), Some(Output::ForPipe(_))),
        "the backend learns it"
    );
}
