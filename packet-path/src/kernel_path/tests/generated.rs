//! Compares program, twin and pipe on generated packets. Each odd packet belongs to a flow with an
//! open gate.

use super::comparison::Comparison;
use super::kernel::with_program;
use super::node::{FIREWALL_AND_NAT, LINKS, MTUS, Packet, Receiver};
use super::talk::{BACK, THERE, Talk};
use crate::packet::PacketBuilder;
use crate::packet::cutter::cut;
use crate::packet::headers::ethernet::{HEADER_BYTES as IP, MacAddress};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::tcp::flags::{ACK, FIN, RST};
use crate::packet::headers::{ipv6, tcp, udp};
use crate::packet::integers::{get_u16, set_u16};
use crate::packet::offload::Transport;
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::splitmix::splitmix64;

const BOTH: &[u8] = &[tcp::PROTOCOL, udp::PROTOCOL];
const CAPACITY: u32 = 2000;
/// Odd packets for each conversation.
const STEPS: usize = 110;
/// Ticks after which the entries of UDP have expired.
const EXPIRY_TICKS: u64 = 5000;
const TIMESTAMP: [u8; 12] = [1, 1, 8, 10, 0, 0, 0, 1, 0, 0, 0, 2];
const SACK: [u8; 12] = [1, 1, 5, 10, 0, 0, 0, 3, 0, 0, 0, 4];

const NAT_WITH_EXCEPTIONS: &str = "
    functions = ['nat']
    nat.addresses = ['198.19.0.0/28']
    nat.untranslated = ['192.0.2.128/25']
    nat.static = [{ external = '203.0.113.9', inside = '10.0.0.9' }]";
const THREE_ENTRIES: &str = "
    functions = ['firewall', 'nat']
    nat = { addresses = ['198.19.0.0/28'], filtering = 'address-and-port-dependent' }";
const NAT64: &str = "functions = ['nat64']\nnat64.addresses = ['198.19.0.0/28']";

fn balancer() -> String {
    let mut chain = "functions = ['load-balancer']\n".to_owned();
    for protocol in ["tcp", "udp"] {
        for (address, backend) in [
            ("203.0.113.80:80", "10.0.0.20:8080"),
            ("[2001:db8:9::80]:80", "[2001:db8:1::20]:8080"),
        ] {
            chain += &format!(
                "[[load_balancer.service]]\nprotocol = '{protocol}'\naddress = '{address}'\n\
                 backends = [{{ endpoint = '{backend}' }}]\n"
            );
        }
    }
    chain
}

/// A conversation, and whether the kernel may forward it.
#[derive(Clone, Copy, Debug)]
struct Case {
    talk: Talk,
    is_for_kernel: bool,
}

/// Returns a conversation for each protocol. Clients in 10/8 and 2001:db8:1::/48 are inside.
fn cases(protocols: &[u8], client: &str, server: &str, is_for_kernel: bool) -> Vec<Case> {
    let is_inside = client.starts_with("10.") || client.starts_with("[2001:db8:1:");
    let side = if is_inside { Inside } else { Outside };
    let talk = |protocol: &u8| Talk::between(side, *protocol, client, server);
    protocols.iter().map(|protocol| Case { talk: talk(protocol), is_for_kernel }).collect()
}

fn clients_of_balancer() -> Vec<Case> {
    let v6 = cases(BOTH, "[2001:db8:7::1]:4000", "[2001:db8:9::80]:80", true);
    [cases(BOTH, "192.0.2.1:4000", "203.0.113.80:80", true), v6].concat()
}

