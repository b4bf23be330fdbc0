//! The work for each packet that a node forwards to the owner of its state, or gets from another.
//!
//! The tasks of a node call this, but the compiler optimizes only this crate for speed.

use crate::state::forwarding::Exchange;
use nearstate_placement::limits::FORWARDED_MAX;
use nearstate_placement::messages::api::ForwardedPacket;
use nearstate_placement::{Side, Steering};
use nearstate_store::{Doorbell, NodeId, ShardId, TenantId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The way to one pipe.
#[derive(Debug)]
pub struct Arriving {
    pub packets: Arc<Exchange>,
    /// Wakes the pipe.
    pub bell: Arc<Doorbell>,
}

/// The queues between the pipes and the task that exchanges packets with other nodes.
#[derive(Debug)]
pub struct Handover {
    /// Packets from all pipes.
    pub leaving: Arc<Exchange>,
    pub arriving: Vec<Arriving>,
    /// Tenant and steering give the slots of packets.
    pub tenant: TenantId,
    pub steering: Steering,
}

/// Packets for one owner.
#[derive(Debug, Default)]
pub struct Message {
    pub packets: Vec<ForwardedPacket>,
    pub shards: BTreeSet<ShardId>,
}

impl Handover {
    /// Takes the packets that the pipes have put out, and groups them by owner. A packet goes back
    /// to a pipe if `other_owner` names no node for its shard.
    pub fn group_by_owner(
        &self,
        other_owner: &dyn Fn(ShardId) -> Option<NodeId>,
    ) -> Vec<(NodeId, Message)> {
        let mut open: BTreeMap<NodeId, Message> = BTreeMap::new();
        let mut full = Vec::new();
        let mut owners = BTreeMap::new();
        while let Some(frame) = self.leaving.take() {
            let shard = ShardId(frame.tag as u16);
            match *owners.entry(shard).or_insert_with(|| other_owner(shard)) {
                Some(owner) => {
                    let message = open.entry(owner).or_default();
                    let bytes = frame.as_slice().to_vec();
                    message.packets.push(ForwardedPacket { side: frame.side, bytes });
                    message.shards.insert(shard);
                    if message.packets.len() == FORWARDED_MAX {
                        full.push((owner, core::mem::take(message)));
                    }
                }
                None => self.hand_in(frame.side, frame.as_slice()),
            }
            self.leaving.give(frame);
        }
        self.wake_pipes();
        full.extend(open.into_iter().filter(|(_, message)| !message.packets.is_empty()));
        full
    }

    /// Passes packets that another node has handed over to the pipes.
    pub fn take_packets(&self, packets: &[ForwardedPacket]) {
        for ForwardedPacket { side, bytes } in packets {
            self.hand_in(*side, bytes);
        }
        self.wake_pipes();
    }

    /// Gives a packet to the pipe of its slot, so that the packets of a flow keep their order. The
    /// caller must wake the pipes afterwards.
    fn hand_in(&self, side: Side, bytes: &[u8]) {
        let Self { leaving, arriving, tenant, steering } = self;
        let slot = (arriving.len() > 1).then(|| leaving.slots.of(steering, *tenant, side, bytes));
        let slot = slot.flatten().map_or(0, |slot| slot.0);
        arriving[usize::from(slot) % arriving.len()].packets.put_copy(side, bytes);
    }

    /// Wakes the pipes for which packets wait.
    fn wake_pipes(&self) {
        self.arriving.iter().filter(|it| !it.packets.is_empty()).for_each(|it| it.bell.ring());
    }
}
