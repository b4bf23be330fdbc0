//! What two cards tell each other before they connect.

use crate::byte_reader::ByteReader;
use crate::link::rdma::CardError;

/// Version of the message.
const VERSION: u8 = 1;

/// One end of a connection between two cards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CardMessage {
    /// Number of the queue pair.
    pub(super) queue_pair: u32,
    /// The first packet sequence number.
    pub(super) first_packet: u32,
    /// The address within a subnet of InfiniBand. 0 on Ethernet.
    pub(super) lid: u16,
    /// The largest packet, as verbs encode it.
    pub(super) mtu: u8,
    /// Number of reads that the card serves at a time.
    pub(super) reads: u8,
    /// The global address.
    pub(super) gid: [u8; 16],
}

impl CardMessage {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.extend(self.queue_pair.to_le_bytes());
        out.extend(self.first_packet.to_le_bytes());
        out.extend(self.lid.to_le_bytes());
        out.extend([self.mtu, self.reads]);
        out.extend(self.gid);
        out
    }

    /// Decodes a message. Later releases may append bytes.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CardError> {
        let invalid =
            |error| CardError(format!("the message of the other card is invalid: {error}"));
        let mut rest = ByteReader(bytes);
        let [version] = rest.array().map_err(invalid)?;
        if version != VERSION {
            return Err(invalid("another version"));
        }
        let mut read = || {
            let queue_pair = rest.u32()?;
            let first_packet = rest.u32()?;
            let lid = rest.u16()?;
            let [mtu, reads] = rest.array()?;
            let gid = rest.array()?;
            Ok(Self { queue_pair, first_packet, lid, mtu, reads, gid })
        };
        let message = read().map_err(invalid)?;
        let is_valid = message.queue_pair < 1 << 24
            && message.first_packet < 1 << 24
            && (1..=5).contains(&message.mtu)
            && message.reads > 0;
        if is_valid { Ok(message) } else { Err(invalid("a number is out of range")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded_as_encoded_and_invalid_ones_are_refused() {
        let good = CardMessage {
            queue_pair: 17,
            first_packet: (1 << 24) - 1,
            lid: 3,
            mtu: 5,
            reads: 16,
            gid: [7; 16],
        };
        let mut bytes = good.encode();
        for length in 0..bytes.len() {
            assert!(CardMessage::decode(&bytes[..length]).is_err());
        }
        bytes.push(0);
        assert_eq!(CardMessage::decode(&bytes), Ok(good));
        bytes[0] = 2;
        assert!(CardMessage::decode(&bytes).is_err());
        for wrong in [
            CardMessage { queue_pair: 1 << 24, ..good },
            CardMessage { first_packet: 1 << 24, ..good },
            CardMessage { mtu: 0, ..good },
            CardMessage { mtu: 6, ..good },
            CardMessage { reads: 0, ..good },
        ] {
            assert!(CardMessage::decode(&wrong.encode()).is_err(), "{wrong:?}");
        }
    }
}
