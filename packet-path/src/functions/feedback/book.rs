//! Keeps decisions as records of the system shard, one for each, within a share of their room.
//!
//! They are not in the settings, because they would push the operators' versions out of the
//! history. Two writers at the same moment may each use the last place.

use super::decision::{Decision, Subject};
use crate::config::tenant::DEFAULT_TENANT;
use nearstate_placement::system::records::{RecordChange, Records, WRITES_MAX};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use thiserror::Error;

const PREFIX: &str = "feedback/";
/// Most decisions of a cluster, and the most bytes of their keys and values.
const DECISIONS_MAX: usize = 1024;
const BYTES_MAX: usize = 224 << 10;
/// Most decisions of each further tenant.
const TENANT_DECISIONS_MAX: usize = 64;

/// Why a decision has no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Full {
    #[error("a tenant has at most {TENANT_DECISIONS_MAX} decisions: remove some")]
    Tenant,
    #[error("the cluster has no room for more decisions: remove some, or put long lists in a set")]
    Cluster,
}

/// Returns the decisions of a tenant, also the expired ones.
pub fn read(records: &Records, tenant: &str) -> Vec<Decision> {
    records.under(&format!("{PREFIX}{tenant}/")).map(|(_, decision)| decision).collect()
}

/// Returns the key below [`PREFIX`].
fn key(tenant: &str, decision: &Decision) -> String {
    let subject = match decision.subject {
        Subject::Client(clients) => clients.to_string(),
        Subject::Backend(backend) => backend.into(),
    };
    format!("{tenant}/{subject}/{}", decision.by)
}

/// Changes of the decisions that are not written yet.
#[derive(Debug)]
pub struct Book {
    /// The bytes of each decision after the changes, by its key.
    sizes: BTreeMap<String, usize>,
    edits: BTreeMap<String, Option<Decision>>,
}

impl Book {
    pub fn open(records: &Records) -> Self {
        let all = records.under::<Box<RawValue>>(PREFIX);
        let sizes = all.map(|(key, value)| (key.to_owned(), key.len() + value.get().len()));
        Self { sizes: sizes.collect(), edits: BTreeMap::new() }
    }

    /// Returns the tenants that have decisions, in order.
    pub fn tenants(&self) -> Vec<String> {
        let names = self.sizes.keys().filter_map(|key| Some(key.split_once('/')?.0));
        let mut names: Vec<_> = names.map(str::to_owned).collect();
        names.dedup();
        names
    }

    pub fn remove(&mut self, tenant: &str, decision: &Decision) {
        let key = key(tenant, decision);
        if self.sizes.remove(&key).is_some() {
            self.edits.insert(key, None);
        }
    }

    /// Adds a decision, or replaces that of the same subject and author. If room is missing, it
    /// removes one of the tenant's `stored` decisions that have expired.
    pub fn put(
        &mut self,
        tenant: &str,
        decision: &Decision,
        stored: &[Decision],
        now_s: u64,
    ) -> Result<(), Full> {
        let new = key(tenant, decision);
        let bytes = new.len() + serde_json::to_vec(decision).map_or(0, |text| text.len());
        if self.room(tenant, &new, bytes).is_err() {
            let is_spare =
                |it: &&Decision| !it.lasts_at(now_s) && !self.edits.contains_key(&key(tenant, it));
            let oldest = stored.iter().filter(is_spare).min_by_key(|it| it.until_s);
            oldest.inspect(|oldest| self.remove(tenant, oldest));
        }
        self.room(tenant, &new, bytes)?;
        self.sizes.insert(new.clone(), bytes);
        self.edits.insert(new, Some(decision.clone()));
        Ok(())
    }

    fn room(&self, tenant: &str, key: &str, bytes: usize) -> Result<(), Full> {
        // A weight must always be able to rise again.
        if self.sizes.contains_key(key) {
            return Ok(());
        }
        let own = self.sizes.range(format!("{tenant}/")..format!("{tenant}0")).count();
        if tenant != DEFAULT_TENANT && own >= TENANT_DECISIONS_MAX {
            return Err(Full::Tenant);
        }
        let used: usize = self.sizes.values().sum();
        let fits = self.sizes.len() < DECISIONS_MAX && used + bytes <= BYTES_MAX;
        // Further tenants leave a quarter to the cluster's own chain.
        let own = self.sizes.range(format!("{DEFAULT_TENANT}/")..format!("{DEFAULT_TENANT}0"));
        let (count, own_bytes) = (own.clone().count(), own.map(|(_, size)| size).sum::<usize>());
        let leaves_room = self.sizes.len() - count < DECISIONS_MAX / 4 * 3
            && used - own_bytes + bytes <= BYTES_MAX / 4 * 3;
        let fits = fits && (tenant == DEFAULT_TENANT || leaves_room);
        if fits { Ok(()) } else { Err(Full::Cluster) }
    }

    /// Returns the changes of the records. Without edits there are none.
    pub fn changes(&self) -> Vec<RecordChange> {
        let edits: Vec<_> = self.edits.iter().collect();
        let change = |edits: &[(&String, &Option<Decision>)]| {
            edits.iter().fold(RecordChange::new(), |change, (key, decision)| match decision {
                Some(decision) => change.put(format!("{PREFIX}{key}"), decision),
                None => change.delete(format!("{PREFIX}{key}")),
            })
        };
        edits.chunks(WRITES_MAX).map(change).collect()
    }
}
