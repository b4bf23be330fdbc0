//! Lets slots follow their packets (`remote = "auto"`): a slot moves to a shard of the node where
//! most of its packets arrive.
//!
//! Each node tells the owners how many packets of their slots it got. The owner decides, because
//! only it knows the packets of all nodes ([`super::arrival_ledger`]). A node of a release without
//! this message refuses it, and its slots stay.

use super::arrival_ledger::{ArrivalLedger, PACKETS_MIN, moves};
use crate::config::address_plan::AddressPlan;
use crate::service::state::cluster::Cluster;
use crate::service::state::kernel::KernelView;
use crate::state::slot_arrivals::SlotArrivals;
use core::time::Duration;
use futures::future::join_all;
use nearstate_placement::messages::questions::{ARRIVALS_TOLD_MAX, Question};
use nearstate_placement::system::SystemCommand;
use nearstate_store::{NodeId, SlotId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Duration of a round.
const ROUND: Duration = Duration::from_secs(1);
/// Timeout of a message to an owner.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The packets that arrive at this node, and those of its own slots that arrive anywhere.
#[derive(Debug)]
pub(crate) struct Followed {
    /// Counted by each pipe.
    pub(crate) arrivals: Vec<Arc<SlotArrivals>>,
    /// Counts the packets that reach no pipe.
    kernel: KernelView,
    ledger: Mutex<ArrivalLedger>,
}

impl Followed {
    pub(crate) fn new(slots: u32, pipes: usize, kernel: KernelView) -> Self {
        let arrivals = (0..pipes).map(|_| Arc::new(SlotArrivals::new(slots))).collect();
        Self { arrivals, kernel, ledger: Mutex::default() }
    }

    /// Returns the slots with packets since the last call, which `last` remembers.
    fn take_arrivals(&self, last: &mut Vec<Vec<u32>>) -> BTreeMap<SlotId, u32> {
        last.resize(self.arrivals.len(), Vec::new());
        let mut all = BTreeMap::new();
        let of_pipes = self.arrivals.iter().zip(last).flat_map(|(pipe, last)| pipe.take(last));
        let of_kernel = self.kernel.memory().into_iter().flat_map(|memory| memory.take_arrivals());
        for (slot, packets) in of_pipes.chain(of_kernel) {
            *all.entry(slot).or_default() += packets;
        }
        all
    }

    /// Adds the packets of this node's slots that have arrived at another node.
    pub(crate) fn note_arrivals(&self, node: NodeId, packets: &[(u16, u32)]) {
        let packets = packets.iter().map(|(slot, count)| (SlotId(*slot), *count));
        self.with_ledger(|ledger| ledger.add(node, packets));
    }

    fn with_ledger<T>(&self, change: impl FnOnce(&mut ArrivalLedger) -> T) -> T {
        change(&mut self.ledger.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Reports and moves slots. Never ends.
pub(crate) async fn run(cluster: &Cluster, followed: &Followed) {
    let mut last = Vec::new();
    let mut rounds = tokio::time::interval(ROUND);
    loop {
        rounds.tick().await;
        follow_packets(cluster, followed, &mut last).await;
    }
}

async fn follow_packets(cluster: &Cluster, followed: &Followed, last: &mut Vec<Vec<u32>>) {
    let map = cluster.view.map();
    let mut by_owner: BTreeMap<NodeId, Vec<(SlotId, u32)>> = BTreeMap::new();
    for (slot, packets) in followed.take_arrivals(last) {
        let placement = map.shard_of(slot).and_then(|shard| map.shard(shard));
        if let Some((owner, _)) = placement.and_then(|placement| placement.owner) {
            by_owner.entry(owner).or_default().push((slot, packets));
        }
    }
    let own = by_owner.remove(&cluster.me).unwrap_or_default();
    let told = by_owner.into_iter().map(|(owner, packets)| tell_arrivals(cluster, owner, packets));
    join_all(told).await;
    let is_own = |slot| {
        let placement = map.shard_of(slot).and_then(|shard| map.shard(shard));
        placement.and_then(|placement| placement.owner).is_some_and(|(it, _)| it == cluster.me)
    };
    let wanted = followed.with_ledger(|ledger| {
        ledger.add(cluster.me, own);
        ledger.end_round(cluster.me, is_own)
    });
    let plan = AddressPlan::from_text(&cluster.view.settings().address_plan);
    if plan.is_ok_and(|plan| plan.wanted_shards != 0) {
        // New shards are getting their share of the slots.
        return;
    }
    if !wanted.is_empty() && cluster.preferences().rebalance_interval_s.is_some() {
        // Automatic rebalancing would move the slots back.
        return;
    }
    for (to, slots) in moves(&map, &wanted) {
        let numbers = slots.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
        tracing::info!(slots = numbers, %to, "slots move to the node where their packets arrive");
        followed.with_ledger(|ledger| ledger.forget(&slots));
        if let Err(reason) = cluster.order(&SystemCommand::MoveSlots { slots, to }).await {
            tracing::info!(%reason, "the slots stay");
        }
    }
}

async fn tell_arrivals(cluster: &Cluster, owner: NodeId, mut packets: Vec<(SlotId, u32)>) {
    packets.retain(|(_, count)| *count >= PACKETS_MIN / 2);
    packets.truncate(ARRIVALS_TOLD_MAX);
    let Some(store) = cluster.store().filter(|_| !packets.is_empty()) else { return };
    let packets = packets.into_iter().map(|(slot, count)| (slot.0, count)).collect();
    let question = Question::Arrivals { node: cluster.me.0, packets };
    // If the report is lost, the owner waits for the next one.
    let _ = store.call(owner, question.encode(), TIMEOUT).await;
}
