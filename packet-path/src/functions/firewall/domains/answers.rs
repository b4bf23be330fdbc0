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
use nearstate_store::{Address, Endpoint, Fill, Key, SlotId, Value, Write};
use sha2::{Digest as _, Sha256};

/// Most addresses that one frame adds.
pub(super) const ADDRESSES_MAX: usize = 80;
/// Most addresses of one transaction.
const GROUP_MAX: usize = 5;
/// The time in which a repeated answer needs no commit. Its addresses last that much longer.
const RECEIPT_S: u32 = 600;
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

/// Has the first key, with a hash of all as its ports.
fn receipt_of(keys: &[Key]) -> Key {
    let hash = keys.iter().flat_map(|key| key.0).fold(0, |hash, word| mix(hash ^ word));
    let (mut domain, mut server) = keys[0].ends();
    (domain.port, server.port) = (hash as u16, (hash >> 16) as u16);
    ANSWER.key(keys[0].tenant(), 1, domain, server)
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
/// A pass can read only a few entries. So each group of addresses has a further entry as its
/// receipt, which expires before them.
pub(super) fn store(
    call: &mut Call<'_>,
    all: &mut ArrayVec<Answer, ADDRESSES_MAX>,
) -> Result<(), Halt> {
    // Servers rotate their addresses.
    all.sort_unstable_by_key(|it| (it.domain, it.address));
    for some in
        all.chunk_by(|one, other| one.domain == other.domain).flat_map(|it| it.chunks(GROUP_MAX))
    {
        let slot = slot(call, some[0].domain);
        let mut keys = ArrayVec::<Key, GROUP_MAX>::new();
        for key in some.iter().map(|it| key(call, it.domain, it.address.into())) {
            keys.extend((!keys.contains(&key)).then_some(key));
        }
        let ttl_s = some[0].ttl_s.clamp(*LIFETIMES_S.start(), *LIFETIMES_S.end()) + RECEIPT_S;
        let receipt = receipt_of(&keys);
        if call.peek(slot, &receipt)?.is_none() {
            let put =
                |key, ttl_s| Write::Put { key, value: Value::ZERO, fill: Fill::default(), ttl_s };
            let puts = keys.iter().map(|key| put(*key, ttl_s)).chain([put(receipt, RECEIPT_S)]);
            return Err(call.commit(slot, |changes| changes.writes.extend(puts)));
        }
    }
    Ok(())
}
