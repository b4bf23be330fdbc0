//! Counts the open connections of backends in the entries of their flows.
//!
//! The entries are the only truth, so no count drifts when nodes die or slots move.

use super::verdicts::BackendId;
use crate::chain::Chain;
use crate::config::chain::ServiceConfig;
use crate::functions::balancer::load_balancer::{Choice, Phase};
use crate::nf::state_key::KeyKind;
use nearstate_placement::steering::ip_protocol::has_ports;
use nearstate_store::{Key, Value};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The UDP flows of each backend, and the TCP connections that it has not closed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections(BTreeMap<BackendId, u32>);

impl Connections {
    /// Returns the count of a backend.
    #[must_use]
    pub fn of(&self, backend: BackendId) -> u32 {
        self.0.get(&backend).copied().unwrap_or(0)
    }

    /// Adds the counts of other shards.
    pub fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(backend, count)| self.add(*backend, *count));
    }

    fn add(&mut self, backend: BackendId, count: u32) {
        let sum = self.0.entry(backend).or_default();
        *sum = sum.saturating_add(count);
    }

    /// Counts an entry if it is the backend's one of an open flow through this chain.
    #[doc(hidden)]
    pub fn count(&mut self, key: &Key, value: &Value, chain: &Chain) {
        let protocol = key.protocol();
        if key.kind() == KeyKind::BalanceReply as u8
            && has_ports(protocol)
            && let Choice { to, phase: Phase::Plain | Phase::Opening, .. } = Choice::decode(value)
        {
            let id = BackendId { protocol, service: to, backend: key.ends().1 };
            self.add(id.listed_in(chain.built_in()).unwrap_or(id), 1);
        }
    }

    /// Gives the counts of a service to the pipes of a chain. The cluster has so many `pipes`.
    #[doc(hidden)]
    pub fn impose(&self, service: &ServiceConfig, chain: &Chain, pipes: u16) {
        for id in service.backends.iter().map(|backend| BackendId::new(service, backend)) {
            if let Some(standing) = id.standing(chain) {
                standing.set_load(self.of(id), pipes);
            }
        }
    }
}
