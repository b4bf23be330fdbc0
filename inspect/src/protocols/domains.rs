//! Finds the domains that a flow asks for, for the firewall's rules.
//!
//! **Invariant:** The packet that completes a hello or a request gives a [`Claim`]. Test:
//! `no_forbidden_domain_passes_in_any_pieces`.

use super::context::Parser;
use super::detect::{Answer, PROBE_BYTES_MAX};
use super::http::{Http, Phase};
use super::limits::Limit;
use super::message::{Content, bit};
use super::{Message, Notes, ProtocolScratch, ProtocolState, dns, quic};
use crate::buffer::{Application, Buffer};
use crate::input::{Arrival, Direction, Packet, STREAM_READ_BYTES_MAX, Stream};
use arrayvec::{ArrayString, ArrayVec};
use core::net::IpAddr;

/// The first byte of a stored state.
const FORMAT: u8 = 1;
/// A flow has no domain once its server has sent more before one, or both ends more datagrams.
const SERVER_BYTES_MAX: u64 = 256;
const DATAGRAMS_MAX: u8 = 64;
const NEGOTIATION_DATAGRAMS_MAX: u8 = 6;
/// The same for a client, and for an idle connection of HTTP/2. A hello or head is shorter.
const CLIENT_BYTES_MAX: u64 = 160 << 10;
/// A longer line `Host` counts only at the end of its head.
const HOST_LINE_BYTES_MAX: u64 = 300;
/// The limits that may hide a name.
const HIDING: [Limit; 4] = [Limit::Gap, Limit::HttpHead, Limit::HttpSyntax, Limit::TlsHello];

/// Labels of small letters, digits, `-` and `_`, without a last dot. So it is safe in any text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Domain(ArrayString<253>);

impl Domain {
    /// Returns `None` for an address too.
    pub fn new(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text.strip_suffix(b".").unwrap_or(text)).ok()?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let is_label = |it: &str| (1..64).contains(&it.len()) && it.bytes().all(is_plain);
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let mut own = ArrayString::from(text).ok()?;
        own.make_ascii_lowercase();
        (!is_number && text.split('.').all(is_label)).then_some(Self(own))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// What a client says about its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "the packet path does not allocate")]
pub enum Claim {
    Domain(Domain),
    /// An address, no name, or a protocol without one.
    Nothing,
    /// A wrong name, two names, or a message that the server may read otherwise.
    Unclear,
}

impl Claim {
    /// Reads a host, with or without a port.
    fn of_host(text: &[u8]) -> Self {
        let text = str::from_utf8(text).unwrap_or("?");
        let split =
            text.rsplit_once(':').filter(|it| it.1.bytes().all(|byte| byte.is_ascii_digit()));
        let host = split.map_or(text, |it| it.0);
        let is_address = |it: &&str| it.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        match Domain::new(host.as_bytes()) {
            _ if host.is_empty() || [host, text].iter().any(is_address) => Self::Nothing,
            domain => domain.map_or(Self::Unclear, Self::Domain),
        }
    }

    fn of_all<'a>(hosts: impl Iterator<Item = &'a [u8]>) -> Self {
        let agree = |one, other| if one == other { one } else { Self::Unclear };
        hosts.map(Self::of_host).reduce(agree).unwrap_or(Self::Nothing)
    }

    /// An absolute target and the field must agree.
    fn of_request(message: &mut Message<'_>) -> Self {
        message.prepare(Buffer::HttpHostRaw);
        let lines = (0..).map_while(|at| message.get(Buffer::HttpRequestHeader, at));
        let fields = lines.filter_map(|line| line.split_at_checked(6));
        let hosts = fields.filter(|it| it.0.eq_ignore_ascii_case(b"host: ")).map(|it| it.1);
        Self::of_all(hosts.chain(message.get(Buffer::HttpHostRaw, 0)))
    }
}

