//! The entries of limits: counts, their units, and rates.
//!
//! An *account* is a limit together with the source or destination that it counts. All entries of
//! an account lie in one slot, which is seldom that of a flow. So each open connection has a *unit*
//! there, with a lifetime of its own. A unit that no flow renews expires, whatever has failed.
//!
//! **Invariant:** A count equals the number of its units, because one transaction changes both.
//! Test: `limits_agree_with_a_model`.
//!
//! ```text
//! kind       endpoint a               endpoint b                        value, in words
//! 72 count   prefix, its length       id of the limit                   bucket 0-3, name 5-7
//! 73 unit    the flow's source        id, hash of destination, its port see below
//! 74 rate    prefix, its length       id of the limit, hash of its rate bucket 0-3, name 5-7
//!
//! unit: destination 0-1, prefix 2-3, name 5-7
//! word 4: lifetime (4 bytes), length of the prefix, opened from outside, in the flow's slot
//! ```

use crate::config::chain::FirewallConfig;
use crate::config::guards::LimitConfig;
use crate::extension::State;
use crate::functions::firewall::{Flow, FlowState};
use crate::functions::unit_count::{self, provide};
use crate::nf::Changes;
use crate::nf::state_key::{self, KeyKind};
use crate::siphash::{HashKey, siphash};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::flow::upkeep::Ending;
use nearstate_store::{
    Address, Bucket, Condition, Endpoint, Entry, Fill, Key, TenantId, Value, Write,
};

/// Most bytes of a limit's name. Entries contain it.
pub(super) const NAME_BYTES_MAX: usize = 24;
const NAME_WORD: usize = 5;

pub(super) const COUNT: State =
    State::new(72, "limit-count", "The number of connections of an address under a limit.")
        .lifetime("until it is zero")
        .named_by(|key| format!("the count of a limit for {}", prefix_words(key)))
        .described_by(describe_count)
        .ended_by(unit_count::end);
pub(super) const UNIT: State = State::new(73, "limit-unit", "One connection in such a number.")
    .lifetime("until its connection closes, expires or is ended")
    .named_by(name_unit)
    .described_by(describe_unit)
    .ended_by(end_unit);
pub(super) const RATE: State =
    State::new(74, "limit-rate", "The recent new connections of an address under a limit.")
        .lifetime("until the whole burst is allowed again")
        .named_by(|key| format!("the rate of a limit for {}", prefix_words(key)))
        .described_by(describe_rate);

/// What entries know of their limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    /// A hash of the name, and of all settings that decide which flows count together.
    id: u64,
    name: [u64; 3],
}

impl Identity {
    pub(super) fn of_limit(config: &LimitConfig) -> Self {
        let [v4, v6] = [config.ipv4_prefix, config.ipv6_prefix].map(|it| it.unwrap_or(u8::MAX));
        Self::new(&config.name, u32::from_le_bytes([config.per as u8, v4, v6, 0]))
    }

    pub(super) fn of_budget(side: Side) -> Self {
        Self::new(Self::budget_name(side), 0)
    }

    pub(super) fn budget_name(side: Side) -> &'static str {
        if side == Side::Inside { "half-open-out" } else { "half-open-in" }
    }

    fn new(name: &str, scope: u32) -> Self {
        let mut words = [[0; 8]; 3];
        words.as_flattened_mut().iter_mut().zip(name.bytes()).for_each(|(to, byte)| *to = byte);
        let id = siphash(HashKey(scope.into(), 0), name.as_bytes());
        Self { id, name: words.map(u64::from_le_bytes) }
    }

    fn endpoint(self, detail: u64, port: u16) -> Endpoint {
        Endpoint { address: Address::from_words([self.id, detail]), port }
    }

    fn unit_key(self, tenant: TenantId, opening: &FlowTuple) -> Key {
        let Endpoint { address, port } = opening.destination;
        let hash = siphash(HashKey(self.id, 0), &address.octets());
        UNIT.key(tenant, opening.protocol, opening.source, self.endpoint(hash, port))
    }

    fn put(self, key: Key, mut value: Value, ttl_s: u32) -> Write {
        value.0[NAME_WORD..].copy_from_slice(&self.name);
        Write::Put { key, value, fill: Fill::default(), ttl_s }
    }
}

