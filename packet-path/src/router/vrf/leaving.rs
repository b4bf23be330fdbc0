//! Sends a packet that has left the pipe to its next hop.

use super::choice::Choice;
use super::fragmentation;
use crate::frame::{Frame, FramePool};
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6::Ipv6Packet;
use crate::packet::parsed::Transport;
use crate::packet::{self, Verify, mss, reset};
use crate::router::errors::{self, IcmpError};
use crate::router::interface::Interface;
use crate::router::neighbours::Station;
use crate::router::{Output, Vrf, destination, source, write_macs};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::Time;

/// A packet that is ready to be sent, `None` if it leaves later, or the dropped frame.
pub(in crate::router) type Left = Result<Option<Frame>, (Frame, DropReason)>;

impl Vrf {
    #[inline(always)]
    pub(in crate::router) fn on_own_leaving(
        &mut self,
        now: Time,
        (frame, valid_until): (Frame, Time),
        pool: &mut FramePool,
    ) -> Left {
        let to = destination(&frame);
        if self.is_external(&to) {
            return Err(self.reject_unserved(now, frame, pool));
        }
        let Some(Choice { hop, .. }) = self.choose(frame.side, &frame, &to) else {
            return Err(self.report_failure(
                now,
                frame,
                IcmpError::NoRoute,
                DropReason::NoRoute,
                pool,
            ));
        };
        self.leave_by(now, (frame, valid_until), hop, pool)
    }

    #[inline(always)]
    pub(in crate::router) fn leave_by(
        &mut self,
        now: Time,
        (mut frame, valid_until): (Frame, Time),
        hop: Station,
        pool: &mut FramePool,
    ) -> Left {
        let interface = self.interface(hop.attachment);
        let mtu = interface.longest_for(&frame);
        let own_mac = interface.source_mac;
        if usize::from(frame.len) > IP_AT + mtu {
            return self.on_oversized(now, (frame, valid_until), hop, pool);
        }
        if frame.is_own {
            self.use_address_of(interface, &mut frame);
        }
        if let Some(longest) = interface.clamp_mss_to {
            mss::clamp(&mut frame.as_mut_slice()[IP_AT..], longest);
        }
        let Some(mac) = self.mac_of(now, hop, pool) else {
            return self.wait_for_neighbour(now, hop, frame, pool).map(|()| None);
        };
        write_macs(&mut frame, own_mac, mac);
        if !self.is_plain {
            frame.note_attachment(hop.attachment);
        }
        Ok(Some(frame))
    }

    #[inline(never)]
    fn leave_again(
        &mut self,
        now: Time,
        packet: (Frame, Time),
        hop: Station,
        pool: &mut FramePool,
    ) -> Left {
        self.leave_by(now, packet, hop, pool)
    }

    /// Whether a packet will leave in fragments, or may get labels.
    pub(in crate::router) fn will_fragment(&self, frame: &Frame) -> bool {
        if self.treatment.has_vpn && frame.side == Side::Outside {
            return true;
        }
        let (bytes, may_be_cut) = length(frame);
        let choice = || self.choose(frame.side, frame, &destination(frame));
        may_be_cut
            && choice()
                .is_some_and(|it| bytes > self.interface(it.hop.attachment).longest_for(frame))
    }

    /// Gives an ICMP error the router's address where it leaves (RFC 1812 section
    /// 4.3.2.4). Networks drop packets from private addresses.
    ///
    /// The error was written with the address of another attachment. If
    /// a NAT has changed the source since then, it stays.
    #[cold]
    fn use_address_of(&self, leaving: &Interface, frame: &mut Frame) {
        // A reset speaks for a host.
        if reset::SeenSegment::of(frame).is_some() {
            return;
        }
        let from = source(frame);
        let has_it = |other: &Interface| other.errors_v4 == Some(from) || other.errors_v6 == from;
        let is_of_tenant = self.has_tenants() && frame.mark().tenant != self.tenant;
        let is_foreign = is_of_tenant && !self.is_external(&from);
        if !is_foreign && !self.interfaces.iter().any(|it| it.id != leaving.id && has_it(it)) {
            return;
        }
        let is_v4 =
            EthernetFrame::new_unchecked(frame.as_slice()).ether_type() == ethernet::TYPE_IPV4;
        let bytes = &mut frame.as_mut_slice()[IP_AT..];
        if is_v4 {
            if let Some(own) = leaving.errors_v4.and_then(|own| own.ipv4()) {
                let mut packet = Ipv4Packet::new_unchecked(bytes);
                packet.set_source(own);
                packet.fill_checksum();
            }
        } else {
            Ipv6Packet::new_unchecked(&mut *bytes).set_source(leaving.errors_v6.octets().into());
            errors::fill_checksum_v6(bytes);
        }
    }

