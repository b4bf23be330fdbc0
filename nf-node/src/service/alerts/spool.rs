//! Holds lines until their file has them, and keeps a bad disk from stopping the packets.
//!
//! While the disk is well, the caller waits for its lines. After an error, or a write that takes
//! too long, it no longer waits. Lines then stay in a backlog, and those beyond its size are lost.
//!
//! **Invariant:** Each line reaches the file, waits, or counts as lost. Test:
//! `a_failing_file_holds_up_no_packet_and_gets_its_backlog_later`.

use super::file::{AlertFile, Failure};
use super::{TARGET, lock};
use core::time::Duration;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// Longest time that packets wait for one write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a failed write, and time after which an unused file is closed.
const PAUSE: Duration = Duration::from_secs(1);
/// Most bytes of the lines that wait for a failing disk.
const BACKLOG_BYTES_MAX: usize = 16 << 20;

/// The lines between the thread that takes alerts and the one that writes.
#[derive(Debug, Default)]
pub(crate) struct Spool {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The lines that no write has taken yet.
    lines: Vec<u8>,
    /// Length of these lines and of those in the present write.
    waiting_bytes: usize,
    status: SpoolStatus,
    has_ended: bool,
}

/// How well the file takes its lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SpoolStatus {
    /// Whether packets go on without waiting for the file.
    pub(crate) is_failing: bool,
    pub(crate) waiting: u64,
    pub(crate) lost: u64,
}

fn count(lines: &[u8]) -> u64 {
    lines.iter().filter(|byte| **byte == b'\n').count() as u64
}

impl Spool {
    pub(crate) fn count_lost(&self, lines: u64) {
        lock(&self.state).status.lost += lines;
    }

    pub(crate) fn status(&self) -> SpoolStatus {
        lock(&self.state).status
    }

    /// Adds whole lines. Returns once they are written, the file is failing, or the node ends.
    pub(crate) fn write(&self, lines: &[u8]) {
        let mut state = lock(&self.state);
        if state.status.is_failing && state.waiting_bytes + lines.len() > BACKLOG_BYTES_MAX {
            state.status.lost += count(lines);
            return;
        }
        state.lines.extend_from_slice(lines);
        state.waiting_bytes += lines.len();
        state.status.waiting += count(lines);
        self.changed.notify_all();
        let waits = |it: &mut State| it.waiting_bytes > 0 && !it.status.is_failing && !it.has_ended;
        let mut state = self.wait(state, WRITE_TIMEOUT, waits);
        if waits(&mut state) {
            state.status.is_failing = true;
            drop(state);
            tracing::error!(
                target: TARGET,
                "the file of alerts takes too long: packets go on, and alerts wait in memory"
            );
        }
    }

    /// Makes [`Spool::run`] return after a last write.
    pub(super) fn end(&self) {
        lock(&self.state).has_ended = true;
        self.changed.notify_all();
    }

    fn wait<'a>(
        &self,
        state: MutexGuard<'a, State>,
        timeout: Duration,
        waits: impl FnMut(&mut State) -> bool,
    ) -> MutexGuard<'a, State> {
        let waited = self.changed.wait_timeout_while(state, timeout, waits);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Writes the lines to their file. The first write has none, and shows whether the file opens.
    pub(super) fn run(&self, mut file: AlertFile) {
        let mut has_failed = false;
        loop {
            let mut state = lock(&self.state);
            let lines = core::mem::take(&mut state.lines);
            let has_ended = state.has_ended;
            drop(state);
            let outcome = file.append(&lines);
            let has_recovered = self.account(&lines, &outcome);
            let path = file.destination.path.display();
            match &outcome {
                Err(Failure { error, .. }) if !has_failed => tracing::error!(
                    target: TARGET,
                    %path,
                    "cannot write alerts, and tries again every second: {error}. Packets go on, \
                     and alerts wait in memory; free the disk, or name another `alerts-file`"
                ),
                Ok(()) if has_recovered => {
                    let lost = self.status().lost;
                    tracing::info!(target: TARGET, %path, lost, "alerts reach their file again");
                }
                _ => {}
            }
            has_failed = outcome.is_err();
            if has_ended {
                return;
            }
            self.wait_for_work(&mut file, has_failed);
        }
    }

    /// Notes the outcome of a write. Returns whether that ends a failure.
    fn account(&self, lines: &[u8], outcome: &Result<(), Failure>) -> bool {
        let bytes = outcome.as_ref().map_or_else(|it| it.written_bytes, |()| lines.len());
        let (written, left) = lines.split_at(bytes);
        let written_lines = count(written);
        let mut state = lock(&self.state);
        state.lines.splice(..0, left.iter().copied());
        state.waiting_bytes -= bytes;
        state.status.waiting -= written_lines;
        let was_failing = core::mem::replace(&mut state.status.is_failing, outcome.is_err());
        self.changed.notify_all();
        was_failing && outcome.is_ok()
    }

    fn wait_for_work(&self, file: &mut AlertFile, has_failed: bool) {
        let waits = |state: &mut State| !state.has_ended && (has_failed || state.lines.is_empty());
        let is_idle = waits(&mut self.wait(lock(&self.state), PAUSE, waits));
        if is_idle && !has_failed {
            file.rest();
            drop(self.changed.wait_while(lock(&self.state), waits));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::alerts::Destination;
    use rustix::fs::{CWD, Mode, mkfifoat};
    use std::io::Read as _;

    fn run(spool: &Spool, path: std::path::PathBuf) {
        spool.run(AlertFile::new(Destination { path, bytes_max: 0 }));
    }

    #[test]
    fn a_failing_file_holds_up_no_packet_and_gets_its_backlog_later() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool::default();
        let path = directory.path().join("later/eve");
        let half = "x".repeat(BACKLOG_BYTES_MAX / 2) + "\n";
        let status = std::thread::scope(|scope| {
            scope.spawn(|| run(&spool, path.clone()));
            for lines in ["a\nb\n", &half, &half, "c\n"] {
                spool.write(lines.as_bytes());
            }
            let status = spool.status();
            std::fs::create_dir(directory.path().join("later")).unwrap();
            spool.end();
            status
        });
        assert_eq!(status, SpoolStatus { is_failing: true, waiting: 4, lost: 1 });
        assert_eq!(spool.status(), SpoolStatus { is_failing: false, waiting: 0, lost: 1 });
        assert!(std::fs::read_to_string(path).unwrap() == format!("a\nb\n{half}c\n"));
    }

    #[test]
    fn a_file_that_hangs_counts_as_failing() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool::default();
        let path = directory.path().join("pipe");
        mkfifoat(CWD, &path, Mode::RWXU).unwrap();
        let mut text = String::new();
        let status = std::thread::scope(|scope| {
            scope.spawn(|| run(&spool, path.clone()));
            spool.write(b"a\n");
            let status = spool.status();
            spool.end();
            std::fs::File::open(&path).unwrap().read_to_string(&mut text).unwrap();
            status
        });
        assert!(status.is_failing && !spool.status().is_failing && text == "a\n");
    }
}
