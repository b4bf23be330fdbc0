//! Searches for an even division of the load: first whole shards, then single slots.
//!
//! Each step takes the two nodes that differ most, and moves what brings them closest. It lowers
//! the sum of the squared loads, so the search ends. Packets come first. Entries count as long as
//! they cost no evenness of packets.
//!
//! **Invariant:** No table gets fuller than [`FILL_PERCENT_MAX`] by a move, in whichever order the
//! slots move. Test: `no_table_is_filled_and_an_indivisible_load_is_named`.

use super::plan::{Handover, NodeForecast, RebalancePlan, Share, SlotMoves};
use super::{Measurement, PACKETS_PER_S_MIN};
use crate::limits::{MOVES_MAX, SHARDS_MAX};
use crate::map::{Map, Member};
use core::ops::{Add, Sub};
use nearstate_store::ShardId;
use std::collections::{BTreeMap, BTreeSet};

/// Two nodes are even if they differ by less than this share of the mean.
const EVEN: f64 = 0.05;
/// Nodes that differ by less than this share of the mean are not worth a rebalance. It is well
/// above [`EVEN`], so that the noise of the next measurement moves nothing.
const UNEVEN: f64 = 0.2;
/// A plan has to lower the largest difference by this share of the mean.
const GAIN_MIN: f64 = 0.1;
/// A slot has to gain this share of the most that a slot of its size can gain.
const USE_MIN: f64 = 0.1;
/// A table gets no slots beyond this share of its capacity.
const FILL_PERCENT_MAX: u64 = 80;

/// Weights by which only packets count.
const PACKETS: Load = Load { packets: 1.0, entries: 0.0 };
/// Weights by which a difference of entries counts half as much as one of packets.
const BOTH: Load = Load { packets: 1.0, entries: 0.25 };

/// A load, in multiples of the mean of all nodes.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    packets: f64,
    entries: f64,
}

impl Add for Load {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { packets: self.packets + other.packets, entries: self.entries + other.entries }
    }
}

impl Sub for Load {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { packets: self.packets - other.packets, entries: self.entries - other.entries }
    }
}

impl Load {
    /// The scalar product of two loads, with these weights.
    fn product(self, one: Self, other: Self) -> f64 {
        self.packets * one.packets * other.packets + self.entries * one.entries * other.entries
    }

    /// The length of a load, with these weights.
    fn length(self, load: Self) -> f64 {
        self.product(load, load).sqrt()
    }

    /// A quarter of what the square of a gap between two nodes loses if a load crosses it.
    fn gain(self, load: Self, gap: Self) -> f64 {
        self.product(load, gap - load)
    }
}

#[derive(Clone, Debug)]
struct Shard {
    id: ShardId,
    /// Position of the owner among the nodes.
    owner: usize,
    slots: BTreeSet<u16>,
    load: Load,
    /// Its entries if all new slots arrive before any leaves.
    entries_at_most: u64,
}

/// A division of the slots into shards, and of the shards among nodes.
#[derive(Clone, Debug)]
pub(super) struct Division<'a> {
    map: &'a Map,
    nodes: &'a [&'a Member],
    measured: &'a Measurement,
    /// The load of each slot.
    loads: Vec<Load>,
    /// The flow shards.
    shards: Vec<Shard>,
    /// Number of slots that are in another shard than the map says.
    moved: usize,
}

