//! Tests of slot moves against shards that fail, with real commands to a system machine.

use super::*;
use crate::map::Map;
use crate::map::tests::sample;
use crate::planning::reconcile::GroupStatus;
use crate::planning::service::Wake;
use crate::system::SystemMachine;
use futures::executor::block_on;
use nearstate_store::flow::machine::Machine;
use nearstate_store::flow::move_steps::Obstacle;
use nearstate_store::{LogIndex, NodeId, SlotId, Term, Time};
use proptest::prelude::*;
use std::sync::{Arc, Mutex};

/// State of the slot in its two shards.
#[derive(Clone, Copy, Debug, Default)]
struct Shards {
    sealed: bool,
    adopted: bool,
    gave_up: bool,
    dropped: bool,
    /// Whether the target has no room.
    full: bool,
    /// Whether a later move, under another number, has brought the slot to the target.
    moved_later: bool,
}

struct World {
    machine: SystemMachine,
    shards: Shards,
    /// One element for each call: whether the call fails, and whether its effect takes place even
    /// so.
    failures: Vec<(bool, bool)>,
    /// Whether this node owns the source.
    owns: bool,
}

struct Node(Mutex<World>);

impl World {
    fn new(failures: Vec<(bool, bool)>) -> Self {
        let mut machine = SystemMachine::new(Arc::new(|_| {}));
        let member = sample().members[0].clone();
        let form = SystemCommand::Form {
            members: vec![member],
            slots: 8,
            shards: 2,
            replicas: 1,
            lineage: 7,
        };
        machine.apply(LogIndex(1), &form.encode());
        Self { machine, shards: Shards::default(), failures, owns: true }
    }

    fn apply(&mut self, command: &SystemCommand) -> SystemReply {
        match self.machine.apply(LogIndex(2), &command.encode()) {
            Reply::System(bytes) => SystemReply::decode(&bytes).unwrap(),
            other => panic!("{other:?}"),
        }
    }
}

impl Node {
    /// Acts on a shard, or fails before or after the act.
    fn call<T>(&self, act: impl FnOnce(&mut Shards) -> T) -> Result<T, MoveError> {
        let mut world = self.0.lock().unwrap();
        match world.failures.pop().unwrap_or_default() {
            (true, false) => Err(MoveError::Again("the request was lost".into())),
            (true, true) => {
                act(&mut world.shards);
                Err(MoveError::Again("the answer was lost".into()))
            }
            (false, _) => Ok(act(&mut world.shards)),
        }
    }
}

impl SlotMover for Node {
    fn copy(&self, _: SlotOrder) -> BoxFuture<'_, Result<Copied, MoveError>> {
        // Copying is the store's task. The model only fails for good or asks for a retry.
        Box::pin(async move {
            Err(match self.call(|shards| shards.full)? {
                true => MoveError::Impossible(Obstacle::TableFull),
                false => MoveError::Again("the copy is not finished".into()),
            })
        })
    }

    fn switch(&self, _: SlotOrder, _: Option<Copied>) -> BoxFuture<'_, Result<(), MoveError>> {
        Box::pin(async move {
            self.call(|shards| {
                if shards.adopted {
                    return Ok(());
                }
                if shards.gave_up {
                    return Err(MoveError::GivenUp);
                }
                shards.sealed = true;
                if shards.full {
                    return Err(MoveError::Impossible(Obstacle::TableFull));
                }
                shards.adopted = true;
                Ok(())
            })?
        })
    }

    fn drop_rest(&self, _: SlotOrder) -> BoxFuture<'_, Result<(), MoveError>> {
        Box::pin(async move {
            self.call(|shards| {
                assert!(
                    shards.adopted,
                    "the source drops the slot only after the target has adopted it"
                );
                shards.dropped = true;
            })
        })
    }

    fn give_up_target(&self, _: SlotOrder) -> BoxFuture<'_, Result<bool, MoveError>> {
        Box::pin(async move {
            self.call(|shards| {
                shards.gave_up |= !shards.adopted;
                shards.gave_up
            })
        })
    }

    fn unseal(&self, _: SlotOrder) -> BoxFuture<'_, Result<(), MoveError>> {
        Box::pin(async move {
            self.call(|shards| {
                // A request of an older move changes nothing.
                if !shards.moved_later {
                    assert!(!shards.adopted, "two shards would serve the slot");
                    shards.sealed = false;
                }
            })
        })
    }
}

impl ClusterControl for Node {
    fn me(&self) -> NodeId {
        NodeId(1)
    }

    fn now(&self) -> Time {
        Time(0)
    }

    fn map(&self) -> Arc<Map> {
        Arc::new(self.0.lock().unwrap().machine.map().clone())
    }

    fn status(&self, shard: ShardId) -> Option<GroupStatus> {
        Some(GroupStatus {
            shard,
            me: NodeId(1),
            term: Term(1),
            leader: Some(NodeId(1)),
            is_owner: self.0.lock().unwrap().owns,
            voters: vec![NodeId(1)],
            learners: vec![],
            matched: vec![],
            last: LogIndex(1),
            is_changing: false,
        })
    }

    fn peer_contacts(&self) -> Vec<(NodeId, Time)> {
        vec![]
    }

