//! A model of a cluster with up to 64 nodes: the real planner and the real decisions of leaders,
//! with groups that catch up late and elect at random.

mod tests;

use super::planner::{PlanPolicy, ShardFact, plan_with};
use super::preferences::Preferences;
use super::rebalance::RebalancePlan;
use super::reconcile::{GroupAction, GroupStatus, Waiting, next_action_with};
use crate::map::{Map, Member, MemberState, ShardPlacement};
use crate::system::check::{Violation, check_step};
use crate::system::settings::LEVEL;
use nearstate_store::{Epoch, LogIndex, NodeId, ShardId, Term};
use std::collections::BTreeSet;

/// Steps after which a cluster that still changes counts as oscillating.
const STEPS_MAX: usize = 3_000;
/// The end of each modelled log.
const LAST: LogIndex = LogIndex(1_000);

/// Random numbers from a seed (SplitMix64).
pub(super) struct Dice(pub(super) u64);

impl Dice {
    /// Returns a number from 0 up to 1.
    pub(super) fn share(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) >> 11) as f64 / (1_u64 << 53) as f64
    }

    pub(super) fn below(&mut self, limit: usize) -> usize {
        (self.share() * limit as f64) as usize
    }
}

#[derive(Clone, Debug)]
struct Group {
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
    /// Learners that have not caught up.
    behind: Vec<NodeId>,
    leader: NodeId,
    term: Term,
}

pub(super) struct Cluster {
    pub(super) map: Map,
    pub(super) preferences: Preferences,
    pub(super) dice: Dice,
    groups: Vec<Group>,
    /// Number of replicas that were copied so far.
    copies: usize,
}

impl Cluster {
    /// Returns a cluster of the nodes `n1`, `n2`, ... at rest. Each is in one of so many domains.
    pub(super) fn new(nodes: usize, shards: u16, domains: usize, seed: u64) -> Self {
        let slot_to_shard = Map::first_slots(1024, shards);
        let map =
            Map { lineage: 1, slots: 1024, replicas_wanted: 3, slot_to_shard, ..Map::unformed() };
        let preferences = Preferences::default();
        let mut cluster = Self { map, preferences, dice: Dice(seed), groups: vec![], copies: 0 };
        cluster.map.epoch = Epoch(1);
        for number in 1..=nodes {
            let domain = (domains > 0).then(|| format!("d{}", number % domains));
            cluster.join(&format!("n{number}"), domain);
        }
        (0..=usize::from(shards))
            .for_each(|at| cluster.map.add_shard(NodeId(1 + (at % nodes) as u64)));
        cluster.settle();
        cluster
    }

    pub(super) fn join(&mut self, name: &str, domain: Option<String>) {
        self.map.members.push(Member {
            id: NodeId(self.map.members.len() as u64 + 1),
            name: name.to_owned(),
            address: ([127, 0, 0, 1], 1).into(),
            ports: vec!["ring".to_owned()],
            state: MemberState::Alive,
        });
        self.preferences.domains.extend(domain.map(|domain| (name.to_owned(), domain)));
    }

    fn set_state(&mut self, name: &str, state: MemberState) {
        let id = self.map.live_member_named(name).unwrap().id;
        self.map.members[id.0 as usize - 1].state = state;
    }

    /// Lets nodes fall silent, and gives them up a moment later.
    fn kill(&mut self, names: &[String]) {
        for state in [MemberState::Suspected, MemberState::Dead] {
            names.iter().for_each(|name| self.set_state(name, state));
            (0..2).for_each(|_| _ = self.step());
        }
    }

    /// Carries out a plan. Its slots move at once.
    pub(super) fn rebalance(&mut self, plan: &RebalancePlan) {
        assert_eq!(plan.check(&self.map, &self.preferences), Ok(()));
        self.preferences.chosen = plan.chosen_owners();
        let grown = plan.with_new_shards(&self.map).unwrap();
        assert_eq!(check_step(&self.map, &grown), []);
        self.map = grown;
        for moves in &plan.moves {
            moves
                .slots
                .iter()
                .for_each(|slot| self.map.slot_to_shard[usize::from(*slot)] = moves.to);
        }
        self.settle();
        assert_eq!(self.owners(), plan.owners, "the planner keeps the owners of a rebalance");
    }

    /// The name of each flow shard's leader.
    fn owners(&self) -> Vec<String> {
        let name = |group: &Group| self.map.member(group.leader).unwrap().name.clone();
        self.groups.iter().skip(1).map(name).collect()
    }

    fn living(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        nodes.iter().copied().filter(|id| self.map.state_of(*id) == MemberState::Alive).collect()
    }

    /// The most of these nodes that share a domain.
    fn most_in_a_domain(&self, nodes: &[NodeId]) -> usize {
        let domain =
            |id: &NodeId| self.preferences.domains.get(&self.map.member(*id).unwrap().name);
        let count = |one| nodes.iter().filter(|id| domain(id) == Some(one)).count();
        nodes.iter().filter_map(domain).map(count).max().unwrap_or(1)
    }

