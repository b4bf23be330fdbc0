//! Keeps the xbits of rules for the whole cluster. A bit is set while its entry exists.

use super::recent::{Progress, Recent};
use crate::extension::{Call, Halt, State};
use nearstate_inspect::{XbitKey, Xbits};
use nearstate_store::splitmix::mix;
use nearstate_store::table::lifetimes::TTL_MAX_S;
use nearstate_store::{Endpoint, Fill, Key, Value, Write};

pub(super) const XBIT: State =
    State::new(90, "xbit", "A bit that a rule has set for a host or a pair of hosts.")
        .lifetime("the rule's `expire`, from its last match")
        .named_by(subject)
        .described_by(|key, value| {
            format!("{} is {}", subject(key), if value.is_some() { "set" } else { "not set" })
        });

/// The ports hold the hash of the name, and the protocol whether it is of a pair.
fn key_of(call: &Call<'_>, XbitKey { name, host, peer }: XbitKey) -> Key {
    let one = Endpoint::new(host, (name >> 16) as u16);
    let other = Endpoint::new(peer.unwrap_or(host), name as u16);
    XBIT.key(call.tenant(), peer.is_some().into(), one, other)
}

fn subject(key: &Key) -> String {
    let (one, other) = key.ends();
    let peer = if key.protocol() == 0 { String::new() } else { format!(" and {}", other.address) };
    format!("an xbit of {}{peer}", one.address)
}

/// Names what one packet does with a bit, over all its passes.
fn name_of(key: &Key, attempt: u32) -> u64 {
    key.0.iter().fold(attempt.into(), |name, word| mix(name ^ word))
}

/// Reads the bits that rules have taken for clear. Returns whether one is set.
pub(super) fn read(
    call: &mut Call<'_>,
    bits: &mut Xbits,
    recent: &mut Recent,
    attempt: u32,
) -> Result<bool, Halt> {
    let mut has_news = false;
    for bit in bits.uses.iter_mut().filter(|it| it.is_read && it.stored.is_none()) {
        let key = key_of(call, bit.key);
        let name = name_of(&key, attempt);
        // A later pass must not see the packet's own change.
        let is_set = match recent.get(name) {
            Progress::Read(is_set) => is_set,
            _ => call.peek(call.slot_of(&key), &key)?.is_some(),
        };
        recent.put(name, Progress::Read(is_set));
        bit.stored = Some(is_set);
        has_news |= is_set;
    }
    Ok(has_news)
}

/// Returns `Ok` once the changes are committed.
pub(super) fn write(
    call: &mut Call<'_>,
    bits: &Xbits,
    recent: &mut Recent,
    attempt: u32,
) -> Result<(), Halt> {
    for (bit, seconds) in bits.uses.iter().filter_map(|it| Some((it.key, it.change?))) {
        let key = key_of(call, bit);
        let slot = call.slot_of(&key);
        let name = !name_of(&key, attempt);
        let write = match (call.peek(slot, &key)?, seconds.min(TTL_MAX_S)) {
            (None, 0) => continue,
            (Some(_), 0) => Write::Delete(key),
            (Some(_), _) if recent.get(name) == Progress::Renewed => continue,
            (_, ttl_s) => Write::Put { key, value: Value::ZERO, fill: Fill::default(), ttl_s },
        };
        recent.put(name, Progress::Renewed);
        return Err(call.commit(slot, |changes| changes.writes.push(write)));
    }
    Ok(())
}
