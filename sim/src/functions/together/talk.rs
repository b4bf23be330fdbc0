//! Two hosts that take turns. Each packet must arrive as its receiver expects it, to the last byte.
//!
//! The first packet shows the free choices of the chain: a source and a backend. All later packets
//! follow from these, whichever node they take.

use super::cases::{Choice, Conversation, Ends, wire_to};
use super::draw::{Draw, SIGNATURE};
use crate::traffic::wires::{Tenant, Wire};
use Role::{Client, Server};
use nearstate_nf_node::packet::headers::tcp::TcpSegment;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use nearstate_nf_node::packet::{IpVersion, PacketBuilder, Parsed, Transport, parse};
use nearstate_store::Endpoint;

/// Distance of a forged reset from its connection's window.
const FORGED_DISTANCE: u32 = 1 << 30;
/// The hop count of a packet that has passed one router.
const HOPS_LEFT: u8 = 63;
/// The port from which a server sends the data of FTP or TFTP.
const DATA_PORT: u16 = 5000;
/// What a long talk has more than a usual one.
const FURTHER_EXCHANGES: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Client,
    Server,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Message {
    Segment(u8, &'static str),
    /// The line of FTP that names the client's data port.
    Announcement,
    Datagram(&'static str),
    Echo,
    /// An ICMP error about the last packet that the host has received.
    Error,
    ForgedReset,
    /// The next segment, but on the wire of the tenant that lacks this connection.
    Trespass,
}

/// What the chain must do with a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    Pass,
    /// It must drop the packet, for one of these reasons.
    Drop(&'static [&'static str]),
    /// The deciding document, or the other talks, tell whether it drops the packet for this reason.
    MayDrop(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) from: Role,
    pub(super) message: Message,
    pub(super) duty: Duty,
}

const fn passes(from: Role, message: Message) -> Turn {
    Turn { from, message, duty: Duty::Pass }
}

const fn segment(from: Role, flags: u8, text: &'static str) -> Turn {
    passes(from, Message::Segment(flags, text))
}

const fn datagram(from: Role, text: &'static str) -> Turn {
    passes(from, Message::Datagram(text))
}

const OPEN: [Turn; 3] =
    [segment(Client, SYN, ""), segment(Server, SYN | ACK, ""), segment(Client, ACK, "")];
const EXCHANGE: [Turn; 2] = [segment(Client, ACK, "a request"), segment(Server, ACK, "its answer")];
const CLOSE: [Turn; 3] =
    [segment(Client, FIN | ACK, ""), segment(Server, FIN | ACK, ""), segment(Client, ACK, "")];
const DATAGRAMS: [Turn; 2] = [datagram(Client, "a question"), datagram(Server, "its answer")];

/// Returns the packets of a conversation. With `trespasses` one of them goes to the other tenant.
pub(super) fn turns(conversation: Conversation, draw: &Draw, trespasses: bool) -> Vec<Turn> {
    let dropped = |turn, reasons| Turn { duty: Duty::Drop(reasons), ..turn };
    let denied: &[_] = if draw.has("rules") { &["denied"] } else { &["rule-denied"] };
    match conversation {
        Conversation::Stream => {
            let forged = dropped(passes(Server, Message::ForgedReset), &["out-of-window"]);
            let trespass = dropped(passes(Client, Message::Trespass), &["tcp-midstream"]);
            let mut all = [&OPEN[..], &EXCHANGE, &EXCHANGE].concat();
            all.extend(draw.has("tcp-window").then_some(forged));
            all.extend(trespasses.then_some(trespass));
            [&all[..], &EXCHANGE, &CLOSE].concat()
        }
        Conversation::Datagrams => {
            let errors = [passes(Server, Message::Error), passes(Client, Message::Error)];
            [DATAGRAMS, DATAGRAMS, DATAGRAMS, errors].concat()
        }
        Conversation::Ping => {
            [passes(Client, Message::Echo), passes(Server, Message::Echo)].repeat(2)
        }
        Conversation::Ftp => {
            let command =
                [passes(Client, Message::Announcement), segment(Server, ACK, "200 ok\r\n")];
            [&OPEN[..], &command, &[segment(Client, ACK, "LIST\r\n")]].concat()
        }
        Conversation::FtpData => [&OPEN[..], &EXCHANGE[..1], &CLOSE].concat(),
        Conversation::Tftp => vec![datagram(Client, "\0\x01boot\0octet\0")],
        Conversation::TftpData => {
            vec![datagram(Client, "\0\x03\0\x01"), datagram(Server, "\0\x04\0\x01")]
        }
        Conversation::Signature => {
            let (head, tail) = SIGNATURE.split_at(SIGNATURE.len() / 2);
            let last = dropped(segment(Client, ACK, tail), &["signature", "flow-blocked"]);
            [&OPEN[..], &[segment(Client, ACK, head), last]].concat()
        }
        Conversation::Denied => vec![dropped(OPEN[0], denied)],
        Conversation::Unsolicited => vec![dropped(OPEN[0], &["no-state", "no-mapping"])],
        Conversation::Listed { is_always: true } => vec![dropped(DATAGRAMS[0], denied)],
        Conversation::Listed { is_always: false } => {
            let first = Turn { duty: Duty::MayDrop(denied[0]), ..DATAGRAMS[0] };
            vec![first, DATAGRAMS[1], DATAGRAMS[0], DATAGRAMS[1]]
        }
        Conversation::Limited => {
            let first = Turn { duty: Duty::MayDrop("connection-limit"), ..OPEN[0] };
            [[first, OPEN[1], OPEN[2]].as_slice(), &EXCHANGE].concat()
        }
    }
}

