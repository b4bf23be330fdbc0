//! An entry of the flow cache: the key of a flow, the state that its decision depends on, and the
//! changes to its frames.
//!
//! An entry fills one cache line, of little-endian words:
//!
//! ```text
//! word  0          1                         2, 3, 4         5, low half of 6
//!       addresses  ports, protocol, side,    stamps of the   their cells
//!                  group of the first key    entries, or 0
//!
//!       high half of 6   7
//!       new address      new port, changes of the checksums, form
//! ```
//!
//! A flow with IPv6 on either side, or with two new ends, has a second line: its `Addresses`. The
//! high half of word 6 then holds both new ports. If packets arrive as IPv6, word 0 is only a hash,
//! and the second line confirms the key.
//!
//! For a TCP connection the entry also holds the sequence number of the sender's next segment, in
//! the place of the third cell. It tells a genuine reset from a forged one. This is soft state of
//! one pipe: a pipe that has not seen the direction lately accepts any reset. The next segment
//! corrects the effect of a forged one ([`crate::functions::nat::mapping_life`]).
//!
//! The `Ticket` of a limited flow takes the place of the third stamp.

use crate::extension::ticket::Ticket;
use crate::frame::{Frame, NOTES_AT};
use crate::packet::checksum::Sum;
use crate::packet::headers::{ipv4, ipv6, tcp, udp};
use crate::packet::integers::get_array;
use crate::packet::plain::{Plain, PlainV6};
use crate::packet::translation;
use crate::pipe::STAGES_MAX;
use crate::pipe::walk::{Counted, Purpose};
use arrayvec::ArrayVec;
use core::hint::cold_path;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::table::spot::SPOTS_MAX;
use nearstate_store::{Endpoint, Spot};

/// Words in a cache line.
const WORDS: usize = 8;

/// A line of the flow cache.
pub(super) type Line = [[u8; 8]; WORDS];

/// Source and destination address of a flow, before and after its translation. IPv4 addresses
/// fill the first eight bytes of their half.
pub(super) type Addresses = [[u8; 32]; 2];

/// Identifies a flow and the side that its packets come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CacheKey(pub(super) [u64; 2]);

/// Tells the cached flows of tenants, and of versions of their settings, apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheTag(pub u16);

impl CacheTag {
    /// The tag of the cluster's own chain.
    pub(crate) const NONE: Self = Self(0);
    /// The highest tag: seven bits of the protocol, and six that the key does not use.
    #[doc(hidden)]
    pub const LAST: Self = Self((1 << 13) - 1);
}

const _: () = assert!(tcp::PROTOCOL & 1 == 0 && udp::PROTOCOL & 1 == 1);

impl CacheKey {
    /// Returns the key for a tenant. The lowest bit alone tells the protocol of a plain packet.
    #[inline(always)]
    pub(super) const fn tagged(self, CacheTag(tag): CacheTag) -> Self {
        let Self([addresses, rest]) = self;
        Self([addresses, rest ^ ((tag as u64 & 0x7f) << 33 | (tag as u64 >> 7) << 42)])
    }

    /// The bits of the key in the second word. The other bits hold the key group.
    const BITS: u64 = (1 << 48) - 1;
    const IS_OUTSIDE: u32 = 40;
    const IS_V6: u64 = 1 << 41;

    #[inline(always)]
    fn new(side: Side, addresses: u64, ports: [u8; 4], protocol: u8) -> Self {
        let side = u64::from(side == Side::Outside) << Self::IS_OUTSIDE;
        Self([addresses, u64::from(u32::from_le_bytes(ports)) | u64::from(protocol) << 32 | side])
    }

    #[inline(always)]
    pub(super) fn of(side: Side, plain: &Plain<'_>) -> Self {
        Self::new(side, u64::from_le_bytes(plain.addresses), plain.ports, plain.protocol)
    }

