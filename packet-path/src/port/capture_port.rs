//! A port that reads one capture file, and writes up to two.
//!
//! The pipe receives frames as fast as it can. Their capture times are only copied to the output.
//! The port drops and counts packets that the capture has truncated or that are longer than a
//! buffer.

use crate::frame::{Burst, FRAME_BYTES, Frame, FramePool};
use crate::packet::prefix::Prefix;
use crate::packet::{parse, parse_fragment};
use crate::port::Port;
pub use crate::port::capture::{
    CaptureError, CaptureReader, CaptureWriter, CapturedPacket, LinkType,
};
use crate::port::interface::InterfaceError;
use crate::verdict::DropReason;
use core::fmt;
use core::net::IpAddr;
use nearstate_placement::{FlowKey, FlowTuple, Side};
use nearstate_store::{Doorbell, Endpoint, TenantId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of flows with a known first sender. Packets of further flows count as from
/// inside.
pub const FLOWS_MAX: usize = 1 << 22;

type Rule = Box<dyn FnMut(&[u8]) -> Side + Send>;

/// Decides which side a captured frame came from.
pub struct SideRule(Rule);

impl SideRule {
    /// Creates a rule from a function.
    #[must_use]
    pub fn new(rule: impl FnMut(&[u8]) -> Side + Send + 'static) -> Self {
        Self(Box::new(rule))
    }

    /// Treats frames with a source in one of these prefixes as coming from inside, as
    /// [`SideRule::inside_hosts`] does.
    #[must_use]
    pub fn inside_prefixes(prefixes: Vec<(IpAddr, u8)>) -> Self {
        let prefix = |(address, bits): (IpAddr, u8)| {
            Prefix::around(address, bits.min(if address.is_ipv4() { 32 } else { 128 })).ok()
        };
        Self::inside_hosts(prefixes.into_iter().filter_map(prefix).collect())
    }

    /// Treats hosts with an address in one of these prefixes as inside, and all others as outside.
    /// For an IP version without a prefix, the first sender of a flow is inside.
    #[must_use]
    pub fn inside_hosts(prefixes: Vec<Prefix>) -> Self {
        let mut otherwise = Self::first_sender();
        Self::new(move |frame| {
            let Some(FlowTuple { source, .. }) = tuple_of(frame) else { return Side::Inside };
            let is_v4 = source.ipv4().is_some();
            let mut family = prefixes.iter().filter(|prefix| prefix.is_ipv4() == is_v4).peekable();
            if family.peek().is_none() {
                return otherwise.side_of(frame);
            }
            let is_inside = family.any(|prefix| prefix.holds(&source.address));
            if is_inside { Side::Inside } else { Side::Outside }
        })
    }

    /// Treats the first sender of a flow as inside, and also frames that cannot be parsed. Later
    /// fragments have no ports, so for them the first sender of the two hosts counts.
    #[must_use]
    pub fn first_sender() -> Self {
        let mut first: BTreeMap<FlowKey, Endpoint> = BTreeMap::new();
        Self::new(move |frame| {
            let Some(tuple) = tuple_of(frame) else { return Side::Inside };
            let hosts = FlowTuple {
                source: Endpoint { port: 0, ..tuple.source },
                destination: Endpoint { port: 0, ..tuple.destination },
                ..tuple
            };
            let source = tuple.source;
            let is_inside = match first.get(&FlowKey::canonical(TenantId(0), &tuple)) {
                Some(known) => *known == source,
                None => {
                    for tuple in [tuple, hosts] {
                        if first.len() < FLOWS_MAX {
                            let key = FlowKey::canonical(TenantId(0), &tuple);
                            first.entry(key).or_insert(tuple.source);
                        }
                    }
                    true
                }
            };
            if is_inside { Side::Inside } else { Side::Outside }
        })
    }

    /// Returns the side that a frame came from.
    pub fn side_of(&mut self, frame: &[u8]) -> Side {
        (self.0)(frame)
    }
}

impl fmt::Debug for SideRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SideRule")
    }
}

/// Returns the endpoints of a packet. Those of a later fragment have port 0.
fn tuple_of(frame: &[u8]) -> Option<FlowTuple> {
    let parsed = parse(frame).or_else(|_| parse_fragment(frame).map(|found| found.parsed));
    parsed.ok().map(|parsed| parsed.tuple)
}

/// Capture files for sent frames.
#[derive(Debug, Default)]
pub struct Outputs {
    /// File for frames that leave on the inside.
    pub inside: Option<CaptureWriter>,
    /// File for frames that leave on the outside.
    pub outside: Option<CaptureWriter>,
}