impl<'a> Division<'a> {
    /// Returns the division of a map in which these nodes own all flow shards.
    pub(super) fn new(map: &'a Map, nodes: &'a [&'a Member], measured: &'a Measurement) -> Self {
        let count = nodes.len() as f64;
        let packets = measured.slots.iter().map(|slot| slot.packets_per_s).sum::<f64>() / count;
        // Each slot counts as one more entry, so that an empty cluster divides its slots.
        let entries =
            measured.slots.iter().map(|slot| slot.entries + 1).sum::<u64>() as f64 / count;
        let loads = measured.slots.iter().map(|slot| Load {
            packets: if packets < PACKETS_PER_S_MIN { 0.0 } else { slot.packets_per_s / packets },
            entries: (slot.entries + 1) as f64 / entries,
        });
        let loads = loads.collect();
        let mut division = Self { map, nodes, measured, loads, shards: Vec::new(), moved: 0 };
        for placement in map.shards.iter().skip(1) {
            let owner = nodes.iter().position(|node| node.id == placement.preferred);
            division.add_shard(owner.expect("the caller has checked the owners"));
        }
        for (slot, number) in map.slot_to_shard.iter().enumerate() {
            let shard = &mut division.shards[usize::from(*number) - 1];
            shard.slots.insert(slot as u16);
            shard.load = shard.load + division.loads[slot];
            shard.entries_at_most += measured.slots[slot].entries;
        }
        division
    }

    fn add_shard(&mut self, owner: usize) {
        let id = ShardId(self.shards.len() as u16 + 1);
        let (slots, load) = Default::default();
        self.shards.push(Shard { id, owner, slots, load, entries_at_most: 0 });
    }

    fn shards_of(&self, node: usize) -> impl Iterator<Item = (usize, &Shard)> {
        self.shards.iter().enumerate().filter(move |(_, shard)| shard.owner == node)
    }

    fn node_loads(&self) -> Vec<Load> {
        let mut loads = vec![Load::default(); self.nodes.len()];
        self.shards.iter().for_each(|shard| loads[shard.owner] = loads[shard.owner] + shard.load);
        loads
    }

    fn has_replica(&self, node: usize, shard: &Shard) -> bool {
        self.map.shard(shard.id).is_some_and(|it| it.replicas.contains(&self.nodes[node].id))
    }

    /// The shards that their owners can give away, because they own another one.
    fn spare_shards(&self) -> impl Iterator<Item = (usize, &Shard)> {
        self.shards.iter().enumerate().filter(|(_, it)| self.shards_of(it.owner).nth(1).is_some())
    }

    /// Makes the division as even as it can.
    pub(super) fn improve(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.give_first_shard(node));
        while let Some((at, to)) = self.best_handover() {
            self.shards[at].owner = to;
        }
        for weights in [PACKETS, BOTH, PACKETS] {
            self.move_slots(weights);
        }
    }

    /// Gives a node without shards one of a busy node, or a new one.
    fn give_first_shard(&mut self, node: usize) {
        if self.shards_of(node).next().is_some() {
            return;
        }
        let loads = self.node_loads();
        let rank = |shard: &Shard| (self.has_replica(node, shard), BOTH.length(loads[shard.owner]));
        let spare = self.spare_shards().map(|(at, shard)| (rank(shard), at));
        let spare = spare.reduce(|best, next| if next.0 > best.0 { next } else { best });
        let most = usize::from(self.measured.tables).min(SHARDS_MAX - 1).min(self.loads.len());
        match spare {
            Some((_, at)) => self.shards[at].owner = node,
            None if self.shards.len() < most => self.add_shard(node),
            None => {}
        }
    }

    /// The shard and the replica's node for which a change of owner, which copies nothing, halves
    /// the square of a large gap.
    fn best_handover(&self) -> Option<(usize, usize)> {
        let loads = &self.node_loads();
        let all = self.spare_shards().flat_map(|(at, shard)| {
            let replicas = (0..self.nodes.len()).filter(|node| self.has_replica(*node, shard));
            replicas.filter_map(move |to| {
                let gap = loads[shard.owner] - loads[to];
                let gain = BOTH.gain(shard.load, gap);
                let length = BOTH.length(gap);
                (length > UNEVEN && gain >= length * length / 8.0).then_some((gain, (at, to)))
            })
        });
        largest(all)
    }

