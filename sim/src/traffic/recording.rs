//! Conversations of real hosts from a capture, which simulated hosts repeat through the cluster
//! with other endpoints.
//!
//! A recording has TCP connections from their first SYN on, and UDP, both over IPv4 and
//! unfragmented. It keeps only answered conversations, and only the packets that a single node
//! passes: real traffic has segments that every firewall drops. Only addresses, ports and checksums
//! change.

use crate::dice::Dice;
use crate::traffic::frame_view::{FrameView, Ipv4Endpoint, TCP, parse};
use crate::traffic::reference_node::Functions;
use nearstate_nf_node::packet::headers::tcp::flags;
use nearstate_nf_node::port::capture::{
    CaptureError, CaptureReader, ETHERNET_FRAME_BYTES, Restoring,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// Largest number of packets of a conversation; longer ones are cut.
pub(crate) const PACKETS_MAX: usize = 64;
/// Length of the longest accepted frame.
const FRAME_BYTES_MAX: usize = 1518;
/// Offset of the flags in a TCP header without its ports.
const FLAGS_AT: usize = 9;

/// A packet of a conversation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordedPacket {
    /// Whether the host that began the conversation sent it.
    pub(crate) is_from_caller: bool,
    pub(crate) frame: Vec<u8>,
}

/// The packets between two endpoints.
#[derive(Debug)]
pub(crate) struct Conversation {
    pub(crate) protocol: u8,
    /// The port of the host that began it.
    pub(crate) port: u16,
    pub(crate) packets: Vec<RecordedPacket>,
    /// The packet that closes a TCP connection. A later SYN would open it again.
    pub(crate) closes_at: Option<usize>,
}

impl RecordedPacket {
    /// Returns the flags of a TCP segment; 0 for UDP.
    fn flags(&self) -> u8 {
        let seen = parse(&self.frame).filter(|seen| seen.protocol == TCP);
        seen.map_or(0, |seen| seen.header[0][FLAGS_AT])
    }
}

impl Conversation {
    /// Cuts the conversation where the connection is opened again, and notes where it is closed.
    fn keep_one_connection(&mut self) {
        let mut is_answered = false;
        let mut finished = [false; 2];
        for (at, packet) in self.packets.iter().enumerate() {
            let tcp_flags = packet.flags();
            is_answered |= !packet.is_from_caller;
            if is_answered && tcp_flags & (flags::SYN | flags::ACK) == flags::SYN {
                return self.packets.truncate(at);
            }
            finished[usize::from(packet.is_from_caller)] |= tcp_flags & flags::FIN != 0;
            if tcp_flags & flags::RST != 0 || finished == [true; 2] {
                self.closes_at.get_or_insert(at);
            }
        }
    }
}

/// Recorded conversations; see the module documentation.
#[derive(Clone, Debug)]
pub struct Recording {
    conversations: Arc<[Arc<Conversation>]>,
    cut_off_behind: Option<u64>,
}

impl Recording {
    /// Reads the conversations of a capture, up to the point where the file is truncated.
    ///
    /// # Errors
    /// Fails if the capture cannot be read.
    pub fn open(path: &Path) -> Result<Self, CaptureError> {
        let restoring = Restoring { frame_bytes_max: ETHERNET_FRAME_BYTES, fills_payload: true };
        let mut frames = Vec::new();
        let mut cut_off_behind = None;
        for packet in CaptureReader::open(path)?.restoring(restoring) {
            match packet {
                Ok(packet) => frames.push(packet.bytes),
                Err(CaptureError::CutOff { packets, .. }) => cut_off_behind = Some(packets),
                Err(error) => return Err(error),
            }
        }
        Ok(Self { cut_off_behind, ..Self::of(frames) })
    }

    /// Returns the number of complete packets if the capture is truncated.
    #[must_use]
    pub const fn cut_off_behind(&self) -> Option<u64> {
        self.cut_off_behind
    }