    /// Runs until nothing changes any more.
    pub(super) fn settle(&mut self) {
        assert!((0..STEPS_MAX).any(|_| !self.step()), "the cluster does not come to rest");
    }

    /// Lets each leader act, and the planner plan. Returns whether anything is left to do.
    fn step(&mut self) -> bool {
        for ShardPlacement { preferred: leader, .. } in &self.map.shards[self.groups.len()..] {
            let (voters, leader) = (vec![*leader], *leader);
            self.groups.push(Group {
                voters,
                learners: vec![],
                behind: vec![],
                leader,
                term: Term(1),
            });
        }
        let busy = (0..self.groups.len()).filter(|at| self.lead(*at)).count();
        let fact = |(group, placement): (&Group, &ShardPlacement)| ShardFact {
            shard: placement.shard,
            leader: Some(group.leader),
            said_by_leader: true,
            voters: group.voters.clone(),
            lag: Vec::new(),
            missed: Vec::new(),
        };
        let facts: Vec<ShardFact> = self.groups.iter().zip(&self.map.shards).map(fact).collect();
        let policy = PlanPolicy { level: LEVEL, ..PlanPolicy::default() };
        let Some(next) = plan_with(&self.map, &facts, &policy, &self.preferences).next else {
            return busy > 0;
        };
        assert_eq!(check_step(&self.map, &next), Vec::<Violation>::new());
        self.map = next;
        true
    }

    /// Runs one turn of a group. Returns whether it differs from the map.
    fn lead(&mut self, at: usize) -> bool {
        let mut group = self.groups[at].clone();
        let living = self.living(&group.voters);
        assert!(living.len() * 2 > group.voters.len(), "shard {at} has lost its majority");
        if !living.contains(&group.leader) {
            (group.leader, group.term.0) =
                (living[self.dice.below(living.len())], group.term.0 + 1);
        }
        self.map.shards[at].owner = Some((group.leader, group.term));
        group.behind.retain(|_| self.dice.below(3) == 0);
        let known = self.living(&[&group.voters[..], &group.learners].concat());
        let matched = known.into_iter().filter(|id| !group.behind.contains(id));
        let status = GroupStatus {
            shard: ShardId(at as u16),
            me: group.leader,
            term: group.term,
            leader: Some(group.leader),
            is_owner: true,
            voters: group.voters.clone(),
            learners: group.learners.clone(),
            matched: matched.map(|id| (id, LAST)).collect(),
            last: LAST,
            is_changing: false,
        };
        let action = next_action_with(&self.map, &status, &self.preferences);
        match action.clone() {
            GroupAction::AddLearner(node) => {
                group.learners.push(node);
                group.behind.push(node);
                self.copies += 1;
            }
            GroupAction::ChangeVoters(voters) => {
                let least = living.len().min(self.map.replicas_wanted.into());
                assert!(self.living(&voters).len() >= least, "shard {at} loses a replica");
                group.learners.retain(|node| !voters.contains(node));
                group.voters = voters;
            }
            GroupAction::TransferLeader(node) => {
                (group.leader, group.term.0) = (node, group.term.0 + 1)
            }
            GroupAction::RemoveLearner(node) => group.learners.retain(|id| *id != node),
            GroupAction::Nothing(_) => {}
        }
        self.groups[at] = group;
        !matches!(action, GroupAction::Nothing(Waiting::Settled | Waiting::Majority))
    }

    /// Settles, and checks that replicas and owners are where the preferences want them.
    fn assert_settles_well(&mut self) {
        self.settle();
        let workers: Vec<&Member> = self.preferences.workers(&self.map).collect();
        let domain =
            |it: &&Member| self.preferences.domains.get(&it.name).unwrap_or(&it.name).clone();
        let domains = workers.iter().map(domain).collect::<BTreeSet<_>>().len();
        let wanted = usize::from(self.map.replicas_wanted);
        let chosen = self.preferences.chosen_owners(&self.map);
        for (group, placement) in self.groups.iter().zip(&self.map.shards) {
            let shard = placement.shard;
            assert_eq!((&group.voters, group.leader), (&placement.replicas, placement.preferred));
            assert_eq!(self.living(&group.voters).len(), wanted, "{shard}");
            let works = |id: &NodeId| workers.iter().any(|member| member.id == *id);
            assert!(works(&group.leader), "a drained node owns {shard}");
            assert!(chosen.get(&shard).is_none_or(|it| it.id == group.leader), "{shard}");
            let working = group.voters.iter().filter(|id| works(id)).count();
            assert_eq!(working, wanted.min(workers.len()), "{shard} is on a drained node");
            let most = self.most_in_a_domain(&group.voters);
            assert!(working < wanted || most <= wanted.div_ceil(domains), "{shard}: {most}");
        }
    }
}
