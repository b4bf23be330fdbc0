//! Failure detection: judges members as alive, suspected or dead by when each was last heard from.
//!
//! Suspicion comes early and ends as soon as the member is heard from again. Any node can serve any
//! packet, so steering away from a slow node costs little. Death comes later, after suspicion, and
//! is permanent. The caller refuses a death that would cost a shard its majority
//! ([`crate::planning::service`]).
//!
//! A member with stalled pipes is heard, and suspected all the same ([`stalls`]).
//!
//! The detector sees contacts only while its node owns the system shard. Silence therefore counts
//! from the moment at which the detector started. After a pause of its own node, the detector does
//! not blame the members: between two checks a silence grows by at most half of the suspicion
//! threshold.

use crate::map::{Map, MemberState};
use crate::planning::stalls;
use nearstate_store::{NodeId, Time};
use std::collections::BTreeMap;

/// Durations of silence after which a member's state changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Silence after which a member is suspected.
    pub suspect_after_ms: u64,
    /// Silence after which a member is dead.
    pub dead_after_ms: u64,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self { suspect_after_ms: 200, dead_after_ms: 3_000 }
    }
}

/// A judgement that differs from the state in the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberChange {
    /// The member.
    pub id: NodeId,
    /// The new state.
    pub state: MemberState,
    /// How long the member has been silent.
    pub silent_ms: u64,
}

/// The failure detector. Remembers when each member was last heard from.
#[derive(Debug)]
pub struct Membership {
    thresholds: Thresholds,
    heard: BTreeMap<NodeId, Time>,
    /// Time of the last check.
    looked: Option<Time>,
    /// The members that report stalled pipes.
    stalled: Vec<NodeId>,
    /// Those of them that the last check has heard and suspected.
    only_stalled: Vec<NodeId>,
}

impl Membership {
    /// Creates a detector that has not heard from any member yet.
    ///
    /// # Panics
    /// If `dead_after_ms` is not above `suspect_after_ms`. Our own code sets both.
    #[must_use]
    pub fn new(thresholds: Thresholds) -> Self {
        assert!(
            thresholds.suspect_after_ms < thresholds.dead_after_ms,
            "suspicion must come before death"
        );
        let (stalled, only_stalled) = Default::default();
        Self { thresholds, heard: BTreeMap::new(), looked: None, stalled, only_stalled }
    }

    /// Sets the members that report stalled pipes, the earliest first.
    pub(super) fn set_stalled(&mut self, stalled: Vec<NodeId>) {
        self.stalled = stalled;
    }

    /// Returns the members that the last check has suspected only for their stalled pipes.
    pub(super) fn only_stalled(&self) -> &[NodeId] {
        &self.only_stalled
    }

    /// Returns all changes of state. `contacts` says when each peer was last heard from. `me` is
    /// the node that checks, and is alive.
    pub fn observe(
        &mut self,
        now: Time,
        me: NodeId,
        map: &Map,
        contacts: &[(NodeId, Time)],
    ) -> Vec<MemberChange> {
        let since = now.since_ns(self.looked.replace(now).unwrap_or(now));
        let missed = since.saturating_sub(self.thresholds.suspect_after_ms * 500_000);
        self.heard.values_mut().for_each(|heard| *heard = heard.plus_ns(missed).min(now));
        let live = |id: &NodeId| map.state_of(*id).is_live();
        self.heard.retain(|id, _| live(id));
        for member in map.members.iter().filter(|member| member.state.is_live()) {
            self.heard.entry(member.id).or_insert(now);
        }
        for (id, at) in contacts.iter().copied().chain([(me, now)]) {
            if let Some(heard) = self.heard.get_mut(&id) {
                *heard = (*heard).max(at.min(now));
            }
        }
        self.only_stalled = self.stalled_to_suspect(now, map);
        self.heard
            .iter()
            .map(|(&id, &heard)| (id, now.since_ns(heard) / 1_000_000))
            .map(|(id, silent_ms)| {
                let state = match (map.state_of(id), self.judge(silent_ms)) {
                    // A death may be refused for a long time. Meanwhile the member must not get
                    // packets.
                    (MemberState::Alive, MemberState::Dead) => MemberState::Suspected,
                    _ if self.only_stalled.contains(&id) => MemberState::Suspected,
                    (_, judged) => judged,
                };
                MemberChange { id, state, silent_ms }
            })
            .filter(|change| match map.state_of(change.id) {
                // The member itself has said that it leaves. Its only possible change is to die
                // before it has left.
                MemberState::Leaving => change.state == MemberState::Dead,
                known => change.state != known,
            })
            .collect()
    }

