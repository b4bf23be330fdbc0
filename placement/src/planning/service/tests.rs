//! Runs the control loops of whole clusters against modelled Raft groups, without sockets or
//! threads. The test moves the time.

mod captures;
mod lapsed_leases;
mod replica_counts;
mod stalled_members;

use super::*;
use crate::Member;
use crate::map::MemberState;
use crate::system::SystemMachine;
use crate::system::check::check_step;
use futures::executor::block_on;
use nearstate_store::{LogIndex, Machine, Term};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Mutex;

const TURN_MS: u64 = 50;

/// One shard's group. The log is only a count of entries.
struct Group {
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    matched: BTreeMap<NodeId, u64>,
    leader: Option<NodeId>,
    term: u64,
    last: u64,
}

/// The state that all nodes of the modelled cluster share.
struct World {
    now: Time,
    machine: SystemMachine,
    groups: Vec<Group>,
    up: BTreeSet<NodeId>,
    nonce: u64,
    waits: u32,
    /// Whether no leader holds its lease at the moment.
    lapsed: bool,
    records: Arc<Records>,
    /// The status of a removed leader that has not learned of its successor.
    deposed: Option<GroupStatus>,
}

/// Packet ports of a node. A name that begins with `replay` replays a capture, and has none.
fn ports(name: &str) -> Vec<String> {
    if name.starts_with("replay") { vec![] } else { vec![format!("{name}.ring")] }
}

struct Control {
    me: NodeId,
    world: Arc<Mutex<World>>,
}

impl World {
    fn apply(&mut self, command: &SystemCommand) -> SystemReply {
        let before = self.machine.map().clone();
        let Reply::System(bytes) = self.machine.apply(LogIndex(1), &command.encode()) else {
            panic!("not a system reply");
        };
        let after = self.machine.map();
        if after.epoch != before.epoch {
            let broken = check_step(&before, after).into_iter();
            let broken = broken.filter(|v| !matches!(v, check::Violation::PreferredDead(..)));
            assert_eq!(broken.collect::<Vec<_>>(), vec![], "after {command:?}");
        }
        SystemReply::decode(&bytes).unwrap()
    }

    fn join(&mut self, name: &str) -> Option<NodeId> {
        self.nonce += 1;
        let address = ([127, 0, 0, 1], 1).into();
        let ports = ports(name);
        let nonce = self.nonce;
        let command = SystemCommand::Join { name: name.into(), address, ports, nonce };
        match self.apply(&command) {
            SystemReply::Joined(id, _) => {
                self.up.insert(id);
                Some(id)
            }
            _ => None,
        }
    }

    /// Moves the time by one turn. Replicas catch up, and groups without a live leader elect the
    /// first live voter if a majority is alive.
    fn pass(&mut self) {
        self.now = self.now.plus_ms(TURN_MS);
        for group in &mut self.groups {
            let alive: Vec<NodeId> = group.voters.intersection(&self.up).copied().collect();
            let quorum = alive.len() * 2 > group.voters.len();
            if group.leader.is_some_and(|leader| !self.up.contains(&leader)) {
                group.leader = None;
            }
            if group.leader.is_none() && quorum {
                group.leader = alive.first().copied();
                group.term += 1;
            }
            if group.leader.is_some() && quorum {
                group.last += 10;
            }
            for (node, matched) in &mut group.matched {
                if self.up.contains(node) {
                    *matched = (*matched + 200).min(group.last);
                }
            }
        }
    }

    fn owner_names(&self) -> BTreeMap<String, usize> {
        let map = self.machine.map();
        let mut names = BTreeMap::new();
        for (group, shard) in self.groups.iter().zip(&map.shards).skip(1) {
            assert_eq!(group.leader, Some(shard.preferred), "{}", shard.shard);
            assert_eq!(shard.owner, Some((shard.preferred, Term(group.term))));
            let member = map.member(shard.preferred).unwrap();
            *names.entry(member.name.clone()).or_default() += 1;
        }
        names
    }
}