/// What one packet reveals.
#[derive(Clone, Copy, Debug)]
pub enum Sighting<'a> {
    Claim(&'a Claim),
    /// An answer of DNS.
    Address {
        domain: &'a Domain,
        address: IpAddr,
        ttl_s: u32,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DomainState {
    protocol: ProtocolState,
    pub has_claim: bool,
    /// Whether a hello or a request has come. Other bytes may precede the next one.
    is_named: bool,
    /// Whether no further claim can come in clear text.
    pub is_done: bool,
    /// Those before the first hello.
    datagrams: u8,
}

impl DomainState {
    pub fn application(&self) -> Option<Application> {
        self.protocol.application()
    }

    pub fn keep_from(&self, direction: Direction) -> Option<u64> {
        self.protocol.keep_from(direction)
    }

    /// Whether the server's bytes no longer matter, as they would in a tunnel.
    pub fn needs_only_requests(&self) -> bool {
        self.has_claim && matches!(self.protocol.sides[0].parser, Parser::Http(_) | Parser::Http2)
    }

    pub fn encode(&self) -> ArrayVec<u8, { 4 + ProtocolState::BYTES_MAX }> {
        let mut bytes = ArrayVec::new();
        bytes.extend([
            FORMAT,
            u8::from(self.has_claim) + u8::from(self.is_named),
            self.is_done.into(),
            self.datagrams,
        ]);
        self.protocol.encode(&mut bytes);
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[FORMAT, claim, done, datagrams], mut rest) = bytes.split_first_chunk()? else {
            return None;
        };
        let protocol = ProtocolState::decode(&mut rest)?;
        Some(Self {
            protocol,
            has_claim: claim > 0,
            is_named: claim > 1,
            is_done: done == 1,
            datagrams,
        })
    }

    /// Reads a new line `Host` in an unfinished head, so that a denied server gets no later field.
    fn early_claim(&self, arrival: &Arrival, stream: &mut dyn Stream) -> Option<Claim> {
        let client = &self.protocol.sides[0];
        let is_in_head = matches!(client.parser, Parser::Http(Http { phase: Phase::Fields, .. }));
        if !is_in_head || arrival.ordered.is_empty() {
            return None;
        }
        let context = arrival.ordered.start.saturating_sub(HOST_LINE_BYTES_MAX);
        let from = context.max(client.cursor.start()).max(arrival.run.start);
        let to = arrival.ordered.end.min(from + STREAM_READ_BYTES_MAX as u64);
        // The first line is the start line, or a part of another one.
        let lines = stream.bytes(from.min(to)..to).split_inclusive(|it| *it == b'\n').skip(1);
        let mut fields = lines.filter_map(|it| it.strip_suffix(b"\n")?.split_at_checked(5));
        let host = fields.find(|it| it.0.eq_ignore_ascii_case(b"host:"))?.1.trim_ascii();
        (!host.is_empty()).then(|| Claim::of_host(host))
    }

    /// Notes a protocol without names. Returns whether the first claim is overdue.
    fn review_stream(&mut self, direction: Direction, bytes: u64) -> bool {
        let client = &self.protocol.sides[0];
        let is_detected = client.parser != Parser::default();
        let has_names = matches!(
            self.application(),
            Some(Application::Http | Application::Http2 | Application::Tls)
        );
        // A server that speaks first may never get an answer.
        let is_one_way = direction == Direction::ToClient && bytes > SERVER_BYTES_MAX;
        self.is_done |= (is_detected || is_one_way) && !has_names && !self.is_named;
        match direction {
            Direction::ToServer if has_names => bytes > CLIENT_BYTES_MAX,
            Direction::ToServer => is_detected || bytes >= PROBE_BYTES_MAX as u64,
            Direction::ToClient if client.parser == Parser::Http2 => bytes > CLIENT_BYTES_MAX,
            Direction::ToClient => bytes > if has_names { SERVER_BYTES_MAX } else { 0 },
        }
    }

    fn review_datagram(&mut self, packet: &Packet<'_>) -> bool {
        let is_quic = self.application() == Some(Application::Quic);
        let is_of_client = packet.direction == Direction::ToServer && packet.is_established;
        self.datagrams = self.datagrams.saturating_add((!self.is_named).into());
        if !is_quic {
            let may_negotiate = Answer::from(self.datagrams <= NEGOTIATION_DATAGRAMS_MAX);
            let negotiates = quic::negotiates(packet.payload, packet.direction).min(may_negotiate);
            self.is_done |= negotiates == Answer::No;
            return negotiates != Answer::Yes;
        }
        let is_overdue = self.datagrams > DATAGRAMS_MAX;
        self.is_done |=
            (self.is_named || is_overdue) && is_of_client && quic::is_after_hellos(packet.payload);
        is_overdue
    }
}

/// The memory of one thread.
pub struct DomainFinder(ProtocolScratch);

impl Default for DomainFinder {
    fn default() -> Self {
        Self(ProtocolScratch { reads_answers: true, ..ProtocolScratch::new() })
    }
}

impl core::fmt::Debug for DomainFinder {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("DomainFinder").finish_non_exhaustive()
    }
}

