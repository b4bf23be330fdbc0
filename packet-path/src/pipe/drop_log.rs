//! The last packets that a pipe dropped. Operators use this log to find the packets of a flow.
//!
//! A ring buffer of cache lines. The pipe's thread writes it while other threads read. Each line
//! holds its number, which is 0 during a write. In each round only the first drops are logged, so a
//! flood of bad packets does not slow the pipe down.
//!
//! The log affects no decision, and losing entries does no harm.

use crate::extension::{Term, registry};
use crate::frame::{FRAME_BYTES, Frame, Mark};
use crate::packet::headers::ethernet::{EthernetFrame, HEADER_BYTES as IP_AT};
use crate::packet::headers::mpls;
use crate::packet::{self, Parsed, Verify};
use crate::verdict::DropReason;
use core::sync::atomic::{AtomicU64, Ordering, fence};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Address, Endpoint, TenantId, Time};

/// Number of drops in the log.
pub const DROPS_KEPT: usize = 1024;
/// Most drops that are logged in one round.
const DROPS_A_ROUND: u32 = 4;
/// Words of a line: number, time, flow (protocol, side, reason, ports), two addresses, and the
/// tenant above the position of a function's reason in the registry.
const WORDS: usize = 8;

/// A packet that was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// The time of the drop.
    pub at: Time,
    /// The side that the packet came in on.
    pub side: Side,
    /// The flow before any translation.
    pub tuple: FlowTuple,
    /// The reason for the drop.
    pub reason: DropReason,
}

/// A dropped packet, with the most exact name of its reason.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct NamedDrop {
    pub packet: Dropped,
    /// The function's own reason, or else the fixed one.
    pub reason: &'static str,
    /// 0 for the cluster's own chain.
    pub(crate) tenant: TenantId,
}

/// Why a packet of a tenant was dropped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cause {
    pub(crate) tenant: TenantId,
    pub(crate) reason: DropReason,
    /// The reason of a function.
    pub(crate) own: Option<Term>,
    /// Whether an ICMP error about the packet has taken its place in the frame.
    pub(crate) is_answered: bool,
}

impl Cause {
    pub(crate) const fn of(reason: DropReason) -> Self {
        Self { tenant: Mark::CLUSTER, reason, own: None, is_answered: false }
    }
}

/// The log of dropped packets. See the module documentation.
#[derive(Debug)]
pub struct DropLog {
    lines: Box<[[AtomicU64; WORDS]]>,
    /// Number of drops logged so far.
    noted: AtomicU64,
}

impl Default for DropLog {
    fn default() -> Self {
        let line = |_| core::array::from_fn(|_| AtomicU64::new(0));
        Self { lines: (0..DROPS_KEPT).map(line).collect(), noted: AtomicU64::new(0) }
    }
}

impl DropLog {
    /// Logs a dropped packet if it can be parsed. Only the pipe's thread may call this.
    pub fn note(&self, now: Time, frame: &Frame, reason: DropReason) {
        self.note_cause(now, frame, Cause::of(reason));
    }

    fn note_cause(&self, now: Time, frame: &Frame, cause: Cause) {
        let parsed = packet::parse_with(frame.as_slice(), Verify::Headers).ok();
        let Some(parsed) = parsed.or_else(|| parse_behind_labels(frame)) else { return };
        let tuple = if cause.is_answered { parsed.tuple.reversed() } else { parsed.tuple };
        self.note_flow(words(now, frame.side, &tuple, cause.reason), cause);
    }

    fn note_flow(&self, words: [u64; WORDS - 2], Cause { tenant, own, .. }: Cause) {
        let number = self.noted.load(Ordering::Relaxed) + 1;
        let line = &self.lines[number as usize % DROPS_KEPT];
        line[0].store(0, Ordering::Relaxed);
        // A reader that sees a word of the new drop also sees the number 0.
        fence(Ordering::Release);
        for (word, value) in line[1..].iter().zip(words) {
            word.store(value, Ordering::Relaxed);
        }
        let own = own.and_then(|own| registry::reasons().position(|term| term.name == own.name));
        let own = own.map_or(u32::MAX, |at| at as u32);
        line[WORDS - 1].store(u64::from(tenant.0) << 32 | u64::from(own), Ordering::Relaxed);
        line[0].store(number, Ordering::Release);
        self.noted.store(number, Ordering::Relaxed);
    }

