//! The layout of a NAT's mappings in the store: two entries, one for each direction.
//!
//! Both entries have the same layout. The endpoint is the external one in `nat-out`, and the inside
//! one in `nat-in`. The remote end is that of the tracked connection:
//!
//! ```text
//! byte  0                 16         18     19     20         24        28         30
//!       address           port       pool   life   lifetime   remote    its port   flags
//!       16, IPv4-mapped   2, network 1      1      4, s       4, IPv4   2, network 1, then zero 1
//!
//! byte  32      44         48
//!       nonce   asked at   packets and bytes
//!       12      4, s       16
//! ```
//!
//! Without a grant, bytes 40 to 47 may have the tag of the tracked connection.
//!
//! *Grants.* A host may request a mapping by PCP ([`crate::functions::nat::pcp`]). RFC 6887 calls
//! this an explicit mapping; packets create implicit ones. Both use the same two entries, and each
//! entry has its own timer. Each packet from the host restarts the timer of `nat-out`. The timer of
//! `nat-in` runs only while there is a grant, and packets do not restart it: it ends the grant.
//! After that the mapping remains if the host has sent packets through it, and is deleted
//! otherwise.
//!
//! This module never decides which host gets a mapping, or for how long.

use crate::functions::connection_tag::{Sender, TagPhase};
use crate::functions::nat::mapping_life::Life;
use crate::nf::Changes;
use crate::nf::state_key::{self, NAT_IN_FILL, with_remote};
use arrayvec::ArrayVec;
use nearstate_store::key::{ENDPOINT_V4, VALUE_BYTES};
use nearstate_store::transaction::WRITES_MAX;
use nearstate_store::{
    Address, Condition, Endpoint, Fill, Key, PoolId, Take, TenantId, Value, Write,
};

/// The value of both entries of a mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mapping {
    /// The endpoint that replaces the key's endpoint.
    pub to: Endpoint,
    /// The pool that gets the external port back when the mapping ends.
    pub pool: PoolId,
    /// The phase of the mapping's connections.
    pub life: Life,
    /// The remote end of the tracked connection. Only TCP mappings have one.
    pub remote: Remote,
}

/// An IPv4 endpoint in the form of a mapping's value: the six bytes of its address and port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Remote(u64);

impl Remote {
    /// The bits of the value's word that contain the endpoint.
    const BITS: u64 = (1 << 48) - 1;

    /// Returns the remote end with this IPv4 endpoint.
    #[must_use]
    #[inline]
    pub fn of(end: &Endpoint) -> Self {
        let [_, low] = end.address.words();
        Self(low >> 32 | u64::from(end.port.swap_bytes()) << 32)
    }

    pub(crate) const fn endpoint(self) -> Endpoint {
        Endpoint::v4((self.0 as u32).to_le_bytes(), ((self.0 >> 32) as u16).swap_bytes())
    }
}

impl Mapping {
    /// Encodes this mapping as the value of an entry.
    #[must_use]
    pub fn encode(self) -> Value {
        let mut bytes = [0; VALUE_BYTES];
        bytes[..18].copy_from_slice(&self.to.to_bytes());
        bytes[18] = self.pool.0;
        bytes[19] = self.life as u8;
        bytes[24..32].copy_from_slice(&self.remote.0.to_le_bytes());
        Value::from_bytes(&bytes)
    }

    /// Sets the phase of a mapping with a tagged connection.
    pub(crate) const fn set_phase(value: &mut Value, phase: TagPhase) {
        let life = match phase {
            TagPhase::Opening => Life::Opening,
            TagPhase::Established => Life::Established,
            TagPhase::ClosedBy(Sender::Initiator) => Life::FinInside,
            TagPhase::ClosedBy(Sender::Responder) => Life::FinOutside,
            TagPhase::Closed => Life::Closing,
        };
        let mut bytes = value.0[2].to_le_bytes();
        bytes[3] = life as u8;
        value.0[2] = u64::from_le_bytes(bytes);
    }

    /// Decodes a value of [`Mapping::encode`].
    #[must_use]
    #[inline]
    pub fn decode(value: &Value) -> Self {
        let [w0, w1, w2, w3, ..] = value.0;
        let [high, low, pool, life, ..] = w2.to_le_bytes();
        let address = Address::from_words([w0, w1]);
        let to = Endpoint { address, port: u16::from_be_bytes([high, low]) };
        let life = Life::from_number(life);
        Self { to, pool: PoolId(pool), life, remote: Remote(w3 & Remote::BITS) }
    }
}

