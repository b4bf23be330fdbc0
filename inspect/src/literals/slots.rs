//! Finds the few patterns of a class that may end at a position, by a hash of the last bytes.
//!
//! Each class has its own slots. A slot names a group of the dictionary, and has a small Bloom
//! filter of that group's hashes.

use super::Literal;
use super::block::FOLD;
use super::class::Class;
use core::ops::Range;

/// The bytes that the hash can see. No class needs more.
const WINDOW_BYTES: usize = 24;
const MULTIPLIERS: [u64; 3] = [0x9e37_79b9_7f4a_7c15, 0xc2b2_ae3d_27d4_eb4f, 0xd6e8_feb8_6659_fd93];

/// The bytes up to a position.
type Window = [u8; WINDOW_BYTES];

#[derive(Clone, Copy)]
struct Slot {
    /// The bits of all hashes in the group.
    tags: u32,
    /// The start of the group. The next slot has its end.
    first_word: u32,
}

/// How one class hashes a window, and where its slots are.
#[derive(Clone, Copy)]
struct Layout {
    /// Selects the bytes of a window that all patterns of the class have.
    masks: [u64; WINDOW_BYTES / 8],
    first_slot: u32,
    slots: u32,
}

/// Where a window belongs.
struct Place {
    slot: usize,
    tags: u32,
}

impl Layout {
    fn new(class: Class, first_slot: u32, slots: u32) -> Self {
        let mut mask: Window = [0; _];
        mask[WINDOW_BYTES - class.bytes_min()..].fill(!FOLD as u8);
        Self { masks: words(&mask), first_slot, slots }
    }

    #[inline]
    fn place(&self, window: &Window) -> Place {
        let mut sum = 0;
        for ((word, mask), multiplier) in words(window).into_iter().zip(self.masks).zip(MULTIPLIERS)
        {
            // The bytes of short patterns are in the upper bits, so the upper half counts too.
            let product = u128::from(word & mask) * u128::from(multiplier);
            sum ^= product as u64 ^ (product >> 64) as u64;
        }
        let hash = sum.wrapping_mul(MULTIPLIERS[0]);
        let slot = ((hash >> 32) * u64::from(self.slots)) >> 32;
        let tags = 1 << (hash >> 27 & 31) | 1 << (hash >> 22 & 31);
        Place { slot: self.first_slot as usize + slot as usize, tags }
    }
}

#[inline]
fn words(window: &Window) -> [u64; WINDOW_BYTES / 8] {
    core::array::from_fn(|index| u64::from_le_bytes(window.as_chunks().0[index]))
}

/// The slots of all classes.
pub(super) struct Slots {
    layouts: [Layout; Class::COUNT],
    slots: Box<[Slot]>,
}

impl Slots {
    /// Calls `add_group` with the indexes of each slot's patterns. It returns the group's end.
    pub(super) fn new(
        patterns: &[Literal<'_>],
        mut add_group: impl FnMut(&mut [u32]) -> u32,
    ) -> Self {
        let mut counts = [1; Class::COUNT];
        for class in patterns.iter().filter_map(|pattern| Class::of(pattern.bytes)) {
            counts[class.index()] += 1;
        }
        let layouts: [Layout; _] = core::array::from_fn(|index| {
            let class = Class::FIRST_SHORT.plus(index as u8);
            Layout::new(class, counts[..index].iter().sum(), counts[index])
        });
        let count = counts.iter().sum::<u32>() as usize;
        let mut slots = vec![Slot { tags: 0, first_word: 0 }; count + 1];
        let mut members = vec![Vec::new(); count];
        for (index, pattern) in (0..).zip(patterns) {
            let Some(class) = Class::of(pattern.bytes) else { continue };
            let mut window: Window = [0; _];
            let end = &pattern.bytes[pattern.bytes.len() - class.bytes_min()..];
            window[WINDOW_BYTES - end.len()..].copy_from_slice(end);
            let place = layouts[class.index()].place(&window);
            slots[place.slot].tags |= place.tags;
            members[place.slot].push(index);
        }
        for (next, members) in slots[1..].iter_mut().zip(&mut members) {
            next.first_word = add_group(members);
        }
        Self { layouts, slots: slots.into() }
    }

    /// Returns the group that has all patterns of `class` with which `window` may end.
    #[inline]
    pub(super) fn group(&self, class: Class, window: &Window) -> Option<Range<u32>> {
        let place = self.layouts.get(class.index())?.place(window);
        let [slot, next] = self.slots.get(place.slot..)?.first_chunk()?;
        (slot.tags & place.tags == place.tags).then_some(slot.first_word..next.first_word)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&self.layouts) + size_of_val(&*self.slots)
    }
}
