//! The fuzz target of a provider edge's packet path: frames with labels, and those of customers.

use crate::engine::Target;
use nearstate_nf_node::frame::Burst;
use nearstate_nf_node::packet::checksum::Sum;
use nearstate_nf_node::packet::offload::complete_partial_checksum;
use nearstate_nf_node::packet::{PacketBuilder, cutter};
use nearstate_nf_node::pipe::driver::EdgePath;
use nearstate_placement::Side;
use nearstate_routing::edge::{Label, Way};
use nearstate_store::{Endpoint, Time};
use std::sync::{Mutex, PoisonError};

/// A frame from its EtherType on. One with a tag comes from a customer, any other from the core.
pub(crate) const LABELLED: Target =
    Target { name: "labelled", samples, is_fresh: false, read, seal };

const ROUTER: &str = "inside.addresses = ['172.16.0.1/24']\noutside.addresses = ['192.0.2.2/24']\n\
    outside.mtu = 1290\noutside.neighbours = ['192.0.2.1 at 02:00:00:00:00:01']";
const CUSTOMER: &str = "name = 'red'\nvpn = { distinguisher = '1:1', targets = ['1:1'] }\n\
    access-list.rules = ['reject in tcp port 23', 'deny out icmp type echo-reply']\n\
    [router.inside]\nvlan = 7\naddresses = ['10.1.0.1/24', '2001:db8:1::1/64']\n\
    neighbours = ['10.1.0.2 at 02:00:00:00:01:02', '2001:db8:1::2 at 02:00:00:00:01:02']";
const MPLS: [u8; 2] = [0x88, 0x47];
const TAG: [u8; 4] = [0x81, 0, 0, 7];

static PATH: Mutex<Option<(EdgePath, Time)>> = Mutex::new(None);

fn path() -> (EdgePath, Time) {
    let mut path = EdgePath::new(ROUTER, &[CUSTOMER.to_owned()]).expect("good settings");
    let (edge, label) = ([10, 255, 0, 2].into(), Label::from_bits(20));
    for prefix in ["10.2.0.0/16", "2001:db8:2::/48"] {
        path.tables[1].insert(prefix.parse().unwrap(), &[Way::Remote { edge, label }], 1).unwrap();
    }
    let core = Way::Core { via: [192, 0, 2, 1].into(), label: Some(label) };
    path.transports.insert("10.255.0.2/32".parse().unwrap(), &[core], 1).unwrap();
    (path, Time::from_ms(1_000_000))
}

fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let end = |text: &str| Endpoint::new(text.parse().unwrap(), 23);
    let [host, gateway, far] = ["10.1.0.2", "10.1.0.1", "10.2.0.9"].map(end);
    let [host_6, far_6] = ["2001:db8:1::2", "2001:db8:2::9"].map(end);
    let labelled = |family: u32, frame: Vec<u8>| {
        let own = (EdgePath::label_of(1) + family) << 12 | 0x140;
        [&MPLS[..], &[0, 0, 0, 9], &own.to_be_bytes(), &frame[14..]].concat()
    };
    let tagged = |packet: PacketBuilder| [&TAG, &packet.build()[12..]].concat();
    let datagram = PacketBuilder::udp(far_6, host_6).payload(&[1; 40]).build();
    vec![
        ("in", labelled(0, PacketBuilder::udp(far, host).build())),
        ("in-6", labelled(1, datagram.clone())),
        ("in-fragment", labelled(1, cutter::cut(&datagram, 5, &[2]).remove(1))),
        ("in-last-hop", labelled(0, PacketBuilder::udp(far, host).ttl(1).build())),
        ("in-ping", labelled(0, PacketBuilder::echo_request(far, gateway).build())),
        ("in-rejected", labelled(1, PacketBuilder::tcp(far_6, host_6).build())),
        ("out-syn", tagged(PacketBuilder::tcp(host, far).flags(2).tcp_options(&[2, 4, 5, 180]))),
        ("out-long", tagged(PacketBuilder::udp(host, far).payload(&[1; 1300]))),
        ("out-long-6", tagged(PacketBuilder::udp(host_6, far_6).payload(&[1; 1300]))),
    ]
}

/// Corrects the checksum of an IPv4 header without options, behind a tag or two labels.
#[expect(clippy::ptr_arg, reason = "the seals of other targets change the length")]
fn seal(bytes: &mut Vec<u8>) {
    let at = if bytes.starts_with(&MPLS) { 10 } else { 6 };
    if let Some(header @ [0x45, ..]) = bytes.get_mut(at..at + 20) {
        header[10..12].fill(0);
        let checksum = Sum::of(header).checksum();
        header[10..12].copy_from_slice(&checksum.to_be_bytes());
    }
}

/// Returns whether a frame has left. No buffer is lost, and no label reaches the customer.
fn read(bytes: &[u8]) -> bool {
    let mut held = PATH.lock().unwrap_or_else(PoisonError::into_inner);
    let (path, now) = held.get_or_insert_with(path);
    *now = now.plus_ms(500);
    let side = if bytes.starts_with(&TAG) { Side::Inside } else { Side::Outside };
    let mut whole = [&path.router.mac(side).0, &[2, 0, 0, 0, 0, 7], bytes].concat();
    complete_partial_checksum(&mut whole);
    let mut frame = path.pool.take().expect("all buffers return");
    if frame.copy_from(&whole).is_err() {
        path.pool.give(frame);
        return false;
    }
    frame.side = side;
    let (mut burst, mut has_left) = (Burst::from_iter([frame]), false);
    path.round(*now, &mut burst, |end| {
        let Ok(frame) = end else { return };
        let after_tag = frame.as_slice()[12..].strip_prefix(&TAG);
        assert!(!after_tag.is_some_and(|it| it.starts_with(&MPLS)), "a customer gets labels");
        assert!(frame.as_slice()[12..14] != MPLS || frame.len <= 14 + 1290, "the MTU is exceeded");
        has_left = true;
    });
    burst.into_iter().for_each(|frame| path.pool.give(frame));
    has_left
}
