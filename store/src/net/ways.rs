//! Read leases that name several ways to the owner's memory: a file to map, or a network card.
//!
//! Release 0.1.0 answers [`Request::ReadLease`](super::messages::Request::ReadLease) with the path
//! of a file only, and its messages never change. So these messages are sent as
//! [`Request::App`](super::messages::Request::App). A node that does not know them refuses them
//! like any unknown message of the crates above, and the reader then asks that owner over TCP.
//!
//! ```text
//! question  WAYS_BYTE, LEASE, shard: u16
//! answer    WAYS_BYTE, LEASE, generation: u64, left_ns: u64, and for each way:
//!           kind: u16, length: u16, that many bytes
//!
//! question  WAYS_BYTE, CONNECT, number: u32, the message of the asking node's network card
//! answer    WAYS_BYTE, CONNECT, 1, the message of the other card; or 0 and the reason as text
//! ```
//!
//! Numbers are little-endian. Readers skip ways of unknown kinds, and bytes at the end of a way
//! that they do not know.

use crate::byte_reader::ByteReader;
use crate::types::ShardId;

/// First byte of these messages. No message of the crates above the store begins with it.
pub const WAYS_BYTE: u8 = 0xa9;
/// Second byte of messages about read leases.
const LEASE: u8 = 1;
/// Second byte of messages that connect two network cards.
const CONNECT: u8 = 2;
/// Most ways in a lease. Further ones are skipped.
const WAYS_MAX: usize = 16;
/// Kind of a way with the path of a file that processes on the owner's host can map.
pub const FILE: u16 = 1;
/// Kind of a way that tells network cards where the table is.
pub const CARD: u16 = 2;

/// A way to read the owner's memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Way {
    /// The kind: [`FILE`], [`CARD`], or one of a later release.
    pub kind: u16,
    /// The description. Its form follows from the kind.
    pub bytes: Vec<u8>,
}

/// A read lease with all ways that the owner offers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseWays {
    /// The owner's term.
    pub generation: u64,
    /// Duration of the lease in nanoseconds, from the moment the request was sent.
    pub left_ns: u64,
    /// The ways, the preferred one first.
    pub ways: Vec<Way>,
}

/// Encodes the question for a read lease.
#[must_use]
pub fn question(shard: ShardId) -> Vec<u8> {
    let [low, high] = shard.0.to_le_bytes();
    vec![WAYS_BYTE, LEASE, low, high]
}

/// Decodes the question for a read lease. Later releases may append bytes.
#[must_use]
pub fn read_question(message: &[u8]) -> Option<ShardId> {
    let mut rest = ByteReader(message.strip_prefix(&[WAYS_BYTE, LEASE])?);
    rest.u16().ok().map(ShardId)
}

/// Encodes the question whether a node connects its network card. `number` identifies the
/// connection among those of the asking node; a later one with the same number replaces it.
#[must_use]
pub fn connection(number: u32, message: &[u8]) -> Vec<u8> {
    let mut out = vec![WAYS_BYTE, CONNECT];
    out.extend(number.to_le_bytes());
    out.extend(message);
    out
}

/// Decodes the question for a connection: its number and the card's message.
#[must_use]
pub fn read_connection(message: &[u8]) -> Option<(u32, &[u8])> {
    let mut rest = ByteReader(message.strip_prefix(&[WAYS_BYTE, CONNECT])?);
    rest.u32().ok().map(|number| (number, rest.0))
}

/// Encodes the answer to the question for a connection: the card's message, or a reason against it.
#[must_use]
pub fn connected(answer: Result<&[u8], &str>) -> Vec<u8> {
    let (is_accepted, bytes) = match answer {
        Ok(message) => (1, message),
        Err(reason) => (0, reason.as_bytes()),
    };
    [&[WAYS_BYTE, CONNECT, is_accepted], bytes].concat()
}

/// Decodes the answer to the question for a connection. `None` if the node does not know the
/// question.
#[must_use]
pub fn read_connected(message: &[u8]) -> Option<Result<&[u8], String>> {
    match message.strip_prefix(&[WAYS_BYTE, CONNECT])?.split_first()? {
        (1, message) => Some(Ok(message)),
        (0, reason) => Some(Err(String::from_utf8_lossy(reason).into_owned())),
        _ => None,
    }
}