impl Control {
    fn group<T>(
        &self,
        shard: ShardId,
        edit: impl FnOnce(&mut Group) -> T,
    ) -> Result<T, ControlError> {
        let mut world = self.world.lock().unwrap();
        let up = world.up.clone();
        let group = &mut world.groups[usize::from(shard.0)];
        assert_eq!(group.leader, Some(self.me), "only leaders act");
        let alive = group.voters.intersection(&up).count();
        if alive * 2 <= group.voters.len() {
            return Err(ControlError("no quorum".to_owned()));
        }
        Ok(edit(group))
    }
}

impl ClusterControl for Control {
    fn me(&self) -> NodeId {
        self.me
    }

    fn now(&self) -> Time {
        self.world.lock().unwrap().now
    }

    fn map(&self) -> Arc<Map> {
        Arc::new(self.world.lock().unwrap().machine.map().clone())
    }

    fn level(&self) -> u32 {
        self.world.lock().unwrap().machine.settings().level
    }

    fn records(&self) -> Arc<Records> {
        self.world.lock().unwrap().records.clone()
    }

    fn status(&self, shard: ShardId) -> Option<GroupStatus> {
        let world = self.world.lock().unwrap();
        if let Some(old) = world.deposed.clone().filter(|it| (it.me, it.shard) == (self.me, shard))
        {
            return Some(old);
        }
        let group = world.groups.get(usize::from(shard.0))?;
        if !group.voters.contains(&self.me) && !group.learners.contains(&self.me) {
            return None;
        }
        let leads = group.leader == Some(self.me);
        let matched = group.matched.iter().map(|(id, at)| (*id, LogIndex(*at)));
        Some(GroupStatus {
            shard,
            me: self.me,
            term: Term(group.term),
            leader: group.leader,
            is_owner: leads && !world.lapsed,
            voters: group.voters.iter().copied().collect(),
            learners: group.learners.iter().copied().collect(),
            matched: if leads { matched.collect() } else { vec![] },
            last: LogIndex(group.last),
            is_changing: false,
        })
    }

    fn ask_status(&self, shard: ShardId) -> BoxFuture<'_, Option<GroupStatus>> {
        let leader = self.world.lock().unwrap().groups[usize::from(shard.0)].leader;
        let there = leader.map(|me| Self { me, world: Arc::clone(&self.world) });
        Box::pin(async move { there.and_then(|there| there.status(shard)) })
    }

    fn peer_contacts(&self) -> Vec<(NodeId, Time)> {
        let world = self.world.lock().unwrap();
        world.up.iter().map(|node| (*node, world.now)).collect()
    }

    fn propose(
        &self,
        shard: ShardId,
        payload: Vec<u8>,
    ) -> BoxFuture<'_, Result<Reply, ControlError>> {
        assert_eq!(shard, ShardId::SYSTEM);
        let mut world = self.world.lock().unwrap();
        let answer = if world.groups[0].leader.is_some() {
            let reply = world.apply(&SystemCommand::decode(&payload).unwrap());
            Ok(Reply::System(reply.encode().into_boxed_slice()))
        } else {
            Err(ControlError("the system shard has no leader".to_owned()))
        };
        Box::pin(async { answer })
    }

    fn add_learner(&self, shard: ShardId, node: NodeId) -> BoxFuture<'_, Result<(), ControlError>> {
        let done = self.group(shard, |group| {
            group.learners.insert(node);
            group.matched.insert(node, 0);
        });
        Box::pin(async { done })
    }

    fn change_voters(
        &self,
        shard: ShardId,
        voters: Vec<NodeId>,
    ) -> BoxFuture<'_, Result<(), ControlError>> {
        let done = self.group(shard, |group| {
            group.learners.retain(|node| !voters.contains(node));
            group.voters = voters.into_iter().collect();
            let known: BTreeSet<_> = group.voters.union(&group.learners).copied().collect();
            group.matched.retain(|node, _| known.contains(node));
        });
        Box::pin(async { done })
    }

    fn remove_learner(
        &self,
        shard: ShardId,
        node: NodeId,
    ) -> BoxFuture<'_, Result<(), ControlError>> {
        let done = self.group(shard, |group| {
            group.learners.remove(&node);
        });
        Box::pin(async { done })
    }

    fn leave_group(&self, shard: ShardId) {
        let left =
            self.world.lock().unwrap().groups[usize::from(shard.0)].voters.contains(&self.me);
        assert!(!left, "{} votes in {shard}", self.me);
        self.world.lock().unwrap().deposed.take_if(|it| (it.me, it.shard) == (self.me, shard));
    }

    fn transfer_leader(
        &self,
        shard: ShardId,
        node: NodeId,
    ) -> BoxFuture<'_, Result<(), ControlError>> {
        let done = self.group(shard, |group| {
            group.leader = Some(node);
            group.term += 1;
        });
        Box::pin(async { done })
    }

    fn changes(&self) -> u64 {
        0
    }

    fn wait(&self, _seen: u64, _at_most_ms: u64) -> BoxFuture<'_, Wake> {
        let mut world = self.world.lock().unwrap();
        world.waits += 1;
        let wake = if world.waits > 400 { Wake::Stop } else { Wake::Tick };
        if world.waits.is_multiple_of(8) {
            world.pass();
        }
        // The future is pending once, so that the other loops get their turn.
        let mut waited = false;
        Box::pin(core::future::poll_fn(move |context| {
            if core::mem::replace(&mut waited, true) {
                return core::task::Poll::Ready(wake);
            }
            context.waker().wake_by_ref();
            core::task::Poll::Pending
        }))
    }
}

