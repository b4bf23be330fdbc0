//! Entry points for fuzz tests, with good inputs. No input may make one of them panic.

use super::{BGP_PORT, Speaker};
use crate::bgp::{self, Dialect, Export, Kind, Notification, Open};
use crate::config::{Offer, PeerConfig, SpeakerConfig};
use crate::fib::FibWriter;
use crate::neighbour::{Family, LinkId, Neighbour};
use crate::policy::{Announce, Community};
use crate::report::RouteQuery;
use crate::tcp::{ACK, Ends, Header, Outgoing, SYN, Segment};
use crate::time::Instant;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

const OWN_AS: u32 = 65001;
const OWN: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const PEER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const PEER_AS: u32 = 65002;
/// A session without long AS numbers needs an AS4_PATH for this one.
const PATH_AS: u32 = 4_200_000_002;

/// A passive speaker, and a peer that sends it whatever it is told to.
pub(super) struct Script {
    pub(super) speaker: Speaker,
    pub(super) now: Instant,
    /// The header of the peer's next segment.
    pub(super) header: Header,
    /// The stream that the speaker has sent.
    pub(super) heard: Vec<u8>,
}

impl Script {
    pub(super) fn config() -> SpeakerConfig {
        let neighbour = Neighbour { link: LinkId(0), address: PEER.into() };
        let mut peer = PeerConfig::new(neighbour, PEER_AS, OWN.into());
        peer.is_passive = true;
        peer.families = Family::UNICAST.to_vec();
        peer.accept = "all".parse().into_iter().collect();
        peer.announce = vec![Announce::Pools];
        SpeakerConfig { peers: vec![peer], ..SpeakerConfig::new(OWN_AS, OWN) }
    }

    pub(super) fn open() -> Open {
        Open {
            asn: PEER_AS,
            hold_time_s: 9,
            router_id: PEER,
            families: Family::UNICAST.to_vec(),
            has_long_as: true,
            has_refresh: true,
            has_extended_next_hop: true,
            restart: None,
        }
    }

    /// Does the handshake of TCP. The peer's numbers wrap soon.
    pub(super) fn connected() -> Self {
        let now = Instant(1);
        let mut speaker = Speaker::new(Self::config(), FibWriter::new(), 1, now);
        speaker.set_offer(now, Offer { can_forward: true, ..Offer::default() });
        let header =
            Header { sequence: u32::MAX - 99, flags: SYN, window: 9999, ..Header::default() };
        let mut script = Self { speaker, now, header, heard: Vec::new() };
        script.connect();
        script
    }

    pub(super) fn connect(&mut self) {
        self.header.flags = SYN;
        self.send(&[]);
        self.header.sequence += 1;
        self.header.flags = ACK;
        self.send(&[]);
    }

    pub(super) fn established(open: &Open) -> Self {
        let mut script = Self::connected();
        script.send(&[open.to_message(), bgp::message(Kind::Keepalive, &[])].concat());
        script
    }

    pub(super) fn packet(header: Header, payload: &[u8]) -> Vec<u8> {
        let ends = Ends { local: (PEER, 50_000).into(), remote: (OWN, BGP_PORT).into() };
        let mut packet = Vec::new();
        Outgoing { ends, header, payload: payload.to_vec() }.write(None, &mut packet);
        packet
    }

    pub(super) fn send(&mut self, stream: &[u8]) {
        for payload in stream.chunks(1400).chain(stream.is_empty().then_some(stream)) {
            self.speaker.on_packet(self.now, LinkId(0), &Self::packet(self.header, payload));
            self.header.sequence = self.header.sequence.wrapping_add(payload.len() as u32);
            self.wait(Duration::ZERO);
        }
    }

