//! Stacks of MPLS labels between the Ethernet header and an IP packet (RFC 3032).

use crate::frame::{Frame, NOTES_AT};
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT};
use crate::verdict::DropReason;
use nearstate_routing::edge::Label;

/// The EtherType of unicast MPLS.
pub(crate) const ETHER_TYPE: u16 = 0x8847;
pub(crate) const ENTRY_BYTES: usize = 4;
/// The most labels that a node reads: its own, below two explicit nulls.
pub(crate) const DEPTH_MAX: usize = 3;
/// The bit of the last entry of a stack.
pub(crate) const BOTTOM: u32 = 1 << 8;
const LABEL_SHIFT: u32 = 12;

/// One entry of a stack. A node ignores the traffic class, and sends 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) label: Label,
    pub(crate) is_bottom: bool,
    pub(crate) ttl: u8,
}

impl Entry {
    #[inline]
    fn read(bytes: [u8; ENTRY_BYTES]) -> Self {
        let word = u32::from_be_bytes(bytes);
        let label = Label::from_bits(word >> LABEL_SHIFT);
        Self { label, is_bottom: word & BOTTOM != 0, ttl: word as u8 }
    }

    #[inline]
    pub(crate) fn bytes(self) -> [u8; ENTRY_BYTES] {
        let bottom = if self.is_bottom { BOTTOM } else { 0 };
        (self.label.get() << LABEL_SHIFT | bottom | u32::from(self.ttl)).to_be_bytes()
    }
}

/// Reads the bytes behind the EtherType as entries, at most [`DEPTH_MAX`].
#[inline]
pub(crate) fn entries(stack: &[u8]) -> impl Iterator<Item = Entry> {
    stack.as_chunks().0.iter().take(DEPTH_MAX).map(|bytes| Entry::read(*bytes))
}

/// Returns the EtherType that the packet behind a stack seems to have, and the stack's length.
#[inline]
pub(crate) fn payload(stack: &[u8]) -> Option<(u16, usize)> {
    let bytes = (entries(stack).position(|entry| entry.is_bottom)? + 1) * ENTRY_BYTES;
    match stack.get(bytes)? >> 4 {
        4 => Some((ethernet::TYPE_IPV4, bytes)),
        6 => Some((ethernet::TYPE_IPV6, bytes)),
        _ => None,
    }
}

/// Whether a frame without a tag has labels.
#[inline]
pub(crate) fn is_labelled(frame: &Frame) -> bool {
    EthernetFrame::new_unchecked(&frame.bytes[..]).ether_type() == ETHER_TYPE
}

/// Puts labels before the packet of a frame without a tag. `top` is optional.
#[inline(always)]
pub(crate) fn push(frame: &mut Frame, top: Option<Entry>, bottom: Entry) -> Result<(), DropReason> {
    let length = usize::from(frame.len);
    if !(IP_AT..=NOTES_AT - 2 * ENTRY_BYTES).contains(&length) {
        return Err(DropReason::FrameTooLong);
    }
    let added = ENTRY_BYTES + top.map_or(0, |_| ENTRY_BYTES);
    frame.bytes.copy_within(IP_AT..length, IP_AT + added);
    frame.bytes[IP_AT..][..ENTRY_BYTES].copy_from_slice(&top.unwrap_or(bottom).bytes());
    frame.bytes[IP_AT + added - ENTRY_BYTES..][..ENTRY_BYTES].copy_from_slice(&bottom.bytes());
    frame.len += added as u16;
    EthernetFrame::new_unchecked(&mut frame.bytes[..]).set_ether_type(ETHER_TYPE);
    Ok(())
}

/// Removes the labels of a frame without a tag, which has `depth` of them.
#[inline(always)]
pub(crate) fn pop(frame: &mut Frame, depth: usize, ether_type: u16) {
    frame.bytes.copy_within(IP_AT + depth * ENTRY_BYTES..frame.len.into(), IP_AT);
    frame.len -= (depth * ENTRY_BYTES) as u16;
    EthernetFrame::new_unchecked(&mut frame.bytes[..]).set_ether_type(ether_type);
}