fn chains() -> Vec<(String, Vec<Case>)> {
    let (host, host_v6) = ("10.0.0.7:4000", "[2001:db8:1::7]:4000");
    let out = |protocols| cases(protocols, host, "192.0.2.1:5000", true);
    let out_v6 = cases(BOTH, host_v6, "[2001:db8:7::1]:5000", true);
    let exceptions = [
        out(BOTH),
        cases(BOTH, "10.0.0.8:4000", "192.0.2.200:5000", true),
        cases(BOTH, "192.0.2.1:4000", "203.0.113.9:5000", true),
        cases(BOTH, "10.0.0.6:4000", "203.0.113.9:5000", false),
    ];
    let source_nat = balancer()
        .replace("20:8080' }]", "20:8080' }]\nsource_nat = '10.0.0.2'")
        .replace("20]:8080' }]", "20]:8080' }]\nsource_nat = '2001:db8:1::2'");
    let mut hidden = clients_of_balancer();
    hidden
        .iter_mut()
        .for_each(|it| it.is_for_kernel = it.talk.tuple(THERE).source.ipv4().is_some());
    let hairpins = cases(BOTH, host, "203.0.113.80:80", false);
    vec![
        ("functions = ['firewall']".to_owned(), [out(BOTH), out_v6].concat()),
        (NAT_WITH_EXCEPTIONS.to_owned(), exceptions.concat()),
        (FIREWALL_AND_NAT.to_owned(), out(BOTH)),
        // With three entries only a line has room for the number that shows a forged reset.
        (THREE_ENTRIES.to_owned(), out(&[udp::PROTOCOL])),
        (balancer(), [clients_of_balancer(), hairpins].concat()),
        (NAT64.to_owned(), cases(BOTH, host_v6, "[64:ff9b::808:808]:5000", false)),
        (source_nat, hidden),
    ]
}

impl Case {
    /// Opens the gate of a direction. A new conversation replaces one that has ended.
    fn prepare(&mut self, nodes: &mut Comparison, direction: usize) {
        let Self { talk, is_for_kernel } = self;
        if !*is_for_kernel {
            return assert!(!nodes.send(&talk.plain(direction)).is_in_kernel, "{talk:?}");
        }
        if !talk.warm(nodes, direction) {
            talk.0[THERE].tuple.source.port += 1;
            assert!(talk.open(nodes) && talk.warm(nodes, direction), "{talk:?}");
        }
    }
}

/// Corrects the checksums of a changed frame, as far as its headers can be read.
fn repair(frame: &mut [u8]) {
    if frame.len() >= IP + ipv4::HEADER_BYTES && frame[IP] == 0x45 {
        Ipv4Packet::new_unchecked(&mut frame[IP..]).fill_checksum();
    }
    if let Some(transport) = Transport::find(frame) {
        transport.write_checksum(frame);
    }
}

fn checksum_at(frame: &[u8]) -> usize {
    Transport::find(frame).unwrap().checksum_at().unwrap()
}

/// Makes the odd packets of one direction.
struct Generator<'a> {
    seed: &'a mut u64,
    talk: Talk,
    direction: usize,
}

