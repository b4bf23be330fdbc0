//! Plans the next map from the present one, the states of the members, and the status of each
//! shard's group. Reports what each step did or what it waits for.
//!
//! Planning is pure: it does no I/O and reads no clock. It reaches a fixed point: planning again
//! from the result with unchanged facts changes nothing, except that `shrink`, `relocate` and
//! `level` wait for a plan in which no earlier step changes replicas. No shard is given to a node
//! that has not caught up.
//!
//! **Invariant:** A node that replays a capture gets no replica while a node that takes packets
//! lives ([`Map::hosts`]), because it ends with its capture. Test:
//! `a_node_that_replays_a_capture_never_votes_beside_one_that_takes_packets`.
//!
//! Steps, in the order in which they run:
//! 1. `own-nothing`: suspected and dead nodes lose their ownership;
//! 2. `recall`: a replica that was being removed stays if its replacement is lost;
//! 3. `hand-over`: drained nodes lose their ownership, and chosen owners get theirs;
//! 4. `adopt`: the winner of an election keeps the shard, if ownership stays as even;
//! 5. `spread`: ownership is spread evenly over nodes that have caught up, with few changes;
//! 6. `release`: a leaving node is removed from a group that would have no majority without it, and
//!    a leaving node that replays a capture from every group;
//! 7. `shrink`: shards with more replicas than wanted give up one;
//! 8. `replace-dead`: replicas of a dead node go to the new node of the same name;
//! 9. `fill-up`: shards with too few replicas get more, in other domains and on the least loaded
//!    nodes. A node that has been silent for too long counts as lost here, even if another shard
//!    still needs it as a member;
//! 10. `relocate`: when all groups match the map and no other step has changed replicas, one
//!     replica moves to a chosen owner, from a drained node, or to another domain;
//! 11. `level`: otherwise, one replica moves from a node with many replicas to a node with few;
//! 12. `recall` again: a replica that was being removed stays if the others are no majority;
//! 13. `retire`: dead members that no group counts any more are retired, and left ones departed.

mod evenness;
mod recall;
mod relocation;
mod surplus;

use crate::map::{Map, Member, MemberState, ShardPlacement};
use crate::planning::preferences::{MemberPreferences, Preferences};
use core::cmp::Reverse;
use core::fmt;
use nearstate_store::{NodeId, ShardId};

/// Known status of a shard's group. The status may be old. A plan may then be late but never wrong,
/// because the group's own leader takes each step and checks again
/// ([`crate::planning::reconcile`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardFact {
    /// The shard.
    pub shard: ShardId,
    /// The leader of the group, if known.
    pub leader: Option<NodeId>,
    /// The voters of the group.
    pub voters: Vec<NodeId>,
    /// Whether the leader itself reported this status. A follower may not know yet that its leader
    /// is lost.
    pub said_by_leader: bool,
    /// How many log entries each replica is behind, as far as the leader has reported.
    pub lag: Vec<(NodeId, u64)>,
    /// Silent nodes that would be given up if no other shard needed them. This shard can spare each
    /// of them.
    pub missed: Vec<NodeId>,
}

/// Settings of the planner that are not in the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlanPolicy {
    /// Largest number of log entries that a replica may be behind and still count as caught up.
    pub owner_lag_max: u64,
    /// The level of the cluster ([`crate::system::settings`]). It decides which steps the rules
    /// allow.
    pub level: u32,
}

impl Default for PlanPolicy {
    fn default() -> Self {
        Self { owner_lag_max: 64, level: 0 }
    }
}

/// One line of the planner's report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportLine {
    /// Name of the step.
    pub step: &'static str,
    /// What the step did, or what it waits for.
    pub text: String,
}

impl fmt::Display for ReportLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.step, self.text)
    }
}

/// The result of planning: a map to propose, and the report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapPlan {
    /// The next map. `None` if the present one is as it should be, or cannot be improved yet.
    pub next: Option<Map>,
    /// What each step did, or what it waits for.
    pub report: Vec<ReportLine>,
}

/// Plans the next map of a cluster without preferences.
#[must_use]
pub fn plan(map: &Map, facts: &[ShardFact], policy: &PlanPolicy) -> MapPlan {
    plan_with(map, facts, policy, &Preferences::default())
}