    fn propose(
        &self,
        shard: ShardId,
        payload: Vec<u8>,
    ) -> BoxFuture<'_, Result<Reply, ControlError>> {
        assert_eq!(shard, ShardId::SYSTEM);
        let mut world = self.0.lock().unwrap();
        let lost = world.failures.pop().unwrap_or_default();
        let reply = match lost {
            (true, false) => Err(ControlError("the request was lost".into())),
            (true, true) => {
                world.machine.apply(LogIndex(3), &payload);
                Err(ControlError("the answer was lost".into()))
            }
            (false, _) => Ok(world.machine.apply(LogIndex(3), &payload)),
        };
        Box::pin(core::future::ready(reply))
    }

    fn leave_group(&self, _: ShardId) {
        panic!("the node leads all its groups")
    }

    fn add_learner(&self, _: ShardId, _: NodeId) -> BoxFuture<'_, Result<(), ControlError>> {
        panic!("slot moves change no group")
    }

    fn change_voters(&self, _: ShardId, _: Vec<NodeId>) -> BoxFuture<'_, Result<(), ControlError>> {
        panic!("slot moves change no group")
    }

    fn remove_learner(&self, _: ShardId, _: NodeId) -> BoxFuture<'_, Result<(), ControlError>> {
        panic!("slot moves change no group")
    }

    fn transfer_leader(&self, _: ShardId, _: NodeId) -> BoxFuture<'_, Result<(), ControlError>> {
        panic!("slot moves change no group")
    }

    fn mover(&self) -> Option<&dyn SlotMover> {
        Some(self)
    }

    fn changes(&self) -> u64 {
        0
    }

    fn wait(&self, _: u64, _: u64) -> BoxFuture<'_, Wake> {
        Box::pin(core::future::ready(Wake::Tick))
    }
}

/// Creates a node with a move of slot 0 from shard 1 to shard 2.
fn ordered(failures: Vec<(bool, bool)>) -> Node {
    let mut world = World::new(failures);
    let order = SystemCommand::MoveSlots { slots: vec![0], to: ShardId(2) };
    assert!(matches!(world.apply(&order), SystemReply::Done(_)));
    Node(Mutex::new(world))
}

/// Brings the move to the phase after copying.
fn switching(node: &Node) {
    let command = SystemCommand::AdvanceMove {
        number: 1,
        from: MovePhase::Copying,
        to: Some(MovePhase::Switching),
    };
    assert!(matches!(node.0.lock().unwrap().apply(&command), SystemReply::Done(_)));
}

fn shard_of_0(node: &Node) -> Option<ShardId> {
    node.map().shard_of(SlotId(0))
}

#[test]
fn only_the_owner_of_the_source_runs_a_move() {
    let node = ordered(vec![]);
    switching(&node);
    node.0.lock().unwrap().owns = false;
    block_on(mover_turn(&node));
    assert_eq!(node.map().moves[0].phase, MovePhase::Switching);
    node.0.lock().unwrap().owns = true;
    block_on(mover_turn(&node));
    assert!(node.map().moves.is_empty());
    assert_eq!(shard_of_0(&node), Some(ShardId(2)));
    assert!(node.0.lock().unwrap().shards.dropped);
}

#[test]
fn a_target_without_room_gives_the_slot_back_to_its_source() {
    let node = ordered(vec![]);
    node.0.lock().unwrap().shards.full = true;
    block_on(mover_turn(&node));
    assert!(node.map().moves.is_empty(), "the move was cancelled during copying");
    assert_eq!(shard_of_0(&node), Some(ShardId(1)));
}

/// A node that was paused continues a move that others have cancelled, and ordered again since.
#[test]
fn a_paused_node_with_an_outdated_move_changes_nothing() {
    let node = ordered(vec![]);
    let shards = Shards { sealed: true, adopted: true, moved_later: true, ..Shards::default() };
    node.0.lock().unwrap().shards = shards;
    let cancelling = SlotMove { phase: MovePhase::Cancelling, ..node.map().moves[0] };
    block_on(drive(cancelling, &node, &|command| panic!("{command:?} is sent")));
    let after = node.0.lock().unwrap().shards;
    assert!(after.sealed && after.adopted && !after.gave_up, "{after:?}");
}

proptest! {
    /// Calls fail before or after their effect, in any order. In the end the map and the shards
    /// agree, and exactly one shard serves the slot.
    #[test]
    fn a_move_comes_to_its_end_whatever_fails(
        failures in proptest::collection::vec(any::<(bool, bool)>(), 0..24), full in any::<bool>(),
    ) {
        let node = ordered(failures);
        switching(&node);
        node.0.lock().unwrap().shards.full = full;
        for _ in 0..30 {
            block_on(mover_turn(&node));
        }
        let map = node.map();
        prop_assert!(map.moves.is_empty());
        let shards = node.0.lock().unwrap().shards;
        prop_assert_eq!(shards.adopted, !full);
        prop_assert_eq!(shard_of_0(&node), Some(ShardId(if full { 1 } else { 2 })));
        if full {
            prop_assert!(!shards.sealed && shards.gave_up, "the source serves again");
        }
    }
}
