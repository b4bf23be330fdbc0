//! Streams: UDP flows that send without waiting for answers, to a service that gets another backend
//! with each version of the settings. So each packet shows the age of the decision for it.
//!
//! C5: after a packet has left for a backend, no new packet of its stream goes to an older one. S3:
//! no node sends a packet to a backend that its own settings have removed. K1: a packet in the
//! kernel path overtakes no earlier one of its stream in the same node.

use crate::evidence::Violation;
use crate::traffic::frame_view::{FrameView, Ipv4Endpoint, UDP, parse};
use crate::traffic::packet_settings::Documents;
use crate::traffic::test_flows::{PacketOutcome, SentPacket, is_passing, name, packet};
use crate::words;
use nearstate_placement::Side;
use nearstate_store::Time;
use std::collections::BTreeMap;

/// Number of streams. They take turns.
const STREAMS: u64 = 2;
pub(crate) const SERVICE: Ipv4Endpoint = Ipv4Endpoint([203, 0, 113, 53], 53);
/// The backend in the first settings. Later ones have other ports, all with five digits.
pub(crate) const FIRST_BACKEND: Ipv4Endpoint = Ipv4Endpoint([10, 0, 2, 1], 10_000);
const BACKENDS_MAX: u16 = 50_000;
/// The highest bit in the tags of streams' packets. The lower bits count the packets.
const TAG_BIT: u32 = 39;

/// Returns the stream of a packet, and its number there. `None` for all other packets.
pub(crate) fn stream_of(tag: u64) -> Option<(u64, u64)> {
    let count = tag ^ 1 << TAG_BIT;
    (tag >> TAG_BIT == 1).then_some((count % STREAMS, count / STREAMS))
}

fn frame_of(stream: u64, tag: u64) -> Vec<u8> {
    let client = Ipv4Endpoint([192, 0, 2, 201 + stream as u8], 5_000);
    packet(UDP, client, SERVICE, 0, tag)
}

/// Returns the first version from `least` on that has a backend.
fn version_with(documents: &Documents, backend: Ipv4Endpoint, least: u64) -> Option<u64> {
    // A cluster at level 0 stores no document.
    if backend == FIRST_BACKEND {
        return (least <= 1).then_some(1);
    }
    let backend = backend.to_string();
    documents.range(least..).find(|(_, text)| text.contains(&backend)).map(|(version, _)| *version)
}

/// Where and when a packet has reached a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) at: Time,
    pub(crate) cluster: u8,
    pub(crate) process: u64,
    /// Whether the kernel path has forwarded the packet.
    pub(crate) is_forwarded: bool,
}

/// All streams; see the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    sent: u64,
    backends: u16,
    /// Packets without an outcome, by their tags.
    arrivals: BTreeMap<u64, Arrival>,
    /// When packets left for the backends of newer versions, by cluster and stream.
    shown: BTreeMap<(u8, u64), Vec<(Time, u64)>>,
    /// The tag of the last packet in the kernel path, by process and stream.
    forwarded: BTreeMap<(u64, u64), u64>,
    pub(crate) broken: Vec<Violation>,
    /// Number of packets that passed.
    pub(crate) through: u64,
}

impl Streams {
    /// Returns the backend for the next version of the settings.
    pub(crate) const fn next_backend(&mut self) -> Ipv4Endpoint {
        self.backends = self.backends % BACKENDS_MAX + 1;
        Ipv4Endpoint(FIRST_BACKEND.0, FIRST_BACKEND.1 + self.backends)
    }

    /// Returns the next packet.
    pub(crate) fn packet(&mut self) -> SentPacket {
        let (stream, tag) = (self.sent % STREAMS, 1 << TAG_BIT | self.sent);
        self.sent += 1;
        SentPacket { tag, side: Side::Outside, frame: frame_of(stream, tag) }
    }

    /// Notes that a packet has reached a node. Ignores packets of other flows.
    pub(crate) fn on_arrival(&mut self, tag: u64, arrival: Arrival) {
        let Some((stream, _)) = stream_of(tag) else { return };
        if arrival.is_forwarded {
            self.forwarded.insert((arrival.process, stream), tag);
        }
        self.arrivals.insert(tag, arrival);
    }

