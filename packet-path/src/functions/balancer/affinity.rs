//! Remembers the backend of each client's address for a time.
//!
//! The selector reads the entry. This stage writes it once the whole chain has admitted a new flow,
//! so denied clients take no room. The flow's own entries follow in the packet's next pass.
//!
//! **Invariant:** Racing first flows of one client get one backend. Test:
//! `a_client_keeps_its_backend_at_all_nodes_until_its_affinity_expires`.

use super::by_service::ByService;
use super::load_balancer::entries::ClientFlow;
use super::load_balancer::{Choice, Phase, segment};
use super::policy::endpoint;
use crate::extension::{Call, Halt, PacketFunction, Setup, State};
use crate::nf::decisions::BalancerStep;
use crate::packet::headers::tcp::Segment;
use nearstate_placement::Side;
use nearstate_store::{Endpoint, Key, Value};

/// The value is a [`Choice`], with the entry's lifetime in the place of the epoch.
pub(super) const AFFINITY: State =
    State::new(62, "affinity", "The backend that new flows of a client's address get.")
        .lifetime("affinity_s after the client's last new flow")
        .described_by(describe);

#[derive(Debug)]
struct Recorder(ByService<Terms>);

#[derive(Clone, Copy, Debug)]
struct Terms {
    /// Has the first port, so that a client gets one backend at all ports.
    service: Endpoint,
    keeps_port: bool,
    ttl_s: u32,
}

pub(super) fn build(setup: &mut Setup<'_>) {
    let mut recorder = Recorder(ByService::new(setup));
    for it in setup.chain().services().iter().filter(|it| it.affinity_s > 0) {
        let service = endpoint(it.address);
        recorder.0.insert(it, Terms { service, keeps_port: it.keeps_port, ttl_s: it.affinity_s });
    }
    if !recorder.0.is_empty() {
        setup.wrap("chain", recorder);
    }
}

const fn key(flow: ClientFlow) -> Key {
    AFFINITY.key(flow.tenant, flow.protocol, Endpoint { port: 0, ..flow.client }, flow.service)
}

/// Returns the remembered backend of a flow's client, and renews its lifetime.
pub(super) fn backend_of(call: &mut Call<'_>, flow: ClientFlow) -> Result<Option<Endpoint>, Halt> {
    let key = key(flow);
    Ok(call.read(call.slot_of(&key), &key)?.map(|entry| Choice::decode(&entry.value).to))
}

impl PacketFunction for Recorder {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let flow = ClientFlow::of(call.packet());
        let may_open = call.side() == Side::Outside
            && segment(call.packet()).is_none_or(|segment| segment == Segment::Syn);
        let terms = self.0.get(flow.protocol, &flow.service).filter(|_| may_open);
        let Some(&Terms { service, keeps_port, ttl_s }) = terms else {
            return call.inner();
        };
        let key = key(ClientFlow { service, ..flow });
        let slot = call.slot_of(&key);
        // If the selector finds a newer entry than this read, the write fails and undoes nothing.
        let found = call.peek(slot, &key)?;
        call.inner()?;
        let is_chosen =
            matches!(call.decisions().balancing, Some(BalancerStep::Opens | BalancerStep::Moves));
        let reached = call.tuple().destination;
        let to = if keeps_port { Endpoint { port: service.port, ..reached } } else { reached };
        let new = Choice { to, phase: Phase::Plain, epoch: ttl_s.into() };
        let is_due = match &found {
            Some(old) => is_chosen && Choice::decode(&old.value) != new,
            None => call.has_requests(),
        };
        if is_due { Err(call.put(slot, key, found.as_ref(), new.encode(), ttl_s)) } else { Ok(()) }
    }
}

fn describe(key: &Key, value: Option<&Value>) -> String {
    let (Endpoint { address: client, .. }, service) = key.ends();
    match value.map(Choice::decode) {
        Some(Choice { to, .. }) => format!("new flows of {client} to {service} get backend {to}"),
        None => format!("{client} has no affinity at {service}"),
    }
}