/// Plans the next map.
pub(super) fn plan_with(
    map: &Map,
    facts: &[ShardFact],
    policy: &PlanPolicy,
    preferences: &Preferences,
) -> MapPlan {
    let preferences = preferences.of_members(map);
    let mut planner = Planner { map: map.clone(), facts, policy, preferences, report: Vec::new() };
    if map.is_formed() {
        planner.plan_own_nothing();
        if planner.plan_recall() {
            planner.plan_own_nothing();
        }
        planner.plan_hand_over();
        // Neither step finds a less fit owner. With one as fit, neither makes ownership less even,
        // and each move of `spread` makes it more even. So the loop ends.
        while planner.plan_adopt() || planner.plan_spread() {}
        planner.plan_release();
        // Two changes of one shard in a plan could take a majority of its replicas.
        let replicas =
            |map: &Map| map.shards.iter().map(|it| it.replicas.clone()).collect::<Vec<_>>();
        if replicas(&planner.map) == replicas(map) {
            planner.plan_shrink();
        }
        planner.plan_replace_dead();
        planner.plan_fill_up();
        if replicas(&planner.map) == replicas(map) && !planner.plan_relocate() {
            planner.plan_level();
        }
        // Comes last: the rules forbid other steps to count on this replica in the same plan.
        for (at, before) in map.shards.iter().enumerate() {
            if planner.map.shards[at].replicas == before.replicas {
                planner.recall_for_majority(at);
            }
        }
        planner.plan_retire();
    }
    let Planner { map: mut next, report, .. } = planner;
    if next == *map {
        return MapPlan { next: None, report };
    }
    next.epoch.0 += 1;
    MapPlan { next: Some(next), report }
}

struct Planner<'a> {
    map: Map,
    facts: &'a [ShardFact],
    policy: &'a PlanPolicy,
    preferences: MemberPreferences<'a>,
    report: Vec<ReportLine>,
}