    /// Moves slots until all pairs of nodes are even, or have no slot that helps.
    fn move_slots(&mut self, weights: Load) {
        let owners: BTreeSet<usize> = self.shards.iter().map(|shard| shard.owner).collect();
        let pairs = owners.iter().flat_map(|from| owners.iter().map(move |to| (*from, *to)));
        let pairs: Vec<(usize, usize)> = pairs.collect();
        // A pair without a slot waits for the next round, because each try reads all its slots.
        let mut stuck = vec![false; pairs.len()];
        let mut has_moved = false;
        while self.moved < MOVES_MAX {
            let loads = self.node_loads();
            let gap = |at: usize| loads[pairs[at].0] - loads[pairs[at].1];
            let open = (0..pairs.len()).filter(|at| !stuck[*at]);
            let gaps = open.map(|at| (weights.length(gap(at)), at));
            match largest(gaps.filter(|(length, _)| *length > EVEN)) {
                Some(at) if self.move_best_slot(pairs[at], gap(at), weights) => has_moved = true,
                Some(at) => stuck[at] = true,
                None if core::mem::take(&mut has_moved) => stuck.fill(false),
                None => return,
            }
        }
    }

    /// Moves the slot that narrows the gap between two nodes most. Returns false if none does.
    fn move_best_slot(&mut self, (from, to): (usize, usize), gap: Load, weights: Load) -> bool {
        let emptiest =
            self.shards_of(to).min_by_key(|(_, it)| (it.entries_at_most, it.slots.len()));
        let Some((target, &Shard { id, entries_at_most, .. })) = emptiest else { return false };
        let room = (self.measured.capacity * FILL_PERCENT_MAX / 100).checked_sub(entries_at_most);
        let least = USE_MIN * weights.length(gap);
        let slots =
            self.shards_of(from).flat_map(|(at, it)| it.slots.iter().map(move |s| (at, *s)));
        let useful = slots.filter_map(|(source, slot)| {
            let load = self.loads[usize::from(slot)];
            let gain = weights.gain(load, gap);
            let fits = || room.is_some_and(|room| self.new_entries(slot, id) <= room);
            (gain > least * weights.length(load) && fits()).then_some((gain, (source, slot)))
        });
        let Some((source, slot)) = largest(useful) else { return false };
        let load = self.loads[usize::from(slot)];
        let left = self.shards[source].id;
        self.moved += usize::from(!self.is_first_shard(slot, id));
        self.moved -= usize::from(!self.is_first_shard(slot, left));
        self.shards[source].entries_at_most -= self.new_entries(slot, left);
        self.shards[target].entries_at_most += self.new_entries(slot, id);
        self.shards[source].load = self.shards[source].load - load;
        self.shards[target].load = self.shards[target].load + load;
        self.shards[source].slots.remove(&slot);
        self.shards[target].slots.insert(slot);
        true
    }

    fn is_first_shard(&self, slot: u16, shard: ShardId) -> bool {
        self.map.slot_to_shard[usize::from(slot)] == shard.0
    }

    /// The entries that a shard has to take if it is to have a slot.
    fn new_entries(&self, slot: u16, shard: ShardId) -> u64 {
        let entries = self.measured.slots[usize::from(slot)].entries;
        if self.is_first_shard(slot, shard) { 0 } else { entries }
    }

    /// The largest differences between two nodes that own shards.
    fn spread(&self) -> Load {
        let loads = self.node_loads();
        let range = |of: fn(Load) -> f64| {
            let all = || self.shards.iter().map(|shard| of(loads[shard.owner]));
            all().fold(f64::MIN, f64::max) - all().fold(f64::MAX, f64::min)
        };
        Load { packets: range(|load| load.packets), entries: range(|load| load.entries) }
    }

    fn idle_nodes(&self) -> impl Iterator<Item = usize> {
        let is_idle = |node: &usize| self.shards_of(*node).all(|(_, it)| it.slots.is_empty());
        (0..self.nodes.len()).filter(is_idle)
    }

    /// Whether the way from another division to this one is worth its moves.
    pub(super) fn is_clearly_better_than(&self, other: &Self) -> bool {
        let before = other.spread();
        let after = self.spread();
        let gains = |before: f64, after: f64| before > UNEVEN && after <= before - GAIN_MIN;
        self.idle_nodes().count() < other.idle_nodes().count()
            || gains(before.packets, after.packets)
            || gains(before.entries, after.entries) && after.packets <= before.packets + EVEN
    }

