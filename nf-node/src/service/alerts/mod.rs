//! Takes the alerts of the pipes to their file, and keeps the newest ones for operators.
//!
//! [`writer`] takes alerts from the pipes, and confirms them once [`spool`] has written their lines
//! to the [`file`]. Each has a thread, which starts with the first chain that inspects packets.

mod domains;
mod file;
pub(crate) mod flows;
pub(crate) mod recent;
pub(crate) mod signatures;
mod spool;
pub(crate) mod writer;

pub(crate) use file::Destination;

use super::messages::alerts::Signatures;
use domains::SeenDomains;
use recent::Recent;
use spool::Spool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The name by which `NEARSTATE_LOG` selects the lines of this folder.
const TARGET: &str = "nearstate::alerts";

/// What the threads of a node share about its alerts.
#[derive(Debug, Default)]
pub(crate) struct AlertState {
    recent: Mutex<Recent>,
    domains: Mutex<SeenDomains>,
    pub(crate) flows: Arc<flows::EndedFlows>,
    pub(crate) spool: Spool,
    signatures: Mutex<Option<Arc<Signatures>>>,
}

impl AlertState {
    pub(crate) fn domains(&self) -> MutexGuard<'_, SeenDomains> {
        lock(&self.domains)
    }

    pub(crate) fn recent(&self) -> MutexGuard<'_, Recent> {
        lock(&self.recent)
    }

    /// Returns the rules in force, if the chain inspects packets.
    pub(crate) fn signatures(&self) -> Option<Arc<Signatures>> {
        lock(&self.signatures).clone()
    }

    /// Notes the rules of a new chain, and logs them if they have changed.
    pub(crate) fn set_signatures(&self, new: Option<Signatures>) {
        let new = new.map(Arc::new);
        let old = core::mem::replace(&mut *lock(&self.signatures), new.clone());
        if let Some(new) = new.filter(|new| Some(new) != old.as_ref()) {
            new.warnings().iter().for_each(|line| tracing::warn!(target: TARGET, "{line}"));
            tracing::info!(target: TARGET, "{new}");
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The guarded values are complete after every statement.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