/// A host's request for a mapping, as granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The lifetime in seconds. It is 0 if the grant has ended and the mapping remains.
    pub lifetime_s: u32,
    /// The time of the last request, by the clock of the slot.
    pub asked_s: u32,
    /// The number that identifies the requesting host.
    pub nonce: [u8; 12],
}

/// Set in the word of the remote end if the mapping has or had a grant. Release 0.1.0 does not set
/// it.
const ASKED_FOR: u64 = 1 << 48;

/// Set there if the other entry lies in another slot (`nat44::adopted`).
const APART: u64 = 1 << 49;

/// Whether a transaction can change only this one of a mapping's entries.
#[doc(hidden)]
#[must_use]
#[inline]
pub const fn is_apart(value: &Value) -> bool {
    value.0[3] & APART != 0
}

#[doc(hidden)]
#[must_use]
pub const fn set_apart(mut value: Value) -> Value {
    value.0[3] |= APART;
    value
}

impl Grant {
    /// Whether a mapping's value contains a grant that has not ended.
    #[inline]
    pub(crate) const fn is_in(value: &Value) -> bool {
        value.0[2] >> 32 != 0
    }

    /// Returns the grant in a mapping's value, even if it has ended.
    #[must_use]
    pub fn of(value: &Value) -> Option<Self> {
        let [a, b, c, d] = ((value.0[5] >> 32) as u32).to_le_bytes();
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&value.0[4].to_le_bytes());
        nonce[8..].copy_from_slice(&(value.0[5] as u32).to_le_bytes());
        let grant = Self {
            lifetime_s: (value.0[2] >> 32) as u32,
            asked_s: u32::from_le_bytes([a, b, c, d]),
            nonce,
        };
        (Self::is_in(value) || value.0[3] & ASKED_FOR != 0).then_some(grant)
    }

    /// Returns the mapping's value with this grant.
    pub(crate) fn put_into(self, mut value: Value) -> Value {
        let [a, b, c, d, e, f, g, h, i, j, k, l] = self.nonce;
        value.0[2] |= u64::from(self.lifetime_s) << 32;
        value.0[3] |= ASKED_FOR;
        value.0[4] = u64::from_le_bytes([a, b, c, d, e, f, g, h]);
        let last = u32::from_le_bytes([i, j, k, l]);
        value.0[5] = u64::from(last) | u64::from(self.asked_s) << 32;
        value
    }

    /// Returns the remaining seconds of the grant at this time of the slot's clock.
    #[must_use]
    pub const fn left_s(&self, now_s: u32) -> u32 {
        self.asked_s.saturating_add(self.lifetime_s).saturating_sub(now_s)
    }
}

/// The writes of a transaction.
type Writes = ArrayVec<Write, WRITES_MAX>;

/// The place of the external endpoint in a `nat-out` value: the layout begins with an endpoint.
pub(super) const VALUE_FILL: u8 = ENDPOINT_V4 as u8;
/// Stands for the external endpoint that the store will choose.
pub(super) const UNCHOSEN: Endpoint = Endpoint::v4([0; 4], 0);
/// The remote end in the keys of an endpoint-independent mapping.
pub(crate) const ALL_REMOTES: Endpoint = Endpoint { address: Address::from_words([0; 2]), port: 0 };

/// The endpoints of a mapping. They determine the keys of its entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ends {
    pub(crate) tenant: TenantId,
    /// The protocol outside. A NAT64 stores its entries under it too.
    pub(crate) protocol: u8,
    pub(crate) inside: Endpoint,
    pub(crate) external: Endpoint,
    /// The only remote end of the mapping, or [`ALL_REMOTES`].
    pub(crate) remote: Endpoint,
}

impl Ends {
    /// Returns the ends of a mapping that has no external endpoint yet.
    #[inline]
    pub(super) const fn unchosen(
        tenant: TenantId,
        protocol: u8,
        inside: Endpoint,
        remote: Endpoint,
    ) -> Self {
        Self { tenant, protocol, inside, external: UNCHOSEN, remote }
    }

    /// Returns the key of the entry for packets from inside.
    pub(crate) fn out(&self) -> Key {
        with_remote(state_key::nat_out(self.tenant, self.protocol, self.inside), self.remote)
    }

