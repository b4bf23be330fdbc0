//! IPv6 router advertisements (RFC 4861 section 6.2).
//!
//! The active node sends them from the shared addresses, so hosts see one router. A node that ends
//! sends no last advertisement, because the router stays.
//!
//! An unnumbered BGP peer learns its neighbour from advertisements. So on a link with such a peer
//! and no hosts, each node sends them from its own addresses.

use crate::config::router::{Advertisements, MTU_MIN, RouterSide};
use crate::frame::{AttachmentId, Frame, FramePool};
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::neighbour;
use crate::packet::prefix::Prefix;
use crate::router::election::Duty;
use crate::router::errors::{fill_checksum_v6, is_checksum_right_v6};
use crate::router::interface::Interface;
use crate::router::layout::Layout;
use crate::router::neighbours::Station;
use crate::router::{Arrival, Output, Vrf, link_local, messages};
use core::net::Ipv6Addr;
use nearstate_store::{Address, Time};

pub(in crate::router) const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);
const SOLICITATION: u8 = 133;
const ADVERTISEMENT: u8 = 134;
const SOLICITATION_BYTES_MIN: usize = 8;

const OPTION_SOURCE_MAC: u8 = 1;
const OPTION_PREFIX: u8 = 3;
const OPTION_MTU: u8 = 5;
const OPTION_DNS: u8 = 25;
const OPTION_SEARCH: u8 = 31;
const OPTION_NAT64: u8 = 38;

const ON_LINK: u8 = 0x80;
const AUTONOMOUS: u8 = 0x40;
/// Lifetimes of a prefix. A host that misses a change of the prefix recovers soon (RFC 9096).
const VALID_S: u32 = 5400;
const PREFERRED_S: u32 = 2700;
/// The first advertisements after a change come at most this far apart.
const FIRST_INTERVAL_MS: u64 = 16_000;
const FIRST_ADVERTISEMENTS: u8 = 3;
/// Removed prefixes that an advertisement names.
const FORMER_MAX: usize = 8;
const PEER_INTERVAL_S: u16 = 4;
const INTERVAL_MS_MIN: u64 = 3000;

/// The advertisement of an attachment.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::router) struct Advertisement {
    /// The ICMPv6 message without its checksum.
    message: Vec<u8>,
    /// The router's Ethernet address, and whether that is the node's own.
    mac: MacAddress,
    is_of_node: bool,
    prefixes: Vec<Prefix>,
    /// Whether the attachment has no advertisements any longer.
    is_last: bool,
    /// The prefixes that reloads have removed. Hosts are told to give them up.
    former: Vec<Prefix>,
    config: Advertisements,
    interval_ms: u64,
}

/// Appends an option, padded to its unit of eight bytes.
fn push_option(message: &mut Vec<u8>, kind: u8, parts: &[&[u8]]) {
    let body = parts.concat();
    let units = (2 + body.len()).div_ceil(8);
    let end = message.len() + 8 * units;
    message.extend([kind, units as u8]);
    message.extend(body);
    message.resize(end, 0);
}

fn push_prefix(message: &mut Vec<u8>, prefix: &Prefix, flags: u8, lifetimes_s: [u32; 2]) {
    let first = Address::from(prefix.address()).octets();
    let [valid, preferred] = lifetimes_s.map(u32::to_be_bytes);
    let parts: [&[u8]; 5] = [&[prefix.length(), flags], &valid, &preferred, &[0; 4], &first];
    push_option(message, OPTION_PREFIX, &parts);
}

/// Appends the options of RFC 8106 and RFC 8781.
fn push_services(message: &mut Vec<u8>, config: &Advertisements, lifetime_s: u16) {
    let lifetime = u32::from(lifetime_s).to_be_bytes();
    if !config.dns.is_empty() {
        let servers: Vec<u8> = config.dns.iter().flat_map(Ipv6Addr::octets).collect();
        push_option(message, OPTION_DNS, &[&[0; 2], &lifetime, &servers]);
    }
    if !config.search.is_empty() {
        let mut names = Vec::new();
        for domain in &config.search {
            for label in domain.trim_end_matches('.').split('.').chain([""]) {
                names.push(label.len() as u8);
                names.extend(label.bytes());
            }
        }
        push_option(message, OPTION_SEARCH, &[&[0; 2], &lifetime, &names]);
    }
    if let Some((prefix, code)) = config.nat64_prefix.zip(config.nat64_code()) {
        let word = lifetime_s.next_multiple_of(8) | code;
        let first = Address::from(prefix.address()).octets();
        push_option(message, OPTION_NAT64, &[&word.to_be_bytes(), &first[..12]]);
    }
}

/// Tells the hosts to give up the services that a reload has removed, if the message has room.
fn push_former_services(message: &mut Vec<u8>, before: &Advertisements, now: &Advertisements) {
    let mut former = before.clone();
    let length = message.len();
    former.dns.retain(|server| !now.dns.contains(server));
    former.search.retain(|domain| !now.search.contains(domain));
    former.nat64_prefix.take_if(|prefix| Some(*prefix) == now.nat64_prefix);
    push_services(message, &former, 0);
    if ipv6::HEADER_BYTES + message.len() > MTU_MIN {
        message.truncate(length);
    }
}

