//! The frames of the election. They have the EtherType of the probes of detours.
//!
//! ```text
//! "nearstate active" 16, shared address 6, kind 1, flags 1, term 4, node 6
//! ```

use super::instance::{Kind, Merit, Rank};
use crate::frame::Frame;
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet::MacAddress;
use crate::router::detours::{FRAME_BYTES_MIN, TYPE_PROBE};
use crate::router::{IP_AT, messages};

const TEXT: &[u8] = b"nearstate active";
const KINDS: [Kind; 3] = [Kind::Poll, Kind::Claim, Kind::Hello];

/// Whether the bytes behind an Ethernet header of this type belong to an election.
#[inline]
pub(in crate::router) fn is_election(ether_type: u16, payload: &[u8]) -> bool {
    ether_type == TYPE_PROBE && payload.starts_with(TEXT)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Message {
    /// The address that the election is about. Other clusters may use the same link.
    pub(super) shared_mac: MacAddress,
    pub(super) kind: Kind,
    pub(super) sender: Rank,
}

impl Message {
    pub(super) fn read(frame: &Frame) -> Option<Self> {
        let (shared, rest) =
            frame.as_slice().get(IP_AT..)?.strip_prefix(TEXT)?.split_first_chunk()?;
        let [kind, flags, a, b, c, d, node @ ..] = *rest.first_chunk::<12>()?;
        let [is_fit, leads_link, is_followed] = [0, 1, 2].map(|bit| flags >> bit & 1 == 1);
        let term = u32::from_be_bytes([a, b, c, d]);
        let sender = Rank { merit: Merit { is_fit, leads_link }, is_followed, term, node };
        Some(Self { shared_mac: MacAddress(*shared), kind: *KINDS.get(usize::from(kind))?, sender })
    }

    pub(super) fn write(&self, frame: &mut Frame, ends: Ends<MacAddress>) {
        let Rank { merit: Merit { is_fit, leads_link }, is_followed, term, node } = self.sender;
        let flags = u8::from(is_fit) | u8::from(leads_link) << 1 | u8::from(is_followed) << 2;
        let parts =
            [TEXT, &self.shared_mac.0, &[self.kind as u8, flags], &term.to_be_bytes(), &node];
        frame.len = FRAME_BYTES_MIN as u16;
        frame.as_mut_slice().fill(0);
        messages::write_ethernet_header(frame, ends, TYPE_PROBE);
        frame.bytes[IP_AT..]
            .iter_mut()
            .zip(parts.into_iter().flatten())
            .for_each(|(to, byte)| *to = *byte);
    }
}
