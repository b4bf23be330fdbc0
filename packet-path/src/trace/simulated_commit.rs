//! Simulates a commit without a store, so that a trace can continue after it.
//!
//! All conditions are assumed to hold, because they come from entries that were just read. An
//! allocated port is the one that the owner offered, or any port of the slot if the owner was not
//! asked. The simulation changes no table and no pool.

use crate::chain::Chain;
use crate::nf::Changes;
use nearstate_store::key::{ENDPOINT_V4, KEY_BYTES, VALUE_BYTES};
use nearstate_store::pools::SlotPool;
use nearstate_store::{Endpoint, Entry, Fill, Key, SlotId, Take, Value, Version, Write};

/// Seed for the choice of an example port.
const SEED: u64 = 0;

/// The entries after a simulated commit.
pub(super) struct SimulatedCommit {
    slot: SlotId,
    allocated: Option<[u8; 6]>,
    /// The writes in order. `None` is a deletion.
    writes: Vec<(Key, Option<Value>)>,
}

impl SimulatedCommit {
    /// Simulates the commit of `changes`. `offered` is the endpoint that the owner would allocate.
    pub(super) fn new(
        chain: &Chain,
        slot: SlotId,
        changes: &Changes,
        offered: Option<[u8; 6]>,
    ) -> Self {
        let mut simulated = Self { slot, allocated: None, writes: Vec::new() };
        for write in &changes.writes {
            match write {
                Write::Take(take) => {
                    simulated.allocated = offered.or_else(|| any_port(chain, slot, take));
                }
                Write::Put { key, value, fill, .. } => simulated.put(*key, *value, *fill),
                Write::Delete(key) => simulated.writes.push((*key, None)),
                // No function depends on what these writes change.
                Write::Touch(_) | Write::Add { .. } | Write::Return { .. } => {}
            }
        }
        simulated
    }

    fn put(&mut self, key: Key, value: Value, fill: Fill) {
        let mut key = key.to_bytes();
        let mut value = value.to_bytes();
        if let Some(allocated) = self.allocated {
            write_endpoint::<KEY_BYTES>(&mut key, fill.key_at, allocated);
            write_endpoint::<VALUE_BYTES>(&mut value, fill.value_at, allocated);
        }
        self.writes.push((Key::from_bytes(&key), Some(Value::from_bytes(&value))));
    }

    /// Returns the allocated endpoint, if there is one.
    pub(super) fn allocated(&self) -> Option<Endpoint> {
        let mut bytes = Endpoint::v4([0; 4], 0).to_bytes();
        bytes[ENDPOINT_V4..].copy_from_slice(&self.allocated?);
        Some(Endpoint::from_bytes(&bytes))
    }

    /// Returns the entry of a key after the commit. `before` is the entry before it.
    pub(super) fn entry(&self, key: &Key, before: Option<Entry>) -> Option<Entry> {
        match self.writes.iter().rev().find(|(written, _)| written == key) {
            Some((_, value)) => {
                let version = Version(before.map_or(1, |entry| entry.version.0 + 1));
                value.map(|value| Entry { value, version, slot: self.slot })
            }
            None => before,
        }
    }
}

fn write_endpoint<const N: usize>(bytes: &mut [u8; N], at: Option<u8>, allocated: [u8; 6]) {
    let place = at.and_then(|at| bytes.get_mut(usize::from(at)..usize::from(at) + 6));
    if let Some(place) = place {
        place.copy_from_slice(&allocated);
    }
}

fn any_port(chain: &Chain, slot: SlotId, take: &Take) -> Option<[u8; 6]> {
    let mut rows = take.rows_among(chain.pools());
    rows.find_map(|(_, spec)| SlotPool::new(spec, slot).take(spec, take, 0, SEED).ok())
}
