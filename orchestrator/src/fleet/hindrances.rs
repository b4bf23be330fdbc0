//! Decides when an operator hears of something that keeps a fleet from its work. Pure.

use nearstate_store::Time;
use std::collections::BTreeMap;

/// A hindrance is told once it has lasted this long. It is over after it was absent for as long.
const LASTING_MS: u64 = 3_000;

/// The kinds of hindrances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hindrance {
    /// Nodes run, and none answers as a member.
    NoAnswer,
    /// A silent host prevents a new cluster.
    NoForming,
    /// The cluster does not store the roster.
    NoWrite,
    /// The cluster has fewer shards than nodes.
    NoShard,
    /// Another orchestrator has the turn.
    NoTurn,
    /// A node cannot be added or removed.
    Size,
    /// This host fails to end a node.
    Order(usize),
}

struct Lasting {
    since: Time,
    last: Time,
    is_told: bool,
}

/// The hindrances that were seen lately.
#[derive(Default)]
pub(super) struct Hindrances(BTreeMap<Hindrance, Lasting>);

impl Hindrances {
    /// Notes that a hindrance exists now. Returns whether to tell it.
    pub(super) fn note(&mut self, hindrance: Hindrance, now: Time) -> bool {
        self.0.retain(|_, lasting| now < lasting.last.plus_ms(LASTING_MS));
        let new = Lasting { since: now, last: now, is_told: false };
        let lasting = self.0.entry(hindrance).or_insert(new);
        lasting.last = now;
        let is_news = !lasting.is_told && now >= lasting.since.plus_ms(LASTING_MS);
        lasting.is_told |= is_news;
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hindrance_is_told_once_each_time_that_it_lasts() {
        let mut all = Hindrances::default();
        let seconds = (0..2).chain(10..20).chain(30..40);
        let told =
            seconds.filter(|second| all.note(Hindrance::Size, Time(0).plus_ms(second * 1000)));
        assert_eq!(told.collect::<Vec<_>>(), [13, 33]);
    }
}
