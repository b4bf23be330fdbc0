//! Finds directories for files on huge pages: mounted hugetlbfs file systems, and their free pages.
//!
//! This module only reads. Other processes can map the files that are made there.

use rustix::fs::{Access, access};
use std::path::{Path, PathBuf};

/// The system's pool of pages of 2 MiB. Other sizes are not used.
const POOL: &str = "/sys/kernel/mm/hugepages/hugepages-2048kB";
const PAGE_BYTES: u64 = 2 << 20;

/// Bytes on huge pages that are neither in use nor promised to a process.
#[must_use]
pub fn free_bytes() -> u64 {
    let number = |name: &str| -> Option<u64> {
        std::fs::read_to_string(Path::new(POOL).join(name)).ok()?.trim().parse().ok()
    };
    let free = number("free_hugepages").unwrap_or(0);
    free.saturating_sub(number("resv_hugepages").unwrap_or(0)) * PAGE_BYTES
}

/// File systems of huge pages that this process may write to. Most systems have none.
#[must_use]
pub fn directories() -> Vec<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let may_write = |path: &PathBuf| access(path, Access::WRITE_OK | Access::EXEC_OK).is_ok();
    mounts.lines().filter_map(mounted).filter(may_write).collect()
}

/// Parses a line of `/proc/self/mounts`. Returns the path of a hugetlbfs with pages of 2 MiB.
fn mounted(line: &str) -> Option<PathBuf> {
    let mut words = line.split(' ').skip(1);
    let path = words.next()?;
    let kind = words.next()?;
    let options = words.next()?;
    let is_there = kind == "hugetlbfs" && options.split(',').any(|option| option == "pagesize=2M");
    // Paths with spaces are escaped there. Such mounts are ignored.
    (is_there && !path.contains('\\')).then(|| path.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_file_systems_of_pages_of_this_size_are_found() {
        let lines = [
            ("hugetlbfs /dev/hugepages hugetlbfs rw,relatime,pagesize=2M 0 0", true),
            ("none /mnt/large hugetlbfs rw,relatime,pagesize=1024M 0 0", false),
            ("tmpfs /dev/shm tmpfs rw,relatime,size=24683768k 0 0", false),
            ("none /mnt/two\\040words hugetlbfs rw,pagesize=2M 0 0", false),
            ("", false),
        ];
        for (line, is_found) in lines {
            assert_eq!(mounted(line).is_some(), is_found, "{line}");
        }
        assert_eq!(mounted(lines[0].0).unwrap(), Path::new("/dev/hugepages"));
    }
}
