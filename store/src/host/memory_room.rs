//! Available memory of this process: what the machine has, and what its control groups allow (a
//! container, a service with `MemoryMax=`).
//!
//! A kernel that overcommits accepts any mapping, and kills the process when memory runs out. A
//! process therefore checks here for all the memory that it needs for its whole life. This module
//! reads `/proc` and the files of the control groups.

use super::region::RegionError;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Means "no limit" in control groups of version 2.
const NO_LIMIT: &str = "max";

/// Checks that the machine and its limits can provide this much memory. A caller that makes several
/// regions must check their sum first, because each alone might fit.
///
/// # Errors
/// If less memory is available.
pub fn require_memory(wanted: u64) -> Result<(), RegionError> {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    match available(&read) {
        Some(available) if wanted > available => {
            Err(RegionError::TooLittleMemory { wanted, available })
        }
        _ => Ok(()),
    }
}

/// Checks that this process can allocate this much private memory, also under its own limits
/// (`ulimit`, `LimitDATA=`).
///
/// # Errors
/// If less memory is available.
pub fn require_private_memory(wanted: u64) -> Result<(), RegionError> {
    require_memory(wanted)?;
    try_allocation(wanted as usize)
}

/// Allocates that many bytes in one piece and frees them. This finds a limit at start, because a
/// failed allocation later ends the process.
///
/// # Errors
/// If the allocation fails.
pub(crate) fn try_allocation(bytes: usize) -> Result<(), RegionError> {
    let mut all = Vec::<u8>::new();
    let reserved = all.try_reserve_exact(bytes);
    // Keeps the compiler from removing the allocation.
    core::hint::black_box(all.as_ptr());
    reserved.map_err(|_| {
        let path = format!("{bytes} bytes of memory for this process alone").into();
        RegionError::Io { action: "reserve", path, source: ErrorKind::OutOfMemory.into() }
    })
}

/// Number of available bytes; `None` if the system does not report it.
fn available(read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo"));
    let machine = machine.and_then(|text| field(&text, "MemAvailable:")?.checked_mul(1024));
    let groups = groups(read).into_iter().filter_map(|group| group.available_bytes(read));
    machine.into_iter().chain(groups).min()
}

/// The number after a name at the start of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The two versions of control groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// A control group that may limit this process's memory.
#[derive(Debug, PartialEq, Eq)]
struct Group {
    version: Version,
    directory: PathBuf,
}

impl Group {
    /// Bytes left below the group's limits; `None` if it has no limit.
    fn available_bytes(&self, read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
        let number = |name: &str| -> Option<u64> {
            let text = read(&self.directory.join(name))?;
            if text.trim() == NO_LIMIT { None } else { text.trim().parse().ok() }
        };
        let (limits, used, files): (&[&str], _, _) = match self.version {
            Version::One => (
                &["memory.limit_in_bytes"],
                "memory.usage_in_bytes",
                ["total_inactive_file ", "total_active_file "],
            ),
            // Above `memory.high` the kernel slows the process down until it can hardly run.
            Version::Two => (
                &["memory.max", "memory.high"],
                "memory.current",
                ["inactive_file ", "active_file "],
            ),
        };
        let limit = limits.iter().filter_map(|name| number(name)).min()?;
        let statistics = read(&self.directory.join("memory.stat")).unwrap_or_default();
        // The kernel drops cached file pages before it kills a process.
        let reclaimable: u64 = files.iter().filter_map(|name| field(&statistics, name)).sum();
        let used = number(used).unwrap_or(0).saturating_sub(reclaimable);
        Some(limit.saturating_sub(used))
    }
}

/// The control groups of this process and their parents, as far as they are visible.
fn groups(read: &impl Fn(&Path) -> Option<String>) -> Vec<Group> {
    let memberships = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let mounts = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    let mounts: Vec<Mount<'_>> = mounts.lines().filter_map(Mount::parse).collect();
    let mut groups = Vec::new();
    for line in memberships.lines() {
        // The fields are: hierarchy number, controllers, group.
        let mut words = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (words.next(), words.next()) else { continue };
        let version = match controllers {
            "" => Version::Two,
            names if names.split(',').any(|name| name == "memory") => Version::One,
            _ => continue,
        };
        let Some(mount) = mounts.iter().find(|mount| mount.version == version) else { continue };
        // A container may see only its own group, mounted as the root.
        let below = Path::new(group).strip_prefix(mount.root).unwrap_or(Path::new(""));
        for part in below.ancestors() {
            groups.push(Group { version, directory: mount.at.join(part) });
        }
    }
    groups
}