/// Adds so many exchanges to a stream or to datagrams that the kernel path takes their flow.
pub(super) fn lengthen(conversation: Conversation, turns: &mut Vec<Turn>) {
    let (at, exchange) = match conversation {
        Conversation::Stream => (OPEN.len(), EXCHANGE),
        Conversation::Datagrams => (0, DATAGRAMS),
        _ => return,
    };
    turns.splice(at..at, exchange.repeat(FURTHER_EXCHANGES));
}

/// One end of a talk, as that host sees it.
#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    pub(super) local: Endpoint,
    pub(super) remote: Endpoint,
    /// The numbers of the next byte that it sends, and that it expects.
    sends: u32,
    expects: u32,
    /// The last frame that it has received, apart from errors.
    received: Vec<u8>,
}

/// A talk of one tenant.
#[derive(Debug)]
pub(super) struct Talk {
    pub(super) tenant: Tenant,
    pub(super) conversation: Conversation,
    pub(super) turns: Vec<Turn>,
    pub(super) ends: Ends,
    /// By their roles. The server knows its endpoints after the first packet.
    pub(super) hosts: [Host; 2],
    /// The endpoint that waits for the data of FTP, as the server has read it.
    pub(super) announced: Option<Endpoint>,
}

impl Talk {
    /// `first` has the first sequence numbers of client and server.
    pub(super) fn new(
        tenant: Tenant,
        conversation: Conversation,
        turns: Vec<Turn>,
        ends: Ends,
        first: [u32; 2],
    ) -> Self {
        let [of_client, of_server] = first;
        let client = Host {
            local: ends.client,
            remote: ends.target,
            sends: of_client,
            expects: of_server,
            received: Vec::new(),
        };
        let server = Host { sends: of_server, expects: of_client, ..Host::default() };
        Self { tenant, conversation, turns, ends, hosts: [client, server], announced: None }
    }

    /// Returns the endpoint at which the client waits for the data of FTP.
    pub(super) const fn listener(&self) -> Endpoint {
        Endpoint { port: self.ends.client.port + 1, ..self.ends.client }
    }

    /// Returns the talk that the server begins after this one, if a helper expects one.
    pub(super) fn sequel(&self) -> Option<(Conversation, Ends)> {
        let [client, server] = &self.hosts;
        let (conversation, target, listener) = match self.conversation {
            Conversation::Ftp => (Conversation::FtpData, self.announced?, self.listener()),
            Conversation::Tftp => (Conversation::TftpData, server.remote, client.local),
            _ => return None,
        };
        let [own, seen] =
            [server.local, client.remote].map(|it| Endpoint { port: DATA_PORT, ..it });
        let ends = Ends {
            client: own,
            target,
            source: Choice::only(seen),
            server: Choice::only(listener),
        };
        Some((conversation, ends))
    }

    /// Returns the wire of the host in a role.
    pub(super) fn wire_of(&self, draw: &Draw, tenant: Tenant, role: Role) -> Wire {
        let Host { local, remote, .. } = &self.hosts[role as usize];
        wire_to(draw, tenant, &local.address, &remote.address)
    }

    /// Returns the frame of a turn, as its host sends it.
    pub(super) fn frame(&self, turn: Turn) -> Vec<u8> {
        let host = &self.hosts[turn.from as usize];
        if turn.message == Message::Error {
            let port_unreachable = if host.local.ipv4().is_some() { (3, 3) } else { (1, 4) };
            return PacketBuilder::icmp_error(host.local, port_unreachable, &host.received).build();
        }
        build(turn, [host.local, host.remote], [host.sends, host.expects], self.listener())
    }

