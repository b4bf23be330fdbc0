//! Answers what the kernel path of this node does with a flow.

use crate::frame::Wire;
use crate::nf::topology::OUTSIDE;
use crate::router::layout::{Attachment, Layout, UNTAGGED};
use crate::service::messages::envelope::names_of;
use crate::service::messages::kernel_flow::{KernelAnswer, KernelLine, KernelQuestion};
use crate::service::state::feature::{Answering, Asked, Feature};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedPage;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
use nearstate_store::host::clock::boot_now;
use std::net::SocketAddr;

pub(super) struct KernelPath;

impl Feature for KernelPath {
    fn questions(&self) -> &'static [&'static str] {
        names_of::<KernelQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move {
            let roster = node.served().roster;
            let page = roster.tenants.get(&asked.tenant.name).map(|page| &**page);
            Ok(line_of(node, page, asked.decode()?).encode())
        })
    }
}

/// Returns the wires on which the packets of a flow reach a further tenant, or else `default`.
fn wires(own: &Layout, page: Option<&ServedPage>, tuple: &FlowTuple) -> Vec<Wire> {
    let Some(page) = page else { return own.attachments().map(Attachment::wire).collect() };
    let claims = page.tenant.shared_claims();
    let is_on_outside = claims.iter().any(|prefix| prefix.holds(&tuple.destination.address));
    let tagged = page.routing.layout.attachments().filter(|it| it.vlan != UNTAGGED);
    let shared = own.attachments().filter(|it| is_on_outside && it.zone == OUTSIDE);
    tagged.chain(shared).map(Attachment::wire).collect()
}

fn line_of(state: &NodeState, page: Option<&ServedPage>, question: KernelQuestion) -> KernelAnswer {
    let KernelQuestion::KernelFlow { inside, protocol, source, destination } = question;
    let view = state.pipes.get().map(|pipes| &pipes.kernel);
    let memory = view.filter(|view| view.off().is_none()).and_then(|view| view.memory());
    let [source, destination] =
        [source, destination].map(|end| Endpoint::new(end.ip(), end.port()));
    let tuple = FlowTuple { protocol, source, destination };
    let side = if inside { Side::Inside } else { Side::Outside };
    let found = memory.zip(state.routing()).and_then(|(memory, routing)| {
        memory.inspect(boot_now(), wires(&routing.layout(), page, &tuple), side, &tuple)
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