    /// Returns the key of an IPv6 packet. The secret seed prevents senders from choosing flows with
    /// equal keys, which would replace each other.
    #[inline(always)]
    pub(super) fn of_v6(side: Side, plain: &PlainV6<'_>, seed: u64) -> Self {
        let [a, b, c, d] = plain.address_words();
        let other = seed.rotate_left(21);
        let hash = fold(a ^ seed, b ^ other) ^ fold(c ^ other, d ^ seed.rotate_left(42));
        let Self([hash, rest]) = Self::new(side, hash, plain.ports, plain.protocol);
        Self([hash, rest | Self::IS_V6])
    }

    /// Whether the packets arrive as IPv6.
    #[inline(always)]
    pub(super) const fn is_v6(self) -> bool {
        self.0[1] & Self::IS_V6 != 0
    }
}

/// Mixes two words.
#[inline(always)]
pub(super) const fn fold(a: u64, b: u64) -> u64 {
    let wide = a as u128 * b as u128;
    wide as u64 ^ (wide >> 64) as u64
}

/// The chain's decision for a packet, from which a cache entry is made.
pub(super) struct NewFlow<'a> {
    /// The group of the packet's first key in `flow_order`.
    pub(super) key_group: u16,
    /// The entries that the packet read, and their purposes.
    pub(super) entries: &'a [(Spot, Purpose)],
    /// The flow before the chain.
    pub(super) from: &'a FlowTuple,
    /// The flow after the chain.
    pub(super) to: &'a FlowTuple,
    /// For TCP: the sequence number after this segment.
    pub(super) next_number: Option<u32>,
}

/// An entry that is not in the flow cache yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewEntry {
    pub(super) key: CacheKey,
    pub(super) line: Line,
    pub(super) addresses: Option<Addresses>,
}

/// The lowest three bits of the 16-bit form: how frames change. The first four are for IPv4.
/// All from the fourth on have [`Addresses`].
const SAME: u64 = 0;
const NEW_SOURCE: u64 = 1;
const NEW_DESTINATION: u64 = 2;
const NEW_BOTH: u64 = 3;
const SAME_V6: u64 = 4;
const NEW_V6: u64 = 5;
const TO_V4: u64 = 6;
const TO_V6: u64 = 7;
/// The next bits of the form: the entries that packets keep alive, and the stages that read an
/// entry.
const ALIVE: u32 = 3;
const STAGES: u32 = ALIVE + SPOTS_MAX as u32;
/// The last bits of the form: whether the entry has a sequence number, and whether it is simple
/// ([`CachedFlow::simple_spot`]).
const NUMBERED: u32 = STAGES + STAGES_MAX as u32;
const SIMPLE: u32 = NUMBERED + 1;
/// The highest bits of the form: whether the line has a ticket, and whether the flow is watched.
const TICKET: u32 = 14;
const WATCHED: u32 = 15;
const _: () = assert!(SIMPLE < TICKET);
/// Positions in the last word: the new port, the changes of both checksums, and the form.
const PORT: u32 = 0;
const OF_HEADER: u32 = 16;
const OF_TRANSPORT: u32 = 32;
const FORM: u32 = 48;
/// The half of a word that holds the sequence number.
const LOW: u64 = u32::MAX as u64;

/// The change of a frame, as an entry holds it.
struct Change {
    kind: u64,
    /// The new IPv4 address, or both new ports.
    word: u32,
    /// The new port of an IPv4 flow.
    port: u16,
    addresses: Option<Addresses>,
}

impl Change {
    /// Returns `None` if the change does not fit into an entry.
    fn of(from: &FlowTuple, to: &FlowTuple) -> Option<Self> {
        let is_v4 = |tuple: &FlowTuple| tuple.source.ipv4().is_some();
        let kind = match (is_v4(from), is_v4(to)) {
            (true, true) if from.source != to.source && from.destination != to.destination => {
                NEW_BOTH
            }
            (true, true) => return Self::of_v4(from, to),
            (false, false) if from == to => SAME_V6,
            (false, false) => NEW_V6,
            (false, true) => TO_V4,
            (true, false) => TO_V6,
        };
        let addresses = Some([addresses_of(from), addresses_of(to)]);
        Some(Self { kind, word: u32::from_le_bytes(ports_of(to)), port: 0, addresses })
    }

