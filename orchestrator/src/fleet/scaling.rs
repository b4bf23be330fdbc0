//! Decides from the busy shares of the nodes whether the cluster needs a node more or less. Pure.
//!
//! The rule is that of Kubernetes' autoscaler, `ceil(nodes * busy / target)`, one node at a time.
//!
//! **Invariant:** Under a steady load the number of nodes moves in one direction only, and stops.
//! Test: `a_steady_load_never_makes_the_size_oscillate`.

use super::policy_file::Scaling;
use core::time::Duration;
use nearstate_store::Time;

/// The load is too high above this multiple of the target.
const TOO_HIGH: f64 = 1.1;
/// A node is spare if the others would stay below this multiple of the target.
const LOW_ENOUGH: f64 = 0.8;
/// Longest time without shares that does not end a trend. An overloaded node misses some samples.
const GAP_MS_MAX: u64 = 5_000;

/// What the load asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Out,
    In,
}

/// A load that has asked for another size for long enough.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Demand {
    pub(super) direction: Direction,
    /// The mean of the busy shares.
    pub(super) busy: f64,
}

/// Remembers since when the load has asked for the same.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scaler {
    trend: Option<Trend>,
}

#[derive(Clone, Copy, Debug)]
struct Trend {
    direction: Direction,
    since: Time,
    last: Time,
}

impl Scaler {
    /// Takes the busy share of each node. There are none while the cluster changes.
    pub(super) fn observe(&mut self, rule: &Scaling, shares: &[f64], now: Time) -> Option<Demand> {
        if shares.is_empty() {
            return None;
        }
        let nodes = shares.len() as f64;
        let sum: f64 = shares.iter().sum();
        let (direction, patience) = if sum > nodes * rule.busy_target * TOO_HIGH {
            (Direction::Out, rule.out_after)
        } else if sum < (nodes - 1.0) * rule.busy_target * LOW_ENOUGH {
            (Direction::In, rule.in_after)
        } else {
            self.trend = None;
            return None;
        };
        let goes_on = |it: &Trend| it.direction == direction && now <= it.last.plus_ms(GAP_MS_MAX);
        let since = self.trend.filter(goes_on).map_or(now, |trend| trend.since);
        self.trend = Some(Trend { direction, since, last: now });
        let has_lasted = Duration::from_nanos(now.since_ns(since)) >= patience;
        has_lasted.then_some(Demand { direction, busy: sum / nodes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns the first second with a demand, for the shares of each second.
    fn first_demand(shares: impl Fn(u64) -> Vec<f64>) -> Option<(u64, Direction)> {
        let mut scaler = Scaler::default();
        (0..1000).find_map(|second| {
            let now = Time(0).plus_ms(second * 1000);
            Some((second, scaler.observe(&Scaling::default(), &shares(second), now)?.direction))
        })
    }

    #[test]
    fn only_a_lasting_load_outside_the_band_changes_the_size() {
        for (shares, expected) in [
            (&[0.7, 0.7, 0.7][..], Some((10, Direction::Out))),
            (&[0.65, 0.65, 0.65], None),
            // Another node would not help the first one; `rebalance` does.
            (&[1.0, 0.2, 0.2], None),
            (&[0.35, 0.35, 0.35], None),
            (&[0.3, 0.3, 0.3], Some((300, Direction::In))),
            (&[0.0], None),
            (&[], None),
        ] {
            assert_eq!(first_demand(|_| shares.to_vec()), expected, "{shares:?}");
        }
    }

    #[test]
    fn a_dip_or_a_long_gap_in_the_measurements_restarts_the_wait() {
        assert_eq!(first_demand(|second| vec![if second % 10 < 9 { 1.0 } else { 0.1 }; 3]), None);
        let with_gap =
            |end| first_demand(|second| vec![1.0; if (2..end).contains(&second) { 0 } else { 3 }]);
        assert_eq!(with_gap(4), Some((10, Direction::Out)));
        assert_eq!(with_gap(9), Some((19, Direction::Out)));
    }

    proptest! {
        /// `overhead` is the share that each pipe spends on waking up.
        #[test]
        fn a_steady_load_never_makes_the_size_oscillate(
            load in 0.0..20.0,
            overhead in 0.0..0.2,
            mut nodes in 1_usize..64,
        ) {
            let mut first = None;
            for _ in 0..100 {
                let share = f64::min(1.0, overhead + load / nodes as f64);
                let Some((_, direction)) = first_demand(|_| vec![share; nodes]) else {
                    return Ok(());
                };
                prop_assert_eq!(direction, *first.get_or_insert(direction));
                nodes = if direction == Direction::Out { nodes + 1 } else { nodes - 1 };
            }
            prop_assert!(false, "the size does not settle");
        }
    }
}