    /// Drops a packet to an external address of the chain on which no port is served. The provider
    /// would send such a packet back. TCP and UDP senders get "port unreachable".
    #[cold]
    fn reject_unserved(
        &mut self,
        now: Time,
        frame: Frame,
        pool: &mut FramePool,
    ) -> (Frame, DropReason) {
        let parsed = packet::parse_with(frame.as_slice(), Verify::Headers);
        let transport = parsed.map(|parsed| parsed.transport);
        if matches!(transport, Ok(Transport::Tcp { .. } | Transport::Udp)) {
            return self.report_failure(
                now,
                frame,
                IcmpError::PortUnreachable,
                DropReason::NotServed,
                pool,
            );
        }
        (frame, DropReason::NotServed)
    }

    /// Handles a packet that exceeds the MTU: fragments it, or drops it with an ICMP error.
    #[cold]
    fn on_oversized(
        &mut self,
        now: Time,
        (mut frame, valid_until): (Frame, Time),
        hop: Station,
        pool: &mut FramePool,
    ) -> Left {
        let mtu = self.interface(hop.attachment).longest_for(&frame);
        let (length, may_be_cut) = length(&frame);
        if length <= mtu {
            // Only the padding after the packet exceeds the MTU.
            frame.len = (IP_AT + length) as u16;
            return self.leave_again(now, (frame, valid_until), hop, pool);
        }
        if !may_be_cut {
            let error = IcmpError::TooBig(mtu);
            return Err(self.report_failure(now, frame, error, DropReason::TooBig, pool));
        }
        self.leave_in_fragments((frame, valid_until), mtu, pool, |router, fragment, pool| {
            router.leave_again(now, (fragment, valid_until), hop, pool)
        })
    }

    /// Cuts a packet that is longer than `mtu`, and queues what `leave` makes of each fragment.
    pub(in crate::router) fn leave_in_fragments(
        &mut self,
        (frame, valid_until): (Frame, Time),
        mtu: usize,
        pool: &mut FramePool,
        leave: impl Fn(&mut Self, Frame, &mut FramePool) -> Left,
    ) -> Left {
        let mark = frame.mark();
        let fragments = match frame.cut_as {
            Some(ident) => fragmentation::fragment_v6(frame, ident, pool),
            None => fragmentation::fragment_v4(frame, mtu, pool),
        };
        let fragments = fragments.map_err(|frame| (frame, DropReason::TooBig))?;
        for mut fragment in fragments {
            fragment.set_mark(mark);
            match leave(self, fragment, pool) {
                Ok(None) => {}
                Ok(Some(fragment)) => self.output.push_back(Output::Send(fragment, valid_until)),
                Err((fragment, reason)) => self.output.push_back(Output::Dropped(fragment, reason)),
            }
        }
        Ok(None)
    }
}

/// Returns the length of a packet, and whether the router may fragment it. An IPv6 packet may be
/// fragmented only if it was translated from IPv4.
#[inline]
pub(in crate::router) fn length(frame: &Frame) -> (usize, bool) {
    let bytes = &frame.as_slice()[IP_AT..];
    if EthernetFrame::new_unchecked(frame.as_slice()).ether_type() != ethernet::TYPE_IPV4 {
        return (Ipv6Packet::new_unchecked(bytes).total_len(), frame.cut_as.is_some());
    }
    let packet = Ipv4Packet::new_unchecked(bytes);
    (packet.total_len(), packet.flags_offset() & ipv4::DONT_FRAGMENT == 0)
}
