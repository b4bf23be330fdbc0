//! Tells the store how the entries of all network functions end, and which entries hold ports
//! ([`EntryRules`]).
//!
//! Outbound packets keep the `nat-out` entry of a mapping alive (RFC 4787 REQ-6). When it expires,
//! its `nat-in` entry ends too, and the port returns to its pool. A `nat-in` entry has a lifetime
//! only while a host has a grant for the mapping ([`crate::functions::nat::mapping`]); its expiry
//! ends the grant.
//!
//! A balanced flow has two entries, and packets in either direction keep both alive. The same is
//! true for a client inside that uses a service, and for a mapping without ports. All other entries
//! end alone: flows of the firewall, permissions of remote ends, and records of datagrams in
//! fragments.
//!
//! This module is pure. The function that writes an entry also reads it.

use crate::extension::registry::{self, TALLIED_KINDS};
use crate::functions::balancer::load_balancer::Choice;
use crate::functions::nat::mapping::{Ends, Mapping, is_apart};
use crate::nf::state_key::{self, KeyKind};
use crate::nf::timeouts::Timeouts;
use nearstate_store::flow::upkeep::{Ending, EntryRules, PoolPort};
use nearstate_store::key::VALUE_BYTES;
use nearstate_store::{Endpoint, Entry, Key, Value, Write};

/// The last two words of a value count packets and bytes. No function reads or writes them.
const TALLY_WORD: usize = VALUE_BYTES / 8 - 2;

/// The rules for entries of a chain's functions. See the module's text.
#[derive(Clone, Copy, Debug, Default)]
pub struct FunctionRules {
    timeouts: Timeouts,
}

impl FunctionRules {
    /// Creates the rules for a chain with these timeouts.
    #[must_use]
    pub const fn new(timeouts: Timeouts) -> Self {
        Self { timeouts }
    }
}

/// Returns the packets and bytes counted at an entry, or `None` for kinds without counts.
#[must_use]
pub fn counted(key: &Key, value: &Value) -> Option<(u64, u64)> {
    let at = FunctionRules::default().tally(key)?;
    Some((value.0[at], value.0[at + 1]))
}

/// Returns the value with its counts set to zero.
#[must_use]
pub fn without_counts(key: &Key, mut value: Value) -> Value {
    if let Some(at) = FunctionRules::default().tally(key) {
        value.0[at..at + 2].fill(0);
    }
    value
}

/// Returns IPv4 address and port in network byte order.
fn endpoint_bytes(end: Endpoint) -> [u8; 6] {
    let bytes = end.to_bytes();
    [bytes[12], bytes[13], bytes[14], bytes[15], bytes[16], bytes[17]]
}

impl EntryRules for FunctionRules {
    fn end(&self, key: &Key, entry: &Entry, ending: &mut Ending) {
        let tenant = key.tenant();
        let protocol = key.protocol();
        let (a, b) = key.ends();
        match KeyKind::of(key) {
            Some(KeyKind::NatOut | KeyKind::NatIn) if is_apart(&entry.value) => {
                ending.writes.push(Write::Delete(*key));
            }
            Some(KeyKind::NatOut) => {
                let Mapping { to, pool, .. } = Mapping::decode(&entry.value);
                let ends = Ends { tenant, protocol, inside: a, external: to, remote: b };
                ends.delete(pool, &mut ending.writes);
            }
            Some(KeyKind::Balance) => {
                let backend = Choice::decode(&entry.value).to;
                end_pair(key, state_key::balance_reply(tenant, protocol, a, backend), ending);
            }
            Some(KeyKind::BalanceReply) => {
                let service = Choice::decode(&entry.value).to;
                debug_assert!(b != service, "a backend is no service");
                end_pair(key, state_key::balance(tenant, protocol, a, service), ending);
            }
            Some(KeyKind::HairpinOut) => {
                let source = Choice::decode(&entry.value).to;
                end_pair(key, state_key::hairpin_in(tenant, protocol, source, b), ending);
            }
            Some(KeyKind::HairpinIn) => {
                let client = Choice::decode(&entry.value).to;
                end_pair(key, state_key::hairpin_out(tenant, protocol, client, b), ending);
            }
            Some(
                KeyKind::Firewall | KeyKind::NatFilter | KeyKind::Fragment | KeyKind::FragmentList,
            ) => {
                ending.writes.push(Write::Delete(*key));
            }
            // `nat-in` ends with its `nat-out` entry. PCP clocks and markers never end.
            Some(KeyKind::NatIn | KeyKind::PcpClock | KeyKind::Settings) => {}
            None => registry::end(key, entry, ending),
        }
    }

    fn expire(
        &self,
        (key, entry): (&Key, &Entry),
        look: &dyn Fn(&Key) -> Option<Entry>,
        ending: &mut Ending,
    ) {
        if KeyKind::of(key) != Some(KeyKind::NatIn) || is_apart(&entry.value) {
            return self.end(key, entry, ending);
        }
        let tenant = key.tenant();
        let protocol = key.protocol();
        let inside = Mapping::decode(&entry.value).to;
        let (external, remote) = key.ends();
        let ends = Ends { tenant, protocol, inside, external, remote };
        let Some(out) = look(&ends.out()) else { return };
        ending.unchanged = Some((ends.out(), out.version));
        let idle_s = self.timeouts.of_protocol(protocol);
        ends.end_grant(&out.value, idle_s, &mut ending.writes);
    }

    #[inline]
    fn tally(&self, key: &Key) -> Option<usize> {
        let Some(kind) = KeyKind::of(key) else {
            return TALLIED_KINDS.contains(&key.kind()).then_some(TALLY_WORD);
        };
        match kind {
            KeyKind::Firewall
            | KeyKind::NatOut
            | KeyKind::NatFilter
            | KeyKind::Balance
            | KeyKind::BalanceReply => Some(TALLY_WORD),
            // No packet keeps these entries alive, so the store counts none at them.
            KeyKind::NatIn
            | KeyKind::Fragment
            | KeyKind::FragmentList
            | KeyKind::PcpClock
            | KeyKind::Settings => None,
            // Release 0.1.0 counts nothing at these entries, and all replicas of a shard must do
            // the same.
            KeyKind::HairpinOut | KeyKind::HairpinIn => None,
        }
    }

    fn port(&self, key: &Key, entry: &Entry) -> Option<PoolPort> {
        if KeyKind::of(key) != Some(KeyKind::NatIn) || state_key::remote_of(key).is_some() {
            return None;
        }
        let pool = Mapping::decode(&entry.value).pool;
        let endpoint = endpoint_bytes(key.ends().0);
        Some(PoolPort { pool, protocol: key.protocol(), endpoint })
    }
}

fn end_pair(key: &Key, partner: Key, ending: &mut Ending) {
    ending.partners.push(partner);
    ending.writes.push(Write::Delete(*key));
    ending.writes.push(Write::Delete(partner));
}

#[cfg(test)]
mod tests;
