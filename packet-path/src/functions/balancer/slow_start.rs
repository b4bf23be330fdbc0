//! Notes when a backend may get new flows again, so that its weight can rise from then on.
//!
//! Each node does that by its own clock. The choice of a backend is free, so they need not agree.

use super::verdicts::BackendId;
use crate::chain::Chain;
use crate::config::chain::ServiceConfig;
use nearstate_store::{Endpoint, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The slow starts of one tenant, which outlast its chains.
#[derive(Debug, Default)]
pub struct SlowStarts {
    /// The services with a slow start, by protocol and endpoint.
    services: BTreeSet<(u8, Endpoint)>,
    /// When each usable backend has become so. `None` if it was from the beginning.
    usable_since: BTreeMap<BackendId, Option<Time>>,
}

impl SlowStarts {
    /// Tells the pipes of a chain when each slow start ends. The chain must have its verdicts.
    pub fn impose(&mut self, now: Time, services: &[ServiceConfig], chain: &Chain) {
        let before = core::mem::take(self);
        for service in services.iter().filter(|it| it.slow_start_s > 0) {
            for backend in &service.backends {
                let id = BackendId::new(service, backend);
                let name = (id.protocol, id.service);
                self.services.insert(name);
                let usable = id.standing(chain).filter(|it| it.is_up() && backend.weight > 0);
                let Some(standing) = usable else { continue };
                let new = before.services.contains(&name).then_some(now);
                let since = before.usable_since.get(&id).copied().unwrap_or(new);
                self.usable_since.insert(id, since);
                let span_ms = u64::from(service.slow_start_s) * 1000;
                standing.set_warm_at(since.map_or(Time(0), |it| it.plus_ms(span_ms)));
            }
        }
    }
}