impl Generator<'_> {
    fn roll(&mut self, below: usize) -> usize {
        (splitmix64(self.seed) % below as u64) as usize
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.roll(all.len())]
    }

    fn is_v4(&self) -> bool {
        self.talk.tuple(self.direction).source.ipv4().is_some()
    }

    fn usual(&mut self) -> PacketBuilder {
        let payload: Vec<u8> = (0..self.roll(50)).map(|_| self.roll(256) as u8).collect();
        let builder = self.talk.builder(self.direction).payload(&payload);
        let builder = builder.ident(self.roll(1 << 16) as u16);
        if self.talk.is_tcp() && self.roll(2) == 0 {
            builder.tcp_options(&TIMESTAMP)
        } else {
            builder
        }
    }

    fn frames(&mut self) -> Vec<Vec<u8>> {
        let usual = self.usual();
        vec![match self.roll(14) {
            0 => usual.padding(1 + self.roll(20)).build(),
            1 => usual.ttl(self.pick(&[0, 1, 2, 255])).build(),
            2 => usual.vlan(self.pick(&[0, 5])).build(),
            3 if self.is_v4() => usual.ip_options(&[148, 4, 0, 0]).build(),
            3 => self.with_extensions(usual.build()),
            4 => return cut(&usual.payload(&[7; 64]).build(), self.roll(1 << 16) as u32, &[5]),
            5 => self.near_the_mtu(usual),
            6 | 7 => self.with_extreme_checksum(),
            8 | 9 if self.talk.is_tcp() => usual.tcp_options(&self.options()).build(),
            10 if self.talk.is_tcp() => usual.flags(self.roll(256) as u8).build(),
            8 => usual.no_checksum().build(),
            9 => self.with_shorter_datagram(usual),
            _ => self.mutated(usual.build()),
        }]
    }

    fn options(&mut self) -> Vec<u8> {
        let blocks = self.roll(4);
        let sack = [&[1, 1, 5, 2 + 8 * blocks as u8][..], &vec![9; 8 * blocks]].concat();
        let parts: [&[u8]; 7] =
            [&TIMESTAMP, &TIMESTAMP, &sack, &sack, &[1; 4], &[0; 4], &[2, 4, 5, 0]];
        let mut options = [self.pick(&parts), self.pick(&parts)].concat();
        options.truncate(self.pick(&[4, 8, 12, 16, 40, 40, 40, 40]));
        if self.roll(4) == 0 {
            let at = self.roll(options.len());
            options[at] = self.roll(12) as u8;
        }
        options
    }

    fn with_extensions(&mut self, mut frame: Vec<u8>) -> Vec<u8> {
        for _ in 0..=self.roll(6) {
            let next = frame[IP + ipv6::field::NEXT_HEADER];
            // Hop-by-hop options, routing, a fragment, and destination options.
            let kind = self.pick(&[0, 43, 44, 60, 60]);
            let mut header = vec![0; if kind == 44 { 8 } else { self.pick(&[8, 16]) }];
            (header[0], header[1]) = (next, (header.len() / 8 - 1) as u8);
            frame[IP + ipv6::field::NEXT_HEADER] = kind;
            frame.splice(IP + ipv6::HEADER_BYTES..IP + ipv6::HEADER_BYTES, header);
        }
        let length = frame.len() - IP - ipv6::HEADER_BYTES;
        set_u16(&mut frame, IP + ipv6::field::PAYLOAD_LENGTH, length as u16);
        frame
    }

    fn near_the_mtu(&mut self, usual: PacketBuilder) -> Vec<u8> {
        let headers = usual.clone().payload(&[]).build().len() - IP;
        let payload = vec![3; self.pick(&MTUS) - headers - 1 + self.roll(3)];
        let mut frame = usual.payload(&payload).padding(self.pick(&[0, 0, 2])).build();
        if self.is_v4() && self.roll(2) == 0 {
            Ipv4Packet::new_unchecked(&mut frame[IP..]).set_flags_offset(0);
            repair(&mut frame);
        }
        frame
    }

    fn with_shorter_datagram(&mut self, usual: PacketBuilder) -> Vec<u8> {
        let mut frame = usual.payload(&[0; 9]).no_checksum().build();
        let at = Transport::find(&frame).unwrap().at + udp::field::LENGTH;
        set_u16(&mut frame, at, self.pick(&[7, 8, 16, 18]));
        frame
    }

    /// Returns a frame in which the sums are zero, before or after the node.
    fn with_extreme_checksum(&mut self) -> Vec<u8> {
        let (talk, direction) = (self.talk, self.direction);
        let after = talk.builder_with(direction, talk.tuple(1 - direction).reversed()).ttl(63);
        let model = if self.roll(2) == 0 { talk.builder(direction) } else { after };
        let model = model.payload(&[0; 2]).build();
        // A word with the value of the checksum makes the checksum zero.
        let word = get_u16(&model, checksum_at(&model)).to_be_bytes();
        let ident = get_u16(&model, IP + ipv4::field::CHECKSUM);
        let mut frame = talk.builder(direction).payload(&word).ident(ident).build();
        let of_header = self.is_v4().then_some(IP + ipv4::field::CHECKSUM);
        for at in of_header.into_iter().chain([checksum_at(&frame)]) {
            if get_u16(&frame, at) == 0 {
                set_u16(&mut frame, at, self.pick(&[0, 0xffff]));
            }
        }
        frame
    }

    fn mutated(&mut self, mut frame: Vec<u8>) -> Vec<u8> {
        for _ in 0..=self.roll(2) {
            let at = self.roll(frame.len());
            frame[at] = self.roll(256) as u8;
        }
        if self.roll(3) > 0 {
            repair(&mut frame);
        }
        frame
    }

    fn with_other_macs(&mut self, mut packet: Packet) -> Packet {
        let [inside, outside] = *LINKS;
        let own = [inside.shared_mac, inside.node_mac, outside.shared_mac, outside.node_mac];
        let mac = if self.roll(4) == 0 { MacAddress::BROADCAST } else { self.pick(&own) };
        packet.bytes[self.pick(&[0, 6])..][..6].copy_from_slice(&mac.0);
        packet
    }

    /// Sends odd packets, or ends the connection and opens it again.
    fn step(&mut self, nodes: &mut Comparison) {
        let (mut talk, direction) = (self.talk, self.direction);
        let mut send = |packet: Packet| drop(nodes.send(&packet));
        let with_flags =
            |direction, flags| talk.packet(direction, &talk.builder(direction).flags(flags));
        match self.roll(30) {
            0..3 => {
                let usual = talk.packet(direction, &self.usual());
                return send(self.with_other_macs(usual));
            }
            3 if talk.is_tcp() => send(with_flags(direction, RST)),
            4 if talk.is_tcp() => {
                [THERE, BACK].map(|it| with_flags(it, FIN | ACK)).into_iter().for_each(send)
            }
            _ => {
                let side = talk.0[direction].side;
                return self.frames().into_iter().for_each(|it| send(Packet::to_node(side, it)));
            }
        }
        if self.roll(2) == 0 && talk.open(nodes) {
            self.talk = talk;
        }
    }
}

