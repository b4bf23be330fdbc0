//! Detours at layer 2: a node sends a frame to the own Ethernet address of its slot's owner.
//!
//! Each node probes the addresses of the other members on both sides. A node answers only the
//! probes of members that it knows, and refuses while it cannot forward packets. So an answer shows
//! that the segment delivers the address, and that the receiver recognizes this node's frames.
//!
//! **Invariant:** A frame from a member takes no further detour, whatever the maps say. Test:
//! `program_twin_and_pipe_take_the_same_detours`.

mod table;

use super::{Arrival, Output, Router, messages, return_hop, write_macs};
use crate::frame::{Frame, FramePool};
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet::{EthernetFrame, HEADER_BYTES as IP_AT, MacAddress};
use crate::router::vrf::presence::Presence;
use nearstate_placement::Side;
use nearstate_store::Time;
use std::sync::Arc;
pub use table::{
    DetourRegions, DetourTable, MEMBER_SETS, MEMBER_WAYS, MemberAddress, OwnerRoute, WAY_WORDS,
};

/// The first EtherType for local experiments (IEEE 802).
pub(super) const TYPE_PROBE: u16 = 0x88b5;
/// Shortest interval between the probes of an address.
const PROBE_MS: u64 = 90;
/// The shortest Ethernet frame.
pub(super) const FRAME_BYTES_MIN: usize = 60;
/// A question is as long as the link allows, and its text ends with the sender's MTU.
const QUESTION: &[u8] = b"nearstate detour?";
const ANSWER: &[u8] = b"nearstate detour!";
const REFUSAL: &[u8] = b"nearstate detour-";

/// Whether a frame of [`TYPE_PROBE`] is a probe, or the answer to one.
#[cold]
pub(super) fn is_probe(frame: &Frame) -> bool {
    let text = &frame.as_slice()[IP_AT..];
    text.strip_prefix(QUESTION).is_some_and(|rest| rest.len() >= size_of::<u16>())
        || [ANSWER, REFUSAL].iter().any(|it| text.starts_with(it))
}

impl Router {
    /// Lets the router take part in detours.
    pub fn set_detours(&mut self, table: Arc<DetourTable>) {
        self.detours = Some(table);
    }

    /// Returns the table, if the cluster's settings ask for detours.
    #[inline]
    pub(crate) fn detours(&self) -> Option<&DetourTable> {
        self.detours.as_deref().filter(|table| table.is_on())
    }

    /// Whether another member has sent a frame that has arrived to this node's own address.
    #[inline]
    pub(crate) fn is_detoured(&self, frame: &Frame) -> bool {
        let header = EthernetFrame::new_unchecked(&frame.bytes[..]);
        let sender = MemberAddress { side: frame.side, mac: header.source() };
        header.destination() == self.station(frame.side)
            && self.detours.as_ref().is_some_and(|table| table.is_member(sender))
    }

    /// Whether a frame that has arrived may take a detour. Members probe only inside and outside.
    #[inline]
    pub(crate) fn may_detour(&self, frame: &Frame) -> bool {
        self.own.interface_of(frame).id == frame.side.into()
    }

    /// Whether an answer would return to a member. It must then take the route to the real sender.
    pub(crate) fn is_to_member(&self, frame: &Frame) -> bool {
        let mac = EthernetFrame::new_unchecked(&frame.bytes[..]).destination();
        let receiver = MemberAddress { side: frame.side, mac };
        // A detoured frame of this node can return to it over TCP.
        let is_own = || Some(mac) == self.own_macs()[frame.side as usize];
        self.detours.as_ref().is_some_and(|table| table.is_member(receiver) || is_own())
    }

    /// Addresses an IP packet that was for the pipe to a member, and gives it its hop back.
    #[inline]
    pub(crate) fn address_detour(&self, frame: &mut Frame, to: MacAddress) {
        return_hop(frame);
        write_macs(frame, self.station(frame.side), to);
    }

    /// Sends the probes that are due.
    pub(crate) fn probe_members(&mut self, now: Time, pool: &mut FramePool) {
        let Some(table) = self.detours.clone().filter(|table| table.is_on()) else { return };
        if !table.takes_probes(now, now.plus_ms(PROBE_MS)) {
            return;
        }
        for member in table.members() {
            let Some(mut frame) = self.own.take_frame(member.side, pool) else { return };
            self.write_question(&mut frame, member.mac);
            self.own.output.push_back(Output::Send(frame, Time(u64::MAX)));
        }
    }

