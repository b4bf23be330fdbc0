//! Targets for the faults of a seed: critical moments that random faults rarely hit.
//!
//! Half of the seeds have no target. A target selects among the same faults and host properties. It
//! never produces anything that cannot happen to a real cluster.

use crate::dice::Dice;
use crate::world::faults::{Kind, draw_ns};
use nearstate_store::consensus::Timing;

const MS: u64 = 1_000_000;

/// The target of a seed's faults; see the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aim {
    /// Faults of all kinds at any time.
    Anything,
    /// Elections: disks are slow or fail together, and the power fails right after a leader was
    /// elected.
    Votes,
    /// Lease expiry: clocks drift as far apart as allowed, and the owner with the slowest clock is
    /// isolated.
    Leases,
    /// Reads by a distant node, which learns late that an owner has ended.
    Distance,
    /// Entry expiry: owners live long enough to expire entries, and writes take long.
    Lifetimes,
    /// Retries: a client gets no answer while its slot moves.
    Moves,
    /// Identity: connections to one node reach another node for a while.
    Names,
    /// Operator actions: nodes start without reachable seeds, with old keys or restored files. All
    /// nodes restart together, and some nodes stay only briefly.
    Operators,
    /// Rolling upgrades: nodes of release 0.1.0 restart one by one, most of them with the present
    /// release, while an operator raises the level of the cluster.
    Upgrades,
}

/// Longest delay of background tasks on a host that is not slow.
const QUICK_NS: u64 = 400_000;

impl Aim {
    /// Returns the name that `--aim` takes.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Anything => "anything",
            Self::Votes => "votes",
            Self::Leases => "leases",
            Self::Distance => "distance",
            Self::Lifetimes => "lifetimes",
            Self::Moves => "moves",
            Self::Names => "names",
            Self::Operators => "operators",
            Self::Upgrades => "upgrades",
        }
    }

    /// All targets except `Anything`.
    pub const ALL: [Self; 8] = [
        Self::Votes,
        Self::Leases,
        Self::Distance,
        Self::Lifetimes,
        Self::Moves,
        Self::Names,
        Self::Operators,
        Self::Upgrades,
    ];

    /// Draws a target. The last two are drawn separately, by the scenario.
    pub(crate) fn draw(dice: &mut Dice) -> Self {
        let drawn = &Self::ALL[..Self::ALL.len() - 2];
        let at = dice.below(2 * drawn.len() as u64) as usize;
        drawn.get(at).copied().unwrap_or(Self::Anything)
    }

    /// Returns whether the target only makes sense for nodes with logs on disk.
    pub(crate) const fn needs_disks(self) -> bool {
        matches!(self, Self::Votes | Self::Names)
    }

    /// Returns the kinds of faults to draw from; repeated kinds are more frequent. `None`: any.
    pub(crate) const fn kinds(self) -> Option<&'static [Kind]> {
        Some(match self {
            Self::Anything | Self::Moves | Self::Upgrades => return None,
            Self::Votes => &[Kind::Storm, Kind::Storm, Kind::PowerLoss, Kind::BadSync],
            Self::Leases => &[
                Kind::Kill,
                Kind::Pause,
                Kind::Pause,
                Kind::Forget,
                Kind::Forget,
                Kind::HandOver,
                Kind::HandOver,
            ],
            Self::Distance => &[Kind::Kill, Kind::Kill, Kind::Kill, Kind::Pause],
            Self::Lifetimes => &[Kind::Slow],
            Self::Names => &[Kind::Exchange, Kind::Exchange, Kind::Kill],
            Self::Operators => {
                &[Kind::DeafSeeds, Kind::OldKey, Kind::RestartAll, Kind::Restore, Kind::Visit]
            }
        })
    }

    /// Draws the average time between two faults.
    pub(crate) fn pause_ns(self, dice: &mut Dice) -> u64 {
        let range = match self {
            Self::Anything | Self::Moves | Self::Upgrades => 50 * MS..=1_000 * MS,
            Self::Leases | Self::Distance => 30 * MS..=120 * MS,
            Self::Votes | Self::Lifetimes | Self::Names | Self::Operators => 300 * MS..=1_200 * MS,
        };
        draw_ns(dice, range)
    }

    /// Draws the longest delay of background tasks, which include a disk's syncs.
    pub(crate) fn background_delay_ns(self, dice: &mut Dice) -> u64 {
        let is_slow = match self {
            Self::Votes | Self::Lifetimes => true,
            Self::Leases | Self::Distance => false,
            _ => dice.below(4) == 0,
        };
        if is_slow { draw_ns(dice, 2 * MS..=20 * MS) } else { QUICK_NS }
    }

    /// Draws the difference between the longest and the shortest packet delay.
    pub(crate) fn jitter_ns(self, dice: &mut Dice) -> u64 {
        // Long delays would hide races of a few microseconds.
        let is_quick = matches!(self, Self::Leases | Self::Distance);
        let most = if is_quick { MS } else { 8 * MS };
        draw_ns(dice, 50_000..=most)
    }

    /// Returns whether faults wait until all shards have an owner: without owners no lease expires.
    pub(crate) const fn needs_healthy_cluster(self) -> bool {
        matches!(self, Self::Leases | Self::Distance)
    }

    /// Draws the extra delay of packets to the last host; 0: none.
    pub(crate) fn extra_delay_ns(self, dice: &mut Dice) -> u64 {
        if self == Self::Distance { draw_ns(dice, 125 * MS..=250 * MS) } else { 0 }
    }

    /// Draws the lease settings: short leases, or longer ones that leave clocks more time to drift.
    pub(crate) fn timing(self, dice: &mut Dice) -> Timing {
        let timing = Timing::default();
        if self != Self::Leases {
            return timing;
        }
        let lease_ms = timing.election_max_ms >> dice.below(2);
        Timing { lease_ms, lease_margin_ms: lease_ms / 5, ..timing }
    }

    /// Draws a clock's drift in parts per million, up to the limit that leases allow.
    pub(crate) fn drift_ppm(self, most: i64, dice: &mut Dice) -> i64 {
        match (self, dice.below(3)) {
            (Self::Lifetimes, _) => 0,
            (Self::Leases, which) => {
                if which == 0 {
                    -most
                } else {
                    most
                }
            }
            (_, 0) => 0,
            _ => dice.below(2 * most as u64 + 1) as i64 - most,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_accepts_every_drawn_timing() {
        let mut dice = Dice::new(1);
        for aim in Aim::ALL {
            for _ in 0..100 {
                let timing = aim.timing(&mut dice);
                assert_eq!(timing.validate(), Ok(timing), "{aim:?}");
            }
        }
    }
}