    /// Says what keeps this division from being even.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let idle: Vec<&str> = self.idle_nodes().map(|node| &*self.nodes[node].name).collect();
        if !idle.is_empty() {
            let idle = idle.join(", ");
            let shards = self.shards.len();
            notes.push(if shards < self.nodes.len().min(SHARDS_MAX - 1).min(self.loads.len()) {
                format!(
                    "No shard is left for {idle}, and not all nodes have a table for another one. \
                     Raise `tables` in their configurations, or use `nearstate shards`."
                )
            } else {
                format!("No slot is left for {idle}.")
            });
        }
        let hottest =
            largest(self.loads.iter().zip(0_u32..).map(|(it, at)| (it.packets, (it, at))));
        if let Some((load, slot)) = hottest.filter(|(load, _)| load.packets > 1.0 + UNEVEN) {
            notes.push(format!(
                "Slot {slot} alone has {:.1} times the packets of the average node, and a slot \
                 cannot be divided. `nearstate watch top` shows the largest flows and hosts.",
                load.packets
            ));
        }
        let most = self.measured.capacity * FILL_PERCENT_MAX;
        let is_full = |shard: &Shard| shard.entries_at_most * 100 * 10 > most * 9;
        if self.moved == MOVES_MAX {
            notes
                .push(format!("A plan moves at most {MOVES_MAX} slots: rebalance again after it."));
        } else if BOTH.length(self.spread()) > UNEVEN && self.shards.iter().any(is_full) {
            notes.push(format!(
                "No slot moves to a table that would be over {FILL_PERCENT_MAX} % full. `nearstate \
                 capacity` makes room."
            ));
        }
        notes
    }

    fn share(&self, node: usize) -> Share {
        let slots = self.shards_of(node).flat_map(|(_, shard)| &shard.slots);
        let loads: Vec<_> = slots.map(|slot| self.measured.slots[usize::from(*slot)]).collect();
        Share {
            packets_per_s: loads.iter().map(|load| load.packets_per_s).sum::<f64>().round() as u64,
            entries: loads.iter().map(|load| load.entries).sum(),
            slots: loads.len() as u32,
            shards: self.shards_of(node).count() as u16,
        }
    }

    /// Returns the way from the division of the map to this one.
    pub(super) fn plan_from(&self, now: &Self) -> RebalancePlan {
        let owner = |shard: &Shard| &self.nodes[shard.owner].name;
        let forecast = |(at, node): (usize, &&Member)| NodeForecast {
            name: node.name.clone(),
            now: now.share(at),
            expected: self.share(at),
        };
        let changed = now.shards.iter().zip(&self.shards).filter(|(a, b)| a.owner != b.owner);
        let handovers = changed.map(|(old, new)| Handover::new(old.id, owner(old), owner(new)));
        let mut moves: BTreeMap<(u16, u16), Vec<u16>> = BTreeMap::new();
        for shard in &self.shards {
            for slot in shard.slots.iter().filter(|slot| !self.is_first_shard(**slot, shard.id)) {
                let from = self.map.slot_to_shard[usize::from(*slot)];
                moves.entry((from, shard.id.0)).or_default().push(*slot);
            }
        }
        let moves = moves.into_iter().map(|((from, to), slots)| SlotMoves { from, to, slots });
        let mut moves: Vec<SlotMoves> = moves.collect();
        // The busiest node gives before it gets.
        let loads = now.node_loads();
        let source = |it: &SlotMoves| loads[now.shards[usize::from(it.from) - 1].owner].packets;
        moves.sort_by(|one, other| source(other).total_cmp(&source(one)));
        RebalancePlan {
            nodes: self.nodes.iter().enumerate().map(forecast).collect(),
            owners: self.shards.iter().map(owner).cloned().collect(),
            new_shards: self.shards[now.shards.len()..].iter().map(|shard| shard.id.0).collect(),
            handovers: handovers.collect(),
            moves,
            notes: Vec::new(),
        }
    }
}

/// The item with the largest number.
fn largest<T>(items: impl Iterator<Item = (f64, T)>) -> Option<T> {
    items.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, item)| item)
}
