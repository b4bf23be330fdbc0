//! An edge with its customers and the core, from the port's frames to the port's frames.

mod filters;
mod forwarding;
mod sessions;

use crate::frame::{Burst, Frame};
use crate::packet::headers::ethernet::{self, HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::headers::mpls::{self, Entry};
use crate::packet::{self, PacketBuilder, Parsed};
use crate::pipe::driver::EdgePath;
use crate::router::messages;
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_routing::edge::{Label, Way};
use nearstate_store::host::clock::boot_now;
use nearstate_store::{Endpoint, Time};

const ROUTER: &str = "inside.addresses = ['172.16.0.1/24']\n\
    [outside]\naddresses = ['192.0.2.2/24']\nroutes = ['default via 192.0.2.254']\n\
    neighbours = ['192.0.2.254 at 02:00:00:00:00:fe', '192.0.2.253 at 02:00:00:00:00:fd']";
const SENDER: MacAddress = MacAddress([2, 0, 0, 0, 0, 0x77]);
/// The VLAN that stands for the untagged outside.
const CORE: u16 = 0;
/// A host of the first site, the gateway of that site, and a host behind another edge.
const ENDS: [[&str; 3]; 2] =
    [["10.1.0.2", "10.1.0.1", "10.2.0.9"], ["2001:db8:1::2", "2001:db8:1::1", "2001:db8:2::9"]];

/// Returns the file of a customer with the sites in VLAN 100 and 200, plus its number.
fn customer(number: u16, rest: &str) -> String {
    format!(
        "name = 'c{number}'\n{rest}\n\
         [router.inside]\nvlan = {}\naddresses = ['10.1.0.1/24', '2001:db8:1::1/64']\n\
         neighbours = ['10.1.0.2 at 02:00:00:00:01:02', '2001:db8:1::2 at 02:00:00:00:01:02']\n\
         [[router.attachment]]\nname = 'b'\nzone = 'inside'\ninterface = 'inside'\nvlan = {}\n\
         mtu = 1400\naddresses = ['10.3.0.1/24']\nroutes = ['10.4.0.0/16 via 10.3.0.2']\n\
         neighbours = ['10.3.0.2 at 02:00:00:00:03:02']",
        100 + number,
        200 + number
    )
}

fn in_vpn(number: u16, rest: &str) -> String {
    customer(
        number,
        &format!("vpn = {{ distinguisher = '1:{number}', targets = ['1:1'] }}\n{rest}"),
    )
}

fn end(text: &str, port: u16) -> Endpoint {
    Endpoint::new(text.parse().unwrap(), port)
}

fn udp(from: &str, to: &str) -> PacketBuilder {
    PacketBuilder::udp(end(from, 4000), end(to, 53)).payload(b"0123")
}

fn remote(edge: u8, label: u32) -> Way {
    Way::Remote { edge: [10, 255, 0, edge].into(), label: Label::from_bits(label) }
}

fn core(via: u8, label: Option<u32>) -> Way {
    Way::Core { via: [192, 0, 2, via].into(), label: label.map(Label::from_bits) }
}

/// Returns the label that leads a packet to a customer.
fn label_for(customer: u16, address: &str) -> u32 {
    EdgePath::label_of(customer) + u32::from(address.contains(':'))
}

/// Puts labels with their TTLs before a packet.
fn labelled(labels: &[(u32, u8)], packet: &PacketBuilder) -> Vec<u8> {
    let mut bytes = packet.build();
    let entry = |(at, (label, ttl)): (usize, &(u32, u8))| Entry {
        label: Label::from_bits(*label),
        is_bottom: at + 1 == labels.len(),
        ttl: *ttl,
    };
    let stack = labels.iter().enumerate().map(entry).flat_map(Entry::bytes);
    bytes.splice(IP_AT - 2..IP_AT, mpls::ETHER_TYPE.to_be_bytes().into_iter().chain(stack));
    bytes
}

/// A frame that has left, without its tag and its labels.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Sent {
    vlan: u16,
    labels: Vec<(u32, u8)>,
    bytes: Vec<u8>,
}

impl Sent {
    fn of(frame: &Frame) -> Self {
        let (mut bytes, mut vlan, mut labels) = (frame.as_slice().to_vec(), CORE, Vec::new());
        if bytes[12..14] == ethernet::TYPE_VLAN.to_be_bytes() {
            vlan = u16::from_be_bytes([bytes[14], bytes[15]]);
            bytes.drain(12..16);
        }
        if bytes[12..14] == mpls::ETHER_TYPE.to_be_bytes() {
            let (kind, length) = mpls::payload(&bytes[IP_AT..]).unwrap();
            labels.extend(
                mpls::entries(&bytes[IP_AT..][..length]).map(|it| (it.label.get(), it.ttl)),
            );
            bytes.splice(12..IP_AT + length, kind.to_be_bytes());
        }
        Self { vlan, labels, bytes }
    }

