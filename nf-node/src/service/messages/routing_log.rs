//! The messages between members for a provider edge: entries of the routing log, and the packets of
//! its sessions.
//!
//! ```text
//! read     0xb2, 0, number 8, checksum of the entry before it 4, longest wait in ms 4
//! entries  0xb2, 1, number of the first 8, end of the log 8, begins anew 1, (length 4, bytes)...
//! packets  0xb2, 2 for the speaker or 3 for its peers, (table 2, length 4, IP packet)...
//! ready    0xb2, 4; the answer is the byte 1 or 0
//! ```

use nearstate_placement::system::routing_log::RoutingLog;
use nearstate_routing::edge::TableId;
use std::sync::Arc;

const FIRST_BYTE: u8 = 0xb2;
const READ: u8 = 0;
const ENTRIES: u8 = 1;
const PACKETS: u8 = 2;
const STRANDED: u8 = 3;
const READY: u8 = 4;
/// Bytes after which an answer has no further entry.
const ENTRIES_BYTES: usize = 128 << 10;

/// Where a reader of the routing log stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bookmark {
    /// The number of the next entry.
    pub(crate) number: u64,
    /// The checksum of the entry before it. It differs if a cluster has gone on with an older log.
    pub(crate) checksum: u32,
}

impl Bookmark {
    pub(crate) const START: Self =
        Self { number: nearstate_routing::edge::FIRST_ENTRY, checksum: 0 };
}

/// Consecutive entries of the routing log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entries {
    pub(crate) first: u64,
    /// The number after the last entry of the log.
    pub(crate) end: u64,
    /// Whether the reader must forget all that it has read.
    pub(crate) begins_anew: bool,
    pub(crate) entries: Vec<Arc<[u8]>>,
}

impl Entries {
    /// Returns what a reader lacks of a log that has all committed entries.
    pub(crate) fn of(log: &RoutingLog, mark: Bookmark) -> Self {
        let before = log.from(mark.number.wrapping_sub(1)).next();
        let differs = before.is_some_and(|entry| crc32fast::hash(entry) != mark.checksum);
        let begins_anew = differs || !(log.first()..=log.end()).contains(&mark.number);
        let first = if begins_anew { log.first() } else { mark.number };
        let mut bytes = 0;
        let has_room = |entry: &&Arc<[u8]>| {
            bytes += entry.len();
            bytes - entry.len() < ENTRIES_BYTES
        };
        let entries = log.from(first).take_while(has_room).cloned().collect();
        Self { first, end: log.end(), begins_anew, entries }
    }

    /// Returns where a reader stands after these entries.
    pub(crate) fn after(&self, before: Bookmark) -> Bookmark {
        let checksum = self.entries.last().map_or(before.checksum, |entry| crc32fast::hash(entry));
        Bookmark { number: self.first + self.entries.len() as u64, checksum }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let [first, end] = [self.first, self.end].map(u64::to_le_bytes);
        let mut out =
            [&[FIRST_BYTE, ENTRIES][..], &first, &end, &[self.begins_anew.into()]].concat();
        self.entries.iter().for_each(|entry| put_field(entry, &mut out));
        out
    }

    pub(crate) fn decode(message: &[u8]) -> Option<Self> {
        let mut rest = message.strip_prefix(&[FIRST_BYTE, ENTRIES])?;
        let first = u64::from_le_bytes(take(&mut rest)?);
        let end = u64::from_le_bytes(take(&mut rest)?);
        let begins_anew = take(&mut rest)? != [0];
        let mut entries = Vec::new();
        while !rest.is_empty() {
            entries.push(take_field(&mut rest)?.into());
        }
        let is_sound = first.checked_add(entries.len() as u64).is_some_and(|last| last <= end);
        is_sound.then_some(Self { first, end, begins_anew, entries })
    }
}

/// An IP packet of a session, with the table that it came by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SessionPacket {
    pub(crate) table: TableId,
    pub(crate) bytes: Vec<u8>,
}

/// A message to the owner of the system shard, or from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogMessage {
    /// A node without a replica asks for [`Entries`].
    Read { mark: Bookmark, wait_ms: u32 },
    /// Another node has received these packets.
    Packets(Vec<SessionPacket>),
    /// The speaker's own link for these packets has failed, so the receiver sends them.
    Stranded(Vec<SessionPacket>),
    /// The speaker asks whether the receiver could take the sessions over at once.
    Ready,
}

