//! Remembers which addresses DNS has given for a domain, for rules with `resolved`.
//!
//! **Invariant:** An answer leaves only after its addresses are committed. Test:
//! `a_resolved_domain_passes_only_to_the_addresses_of_its_answers`.

use crate::extension::{Call, Halt, State};
use arrayvec::ArrayVec;
use core::net::IpAddr;
use core::ops::RangeInclusive;
use nearstate_inspect::domains::Domain;
use nearstate_store::splitmix::mix;
use nearstate_store::{Address, Endpoint, Entry, Fill, Key, SlotId, Value, Write};
use sha2::{Digest as _, Sha256};

/// Most addresses that one frame adds.
pub(super) const ADDRESSES_MAX: usize = 96;
/// Most writes of one transaction.
const WRITES_MAX: usize = 6;
/// Clients keep addresses beyond their TTL.
const LIFETIMES_S: RangeInclusive<u32> = 3600..=86_400;

pub(super) const ANSWER: State =
    State::new(92, "dns-answer", "An address that DNS has given for a domain.")
        .lifetime("the TTL, from an hour to a day, after the last answer")
        .named_by(|key| format!("an answer of DNS with {}", key.ends().1.address))
        .described_by(|key, value| {
            let has = if value.is_some() { "has" } else { "has not" };
            format!("DNS {has} given {} for a domain", key.ends().1.address)
        });

/// Stands for a domain. The hash resists collisions.
pub(super) type DomainId = [u8; 16];

pub(super) fn id_of(domain: &Domain) -> DomainId {
    let hash = Sha256::digest(domain.as_str());
    core::array::from_fn(|at| hash[at])
}

#[derive(Clone, Copy)]
pub(super) struct Answer {
    pub(super) domain: DomainId,
    pub(super) address: IpAddr,
    pub(super) ttl_s: u32,
}

fn key(call: &Call<'_>, domain: DomainId, address: Address) -> Key {
    let [domain, server] =
        [Address::from_octets(domain), address].map(|address| Endpoint { address, port: 0 });
    ANSWER.key(call.tenant(), 0, domain, server)
}

/// All addresses of a domain have one slot, so they share transactions.
fn slot(call: &Call<'_>, domain: DomainId) -> SlotId {
    call.slot_of(&key(call, domain, Address::default()))
}

pub(super) fn has(call: &mut Call<'_>, domain: &Domain, server: Address) -> Result<bool, Halt> {
    let id = id_of(domain);
    Ok(call.peek(slot(call, id), &key(call, id, server))?.is_some())
}

/// Returns `Ok` once the store has all answers.
///
/// A pass can read only a few entries. So each value names the addresses that were written with it,
/// and one read tells of them all.
pub(super) fn store(
    call: &mut Call<'_>,
    all: &mut ArrayVec<Answer, ADDRESSES_MAX>,
) -> Result<(), Halt> {
    // Servers rotate their addresses.
    all.sort_unstable_by_key(|it| (it.domain, it.address));
    for some in
        all.chunk_by(|one, other| one.domain == other.domain).flat_map(|it| it.chunks(WRITES_MAX))
    {
        let slot = slot(call, some[0].domain);
        let mut keys = ArrayVec::<Key, WRITES_MAX>::new();
        for key in some.iter().map(|it| key(call, it.domain, it.address.into())) {
            keys.extend((!keys.contains(&key)).then_some(key));
        }
        let ttl_s = some[0].ttl_s.clamp(*LIFETIMES_S.start(), *LIFETIMES_S.end());
        let group = keys.iter().flat_map(|key| key.0).fold(0, |hash, word| mix(hash ^ word));
        let is_written = |it: Entry| it.value.0[0] == group && it.value.0[1] >= ttl_s.into();
        if !call.peek(slot, &keys[0])?.is_some_and(is_written) {
            let value = Value([group, ttl_s.into(), 0, 0, 0, 0, 0, 0]);
            let put = |key: &Key| Write::Put { key: *key, value, fill: Fill::default(), ttl_s };
            return Err(call.commit(slot, |changes| changes.writes.extend(keys.iter().map(put))));
        }
        keys.iter().for_each(|key| call.renew(slot, key));
    }
    Ok(())
}
