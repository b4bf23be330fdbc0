//! The two ends of a TCP connection through a test cluster.

use crate::functions::expected::test_network::Network;
use crate::packet::headers::tcp::TcpSegment;
use crate::packet::headers::tcp::flags::{ACK, SYN};
use crate::packet::{PacketBuilder, parse};
use nearstate_placement::Side;
use nearstate_store::Endpoint;

/// Sequence numbers wrap soon after the handshake.
const FIRST_SEQUENCE: u32 = u32::MAX - 20;

/// Returns the segment of a frame, and checks its checksums.
pub(super) fn segment_of(frame: &[u8]) -> TcpSegment<&[u8]> {
    let parsed = parse(frame).unwrap();
    TcpSegment::new_unchecked(&frame[parsed.transport_at.into()..parsed.end.into()])
}

/// One end's view of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Host {
    pub(super) side: Side,
    pub(super) own: Endpoint,
    pub(super) peer: Endpoint,
    pub(super) sent: u32,
    pub(super) received: u32,
}

impl Host {
    pub(super) fn new(side: Side, own: Endpoint, peer: Endpoint) -> Self {
        Self { side, own, peer, sent: FIRST_SEQUENCE, received: 0 }
    }

    pub(super) fn packet(&self) -> PacketBuilder {
        PacketBuilder::tcp(self.own, self.peer).flags(ACK).seq(self.sent).ack(self.received)
    }

    /// Makes the handshake, and returns the other end. Hosts of 10.0.0.0/8 are always inside.
    pub(super) fn connect(&mut self, network: &mut Network) -> Result<Self, &'static str> {
        let flow = network.flow(self.side, &self.packet().flags(SYN))?;
        assert_eq!(network.flow(self.side, &self.packet().flags(SYN)), Ok(flow));
        self.sent = self.sent.wrapping_add(1);
        let is_private = flow.destination.ipv4().is_some_and(|address| address.is_private());
        let side = if is_private { Side::Inside } else { self.side.opposite() };
        let mut other =
            Self { received: self.sent, ..Self::new(side, flow.destination, flow.source) };
        assert_eq!(network.flow(side, &other.packet().flags(SYN | ACK))?.source, self.peer);
        other.sent += 1;
        self.received = other.sent;
        self.say(network, &mut other, "");
        Ok(other)
    }

    /// Sends a segment, and returns the text that the other end gets. Checks both of its numbers.
    pub(super) fn say(&mut self, network: &mut Network, other: &mut Self, text: &str) -> String {
        let frame = network.send(self.side, &self.packet().payload(text.as_bytes())).unwrap();
        let segment = segment_of(&frame);
        assert_eq!((segment.sequence(), segment.acknowledgement()), (other.received, other.sent));
        self.sent = self.sent.wrapping_add(text.len() as u32);
        other.received = other.received.wrapping_add(segment.payload().len() as u32);
        String::from_utf8(segment.payload().to_vec()).unwrap()
    }

    /// Returns this host as the opener of another connection.
    pub(super) fn calling(&self, port: u16, listener: Endpoint) -> Self {
        Self::new(self.side, Endpoint { port, ..self.own }, listener)
    }
}

/// A command or reply that announces an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Port,
    Eprt,
    Pasv,
    Epsv,
}

impl Mode {
    pub(super) const ALL: [Self; 4] = [Self::Port, Self::Eprt, Self::Pasv, Self::Epsv];

    pub(super) fn line(self, Endpoint { address, port }: Endpoint) -> String {
        let bytes = format!("{address}.{}.{}", port / 256, port % 256).replace('.', ",");
        let family = if address.ipv4().is_some() { 1 } else { 2 };
        match self {
            Self::Port => format!("PORT {bytes}\r\n"),
            Self::Eprt => format!("EPRT |{family}|{address}|{port}|\r\n"),
            Self::Pasv => format!("227 Entering Passive Mode ({bytes}).\r\n"),
            Self::Epsv => format!("229 Entering Extended Passive Mode (|||{port}|)\r\n"),
        }
    }

    /// Returns the port in such a line.
    pub(super) fn port_in(self, line: &str) -> u16 {
        let mut numbers = line.rsplit(|it: char| !it.is_ascii_digit()).flat_map(str::parse::<u16>);
        let last = numbers.next().unwrap();
        if matches!(self, Self::Port | Self::Pasv) {
            256 * numbers.next().unwrap() + last
        } else {
            last
        }
    }
}

/// A control connection.
pub(super) struct Session {
    pub(super) network: Network,
    pub(super) client: Host,
    pub(super) server: Host,
}

impl Session {
    pub(super) fn open(mut network: Network, mut client: Host) -> Self {
        let server = client.connect(&mut network).unwrap();
        let mut session = Self { network, client, server };
        session.reply("220-Welcome\r\n220 Ready\r\n");
        session.command("USER ftp\r\n");
        session
    }

    pub(super) fn command(&mut self, text: &str) -> String {
        self.client.say(&mut self.network, &mut self.server, text)
    }

    pub(super) fn reply(&mut self, text: &str) -> String {
        self.server.say(&mut self.network, &mut self.client, text)
    }

    /// Announces a port. Returns the end that will open the data connection.
    pub(super) fn announce(&mut self, mode: Mode, port: u16) -> Host {
        let Self { network, client, server } = self;
        let (listener, opener) = if matches!(mode, Mode::Port | Mode::Eprt) {
            (client, server)
        } else {
            (server, client)
        };
        let line = listener.say(network, opener, &mode.line(Endpoint { port, ..listener.own }));
        let named = Endpoint { port: mode.port_in(&line), ..opener.peer };
        assert_eq!(line, mode.line(named));
        opener.say(network, listener, "");
        opener.calling(port + 20_000, named)
    }

    /// Opens a data connection in each mode, and checks that the flow cache takes it.
    pub(super) fn transfer(&mut self, modes: &[Mode]) {
        for (port, mode) in (2000..).zip(modes) {
            let mut opener = self.announce(*mode, port);
            self.network.kill_one();
            let listener = opener.connect(&mut self.network).unwrap();
            assert_eq!(listener.own.port, port);
            let is_hairpin = opener.side == listener.side;
            for host in [opener, listener] {
                assert!(self.network.caches(host.side, &host.packet()) || is_hairpin, "{mode:?}");
            }
        }
    }
}
