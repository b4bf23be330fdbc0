//! Ordinary conversations, and how far they get through a gateway.

use core::net::IpAddr;
use nearstate_inspect::samples::*;
use nearstate_packet_path::packet::PacketBuilder;
use nearstate_packet_path::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_placement::Side;
use nearstate_store::Endpoint;

pub(crate) const GOOD: &str = "www.example.com";
pub(crate) const BAD: &str = "www.example.net";
pub(crate) const SERVER: [u8; 4] = [203, 0, 113, 7];

#[derive(Clone, Debug)]
pub(crate) struct Talk {
    pub(crate) hosts: [IpAddr; 2],
    pub(crate) is_tcp: bool,
    pub(crate) port: u16,
    /// The packets of each turn. The client has the even turns.
    pub(crate) turns: Vec<Vec<Vec<u8>>>,
}

pub(crate) struct Sent {
    pub(crate) side: Side,
    pub(crate) frame: Vec<u8>,
    /// Counts the packets that must arrive. A repeat has the same number, and a bare ACK none.
    number: Option<usize>,
}

/// Returns how many packets arrive before the conversation stalls.
pub(crate) fn progress(all: &[Sent], passes: &[bool]) -> usize {
    let arrives =
        |number: &usize| all.iter().zip(passes).any(|(it, ok)| *ok && it.number == Some(*number));
    (0..).take_while(arrives).count()
}

impl Talk {
    pub(crate) fn udp(port: u16, turns: Vec<Vec<Vec<u8>>>) -> Self {
        Self { hosts: [[10, 0, 0, 5].into(), SERVER.into()], is_tcp: false, port, turns }
    }

    pub(crate) fn tcp(port: u16, turns: &[&[u8]]) -> Self {
        let turns = turns.iter().map(|it| vec![it.to_vec()]).collect();
        Self { is_tcp: true, ..Self::udp(port, turns) }.in_segments(1400)
    }

    pub(crate) fn in_segments(mut self, bytes: usize) -> Self {
        self.turns
            .iter_mut()
            .for_each(|it| *it = it.concat().chunks(bytes).map(Vec::from).collect());
        self
    }

    pub(crate) fn over_ipv6(self) -> Self {
        Self { hosts: ["2001:db8:1::5", "2001:db8:9::7"].map(|it| it.parse().unwrap()), ..self }
    }

    pub(crate) fn tls(names: &[&str], padding: usize) -> Self {
        let data = records(23, &[7; 90]);
        let finished = [records(20, &[1]), data.clone()].concat();
        let answer = [server_hello(), finished.clone()].concat();
        Self::tcp(443, &[&records(22, &hello(names, padding)), &answer, &finished, &data])
    }

    pub(crate) fn quic(name: &str, padding: usize) -> Self {
        let hello = hello(&[name], padding);
        let part = |(at, part)| initial([1; 2], at as u8, &crypto(at * 1100, part));
        let first = hello.chunks(1100).enumerate().map(part).collect();
        Self::udp(443, vec![first, vec![vec![0x41; 60]], vec![vec![0x42; 60]]])
    }

    pub(crate) fn http([one, two]: [&str; 2], cookie_bytes: usize) -> Self {
        Self::tcp(80, &[&get(one, cookie_bytes), RESPONSE, &get(two, 0), RESPONSE])
    }

    pub(crate) fn http2(one: &str, two: Option<&str>) -> Self {
        let first = [preface(), get2(1, Some(one), "/a")].concat();
        let answer = [frame(4, 0, 0, b""), frame(1, 5, 1, &[0x88])].concat();
        Self::tcp(80, &[&first, &answer, &get2(3, two, "/b"), &frame(1, 5, 3, &[0x88])])
    }

    pub(crate) fn dns(name: &str) -> Self {
        Self::udp(53, vec![vec![query(name)], vec![answer(name, SERVER)]])
    }

    pub(crate) fn unknown(port: u16) -> Self {
        Self::tcp(port, &[&b"*1\r\nhello,".repeat(9)[..]; 6])
    }

