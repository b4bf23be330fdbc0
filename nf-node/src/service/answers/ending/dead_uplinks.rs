//! Ends the mappings of an uplink that has been down at all nodes for its `end_after_s`, in the
//! shards of this node. Their hosts then connect again, by another uplink.

use crate::functions::nat::mapping::Mapping;
use crate::nf::state_key::{self, KeyKind};
use crate::nf::topology::Uplink;
use crate::packet::prefix::Prefix;
use crate::pipe::Stages as _;
use crate::service::state::node_state::NodeState;
use crate::service::state::owned_tables::{for_each_entry, owned_tables};
use nearstate_placement::limits::END_KEYS_MAX;
use nearstate_store::TenantId;
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::world;
use nearstate_store::{Key, ShardId, TableReader, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The pauses between two searches double from the first to the second time. A search misses the
/// entries that change meanwhile, and the shards that have no lease or come later.
const PAUSE_MIN_MS: u64 = 1_000;
const PAUSE_MAX_MS: u64 = 30_000;

/// The next search for the mappings of an uplink, and the pause after it.
struct Deadline {
    at: Time,
    pause_ms: u64,
}

impl Deadline {
    fn after(now: Time, wait_s: u32) -> Self {
        Self { at: now.plus_ms(u64::from(wait_s) * 1000), pause_ms: PAUSE_MIN_MS }
    }

    /// Returns whether a search is due, and then plans the next one.
    fn take(&mut self, now: Time) -> bool {
        let is_due = self.at <= now;
        if is_due {
            self.at = now.plus_ms(self.pause_ms);
            self.pause_ms = PAUSE_MAX_MS.min(2 * self.pause_ms);
        }
        is_due
    }
}

/// By dead uplink.
#[derive(Default)]
struct Deadlines(BTreeMap<String, Deadline>);

impl Deadlines {
    /// Returns the uplinks that are due. While all are down, a new connection would gain nothing.
    fn due<'a>(
        &mut self,
        now: Time,
        all: &'a [Uplink],
        dead: &BTreeSet<String>,
    ) -> Vec<&'a Uplink> {
        let has_other = all.iter().any(|it| !it.is_down());
        self.0.retain(|name, _| has_other && dead.contains(name));
        let mut due = Vec::new();
        for uplink in
            all.iter().filter(|it| has_other && it.is_down() && dead.contains(&it.attachment))
        {
            let Some(after_s) = uplink.terms.end_after_s else { continue };
            let first = Deadline::after(now, after_s);
            if self.0.entry(uplink.attachment.clone()).or_insert(first).take(now) {
                due.push(uplink);
            }
        }
        due
    }
}

/// Returns the mappings to these addresses. Their connections come first, because a reset needs
/// the mapping to name the remote end's packets.
fn entries_in(table: &TableReader, addresses: &[Prefix]) -> Vec<Key> {
    let mut mappings = BTreeSet::new();
    for_each_entry(table, |key, entry| {
        if key.tenant() == TenantId(0)
            && KeyKind::of(key) == Some(KeyKind::NatOut)
            && addresses.iter().any(|it| it.holds(&Mapping::decode(&entry.value).to.address))
        {
            mappings.insert(*key);
        }
    });
    let mut keys = Vec::new();
    if !mappings.is_empty() {
        for_each_entry(table, |key, _| {
            if KeyKind::of(key) != Some(KeyKind::Firewall) {
                return;
            }
            let ends: [_; 2] = key.ends().into();
            let is_mapped =
                |end| mappings.contains(&state_key::nat_out(key.tenant(), key.protocol(), end));
            keys.extend(ends.into_iter().any(is_mapped).then_some(*key));
        });
    }
    keys.extend(mappings);
    keys
}

async fn end_mappings(state: &NodeState, uplink: &Uplink) {
    let served = state.served();
    for (shard, table) in owned_tables(state) {
        let addresses = uplink.sources.clone();
        let keys =
            world::compute(async move { entries_in(&table, &addresses) }).await.unwrap_or_default();
        let mut entries = 0;
        for some in keys.chunks(END_KEYS_MAX) {
            if super::end(state, &served, ShardId(shard), some.to_vec()).await {
                entries += some.len();
            }
        }
        if entries > 0 {
            let uplink = &uplink.attachment;
            tracing::warn!(%uplink, shard, entries, "ended the flows of an uplink that is down");
        }
    }
}

/// Follows the outages, which the node learns once a second. Never ends.
pub(crate) async fn run(state: &NodeState) {
    let Some(routing) = state.routing() else { return core::future::pending().await };
    let mut outages = routing.outages.subscribe();
    let mut deadlines = Deadlines::default();
    while outages.changed().await.is_ok() {
        let dead = outages.borrow().attachments.clone();
        let uplinks = state.served().default.chain.topology().uplinks;
        for uplink in deadlines.due(boot_now(), &uplinks, &dead) {
            end_mappings(state, uplink).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_repeats_its_search_soon_and_then_ever_less_often() {
        let mut deadline = Deadline::after(Time(0), 5);
        let searches = (0..100).filter(|s| deadline.take(Time::from_ms(s * 1000)));
        assert_eq!(Vec::from_iter(searches), [5, 6, 8, 12, 20, 36, 66, 96]);
    }
}
