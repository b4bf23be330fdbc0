//! The alerts of all simulated nodes. They outlive their processes, as lines in a file do.

use nearstate_nf_node::Counters;
use nearstate_store::TenantId;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// What a scenario checks of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrittenAlert {
    pub(crate) id: u64,
    pub(crate) sid: u32,
    pub(crate) tenant: TenantId,
    /// The larger port of the flow.
    pub(crate) client_port: u16,
}

/// The collected alerts. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct AlertLog(Arc<Mutex<Vec<WrittenAlert>>>);

impl AlertLog {
    fn written(&self) -> MutexGuard<'_, Vec<WrittenAlert>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the alerts of a pipe. They count as written at once, so no kill may come in between.
    pub(crate) fn collect(&self, counters: &Counters) {
        self.written().extend(counters.take_alerts().iter().map(|alert| WrittenAlert {
            id: alert.id,
            sid: alert.rule.sid,
            tenant: TenantId(alert.tenant),
            client_port: alert.source.port().max(alert.destination.port()),
        }));
    }

    /// Takes all alerts, the oldest first.
    pub(crate) fn take(&self) -> Vec<WrittenAlert> {
        core::mem::take(&mut *self.written())
    }
}