    /// Checks the outcome of a stream's packet. `version` is that of the node's settings, and
    /// `documents_of` returns the settings of a cluster.
    pub(crate) fn on_outcome(
        &mut self,
        at: Time,
        tag: u64,
        version: u64,
        outcome: PacketOutcome,
        documents_of: impl FnOnce(u8) -> Documents,
    ) {
        let (stream, _) = stream_of(tag).expect("the packet belongs to a stream");
        let arrival = self.arrivals.remove(&tag).expect("a packet has one outcome");
        let mut report = |property, text: String| {
            let text = format!("{} at {} {text}", name(tag), words::seconds(at));
            self.broken.push(Violation { property, text });
        };
        let (side, frame) = match outcome {
            PacketOutcome::Left(side, frame) => (side, frame),
            PacketOutcome::Dropped(reason) if is_passing(reason) => return,
            PacketOutcome::Dropped(reason) => return report("P1", format!("dropped: {reason}")),
            PacketOutcome::Refused(_) => unreachable!("streams meet only built-in functions"),
        };
        let sent = frame_of(stream, tag);
        let sent = parse(&sent).expect("sent packets are valid");
        let is_intact = |seen: &FrameView<'_>| FrameView { to: SERVICE, ..*seen } == sent;
        let seen = parse(&frame).filter(|seen| side == Side::Inside && is_intact(seen));
        let Some(FrameView { to: backend, .. }) = seen else {
            return report("N8", "is damaged".to_owned());
        };
        self.through += 1;
        if let Some(later) = self.forwarded.get(&(arrival.process, stream)).filter(|it| **it > tag)
        {
            report("K1", format!("leaves after {}", name(*later)));
        }
        let documents = documents_of(arrival.cluster);
        if version_with(&documents, backend, version).is_none() {
            report("S3", format!("goes to {backend}, which settings {version} have removed"));
        }
        let shown = self.shown.entry((arrival.cluster, stream)).or_default();
        // A process that is held up sends its packets ahead of the simulation's time.
        let earlier = shown.iter().filter(|(left, _)| *left <= arrival.at);
        let least = earlier.map(|(_, version)| *version).max().unwrap_or(1);
        match version_with(&documents, backend, least) {
            Some(version) => shown.extend((version > least).then_some((at, version))),
            None => {
                report("C5", format!("goes to {backend}, after the backend of settings {least}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::frame_view::set_endpoints;

    /// Lets the next packet of the first stream arrive at a process.
    fn arrive(streams: &mut Streams, at: u64, process: u64, is_forwarded: bool) -> SentPacket {
        let [sent, ..] = [(); STREAMS as usize].map(|()| streams.packet());
        streams.on_arrival(sent.tag, Arrival { at: Time(at), cluster: 1, process, is_forwarded });
        sent
    }

    #[test]
    fn old_backends_and_overtaken_packets_are_found() {
        let mut streams = Streams::default();
        let old = FIRST_BACKEND;
        let new = streams.next_backend();
        let documents = Documents::from([(2, new.to_string().into())]);
        let leave = |streams: &mut Streams, mut sent: SentPacket, at, version, backend| {
            let from = parse(&sent.frame).unwrap().from;
            set_endpoints(&mut sent.frame, from, backend);
            let left = PacketOutcome::Left(Side::Inside, sent.frame);
            streams.on_outcome(Time(at), sent.tag, version, left, |_| documents.clone());
            streams.broken.drain(..).map(|broken| broken.property).collect::<Vec<_>>()
        };
        let [first, second, third] = [1, 2, 3].map(|at| arrive(&mut streams, at, 1, false));
        assert_eq!(leave(&mut streams, first, 4, 2, old), ["S3"]);
        let elsewhere = arrive(&mut streams, 5, 2, true);
        assert_eq!(leave(&mut streams, elsewhere, 5, 1, new), [""; 0]);
        assert_eq!(leave(&mut streams, second, 6, 1, old), [""; 0], "it arrived earlier");
        let late = arrive(&mut streams, 7, 1, true);
        assert_eq!(leave(&mut streams, late, 7, 1, old), ["C5"]);
        assert_eq!(leave(&mut streams, third, 8, 2, new), ["K1"]);
    }
}