impl LogMessage {
    pub(crate) fn encode(&self) -> Vec<u8> {
        match self {
            Self::Read { mark, wait_ms } => {
                let [checksum, wait_ms] = [mark.checksum, *wait_ms].map(u32::to_le_bytes);
                [&[FIRST_BYTE, READ][..], &mark.number.to_le_bytes(), &checksum, &wait_ms].concat()
            }
            Self::Packets(packets) => encode_packets(PACKETS, packets),
            Self::Stranded(packets) => encode_packets(STRANDED, packets),
            Self::Ready => vec![FIRST_BYTE, READY],
        }
    }

    pub(crate) fn decode(message: &[u8]) -> Option<Self> {
        let (&kind, mut rest) = message.strip_prefix(&[FIRST_BYTE])?.split_first()?;
        match kind {
            READ => {
                let number = u64::from_le_bytes(take(&mut rest)?);
                let mark = Bookmark { number, checksum: u32::from_le_bytes(take(&mut rest)?) };
                Some(Self::Read { mark, wait_ms: u32::from_le_bytes(take(&mut rest)?) })
            }
            PACKETS => decode_packets(rest).map(Self::Packets),
            STRANDED => decode_packets(rest).map(Self::Stranded),
            READY => Some(Self::Ready),
            _ => None,
        }
    }
}

/// Decodes a message or an answer and encodes it again, for the fuzzer.
#[must_use]
#[doc(hidden)]
pub fn recode_routing_message(bytes: &[u8]) -> Option<Vec<u8>> {
    let message = LogMessage::decode(bytes).as_ref().map(LogMessage::encode);
    message.or_else(|| Entries::decode(bytes).as_ref().map(Entries::encode))
}

fn encode_packets(kind: u8, packets: &[SessionPacket]) -> Vec<u8> {
    let mut out = vec![FIRST_BYTE, kind];
    for SessionPacket { table, bytes } in packets {
        out.extend(table.0.to_le_bytes());
        put_field(bytes, &mut out);
    }
    out
}

fn decode_packets(mut rest: &[u8]) -> Option<Vec<SessionPacket>> {
    let mut packets = Vec::new();
    while !rest.is_empty() {
        let table = TableId(u16::from_le_bytes(take(&mut rest)?));
        packets.push(SessionPacket { table, bytes: take_field(&mut rest)?.to_vec() });
    }
    Some(packets)
}

fn put_field(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend((bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

fn take_field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_le_bytes(take(rest)?);
    rest.split_off(..length as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::system::routing_log::Append;

    fn log_of(entries: &[&[u8]], keep_from: u64) -> RoutingLog {
        let mut log = RoutingLog::default();
        for (number, entry) in (1..).zip(entries) {
            log.append(Append::new(number, keep_from.min(number), entry));
        }
        log
    }

    #[test]
    fn a_reader_begins_anew_if_the_log_has_forgotten_its_place_or_is_another_one() {
        let read = Entries::of(&log_of(&[b"a", b"b"], 0), Bookmark::START);
        let mark = read.after(Bookmark::START);
        let next = |log: RoutingLog| {
            let entries = Entries::decode(&Entries::of(&log, mark).encode()).unwrap();
            (entries.begins_anew, entries.first, entries.entries.len())
        };
        assert_eq!(next(log_of(&[b"a", b"b", b"c"], 0)), (false, 3, 1));
        assert_eq!(next(log_of(&[b"a", b"b", b"c", b"d"], 4)), (true, 4, 1));
        assert_eq!(next(log_of(&[b"a", b"x", b"c"], 0)), (true, 1, 3));
        assert_eq!(next(log_of(&[b"a"], 0)), (true, 1, 1));
    }

    #[test]
    fn a_message_that_is_cut_short_is_refused_or_has_fewer_packets() {
        let packet = SessionPacket { table: TableId(7), bytes: vec![1; 40] };
        let read = LogMessage::Read { mark: Bookmark::START, wait_ms: 9 };
        let stranded = LogMessage::Stranded(vec![packet.clone()]);
        for message in [read, stranded, LogMessage::Packets(vec![packet]), LogMessage::Ready] {
            let bytes = message.encode();
            assert_eq!(LogMessage::decode(&bytes), Some(message));
            assert!((3..bytes.len()).all(|end| LogMessage::decode(&bytes[..end]).is_none()));
        }
    }
}
