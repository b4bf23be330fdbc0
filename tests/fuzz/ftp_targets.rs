//! Fuzz targets: the messages that the helpers for FTP and TFTP read.

use crate::engine::Target;
use crate::seal;
use nearstate_nf_node::extension::{Fate, TestCluster};
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_placement::Side;
use nearstate_store::Endpoint;

const SETTINGS: &str = "[chain]\nfunctions = ['nat', 'ftp', 'tftp']\n[chain.nat]\n\
    addresses = ['198.51.100.1']\nfiltering = 'address-dependent'\n\
    static = [{ protocol = 'tcp', external = '198.51.100.1:21', inside = '10.0.0.1:21' }]";
const INSIDE: [u8; 4] = [10, 0, 0, 1];
const OUTSIDE: [u8; 4] = [192, 0, 2, 1];
/// The kind of the keys of expected connections.
const EXPECTED: u8 = 80;
const PAYLOAD_BYTES_MAX: usize = 1400;

/// The stream of an FTP client or server inside.
pub(crate) const FTP: Target = Target {
    name: "ftp",
    samples: || {
        vec![
            ("port", b"TYPE I\r\nPORT 10,0,0,1,8,0\r\nLIST\r\n".into()),
            ("eprt", b"EPRT |2|2001:db8::1|2048|\r\nEPRT |1|10.0.0.1|2048|\r\n".into()),
            ("pasv", b"230-Hello\r\n230 Go on\r\n227 Passive (10,0,0,1,8,0).\r\n".into()),
            ("epsv", b"229 Passive (|||2048|)\r\n229 (!!!50000!)\r\n".into()),
        ]
    },
    is_fresh: false,
    read: read_stream,
    seal: seal::nothing,
};

/// A datagram to a TFTP server.
pub(crate) const TFTP: Target = Target {
    name: "tftp",
    samples: || {
        vec![
            ("read", b"\0\x01boot\0octet\0blksize\x001428\0".into()),
            ("write", b"\0\x02log\0NETASCII\0".into()),
        ]
    },
    is_fresh: false,
    read: read_request,
    seal: seal::nothing,
};

fn read_stream(bytes: &[u8]) -> bool {
    let mut packets = Vec::new();
    for (from, to, opening) in [(4000, 21, SYN), (21, 4000, SYN | ACK)] {
        let packet = || PacketBuilder::tcp(Endpoint::v4(INSIDE, from), Endpoint::v4(OUTSIDE, to));
        packets.push(packet().flags(opening).seq(u32::MAX));
        // The second round repeats the stream in other segments.
        for size in [PAYLOAD_BYTES_MAX, 11] {
            let parts = (0..).step_by(size).zip(bytes.chunks(size)).take(16);
            packets.extend(parts.map(|(at, part)| packet().flags(ACK).seq(at).payload(part)));
        }
    }
    opens_a_port(&packets)
}

fn read_request(bytes: &[u8]) -> bool {
    let packet = PacketBuilder::udp(Endpoint::v4(INSIDE, 4000), Endpoint::v4(OUTSIDE, 69));
    bytes.len() <= PAYLOAD_BYTES_MAX && opens_a_port(&[packet.payload(bytes)])
}

/// Checks that packets from inside stay valid, and open only their sender's high ports to its peer.
fn opens_a_port(packets: &[PacketBuilder]) -> bool {
    let mut cluster = TestCluster::new(SETTINGS).unwrap();
    for (node, packet) in packets.iter().enumerate() {
        if let Fate::Left(_, frame) = cluster.send(node, Side::Inside, &packet.build()) {
            parse(&frame).unwrap();
        }
    }
    let expected = cluster.entries(EXPECTED);
    for (listener, peer) in expected.iter().map(|(key, _)| key.ends()) {
        assert_eq!(listener, Endpoint::v4(INSIDE, listener.port.max(1024)));
        assert_eq!(peer, Endpoint::v4(OUTSIDE, 0));
    }
    !expected.is_empty()
}