struct Cluster {
    config: ServiceConfig,
    world: Arc<Mutex<World>>,
    planners: BTreeMap<NodeId, PlannerLoop>,
}

impl Cluster {
    fn form(shards: u16) -> Self {
        Self::form_by("n1", shards)
    }

    fn form_by(name: &str, shards: u16) -> Self {
        let founder = NodeId(1);
        let lone = |_| Group {
            voters: [founder].into(),
            learners: BTreeSet::new(),
            matched: [(founder, 500)].into(),
            leader: Some(founder),
            term: 1,
            last: 500,
        };
        let mut world = World {
            now: Time::from_ms(1_000),
            machine: SystemMachine::new(Arc::new(|_| {})),
            groups: (0..=shards).map(lone).collect(),
            up: [founder].into(),
            nonce: 0,
            waits: 0,
            lapsed: false,
            records: Arc::default(),
            deposed: None,
        };
        let member = Member {
            id: founder,
            name: name.into(),
            address: ([127, 0, 0, 1], 1).into(),
            ports: ports(name),
            state: MemberState::Alive,
        };
        let form = SystemCommand::Form {
            members: vec![member],
            slots: 16,
            shards,
            replicas: 3,
            lineage: 1,
        };
        assert!(matches!(world.apply(&form), SystemReply::Done(_)));
        let config = ServiceConfig::default();
        let world = Arc::new(Mutex::new(world));
        Self { config, world, planners: BTreeMap::new() }
    }

    fn control(&self, me: NodeId) -> Control {
        Control { me, world: Arc::clone(&self.world) }
    }

    fn turns(&mut self, count: u32) {
        for _ in 0..count {
            self.world.lock().unwrap().pass();
            let up = self.world.lock().unwrap().up.clone();
            let shards = self.world.lock().unwrap().groups.len() as u16;
            for node in up {
                let control = self.control(node);
                (0..shards).for_each(|shard| block_on(group_turn(&control, ShardId(shard))));
                let fresh = || PlannerLoop::new(self.config);
                block_on(self.planners.entry(node).or_insert_with(fresh).turn(&control));
            }
        }
    }

    fn join(&mut self, name: &str) -> NodeId {
        for _ in 0..100 {
            let joined = self.world.lock().unwrap().join(name);
            match joined {
                Some(id) => return id,
                None => self.turns(1),
            }
        }
        panic!("{name} never became a member");
    }

    fn kill(&mut self, name: &str) -> NodeId {
        let id = self.world.lock().unwrap().machine.map().live_member_named(name).unwrap().id;
        self.world.lock().unwrap().up.remove(&id);
        self.planners.remove(&id);
        id
    }

    /// Asserts that every shard has three live voters, ownership is even, and the map no longer
    /// changes.
    fn assert_settled(&mut self, nodes: usize) {
        let before = self.world.lock().unwrap().machine.map().clone();
        self.turns(20);
        let world = self.world.lock().unwrap();
        assert_eq!(*world.machine.map(), before, "the map no longer changes");
        for group in &world.groups {
            assert_eq!(group.voters.len(), nodes.min(3));
            assert!(group.voters.is_subset(&world.up) && group.learners.is_empty());
        }
        let owners = world.owner_names();
        let least = owners.values().min().unwrap();
        let most = owners.values().max().unwrap();
        assert!(owners.len() == nodes && most - least <= 1, "{owners:?}");
    }
}

