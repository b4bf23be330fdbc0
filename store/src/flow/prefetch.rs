//! Prefetches the memory that a group of transactions will probably use. Each step handles the
//! whole group before the next step, so that the cache misses overlap. Changes no state.

use super::plan::{seed_of, write_endpoint};
use super::{FlowMachine, GROUP};
use crate::key::Key;
use crate::pools::slot_pool::ProbableBlocks;
use crate::pools::spec::PoolSpec;
use crate::transaction::{Condition, Fill, Take, Transaction, Write};
use arrayvec::ArrayVec;

/// Entries to prefetch for each transaction. A new flow through firewall, filter and NAT has four.
const KEYS_PREFETCHED: usize = 4;

type Hashes = ArrayVec<u64, { GROUP * KEYS_PREFETCHED }>;

/// A port that a transaction takes, and the blocks that it comes from.
struct WantedPort<'a> {
    transaction: &'a Transaction,
    /// The number of the write.
    number: usize,
    take: &'a Take,
    spec: &'a PoolSpec,
    blocks: ProbableBlocks<'a>,
}

impl FlowMachine {
    /// Prefetches for at most [`GROUP`] transactions.
    pub(super) fn prefetch(&self, group: &[Transaction]) {
        let mut hashes = Hashes::new();
        let mut ports = ArrayVec::<WantedPort<'_>, GROUP>::new();
        for transaction in group {
            let named = || transaction.conditions.iter().map(key_of);
            named().for_each(|key| self.prefetch_key(key, &mut hashes));
            for (number, write) in transaction.writes.iter().enumerate() {
                match write {
                    // This key is known only after its port.
                    Write::Put { fill: Fill { key_at: Some(_), .. }, .. }
                    | Write::Return { .. } => {}
                    Write::Put { key, .. }
                    | Write::Delete(key)
                    | Write::Touch(key)
                    | Write::Add { key, .. } => {
                        if named().all(|named| named != key) {
                            self.prefetch_key(key, &mut hashes);
                        }
                    }
                    Write::Take(take) => {
                        if let Some(port) = self.prefetch_port(transaction, number, take) {
                            // A port without room only misses its prefetch.
                            let _ = ports.try_push(port);
                        }
                    }
                }
            }
        }
        for port in &ports {
            if let Some(key) = port.predicted_key() {
                self.prefetch_key(&key, &mut hashes);
            }
        }
        hashes.iter().for_each(|hash| self.table.prefetch_entry(*hash));
    }

    /// Prefetches the words that locate the entry of a key, and keeps its hash for the next step.
    #[inline(always)]
    fn prefetch_key(&self, key: &Key, hashes: &mut Hashes) {
        let hash = self.table.hash(key);
        self.table.prefetch_location(hash);
        // A hash without room only misses its prefetch.
        let _ = hashes.try_push(hash);
    }

    /// Prefetches the blocks of a take's holder, if it has any. Of a NAT with several rows only the
    /// first one is considered.
    fn prefetch_port<'a>(
        &'a self,
        transaction: &'a Transaction,
        number: usize,
        take: &'a Take,
    ) -> Option<WantedPort<'a>> {
        let specs = self.specs.pools();
        let at = specs.iter().position(|spec| spec.id() == take.pool)?;
        let blocks = self.pools.get(at as u8, transaction.slot)?.prefetch(take)?;
        Some(WantedPort { transaction, number, take, spec: &specs[at], blocks })
    }
}

impl WantedPort<'_> {
    /// Predicts the key that will contain the port. The prediction is wrong if an earlier
    /// transaction takes a port for the same holder.
    #[inline(always)]
    fn predicted_key(&self) -> Option<Key> {
        let later = &self.transaction.writes[self.number..];
        let (mut key, at) = later.iter().find_map(|write| match write {
            Write::Put { key, fill: Fill { key_at: Some(at), .. }, .. } => Some((*key, *at)),
            _ => None,
        })?;
        let seed = seed_of(self.transaction, self.number, self.take);
        write_endpoint(&mut key.0, at, self.blocks.predict(self.spec, self.take, seed))?;
        Some(key)
    }
}

const fn key_of(condition: &Condition) -> &Key {
    match condition {
        Condition::Absent(key)
        | Condition::Present(key)
        | Condition::Version(key, _)
        | Condition::Expired(key, _) => key,
    }
}
