//! Turns a packet that cannot go on into an ICMP error, within the limits of such errors, or into
//! a reset for its receiver.

use crate::frame::{Frame, FramePool, Mark, NOTES_AT};
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT};
use crate::packet::headers::ipv4::Ipv4Packet;
use crate::packet::headers::ipv6::Ipv6Packet;
use crate::packet::headers::mpls;
use crate::packet::{self, Verify, reset};
use crate::router::errors::{self, IcmpError};
use crate::router::interface::Interface;
use crate::router::layout::Attachment;
use crate::router::{OUTPUT_MAX, Output, Vrf};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::pools::spec::BLOCK_PORTS;
use nearstate_store::{Address, Time};

impl Vrf {
    /// Chooses the source of each attachment's errors. Routers do not forward link-local ones, so
    /// an unnumbered attachment borrows an address: outside, one that the provider routes.
    pub(super) fn choose_error_sources(&mut self) {
        for is_v4 in [true, false] {
            let fits = |it: &Address| match it.ipv4() {
                Some(four) => is_v4 && !four.is_link_local(),
                None => !is_v4 && !crate::router::is_link_local(it),
            };
            let own_of = |it: &Attachment| {
                it.config.addresses.iter().map(|own| own.address.into()).find(fits)
            };
            let any = self.layout.attachments().find_map(own_of);
            let external =
                self.external.iter().copied().find(|it| fits(it) && !self.sources.contains(it));
            for attachment in self.layout.attachments() {
                let it = &mut self.interfaces[usize::from(attachment.id.0)];
                let wanted =
                    attachment.config.icmp_sources.iter().map(|it| (*it).into()).find(fits);
                let borrowed = external.filter(|_| it.side == Some(Side::Outside)).or(any);
                match wanted.or(own_of(attachment)).or(borrowed).or(external) {
                    source if is_v4 => it.errors_v4 = source.or(it.v4),
                    source => it.errors_v6 = source.unwrap_or(it.v6),
                }
            }
        }
    }

    pub(super) fn write_error(&mut self, now: Time, frame: &mut Frame, error: IcmpError) -> bool {
        let interface = *self.interface_of(frame);
        let ether_type = EthernetFrame::new_unchecked(frame.as_slice()).ether_type();
        let bytes = &frame.as_slice()[IP_AT..];
        if ether_type == ethernet::TYPE_IPV4 {
            let to = Address::v4(Ipv4Packet::new_unchecked(bytes).source().octets());
            let Some(from) = interface.errors_v4 else { return false };
            // Many hosts share an external address, and each has its own port blocks.
            let is_shared = self.is_external(&to);
            let block = if is_shared { source_port(frame) / BLOCK_PORTS } else { 0 };
            self.error_limit.allows(now, &to, block) && errors::write_v4(frame, from, error)
        } else {
            let to = Address::from_octets(Ipv6Packet::new_unchecked(bytes).source().octets());
            self.error_limit.allows(now, &to, 0)
                && errors::write_v6(frame, interface.errors_v6, error)
        }
    }

    /// Prepares a packet that has been in the pipe for an error from any attachment of its side.
    /// The error gets the right source when it leaves.
    pub(in crate::router) fn note_any_attachment(&self, frame: &mut Frame) {
        if self.is_plain && !self.has_tenants() {
            return;
        }
        frame.is_own = true;
        if self.treatment.has_vpn {
            return frame.note_attachment(self.attachment_for_errors(frame));
        }
        let side = self.carrying_side(frame.side);
        let fits = |it: &&Interface| it.side == Some(side) && it.v4.is_some();
        let found = self.interfaces.iter().find(fits).unwrap_or(self.interface(side));
        frame.note_attachment(found.id);
    }

    /// Sends an ICMP error about a dropped packet to its sender, through the pipe.
    #[cold]
    pub(super) fn report_failure(
        &mut self,
        now: Time,
        frame: Frame,
        error: IcmpError,
        reason: DropReason,
        pool: &mut FramePool,
    ) -> (Frame, DropReason) {
        self.send_error_about(now, &frame, error, pool);
        (frame, reason)
    }

    /// Ends the connection of a rejected segment at its receiver too. The reset passes the chain
    /// like one of the sender, so each function translates it, and frees what the flow has.
    #[cold]
    pub(crate) fn reset_receiver(&mut self, rejected: &Frame, pool: &mut FramePool) {
        let has_room = self.output.len() < OUTPUT_MAX;
        let Some(mut copy) = has_room.then(|| copy_for_answer(rejected, pool)).flatten() else {
            return;
        };
        match reset::abort(&mut copy) {
            true => self.output.push_back(Output::ForPipe(copy)),
            false => pool.give(copy),
        }
    }

    /// A packet that has got its labels, or that the node has made, gets none.
    pub(in crate::router) fn send_error_about(
        &mut self,
        now: Time,
        frame: &Frame,
        error: IcmpError,
        pool: &mut FramePool,
    ) {
        if self.output.len() < OUTPUT_MAX
            && !frame.is_own
            && !mpls::is_labelled(frame)
            && let Some(mut copy) = pool.take()
        {
            copy.bytes[..frame.len.into()].copy_from_slice(frame.as_slice());
            (copy.len, copy.side, copy.is_own) = (frame.len, frame.side, true);
            copy.set_mark(Mark { is_metered: false, ..frame.mark() });
            self.note_any_attachment(&mut copy);
            if self.write_error(now, &mut copy, error) {
                self.output.push_back(Output::ForPipe(copy));
            } else {
                pool.give(copy);
            }
        }
    }
}

pub(in crate::router) fn copy_for_answer(frame: &Frame, pool: &mut FramePool) -> Option<Frame> {
    let mut copy = pool.take()?;
    copy.bytes[..frame.len.into()].copy_from_slice(frame.as_slice());
    copy.bytes[NOTES_AT..].copy_from_slice(&frame.bytes[NOTES_AT..]);
    // With its buffer's old tag, a port's user would take the answer for that other packet.
    (copy.len, copy.side, copy.tag) = (frame.len, frame.side, 0);
    copy.set_mark(Mark { is_answer: true, is_metered: false, ..frame.mark() });
    Some(copy)
}

/// Returns the source port of a frame; 0 if it has none.
#[cold]
fn source_port(frame: &Frame) -> u16 {
    let parsed = packet::parse_with(frame.as_slice(), Verify::Headers);
    parsed.map_or(0, |parsed| parsed.tuple.source.port)
}
