//! The program's twin: the same decisions on the same memory, in Rust.
//!
//! Tests compare it with the program, the simulator runs it in the program's place, and `explain`
//! shows which of its checks fails. It knows only single segments, and counts only at entries.

pub(super) use super::doubt::Doubt;
use super::flow::{Flow, IpPacket};
use super::flow_map::{FlowMap, Found};
use super::gate::Gate;
use super::line::{Change, Line};
use super::memory::{HopWay, Memory};
use super::young_lines;
use crate::frame::{Frame, Wire};
use crate::packet::checksum::{Sum, update_at};
use crate::packet::headers::ethernet::{EthernetFrame, HEADER_BYTES as IP_AT};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::{ipv6, tcp, udp};
use crate::packet::integers::{get_array, get_u16, set_u16};
use crate::router::detours::MemberAddress;
use core::sync::atomic::Ordering;
use nearstate_store::mutant::AnyMutant;
use nearstate_store::{Tally, Time};

/// Extension headers of IPv6 behind which the program still finds the ports.
const EXTENSIONS_MAX: usize = 4;
/// Hop-by-hop options, routing and destination options. They have a field for their length.
const EXTENSIONS: [u8; 3] = [0, 43, 60];
const FRAGMENT_HEADER: u8 = 44;

/// A line that holds, and what it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cleared {
    pub(super) hop: HopWay,
    pub(super) is_detour: bool,
    /// Whether the entries stand under a replica lease.
    pub(super) is_at_replica: bool,
}

fn require(holds: bool, doubt: Doubt) -> Result<(), Doubt> {
    let mutant = match doubt {
        Doubt::Lease => Some(AnyMutant::KernelSkipsLease),
        Doubt::Stamp => Some(AnyMutant::KernelSkipsStamps),
        Doubt::Epoch => Some(AnyMutant::KernelSkipsEpoch),
        _ => None,
    };
    if holds || mutant.is_some_and(AnyMutant::is_present) { Ok(()) } else { Err(doubt) }
}

/// Checks everything that a line depends on, in the program's order.
pub(super) fn check(memory: &Memory, now: Time, line: &Line) -> Result<Cleared, Doubt> {
    let hop = memory.hop(line.pipe, line.hop).load();
    let deadline = Time(memory.deadline(line.pipe).load(Ordering::Acquire));
    require(memory.is_current(line), Doubt::Epoch)?;
    if let Some(Change::Detour(slot)) = line.change {
        require(now < deadline, Doubt::Deadline)?;
        let detour = memory.detours.detour(now, slot, line.side).ok_or(Doubt::Detour)?;
        // The frame returns to the link that has carried it.
        let hop =
            HopWay { mac: detour.to, wire: line.flow.wire, mtu: usize::MAX, is_from_node: true };
        return Ok(Cleared { hop, is_detour: true, is_at_replica: false });
    }
    let hop = hop.ok_or(Doubt::Hop)?;
    require(now < deadline, Doubt::Deadline)?;
    let mut is_at_replica = false;
    if let Some(first) = line.reads.spots.first() {
        let table = memory.export(line.reads.shard).ok_or(Doubt::Lease)?;
        require(now < table.lease_end(), Doubt::Lease)?;
        require(line.reads.spots.iter().all(|spot| table.stands(*spot)), Doubt::Stamp)?;
        require(table.holds(first.slot()), Doubt::Slot)?;
        is_at_replica = table.is_replica_lease();
    }
    Ok(Cleared { hop, is_detour: false, is_at_replica })
}

