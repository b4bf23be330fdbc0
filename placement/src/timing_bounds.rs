//! What the members of a cluster rely on in each other's timing.
//!
//! An owner answers alone while the voters refuse other candidates (promise P2). So no owner may
//! use its lease for longer than any voter waits. And followers must not replace a healthy leader
//! between two of its heartbeats. As long as this holds, members may have different timing, and an
//! operator can change it node by node.

use nearstate_store::consensus::{HEARTBEATS_PER_ELECTION_MIN, Timing};
use serde::{Deserialize, Serialize};

/// The extremes of the timing of one or more members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct TimingBounds {
    /// Longest time between two heartbeats.
    pub heartbeat_ms: u64,
    /// Shortest time without a leader before a replica starts an election.
    pub election_ms: u64,
    /// Longest time for which an owner uses its lease.
    pub used_ms: u64,
    /// Shortest time for which voters refuse other candidates.
    pub waited_ms: u64,
    /// Smallest margin between the two.
    pub margin_ms: u64,
}

impl From<Timing> for TimingBounds {
    fn from(timing: Timing) -> Self {
        Self {
            heartbeat_ms: timing.heartbeat_ms,
            election_ms: timing.election_min_ms,
            used_ms: timing.lease_ms.saturating_sub(timing.lease_margin_ms),
            waited_ms: timing.lease_ms,
            margin_ms: timing.lease_margin_ms,
        }
    }
}

impl TimingBounds {
    /// Returns the bounds of both.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            heartbeat_ms: self.heartbeat_ms.max(other.heartbeat_ms),
            election_ms: self.election_ms.min(other.election_ms),
            used_ms: self.used_ms.max(other.used_ms),
            waited_ms: self.waited_ms.min(other.waited_ms),
            margin_ms: self.margin_ms.min(other.margin_ms),
        }
    }

    /// Whether the other timing lies within these bounds.
    #[must_use]
    pub fn contain(self, other: Self) -> bool {
        self.and(other) == self
    }

    /// Returns why members with these bounds cannot form one cluster, and what the operator has to
    /// change first. `None` if they can.
    #[must_use]
    pub fn conflict(self) -> Option<String> {
        let Self { heartbeat_ms, election_ms, used_ms, waited_ms, margin_ms } = self;
        if used_ms + margin_ms > waited_ms {
            return Some(format!(
                "an owner would use its lease for {used_ms} ms, and voters wait only {waited_ms} \
                 ms, of which {margin_ms} ms are the margin: first raise `lease-ms` on all nodes, \
                 and `lease-margin-ms` by as much"
            ));
        }
        if heartbeat_ms * HEARTBEATS_PER_ELECTION_MIN > election_ms {
            return Some(format!(
                "a leader would send a heartbeat every {heartbeat_ms} ms, and followers replace it \
                 after {election_ms} ms: first raise `election-min-ms` on all nodes"
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounds(lease_ms: u64, lease_margin_ms: u64) -> TimingBounds {
        Timing { lease_ms, lease_margin_ms, ..Timing::default() }.into()
    }

    #[test]
    fn leases_become_longer_or_shorter_in_two_passes() {
        let short = bounds(40, 8);
        let waits = bounds(200, 168);
        let long = bounds(200, 8);
        for (one, other) in [(short, short), (short, waits), (waits, long), (long, long)] {
            assert_eq!(one.and(other).conflict(), None, "{one:?} {other:?}");
        }
        let told = short.and(long).conflict().unwrap();
        assert!(told.contains("192 ms") && told.contains("40 ms"), "{told}");
    }

    #[test]
    fn heartbeats_of_one_member_are_frequent_enough_for_the_others() {
        let default = Timing::default();
        let slow = Timing { heartbeat_ms: 100, lease_ms: 400, lease_margin_ms: 190, ..default };
        let patient = Timing { election_min_ms: 1000, election_max_ms: 1500, ..slow };
        let slow = TimingBounds::from(slow);
        let patient = TimingBounds::from(patient);
        assert!(slow.conflict().unwrap().contains("election-min-ms"));
        assert_eq!(patient.conflict(), None);
        assert!(patient.and(slow).contain(slow) && !patient.contain(slow));
    }
}