/// A port over capture files. Frames are tagged with their number in the capture, from 0.
#[derive(Debug)]
pub struct PcapPort {
    reader: CaptureReader,
    outputs: Outputs,
    rule: SideRule,
    next_tag: u64,
    /// Capture time of the last received frame. Sent frames get it too.
    time_ns: u64,
    exhausted: bool,
    error: Option<CaptureError>,
    drops: [u64; DropReason::ALL.len()],
    /// Drops in the port that the pipe has not counted yet.
    uncounted: BTreeMap<DropReason, u64>,
}

impl PcapPort {
    /// Creates a port that reads from `reader` and writes to `outputs`.
    #[must_use]
    pub fn new(reader: CaptureReader, outputs: Outputs, rule: SideRule) -> Self {
        Self {
            reader,
            outputs,
            rule,
            next_tag: 0,
            time_ns: 0,
            exhausted: false,
            error: None,
            drops: [0; DropReason::ALL.len()],
            uncounted: BTreeMap::new(),
        }
    }

    /// Returns the number of dropped frames for each reason that occurred.
    pub fn drops(&self) -> impl Iterator<Item = (DropReason, u64)> + '_ {
        let counted = |reason: &DropReason| (*reason, self.drops[*reason as usize]);
        DropReason::ALL.iter().map(counted).filter(|(_, count)| *count > 0)
    }

    /// Returns the number of packets read from the capture so far.
    #[must_use]
    pub const fn packets(&self) -> u64 {
        self.next_tag
    }

    /// Closes the output files.
    ///
    /// # Errors
    /// The first error, from reading the capture or from writing an output.
    pub fn finish(mut self) -> Result<(), CaptureError> {
        self.close()
    }

    /// Closes the output files even after an error. Returns the first error.
    fn close(&mut self) -> Result<(), CaptureError> {
        let Outputs { inside, outside } = core::mem::take(&mut self.outputs);
        let closed = [inside, outside].map(|output| output.map_or(Ok(()), CaptureWriter::finish));
        self.error.take().map_or(Ok(()), Err)?;
        closed.into_iter().collect()
    }

    /// Stores the first error and stops reading.
    fn stop(&mut self, error: CaptureError) {
        self.exhausted = true;
        self.error.get_or_insert(error);
    }

    /// Copies a packet to a frame. Returns the drop reason if the packet is truncated or too long.
    fn fill(&mut self, packet: &CapturedPacket, frame: &mut Frame) -> Result<(), DropReason> {
        if packet.is_cut_short() {
            return Err(DropReason::CutShort);
        }
        frame.copy_from(&packet.bytes).map_err(|_| DropReason::FrameTooLong)?;
        frame.side = self.rule.side_of(&packet.bytes);
        Ok(())
    }
}

impl Port for PcapPort {
    fn can_wait(&self) -> bool {
        true
    }

    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst) -> usize {
        let before = burst.len();
        while !burst.is_full() && !self.exhausted {
            let Some(mut frame) = pool.take() else { break };
            let packet = match self.reader.next() {
                Some(Ok(packet)) => packet,
                Some(Err(error)) => {
                    self.stop(error);
                    pool.give(frame);
                    break;
                }
                None => {
                    self.exhausted = true;
                    pool.give(frame);
                    break;
                }
            };
            frame.tag = self.next_tag;
            self.next_tag += 1;
            self.time_ns = packet.time_ns;
            match self.fill(&packet, &mut frame) {
                Ok(()) => burst.push(frame),
                Err(reason) => {
                    self.report_drop(frame.tag, reason);
                    *self.uncounted.entry(reason).or_default() += 1;
                    pool.give(frame);
                }
            }
        }
        burst.len() - before
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        let output = match frame.side {
            Side::Inside => &mut self.outputs.inside,
            Side::Outside => &mut self.outputs.outside,
        };
        if let Some(writer) = output
            && let Err(error) = writer.write(self.time_ns, frame.as_slice())
        {
            self.stop(error);
        }
        pool.give(frame);
        Ok(())
    }

    fn flush(&mut self) {}

    fn report_drop(&mut self, _tag: u64, reason: DropReason) {
        self.drops[reason as usize] += 1;
    }

    fn bell(&self) -> Option<Arc<Doorbell>> {
        None
    }

    fn exhausted(&self) -> bool {
        self.exhausted
    }

    fn take_refused(&mut self) -> Option<(DropReason, u64)> {
        self.uncounted.pop_first()
    }

    /// A capture that ends in the middle of a packet is no failure: its writer was probably killed.
    fn take_failure(&mut self) -> Option<InterfaceError> {
        for sentence in self.reader.restored().sentences() {
            tracing::info!("in the capture, {sentence}");
        }
        if let packets @ 1.. = self.drops[DropReason::CutShort as usize] {
            tracing::warn!(
                "{packets} packets were saved in part only and are dropped: `tcpdump -s 0` saves \
                 whole packets"
            );
        }
        match self.close() {
            Ok(()) => None,
            Err(error @ CaptureError::CutOff { .. }) => {
                tracing::warn!("{error}");
                None
            }
            Err(error) => Some(error.into()),
        }
    }
}