    /// Returns the logged drops, the latest first.
    #[must_use]
    pub fn last(&self) -> Vec<Dropped> {
        self.last_named().into_iter().map(|named| named.packet).collect()
    }

    /// Does [`Self::last`], with the reasons of functions.
    #[doc(hidden)]
    pub fn last_named(&self) -> Vec<NamedDrop> {
        self.last_of(Mark::CLUSTER)
    }

    /// Does the same for a tenant.
    #[doc(hidden)]
    pub fn last_of(&self, tenant: TenantId) -> Vec<NamedDrop> {
        let all = self.lines.iter().filter_map(read);
        let mut all: Vec<_> = all.filter(|(_, dropped)| dropped.tenant == tenant).collect();
        all.sort_by_key(|(number, _)| core::cmp::Reverse(*number));
        all.into_iter().map(|(_, dropped)| dropped).collect()
    }
}

/// Limits the logged drops of one round.
#[derive(Debug)]
pub struct DropNotes<'a> {
    log: &'a DropLog,
    left: u32,
}

impl<'a> DropNotes<'a> {
    /// Starts a new round.
    #[must_use]
    pub const fn new(log: &'a DropLog) -> Self {
        Self { log, left: DROPS_A_ROUND }
    }

    /// Logs a dropped packet if it is one of the first in this round.
    #[inline]
    pub fn note(&mut self, now: Time, frame: &Frame, reason: DropReason) {
        self.note_cause(now, frame, Cause::of(reason));
    }

    #[inline]
    pub(crate) fn note_cause(&mut self, now: Time, frame: &Frame, cause: Cause) {
        if let Some(left) = self.left.checked_sub(1) {
            self.left = left;
            self.log.note_cause(now, frame, cause);
        }
    }
}

#[cold]
fn parse_behind_labels(frame: &Frame) -> Option<Parsed> {
    let stack = frame.as_slice().get(IP_AT..).filter(|_| mpls::is_labelled(frame))?;
    let (ether_type, stack_bytes) = mpls::payload(stack)?;
    let packet = stack.get(stack_bytes..)?;
    let mut copy = [0; FRAME_BYTES];
    let plain = copy.get_mut(..IP_AT + packet.len())?;
    plain[IP_AT..].copy_from_slice(packet);
    EthernetFrame::new_unchecked(&mut *plain).set_ether_type(ether_type);
    packet::parse_with(plain, Verify::Headers).ok()
}

fn words(now: Time, side: Side, tuple: &FlowTuple, reason: DropReason) -> [u64; WORDS - 2] {
    let FlowTuple { protocol, source, destination } = tuple;
    let ports = u64::from(source.port) << 16 | u64::from(destination.port);
    let side = u64::from(side == Side::Outside);
    let flow = u64::from(*protocol) << 48 | side << 40 | (reason as u64) << 32 | ports;
    let from = source.address.bits();
    let to = destination.address.bits();
    [now.0, flow, (from >> 64) as u64, from as u64, (to >> 64) as u64, to as u64]
}

