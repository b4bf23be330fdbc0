//! Between the port's frames and the attachments: finds the attachment of a frame that arrives and
//! removes its tag, and gives a frame that leaves its tag and its interface.
//!
//! Between these two steps a frame has no tag, and a note names its attachment.

use crate::frame::{AttachmentId, Frame, LinkNumber, NOTES_AT};
use crate::packet::headers::ethernet::{self, HEADER_BYTES as IP_AT, TAG_BYTES};
use crate::router::Vrf;
use crate::router::interface::Interface;
use crate::router::layout::{UNTAGGED, UnknownVlan};
use crate::verdict::DropReason;
use nearstate_placement::Side;

/// Offset of the EtherType, and of a tag.
const TYPE_AT: usize = IP_AT - 2;
const VLAN_BITS: u16 = 0xfff;

impl Vrf {
    /// Gives a frame that has arrived its attachment and its side, and removes its tag.
    #[inline(never)]
    pub(super) fn attach(&self, frame: &mut Frame) -> Result<(), DropReason> {
        if usize::from(frame.len) > NOTES_AT {
            return Err(DropReason::FrameTooLong);
        }
        let (link, tag) = self.wire_of(frame);
        let vlan = tag.unwrap_or(UNTAGGED);
        let Some(id) = self.layout.attachment_at(link, vlan) else {
            return Err(self.on_unknown_vlan(UnknownVlan { link, vlan }));
        };
        frame.side = self.interface(id).side.ok_or(DropReason::OtherVlan)?;
        frame.note_attachment(id);
        if tag.is_some() {
            remove_tag(frame);
        }
        if self.has_one_side {
            self.sort_by_destination(frame);
        }
        Ok(())
    }

    /// Returns the interface of a frame that has arrived, and the VLAN in its tag.
    #[inline(always)]
    pub(in crate::router) fn wire_of(&self, frame: &Frame) -> (LinkNumber, Option<u16>) {
        let link = if self.notes_links { frame.noted_link() } else { frame.side.into() };
        match frame.as_slice().get(TYPE_AT..IP_AT + TAG_BYTES) {
            Some(&[a, b, c, d, ..]) if u16::from_be_bytes([a, b]) == ethernet::TYPE_VLAN => {
                (link, Some(u16::from_be_bytes([c, d]) & VLAN_BITS))
            }
            _ => (link, None),
        }
    }

    #[cold]
    pub(super) fn on_unknown_vlan(&self, unknown: UnknownVlan) -> DropReason {
        let waiting = &self.layout.board.unknown_vlans;
        if self.role != crate::router::Role::Copy && !waiting.is_full() {
            let _ = waiting.push(unknown);
        }
        DropReason::OtherVlan
    }

    /// Does [`crate::router::Router::to_wire`] for a frame of this VRF.
    #[inline(always)]
    pub(in crate::router) fn put_on_wire(&self, frame: &mut Frame) -> Result<(), DropReason> {
        if self.is_plain { Ok(()) } else { self.detach(frame) }
    }

    /// Reverses that.
    pub(in crate::router) fn undo_wire(&self, frame: &mut Frame) {
        if self.is_plain {
            return;
        }
        let Interface { vlan, side, .. } = *self.interface_of(frame);
        frame.side = side.unwrap_or(frame.side);
        if vlan != UNTAGGED {
            remove_tag(frame);
        }
    }

    #[inline(never)]
    fn detach(&self, frame: &mut Frame) -> Result<(), DropReason> {
        let Interface { link, vlan, side, .. } = *self.interface_of(frame);
        side.ok_or(DropReason::NoRoute)?;
        put_on(frame, link, vlan)
    }

    /// Returns the attachment that a frame has come by, or that it will leave by once it is routed.
    #[inline(always)]
    pub(crate) fn interface_of(&self, frame: &Frame) -> &Interface {
        let of_side = self.interface(frame.side);
        if self.is_plain {
            return of_side;
        }
        self.interfaces.get(usize::from(frame.noted_attachment().0)).unwrap_or(of_side)
    }

    /// Lets a frame leave by an attachment.
    #[inline(always)]
    pub(in crate::router) fn direct(&self, frame: &mut Frame, attachment: AttachmentId) {
        if self.is_plain {
            frame.side = if attachment.0 == 0 { Side::Inside } else { Side::Outside };
        } else {
            frame.note_attachment(attachment);
        }
    }
}

/// Removes the first tag of a frame that has one.
pub(in crate::router) fn remove_tag(frame: &mut Frame) {
    frame.bytes.copy_within(TYPE_AT + TAG_BYTES..frame.len.into(), TYPE_AT);
    frame.len -= TAG_BYTES as u16;
}

/// Adds the tag of a VLAN to a frame, and names its interface.
#[inline]
pub(in crate::router) fn put_on(
    frame: &mut Frame,
    link: LinkNumber,
    vlan: u16,
) -> Result<(), DropReason> {
    let length = usize::from(frame.len);
    if vlan != UNTAGGED {
        if !(IP_AT..=NOTES_AT - TAG_BYTES).contains(&length) {
            return Err(DropReason::FrameTooLong);
        }
        frame.bytes.copy_within(TYPE_AT..length, TYPE_AT + TAG_BYTES);
        let tag = u32::from(ethernet::TYPE_VLAN) << 16 | u32::from(vlan);
        frame.bytes[TYPE_AT..][..TAG_BYTES].copy_from_slice(&tag.to_be_bytes());
        frame.len += TAG_BYTES as u16;
    }
    frame.side = link.side().unwrap_or(Side::Inside);
    frame.note_link(link);
    Ok(())
}