    /// Returns the VLAN, the last byte of the receiver's Ethernet address, and the labels.
    fn way(&self) -> (u16, u8, Vec<u32>) {
        (self.vlan, self.bytes[5], self.labels.iter().map(|it| it.0).collect())
    }

    fn parsed(&self) -> Parsed {
        packet::parse(&self.bytes).unwrap()
    }

    fn ttl(&self) -> u8 {
        self.bytes[IP_AT + if self.bytes[IP_AT] >> 4 == 4 { 8 } else { 7 }]
    }

    /// Returns the sender of an ICMP message, its type and code, and the word after its checksum.
    fn icmp(&self) -> (String, [u8; 2], u32) {
        let mut frame = Frame::new();
        frame.copy_from(&self.bytes).unwrap();
        let message = &self.bytes[self.parsed().transport_at.into()..];
        let rest = u32::from_be_bytes(message[4..8].try_into().unwrap());
        (crate::router::source(&frame).ip().to_string(), [message[0], message[1]], rest)
    }
}

/// What has become of a frame.
#[derive(Debug, Default)]
struct Outcome {
    sent: Vec<Sent>,
    dropped: Vec<DropReason>,
    /// How many frames have needed the chain.
    chained: usize,
}

impl Outcome {
    #[track_caller]
    fn only(&self) -> &Sent {
        assert_eq!(self.sent.len(), 1, "{self:?}");
        &self.sent[0]
    }

    #[track_caller]
    fn silent_drop(&self) -> DropReason {
        assert!(self.sent.is_empty() && self.dropped.len() == 1, "{self:?}");
        self.dropped[0]
    }

    fn note(&mut self, end: Result<&Frame, DropReason>) {
        match end {
            Ok(frame) => self.sent.push(Sent::of(frame)),
            Err(reason) => self.dropped.push(reason),
        }
    }
}

struct World {
    path: EdgePath,
    now: Time,
}

impl World {
    /// Each customer has routes to the edge 10.255.0.2, with the label 20 plus its number.
    fn new(customers: &[String]) -> Self {
        let mut world = Self { path: EdgePath::new(ROUTER, customers).unwrap(), now: boot_now() };
        world.transport("10.255.0.2/32", &[core(254, Some(300))]);
        for number in 1..=customers.len() {
            for prefix in ["10.2.0.0/16", "2001:db8:2::/48"] {
                world.route(number, prefix, &[remote(2, 20 + number as u32)]);
            }
        }
        while !world.run(Burst::new()).sent.is_empty() {}
        world
    }

    fn route(&mut self, table: usize, prefix: &str, ways: &[Way]) {
        self.path.tables[table].insert(prefix.parse().unwrap(), ways, 1).unwrap();
    }

    fn transport(&mut self, prefix: &str, ways: &[Way]) {
        self.path.transports.insert(prefix.parse().unwrap(), ways, 1).unwrap();
    }

    fn run(&mut self, mut burst: Burst) -> Outcome {
        let mut outcome = Outcome::default();
        self.path.round(self.now, &mut burst, |end| outcome.note(end));
        while !burst.is_empty() {
            outcome.chained += burst.len();
            self.path.pass_chain(self.now, &mut burst, |end| outcome.note(end));
        }
        outcome
    }

    fn frame(&mut self, vlan: u16, mut bytes: Vec<u8>) -> Frame {
        let mut frame = self.path.pool.take().unwrap();
        frame.side = if vlan == CORE { Side::Outside } else { Side::Inside };
        bytes[..12].copy_from_slice(&[self.path.router.mac(frame.side).0, SENDER.0].concat());
        if vlan != CORE {
            bytes.splice(12..12, [ethernet::TYPE_VLAN, vlan].map(u16::to_be_bytes).concat());
        }
        frame.copy_from(&bytes).unwrap();
        frame
    }

    fn gets(&mut self, vlan: u16, bytes: Vec<u8>) -> Outcome {
        let frame = self.frame(vlan, bytes);
        self.run([frame].into_iter().collect())
    }

    fn gets_for(&mut self, customer: u16, to: &str, packet: &PacketBuilder) -> Outcome {
        self.gets(CORE, labelled(&[(label_for(customer, to), 64)], packet))
    }

    /// A neighbour answers the request for its Ethernet address.
    fn hears(&mut self, vlan: u16, neighbour: &str) -> Outcome {
        let (mut frame, wanted) = (Frame::new(), end(neighbour, 0).address);
        messages::write_request(&mut frame, SENDER, SENDER, wanted, None);
        messages::answer_arp(&mut frame, SENDER);
        let mut frame = self.frame(vlan, frame.as_slice().to_vec());
        frame.bytes[..6].copy_from_slice(&self.path.router.station(frame.side).0);
        self.run([frame].into_iter().collect())
    }

    /// Returns the drops that a table's tenant has counted.
    fn drops(&self, table: usize) -> Vec<(&'static str, u64)> {
        self.path.counts[table].drops().collect()
    }
}
