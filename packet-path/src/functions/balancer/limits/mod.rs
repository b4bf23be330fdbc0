//! Limits the open connections of backends, exactly and for the whole cluster.
//!
//! A flow takes a *unit* of its backend before it opens, and returns it before it closes. Units
//! have no lifetime, so open flows need no renewal and stay in the kernel path. A task of the nodes
//! frees the units of flows that have ended without a packet ([`BackendUnit::is_held_by`]).
//!
//! **Invariant:** No backend gets a flow above its limit (P5). Test:
//! `nodes_that_race_fill_each_backend_exactly`.

mod entries;

use super::balancer_in;
use super::by_service::ByService;
use super::load_balancer::entries::ClientFlow;
use super::load_balancer::{Choice, Phase, Table, segment};
use super::policy::endpoint;
use crate::config::chain::ServiceConfig;
use crate::extension::{Call, Counter, Halt, PacketFunction, Reason, Setup, Term};
use crate::nf::decisions::BalancerStep;
use crate::nf::state_key;
use crate::packet::headers::tcp::Segment;
use crate::verdict::DropReason;
pub use entries::BackendUnit;
pub(super) use entries::{COUNT, UNIT};
use entries::{is_open, unit_key};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Bucket, Endpoint, Key, SlotId};

pub(super) const FULL: Term = Term::new(
    "backends-full",
    "The backends for a new flow have reached `max_connections`. A TCP client repeats its SYN.",
);
pub(super) const SPILLED: Term =
    Term::new("backend-spills", "Flows that got another backend, because theirs was full.");

/// The lifetime of a connection until its handshake ends. Repeated segments renew it.
const HANDSHAKE_S: u32 = 5;
/// Times that a packet chooses again, because another one has taken the last unit before it.
const REFUSALS_MAX: u32 = 8;
/// The bit of the memo for a packet that has written its unit. The others count its refusals.
const HAS_PAID: u32 = 1 << 31;

/// The limits of one service.
#[derive(Clone, Debug)]
pub(super) struct Limits {
    protocol: u8,
    service: Endpoint,
    /// By the number of the backend.
    most: Vec<u32>,
    pub(super) full: Reason,
    pub(super) spilled: Counter,
}

impl Limits {
    pub(super) fn new(
        service: &ServiceConfig,
        table: &Table,
        label: &str,
        setup: &mut Setup<'_>,
    ) -> Self {
        let mut most = vec![u32::MAX; table.backends.len()];
        for backend in &service.backends {
            let number = table.number_of(&endpoint(backend.endpoint));
            number.zip(backend.max_connections).inspect(|(number, own)| most[*number] = *own);
        }
        Self {
            protocol: service.protocol.number(),
            service: table.address,
            most,
            full: setup.labelled_reason(&FULL, label).of_class(DropReason::QuotaReached),
            spilled: setup.counter(&SPILLED, label),
        }
    }

    const fn count_key(&self, call: &Call<'_>, backend: Endpoint) -> Key {
        COUNT.key(call.tenant(), self.protocol, self.service, backend)
    }

    /// All counts and units of a service have one slot, so a unit moves in one transaction.
    fn slot(&self, call: &Call<'_>) -> SlotId {
        call.slot_of(&self.count_key(call, Endpoint::default()))
    }

    pub(super) fn has_room(
        &self,
        call: &mut Call<'_>,
        table: &Table,
        backend: usize,
    ) -> Result<bool, Halt> {
        let key = self.count_key(call, table.backends[backend].endpoint);
        let count = call.peek(self.slot(call), &key)?;
        Ok(count.is_none_or(|it| Bucket::decode(&it.value).level < self.most[backend].into()))
    }

    fn unit_of(&self, call: &mut Call<'_>, flow: ClientFlow) -> Result<Option<BackendUnit>, Halt> {
        let key = unit_key(flow, self.service.port);
        Ok(call.peek(self.slot(call), &key)?.and_then(|entry| BackendUnit::decode(&key, &entry)))
    }

    pub(super) fn backend_of_unit(
        &self,
        call: &mut Call<'_>,
        flow: ClientFlow,
    ) -> Result<Option<Endpoint>, Halt> {
        Ok(self.unit_of(call, flow)?.map(|unit| unit.id.backend))
    }

