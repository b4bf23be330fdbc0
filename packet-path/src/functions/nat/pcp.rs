//! Answers hosts that request mappings by the Port Control Protocol (RFC 6887; RFC 6888 REQ-9).
//!
//! Such an explicit mapping has a *grant* in the same two entries as a mapping that packets create
//! ([`crate::functions::nat::mapping`]). The grant contains its lifetime, the time of the last
//! request, and the host's nonce. No FIN or reset shortens it (section 15.1). While it lasts, all
//! remote ends may send to the mapping. Filters let them pass (section 11), and so does a firewall,
//! unless a rule denies the port to all remote ends. If a host deletes its mapping or lets the
//! lifetime end, only the grant ends: flows through the mapping go on (section 11.3).
//!
//! **Processing is a fixed point** here as well. The server compares a request with the state. It
//! either requests changes, or answers because the state matches. So every node gives the same
//! answer, and none answers before the mapping is committed. Only a renewal does not show in the
//! state: the server writes it once for each request, and the caller reports when that is done. (A
//! time could show it, if some clock never stopped.)
//!
//! *Epoch Time.* Answers contain the time of the host's slot (section 8.5). An entry of the slot
//! contains its start and the last time in an answer. The clock is as old as the slot's mappings,
//! continues on whichever node answers, and never goes back, even if wall clocks do. An answer
//! leaves only after its time is committed.
//!
//! The server never ends or changes a mapping that packets or the operator created. It never gives
//! a host another host's mapping, and never gives away a whole address.
//!
//! ```text
//! clock     byte 0   began 8, s since 1970     8   told 4, s
//! ```

use crate::duration;
pub use crate::functions::nat::mapping::Grant;
use crate::functions::nat::mapping::{ALL_REMOTES, Ends, Mapping, Remote, UNCHOSEN};
use crate::functions::nat::mapping_life::Life;
use crate::functions::nat::nat44::{Inside, Nat, Nat44};
use crate::functions::nat::nat64::Nat64;
use crate::nf::rules::{Action, RuleSet};
use crate::nf::timeouts::LifetimeError;
use crate::nf::{Changes, state_key};
use crate::packet::headers::pcp::{ErrorCode, Map, Reply};
use nearstate_placement::FlowTuple;
use nearstate_store::table::lifetimes::TTL_MAX_S;
use nearstate_store::{
    Address, Condition, Endpoint, Entry, Key, SlotId, TenantId, Value, Wish, Write,
};
use serde::{Deserialize, Serialize};

/// The minimum lifetime of a grant (RFC 6887 section 15).
pub const LIFETIME_S_MIN: u32 = 120;

/// The section `[pcp]` of a chain's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PcpConfig {
    /// Whether the server answers hosts (required by RFC 6888 REQ-9).
    pub enabled: bool,
    /// The maximum lifetime of a grant in seconds. The default is a day (RFC 6887 section 15), the
    /// minimum is 120.
    #[serde(deserialize_with = "duration::seconds")]
    pub lifetime_max_s: u32,
}

impl Default for PcpConfig {
    fn default() -> Self {
        Self { enabled: true, lifetime_max_s: 86_400 }
    }
}

impl PcpConfig {
    /// Checks the limits of the configuration.
    ///
    /// # Errors
    /// Returns an error if the lifetime is too short or too long.
    pub fn check(&self) -> Result<(), LifetimeError> {
        let key = "pcp.lifetime_max_s";
        let found = self.lifetime_max_s;
        let least = LIFETIME_S_MIN;
        let most = TTL_MAX_S;
        if (least..=most).contains(&found) {
            return Ok(());
        }
        Err(LifetimeError { key, found, least, most })
    }
}

/// The Epoch Time of an answer, by the clock of the host's slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment(pub u32);

impl Moment {
    /// Reads the clock of a slot for a request that came this many seconds after 1970. If the time
    /// has changed, requests that it is written.
    #[must_use]
    pub fn read(
        (tenant, slot): (TenantId, SlotId),
        clock: Option<&Entry>,
        wall_s: u64,
        changes: &mut Changes,
    ) -> Self {
        let key = state_key::pcp_clock(tenant, slot);
        let (began_s, last_s) = clock.map_or((wall_s, 0), |clock| {
            let [began_s, told_s, ..] = clock.value.0;
            (began_s, told_s as u32)
        });
        let came_s = u32::try_from(wall_s.saturating_sub(began_s)).unwrap_or(u32::MAX);
        let told_s = came_s.max(last_s);
        if clock.is_none() || told_s > last_s {
            changes.conditions.push(match clock {
                None => Condition::Absent(key),
                Some(clock) => Condition::Version(key, clock.version),
            });
            let mut value = Value::ZERO;
            (value.0[0], value.0[1]) = (began_s, told_s.into());
            changes.writes.push(Write::put(key, value));
        }
        Self(told_s)
    }
}