    fn of_v4(from: &FlowTuple, to: &FlowTuple) -> Option<Self> {
        let (kind, end) = match (from.source == to.source, from.destination == to.destination) {
            (true, true) => (SAME, to.source),
            (false, _) => (NEW_SOURCE, to.source),
            (true, false) => (NEW_DESTINATION, to.destination),
        };
        let word = u32::from_le_bytes(end.ipv4()?.octets());
        Some(Self { kind, word, port: end.port.swap_bytes(), addresses: None })
    }
}

/// Returns both addresses as in an IP header, followed by zeros.
fn addresses_of(tuple: &FlowTuple) -> [u8; 32] {
    let mut both = [0; 32];
    let octets = |end: &Endpoint| end.address.octets();
    if let (Some(source), Some(destination)) = (tuple.source.ipv4(), tuple.destination.ipv4()) {
        both[..4].copy_from_slice(&source.octets());
        both[4..8].copy_from_slice(&destination.octets());
    } else {
        both[..16].copy_from_slice(&octets(&tuple.source));
        both[16..].copy_from_slice(&octets(&tuple.destination));
    }
    both
}

/// Returns both ports as in a transport header.
fn ports_of(tuple: &FlowTuple) -> [u8; 4] {
    (u32::from(tuple.source.port) << 16 | u32::from(tuple.destination.port)).to_be_bytes()
}

/// Returns the checksum differences of a translation: for an IPv4 header, and for the transport
/// header. Both are in the byte order of the frame.
fn checksum_differences(from: &FlowTuple, to: &FlowTuple) -> (u16, u16) {
    let addresses = Sum::ZERO.change(&addresses_of(from), &addresses_of(to));
    let all = addresses.change(&ports_of(from), &ports_of(to));
    let in_frame_order = |sum: Sum| u16::from_le_bytes(sum.fold().to_be_bytes());
    (in_frame_order(addresses), in_frame_order(all))
}

impl NewFlow<'_> {
    /// Encodes the cache entry for `key`. Returns `None` if the decision does not fit.
    pub(super) fn encode(&self, key: CacheKey) -> Option<NewEntry> {
        let Self { key_group, entries, from, to, next_number } = *self;
        let mut spots = [Spot::default(); SPOTS_MAX];
        let mut alive = 0;
        let mut counted = Counted::default();
        for (at, (spot, purpose)) in entries.iter().enumerate() {
            *spots.get_mut(at)? = *spot;
            alive |= u64::from(purpose.keeps_alive) << at;
            counted.note(*purpose);
        }
        let Change { kind, word, port, addresses } = Change::of(from, to)?;
        let (of_header, of_transport) = checksum_differences(from, to);
        let [a, b, c] = spots;
        // A third entry takes the place of the sequence number.
        let number = next_number.filter(|_| c == Spot::default());
        let form = kind
            | alive << ALIVE
            | u64::from(counted.0) << STAGES
            | u64::from(number.is_some()) << NUMBERED
            | u64::from(entries.len() == 1 && addresses.is_none()) << SIMPLE;
        let line = [
            key.0[0],
            key.0[1] | u64::from(key_group) << 48,
            a.stamp,
            b.stamp,
            c.stamp,
            u64::from(a.cell) | u64::from(b.cell) << 32,
            u64::from(number.unwrap_or(c.cell)) | u64::from(word) << 32,
            u64::from(port) << PORT
                | u64::from(of_header) << OF_HEADER
                | u64::from(of_transport) << OF_TRANSPORT
                | form << FORM,
        ];
        Some(NewEntry { key, line: line.map(u64::to_le_bytes), addresses })
    }
}

