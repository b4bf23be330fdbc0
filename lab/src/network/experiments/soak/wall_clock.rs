//! Moves the wall clock of one node's process with libfaketime. The machine's clock never changes.

use crate::network::error::LabError;
use crate::network::experiments::bgp::nodes::Metrics;
use crate::network::namespaces::Lab;
use crate::network::system_under_test::within;
use std::path::PathBuf;
use std::time::Duration;

/// The metric by which a node shows that its store has seen a jump.
const JUMPS: &str = "nearstate_nat_clock_jumps_total";
/// The library reads its file each second, and so does the node its clock.
const SEEN_WITHIN: Duration = Duration::from_secs(10);

pub(super) struct WallClock {
    node: u16,
    /// The file with the clock's offset.
    file: PathBuf,
    library: Option<PathBuf>,
}

impl WallClock {
    pub(super) fn new(lab: &Lab, node: u16) -> Result<Self, LabError> {
        let debian = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
        let places = [&debian, "/usr/lib64", "/usr/lib", "/usr/local/lib"].into_iter();
        let mut libraries = places.map(|it| PathBuf::from(it).join("faketime/libfaketimeMT.so.1"));
        let file = lab.write(&format!("nodes/n{node}.clock"), "+0\n")?;
        Ok(Self { node, file, library: libraries.find(|library| library.exists()) })
    }

    /// Returns the variables of the node's process, as arguments of `env`.
    pub(super) fn variables(&self) -> Vec<String> {
        let Some(library) = &self.library else { return Vec::new() };
        vec![
            format!("LD_PRELOAD={}", library.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}", self.file.display()),
            "FAKETIME_CACHE_DURATION=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
            "NO_FAKE_STAT=1".to_owned(),
        ]
    }

    /// Removes the names of the library's shared memory, which a killed process would leave.
    pub(super) fn unlink_memory_of(process: u32) {
        for name in ["faketime_shm", "sem.faketime_sem"] {
            // The files exist only with the library.
            let _ = std::fs::remove_file(format!("/dev/shm/{name}_{process}"));
        }
    }

    /// Fails if the machine lacks the library.
    pub(super) fn check_installed(&self) -> Result<(), LabError> {
        self.library.as_ref().map(drop).ok_or(LabError::Missing("libfaketime"))
    }

    /// Sets the clock's distance from the machine's, and waits until the node has seen the jump.
    pub(super) fn jump_to(&self, offset_s: i64) -> Result<(), LabError> {
        let jumps = || Metrics::read(self.node).map(|metrics| metrics.sum(JUMPS));
        let before = jumps()?;
        self.set(offset_s)?;
        within(SEEN_WITHIN, "a jump", || Ok(jumps()? > before)).or_else(|_| {
            self.set(0)?;
            let why = "the node does not see the jump; releases up to 0.3.0 bypass libfaketime";
            Err(LabError::Failed(why.to_owned()))
        })
    }

    /// Replaces the file in one step, because the library ends its process at half a line.
    fn set(&self, offset_s: i64) -> Result<(), LabError> {
        let next = self.file.with_extension("next");
        let written = std::fs::write(&next, format!("{offset_s:+}\n"));
        written.and_then(|()| std::fs::rename(&next, &self.file)).map_err(LabError::file(next))
    }
}