#[test]
fn program_twin_and_pipe_agree_on_generated_packets() {
    for (number, (chain, cases)) in (0..).zip(chains()) {
        with_program(|| {
            let (mut seed, mut cases) = (number, cases.clone());
            let mut nodes = Comparison::new(&chain, CAPACITY);
            cases.iter_mut().for_each(|case| assert!(case.talk.open(&mut nodes), "{case:?}"));
            for step in 0..STEPS {
                for case in &mut cases {
                    let direction = step % 2;
                    case.prepare(&mut nodes, direction);
                    let mut generator = Generator { seed: &mut seed, talk: case.talk, direction };
                    generator.step(&mut nodes);
                    case.talk = generator.talk;
                }
                nodes.wait(splitmix64(&mut seed) % 8);
            }
            // The last packets of these flows leave in the kernel, long after those in the pipe.
            cases.iter_mut().for_each(|case| case.prepare(&mut nodes, THERE));
            for case in &mut cases {
                nodes.wait(100);
                case.prepare(&mut nodes, THERE);
            }
            nodes.finish();
            assert!(nodes.expire(EXPIRY_TICKS) > 0, "{chain}");
            let Comparison { frames, in_kernel, .. } = nodes;
            let is_for_kernel = cases.iter().any(|case| case.is_for_kernel);
            assert!(!is_for_kernel || 4 * in_kernel > frames, "{chain}: {in_kernel} of {frames}");
        });
    }
}

/// The balancer replaces destinations and sources, in both IP versions.
#[test]
fn program_twin_and_pipe_agree_on_each_changed_bit_and_each_length() {
    for case in clients_of_balancer() {
        with_program(|| {
            let mut case = case;
            let mut nodes = Comparison::new(&balancer(), CAPACITY);
            assert!(case.talk.open(&mut nodes));
            let frame_of = |talk: &Talk, direction| {
                let builder = talk.builder(direction).payload(b"data");
                let options = [TIMESTAMP, SACK].concat();
                let builder = if talk.is_tcp() { builder.tcp_options(&options) } else { builder };
                talk.packet(direction, &builder)
            };
            // Each byte has eight bits, a change without a repair, and a cut.
            for change in 0..frame_of(&case.talk, THERE).bytes.len() * 10 {
                let (at, kind, direction) = (change / 10, change % 10, change % 3 % 2);
                case.prepare(&mut nodes, direction);
                let mut packet = frame_of(&case.talk, direction);
                match kind {
                    0..8 => {
                        packet.bytes[at] ^= 1 << kind;
                        repair(&mut packet.bytes);
                    }
                    8 => packet.bytes[at] ^= 0x40,
                    _ => packet.bytes.truncate(at),
                }
                nodes.send(&packet);
            }
            nodes.finish();
            assert!(nodes.damaged > 0, "wrong checksums of TCP and UDP pass");
        });
    }
}
