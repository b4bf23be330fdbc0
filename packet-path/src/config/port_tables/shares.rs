//! Decides how many ports each slot gets and gives when a NAT's addresses change.
//!
//! Exactly equal shares would cut some ports from every slot at every change, and the tables would
//! grow without end. So ports move in portions, and only to slots with less than three quarters of
//! the average.

use crate::config::address_plan::AddressPlanError;
use core::cmp::Reverse;
use nearstate_store::pools::spec::BLOCK_PORTS;
use std::collections::BinaryHeap;

/// The fewest ports of a slot: an even and an odd one.
const PORTS_MIN: u32 = 2;

/// Numbers of ports, one for each slot.
pub(super) type BySlot = Vec<u32>;

/// The ports that pass between slots.
pub(super) struct Passing {
    pub(super) given: BySlot,
    pub(super) taken: BySlot,
}

/// The ports that each slot will have.
pub(super) struct Shares {
    ports: BySlot,
    pub(super) average: u32,
    /// The unit in which ports move: a block, or less if there are more slots than blocks.
    grain: u32,
}

impl Shares {
    /// Begins with the ports that slots have, and a number of free ones.
    pub(super) fn new(ports: BySlot, free: u32) -> Result<Self, AddressPlanError> {
        let slots = ports.len() as u32;
        let average = (ports.iter().sum::<u32>() + free) / slots;
        if average < PORTS_MIN {
            return Err(AddressPlanError::TooFewPorts { slots });
        }
        Ok(Self { ports, average, grain: u32::from(BLOCK_PORTS).min(1 << average.ilog2()) })
    }

    /// Rounds a number of ports down to whole grains, but not to none.
    fn portion(&self, ports: u32) -> u32 {
        (ports / self.grain).max(1) * self.grain
    }

    /// Gives free ports to the slots with the fewest. Returns how many each slot gets.
    pub(super) fn give_free(&mut self, mut free: u32) -> BySlot {
        let mut poorest: Vec<usize> = (0..self.ports.len()).collect();
        poorest.sort_by_key(|slot| self.ports[*slot]);
        poorest.truncate(free.div_ceil(self.portion(self.average / 4)) as usize);
        let takers = poorest.len() as u32;
        let mut poorest: BinaryHeap<_> =
            poorest.into_iter().map(|slot| Reverse((self.ports[slot], slot))).collect();
        let mut taken = vec![0; self.ports.len()];
        while free > 0
            && let Some(Reverse((_, slot))) = poorest.pop()
        {
            // The steps shrink, so that the takers end at one height.
            let step = self.portion(free / (2 * takers)).min(free);
            free -= step;
            taken[slot] += step;
            self.ports[slot] += step;
            poorest.push(Reverse((self.ports[slot], slot)));
        }
        taken
    }

    /// Lets the slots with most ports give portions to those with too few.
    pub(super) fn level(&mut self) -> Passing {
        let portion = self.portion(self.average / 8);
        let slots = self.ports.iter().copied().zip(0_usize..);
        let is_short = |ports: u32| ports < self.average - self.average / 4;
        let mut short: BinaryHeap<_> =
            slots.clone().filter(|(ports, _)| is_short(*ports)).map(Reverse).collect();
        // Neighbours give first, because they have the same address.
        let others = slots.filter(|(ports, _)| !is_short(*ports));
        let mut others: BinaryHeap<_> =
            others.map(|(ports, slot)| (ports, Reverse(slot))).collect();
        let none = vec![0; self.ports.len()];
        let mut passing = Passing { given: none.clone(), taken: none };
        while let (Some(Reverse((least, taker))), Some((most, Reverse(giver)))) =
            (short.pop(), others.pop())
            && most > least + portion
        {
            passing.given[giver] += portion;
            passing.taken[taker] += portion;
            (self.ports[giver], self.ports[taker]) = (most - portion, least + portion);
            others.push((most - portion, Reverse(giver)));
            short.push(Reverse((least + portion, taker)));
        }
        passing
    }
}