    /// Lets time pass, and returns the headers that the speaker sends then.
    pub(super) fn wait(&mut self, time: Duration) -> Vec<Header> {
        self.now = self.now + time;
        self.speaker.poll(self.now);
        let mut packet = Vec::new();
        let mut headers = Vec::new();
        while self.speaker.poll_packet(self.now, &mut packet).is_some() {
            let Segment { header, payload, .. } = Segment::parse(&packet).expect("it is our own");
            if header.has(SYN) {
                self.header.acknowledged = header.sequence.wrapping_add(1);
            } else if header.sequence == self.header.acknowledged && self.header.window > 0 {
                self.header.acknowledged = header.sequence.wrapping_add(payload.len() as u32);
                self.heard.extend(payload);
            }
            headers.push(header);
        }
        headers
    }

    /// Reads the reports, ends the session, and checks that no route stays.
    fn finish(mut self) {
        let routes = self.speaker.routes(&RouteQuery::new(usize::MAX));
        assert_eq!(routes.len() as u64, self.speaker.route_count());
        self.wait(Duration::from_secs(1));
        self.speaker.shut_down(self.now);
        while self.speaker.next_deadline().is_some() {
            self.wait(Duration::from_secs(1));
        }
        assert!(self.speaker.is_closed() && self.speaker.routes(&RouteQuery::new(1)).is_empty());
    }
}

/// Passes bytes to a speaker as the stream of a new connection, from the OPEN on.
///
/// Returns true if they establish a session.
pub fn stream(bytes: &[u8]) -> bool {
    let mut script = Script::connected();
    script.send(bytes);
    let sessions = script.speaker.peers(script.now)[0].counts["sessions-established"];
    script.finish();
    sessions > 0
}

/// Returns good inputs for [`stream`], each with a name.
pub fn streams() -> Vec<(&'static str, Vec<u8>)> {
    let mut config = Script::config().peers.remove(0);
    config.local = PEER.into();
    config.next_hop_link_local = Some(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 2));
    config.communities = vec![Community::Standard(7), Community::Large([1, 2, 3])];
    config.med = Some(5);
    let stream = |has_long_as| {
        let mut bytes = Open { has_long_as, ..Script::open() }.to_message();
        bytes.extend(bgp::message(Kind::Keepalive, &[]));
        for address in [IpAddr::from([198, 51, 100, 0]), [0x2001, 0xdb8, 0, 0, 0, 0, 0, 0].into()] {
            let prefixes = [24, 32].map(|length| ipnet::IpNet::new_assert(address, length).trunc());
            let (family, dialect) = (
                Family::of(address),
                Dialect { has_long_as, is_internal: false, is_of_edge: false },
            );
            let export =
                Export::new(PATH_AS, &config, dialect, family, false, &crate::policy::NO_ACTIONS);
            bytes.extend(export.iter().flat_map(|export| export.announcement(&prefixes)));
            bytes.extend(bgp::withdrawal(family, &prefixes[1..]));
            bytes.extend(bgp::route_refresh(family));
        }
        bytes
    };
    let goodbye = Notification::SHUTDOWN.with_text("goodbye").to_message();
    vec![
        ("routes", stream(true)),
        ("shutdown", [stream(true), goodbye].concat()),
        ("short-as", stream(false)),
    ]
}

/// Passes bytes to a speaker as an IP packet from the peer of an established session.
///
/// Returns true if they are a TCP segment.
pub fn packet(bytes: &[u8]) -> bool {
    let mut script = Script::established(&Script::open());
    script.speaker.on_packet(script.now, LinkId(0), bytes);
    script.send(&bgp::message(Kind::Keepalive, &[]));
    script.finish();
    Segment::parse(bytes).is_some()
}

/// Returns good inputs for [`packet`], each with a name.
pub fn packets() -> Vec<(&'static str, Vec<u8>)> {
    let header = Script::established(&Script::open()).header;
    let early = Header { sequence: header.sequence.wrapping_add(19), ..header };
    let syn = Header { flags: SYN, mss: Some(1460), scale: Some(7), ..header };
    let payload = bgp::route_refresh(Family::Ipv4);
    vec![
        ("data", Script::packet(header, &payload)),
        ("early", Script::packet(early, &payload)),
        ("syn", Script::packet(syn, &[])),
    ]
}