/// An entry in the flow cache. See the module documentation.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedFlow<'a>(pub(super) &'a Line);

impl CachedFlow<'_> {
    #[inline(always)]
    const fn word(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.0[at])
    }

    #[inline(always)]
    const fn form(&self) -> u64 {
        self.quarter(FORM) as u64
    }

    /// Returns 16 bits of the last word, by a load of their own.
    #[inline(always)]
    const fn quarter(&self, first_bit: u32) -> u16 {
        let at = first_bit as usize / 8;
        u16::from_le_bytes([self.0[7][at], self.0[7][at + 1]])
    }

    #[inline(always)]
    const fn kind(&self) -> u64 {
        self.form() & 7
    }

    /// Whether this is the entry of a key. For IPv6, [`CachedFlow::serves`] must confirm it.
    #[inline(always)]
    pub(super) const fn has_key(&self, key: CacheKey) -> bool {
        (self.word(0) ^ key.0[0]) | (self.word(1) ^ key.0[1]) << CacheKey::BITS.leading_zeros() == 0
    }

    /// Whether the entry has [`Addresses`].
    #[inline(always)]
    pub(super) const fn has_addresses(&self) -> bool {
        self.kind() >= NEW_BOTH
    }

    /// Whether packets leave with the other IP version.
    pub(super) const fn changes_version(&self) -> bool {
        matches!(self.kind(), TO_V4 | TO_V6)
    }

    /// Whether an entry with these addresses is that of a plain frame, and can rewrite it.
    #[inline(always)]
    pub(super) fn serves(&self, addresses: &Addresses, frame: &Frame, ip: u8) -> bool {
        let ip = usize::from(ip);
        if self.kind() != TO_V6 {
            return frame.bytes[ip + ipv6::field::SOURCE.start..][..32] == addresses[0]
                || self.kind() == NEW_BOTH;
        }
        // The chain computes a missing checksum, and drops a frame that would get too long.
        let checksum = get_array(&*frame.bytes, ip + ipv4::HEADER_BYTES + udp::field::CHECKSUM);
        (self.is_tcp() || checksum != [0; 2])
            && usize::from(frame.len) <= NOTES_AT - ipv6::HEADER_BYTES + ipv4::HEADER_BYTES
    }

    #[inline(always)]
    const fn is_tcp(&self) -> bool {
        let [_, _, _, _, protocol, ..] = self.0[1];
        protocol & 1 == tcp::PROTOCOL & 1
    }

    /// Returns the group of the flow's first key in `flow_order`.
    #[inline]
    pub(super) const fn key_group(&self) -> u16 {
        (self.word(1) >> 48) as u16
    }

    /// Returns the entry that the decision depends on, if there is exactly one. That is the usual
    /// case.
    #[inline]
    pub(super) const fn only_spot(&self) -> Option<Spot> {
        let is_one = self.word(2) != 0 && self.word(3) == 0;
        if is_one { Some(self.first_spot()) } else { None }
    }

    /// Does the same for a flow without [`Addresses`], by the test of one bit.
    #[inline(always)]
    pub(super) const fn simple_spot(&self) -> Option<Spot> {
        if self.form() >> SIMPLE & 1 == 1 { Some(self.first_spot()) } else { None }
    }

    #[inline(always)]
    const fn first_spot(&self) -> Spot {
        let [a, b, c, d, ..] = self.0[5];
        Spot { cell: u32::from_le_bytes([a, b, c, d]), stamp: self.word(2) }
    }

    /// Returns the entries that the decision depends on.
    #[inline]
    pub(super) fn spots(&self) -> ArrayVec<Spot, SPOTS_MAX> {
        let [_, _, a, b, c, cells, cell, _] = self.0.map(u64::from_le_bytes);
        let all = [(cells, a), (cells >> 32, b), (cell, c)];
        let mut spots = ArrayVec::from(all.map(|(cell, stamp)| Spot { cell: cell as u32, stamp }));
        let c = if self.ticket().is_some() { 0 } else { c };
        spots.truncate([a, b, c].into_iter().filter(|stamp| *stamp != 0).count());
        spots
    }

    /// Whether functions must see each packet of the flow.
    #[inline(always)]
    pub(super) const fn is_watched(&self) -> bool {
        self.form() >> WATCHED == 1
    }

    /// Returns the ticket of a watched flow that needs no notes.
    #[inline(always)]
    pub(super) const fn ticket(&self) -> Option<Ticket> {
        if self.form() >> TICKET & 1 == 1 { Some(Ticket(self.word(4))) } else { None }
    }

    /// Whether the cache entry has a sequence number.
    #[inline]
    pub(super) const fn is_numbered(&self) -> bool {
        self.form() >> NUMBERED & 1 == 1
    }

    /// Returns the sequence number of the sender's next segment, if it is known.
    pub(super) fn next_number(&self) -> Option<u32> {
        self.is_numbered().then_some(self.word(6) as u32)
    }

    /// Returns the entries that packets keep alive: bit `n` stands for entry `n`.
    #[inline]
    pub(super) const fn alive(&self) -> u8 {
        (self.form() >> ALIVE) as u8 & ((1 << SPOTS_MAX) - 1)
    }

    /// Returns the stages that count a packet of this flow.
    #[inline]
    pub(super) const fn counted(&self) -> Counted {
        Counted((self.form() >> STAGES) as u8 & ((1 << STAGES_MAX) - 1))
    }

    /// Rewrites a frame of this flow, with its IP header at `ip`. Has the same effect as
    /// [`crate::chain::Chain::rewrite`]. `addresses` returns those of the entry.
    #[inline(always)]
    pub(super) fn apply<'a>(
        &self,
        frame: &mut Frame,
        ip: u8,
        addresses: impl FnOnce() -> &'a Addresses,
    ) {
        let kind = self.kind();
        // 0 for the source, 1 for the destination.
        let end = kind.wrapping_sub(NEW_SOURCE) as usize;
        if end > 1 {
            cold_path();
            if !matches!(kind, SAME | SAME_V6) {
                self.apply_to_both(frame, ip, &addresses()[1]);
            }
            return;
        }
        // Both headers have the destination behind the source. So the direction needs no branch,
        // which the processor could not predict.
        let packet = &mut frame.bytes[usize::from(ip)..];
        let address = (self.word(6) >> 32) as u32;
        packet[ipv4::field::SOURCE.start + 4 * end..][..4].copy_from_slice(&address.to_le_bytes());
        adjust_checksum(packet, ipv4::field::CHECKSUM, self.quarter(OF_HEADER));
        let transport = &mut packet[ipv4::HEADER_BYTES..];
        transport[2 * end..][..2].copy_from_slice(&self.quarter(PORT).to_le_bytes());
        self.adjust_transport_checksum(transport);
    }

    /// Rewrites both ends of a frame. `new` are its new addresses.
    #[inline(never)]
    fn apply_to_both(&self, frame: &mut Frame, ip: u8, new: &[u8; 32]) {
        let header_bytes = match self.kind() {
            NEW_BOTH => {
                let packet = &mut frame.bytes[usize::from(ip)..];
                packet[ipv4::field::SOURCE.start..][..8].copy_from_slice(&new[..8]);
                adjust_checksum(packet, ipv4::field::CHECKSUM, self.quarter(OF_HEADER));
                ipv4::HEADER_BYTES
            }
            TO_V4 => {
                translation::plain_to_v4(frame, ip, get_array(new, 0));
                ipv4::HEADER_BYTES
            }
            TO_V6 => {
                translation::plain_to_v6(frame, ip, new);
                ipv6::HEADER_BYTES
            }
            _ => {
                frame.bytes[usize::from(ip) + ipv6::field::SOURCE.start..][..32]
                    .copy_from_slice(new);
                ipv6::HEADER_BYTES
            }
        };
        let transport = &mut frame.bytes[usize::from(ip) + header_bytes..];
        transport[..4].copy_from_slice(&((self.word(6) >> 32) as u32).to_le_bytes());
        self.adjust_transport_checksum(transport);
    }

    /// Updates the checksum of TCP or UDP.
    #[inline(always)]
    fn adjust_transport_checksum(&self, transport: &mut [u8]) {
        let difference = self.quarter(OF_TRANSPORT);
        if self.is_tcp() {
            return adjust_checksum(transport, tcp::field::CHECKSUM, difference);
        }
        let checksum = u16::from_le_bytes(get_array(transport, udp::field::CHECKSUM));
        // 0 means that there is no checksum (RFC 768). Unlike a subtraction, the addition of the
        // complement never gives 0.
        if checksum != 0 {
            let (sum, carry) = checksum.overflowing_add(!difference);
            let updated = sum.wrapping_add(carry.into());
            transport[udp::field::CHECKSUM..][..2].copy_from_slice(&updated.to_le_bytes());
        }
    }
}