/// A request for a mapping, and the host that sent it.
#[derive(Clone, Copy, Debug)]
pub struct Ask<'a> {
    /// The tenant that the host belongs to.
    pub tenant: TenantId,
    /// The host's address.
    pub host: Address,
    /// The requested mapping.
    pub map: &'a Map,
    /// Whether the changes for this request are committed.
    pub is_written: bool,
}

impl Ask<'_> {
    const fn inside(&self) -> Endpoint {
        Endpoint { address: self.host, port: self.map.inside_port }
    }

    /// Returns the key of the entry that decides on the request.
    #[must_use]
    pub fn key(&self) -> Key {
        state_key::nat_out(self.tenant, self.map.protocol, self.inside())
    }

    /// Whether the host requires another external endpoint than this one (section 13.2).
    fn refuses(&self, end: &Endpoint) -> bool {
        let Endpoint { address, port } = self.map.external;
        let is_it = port == end.port && (is_any(&address) || address == end.address);
        self.map.prefers_failure && !is_it
    }

    const fn ends(&self, external: Endpoint) -> Ends {
        let Self { tenant, map: Map { protocol, .. }, .. } = *self;
        Ends { tenant, protocol: *protocol, inside: self.inside(), external, remote: ALL_REMOTES }
    }

    fn wish(&self) -> Wish {
        let Endpoint { address, port } = self.map.external;
        let [.., a, b, c, d] = if is_any(&address) { [0; 16] } else { address.octets() };
        let [high, low] = port.to_be_bytes();
        match (port, self.map.prefers_failure) {
            (0, _) => Wish::Any,
            (_, true) => Wish::Only([a, b, c, d, high, low]),
            (_, false) => Wish::Rather([a, b, c, d, high, low]),
        }
    }

    /// Answers a request for a mapping that the operator has configured. It never expires (section
    /// 11.3), and a host cannot delete it (section 15.1).
    fn answer_static(&self, external: Endpoint) -> Reply {
        if self.map.lifetime_s == 0 {
            ErrorCode::NotAuthorized.into()
        } else if self.refuses(&external) {
            ErrorCode::CannotProvideExternal.into()
        } else {
            Reply::Done(u32::MAX, Some(external))
        }
    }

    /// Ends the host's explicit mapping (section 15.1).
    fn delete(
        &self,
        idle_s: u32,
        moment: Moment,
        entry: Option<&Entry>,
        changes: &mut Changes,
    ) -> Option<Reply> {
        let Some(entry) = entry else { return Some(DELETED) };
        if let Some(held) = held(entry, moment).filter(|held| held.nonce != self.map.nonce) {
            return Some(held_by_another_host(held, moment));
        }
        match Grant::of(&entry.value).filter(|grant| grant.nonce == self.map.nonce) {
            // Packets created the mapping, so the host cannot delete it.
            None => Some(ErrorCode::NotAuthorized.into()),
            Some(Grant { lifetime_s: 0, .. }) => Some(DELETED),
            Some(_) => {
                let ends = self.ends(Mapping::decode(&entry.value).to);
                changes.conditions.push(Condition::Version(self.key(), entry.version));
                ends.end_grant(&entry.value, idle_s, &mut changes.writes);
                None
            }
        }
    }
}

/// Whether a host suggests no address. It then sends 0 in either IP version (RFC 6887 section
/// 11.1).
fn is_any(address: &Address) -> bool {
    address.bits() == 0 || address.ipv4().is_some_and(|four| four.is_unspecified())
}

/// Answers requests for mappings.
#[derive(Clone, Debug)]
pub struct PcpServer {
    nat: Option<Nat44>,
    nat64: Option<Nat64>,
    rules: Option<RuleSet>,
    lifetime_s_max: u32,
}

impl PcpServer {
    /// Creates a server for hosts behind these NATs and a firewall with these rules.
    #[must_use]
    pub fn new(
        (nat, nat64): (Option<Nat44>, Option<Nat64>),
        rules: Option<RuleSet>,
        lifetime_s_max: u32,
    ) -> Self {
        Self { nat, nat64, rules, lifetime_s_max }
    }

    /// Whether the server has mappings for IPv4 hosts, and for IPv6 hosts.
    #[must_use]
    pub const fn families(&self) -> [bool; 2] {
        [self.nat.is_some(), self.nat64.is_some()]
    }