    /// Returns `Ok` once the flow has a unit of the backend that it reaches at this endpoint.
    fn take(
        &self,
        call: &mut Call<'_>,
        flow: ClientFlow,
        reached: Endpoint,
        need: Need,
    ) -> Result<(), Halt> {
        let balancer = balancer_in(call.built_in());
        let table = balancer.and_then(|it| it.service(self.protocol, &self.service));
        let Some((table, number)) = table.and_then(|it| Some((it, it.number_of(&reached)?))) else {
            return Ok(());
        };
        let backend = table.backends[number].endpoint;
        let old = self.unit_of(call, flow)?;
        let other = old.map(|it| it.id.backend).filter(|it| *it != backend);
        // Writing the unit of an earlier flow again keeps the task from freeing it.
        if old.is_some() && other.is_none() && *call.memo() & HAS_PAID != 0 {
            return Ok(());
        }
        // A copy of the packet may be opening the flow there, at a node with other backends.
        let is_up = |it| table.number_of(&it).is_none_or(|at| table.standings[at].is_up());
        let has_rival =
            call.decisions().balancing == Some(BalancerStep::Opens) && other.is_some_and(is_up);
        if has_rival || *call.memo() & !HAS_PAID >= REFUSALS_MAX {
            return Err(self.full.drop());
        }
        let slot = self.slot(call);
        let has_count = call.peek(slot, &self.count_key(call, backend))?.is_some();
        let unit = BackendUnit::new(flow, self.service, backend, reached.port, call.slot());
        let most = if need == Need::Room { self.most[number] } else { u32::MAX };
        Err(call.try_commit(slot, |changes| unit.take(old, most, has_count, changes)))
    }

    /// Returns `Ok` once the flow with this key for its backend has no unit.
    fn release(&self, call: &mut Call<'_>, flow: ClientFlow, key: &Key) -> Result<(), Halt> {
        match self.unit_of(call, flow)?.filter(|unit| unit.flow_key() == *key) {
            Some(unit) => Err(call.commit(self.slot(call), |changes| unit.release(changes))),
            None => Ok(()),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Room,
    /// The connection has outlived a reset. It exists, so it counts even above the limit.
    Count,
}

/// A client that gives up sends nothing, so only the end of its entries frees its unit.
fn shorten_handshake(call: &mut Call<'_>, flow: ClientFlow, backend: Endpoint) {
    let reply = flow.reply_key(backend);
    if call.requested(&reply).is_some_and(|it| Choice::decode(it.value).phase == Phase::Opening) {
        [flow.key(), reply].iter().for_each(|key| call.limit_lifetime(key, HANDSHAKE_S));
    }
}

/// The stage around the chain. So only flows that the firewall admits take a unit.
#[derive(Debug)]
pub(super) struct Accountant(pub(super) ByService<Limits>);

impl PacketFunction for Accountant {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        match call.take_outcome() {
            Some(Ok(())) => *call.memo() |= HAS_PAID,
            Some(Err(DropReason::QuotaReached)) => *call.memo() += 1,
            Some(Err(reason)) => return Err(reason.into()),
            None => {}
        }
        let FlowTuple { protocol, source, destination } = call.tuple();
        call.inner()?;
        let tenant = call.tenant();
        // A SYN after a reset may change no entry, and a copy may have moved the unit meanwhile.
        let opens = segment(call.packet()) == Some(Segment::Syn)
            || matches!(
                call.decisions().balancing,
                Some(BalancerStep::Opens | BalancerStep::Moves)
            );
        let [client, backend] = match call.side() {
            Side::Outside if opens => {
                let Some(limits) = self.0.get(protocol, &destination) else { return Ok(()) };
                let flow = ClientFlow { tenant, protocol, client: source, service: destination };
                shorten_handshake(call, flow, call.tuple().destination);
                return limits.take(call, flow, call.tuple().destination, Need::Room);
            }
            _ if !call.has_requests() => return Ok(()),
            Side::Outside => [source, call.tuple().destination],
            Side::Inside => [destination, source],
        };
        let key = state_key::balance_reply(tenant, protocol, client, backend);
        let Some(reply) = call.requested(&key).map(|it| Choice::decode(it.value)) else {
            return Ok(());
        };
        let Some(limits) = self.0.get(protocol, &reply.to) else { return Ok(()) };
        let flow = ClientFlow { tenant, protocol, client, service: reply.to };
        if !is_open(reply) {
            return limits.release(call, flow, &key);
        }
        shorten_handshake(call, flow, backend);
        let was_open =
            call.peek(call.slot(), &key)?.is_none_or(|it| is_open(Choice::decode(&it.value)));
        if was_open { Ok(()) } else { limits.take(call, flow, backend, Need::Count) }
    }
}
