//! Selects flows with local and with remote state, and mixes their packets.

use nearstate_measure::packet_path::cluster::{SHARD, shard_of};
use nearstate_measure::packet_path::function::Function;
use nearstate_measure::packet_path::traffic::{SHORT, shuffled};
use nearstate_nf_node::packet;
use nearstate_nf_node::pipe::{Stages as _, SteeredChain};
use nearstate_store::SlotId;

/// Number of flow shards: one at each node.
pub(super) const SHARDS: u16 = 2;

/// Flows by the place of their state, as many of each.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Flows {
    local: Vec<u32>,
    remote: Vec<u32>,
}

impl Flows {
    /// Selects `count` flows of each kind.
    pub(super) fn select(count: usize, slot_of: impl Fn(u32) -> SlotId) -> Self {
        let mut local = vec![];
        let mut remote = vec![];
        for flow in 0.. {
            let of =
                if shard_of(slot_of(flow), SHARDS) == SHARD { &mut local } else { &mut remote };
            if of.len() < count {
                of.push(flow);
            } else if local.len() + remote.len() == 2 * count {
                break;
            }
        }
        Self { local, remote }
    }

    /// Returns all flows.
    pub(super) fn all(&self) -> Vec<u32> {
        self.local.iter().chain(&self.remote).copied().collect()
    }

    /// Returns flows in random order, of which this percentage has local state. Their number is the
    /// same for each percentage, so that they need the same amount of memory.
    pub(super) fn mixed(&self, local_percent: u8) -> Vec<u32> {
        let count = self.local.len();
        let here = count * usize::from(local_percent) / 100;
        let all: Vec<u32> =
            self.local[..here].iter().chain(&self.remote[..count - here]).copied().collect();
        shuffled(count as u32).into_iter().map(|at| all[at as usize]).collect()
    }
}

/// Returns the slot of a function's flow.
pub(super) fn slot_of(function: &Function, chain: &SteeredChain, flow: u32) -> SlotId {
    let packet = packet::parse(&function.packet(flow, SHORT)).expect("an intact packet");
    chain.slot(function.side(), &packet.tuple)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_share_has_as_many_flows_and_exactly_its_part_is_local() {
        // Blocks of flows share a slot, as those of a host do.
        let flows = Flows::select(200, |flow| SlotId((flow / 30 * 7 % 5) as u16));
        assert_eq!((flows.local.len(), flows.remote.len()), (200, 200));
        for (percent, local) in [(0, 0), (25, 50), (99, 198), (100, 200)] {
            let mixed = flows.mixed(percent);
            assert_eq!(mixed.iter().filter(|flow| flows.local.contains(flow)).count(), local);
            let different: std::collections::BTreeSet<_> = mixed.iter().collect();
            assert_eq!(different.len(), 200);
            assert_eq!(mixed, flows.mixed(percent), "the order is reproducible");
        }
        let first_half = &flows.mixed(50)[..100];
        let local = first_half.iter().filter(|flow| flows.local.contains(flow)).count();
        assert!((30..70).contains(&local), "{local} of the first 100 are local");
    }
}