impl Advertisement {
    /// Returns the advertisement by which BGP peers find a node, unless hosts need the usual one.
    pub(in crate::router) fn for_peers(on: &RouterSide, node_mac: MacAddress) -> Option<Self> {
        if on.serves_hosts() {
            return None;
        }
        let bare = Advertisements {
            prefixes: Some(Vec::new()),
            lifetime_s: 0,
            interval_s: PEER_INTERVAL_S,
            ..<_>::default()
        };
        let on =
            RouterSide { advertisements: on.advertisements.clone().or(Some(bare)), ..on.clone() };
        Some(Self { is_of_node: true, ..Self::new(&on, node_mac, None)? })
    }

    /// Returns the advertisement of an attachment, if it has one.
    pub(in crate::router) fn new(
        on: &RouterSide,
        mac: MacAddress,
        before: Option<&Self>,
    ) -> Option<Self> {
        // Until the next reload, a router that has stopped advertising says so to the hosts.
        let last = Advertisements { prefixes: Some(Vec::new()), lifetime_s: 0, ..<_>::default() };
        let config = on
            .advertisements
            .as_ref()
            .or(before.filter(|it| !it.is_last && !it.is_of_node).map(|_| &last))?;
        let prefixes = config.prefixes_on(on);
        let earlier = before.iter().flat_map(|it| it.prefixes.iter().chain(&it.former));
        let former: Vec<Prefix> =
            earlier.filter(|old| !prefixes.contains(old)).take(FORMER_MAX).copied().collect();
        let flags = u8::from(config.managed) << 7 | u8::from(config.other) << 6;
        let mut message = vec![ADVERTISEMENT, 0, 0, 0, crate::router::errors::TTL, flags];
        message.extend(config.lifetime_s.to_be_bytes());
        // Hosts keep their own times for reachability and retransmission.
        message.extend([0; 8]);
        push_option(&mut message, OPTION_SOURCE_MAC, &[&mac.0]);
        if let Some(mtu) = on.mtu {
            push_option(&mut message, OPTION_MTU, &[&[0; 2], &(mtu as u32).to_be_bytes()]);
        }
        let flags_of = |prefix: &Prefix| match prefix.length() == 64 && !config.managed {
            true => ON_LINK | AUTONOMOUS,
            false => ON_LINK,
        };
        let preferred_s = PREFERRED_S.max(config.lifetime_s.into());
        let lifetimes_s = [VALID_S.max(2 * preferred_s), preferred_s];
        prefixes.iter().for_each(|it| push_prefix(&mut message, it, flags_of(it), lifetimes_s));
        former.iter().for_each(|it| push_prefix(&mut message, it, flags_of(it), [0; 2]));
        push_services(&mut message, config, (3 * config.interval_s).max(config.lifetime_s));
        before.iter().for_each(|it| push_former_services(&mut message, &it.config, config));
        let is_last = on.advertisements.is_none();
        Some(Self {
            message,
            mac,
            is_of_node: false,
            prefixes,
            is_last,
            former,
            config: config.clone(),
            interval_ms: u64::from(config.interval_s) * 1000,
        })
    }

    fn write(&self, frame: &mut Frame, macs: Ends<MacAddress>, to: Ipv6Addr) {
        messages::write_ethernet_header(frame, macs, ethernet::TYPE_IPV6);
        frame.len = (IP_AT + ipv6::HEADER_BYTES + self.message.len()) as u16;
        let bytes = &mut frame.as_mut_slice()[IP_AT..];
        let ends = Ends { source: link_local(self.mac).octets().into(), destination: to };
        messages::write_ipv6_header(bytes, ends, ipv6::PROTOCOL_ICMPV6);
        bytes[ipv6::HEADER_BYTES..].copy_from_slice(&self.message);
        fill_checksum_v6(bytes);
    }
}

#[derive(Clone, Copy, Debug)]
struct Timer {
    attachment: AttachmentId,
    due_at: Time,
    first_left: u8,
}

/// When a router sends its next advertisements.
#[derive(Debug, Default)]
pub(super) struct Advertising {
    timers: Vec<Timer>,
    due_at: Option<Time>,
    random: u64,
}

fn advertisement(layout: &Layout, id: AttachmentId) -> Option<&Advertisement> {
    layout.attachment(id)?.advertisement.as_ref()
}

impl Advertising {
    pub(in crate::router) fn new(seed: u64) -> Self {
        Self { random: seed, ..Self::default() }
    }

