//! The entries of backends' limits.
//!
//! ```text
//! kind       endpoint a   endpoint b                          value, in words
//! 54 count   service      backend                             bucket 0-3
//! 55 unit    client       the called one; see `unit_key`      see below
//!
//! unit: service 0-1, backend 2-3, their ports 4 and 5, the reached port 6, the flow's slot 7
//! ```

use crate::extension::State;
use crate::functions::balancer::load_balancer::entries::ClientFlow;
use crate::functions::balancer::load_balancer::{Choice, Phase};
use crate::functions::balancer::verdicts::BackendId;
use crate::functions::unit_count;
use crate::nf::Changes;
use nearstate_store::flow::upkeep::Ending;
use nearstate_store::{
    Address, Bucket, Condition, Endpoint, Entry, Key, SlotId, Transaction, Value, Version, Write,
};

pub(in crate::functions::balancer) const COUNT: State =
    State::new(54, "backend-count", "The number of connections of a backend under its limit.")
        .lifetime("until it is zero")
        .described_by(describe_count)
        .ended_by(unit_count::end);
pub(in crate::functions::balancer) const UNIT: State =
    State::new(55, "backend-unit", "One connection in that number.")
        .lifetime("until its connection closes, expires or is ended")
        .named_by(|key| format!("the unit of a backend for client {}", key.ends().0))
        .described_by(describe_unit)
        .ended_by(end_unit);

/// The key names the service's first port, because another first port means another slot.
pub(super) fn unit_key(flow: ClientFlow, first_port: u16) -> Key {
    let [high, low] = flow.service.address.words();
    let address = Address::from_words([high ^ u64::from(first_port), low]);
    UNIT.key(flow.tenant, flow.protocol, flow.client, Endpoint { address, ..flow.service })
}

/// Whether a flow with this entry for its backend counts as a connection.
pub(super) const fn is_open(reply: Choice) -> bool {
    matches!(reply.phase, Phase::Plain | Phase::Opening)
}

/// The place of one flow under the limit of its backend.
#[derive(Clone, Copy, Debug)]
pub struct BackendUnit {
    pub id: BackendId,
    flow: ClientFlow,
    /// The port at which the flow reaches the backend.
    port: u16,
    pub flow_slot: SlotId,
    /// These two are those of the stored entry. A pipe's read does not tell the slot.
    slot: SlotId,
    pub version: Version,
}

impl BackendUnit {
    pub(super) const fn new(
        flow: ClientFlow,
        service: Endpoint,
        backend: Endpoint,
        port: u16,
        flow_slot: SlotId,
    ) -> Self {
        let id = BackendId { protocol: flow.protocol, service, backend };
        Self { id, flow, port, flow_slot, slot: Entry::BLANK.slot, version: Entry::BLANK.version }
    }

    /// Returns `None` if the entry is no unit.
    pub fn decode(key: &Key, entry: &Entry) -> Option<Self> {
        (key.kind() == UNIT.kind).then(|| {
            let words = entry.value.0;
            let [service, backend] = [0, 1].map(|at| Endpoint {
                address: Address::from_words([words[2 * at], words[2 * at + 1]]),
                port: words[4 + at] as u16,
            });
            let (client, Endpoint { port, .. }) = key.ends();
            let called = Endpoint { port, ..service };
            let flow = ClientFlow {
                tenant: key.tenant(),
                protocol: key.protocol(),
                client,
                service: called,
            };
            let unit = Self::new(flow, service, backend, words[6] as u16, SlotId(words[7] as u16));
            Self { slot: entry.slot, version: entry.version, ..unit }
        })
    }

    fn encode(&self) -> Value {
        let BackendId { service, backend, .. } = self.id;
        let mut words =
            [0, 0, 0, 0, service.port, backend.port, self.port, self.flow_slot.0].map(u64::from);
        words[..4].copy_from_slice([service, backend].map(|it| it.address.words()).as_flattened());
        Value(words)
    }

    pub fn key(&self) -> Key {
        unit_key(self.flow, self.id.service.port)
    }

    const fn count_key(&self) -> Key {
        COUNT.key(self.flow.tenant, self.id.protocol, self.id.service, self.id.backend)
    }

    /// Returns the key of the entry that tells whether the flow is open.
    pub fn flow_key(&self) -> Key {
        self.flow.reply_key(Endpoint { port: self.port, ..self.id.backend })
    }

    /// Whether the flow still needs its unit, by the entry under [`Self::flow_key`].
    pub fn is_held_by(&self, entry: Option<&Entry>) -> bool {
        let reply = entry.map(|entry| Choice::decode(&entry.value));
        reply.is_some_and(|reply| reply.to == self.flow.service && is_open(reply))
    }

    /// Requests this unit in the place of the flow's `old` one, if the backend has room.
    pub(super) fn take(&self, old: Option<Self>, most: u32, has_count: bool, all: &mut Changes) {
        all.conditions.push(old.map_or(Condition::Absent(self.key()), |it| it.unchanged()));
        if old.is_none_or(|old| old.id != self.id) {
            let count = self.count_key();
            let create = (!has_count).then(|| unit_count::put(count, unit_count::empty()));
            unit_count::provide(count, create, all);
            all.writes.extend(unit_count::add_one(count, most));
            all.writes.extend(old.map(|old| Bucket::add(old.count_key(), -1)));
        }
        all.writes.push(Write::put(self.key(), self.encode()));
    }

    fn unchanged(&self) -> Condition {
        Condition::Version(self.key(), self.version)
    }

    fn removal(&self) -> [Write; 2] {
        [Write::Delete(self.key()), Bucket::add(self.count_key(), -1)]
    }

    pub(super) fn release(&self, changes: &mut Changes) {
        changes.conditions.push(self.unchanged());
        changes.writes.extend(self.removal());
    }

    /// Returns the transaction that frees the unit, unless a packet has written it since.
    pub fn freeing(&self) -> Transaction {
        let mut freeing = Transaction { slot: self.slot, ..Transaction::default() };
        freeing.conditions.push(self.unchanged());
        freeing.writes.extend(self.removal());
        freeing
    }
}

fn end_unit(key: &Key, entry: &Entry, ending: &mut Ending) {
    ending.writes.extend(BackendUnit::decode(key, entry).iter().flat_map(BackendUnit::removal));
}

fn describe_count(key: &Key, value: Option<&Value>) -> String {
    let (service, backend) = key.ends();
    let count = value.map_or(0, |value| Bucket::decode(value).level);
    format!("the limit of backend {backend} at {service} counts {count}")
}

fn describe_unit(key: &Key, value: Option<&Value>) -> String {
    let client = key.ends().0;
    match value.and_then(|it| BackendUnit::decode(key, &Entry { value: *it, ..Entry::BLANK })) {
        Some(unit) => format!("the limit of backend {} counts client {client}", unit.id),
        None => format!("no backend's limit counts client {client}"),
    }
}