/// Does to a frame what the program does, and returns the wire that it leaves by. As in the kernel,
/// the tag is not in the frame. After an error the frame is unchanged.
pub(super) fn forward(
    memory: &Memory,
    now: Time,
    wire: Wire,
    frame: &mut Frame,
) -> Result<Wire, Doubt> {
    let own @ [_, node_mac] = memory.macs(wire.link());
    let packet = IpPacket::of(frame).ok_or(Doubt::NoLine)?;
    let header = EthernetFrame::new_unchecked(frame.as_slice());
    require(own.contains(&header.destination()), Doubt::NoLine)?;
    let is_v6 = packet.is_v6;
    let hops = packet.ip[if is_v6 { ipv6::field::HOP_LIMIT } else { ipv4::field::TTL }];
    let is_routed = hops > 1 && !own.contains(&header.source());
    let sender = MemberAddress { side: frame.side, mac: header.source() };
    let is_detoured = header.destination() == node_mac && memory.detours.is_member(sender);
    let Cleared { hop, is_detour, .. } =
        translate(memory, now, frame, Arrived { wire, is_routed, is_detoured })?;
    let source = memory.macs(hop.wire.link())[usize::from(hop.is_from_node)];
    if is_detour {
        // The owner takes the hop.
    } else if is_v6 {
        frame.bytes[IP_AT + ipv6::field::HOP_LIMIT] -= 1;
    } else {
        Ipv4Packet::new_unchecked(&mut frame.bytes[IP_AT..]).take_hop();
    }
    let mut header = EthernetFrame::new_unchecked(frame.as_mut_slice());
    header.set_destination(hop.mac);
    header.set_source(source);
    Ok(hop.wire)
}

/// What a router knows about a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrived {
    pub(super) wire: Wire,
    /// Whether it would forward the frame.
    pub(super) is_routed: bool,
    /// Whether another member has sent the frame.
    pub(super) is_detoured: bool,
}

/// Does the chain's part of the program.
pub(super) fn translate(
    memory: &Memory,
    now: Time,
    frame: &mut Frame,
    Arrived { wire, is_routed, is_detoured }: Arrived,
) -> Result<Cleared, Doubt> {
    let packet = IpPacket::of(frame).ok_or(Doubt::NoLine)?.at(wire);
    let is_usual = has_usual_header(&packet);
    let flow = if is_usual { Some(packet.flow()) } else { flow_of_unusual(&packet) };
    let flow = flow.ok_or(Doubt::NoLine)?;
    let map = FlowMap(memory);
    let Found { place, line } = map.find(map.home_of(&flow), &flow).ok_or(Doubt::NoLine)?;
    if !(is_routed && is_usual && is_plain_or_fin(&packet)) || has_fin(&packet) && !line.is_young {
        place.set_gate(Gate::Closed);
        return Err(Doubt::NotPlain);
    }
    let fingerprint = packet.fingerprint(0);
    let cleared = require(place.gate() == Gate::Open, Doubt::Gate).and_then(|()| {
        let cleared = check(memory, now, &line)?;
        require(!(cleared.is_detour && is_detoured), Doubt::Detour)?;
        require(packet.ip.len() <= cleared.hop.mtu, Doubt::TooLong)?;
        if line.is_young {
            young_lines::note(memory, place, has_fin(&packet));
        }
        require(note_seen(memory, now, &line, Tally::packet(frame.len)), Doubt::Stamp)?;
        Ok(cleared)
    });
    let next_number = if flow.is_tcp() { fingerprint.next_number() } else { 0 };
    place.set_recent(next_number, cleared.is_ok().then_some(now));
    if cleared.is_err() {
        place.set_gate(if has_fin(&packet) { Gate::Closed } else { Gate::Behind(fingerprint) });
        return cleared;
    }
    if let Some(Change::Detour(_)) = line.change {
        return cleared;
    }
    memory.hop(line.pipe, line.hop).is_used.store(1, Ordering::Relaxed);
    if line.change.is_some() {
        let addresses_at = packet.addresses_at();
        let ip = &mut frame.as_mut_slice()[IP_AT..];
        rewrite(ip, addresses_at, &flow, &Change::apply(line.change, flow));
    }
    frame.side = line.side.opposite();
    cleared
}

fn note_seen(memory: &Memory, now: Time, line: &Line, tally: Tally) -> bool {
    let reads = &line.reads;
    let mut kept = reads.spots.iter().enumerate().filter(|(at, _)| reads.alive >> at & 1 == 1);
    let table = memory.export(reads.shard);
    kept.all(|(_, spot)| table.is_some_and(|table| table.note_seen(*spot, now, tally)))
}

pub(super) fn has_usual_header(packet: &IpPacket<'_>) -> bool {
    match packet.is_v6 {
        true => {
            packet.ip[0] >> 4 == 6 && matches!(packet.protocol(), tcp::PROTOCOL | udp::PROTOCOL)
        }
        false => packet.ip[0] == 0x45 && fragment_word(packet) & 0x3fff == 0,
    }
}

fn fragment_word(packet: &IpPacket<'_>) -> u16 {
    Ipv4Packet::new_unchecked(packet.ip).flags_offset()
}