fn read(line: &[AtomicU64; WORDS]) -> Option<(u64, NamedDrop)> {
    let number = line[0].load(Ordering::Acquire);
    let [at, flow, a, b, c, d, own] =
        core::array::from_fn(|word| line[word + 1].load(Ordering::Relaxed));
    fence(Ordering::Acquire);
    if number == 0 || line[0].load(Ordering::Relaxed) != number {
        return None;
    }
    let end = |high: u64, low: u64, port: u64| {
        let bits = u128::from(high) << 64 | u128::from(low);
        Endpoint { address: Address::from_octets(bits.to_be_bytes()), port: port as u16 }
    };
    let source = end(a, b, flow >> 16);
    let destination = end(c, d, flow);
    let tuple = FlowTuple { protocol: (flow >> 48) as u8, source, destination };
    let side = if flow >> 40 & 1 == 1 { Side::Outside } else { Side::Inside };
    let reason = *DropReason::ALL.get((flow >> 32) as usize & 0xff)?;
    let packet = Dropped { at: Time(at), side, tuple, reason };
    let reason = registry::reasons().nth(own as u32 as usize).map_or(reason.name(), |own| own.name);
    Some((number, NamedDrop { packet, reason, tenant: TenantId((own >> 32) as u16) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::PacketBuilder;

    const _: () = assert!(DropReason::ALL.len() <= 256, "a reason has 8 bits");

    fn frame(number: u16, side: Side) -> (Frame, FlowTuple) {
        let source = Endpoint::new("2001:db8::7".parse().unwrap(), number);
        let destination = Endpoint::new("2001:db8::9".parse().unwrap(), 53);
        let mut frame = Frame::new();
        frame.copy_from(&PacketBuilder::udp(source, destination).build()).unwrap();
        frame.side = side;
        (frame, FlowTuple { protocol: 17, source, destination })
    }

    #[test]
    fn a_refused_packet_is_logged_in_its_own_direction() {
        use crate::router::{Arrival, Router, RouterSettings};
        let config = "inside.addresses = ['2001:db8::1/126']\noutside.addresses = ['3fff::2/64']";
        let settings = RouterSettings { cluster: "test", node: "n1", mtu: [1500; 2], seed: 9 };
        let config: crate::config::router::RouterConfig = toml::from_str(config).unwrap();
        let mut router = Router::new(&config, vec![], settings).unwrap();
        let (mut frame, tuple) = frame(7, Side::Inside);
        frame.bytes[..6].copy_from_slice(&config.shared_mac("test", Side::Inside).0);
        frame.bytes[21] = 1;
        let now = Time::from_ms(1_000);
        assert_eq!(router.on_arrival(now, &mut frame), Arrival::Refused(DropReason::TtlExpired));
        let log = DropLog::default();
        log.note_cause(
            now,
            &frame,
            Cause { is_answered: true, ..Cause::of(DropReason::TtlExpired) },
        );
        assert_eq!(log.last()[0].tuple, tuple);
    }

    #[test]
    fn the_log_returns_the_latest_drops_first_and_omits_invalid_frames() {
        let log = DropLog::default();
        assert!(log.last().is_empty());
        let count = DROPS_KEPT as u16 + 9;
        for number in 0..count {
            let side = if number % 2 == 0 { Side::Inside } else { Side::Outside };
            let reason = DropReason::ALL[usize::from(number) % DropReason::ALL.len()];
            log.note(Time(number.into()), &frame(number, side).0, reason);
        }
        log.note(Time(0), &Frame::new(), DropReason::ShortEthernet);
        let last = log.last();
        assert_eq!(last.len(), DROPS_KEPT);
        for (number, dropped) in (0..count).rev().zip(last) {
            let side = if number % 2 == 0 { Side::Inside } else { Side::Outside };
            let reason = DropReason::ALL[usize::from(number) % DropReason::ALL.len()];
            let tuple = frame(number, side).1;
            assert_eq!(dropped, Dropped { at: Time(number.into()), side, tuple, reason });
        }
    }

    #[test]
    fn concurrent_readers_see_only_complete_drops() {
        let log = DropLog::default();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for number in 0..20_000 {
                    let frame = frame(number, Side::Inside).0;
                    log.note(Time(number.into()), &frame, DropReason::NoMapping);
                }
            });
            for _ in 0..50 {
                for dropped in log.last() {
                    assert_eq!(dropped.at.0, u64::from(dropped.tuple.source.port));
                }
            }
        });
    }
}