/// A rate of new connections.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rate {
    pub(super) count: u32,
    pub(super) period_ms: u32,
    pub(super) burst: u32,
}

impl Rate {
    /// Returns a bucket in which a connection weighs `period_ms`, so that nothing is rounded.
    fn bucket(self) -> Bucket {
        Bucket::new(u64::from(self.burst) * u64::from(self.period_ms), self.count.into())
    }

    /// Returns the time after which a whole burst is allowed again.
    pub(super) fn recovery_ms(self) -> u64 {
        self.bucket().bound.div_ceil(self.count.into())
    }
}

/// A limit, and the addresses that count together.
#[derive(Clone, Copy, Debug)]
pub(super) struct Account {
    pub(super) tenant: TenantId,
    pub(super) limit: Identity,
    /// The first address, and the length of the prefix as port. The default stands for all.
    pub(super) prefix: Endpoint,
}

impl Account {
    pub(super) fn count_key(&self) -> Key {
        COUNT.key(self.tenant, 0, self.prefix, self.limit.endpoint(0, 0))
    }

    /// Another rate has another key, so nodes with different settings never rewrite a bucket.
    pub(super) fn rate_key(&self, rate: Rate) -> Key {
        let numbers = [rate.count, rate.period_ms, rate.burst].map(u32::to_le_bytes);
        let hash = siphash(HashKey(0, 0), numbers.as_flattened());
        RATE.key(self.tenant, 0, self.prefix, self.limit.endpoint(hash, 0))
    }

    /// Requests room for one new connection. `exists` is whether the bucket does.
    pub(super) fn draw(&self, rate: Rate, exists: bool, changes: &mut Changes) {
        let key = self.rate_key(rate);
        let ttl_s = rate.recovery_ms().div_ceil(1000) as u32;
        let create = self.limit.put(key, rate.bucket().encode(), ttl_s);
        provide(key, (!exists).then_some(create), changes);
        changes.writes.push(Bucket::add(key, rate.period_ms.into()));
    }
}

/// The place of one connection under a limit of the firewall.
#[derive(Clone, Copy, Debug)]
pub struct LimitUnit {
    pub(super) account: Account,
    /// The flow in the direction of its first packet.
    pub(super) opening: FlowTuple,
    pub(super) opened_from: Side,
    /// The unit lies in its flow's slot. It then lives as long as the flow without any renewal.
    pub(super) is_beside_flow: bool,
    pub(super) ttl_s: u32,
}

impl LimitUnit {
    /// Returns all keys that units may have if `flow` is the key of a flow at this firewall.
    #[must_use]
    pub fn possible_keys(firewall: &FirewallConfig, flow: &Key) -> Vec<Key> {
        if KeyKind::of(flow) != Some(KeyKind::Firewall) {
            return Vec::new();
        }
        let (source, destination) = flow.ends();
        let tuple = FlowTuple { protocol: flow.protocol(), source, destination };
        let sides = firewall.half_open.iter().flat_map(|_| [Side::Inside, Side::Outside]);
        let limits = firewall.limits.iter().map(Identity::of_limit);
        let keys =
            |it: Identity| [tuple, tuple.reversed()].map(|way| it.unit_key(flow.tenant(), &way));
        limits.chain(sides.map(Identity::of_budget)).flat_map(keys).collect()
    }

    /// Decodes an entry. Returns `None` if it is no unit.
    #[must_use]
    pub fn decode(key: &Key, value: &Value) -> Option<Self> {
        (key.kind() == UNIT.kind).then(|| {
            let (source, other) = key.ends();
            let [to_high, to_low, high, low, details, name @ ..] = value.0;
            let [.., length, outside, beside, _] = details.to_le_bytes();
            let destination = Endpoint { address: Address::from_words([to_high, to_low]), ..other };
            let prefix =
                Endpoint { address: Address::from_words([high, low]), port: length.into() };
            let limit = Identity { id: other.address.words()[0], name };
            Self {
                account: Account { tenant: key.tenant(), limit, prefix },
                opening: FlowTuple { protocol: key.protocol(), source, destination },
                opened_from: if outside == 1 { Side::Outside } else { Side::Inside },
                is_beside_flow: beside == 1,
                ttl_s: details as u32,
            }
        })
    }