impl DomainFinder {
    pub fn notes(&mut self) -> &mut Notes {
        &mut self.0.notes
    }

    /// Reads a datagram, or a segment with its stream.
    pub fn read(
        &mut self,
        state: &mut DomainState,
        packet: &Packet<'_>,
        stream: Option<(&Arrival, &mut dyn Stream)>,
        visit: &mut dyn FnMut(Sighting<'_>),
    ) {
        self.0.notes.begin();
        let is_of_client = packet.direction == Direction::ToServer;
        let DomainState { protocol, has_claim, is_named, is_done, .. } = state;
        let mut on_message = |message: &mut Message<'_>| {
            if !is_of_client {
                *is_done |= read_answer(message, visit) && *has_claim;
            } else if let Some(claim) = claim_in(message) {
                (*has_claim, *is_named) = (true, true);
                visit(Sighting::Claim(&claim));
            }
        };
        let is_overdue = match stream {
            Some((arrival, stream)) => {
                protocol.on_stream(&mut self.0, packet, arrival, stream, &mut on_message);
                if is_of_client && let Some(claim) = state.early_claim(arrival, stream) {
                    visit(Sighting::Claim(&claim));
                }
                state.review_stream(packet.direction, arrival.ordered.end)
            }
            None if packet.header.protocol == 17 => {
                protocol.on_datagram(&mut self.0, packet, &mut on_message);
                if quic::is_cut(packet.payload) {
                    self.0.limits.reach(Limit::TlsHello);
                }
                state.review_datagram(packet)
            }
            None => return,
        };
        if is_of_client && HIDING.iter().any(|it| self.0.limits.bits() >> *it as u32 & 1 == 1) {
            visit(Sighting::Claim(&Claim::Unclear));
        } else if is_overdue && !core::mem::replace(&mut state.has_claim, true) {
            visit(Sighting::Claim(&Claim::Nothing));
        }
    }
}

fn claim_in(message: &mut Message<'_>) -> Option<Claim> {
    match &message.content {
        Content::Hello { hello, .. } => Some(Claim::of_all(hello.names())),
        // Trailers of HTTP/2 have no method.
        Content::Http { piece: None, .. } if message.present & bit(Buffer::HttpMethod) != 0 => {
            Some(Claim::of_request(message))
        }
        _ => None,
    }
}

/// Reads a message of the server. Returns whether it accepts the client's hello.
fn read_answer(message: &Message<'_>, visit: &mut dyn FnMut(Sighting<'_>)) -> bool {
    if let Content::Dns { raw, .. } = message.content
        && let Some(domain) = &message.get(Buffer::DnsQuery, 0).and_then(Domain::new)
    {
        dns::addresses(raw, |address, ttl_s| visit(Sighting::Address { domain, address, ttl_s }));
    }
    let Content::Hello { hello, .. } = message.content else { return false };
    !hello.is_of_client() && !hello.asks_again
}
