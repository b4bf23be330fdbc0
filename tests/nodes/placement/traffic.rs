//! Sends the packets of open flows to their owners, as a steerer does, and checks each of them.

use crate::process::Node;
use crate::sender::Sender;
use crate::settings::host;
use nearstate_placement::{Affinity, FlowTuple, Map, Side, Steering, SteeringTable};
use nearstate_store::{Endpoint, Epoch, NodeId, SlotId, TenantId};
use nearstate_test_rig::guards::SetOnDrop;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

/// Number of inside hosts, each with one flow.
const HOSTS: u8 = 200;

/// An open flow.
#[derive(Clone, Copy)]
pub(super) struct Flow {
    inside: Endpoint,
    external: Endpoint,
    slot: SlotId,
}

impl Flow {
    pub(super) fn owner_in(&self, map: &Map) -> NodeId {
        map.owner_of(self.slot).unwrap()
    }
}

/// Flows, each as often as it has packets in a round.
pub(super) struct Traffic(pub(super) Vec<Flow>);

impl Traffic {
    /// Opens the flows through a node, and finds their slots.
    pub(super) fn open(node: &Node) -> Self {
        let mut sender = Sender::new(node);
        let slots = node.map_with(Epoch(0), |_| true).slots;
        let steering = Steering::new(0, slots, Affinity::InsideHost, Vec::new());
        let flow = |inside: Endpoint| {
            let external = sender.external_of(inside);
            let tuple = FlowTuple { protocol: 17, source: inside, destination: external };
            let slot = steering.slot(TenantId(0), Side::Inside, &tuple);
            Flow { inside, external, slot }
        };
        Self((1..=HOSTS).map(host).map(flow).collect())
    }

    /// Sends one packet of each entry. Each has to leave. Returns how many each node got.
    pub(super) fn send_round(&self, nodes: &[Node]) -> BTreeMap<NodeId, usize> {
        let table = SteeringTable::compile(&nodes[0].map_with(Epoch(0), |_| true));
        let mut senders: BTreeMap<_, _> = nodes.iter().map(|it| (it.id, Sender::new(it))).collect();
        let mut counts = BTreeMap::new();
        for Flow { inside, external, slot } in &self.0 {
            let node = table.owner_of(*slot).unwrap();
            assert_eq!(senders.get_mut(&node).unwrap().send(*inside), Ok(*external), "at {node}");
            *counts.entry(node).or_default() += 1;
        }
        counts
    }

    /// Sends rounds without a pause while `work` runs.
    pub(super) fn during<T>(&self, nodes: &[Node], work: impl FnOnce() -> T) -> T {
        let has_ended = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _stop = SetOnDrop(&has_ended);
            scope.spawn(|| {
                while !has_ended.load(Ordering::Relaxed) {
                    self.send_round(nodes);
                }
            });
            work()
        })
    }
}
