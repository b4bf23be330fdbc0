//! Marks released flows in their entry at the firewall.
//!
//! The flow cache checks three entries, and a firewall with a filtering NAT reads all of them. With
//! the mark a released flow needs no further entry, and costs as much as without the reassembler.

use super::connection::{Connection, Head, Phase};
use super::segment::Segment;
use super::storage::Found;
use crate::extension::{Call, Halt};
use crate::functions::firewall::tcp_state::TcpState;
use crate::functions::firewall::{self, Flow, FlowState, RELEASED};
use crate::nf::state_key;
use nearstate_placement::FlowTuple;
use nearstate_store::{Condition, Fill, Key, SlotId, Value, Write};

/// Whether a flow is released. A write that the firewall has requested keeps the mark, unless it
/// begins another connection.
pub(super) fn is_set(call: &mut Call<'_>, slot: SlotId, tuple: &FlowTuple) -> Result<bool, Halt> {
    let key = state_key::firewall(call.tenant(), tuple);
    let Some(old) = call.peek(slot, &key)?.filter(|entry| entry.value.0[0] & RELEASED != 0) else {
        return Ok(false);
    };
    let is_opening = |value: &Value| {
        Flow::decode(value).is_some_and(|it| it.state == FlowState::Tcp(TcpState::SynSent))
    };
    if let Some(write) = call.requested(&key) {
        write.value.0[0] &= !RELEASED;
        if is_opening(&old.value) || !is_opening(write.value) {
            write.value.0[0] |= RELEASED;
        }
    }
    Ok(true)
}

/// Requests the mark in the place of the flow's own entry. Returns `None` if the firewall has no
/// entry without the mark.
pub(super) fn set(
    call: &mut Call<'_>,
    own: &Found,
    tuple: &FlowTuple,
) -> Result<Option<Halt>, Halt> {
    let key = state_key::firewall(call.tenant(), tuple);
    let unmarked = call.peek(own.slot, &key)?.filter(|entry| entry.value.0[0] & RELEASED == 0);
    Ok(unmarked.map(|entry| {
        call.try_commit(own.slot, |changes| {
            changes.conditions.extend([own.unchanged(), Condition::Version(key, entry.version)]);
            // Unlike a put, an addition keeps the lifetime.
            let mark = Write::Add { key, at: 0, amount: RELEASED as i64 };
            changes.writes.extend([mark, Write::Delete(own.key)]);
        })
    }))
}

/// Gives a marked flow its own entry back, when a SYN comes that the firewall takes for a part of
/// the old connection. That entry notices if the SYN is answered.
pub(super) fn withdraw(
    call: &mut Call<'_>,
    own: Key,
    syn: &Segment<'_>,
    ttl_s: u32,
) -> Result<(), Halt> {
    let slot = call.slot();
    let key = state_key::firewall(call.tenant(), &syn.tuple);
    let is_old = |value: &Value| value.0[0] & RELEASED != 0 && !firewall::is_half_open(value);
    let Some(entry) = call.peek(slot, &key)?.filter(|entry| is_old(&entry.value)) else {
        return Ok(());
    };
    let mut flow = Connection::<()>::begun_by(syn);
    flow.end_as(Phase::Released);
    let value = Head { tag: call.unique() | 1, summary: flow.summary, ..Head::default() }.encode();
    Err(call.commit(slot, |changes| {
        changes.conditions.push(Condition::Version(key, entry.version));
        changes.writes.push(Write::Add { key, at: 0, amount: -(RELEASED as i64) });
        changes.writes.push(Write::Put { key: own, value, fill: Fill::default(), ttl_s });
    }))
}
