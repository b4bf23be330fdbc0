//! Keeps each change of the served chains for the writing thread. A forward may come and go between
//! two rounds, and so may the name of a tenant.

use super::holdings::Tenants;
use super::line::Utc;
use nearstate_store::host::clock::{boot_now, wall_ms};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Most changes that wait. Beyond them the records get a gap.
const WAITING_MAX: usize = 1024;

/// The tenants from one moment on.
#[derive(Debug)]
pub(super) struct Sighting {
    boot_ms: u64,
    pub(super) at: Utc,
    pub(super) tenants: Arc<Tenants>,
    /// Whether changes before this one are lost.
    pub(super) follows_loss: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Sightings(Mutex<VecDeque<Sighting>>);

impl Sightings {
    fn waiting(&self) -> MutexGuard<'_, VecDeque<Sighting>> {
        // The guarded value is complete after every statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, tenants: Arc<Tenants>) {
        let mut waiting = self.waiting();
        let follows_loss = waiting.len() == WAITING_MAX && waiting.pop_back().is_some();
        let boot_ms = boot_now().0 / 1_000_000;
        let at = Utc(wall_ms());
        waiting.push_back(Sighting { boot_ms, at, tenants, follows_loss });
    }

    /// Takes the changes up to the end of a round.
    pub(super) fn take_until(&self, boot_ms: u64) -> Vec<Sighting> {
        let mut waiting = self.waiting();
        core::iter::from_fn(|| waiting.pop_front_if(|it| it.boot_ms <= boot_ms)).collect()
    }
}