    /// Keeps the timers of unchanged advertisements. The others are due at once.
    pub(in crate::router) fn adopt(&mut self, before: &Layout, layout: &Layout) {
        let timer = |attachment| {
            let known = self.timers.iter().find(|timer| timer.attachment == attachment);
            let is_same = advertisement(before, attachment) == advertisement(layout, attachment);
            let new = Timer { attachment, due_at: Time(0), first_left: FIRST_ADVERTISEMENTS };
            known.copied().filter(|_| is_same).unwrap_or(new)
        };
        let advertised = layout.ids().filter(|id| advertisement(layout, *id).is_some());
        self.timers = advertised.map(timer).collect();
        self.due_at = self.timers.iter().map(|timer| timer.due_at).min();
    }

    /// Repeats the first advertisements, because the hosts may have missed those before.
    pub(super) fn begin_again(&mut self) {
        for timer in self.timers.iter_mut().filter(|timer| timer.first_left == 0) {
            (timer.due_at, timer.first_left) = (Time(0), FIRST_ADVERTISEMENTS);
            self.due_at = Some(Time(0));
        }
    }

    #[inline]
    pub(in crate::router) const fn next_deadline(&self) -> Option<Time> {
        self.due_at
    }

    /// Returns an attachment that is due, and plans its next advertisement.
    fn next_due(&mut self, now: Time, layout: &Layout) -> Option<AttachmentId> {
        self.due_at.filter(|at| *at <= now)?;
        let timer = self.timers.iter_mut().find(|timer| timer.due_at <= now)?;
        let attachment = timer.attachment;
        let longest_ms =
            advertisement(layout, attachment).map_or(FIRST_INTERVAL_MS, |it| it.interval_ms);
        let shortest_ms = (longest_ms / 3).max(INTERVAL_MS_MIN);
        self.random = self.random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        let drawn_ms =
            shortest_ms + (self.random >> 32) % (longest_ms.saturating_sub(shortest_ms) + 1);
        timer.first_left = timer.first_left.saturating_sub(1);
        let pause_ms =
            if timer.first_left > 0 { drawn_ms.min(FIRST_INTERVAL_MS) } else { drawn_ms };
        timer.due_at = now.plus_ms(pause_ms);
        self.due_at = self.timers.iter().map(|timer| timer.due_at).min();
        Some(attachment)
    }
}

impl Vrf {
    /// Sends the advertisements that are due.
    pub(super) fn advertise(&mut self, now: Time, pool: &mut FramePool) {
        while self.has_room(pool)
            && let Some(id) = self.advertising.next_due(now, &self.layout)
        {
            let Interface { source_mac, duty, .. } = *self.interface(id);
            let is_silent = self.presence.is_hidden() || self.is_muted || duty == Duty::Backup;
            let message = advertisement(&self.layout, id).filter(|it| it.is_of_node || !is_silent);
            let Some(message) = message.filter(|_| !self.is_standby) else { continue };
            let Some(mut frame) = self.take_frame(id, pool) else { continue };
            let all = neighbour::ALL_NODES;
            let source = if message.is_of_node { message.mac } else { source_mac };
            message.write(&mut frame, Ends { source, destination: neighbour::group_mac(all) }, all);
            self.output.push_back(Output::Send(frame, Time(u64::MAX)));
        }
    }

    /// Answers a router solicitation, and notes the advertisement of a possible BGP peer. Returns
    /// `None` for other frames, and on an attachment without advertisements.
    pub(super) fn on_router_message(&mut self, now: Time, frame: &mut Frame) -> Option<Arrival> {
        let id = self.interface_of(frame).id;
        let message = advertisement(&self.layout, id)?;
        let packet = Ipv6Packet::new_checked(&frame.as_slice()[IP_AT..]).ok()?;
        let is_of_peer = message.is_of_node && packet.payload().starts_with(&[ADVERTISEMENT, 0]);
        let is_valid = packet.next_header() == ipv6::PROTOCOL_ICMPV6
            && packet.hop_limit() == neighbour::HOP_LIMIT
            && packet.payload().len() >= SOLICITATION_BYTES_MIN
            && (is_of_peer || packet.payload().starts_with(&[SOLICITATION, 0]))
            && is_checksum_right_v6(&packet);
        let host = is_valid.then(|| packet.source())?;
        if is_of_peer {
            self.note_router(Station::new(id, Address::from_octets(host.octets())));
            return Some(Arrival::Taken);
        }
        let sender = EthernetFrame::new_unchecked(frame.as_slice()).source();
        // All link-local addresses have one /64, so the limit counts by the Ethernet address.
        let [.., a, b, c, d] = sender.0;
        let is_wanted = !self.presence.is_hidden() && !sender.is_group() && !host.is_multicast();
        if !is_wanted || !self.error_limit.allows(now, &Address::v4([a, b, c, d]), 0) {
            return Some(Arrival::Taken);
        }
        // The answer goes only to this host, so it wakes no other one (RFC 7772, RFC 6085).
        let to = if host.is_unspecified() { neighbour::ALL_NODES } else { host };
        let macs = Ends { source: message.mac, destination: sender };
        Some(self.answer(frame, message.mac, |frame| message.write(frame, macs, to)))
    }
}
