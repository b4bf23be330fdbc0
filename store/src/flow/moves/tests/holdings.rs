//! Feeds of holdings, against the lists of the machines.

use super::*;
use crate::flow::holdings::{FEED_CHANGES_MAX, Held, HoldingChange, HoldingFeed};

const KIND: u8 = 4;

/// What a reader knows from its feed.
#[derive(Debug, Default, PartialEq, Eq)]
struct Known {
    held: BTreeMap<(SlotId, String), Held>,
    sealed: Option<SlotId>,
}

fn place(held: &Held) -> (SlotId, String) {
    match held {
        Held::Block(block) => (block.slot, format!("{:?}", block.start)),
        Held::Entry(slot, key, _) => (*slot, format!("{key:?}")),
    }
}

impl Known {
    fn read(&mut self, feed: &HoldingFeed) {
        for event in feed.take().unwrap() {
            let mut new = Vec::new();
            match event.change {
                HoldingChange::All(all) => (*self, new) = (Self::default(), all),
                HoldingChange::Blocks(all) | HoldingChange::Adopted(all) => new = all,
                HoldingChange::Given(held) => new.push(held),
                HoldingChange::Freed(held) => drop(self.held.remove(&place(&held))),
                HoldingChange::Sealed(slot) => self.sealed = Some(slot),
                HoldingChange::Unsealed => self.sealed = None,
                HoldingChange::Left => {
                    let left = self.sealed.take().unwrap();
                    self.held.retain(|(slot, _), _| *slot != left);
                }
            }
            self.held.extend(new.into_iter().map(|held| (place(&held), held)));
        }
    }
}

fn tunnel(world: &mut World, choice: u8) -> Transaction {
    let remote = Endpoint::v4([192, 0, 2, choice % 3], 0);
    let key = Key::new(KIND, 47, TenantId(0), (remote, Endpoint::default()));
    let write = if choice < 80 { Write::Delete(key) } else { Write::put(key, Value([7; 8])) };
    Transaction { writes: [write].into_iter().collect(), ..world.transaction(MOVING, 0) }
}

/// Returns one port of the moving slot.
fn give_back(world: &mut World) -> Option<Transaction> {
    let write = Write::Return { pool: PoolId(4), protocol: 17, endpoint: world.ports.pop_first()? };
    Some(Transaction { writes: [write].into_iter().collect(), ..world.transaction(MOVING, 0) })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn a_feed_follows_blocks_and_entries_through_snapshots_and_moves(
        actions in proptest::collection::vec((0_u8..16, any::<u8>()), 60..120),
    ) {
        let mut world = World::new();
        let feeds = [SOURCE, TARGET].map(|at| world.machines[at].follow_holdings(KIND, || 0));
        let mut known = [Known::default(), Known::default()];
        for (action, choice) in actions {
            let holder = usize::from(world.machines[TARGET].slots.contains(MOVING));
            match action {
                0..3 => {
                    let transaction = world.transaction(MOVING, choice % 7 + 7);
                    world.open = vec![transaction];
                    world.try_open(holder, 0);
                }
                3..7 => {
                    let transaction = match action {
                        3 | 4 => Some(tunnel(&mut world, choice)),
                        _ => give_back(&mut world),
                    };
                    transaction.map(|transaction| world.apply(holder, &transaction));
                }
                // Ports end their rest, and may be given out again.
                7 => (world.time_ms, world.ports) = (world.time_ms + 200_000, BTreeSet::new()),
                8 if choice < 60 => world.cancel_move(),
                9 if choice < 60 && world.driver == Driver::Watch => {
                    let snapshot = world.machines[holder].snapshot();
                    world.machines[holder].install(&snapshot).unwrap();
                }
                _ => world.drive(),
            }
            for shard in [SOURCE, TARGET] {
                known[shard].read(&feeds[shard]);
                // The source drops the entries of a sealed slot some steps before it leaves.
                if shard == SOURCE && world.driver == Driver::Dropping {
                    continue;
                }
                let mut copy = machine(&[9], 5);
                let feed = copy.follow_holdings(KIND, || 0);
                let snapshot = world.machines[shard].snapshot();
                copy.install(&snapshot).unwrap();
                let mut listed = Known::default();
                listed.read(&feed);
                prop_assert_eq!(&known[shard], &listed);
                let counts = copy.pool_counts();
                let blocks = listed.held.values().filter(|it| matches!(it, Held::Block(_))).count();
                let counted: u32 = counts.values().map(|it| it.blocks_held).sum();
                prop_assert_eq!(blocks as u32, counted);
            }
        }
    }
}

#[test]
fn a_feed_that_is_not_read_ends() {
    let mut world = World::new();
    let feed = world.machines[SOURCE].follow_holdings(KIND, || 0);
    for _ in 0..FEED_CHANGES_MAX {
        let transaction = tunnel(&mut world, 200);
        world.apply(SOURCE, &transaction);
    }
    assert_eq!(feed.take(), None);
    let events = world.machines[SOURCE].follow_holdings(KIND, || 0).take().unwrap();
    assert!(matches!(&events[0].change, HoldingChange::All(all) if all.len() == 1));
}