impl Planner<'_> {
    fn report(&mut self, step: &'static str, text: String) {
        self.report.push(ReportLine { step, text });
    }

    fn fact(&self, shard: ShardId) -> Option<&ShardFact> {
        self.facts.iter().find(|fact| fact.shard == shard)
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.map.state_of(node) == MemberState::Alive
    }

    fn is_visitor(&self, node: NodeId) -> bool {
        self.map.member(node).is_some_and(Member::is_visitor)
    }

    /// Whether a node may own a shard, as far as is known: the node votes and is not far behind.
    fn has_caught_up(&self, shard: ShardId, node: NodeId) -> bool {
        self.fact(shard).is_some_and(|fact| {
            let behind = fact.lag.iter().find(|(id, _)| *id == node).map_or(0, |(_, lag)| *lag);
            fact.voters.contains(&node) && behind <= self.policy.owner_lag_max
        })
    }

    /// Whether a shard's group matches the map, apart from lost replicas. Until it does, the
    /// planner does not change the shard's replicas again.
    fn is_settled(&self, shard: &ShardPlacement) -> bool {
        let lost = |node: &NodeId| self.is_lost(shard.shard, *node);
        self.fact(shard.shard).is_some_and(|fact| {
            shard.replicas.iter().all(|node| lost(node) || fact.voters.contains(node))
                && fact.voters.iter().all(|node| shard.replicas.contains(node))
        })
    }

    /// Whether a replica is lost: its node is gone, or is silent and this shard can spare it.
    fn is_lost(&self, shard: ShardId, node: NodeId) -> bool {
        let state = self.map.state_of(node);
        let is_missed = || self.fact(shard).is_some_and(|fact| fact.missed.contains(&node));
        state.is_gone() || state != MemberState::Alive && is_missed()
    }

    /// The one replica that does not vote yet, if it is lost. The group can never match such a map,
    /// so another node has to take the place of that replica.
    fn lost_newcomer(&self, shard: &ShardPlacement) -> Option<NodeId> {
        let fact = self.fact(shard.shard)?;
        let mut newcomers = shard.replicas.iter().filter(|node| !fact.voters.contains(node));
        let lost = newcomers.next().filter(|node| self.is_lost(shard.shard, **node));
        lost.copied().filter(|_| newcomers.next().is_none())
    }

    /// Number of flow shards that a node should own, and number of its replicas.
    fn load(&self, node: NodeId) -> (usize, usize) {
        let owned = self.map.owned_by(node);
        let kept = self.map.shards.iter().filter(|shard| shard.replicas.contains(&node)).count();
        (owned, kept)
    }

    fn plan_own_nothing(&mut self) {
        const STEP: &str = "own-nothing";
        for at in 0..self.map.shards.len() {
            let shard = self.map.shards[at].shard;
            let from = self.map.shards[at].preferred;
            let state = self.map.state_of(from);
            if state == MemberState::Alive {
                continue;
            }
            if state == MemberState::Suspected && self.elects(&self.map.shards[at]) {
                // Any winner is the best choice. Another owner would cost a second change.
                self.report(
                    STEP,
                    format!("{shard} waits for the election of a leader in place of {from}"),
                );
                continue;
            }
            match self.successor(&self.map.shards[at], state) {
                Some(to) => {
                    self.map.shards[at].preferred = to;
                    self.report(STEP, format!("{shard} owner moves from {from} ({state}) to {to}"));
                }
                None => self.report(
                    STEP,
                    format!("{shard} waits for a caught-up replica: {from} is {state}"),
                ),
            }
        }
    }

    /// Whether the group is about to elect a leader: no leader has reported, and no leader other
    /// than the preferred owner is known.
    fn elects(&self, shard: &ShardPlacement) -> bool {
        self.fact(shard.shard).is_some_and(|fact| {
            !fact.said_by_leader && fact.leader.is_none_or(|leader| leader == shard.preferred)
        })
    }

    /// The replica that takes over a shard with a preferred owner that is not alive: the best one
    /// that is ready. If the owner is dead, any live replica is better.
    fn successor(&self, shard: &ShardPlacement, state: MemberState) -> Option<NodeId> {
        let alive = || shard.replicas.iter().copied().filter(|node| self.is_alive(*node));
        let ready = self.best_owner(shard);
        let live = || {
            let live = shard.replicas.iter().copied();
            live.filter(|node| self.map.state_of(*node).is_live())
        };
        match state {
            state if state.is_live() => ready,
            _ => ready.or_else(|| alive().min()).or_else(|| live().min()),
        }
    }

    /// The fittest replica that has caught up: the leader, else the one that owns the fewest.
    fn best_owner(&self, placement: &ShardPlacement) -> Option<NodeId> {
        let shard = placement.shard;
        let leader = self.fact(shard).and_then(|fact| fact.leader);
        let replicas = placement.replicas.iter().copied();
        let ready = replicas.filter(|id| self.is_alive(*id) && self.has_caught_up(shard, *id));
        ready.min_by_key(|id| {
            let fitness = self.preferences.fitness(shard, *id);
            (Reverse(fitness), Some(*id) != leader, self.load(*id).0, *id)
        })
    }

    /// Makes the leader of a shard the preferred owner if that does not make ownership less even:
    /// each change of owner costs locality. Returns false if there is no such shard.
    fn plan_adopt(&mut self) -> bool {
        let found = self.map.shards.iter().enumerate().find_map(|(at, placement)| {
            let shard = placement.shard;
            let leader = self.fact(shard).filter(|fact| fact.said_by_leader)?.leader?;
            let stays = self.preferences.stays_with(&self.map, placement, leader)
                && self.has_caught_up(shard, leader);
            stays.then_some((at, leader))
        });
        let Some((at, leader)) = found else { return false };
        let ShardPlacement { shard, preferred, .. } = self.map.shards[at];
        self.map.shards[at].preferred = leader;
        self.report(
            "adopt",
            format!("{shard} stays with its leader {leader} instead of {preferred}"),
        );
        true
    }

    /// Removes leaving nodes from groups that would have no majority without them. One of two
    /// voters is no majority: once the other one has left, it could not even agree to be alone. So
    /// the group shrinks while the leaving node still lives and has handed over its shards.
    fn plan_release(&mut self) {
        const STEP: &str = "release";
        for at in 0..self.map.shards.len() {
            let placement = self.map.shards[at].clone();
            let in_state = |state| {
                let replicas = placement.replicas.iter().copied();
                replicas.filter(|node| self.map.state_of(*node) == state).collect::<Vec<_>>()
            };
            let stays = in_state(MemberState::Alive);
            let leaves = in_state(MemberState::Leaving);
            let is_needed = stays.len() * 2 <= placement.replicas.len()
                || leaves.iter().any(|node| self.is_visitor(*node));
            if leaves.is_empty() || stays.is_empty() || !is_needed {
                continue;
            }
            let shard = placement.shard;
            let leader = self.fact(shard).and_then(|fact| fact.leader);
            let is_ready = self.is_settled(&placement)
                && leader.is_some_and(|leader| stays.contains(&leader))
                && in_state(MemberState::Suspected).is_empty()
                && stays.contains(&placement.preferred)
                && stays.iter().all(|node| self.has_caught_up(shard, *node));
            if is_ready {
                self.report(STEP, format!("{shard} removes its replica on {}", leaves[0]));
                self.map.shards[at].replicas = stays;
            } else {
                self.report(STEP, format!("{shard} still needs its replica on {}", leaves[0]));
            }
        }
    }

    fn plan_replace_dead(&mut self) {
        const STEP: &str = "replace-dead";
        for at in 0..self.map.shards.len() {
            let placement = self.map.shards[at].clone();
            let shard = placement.shard;
            let dead = placement.replicas.iter().filter_map(|node| self.map.member(*node));
            let dead: Vec<Member> = dead.filter(|member| member.state.is_gone()).cloned().collect();
            let Some(first) = dead.first().filter(|_| !self.has_enough(&placement)) else {
                continue;
            };
            if dead.len() == placement.replicas.len() {
                if !self.begin_again(at) {
                    self.report(STEP, format!("{shard} is lost: all its replicas are dead"));
                }
                continue;
            }
            let found =
                dead.iter().find_map(|old| Some((old.id, self.replacement_of(old, &placement)?)));
            match found {
                None => self.report(
                    STEP,
                    format!("{shard} waits for a new node {} in place of {}", first.name, first.id),
                ),
                Some((old, new)) if !self.is_settled(&placement) => {
                    let text = format!(
                        "{shard} waits until its group has changed before {new} replaces {old}"
                    );
                    self.report(STEP, text);
                }
                Some((old, new)) => {
                    self.swap_replica(at, old, new, STEP);
                }
            }
        }
    }

    /// Gives a shard that never had an owner or a slot to another node. Returns false if there is
    /// none, or if the shard may have had state.
    fn begin_again(&mut self, at: usize) -> bool {
        let ShardPlacement { shard, owner, .. } = self.map.shards[at];
        let is_new = self.policy.level > 0
            && shard != ShardId::SYSTEM
            && owner.is_none()
            && !self.map.slot_to_shard.contains(&shard.0);
        let Some(host) = self.map.host_for_new_shard().filter(|_| is_new) else { return false };
        (self.map.shards[at].replicas, self.map.shards[at].preferred) = (vec![host], host);
        self.report("replace-dead", format!("{shard} begins again on {host}"));
        true
    }

    /// The live member that has the name of a dead one and no replica of the shard yet.
    fn replacement_of(&self, dead: &Member, shard: &ShardPlacement) -> Option<NodeId> {
        let member = self.map.live_member_named(&dead.name)?;
        let is_host = self.map.hosts().any(|host| host.id == member.id);
        let is_wanted = is_host && !self.preferences.is_drained(member.id);
        (is_wanted && !shard.replicas.contains(&member.id)).then_some(member.id)
    }

    /// Replaces one replica by another. Returns false if the old one must stay for the time being.
    fn swap_replica(&mut self, at: usize, old: NodeId, new: NodeId, step: &'static str) -> bool {
        let placement = &mut self.map.shards[at];
        if placement.replicas.len() < 3 || placement.preferred == old {
            // If one of two replicas is dead, the group has no majority that could agree to a
            // change. If the preferred owner is dead, no live replica is left that could copy its
            // table to a new one.
            let text =
                format!("{} keeps its replica on {old}: its group cannot change", placement.shard);
            self.report(step, text);
            return false;
        }
        placement.replicas.retain(|node| *node != old);
        placement.replicas.push(new);
        placement.replicas.sort_unstable();
        let text = format!("{} replica moves from {old} to {new}", placement.shard);
        self.report(step, text);
        true
    }

    fn plan_fill_up(&mut self) {
        const STEP: &str = "fill-up";
        for at in 0..self.map.shards.len() {
            let before = self.map.shards[at].clone();
            let wanted = usize::from(self.map.replicas_wanted);
            let live = |planner: &Self| {
                let ShardPlacement { shard, replicas, .. } = &planner.map.shards[at];
                replicas.iter().filter(|node| !planner.is_lost(*shard, **node)).count()
            };
            if live(self) >= wanted {
                self.plan_remove_lost(at);
                continue;
            }
            if live(self) == 0 {
                // A shard without a live replica has nothing that could be copied.
                continue;
            }
            let shard = before.shard;
            if !self.is_settled(&before) {
                let has_lost =
                    before.replicas.len() >= wanted && self.lost_newcomer(&before).is_some();
                if !has_lost || !self.add_replica(at, wanted, STEP) {
                    self.report(
                        STEP,
                        format!(
                            "{shard} has {} of {wanted} replicas, its group changes",
                            live(self)
                        ),
                    );
                }
                continue;
            }
            while live(self) < wanted && self.add_replica(at, wanted, STEP) {}
            if live(self) < wanted {
                let text = format!("{shard} has {} of {wanted} live replicas", live(self));
                self.report(STEP, format!("{text}; no other node can take one"));
            }
        }
    }

    /// Number of lost replicas without a vote.
    fn lost_non_voters(&self, shard: &ShardPlacement) -> usize {
        let Some(fact) = self.fact(shard.shard) else { return 0 };
        let is_lost_non_voter =
            |node: &&NodeId| self.is_lost(shard.shard, **node) && !fact.voters.contains(node);
        shard.replicas.iter().filter(is_lost_non_voter).count()
    }

    /// Removes lost replicas without a vote if enough others remain. Of two replicas none can be
    /// removed; there the new replica comes first.
    fn plan_remove_lost(&mut self, at: usize) {
        let placement = self.map.shards[at].clone();
        let lost = self.lost_non_voters(&placement);
        if lost == 0 || lost * 2 >= placement.replicas.len() || !self.is_settled(&placement) {
            return;
        }
        let voters = self.fact(placement.shard).map(|fact| fact.voters.clone()).unwrap_or_default();
        self.map.shards[at].replicas.retain(|node| voters.contains(node));
        self.report("fill-up", format!("{} removes {lost} lost replicas", placement.shard));
    }

    /// Gives a shard one more replica, in place of a lost one if the shard has as many as wanted.
    /// Each plan replaces only one lost replica. Returns false if there is no node or no place for
    /// it.
    fn add_replica(&mut self, at: usize, wanted: usize, step: &'static str) -> bool {
        let placement = &self.map.shards[at];
        let spare = self.map.hosts().map(|member| member.id);
        let spare = spare.filter(|id| !placement.replicas.contains(id));
        let voters = self.fact(placement.shard).map_or(&[][..], |fact| &fact.voters);
        // A voter that the map does not want is being replaced. It must not come back.
        let spare = spare.filter(|id| !voters.contains(id));
        let mut kept = placement.replicas.clone();
        kept.retain(|id| !self.is_lost(placement.shard, *id));
        // A replica on a drained node is better than none.
        let new = spare.min_by_key(|id| {
            let neighbours = self.preferences.neighbours(*id, &kept);
            (self.preferences.is_drained(*id), neighbours, self.load(*id).1, *id)
        });
        let Some(new) = new else { return false };
        if placement.replicas.len() < wanted || wanted < 3 && self.lost_non_voters(placement) > 0 {
            let placement = &mut self.map.shards[at];
            placement.replicas.push(new);
            placement.replicas.sort_unstable();
            let text = format!("{} gets a replica on {new}", placement.shard);
            self.report(step, text);
            return true;
        }
        let dead = |node: &&NodeId| self.is_lost(placement.shard, **node);
        // A lost replica without a vote is no newcomer: it will never vote.
        let mut living = placement.replicas.iter().filter(|node| !dead(node));
        let newcomer = living.any(|node| !voters.contains(node));
        let gone = match self.is_settled(placement) {
            true => placement.replicas.iter().find(dead).copied(),
            false => self.lost_newcomer(placement),
        };
        match gone {
            Some(old) if !newcomer => self.swap_replica(at, old, new, step),
            _ => false,
        }
    }

    fn plan_retire(&mut self) {
        let in_use = |planner: &Self, id: NodeId| {
            let placed = planner.map.shards.iter().any(|shard| {
                shard.replicas.contains(&id) || shard.owner.is_some_and(|(owner, _)| owner == id)
            });
            placed
                || planner.map.shards.iter().any(|shard| {
                    // A group without known status may still count the member as a voter.
                    planner.fact(shard.shard).is_none_or(|fact| fact.voters.contains(&id))
                })
        };
        for at in 0..self.map.members.len() {
            let member = &self.map.members[at];
            if member.state.is_gone() && !in_use(self, member.id) {
                let text = format!("{} ({})", member.id, member.name);
                self.map.members[at].state = member.state.retired();
                self.report("retire", text);
            }
        }
    }
}

#[cfg(test)]
mod tests;