impl LeaseWays {
    /// Encodes the answer.
    ///
    /// # Panics
    /// If the description of a way is longer than 65,535 bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![WAYS_BYTE, LEASE];
        out.extend(self.generation.to_le_bytes());
        out.extend(self.left_ns.to_le_bytes());
        for Way { kind, bytes } in &self.ways {
            let length = u16::try_from(bytes.len()).expect("a path or a few numbers");
            out.extend(kind.to_le_bytes());
            out.extend(length.to_le_bytes());
            out.extend(bytes);
        }
        out
    }

    /// Decodes an answer. `None` if the node does not own the shard or does not know the question.
    #[must_use]
    pub fn decode(message: &[u8]) -> Option<Self> {
        let mut rest = ByteReader(message.strip_prefix(&[WAYS_BYTE, LEASE])?);
        let generation = rest.u64().ok()?;
        let left_ns = rest.u64().ok()?;
        let mut ways = Vec::new();
        while !rest.0.is_empty() && ways.len() < WAYS_MAX {
            let kind = rest.u16().ok()?;
            let length = rest.u16().ok()?;
            ways.push(Way { kind, bytes: rest.slice(length.into()).ok()?.to_vec() });
        }
        Some(Self { generation, left_ns, ways })
    }

    /// Returns the description of the first way of a kind.
    #[must_use]
    pub fn way(&self, kind: u16) -> Option<&[u8]> {
        self.ways.iter().find(|way| way.kind == kind).map(|way| &*way.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease() -> LeaseWays {
        let way = |kind, bytes: &[u8]| Way { kind, bytes: bytes.to_vec() };
        let ways = vec![way(900, b"of a later release"), way(FILE, b"/dev/shm/x"), way(CARD, &[7])];
        LeaseWays { generation: 3, left_ns: 9, ways }
    }

    #[test]
    fn a_lease_names_ways_and_readers_skip_unknown_ones() {
        let read = LeaseWays::decode(&lease().encode()).unwrap();
        assert_eq!(read, lease());
        assert_eq!((read.way(FILE), read.way(CARD)), (Some(&b"/dev/shm/x"[..]), Some(&[7][..])));
        assert_eq!(read.way(5), None);
        let mut later = question(ShardId(0x102));
        later.extend(b"added by a later release");
        assert_eq!(read_question(&later), Some(ShardId(0x102)));
    }

    #[test]
    fn cards_exchange_messages_and_reasons() {
        let question = connection(7, b"card");
        assert_eq!(read_connection(&question), Some((7, &b"card"[..])));
        assert_eq!(read_connected(&connected(Ok(b"other"))), Some(Ok(&b"other"[..])));
        assert_eq!(read_connected(&connected(Err("none"))), Some(Err("none".to_owned())));
        for length in 0..6 {
            assert_eq!(read_connection(&question[..length]), None);
        }
        for refusal in [&b"{\"refused\":{}}"[..], &[], &[WAYS_BYTE, CONNECT, 2, 0]] {
            assert_eq!(read_connected(refusal), None, "an earlier or a later release");
        }
        assert_eq!(read_connection(&super::question(ShardId(1))), None);
        assert_eq!(read_question(&question), None);
    }

    #[test]
    fn truncated_messages_and_refusals_of_release_0_1_0_are_no_leases() {
        let whole = lease().encode();
        let ends: Vec<usize> = (0..=whole.len())
            .filter(|length| LeaseWays::decode(&whole[..*length]).is_some())
            .collect();
        // Only where a way ends.
        assert_eq!(ends, [18, 40, 54, whole.len()]);
        assert_eq!(LeaseWays::decode(b"{\"refused\":{}}"), None);
        assert_eq!(read_question(&[WAYS_BYTE, LEASE, 1]), None);
        assert_eq!(read_question(&[WAYS_BYTE, 2, 1, 0]), None);
    }
}
