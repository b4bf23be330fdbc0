//! Mappings of files that may use huge pages without any setting of the host.
//!
//! A table on ordinary pages costs a walk through the page tables for nearly each packet. In a
//! virtual machine that takes twice as long as the read itself. Most hosts turn transparent huge
//! pages off for /dev/shm. But since Linux 6.1 a process may ask for them page by page
//! (`MADV_COLLAPSE`), unless `transparent_hugepage/shmem_enabled` is `deny`.

#![allow(unsafe_code)]

use core::ffi::c_void;
use memmap2::{MmapOptions, MmapRaw};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::mm::{MapFlags, ProtFlags, mmap};
use std::fs::File;
use std::io;

/// Size of huge pages, as a power of two: 2 MiB.
pub(super) const HUGE_PAGE_BITS: u8 = 21;
pub(super) const HUGE_PAGE_BYTES: usize = 1 << HUGE_PAGE_BITS;
/// The advice to join pages now. The bindings have it only for some C libraries.
const MADV_COLLAPSE: i32 = 25;

/// Mapped memory, which may begin inside a larger reserved range of addresses.
#[derive(Debug)]
pub(super) struct Mapping {
    /// Unmaps the whole range when it is dropped.
    range: MmapRaw,
    start: *mut u8,
    len: usize,
}

// SAFETY: `start` points into `range`, which may be sent. This type never accesses the memory.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl From<MmapRaw> for Mapping {
    fn from(range: MmapRaw) -> Self {
        Self { start: range.as_mut_ptr(), len: range.len(), range }
    }
}

impl Mapping {
    /// Maps a file. A large one begins at a multiple of the size of huge pages, as they require.
    pub(super) fn of_file(file: &File, len: usize, is_writable: bool) -> io::Result<Self> {
        let spare = if len < HUGE_PAGE_BYTES { 0 } else { HUGE_PAGE_BYTES };
        // Read-only and shared, so that the range counts towards no limit of private memory.
        let range =
            MmapOptions::new().len(len + spare).no_reserve_swap().map_raw_read_only(file)?;
        let skipped = range.as_ptr().addr().wrapping_neg() % spare.max(1);
        let start = range.as_mut_ptr().wrapping_add(skipped);
        let access = if is_writable { ProtFlags::READ | ProtFlags::WRITE } else { ProtFlags::READ };
        // SAFETY: the new mapping replaces a part of `range`, to which no reference exists.
        unsafe { mmap(start.cast(), len, access, MapFlags::SHARED | MapFlags::FIXED, file, 0) }?;
        Ok(Self { range, start, len })
    }

    #[inline]
    pub(super) const fn as_ptr(&self) -> *const u8 {
        self.start
    }

    #[inline]
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Gives the kernel advice that changes no content.
    pub(super) fn advise(&self, advice: memmap2::Advice) -> io::Result<()> {
        self.range.advise_range(advice, self.start.addr() - self.range.as_ptr().addr(), self.len)
    }
}

/// Gives an empty file huge pages for its first `len` bytes, as far as the kernel has some. Returns
/// whether it got any.
pub(super) fn allocate_huge_pages(file: &File, len: usize) -> bool {
    let Ok(mapping) = Mapping::of_file(file, len, true) else { return false };
    let allocate = |page: &usize| {
        let first = page * HUGE_PAGE_BYTES;
        let last = (page + 1) * HUGE_PAGE_BYTES - 1;
        let start = mapping.start.wrapping_add(first).cast::<c_void>();
        // The kernel joins no empty range, and would have to copy a full one.
        fallocate(file, FallocateFlags::empty(), last as u64, 1).is_ok()
            // SAFETY: the range lies in the mapping, and the advice changes no content.
            && unsafe { libc::madvise(start, HUGE_PAGE_BYTES, MADV_COLLAPSE) } == 0
    };
    // After a few failures the others would fail too, each after a search for free memory.
    let mut failures = 0;
    let pages = (0..len / HUGE_PAGE_BYTES).map(|page| allocate(&page));
    let tried = pages.take_while(|is_huge| {
        failures += usize::from(!is_huge);
        failures <= FAILURES_MAX
    });
    tried.filter(|is_huge| *is_huge).count() > 0
}

/// Huge pages of a file that may be refused before the rest is not asked for.
const FAILURES_MAX: usize = 8;
