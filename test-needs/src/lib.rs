//! What tests need of the machine, and how a test reports that it was skipped.
//!
//! A test that lacks something returns early and passes, so it must report the skip here. Each
//! report is one line on standard error, even if the test runner hides the test's output.
//!
//! Two environment variables serve the gate (`.ci/run`). `NEARSTATE_SKIPPED` names a file to which
//! each report is appended. `NEARSTATE_HAS` lists the names ([`Need::name`]) of what the machine
//! has, separated by spaces. A test that lacks one of these fails.

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Something that a test needs and that not every machine has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Root rights, for namespaces and file systems.
    Root,
    /// The programs that `.ci/network-programs` installs.
    Programs,
    /// Reserved huge pages.
    HugePages,
    /// Control groups with a memory limit.
    ControlGroups,
    /// Captures of real traffic, which are not part of the project.
    Captures,
    /// The example programs, which `cargo test --workspace` builds.
    Examples,
    /// An RDMA card, as in the guest of `lab/rdma-guest`.
    RdmaCard,
    /// The project's git history with the commits of its releases.
    History,
    /// Linux 6.6 or later on x86-64, for the kernel path.
    Tcx,
}

impl Need {
    /// Name in `NEARSTATE_HAS` and in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Root => "root",
            Self::Programs => "programs",
            Self::HugePages => "huge-pages",
            Self::ControlGroups => "control-groups",
            Self::Captures => "captures",
            Self::Examples => "examples",
            Self::RdmaCard => "rdma-card",
            Self::History => "history",
            Self::Tcx => "tcx",
        }
    }
}

/// Returns the path of an example program. Reports the test as skipped if it is not built.
#[must_use]
pub fn example(name: &str) -> Option<std::path::PathBuf> {
    let test = std::env::current_exe().unwrap_or_default();
    // Cargo does not promise how deep a test is below the folder of its profile.
    let mut places = test.ancestors().map(|folder| folder.join("examples").join(name));
    let program = places.find(|program| program.is_file());
    if program.is_none() {
        skip(Need::Examples, format!("{name} is not built; `cargo test --workspace` builds it"));
    }
    program
}

/// Reports that the running test skips its checks, or some of them.
///
/// # Panics
/// If `NEARSTATE_HAS` lists what the test lacks, or the report cannot be written.
pub fn skip(need: Need, why: impl Display) {
    let has = std::env::var("NEARSTATE_HAS").unwrap_or_default();
    let thread = std::thread::current();
    let need = need.name();
    assert!(!has.split(' ').any(|has| has == need), "must run where there is {need}: {why}");
    let line = format!("skipped ({need}): {}: {why}\n", thread.name().unwrap_or("a test"));
    // The test runner hides the output of `eprint!` if the test passes.
    let _ = std::io::stderr().write_all(line.as_bytes());
    if let Some(path) = std::env::var_os("NEARSTATE_SKIPPED") {
        let file = OpenOptions::new().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the report is written");
    }
}

/// Whether the test runs as root. If not, the test is reported as skipped.
#[must_use]
pub fn root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip(Need::Root, "it must run as root");
    }
    is_root
}

/// Whether the machine can have a kernel path. If not, the test is reported as skipped.
#[must_use]
pub fn tcx() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let numbers: Vec<u32> = release.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    let is_there = cfg!(target_arch = "x86_64") && numbers[..] >= [6, 6][..];
    if !is_there {
        skip(Need::Tcx, "the kernel path needs Linux 6.6 on x86-64");
    }
    is_there
}

/// Whether these programs are installed. If not, the test is reported as skipped.
#[must_use]
pub fn programs(names: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there =
        |name: &&&str| std::env::split_paths(&path).any(|directory| directory.join(name).is_file());
    let missing = names.iter().find(|name| !is_there(name));
    if let Some(name) = missing {
        let why = format!("there is no `{name}`; .ci/network-programs installs it");
        skip(Need::Programs, why);
    }
    missing.is_none()
}

/// The path of a capture. `None` if the capture is missing. The test is then reported as skipped.
///
/// `NEARSTATE_TRACES` names the directory of captures. The default is `../shared/traces`, relative
/// to the project.
#[must_use]
pub fn capture(name: &str) -> Option<PathBuf> {
    let beside = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/traces");
    let directory = std::env::var_os("NEARSTATE_TRACES").map_or_else(beside, PathBuf::from);
    let path = directory.join(name);
    if !path.exists() {
        let why = format!("{} is missing; NEARSTATE_TRACES names its directory", path.display());
        skip(Need::Captures, why);
        return None;
    }
    Some(path)
}
