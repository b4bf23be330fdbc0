//! Finds the slot of a packet before a pipe has it, so that all packets of a flow take one way.
//!
//! Later fragments carry no ports. They get the slot of their first fragment, if that came shortly
//! before. A wrong slot costs only their order, because any pipe can process any packet.

use crate::nf::fragments::FragmentNames;
use crate::packet::{Verify, parse_fragment, parse_with};
use crate::verdict::DropReason;
use core::sync::atomic::{AtomicU64, Ordering};
use nearstate_placement::{Side, Steering};
use nearstate_store::{SlotId, TenantId};

/// Number of first fragments that are remembered.
const REMEMBERED: usize = 1024;

/// The slots of recent first fragments. Each word has the datagram's name above the slot.
#[derive(Debug)]
#[doc(hidden)]
pub struct PacketSlots(Box<[AtomicU64]>);

impl Default for PacketSlots {
    fn default() -> Self {
        Self((0..REMEMBERED).map(|_| AtomicU64::new(0)).collect())
    }
}

impl PacketSlots {
    /// Returns the slot of a frame's flow, or `None` if the frame does not tell it.
    #[inline]
    pub fn of(
        &self,
        steering: &Steering,
        tenant: TenantId,
        side: Side,
        frame: &[u8],
    ) -> Option<SlotId> {
        match parse_with(frame, Verify::Headers) {
            Ok(parsed) => Some(steering.slot(tenant, side, &parsed.tuple)),
            Err(DropReason::Fragment) => self.of_fragment(steering, tenant, side, frame),
            Err(_) => None,
        }
    }

    #[cold]
    fn of_fragment(
        &self,
        steering: &Steering,
        tenant: TenantId,
        side: Side,
        frame: &[u8],
    ) -> Option<SlotId> {
        let fragment = parse_fragment(frame).ok()?;
        let name = FragmentNames::new(steering.seed()).name(tenant, side, &fragment.datagram).name;
        let word = &self.0[name as usize % REMEMBERED];
        let upper = name >> u16::BITS;
        if fragment.piece.is_first() {
            let slot = steering.slot(tenant, side, &fragment.parsed.tuple);
            word.store(upper << u16::BITS | u64::from(slot.0), Ordering::Relaxed);
            return Some(slot);
        }
        let known = word.load(Ordering::Relaxed);
        (known >> u16::BITS == upper).then_some(SlotId(known as u16))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::PacketBuilder;
    use crate::packet::cutter::cut;
    use nearstate_placement::Affinity;
    use nearstate_store::Endpoint;

    #[test]
    fn fragments_after_their_first_one_have_the_slot_of_whole_packets() {
        let steering = Steering::new(1, 64, Affinity::FiveTuple, vec![]);
        let slots = PacketSlots::default();
        let slot = |frame: &[u8]| slots.of(&steering, TenantId(0), Side::Inside, frame);
        for port in 1..50 {
            let [from, to] = [Endpoint::v4([10, 0, 0, 7], port), Endpoint::v4([192, 0, 2, 1], 53)];
            let whole = PacketBuilder::udp(from, to).ident(port).payload(&[0; 400]).build();
            let parts = cut(&whole, port.into(), &[20, 40]);
            assert_eq!(slot(&parts[1]), None);
            assert!(slot(&whole).is_some() && parts.iter().all(|part| slot(part) == slot(&whole)));
        }
    }
}