/// Returns the flow of a first fragment, or of a packet with IP options or extension headers.
fn flow_of_unusual(packet: &IpPacket<'_>) -> Option<Flow> {
    let mut protocol = packet.protocol();
    let mut at =
        if packet.is_v6 { ipv6::HEADER_BYTES } else { usize::from(packet.ip[0] & 0xf) * 4 };
    if !packet.is_v6 && fragment_word(packet) & ipv4::OFFSET_MASK != 0 {
        return None;
    }
    for _ in 0..if packet.is_v6 { EXTENSIONS_MAX } else { 0 } {
        let [next, length, high, low] = *packet.ip.get(at..)?.first_chunk()?;
        at += match protocol {
            FRAGMENT_HEADER => (u16::from_be_bytes([high, low]) >> 3 == 0).then_some(8)?,
            _ if EXTENSIONS.contains(&protocol) => 8 + usize::from(length) * 8,
            _ => break,
        };
        protocol = next;
    }
    Some(packet.flow_with(protocol, *packet.ip.get(at..)?.first_chunk()?))
}

pub(super) fn is_plain(packet: &IpPacket<'_>) -> bool {
    is_plain_or_fin(packet) && !has_fin(packet)
}

/// The packet must have passed [`is_plain_or_fin`].
fn has_fin(packet: &IpPacket<'_>) -> bool {
    packet.protocol() == tcp::PROTOCOL
        && packet.transport()[tcp::field::FLAGS] & tcp::flags::FIN != 0
}

fn is_plain_or_fin(packet: &IpPacket<'_>) -> bool {
    let transport = packet.transport();
    let length = packet.length();
    let header_bytes = if packet.protocol() == tcp::PROTOCOL {
        plain_tcp_bytes(transport)
    } else {
        let has_checksum = get_u16(transport, udp::field::CHECKSUM) != 0;
        let fits =
            packet.ip_bytes() + usize::from(get_u16(transport, udp::field::LENGTH)) == length;
        (fits && (has_checksum || !packet.is_v6)).then_some(udp::HEADER_BYTES)
    };
    header_bytes
        .is_some_and(|bytes| (packet.ip_bytes() + bytes..=packet.ip.len()).contains(&length))
        && (packet.is_v6 || Sum::of(&packet.ip[..ipv4::HEADER_BYTES]).is_valid())
}

/// Returns the length of a TCP header without SYN and RST and with usual options.
fn plain_tcp_bytes(segment: &[u8]) -> Option<usize> {
    use tcp::flags::{ACK, RST, SYN};
    let bytes = usize::from(segment.get(tcp::field::OFFSET)? >> 4) * 4;
    let options = match segment.get(tcp::HEADER_BYTES..bytes)? {
        // Two no-operations and a timestamp.
        [1, 1, 8, 10, behind @ ..] => behind.get(8..)?,
        all => all,
    };
    let is_usual = match options {
        // Two no-operations and a selective acknowledgement.
        [1, 1, 5, length, ..] => usize::from(*length) + 2 == options.len(),
        rest => rest.is_empty(),
    };
    (is_usual && segment[tcp::field::FLAGS] & (ACK | RST | SYN) == ACK).then_some(bytes)
}

/// Replaces the addresses and ports of a plain packet, and updates its checksums.
fn rewrite(ip: &mut [u8], addresses_at: usize, from: &Flow, to: &Flow) {
    let of_addresses = Sum::ZERO.change(&from.addresses, &to.addresses);
    let addresses = to.header_addresses();
    let (header, transport) = ip.split_at_mut(addresses_at + addresses.len());
    header[addresses_at..].copy_from_slice(addresses);
    if !to.is_v6 {
        update_at(header, ipv4::field::CHECKSUM, of_addresses);
    }
    transport[..to.ports.len()].copy_from_slice(&to.ports);
    let difference = of_addresses.change(&from.ports, &to.ports);
    if to.is_tcp() {
        update_at(transport, tcp::field::CHECKSUM, difference);
    } else if get_array(transport, udp::field::CHECKSUM) != [0; 2] {
        update_at(transport, udp::field::CHECKSUM, difference);
        if get_u16(transport, udp::field::CHECKSUM) == 0 {
            set_u16(transport, udp::field::CHECKSUM, 0xffff);
        }
    }
}