    /// Takes the frame of a turn that has left, or says what is wrong with it.
    pub(super) fn receive(&mut self, number: usize, frame: &[u8]) -> Result<(), String> {
        let turn = self.turns[number];
        let parsed = parse(frame).map_err(|reason| format!("it is damaged: {reason}"))?;
        let flow = parsed.tuple;
        if number == 0 {
            if !self.ends.source.allows(flow.source) || !self.ends.server.allows(flow.destination) {
                return Err(format!("the server sees {flow}"));
            }
            let server = &mut self.hosts[Server as usize];
            server.local = flow.destination;
            server.remote = flow.source;
        }
        let receiver = &self.hosts[1 - turn.from as usize];
        if [flow.source, flow.destination] != [receiver.remote, receiver.local] {
            return Err(format!(
                "it is {flow}, not from {} to {}",
                receiver.remote, receiver.local
            ));
        }
        let hops_at = if parsed.version == IpVersion::V4 { 8 } else { 7 };
        if frame[usize::from(parsed.ip) + hops_at] != HOPS_LEFT {
            return Err("its hop count is wrong".to_owned());
        }
        if turn.message == Message::Error {
            let is_error = matches!(parsed.transport, Transport::IcmpError { .. });
            return if is_error { Ok(()) } else { Err("it is no error".to_owned()) };
        }
        if turn.message == Message::Announcement {
            self.announced = Some(self.read_announcement(transport(frame, &parsed))?);
        }
        let receiver = &self.hosts[1 - turn.from as usize];
        let numbers = [receiver.expects, receiver.sends];
        let announced = self.announced.unwrap_or_default();
        let expected = build(turn, [receiver.remote, receiver.local], numbers, announced);
        if transport_of(&expected) != transport(frame, &parsed) {
            return Err(format!(
                "it has {:02x?}, not {:02x?}",
                transport(frame, &parsed),
                transport_of(&expected)
            ));
        }
        let sent = length_in_stream(turn, self.listener());
        let sender = &mut self.hosts[turn.from as usize];
        sender.sends = sender.sends.wrapping_add(sent);
        let receiver = &mut self.hosts[1 - turn.from as usize];
        receiver.expects = receiver.expects.wrapping_add(length_in_stream(turn, announced));
        receiver.received = frame.to_vec();
        Ok(())
    }

    fn read_announcement(&self, segment: &[u8]) -> Result<Endpoint, String> {
        let segment = TcpSegment::new_unchecked(segment);
        let line = String::from_utf8_lossy(segment.payload());
        let mut fields = line.split('|').skip(2);
        let mut read =
            || Some(Endpoint::new(fields.next()?.parse().ok()?, fields.next()?.parse().ok()?));
        let source = self.ends.source;
        let allowed = if source.is_mapping { source } else { Choice::only(self.listener()) };
        read().filter(|it| allowed.allows(*it)).ok_or_else(|| format!("the server reads {line:?}"))
    }
}

fn announcement(endpoint: Endpoint) -> String {
    let version = if endpoint.ipv4().is_some() { 1 } else { 2 };
    format!("EPRT |{version}|{}|{}|\r\n", endpoint.ip(), endpoint.port)
}

/// Returns by how much a packet advances the numbers of its stream.
fn length_in_stream(turn: Turn, announced: Endpoint) -> u32 {
    match turn.message {
        Message::Segment(flags, text) => text.len() as u32 + u32::from(flags & (SYN | FIN) != 0),
        Message::Announcement => announcement(announced).len() as u32,
        _ => 0,
    }
}

/// Builds the frame of a turn with a source and a destination, and the two numbers of TCP.
fn build(turn: Turn, ends: [Endpoint; 2], numbers: [u32; 2], announced: Endpoint) -> Vec<u8> {
    let [from, to] = ends;
    let [sequence, acknowledgement] = numbers;
    let tcp = PacketBuilder::tcp(from, to).seq(sequence).ack(acknowledgement);
    let packet = match turn.message {
        Message::Segment(SYN, _) => tcp.flags(SYN).ack(0),
        Message::Segment(flags, text) => tcp.flags(flags).payload(text.as_bytes()),
        Message::Announcement => tcp.payload(announcement(announced).as_bytes()),
        Message::ForgedReset => tcp.flags(RST).seq(sequence.wrapping_add(FORGED_DISTANCE)).ack(0),
        Message::Trespass => tcp,
        Message::Datagram(text) => PacketBuilder::udp(from, to).payload(text.as_bytes()),
        Message::Echo if turn.from == Client => PacketBuilder::echo_request(from, to),
        Message::Echo => PacketBuilder::echo_reply(from, to),
        Message::Error => unreachable!("an error quotes a frame"),
    };
    packet.build()
}

fn transport<'a>(frame: &'a [u8], parsed: &Parsed) -> &'a [u8] {
    &frame[parsed.transport_at.into()..parsed.end.into()]
}

/// Returns the bytes behind the IP header, which have a checksum over the addresses.
pub(super) fn transport_of(frame: &[u8]) -> &[u8] {
    parse(frame).map_or(&[], |parsed| transport(frame, &parsed))
}