    /// Answers a request by the current state. `entry` is that of [`Ask::key`]. Returns `None` if
    /// it requests changes; the caller then calls again once they are committed.
    #[must_use]
    pub fn answer(
        &self,
        moment: Moment,
        ask: Ask<'_>,
        entry: Option<&Entry>,
        changes: &mut Changes,
    ) -> Option<Reply> {
        match (&self.nat, &self.nat64) {
            (Some(nat), _) if ask.host.ipv4().is_some() => {
                self.answer_of(nat, moment, ask, entry, changes)
            }
            (_, Some(nat)) if ask.host.ipv4().is_none() => {
                self.answer_of(nat, moment, ask, entry, changes)
            }
            _ => Some(ErrorCode::NotAuthorized.into()),
        }
    }

    fn answer_of<I: Inside>(
        &self,
        nat: &Nat<I>,
        moment: Moment,
        ask: Ask<'_>,
        entry: Option<&Entry>,
        changes: &mut Changes,
    ) -> Option<Reply> {
        let map = ask.map;
        if let Some(external) = nat.static_map().external_of(map.protocol, &ask.inside()) {
            return Some(ask.answer_static(external));
        }
        let deletes = map.lifetime_s == 0;
        if map.inside_port == 0 {
            // Port 0 means all ports, which is a whole address. Hosts share addresses, so no host
            // has such a mapping to delete either.
            return Some(if deletes { DELETED } else { ErrorCode::UnsuppProtocol.into() });
        }
        if deletes {
            return ask.delete(nat.idle_s(map.protocol), moment, entry, changes);
        }
        if self.is_denied(&ask) {
            return Some(ErrorCode::NotAuthorized.into());
        }
        let lifetime_s = map.lifetime_s.clamp(LIFETIME_S_MIN, self.lifetime_s_max);
        let grant = Grant { lifetime_s, asked_s: moment.0, nonce: map.nonce };
        // Packets refresh the lifetime of `nat-out`. The lifetime of `nat-in` ends the grant.
        let ttls = [lifetime_s.max(nat.idle_s(map.protocol)), lifetime_s];
        let Some(entry) = entry else {
            let pool = nat.pool().nat();
            let life = Life::Unused;
            let remote = Remote::default();
            let value_for = |to| grant.put_into(Mapping { to, pool, life, remote }.encode());
            // A request names no remote end, so only pools for all destinations select it.
            let flow =
                FlowTuple { protocol: map.protocol, source: ask.inside(), destination: UNCHOSEN };
            let take = nat.take(&flow, ask.wish());
            ask.ends(UNCHOSEN).open(take, value_for, ttls, changes);
            return None;
        };
        let mapping = Mapping::decode(&entry.value);
        match held(entry, moment) {
            Some(held) if held.nonce != map.nonce => Some(held_by_another_host(held, moment)),
            _ if ask.refuses(&mapping.to) => Some(ErrorCode::CannotProvideExternal.into()),
            Some(held) if held.lifetime_s == lifetime_s && ask.is_written => {
                Some(Reply::Done(lifetime_s, Some(mapping.to)))
            }
            _ => {
                let life = match mapping.life {
                    Life::Unused => Life::Unused,
                    // Packets created the mapping, so it survives the end of the grant.
                    _ => Life::in_use(map.protocol),
                };
                let value_for = |to| grant.put_into(Mapping { to, life, ..mapping }.encode());
                changes.conditions.push(Condition::Version(ask.key(), entry.version));
                ask.ends(mapping.to).put(value_for, ttls, &mut changes.writes);
                None
            }
        }
    }

    /// Whether a firewall rule denies this port to all remote ends.
    fn is_denied(&self, ask: &Ask<'_>) -> bool {
        let any = Address::from_octets([0; 16]);
        let any = if ask.host.ipv4().is_some() { Address::v4([0; 4]) } else { any };
        let source = Endpoint { address: any, port: 0 };
        let tuple = FlowTuple { protocol: ask.map.protocol, source, destination: ask.inside() };
        let decide = |rules: &RuleSet| rules.decide_for_any_source(&tuple);
        self.rules.as_ref().and_then(decide) == Some(Action::Deny)
    }
}

/// The answer to a host after its explicit mapping is deleted, also if it repeats the request.
const DELETED: Reply = Reply::Done(0, None);

/// Returns the grant of a mapping, unless it has expired.
fn held(entry: &Entry, moment: Moment) -> Option<Grant> {
    Grant::of(&entry.value).filter(|grant| grant.lifetime_s > 0 && grant.left_s(moment.0) > 0)
}

/// Answers a host with another nonce than that of the grant (section 11.3).
const fn held_by_another_host(held: Grant, moment: Moment) -> Reply {
    Reply::Refused(ErrorCode::NotAuthorized, held.left_s(moment.0))
}

/// Describes the entry of a clock, or its absence, to operators.
pub(crate) fn describe(value: Option<&Value>) -> String {
    match value {
        Some(value) => format!("{} s since the first host requested a mapping", value.0[1]),
        None => "no host has requested a mapping".to_owned(),
    }
}
