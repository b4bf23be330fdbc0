//! Changes the frames of a connection with a PROXY header.
//!
//! The pipe has verified the checksums, so computing them again hides no damage.

use crate::extension::Note;
use crate::frame::{Frame, NOTES_AT};
use crate::packet::headers::tcp::{TcpSegment, field, flags};
use crate::packet::integers::{get_u32, set_u32};
use crate::packet::offload::Transport;
use crate::packet::{self, Parsed};
use nearstate_store::{Address, Endpoint};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Opens the gap. Data of Fast Open would lie in it, so the client must send them again.
    LowerSyn,
    /// In an ICMP error, this raises the quoted sequence number.
    RaiseAcknowledgement,
    /// Puts the header before the data.
    Prepend,
    /// Puts the header in the place of the data.
    Replace,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Edit {
    pub(super) change: Change,
    /// The number of the service.
    pub(super) service: usize,
    /// The port that the client has called.
    pub(super) port: u16,
    pub(super) client: Endpoint,
    /// The sequence number of the header.
    pub(super) start: u32,
}

impl Edit {
    pub(super) fn encode(self) -> Note {
        let [high, low] = self.client.address.words();
        let numbers = u64::from(self.start) << 32 | u64::from(self.client.port) << 16;
        [
            high,
            low,
            numbers | self.change as u64,
            (self.service as u64) << 16 | u64::from(self.port),
        ]
    }

    pub(super) fn decode(&[high, low, numbers, service]: &Note) -> Self {
        use Change::{LowerSyn, Prepend, RaiseAcknowledgement, Replace};
        let address = Address::from_words([high, low]);
        Self {
            change: [LowerSyn, RaiseAcknowledgement, Prepend, Replace][numbers as usize % 4],
            service: (service >> 16) as usize,
            port: service as u16,
            client: Endpoint { address, port: (numbers >> 16) as u16 },
            start: (numbers >> 32) as u32,
        }
    }

    pub(super) fn apply(self, header: &[u8], frame: &mut Frame, parsed: &Parsed) {
        let Some(mut headers) = Transport::find(frame.as_slice()) else { return };
        let shift = header.len() as u32;
        if let packet::Transport::IcmpError { inner_transport, .. } = parsed.transport {
            let quote = &mut frame.bytes[inner_transport.into()..];
            set_u32(quote, field::SEQUENCE, get_u32(quote, field::SEQUENCE).wrapping_add(shift));
            return headers.write_checksum(frame.as_mut_slice());
        }
        let mut tcp = TcpSegment::new_unchecked(&mut frame.bytes[headers.at..headers.end]);
        let data_at = headers.at + tcp.header_len();
        match self.change {
            Change::LowerSyn => tcp.set_sequence(tcp.sequence().wrapping_sub(shift)),
            Change::RaiseAcknowledgement => {
                tcp.set_acknowledgement(tcp.acknowledgement().wrapping_add(shift));
            }
            Change::Prepend => tcp.set_flags(tcp.flags() | flags::PSH),
            Change::Replace => tcp.set_flags(flags::ACK | flags::PSH),
        }
        if matches!(self.change, Change::LowerSyn | Change::Replace) {
            headers.end = data_at;
        }
        // Extension headers may have filled the frame. The segment then counts as a lost header.
        let has_room = headers.end + header.len() <= NOTES_AT;
        if matches!(self.change, Change::Prepend | Change::Replace) && has_room {
            tcp.set_sequence(self.start);
            frame.bytes.copy_within(data_at..headers.end, data_at + header.len());
            frame.bytes[data_at..][..header.len()].copy_from_slice(header);
            headers.end += header.len();
        }
        frame.len = headers.end as u16;
        headers.write_ip(frame.as_mut_slice(), 0);
        headers.write_checksum(frame.as_mut_slice());
    }
}
