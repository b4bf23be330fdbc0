//! The order among the paths of one prefix.
//!
//! It depends only on the paths, not on their arrival, so all nodes agree on it.

use crate::bgp::{Attributes, DEFAULT_PREFERENCE};
use std::cmp::Reverse;

/// How far away the source of a path is. Of otherwise equal paths the nearest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Distance {
    Own,
    External,
    OtherTable,
    Internal,
}

/// The steps of the choice, in their order. The least rank is best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_learned: bool,
    preference: Reverse<u32>,
    path_length: usize,
    origin: u8,
    /// The number of otherwise equal paths through the same neighbouring AS with a lower MED.
    lower_meds: usize,
    distance: Distance,
}

/// A path with its rank. The order of `P` decides between equal ranks.
#[derive(Clone, Copy)]
pub(crate) struct Ranked<P> {
    rank: Rank,
    first_as: u32,
    med: u32,
    pub(crate) path: P,
}

impl<P> Ranked<P> {
    /// `preference` takes the place of the one in the attributes.
    pub(crate) fn new(
        path: P,
        of: &Attributes,
        preference: Option<u32>,
        distance: Distance,
    ) -> Self {
        let preference = preference.or(of.local_preference).unwrap_or(DEFAULT_PREFERENCE);
        let rank = Rank {
            is_learned: distance != Distance::Own,
            preference: Reverse(if of.is_draining() { 0 } else { preference }),
            path_length: of.path.length(),
            origin: of.origin,
            lower_meds: 0,
            distance,
        };
        Self { rank, first_as: of.path.first(), med: of.med.unwrap_or(0), path }
    }

    pub(crate) fn preference(&self) -> u32 {
        self.rank.preference.0
    }

    pub(crate) fn is_as_good_as(&self, other: &Self) -> bool {
        self.rank == other.rank
    }

    fn wins_by_med(&self, other: &Self) -> bool {
        let before_med = |it: &Self| (it.rank.preference, it.rank.path_length, it.rank.origin);
        let is_comparable = self.first_as == other.first_as;
        is_comparable && before_med(self) == before_med(other) && self.med < other.med
    }
}

/// Sorts the paths of a prefix, best first.
pub(crate) fn order<P: Copy + Ord>(ranked: &mut [Ranked<P>]) {
    for index in 0..ranked.len() {
        let path = ranked[index];
        ranked[index].rank.lower_meds = ranked.iter().filter(|it| it.wins_by_med(&path)).count();
    }
    ranked.sort_unstable_by_key(|it| (it.rank, it.path));
}
