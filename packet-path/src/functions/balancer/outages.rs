//! Compares the verdicts with those that a node has logged.
//!
//! The avoided backends cannot tell this: while all are down, the balancer may avoid none.

use super::findings::ProbeFailure;
use super::verdicts::{BackendId, Verdicts};
use crate::config::chain::{ServiceConfig, WhenAllDown};
use std::collections::BTreeSet;

/// A change for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    Down(BackendId, ProbeFailure),
    Up(BackendId),
    /// All backends with a weight are down at the service of this name.
    AllDown(String, WhenAllDown),
}

/// The backends and services that were down at the last look.
#[derive(Debug, Default)]
pub struct Outages {
    backends: BTreeSet<BackendId>,
    services: BTreeSet<String>,
}

impl Outages {
    /// Returns the changes since the last call. A backend that has lost its check is not up.
    pub fn update(&mut self, verdicts: &Verdicts, services: &[ServiceConfig]) -> Vec<News> {
        let before = core::mem::take(self);
        let mut news = Vec::new();
        for service in services {
            let Some(check) = &service.check else { continue };
            for backend in &service.backends {
                let id = BackendId::new(service, backend);
                let outage = verdicts.outage(service, backend);
                self.backends.extend(outage.map(|_| id));
                match (outage, before.backends.contains(&id)) {
                    (Some(outage), false) => news.push(News::Down(id, outage.reason)),
                    (None, true) => news.push(News::Up(id)),
                    _ => {}
                }
            }
            // Each start of a service with `starts_down` would log an error otherwise.
            let waits = service.backends.iter().any(|it| verdicts.is_waiting(service, it));
            if verdicts.are_all_down(service) && !waits {
                let name = format!("{} {}", service.protocol.name(), service.address);
                if !before.services.contains(&name) {
                    news.push(News::AllDown(name.clone(), check.when_all_down));
                }
                self.services.insert(name);
            }
        }
        news
    }
}