/// A mounted hierarchy of control groups that may limit memory.
struct Mount<'a> {
    version: Version,
    /// The group that is visible at the mount point.
    root: &'a str,
    at: &'a Path,
}

impl<'a> Mount<'a> {
    /// Parses a line of `/proc/self/mountinfo`.
    fn parse(line: &'a str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut mount = mount.split(' ').skip(3);
        let root = mount.next()?;
        let at = Path::new(mount.next()?);
        let mut file_system = file_system.split(' ');
        let version = match (file_system.next()?, file_system.next_back()?) {
            ("cgroup2", _) => Version::Two,
            ("cgroup", options) if options.split(',').any(|name| name == "memory") => Version::One,
            _ => return None,
        };
        Some(Self { version, root, at })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: (&str, &str) = ("/proc/meminfo", "MemTotal: 2000 kB\nMemAvailable:   1000 kB\n");
    const UNIFIED: &str =
        "32 23 0:29 / /sys/fs/cgroup rw,relatime - cgroup2 cgroup2 rw,nsdelegate\n";
    const DIVIDED: &str = "33 32 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                           36 32 0:33 / /sys/fs/cgroup/memory rw shared:9 - cgroup c rw,memory\n\
                           42 32 0:39 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";

    /// Available bytes on a machine with these files and 1000 KiB of memory.
    fn found(files: &[(&str, &str)]) -> Option<u64> {
        let read = |path: &Path| {
            let file = files.iter().chain([&MEMORY]).find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        };
        available(&read)
    }

    #[test]
    fn without_limits_all_memory_of_the_machine_is_available() {
        assert_eq!(found(&[]), Some(1_024_000));
        assert_eq!(found(&[("/proc/meminfo", "MemTotal: 1 kB")]), None);
        let own = "/sys/fs/cgroup/a/memory.max";
        let files = [("/proc/self/cgroup", "0::/a"), ("/proc/self/mountinfo", UNIFIED)];
        assert_eq!(found(&[&files[..], &[(own, "max\n")]].concat()), Some(1_024_000));
    }

    #[test]
    fn the_tightest_limit_of_a_group_and_its_parents_counts() {
        let files = [
            ("/proc/self/cgroup", "0::/system.slice/node.service\n"),
            ("/proc/self/mountinfo", UNIFIED),
            ("/sys/fs/cgroup/system.slice/node.service/memory.max", "900000\n"),
            ("/sys/fs/cgroup/system.slice/node.service/memory.current", "100000\n"),
            ("/sys/fs/cgroup/system.slice/memory.max", "700000\n"),
            ("/sys/fs/cgroup/system.slice/memory.current", "400000\n"),
            (
                "/sys/fs/cgroup/system.slice/memory.stat",
                "anon 5\ninactive_file 20000\nactive_file 10000\n",
            ),
        ];
        assert_eq!(found(&files), Some(330_000));
        assert_eq!(found(&files[..4]), Some(800_000));
        let high = ("/sys/fs/cgroup/system.slice/node.service/memory.high", "150000\n");
        assert_eq!(found(&[&files[..], &[high]].concat()), Some(50_000));
    }

    #[test]
    fn groups_of_version_1_are_found_by_their_controller() {
        let files = [
            ("/proc/self/cgroup", "9:name=systemd:/x\n4:cpu,memory:/docker/1\n1:cpu:/y\n0::/\n"),
            ("/proc/self/mountinfo", DIVIDED),
            ("/sys/fs/cgroup/memory/docker/1/memory.limit_in_bytes", "9223372036854771712\n"),
            ("/sys/fs/cgroup/memory/docker/memory.limit_in_bytes", "500000\n"),
            ("/sys/fs/cgroup/memory/docker/memory.usage_in_bytes", "200000\n"),
            ("/sys/fs/cgroup/memory/docker/memory.stat", "total_inactive_file 1000\n"),
        ];
        assert_eq!(found(&files), Some(301_000));
    }

    #[test]
    fn a_container_that_sees_only_its_own_group_has_the_limit_of_that_group() {
        let mount = DIVIDED.replace("0:33 / ", "0:33 /docker/1 ");
        let limit = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "500000\n");
        for group in ["4:memory:/docker/1\n", "4:memory:/\n"] {
            let files = [("/proc/self/cgroup", group), ("/proc/self/mountinfo", &mount), limit];
            assert_eq!(found(&files), Some(500_000), "{group}");
        }
    }
}