    /// Returns the key of the entry for packets from outside.
    pub(crate) fn back(&self) -> Key {
        with_remote(state_key::nat_in(self.tenant, self.protocol, self.external), self.remote)
    }

    /// Requests a new mapping, with the external endpoint that the store takes. `value_for` returns
    /// the value of an entry for the endpoint that it leads to. The seconds are the lifetimes of
    /// `nat-out` and `nat-in`.
    pub(super) fn open(
        &self,
        take: Take,
        value_for: impl Fn(Endpoint) -> Value,
        [out_s, back_s]: [u32; 2],
        changes: &mut Changes,
    ) {
        let key = state_key::nat_out(self.tenant, self.protocol, self.inside);
        changes.conditions.push(Condition::Absent(key));
        changes.writes.push(Write::Take(take));
        changes.writes.push(Write::Put {
            key,
            value: value_for(UNCHOSEN),
            fill: Fill { key_at: None, value_at: Some(VALUE_FILL) },
            ttl_s: out_s,
        });
        changes.writes.push(Write::Put {
            key: state_key::nat_in_unfilled(self.tenant, self.protocol),
            value: value_for(self.inside),
            fill: Fill { key_at: Some(NAT_IN_FILL), value_at: None },
            ttl_s: back_s,
        });
    }

    /// Requests that both entries are written. The seconds are the lifetimes of `nat-out` and
    /// `nat-in`.
    pub(crate) fn put(
        &self,
        value_for: impl Fn(Endpoint) -> Value,
        [out_s, back_s]: [u32; 2],
        writes: &mut Writes,
    ) {
        let entries = [(self.out(), self.external, out_s), (self.back(), self.inside, back_s)];
        for (key, to, ttl_s) in entries {
            writes.push(Write::Put { key, value: value_for(to), fill: Fill::default(), ttl_s });
        }
    }

    /// Requests that both entries are deleted and the port returns to its pool.
    pub(crate) fn delete(&self, pool: PoolId, writes: &mut Writes) {
        writes.push(Write::Delete(self.out()));
        writes.push(Write::Delete(self.back()));
        if self.remote != ALL_REMOTES {
            // No pool has given out this port.
            return;
        }
        let [.., a, b, c, d, high, low] = self.external.to_bytes();
        let endpoint = [a, b, c, d, high, low];
        writes.push(Write::Return { pool, protocol: self.protocol, endpoint });
    }

    /// Ends the grant of a mapping. `value` is that of its `nat-out` entry. If the host has sent
    /// packets through the mapping, it remains as an implicit one (RFC 6887 section 11.3). It then
    /// lives for `idle_s` seconds after the host's last packet.
    pub(crate) fn end_grant(&self, value: &Value, idle_s: u32, writes: &mut Writes) {
        let mapping = Mapping::decode(value);
        if mapping.life == Life::Unused {
            return self.delete(mapping.pool, writes);
        }
        let grant = Grant::of(value).map(|grant| Grant { lifetime_s: 0, ..grant });
        let life = Life::in_use(self.protocol);
        let value_for = |to| {
            let value = Mapping { to, life, ..mapping }.encode();
            grant.map_or(value, |grant| grant.put_into(value))
        };
        self.put(value_for, [idle_s, 0], writes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_is_decoded_and_does_not_change_the_mapping() {
        let end = Endpoint::v4([192, 0, 2, 1], 65_535);
        let mapping =
            Mapping { to: end, pool: PoolId(2), life: Life::Many, remote: Remote::of(&end) };
        let plain = mapping.encode();
        assert_eq!((Grant::of(&plain), Grant::is_in(&plain)), (None, false));
        // A nonce of zeros is valid too.
        for (lifetime_s, nonce) in [(7200, *b"twelve bytes"), (7200, [0; 12]), (0, [0; 12])] {
            let grant = Grant { lifetime_s, asked_s: 0, nonce };
            let value = grant.put_into(plain);
            assert_eq!((Grant::of(&value), Grant::is_in(&value)), (Some(grant), lifetime_s > 0));
            assert_eq!(Mapping::decode(&value), mapping);
        }
        // Release 0.1.0 writes this form.
        let mut older = Grant { lifetime_s: 600, asked_s: 5, nonce: [1; 12] }.put_into(plain);
        older.0[3] &= !ASKED_FOR;
        assert_eq!(Grant::of(&older).map(|grant| grant.left_s(305)), Some(300));
    }
}