    /// Returns the number of packets that must arrive.
    pub(crate) fn len(&self) -> usize {
        2 * usize::from(self.is_tcp) + self.turns.iter().map(Vec::len).sum::<usize>()
    }

    /// Returns an empty packet of one end.
    pub(crate) fn packet(&self, from: usize, client_port: u16) -> PacketBuilder {
        let ends =
            [Endpoint::new(self.hosts[0], client_port), Endpoint::new(self.hosts[1], self.port)];
        let new = if self.is_tcp { PacketBuilder::tcp } else { PacketBuilder::udp };
        new(ends[from], ends[1 - from])
    }

    /// Returns all frames. After the last packet of a turn its sender repeats the others.
    pub(crate) fn frames(&self, client_port: u16) -> Vec<Sent> {
        let mut all = Vec::new();
        let mut send = |from: usize, flags, [seq, ack]: [u32; 2], payload: &[u8], number| {
            let packet = self.packet(from, client_port).payload(payload);
            let packet = if self.is_tcp { packet.flags(flags).seq(seq).ack(ack) } else { packet };
            let side = [Side::Inside, Side::Outside][from];
            if self.is_tcp || !payload.is_empty() {
                all.push(Sent { side, frame: packet.build(), number });
            }
        };
        send(0, SYN, [999, 0], b"", Some(0));
        send(1, SYN | ACK, [4999, 1000], b"", Some(1));
        let mut next = [1000, 5000];
        let mut count = 2 * usize::from(self.is_tcp);
        for (from, turn) in [0, 1].into_iter().cycle().zip(&self.turns) {
            send(from, ACK, next, b"", None);
            let offset = |at: usize| turn[..at].iter().map(|it| it.len() as u32).sum::<u32>();
            for at in (0..turn.len()).chain(0..turn.len().saturating_sub(1)) {
                send(from, ACK, [next[0] + offset(at), next[1]], &turn[at], Some(count + at));
            }
            next = [next[1], next[0] + offset(turn.len())];
            count += turn.len();
        }
        all
    }
}

/// Returns the conversations of an office, with their names.
pub(crate) fn ordinary() -> Vec<(String, Talk)> {
    let mut all = Vec::new();
    for (name, other) in [(GOOD, BAD), (BAD, GOOD)] {
        let mut late = Talk { port: 5432, ..Talk::tls(&[name], 0) };
        late.turns.splice(..0, [vec![b"\0\0\0\x08\x04\xd2\x16\x2f".into()], vec![b"S".into()]]);
        let named = [
            ("tls", Talk::tls(&[name], 0)),
            ("large-tls", Talk::tls(&[name], 1600)),
            ("ipv6-tls", Talk::tls(&[name], 0).over_ipv6()),
            ("late-tls", late),
            ("quic", Talk::quic(name, 0)),
            ("large-quic", Talk::quic(name, 1600)),
            ("http", Talk::http([name; 2], 0)),
            ("large-http", Talk::http([name; 2], 2500)),
            ("changing-http", Talk::http([name, other], 0)),
            ("http2", Talk::http2(name, None)),
            ("changing-http2", Talk::http2(name, Some(other))),
            ("dns", Talk::dns(name)),
        ];
        all.extend(named.map(|(kind, talk)| (format!("{kind} {name}"), talk)));
    }
    let others = [
        ("nameless-tls", Talk::tls(&[], 0)),
        ("ssh", Talk::tcp(22, &[b"SSH-2.0-client\r\n", b"SSH-2.0-server\r\n"])),
        (
            "smtp",
            Talk::tcp(
                25,
                &[
                    b"",
                    b"220 mail.test ESMTP ready for mail\r\n",
                    b"EHLO client.test\r\n",
                    b"250 hello\r\n",
                ],
            ),
        ),
        ("unknown-tcp", Talk::unknown(443)),
        ("unknown-udp", Talk { is_tcp: false, ..Talk::unknown(514) }),
    ];
    all.into_iter().chain(others.map(|(kind, talk)| (kind.to_owned(), talk))).collect()
}