    /// Returns the key of the connection at the firewall.
    #[must_use]
    pub fn flow_key(&self) -> Key {
        state_key::firewall(self.account.tenant, &self.opening)
    }

    /// Returns a flow that was opened by the same end and from the same side as the connection.
    #[must_use]
    pub fn flow(&self) -> Flow {
        Flow {
            state: FlowState::Open,
            opened_by_high: self.opening.source > self.opening.destination,
            opened_from: self.opened_from,
            by_own_address: false,
            rule_epoch: 0,
        }
    }

    pub(super) fn key(&self) -> Key {
        self.account.limit.unit_key(self.account.tenant, &self.opening)
    }

    fn put(&self) -> Write {
        let Account { limit, prefix, .. } = self.account;
        let [to_high, to_low] = self.opening.destination.address.words();
        let [high, low] = prefix.address.words();
        let outside = u8::from(self.opened_from == Side::Outside);
        let details = [0, 0, 0, 0, prefix.port as u8, outside, self.is_beside_flow.into(), 0];
        let details = u64::from_le_bytes(details) | u64::from(self.ttl_s);
        limit.put(self.key(), Value([to_high, to_low, high, low, details, 0, 0, 0]), self.ttl_s)
    }

    /// Requests the unit, if its account has fewer than `most`. `exists` is whether the count does.
    pub(super) fn take(&self, most: u32, exists: bool, changes: &mut Changes) {
        let count = self.account.count_key();
        let empty = unit_count::empty();
        provide(
            count,
            (!exists).then(|| self.account.limit.put(count, empty, unit_count::TTL_S)),
            changes,
        );
        changes.conditions.push(Condition::Absent(self.key()));
        changes.writes.extend(unit_count::add_one(count, most));
        changes.writes.push(self.put());
    }

    /// Requests that the stored unit gets this one's lifetime.
    pub(super) fn retime(&self, changes: &mut Changes) {
        changes.conditions.push(Condition::Present(self.key()));
        changes.writes.push(self.put());
    }

    /// Requests that the unit is free again.
    pub(super) fn release(&self, changes: &mut Changes) {
        changes.conditions.push(Condition::Present(self.key()));
        changes.writes.extend(self.removal());
    }

    fn removal(&self) -> [Write; 2] {
        [Write::Delete(self.key()), Bucket::add(self.account.count_key(), -1)]
    }
}

fn end_unit(key: &Key, entry: &Entry, ending: &mut Ending) {
    let Some(unit) = LimitUnit::decode(key, &entry.value) else { return };
    ending.partners.extend(unit.is_beside_flow.then(|| unit.flow_key()));
    ending.writes.extend(unit.removal());
}

fn limit_words(value: Option<&Value>) -> String {
    let Some(bytes) = value.map(|value| value.to_bytes()) else { return "a limit".to_owned() };
    format!("limit {}", String::from_utf8_lossy(&bytes[NAME_WORD * 8..]).trim_end_matches('\0'))
}

fn prefix_words(key: &Key) -> String {
    match key.ends().0 {
        all if all == Endpoint::default() => "all addresses".to_owned(),
        prefix => format!("{}/{}", prefix.address, prefix.port),
    }
}

fn describe_count(key: &Key, value: Option<&Value>) -> String {
    let count = value.map_or(0, |value| Bucket::decode(value).level);
    format!("the count of {} for {} is {count}", limit_words(value), prefix_words(key))
}

fn name_unit(key: &Key) -> String {
    let source = state_key::end_words(key.protocol(), key.ends().0);
    format!("the unit of a limit for a flow from {source}")
}

fn describe_unit(key: &Key, value: Option<&Value>) -> String {
    match value.and_then(|value| LimitUnit::decode(key, value)) {
        Some(unit) => format!("{} counts the flow {}", limit_words(value), unit.opening),
        None => "a limit does not count the flow".to_owned(),
    }
}

fn describe_rate(key: &Key, value: Option<&Value>) -> String {
    let percent = |it: Bucket| u128::from(it.level) * 100 / u128::from(it.bound.max(1));
    let used = value.map(Bucket::decode).map_or(0, percent);
    let limit = limit_words(value);
    format!("{used} % of the burst of {limit} were last in use for {}", prefix_words(key))
}