    fn of(frames: Vec<Vec<u8>>) -> Self {
        let mut conversations: BTreeMap<(u8, Ipv4Endpoint, Ipv4Endpoint), Conversation> =
            BTreeMap::new();
        for frame in frames.into_iter().filter(|frame| frame.len() <= FRAME_BYTES_MAX) {
            let Some(FrameView { protocol, from, to, header, .. }) = parse(&frame) else {
                continue;
            };
            let begins = protocol != TCP
                || header[0][FLAGS_AT] & (flags::SYN | flags::ACK | flags::RST) == flags::SYN;
            let is_from_caller = !conversations.contains_key(&(protocol, to, from));
            let key = if is_from_caller { (protocol, from, to) } else { (protocol, to, from) };
            let conversation = conversations.entry(key).or_insert(Conversation {
                protocol,
                port: from.1,
                packets: Vec::new(),
                closes_at: None,
            });
            if conversation.packets.len() < PACKETS_MAX
                && (begins || !conversation.packets.is_empty())
            {
                conversation.packets.push(RecordedPacket { is_from_caller, frame });
            }
        }
        let functions = Functions::new();
        let taken = conversations
            .into_values()
            .filter(|conversation| conversation.port != 0)
            .filter_map(|mut conversation| {
                conversation.keep_one_connection();
                conversation.packets.truncate(functions.let_through(&conversation));
                conversation
                    .packets
                    .iter()
                    .any(|packet| !packet.is_from_caller)
                    .then(|| Arc::new(conversation))
            });
        Self { conversations: taken.collect(), cut_off_behind: None }
    }

    /// Returns the number of conversations.
    #[must_use]
    pub fn len(&self) -> usize {
        self.conversations.len()
    }

    /// Returns whether there is no conversation to repeat.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.conversations.is_empty()
    }

    /// Draws a conversation, or one over TCP.
    pub(crate) fn draw(&self, dice: &mut Dice, is_tcp: bool) -> Option<Arc<Conversation>> {
        let from = dice.below(self.len().max(1) as u64) as usize;
        let mut all = self.conversations.iter().cycle().skip(from).take(self.len());
        all.find(|conversation| !is_tcp || conversation.protocol == TCP).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::packet::PacketBuilder;
    use nearstate_store::Endpoint;

    const ONE: Endpoint = Endpoint::v4([10, 1, 1, 1], 4000);
    const OTHER: Endpoint = Endpoint::v4([192, 0, 2, 1], 443);

    #[test]
    fn a_conversation_is_recorded_from_its_syn_to_the_first_dropped_packet() {
        use flags::{ACK, FIN, RST, SYN};
        let conversation = |packet: &[(bool, u8)]| {
            let frames = packet.iter().map(|(is_from_caller, flags)| {
                let (from, to) = if *is_from_caller { (ONE, OTHER) } else { (OTHER, ONE) };
                PacketBuilder::tcp(from, to).flags(*flags).build()
            });
            let Recording { conversations, .. } = Recording::of(frames.collect());
            conversations
                .first()
                .map(|conversation| (conversation.packets.len(), conversation.closes_at))
        };
        let opens = [(true, SYN), (false, SYN | ACK), (true, ACK)];
        let and = |more: &[(bool, u8)]| conversation(&[&opens, more].concat());
        assert_eq!(and(&[]), Some((3, None)));
        assert_eq!(conversation(&opens[1..]), None, "it began before the capture");
        assert_eq!(conversation(&opens[..1]), None, "it has no answer");
        let ends = [(false, FIN | ACK), (true, ACK), (true, FIN | ACK), (false, ACK)];
        assert_eq!(and(&ends), Some((7, Some(5))));
        assert_eq!(and(&[(false, RST), (true, SYN), (false, SYN | ACK)]), Some((4, Some(3))));
        assert_eq!(and(&[(false, ACK), (true, SYN | FIN), (true, ACK)]), Some((4, None)));
    }

    #[test]
    fn udp_conversations_need_no_opening_packet() {
        let frames = [(ONE, OTHER), (OTHER, ONE)]
            .map(|(from, to)| PacketBuilder::udp(from, to).payload(b"payload").build());
        let recording = Recording::of(frames.into());
        assert_eq!((recording.len(), recording.is_empty()), (1, false));
        let mut dice = Dice::new(1);
        assert!(recording.draw(&mut dice, true).is_none());
        let conversation = recording.draw(&mut dice, false).unwrap();
        assert_eq!((conversation.port, conversation.packets.len()), (4000, 2));
    }
}