    /// Returns the addresses that only this node has, inside and outside.
    pub fn own_macs(&self) -> [Option<MacAddress>; 2] {
        let own = |side| (!self.own.interface(side).has_one_mac()).then(|| self.station(side));
        [Side::Inside, Side::Outside].map(own)
    }

    /// Fills the link's MTU, because a segment with a smaller one would drop only long frames.
    fn write_question(&self, frame: &mut Frame, destination: MacAddress) {
        let mtu = u16::try_from(self.own.interface(frame.side).mtu).unwrap_or(u16::MAX);
        frame.len = (IP_AT + usize::from(mtu)).min(frame.bytes.len()) as u16;
        self.write_probe(frame, destination, QUESTION);
        frame.bytes[IP_AT + QUESTION.len()..][..2].copy_from_slice(&mtu.to_be_bytes());
    }

    fn write_probe(&self, frame: &mut Frame, destination: MacAddress, text: &[u8]) {
        let ends = Ends { source: self.station(frame.side), destination };
        frame.as_mut_slice().fill(0);
        messages::write_ethernet_header(frame, ends, TYPE_PROBE);
        frame.bytes[IP_AT..][..text.len()].copy_from_slice(text);
    }

    /// Answers a probe, or notes an answer.
    #[cold]
    pub(super) fn on_probe(&self, now: Time, frame: &mut Frame) -> Arrival {
        let text = &frame.as_slice()[IP_AT..];
        let asked_mtu = text.strip_prefix(QUESTION).and_then(|rest| rest.first_chunk().copied());
        let is_answer = text.starts_with(ANSWER);
        let Some(table) = self.detours().filter(|_| self.is_detoured(frame)) else {
            return Arrival::Taken;
        };
        let mac = EthernetFrame::new_unchecked(frame.as_slice()).source();
        let Some(asked_mtu) = asked_mtu.map(u16::from_be_bytes) else {
            table.note_answer(is_answer.then_some(now), MemberAddress { side: frame.side, mac });
            return Arrival::Taken;
        };
        let accepts = self.own.presence == Presence::Visible
            && usize::from(asked_mtu) <= self.own.interface(frame.side).mtu;
        frame.len = FRAME_BYTES_MIN as u16;
        self.write_probe(frame, mac, if accepts { ANSWER } else { REFUSAL });
        Arrival::Answered
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::RouterSettings;

    const SIDE: Side = Side::Outside;

    fn router(node: &str) -> Router {
        let config = "inside.addresses = ['10.0.0.1/24']\noutside.addresses = ['192.0.2.2/24']";
        let settings = RouterSettings { cluster: "test", node, mtu: [1500; 2], seed: 9 };
        let mut router = Router::new(&toml::from_str(config).unwrap(), vec![], settings).unwrap();
        let table = DetourTable::private(4, 1).unwrap();
        table.set_on(true);
        router.set_detours(Arc::new(table));
        router
    }

    #[test]
    fn only_a_node_that_knows_the_sender_and_can_forward_answers_a_probe() {
        let [mut asker, mut owner] = ["n1", "n2"].map(router);
        let address = |router: &Router| MemberAddress { side: SIDE, mac: router.station(SIDE) };
        let of_asker = address(&asker);
        let of_owner = address(&owner);
        asker.detours().unwrap().add_member(of_owner);
        let mut probe = |ms, owner: &mut Router| {
            let now = Time::from_ms(ms);
            asker.probe_members(now, &mut FramePool::new(4));
            let (mut frame, _) = asker.poll_leaving().unwrap();
            assert_eq!(frame.len, 1514);
            if owner.on_arrival(now, &mut frame) == Arrival::Answered {
                assert_eq!(asker.on_arrival(now, &mut frame), Arrival::Taken);
            }
            asker.detours().unwrap().answered(of_owner).is_some()
        };
        assert!(!probe(100, &mut owner), "the sender is unknown");
        owner.detours().unwrap().add_member(of_asker);
        assert!(probe(200, &mut owner));
        owner.set_link_mtu(SIDE, 1499);
        assert!(!probe(300, &mut owner), "the owner cannot receive the longest frames");
        owner.set_link_mtu(SIDE, 1500);
        assert!(probe(400, &mut owner));
        owner.set_passable(false, &mut FramePool::new(4));
        assert!(!probe(500, &mut owner), "a link is down");
    }
}
