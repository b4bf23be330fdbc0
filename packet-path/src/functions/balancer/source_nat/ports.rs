//! Finds a free source for a client, among the ports that steer answers to the client's slot.
//!
//! A packet draws ports at random until it finds one without an entry. So no entry is shared by
//! flows, and new flows do not conflict unless they draw the same port.

use super::entries::partner;
use crate::extension::{Call, Halt};
use crate::functions::balancer::hairpin::PORT_MIN;
use crate::packet::headers::pcp;
use crate::siphash::{HashKey, siphash};
use nearstate_store::{Address, Endpoint, Key};

/// Most slots of a cluster with source NAT. Each then has at least 15 ports of an address.
pub(super) const SLOTS_MAX: u32 = 4096;
/// Draws before a packet is dropped. With 70 % of the ports in use, one in 1,250 gets none.
const DRAWS_MAX: u32 = 20;
/// Draws that one pass checks by reads. The transaction itself checks the next one.
const READS_MAX: usize = 5;
/// The bits of the packet's memo that count its draws. The others are its dice, and not all 0.
const DRAWS: u32 = 0xff;

/// Lets a packet search in all its passes. A retransmission gets other dice.
pub(super) fn begin_search(call: &mut Call<'_>) {
    if !is_searching(call) {
        *call.memo() = ((call.now().0 >> 10) as u32 | 1) << DRAWS.count_ones();
    }
}

/// Returns another random number in each pass of a packet.
pub(super) fn roll(call: &mut Call<'_>, flow: &[u8]) -> u64 {
    begin_search(call);
    *call.memo() = call.memo().wrapping_add(2 * (DRAWS + 1));
    siphash(HashKey((*call.memo()).into(), 0), flow)
}

pub(super) fn is_searching(call: &mut Call<'_>) -> bool {
    *call.memo() != 0
}

/// Returns a source that is probably free for the client with this key, or `None` if all draws
/// have found holders.
pub(super) fn search(
    call: &mut Call<'_>,
    key: &Key,
    addresses: &[Address],
    seed: u64,
) -> Result<Option<Endpoint>, Halt> {
    let mut reads = 0;
    while *call.memo() & DRAWS < DRAWS_MAX {
        let dice = siphash(HashKey(seed, (*call.memo()).into()), &key.ends().0.to_bytes());
        let address = addresses[(dice >> 32) as usize % addresses.len()];
        let source = Endpoint { address, port: port_of_slot(call, dice as u32) };
        // The address may be that of the router, which answers PCP there.
        if source.port != pcp::PORT {
            if reads == READS_MAX || call.peek(call.slot(), &partner(key, source))?.is_none() {
                return Ok(Some(source));
            }
            reads += 1;
        }
        *call.memo() += 1;
    }
    Ok(None)
}

/// Returns one of the ports that end in the bits of the packet's slot.
fn port_of_slot(call: &Call<'_>, dice: u32) -> u16 {
    let slots = call.steering().slots();
    let slot = u32::from(call.slot().0) % slots;
    let first = u32::from(PORT_MIN).saturating_sub(slot).div_ceil(slots);
    let count = (1 << u16::BITS) / slots - first;
    ((first + dice % count) * slots + slot) as u16
}