/// Applies a difference to a checksum (RFC 1624 equation 4). Works on words in the byte order of
/// the frame, because the sum does not depend on it.
#[inline(always)]
fn adjust_checksum(bytes: &mut [u8], at: usize, difference: u16) {
    let (rest, borrow) = u16::from_le_bytes(get_array(bytes, at)).overflowing_sub(difference);
    bytes[at..at + 2].copy_from_slice(&rest.wrapping_sub(borrow.into()).to_le_bytes());
}

/// Marks an entry as that of a watched flow.
pub(super) const fn set_watched(line: &mut Line) {
    line[7] = (u64::from_le_bytes(line[7]) | 1 << (FORM + WATCHED)).to_le_bytes();
}

/// Stores a ticket in a new entry. Returns whether it has room.
pub(super) fn set_ticket(line: &mut Line, ticket: Ticket) -> bool {
    let has_room = line[4] == [0; 8];
    if has_room {
        line[4] = ticket.0.to_le_bytes();
        line[7] = (u64::from_le_bytes(line[7]) | 1 << (FORM + TICKET)).to_le_bytes();
    }
    has_room
}

/// Stores the sequence number of the next segment in an entry.
#[inline]
pub(super) fn set_next_number(line: &mut Line, number: u32) {
    let new = u64::from_le_bytes(line[6]) & !LOW | u64::from(number);
    line[6] = new.to_le_bytes();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjusted_checksums_equal_those_of_the_chain() {
        let edges = [0, 1, 2, 0x1234, 0x8000, 0xfffe, 0xffff];
        for (old, difference) in edges.iter().flat_map(|old| edges.map(|other| (*old, other))) {
            let updated = Sum::ZERO.word(difference).updated(old);
            let for_udp = match (old, updated) {
                (0, _) => 0,
                (_, 0) => 0xffff,
                _ => updated,
            };
            for (protocol, at, expected) in [
                (tcp::PROTOCOL, tcp::field::CHECKSUM, updated),
                (udp::PROTOCOL, udp::field::CHECKSUM, for_udp),
            ] {
                let mut line = Line::default();
                line[1] = CacheKey::new(Side::Inside, 0, [0; 4], protocol).0[1].to_le_bytes();
                line[7] = (u64::from(difference.swap_bytes()) << OF_TRANSPORT).to_le_bytes();
                let mut header = [0; tcp::HEADER_BYTES];
                header[at..][..2].copy_from_slice(&old.to_be_bytes());
                CachedFlow(&line).adjust_transport_checksum(&mut header);
                assert_eq!(get_array(&header, at), expected.to_be_bytes(), "{old} {difference}");
            }
        }
    }
}