const _: () = assert!(FRAME_BYTES <= crate::port::capture::CAPTURED_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::PacketBuilder;
    use std::path::Path;

    fn ends() -> (Endpoint, Endpoint) {
        (Endpoint::v4([10, 0, 0, 1], 4000), Endpoint::v4([192, 0, 2, 1], 80))
    }

    fn capture(path: &Path, frames: &[Vec<u8>]) {
        let mut writer = CaptureWriter::create(path).unwrap();
        for (index, frame) in frames.iter().enumerate() {
            writer.write(index as u64 * 1_000_000, frame).unwrap();
        }
        writer.finish().unwrap();
    }

    #[test]
    fn frames_of_a_capture_are_written_to_one_file_per_side() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let (a, b) = ends();
        let frames = [
            PacketBuilder::tcp(a, b).build(),
            PacketBuilder::tcp(b, a).build(),
            vec![0; FRAME_BYTES + 1],
            PacketBuilder::tcp(a, b).payload(b"x").build(),
        ];
        capture(&path("in"), &frames);
        let outputs = Outputs {
            inside: Some(CaptureWriter::create(&path("to-inside")).unwrap()),
            outside: Some(CaptureWriter::create(&path("to-outside")).unwrap()),
        };
        let reader = CaptureReader::open(&path("in")).unwrap();
        let mut port = PcapPort::new(reader, outputs, SideRule::first_sender());
        let mut pool = FramePool::new(8);
        let mut burst = Burst::new();
        assert_eq!(port.receive(&mut pool, &mut burst), 3);
        assert!(port.exhausted());
        let tags: Vec<u64> = burst.iter().map(|frame| frame.tag).collect();
        assert_eq!(tags, [0, 1, 3]);
        for mut frame in burst.drain(..) {
            frame.side = frame.side.opposite();
            port.send(frame, &mut pool).unwrap();
        }
        assert_eq!(port.drops().collect::<Vec<_>>(), [(DropReason::FrameTooLong, 1)]);
        assert_eq!((port.packets(), pool.free()), (4, 8));
        port.finish().unwrap();
        let count = |name| CaptureReader::open(&path(name)).unwrap().count();
        assert_eq!((count("to-inside"), count("to-outside")), (1, 2));
    }

    #[test]
    fn a_cut_off_capture_ends_with_its_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("in");
        let (a, b) = ends();
        capture(&path, &[PacketBuilder::tcp(a, b).build(), PacketBuilder::udp(a, b).build()]);
        let bytes = std::fs::read(&path).unwrap();
        std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
        let reader = CaptureReader::open(&path).unwrap();
        let mut port = PcapPort::new(reader, Outputs::default(), SideRule::first_sender());
        let mut pool = FramePool::new(8);
        let mut burst = Burst::new();
        assert_eq!(port.receive(&mut pool, &mut burst), 1);
        assert!(port.exhausted());
        assert!(matches!(port.finish(), Err(CaptureError::CutOff { packets: 1, .. })));
    }

    #[test]
    fn prefixes_decide_the_side_of_a_frame() {
        let prefixes = vec![("10.0.0.0".parse().unwrap(), 8), ("2001:db8::".parse().unwrap(), 32)];
        let mut rule = SideRule::inside_prefixes(prefixes);
        let (a, b) = ends();
        let six = |text: &str| Endpoint::new(text.parse().unwrap(), 1);
        let cases = [
            (PacketBuilder::udp(a, b).build(), Side::Inside),
            (PacketBuilder::udp(b, a).build(), Side::Outside),
            (PacketBuilder::udp(six("2001:db8:1::1"), six("2001:db9::1")).build(), Side::Inside),
            (PacketBuilder::udp(six("2001:db9::1"), six("2001:db8:1::1")).build(), Side::Outside),
            (vec![1, 2, 3], Side::Inside),
        ];
        for (frame, side) in cases {
            assert_eq!(rule.side_of(&frame), side);
        }
    }
}
