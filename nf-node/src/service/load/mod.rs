//! Watches the pipes of a node from outside: how busy they are, and whether they have stalled.
//! Also limits the time that the node spends on lists for operators, and on log lines of functions.

mod function_log;
pub(crate) mod readings;
pub(crate) mod scan_pacer;
pub(crate) mod stall_judge;

use super::messages::live::PipeLoad;
use core::sync::atomic::AtomicU64;
use function_log::FunctionLog;
use readings::{Reading, Readings};
use scan_pacer::ScanPacer;
use stall_judge::StallStatus;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// What the tasks of a node know about its load.
#[derive(Default)]
pub(crate) struct LoadState {
    readings: Mutex<Readings>,
    pub(crate) stall: watch::Sender<StallStatus>,
    pub(crate) scans: ScanPacer,
    pub(crate) function_log: FunctionLog,
    /// Ended connections that got only one probe, because too many waited for the second.
    pub(crate) second_probes_skipped: AtomicU64,
}

impl LoadState {
    pub(crate) fn readings(&self) -> MutexGuard<'_, Readings> {
        // The guarded value is complete after every statement.
        self.readings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a pipe has stopped running. Idle pipes and pauses of the process do not count.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stall.borrow().is_stalled
    }

    /// Returns the load of the last seconds before a reading.
    pub(crate) fn until(&self, present: &Reading) -> PipeLoad {
        let StallStatus { is_stalled, suspicions, wrong_suspicions, .. } = *self.stall.borrow();
        let counts = self.readings().until(present);
        PipeLoad { is_stalled, suspicions, wrong_suspicions, ..counts }
    }
}
