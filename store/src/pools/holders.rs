//! The holders of a slot's port blocks, and their blocks.
//!
//! Each new flow of a NAT looks up a holder. The lookup reads one place in memory, which can be
//! prefetched for many flows at once ([`Holders::prefetch`]), so that their cache misses overlap.
//!
//! The order of the table is arbitrary, so replicated state must not depend on it.

use super::Block;
use crate::host::region::prefetch_value;
use crate::splitmix::fold;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use smallvec::SmallVec;

/// A holder's bytes as one number with the same order, for fast comparison.
pub(crate) type Holder = u128;
/// The blocks of a holder with their numbers, in the order in which the holder got them. They are
/// stored together, because a port is picked among all of them. Most holders have one block, which
/// is stored in place.
pub(crate) type HeldBlocks = SmallVec<(u32, Block), 1>;

#[derive(Clone, Debug)]
struct HolderBlocks {
    holder: Holder,
    blocks: HeldBlocks,
}

/// The holders with at least one block.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holders(HashTable<HolderBlocks>);

/// The hash is not secret. Attackers gain little from colliding holders, because a slot has no more
/// holders than blocks.
const fn hash(holder: Holder) -> u64 {
    fold(holder as u64 ^ 0xbf58_476d_1ce4_e5b9, (holder >> 64) as u64 ^ 0x9e37_79b9_7f4a_7c15)
}

impl Holders {
    /// Prefetches the memory that [`Holders::get`] reads. Returns the blocks that are probably
    /// those of this holder, without reading them.
    #[inline]
    pub(crate) fn prefetch(&self, holder: Holder) -> Option<&HeldBlocks> {
        // Reads only a byte of the hash, not the holder itself.
        let probable = self.0.find(hash(holder), |_| true)?;
        prefetch_value(probable);
        Some(&probable.blocks)
    }

    /// The blocks of a holder; empty if the holder has none.
    #[inline]
    pub(crate) fn get(&self, holder: Holder) -> &[(u32, Block)] {
        let held = self.0.find(hash(holder), |held| held.holder == holder);
        held.map_or(&[], |held| &held.blocks)
    }

    /// The blocks of a holder for changes; empty if the holder has none.
    #[inline(always)]
    pub(crate) fn get_mut(&mut self, holder: Holder) -> &mut [(u32, Block)] {
        let held = self.0.find_mut(hash(holder), |held| held.holder == holder);
        held.map_or(&mut [], |held| &mut held.blocks)
    }

    /// Adds a block to a holder.
    pub(crate) fn add_block(&mut self, holder: Holder, number: u32, block: Block) {
        let is_same = |held: &HolderBlocks| held.holder == holder;
        match self.0.entry(hash(holder), is_same, |held| hash(held.holder)) {
            Entry::Occupied(mut held) => held.get_mut().blocks.push((number, block)),
            Entry::Vacant(place) => {
                place.insert(HolderBlocks {
                    holder,
                    blocks: HeldBlocks::from_iter([(number, block)]),
                });
            }
        }
    }

    /// Removes a block from its holder.
    pub(crate) fn remove_block(&mut self, holder: Holder, number: u32) {
        let found = self.0.find_entry(hash(holder), |held| held.holder == holder);
        let mut held = found.expect("a held block is listed with its holder");
        held.get_mut().blocks.retain(|(other, _)| *other != number);
        if held.get().blocks.is_empty() {
            held.remove();
        }
    }

    /// All blocks, grouped by holder.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = &(u32, Block)> + '_ {
        self.0.iter().flat_map(|held| &held.blocks)
    }

    /// All holders with their blocks, sorted by holder.
    pub(crate) fn sorted(&self) -> Vec<(Holder, &HeldBlocks)> {
        let mut all: Vec<_> = self.0.iter().map(|held| (held.holder, &held.blocks)).collect();
        all.sort_unstable_by_key(|(holder, _)| *holder);
        all
    }
}

impl PartialEq for Holders {
    fn eq(&self, other: &Self) -> bool {
        self.sorted() == other.sorted()
    }
}

impl Eq for Holders {}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn block(holder: Holder) -> Block {
        Block { holder: holder.to_be_bytes(), live: [1, 0, 0], resting: [0; 3] }
    }

    proptest! {
        #[test]
        fn holders_have_the_blocks_of_the_model(
            steps in prop::collection::vec((any::<bool>(), 0..40_u128), 1..200),
        ) {
            let mut holders = Holders::default();
            let mut model = BTreeMap::<_, Vec<u32>>::new();
            for ((gives, holder), number) in steps.into_iter().zip(0..) {
                holders.prefetch(holder);
                if gives {
                    holders.add_block(holder, number, block(holder));
                    model.entry(holder).or_default().push(number);
                } else if let Some(own_blocks) = model.get_mut(&holder) {
                    holders.remove_block(holder, own_blocks.remove(0));
                    model.retain(|_, own_blocks| !own_blocks.is_empty());
                }
                let numbers = |own_blocks: &[(u32, Block)]| -> Vec<u32> {
                    own_blocks.iter().map(|(number, _)| *number).collect()
                };
                let all = holders.sorted().into_iter();
                let all: BTreeMap<_, _> = all.map(|(one, blocks)| (one, numbers(blocks))).collect();
                prop_assert_eq!(&all, &model);
                for holder in 0..40 {
                    let own_blocks = model.get(&holder).cloned().unwrap_or_default();
                    prop_assert_eq!(numbers(holders.get(holder)), own_blocks.clone());
                    prop_assert_eq!(numbers(holders.get_mut(holder)), own_blocks);
                }
            }
        }
    }
}
