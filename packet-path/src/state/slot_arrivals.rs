//! Counts the packets of each slot that arrive at this node. A pipe counts, and a task reads.

use core::sync::atomic::{AtomicU32, Ordering};
use nearstate_store::SlotId;

/// The numbers of arrived packets by slot. They wrap around.
#[derive(Debug)]
pub struct SlotArrivals(Box<[AtomicU32]>);

impl SlotArrivals {
    /// Returns counters for slots below `slots`.
    #[must_use]
    pub fn new(slots: u32) -> Self {
        Self((0..slots).map(|_| AtomicU32::new(0)).collect())
    }

    /// Counts a packet. Only one thread may count.
    #[inline]
    pub fn count(&self, slot: SlotId) {
        self.count_many(slot, 1);
    }

    /// Counts several packets. Only one thread may count.
    #[inline]
    pub fn count_many(&self, slot: SlotId, count: u32) {
        if let Some(packets) = self.0.get(usize::from(slot.0)) {
            let next = packets.load(Ordering::Relaxed).wrapping_add(count);
            packets.store(next, Ordering::Relaxed);
        }
    }

    /// Returns the slots with packets since the last call, which `last` remembers.
    pub fn take(&self, last: &mut Vec<u32>) -> Vec<(SlotId, u32)> {
        last.resize(self.0.len(), 0);
        let counted = self.0.iter().map(|packets| packets.load(Ordering::Relaxed));
        let since = counted.zip(last).map(|(now, last)| {
            let packets = now.wrapping_sub(*last);
            *last = now;
            packets
        });
        let slots = since.enumerate().map(|(slot, packets)| (SlotId(slot as u16), packets));
        slots.filter(|(_, packets)| *packets > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_returned_once() {
        let arrivals = SlotArrivals::new(4);
        let mut last = Vec::new();
        [1, 3, 3, 9].into_iter().for_each(|slot| arrivals.count(SlotId(slot)));
        assert_eq!(arrivals.take(&mut last), [(SlotId(1), 1), (SlotId(3), 2)]);
        arrivals.count(SlotId(3));
        assert_eq!(arrivals.take(&mut last), [(SlotId(3), 1)]);
        assert_eq!(arrivals.take(&mut last), []);
    }
}