#[test]
fn equal_report_lines_of_several_shards_are_merged() {
    let lines = [
        "fill-up: shard-0 has 2 of 3 live replicas",
        "fill-up: shard-1 has 2 of 3 live replicas",
        "spread: shard-1 owner moves from node-1 to node-2",
        "fill-up: shard-12 has 2 of 3 live replicas",
        "nothing to do",
    ]
    .map(str::to_owned);
    let merged = merge_shards(lines.iter());
    let expected = [
        "fill-up: shard-0 has 2 of 3 live replicas (also shard-1, shard-12)",
        "spread: shard-1 owner moves from node-1 to node-2",
        "nothing to do",
    ];
    assert_eq!(merged, expected);
}

#[test]
fn two_joining_nodes_get_their_share_of_a_founders_shards() {
    let mut cluster = Cluster::form(6);
    cluster.join("n2");
    cluster.join("n3");
    cluster.turns(60);
    cluster.assert_settled(3);
}

#[test]
fn a_new_node_under_the_name_of_a_killed_owner_gets_its_share_of_shards() {
    let mut cluster = Cluster::form(3);
    cluster.join("n2");
    cluster.join("n3");
    cluster.turns(60);
    for name in ["n2", "n1", "n3", "n1"] {
        let old = cluster.kill(name);
        let new = cluster.join(name);
        assert!(new > old);
        cluster.turns(100);
        cluster.assert_settled(3);
        let state = cluster.world.lock().unwrap().machine.map().state_of(old);
        assert_eq!(state, MemberState::Retired);
    }
}

#[test]
fn a_node_that_was_only_slow_gets_its_share_back_under_the_same_id() {
    let mut cluster = Cluster::form(3);
    cluster.join("n2");
    cluster.join("n3");
    cluster.turns(60);
    let slow = cluster.kill("n2");
    cluster.turns(12);
    let state = |cluster: &Cluster| cluster.world.lock().unwrap().machine.map().state_of(slow);
    assert_eq!(state(&cluster), MemberState::Suspected);
    assert!(!cluster.world.lock().unwrap().owner_names().contains_key("n2"));
    cluster.world.lock().unwrap().up.insert(slow);
    cluster.turns(60);
    assert_eq!(state(&cluster), MemberState::Alive);
    cluster.assert_settled(3);
}

/// On a busy host a lease lapses again and again. Dead members must be given up even then.
/// Two of a shard's three replicas fall silent, one of them only for a while. Without the memory of
/// that one, the shard would lose its majority for good.
#[test]
fn no_member_is_given_up_that_a_shard_still_needs() {
    let mut cluster = Cluster::form(5);
    for name in ["n2", "n3", "n4", "n5"] {
        cluster.join(name);
    }
    cluster.turns(200);
    cluster.assert_settled(5);
    let pair = {
        let world = cluster.world.lock().unwrap();
        let pairs = world.groups[1..].iter().flat_map(|group| {
            let voters: Vec<NodeId> = group.voters.iter().copied().collect();
            [[voters[0], voters[1]], [voters[1], voters[2]], [voters[0], voters[2]]]
        });
        let mut judged =
            pairs.filter(|pair| !pair.iter().all(|n| world.groups[0].voters.contains(n)));
        judged.next().expect("the system shard keeps its majority")
    };
    for silent in pair {
        cluster.world.lock().unwrap().up.remove(&silent);
        cluster.planners.remove(&silent);
    }
    cluster.turns(200);
    let states = |cluster: &Cluster| {
        let world = cluster.world.lock().unwrap();
        pair.map(|node| world.machine.map().state_of(node))
    };
    assert_eq!(states(&cluster), [MemberState::Suspected; 2], "after 10 s");
    // All groups have replaced both silent nodes, or kept both.
    for group in &cluster.world.lock().unwrap().groups {
        let silent = pair.iter().filter(|node| group.voters.contains(node)).count();
        assert!(silent != 1 && group.voters.len() == 3, "{:?}", group.voters);
    }
    cluster.world.lock().unwrap().up.insert(pair[1]);
    cluster.turns(200);
    assert_eq!(states(&cluster), [MemberState::Retired, MemberState::Alive]);
    cluster.assert_settled(4);
}

