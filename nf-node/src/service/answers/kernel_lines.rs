//! Answers what the kernel path of this node does with a flow.

use crate::router::layout::Attachment;
use crate::service::messages::kernel_flow::{KernelAnswer, KernelLine, KernelQuestion};
use crate::service::state::node_state::NodeState;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
use nearstate_store::host::clock::boot_now;
use std::net::SocketAddr;

pub(super) fn answer(state: &NodeState, question: KernelQuestion) -> KernelAnswer {
    let KernelQuestion::KernelFlow { inside, protocol, source, destination } = question;
    let view = state.pipes.get().map(|pipes| &pipes.kernel);
    let memory = view.filter(|view| view.off().is_none()).and_then(|view| view.memory());
    let [source, destination] =
        [source, destination].map(|end| Endpoint::new(end.ip(), end.port()));
    let tuple = FlowTuple { protocol, source, destination };
    let side = if inside { Side::Inside } else { Side::Outside };
    let found = memory.zip(state.routing()).and_then(|(memory, routing)| {
        let layout = routing.layout();
        memory.inspect(boot_now(), layout.attachments().map(Attachment::wire), side, &tuple)
    });
    let address = |end: Endpoint| SocketAddr::new(end.ip(), end.port);
    let line = found.map(|found| KernelLine {
        fails: found.next_hop.err().map(|doubt| doubt.name().to_owned()),
        source: address(found.leaves_as.source),
        destination: address(found.leaves_as.destination),
        next_hop: found.next_hop.ok().map(|mac| mac.to_string()),
        idle_ms: found.idle_ns / 1_000_000,
        is_detour: found.is_detour,
        is_at_replica: found.is_at_replica,
    });
    KernelAnswer { is_on: memory.is_some(), line }
}