    fn stalled_to_suspect(&self, now: Time, map: &Map) -> Vec<NodeId> {
        let is_heard = |id: &NodeId| {
            self.judge(now.since_ns(self.heard[id]) / 1_000_000) == MemberState::Alive
        };
        let staying = self.heard.keys().filter(|id| map.state_of(**id) != MemberState::Leaving);
        let (heard, silent): (Vec<NodeId>, Vec<NodeId>) = staying.copied().partition(is_heard);
        let mut listed = self.stalled.clone();
        listed.retain(|node| !stalls::must_take_over(map, *node));
        stalls::to_suspect(&listed, &heard, silent.len())
    }

    const fn judge(&self, silent_ms: u64) -> MemberState {
        if silent_ms >= self.thresholds.dead_after_ms {
            MemberState::Dead
        } else if silent_ms >= self.thresholds.suspect_after_ms {
            MemberState::Suspected
        } else {
            MemberState::Alive
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::sample;

    const ME: NodeId = NodeId(1);

    fn judge() -> Membership {
        Membership::new(Thresholds { suspect_after_ms: 300, dead_after_ms: 3_000 })
    }

    fn states(changes: &[MemberChange]) -> Vec<(u64, MemberState)> {
        changes.iter().map(|change| (change.id.0, change.state)).collect()
    }

    /// Applies changes to the map as the system shard does.
    fn accept(map: &mut Map, changes: &[MemberChange]) {
        for change in changes {
            map.members.iter_mut().find(|m| m.id == change.id).unwrap().state = change.state;
        }
    }

    /// Checks every 100 ms within a time span and hears from no member.
    fn keep_looking(judge: &mut Membership, map: &Map, (from_ms, to_ms): (u64, u64)) {
        for ms in (from_ms..to_ms).step_by(100) {
            judge.observe(Time::from_ms(ms), ME, map, &[]);
        }
    }

    /// A pause of the detector is no silence of the members.
    #[test]
    fn a_detector_that_was_paused_declares_no_member_dead() {
        let mut judge = judge();
        let mut map = sample();
        let heard = [(NodeId(2), Time::from_ms(1_000)), (NodeId(3), Time::from_ms(1_000))];
        assert_eq!(judge.observe(Time::from_ms(1_000), ME, &map, &heard), vec![]);
        let changes = judge.observe(Time::from_ms(900_000), ME, &map, &heard);
        assert_eq!(states(&changes), [], "a pause counts as 150 ms of silence");
        keep_looking(&mut judge, &map, (900_100, 902_800));
        let suspected = judge.observe(Time::from_ms(902_849), ME, &map, &[]);
        assert_eq!(states(&suspected), [2, 3].map(|id| (id, MemberState::Suspected)));
        accept(&mut map, &suspected);
        assert_eq!(judge.observe(Time::from_ms(902_849), ME, &map, &[]), [], "not yet");
        let dead = judge.observe(Time::from_ms(902_850), ME, &map, &[]);
        assert_eq!(states(&dead), [2, 3].map(|id| (id, MemberState::Dead)));
    }

    #[test]
    fn silent_members_are_suspected_then_alive_again_or_dead() {
        let mut judge = judge();
        let mut map = sample();
        let heard = |id, ms| (NodeId(id), Time::from_ms(ms));
        let start = [heard(2, 10_000), heard(3, 10_000)];
        assert_eq!(judge.observe(Time::from_ms(10_000), ME, &map, &start), vec![]);
        keep_looking(&mut judge, &map, (10_100, 10_300));
        let now = Time::from_ms(10_300);
        let changes = judge.observe(now, ME, &map, &[heard(2, 10_200), heard(3, 10_000)]);
        assert_eq!(states(&changes), [(3, MemberState::Suspected)]);
        map.members[2].state = MemberState::Suspected;
        let now = Time::from_ms(10_400);
        let changes = judge.observe(now, ME, &map, &[heard(2, 10_400), heard(3, 10_350)]);
        assert_eq!(states(&changes), [(3, MemberState::Alive)], "undone");
        keep_looking(&mut judge, &map, (10_500, 13_350));
        let changes = judge.observe(Time::from_ms(13_350), ME, &sample(), &[heard(2, 13_300)]);
        assert_eq!(
            states(&changes),
            [(3, MemberState::Suspected)],
            "suspected first, however long the silence"
        );
        let changes = judge.observe(Time::from_ms(13_350), ME, &map, &[heard(2, 13_300)]);
        assert_eq!(states(&changes), [(3, MemberState::Dead)]);
        map.members[2].state = MemberState::Dead;
        let changes = judge.observe(Time::from_ms(13_400), ME, &map, &[heard(3, 13_400)]);
        assert_eq!(states(&changes), [], "dead members are not judged again");
    }

    #[test]
    fn a_stalled_member_is_suspected_while_it_is_listed_and_no_other_one_is_silent() {
        let mut judge = judge();
        let mut map = sample();
        let mut check = |ms, stalled: &[u64], heard: &[u64]| {
            let now = Time::from_ms(ms);
            judge.set_stalled(stalled.iter().copied().map(NodeId).collect());
            let contacts: Vec<_> = heard.iter().map(|id| (NodeId(*id), now)).collect();
            let changes = judge.observe(now, ME, &map, &contacts);
            accept(&mut map, &changes);
            states(&changes)
        };
        use MemberState::{Alive, Suspected};
        assert_eq!(check(0, &[1], &[2, 3]), [(1, Suspected)], "the detector's own node");
        for ms in (100..5_000).step_by(100) {
            assert_eq!(check(ms, &[1, 2], &[2, 3]), [], "one of three, and never dead");
        }
        assert_eq!(check(5_000, &[2], &[2, 3]), [(1, Alive), (2, Suspected)]);
        assert_eq!(check(5_150, &[2], &[2]), []);
        assert_eq!(check(5_300, &[2], &[2]), [(2, Alive), (3, Suspected)]);
    }

    #[test]
    fn a_leaving_member_is_never_alive_again_but_may_die() {
        let mut judge = judge();
        let mut map = sample();
        map.members[2].state = MemberState::Leaving;
        let heard = |ms| [(NodeId(2), Time::from_ms(ms)), (NodeId(3), Time::from_ms(1_000))];
        assert_eq!(judge.observe(Time::from_ms(1_000), ME, &map, &heard(1_000)), vec![]);
        keep_looking(&mut judge, &map, (1_100, 1_500));
        assert_eq!(judge.observe(Time::from_ms(1_500), ME, &map, &heard(1_500)), vec![]);
        keep_looking(&mut judge, &map, (1_600, 4_000));
        let changes = judge.observe(Time::from_ms(4_000), ME, &map, &heard(4_000));
        assert_eq!(states(&changes), [(3, MemberState::Dead)]);
    }

    #[test]
    fn a_new_detector_ignores_silence_from_before_its_start() {
        let mut judge = judge();
        let map = sample();
        let old = [(NodeId(2), Time::from_ms(5)), (NodeId(3), Time::from_ms(5))];
        assert_eq!(judge.observe(Time::from_ms(60_000), ME, &map, &old), vec![]);
        keep_looking(&mut judge, &map, (60_100, 60_300));
        let changes = judge.observe(Time::from_ms(60_300), ME, &map, &old);
        let suspected = MemberState::Suspected;
        assert_eq!(states(&changes), [(2, suspected), (3, suspected)]);
    }

    #[test]
    fn a_contact_from_the_future_does_not_hide_a_death() {
        let mut judge = judge();
        let mut map = sample();
        let future = [(NodeId(2), Time::from_ms(99_000)), (NodeId(3), Time(0))];
        let _ = judge.observe(Time::from_ms(1_000), ME, &map, &future);
        keep_looking(&mut judge, &map, (1_100, 4_000));
        let suspected = judge.observe(Time::from_ms(4_000), ME, &map, &[]);
        accept(&mut map, &suspected);
        let changes = judge.observe(Time::from_ms(4_000), ME, &map, &[]);
        assert_eq!(states(&changes), [(2, MemberState::Dead), (3, MemberState::Dead)]);
    }
}