/// A shard without a majority keeps its own dead replicas, but no other shard's.
#[test]
fn a_lost_shard_does_not_keep_unrelated_members_from_being_given_up() {
    let mut cluster = Cluster::form(7);
    for name in ["n2", "n3", "n4", "n5", "n6", "n7"] {
        cluster.join(name);
    }
    cluster.turns(400);
    cluster.assert_settled(7);
    let groups = cluster.world.lock().unwrap().groups.iter().map(|g| g.voters.clone()).collect();
    let groups: Vec<BTreeSet<NodeId>> = groups;
    // Two nodes share a group. The third one's groups have neither of these two.
    let found = groups[1..].iter().find_map(|lost| {
        let pair: Vec<NodeId> = lost.iter().copied().take(2).collect();
        let is_apart = |third: &NodeId| {
            let mut own = groups.iter().filter(|group| group.contains(third));
            own.all(|group| pair.iter().all(|node| !group.contains(node)))
        };
        let third = (1..=7).map(NodeId).find(is_apart)?;
        let silent = [pair[0], pair[1], third];
        let lives = silent.iter().filter(|node| groups[0].contains(node)).count() < 2;
        lives.then_some(silent)
    });
    let silent = found.expect("seven nodes are enough to find three of this kind");
    for node in silent {
        cluster.world.lock().unwrap().up.remove(&node);
        cluster.planners.remove(&node);
    }
    cluster.turns(400);
    let map = cluster.world.lock().unwrap().machine.map().clone();
    let states = silent.map(|node| map.state_of(node));
    assert_eq!(states[..2], [MemberState::Suspected; 2]);
    assert!(states[2].is_gone(), "{states:?}");
    assert!(map.shards.iter().all(|shard| !shard.replicas.contains(&silent[2])), "{map:?}");
}

/// A silent durable node may come back. It is worth more than an empty place, unless another node
/// can replace it.
#[test]
fn a_durable_node_is_given_up_only_if_another_node_can_replace_it() {
    let mut cluster = Cluster::form(3);
    cluster.config.keeps_memory = true;
    cluster.join("n2");
    cluster.join("n3");
    cluster.turns(60);
    let silent = cluster.kill("n3");
    cluster.turns(200);
    let state = |cluster: &Cluster| cluster.world.lock().unwrap().machine.map().state_of(silent);
    assert_eq!(state(&cluster), MemberState::Suspected);
    cluster.join("n4");
    cluster.turns(200);
    assert_eq!(state(&cluster), MemberState::Retired);
    cluster.assert_settled(3);
}

#[test]
fn the_control_loops_run_until_the_node_stops() {
    let cluster = Cluster::form(3);
    let joined = cluster.world.lock().unwrap().join("n2").unwrap();
    block_on(run(&cluster.control(NodeId(1)), ServiceConfig::default()));
    let world = cluster.world.lock().unwrap();
    assert!(world.groups.iter().all(|group| group.voters.contains(&joined)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn any_sequence_of_single_failures_heals(
        shards in 3_u16..8,
        spares in 0_usize..3,
        victims in proptest::collection::vec((0_usize..6, 0_u32..90), 1..5),
    ) {
        let mut cluster = Cluster::form(shards.max(3 + spares as u16));
        let nodes = 3 + spares;
        let names: Vec<String> = (1..=nodes).map(|i| format!("n{i}")).collect();
        for name in &names[1..] {
            cluster.join(name);
        }
        cluster.turns(80);
        for (victim, pause) in victims {
            let name = &names[victim % nodes];
            cluster.kill(name);
            cluster.turns(pause);
            cluster.join(name);
            cluster.turns(140);
            let world = cluster.world.lock().unwrap();
            for group in &world.groups {
                prop_assert!(group.voters.len() == 3 && group.voters.is_subset(&world.up));
            }
            prop_assert!(!world.owner_names().is_empty());
        }
    }
}
