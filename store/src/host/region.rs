//! Shared and private memory mappings, accessed as words. Only this module touches raw memory.
//!
//! A region is anonymous memory or a named file that several processes map. It uses huge pages if
//! the system has reserved some (a file must then lie on a hugetlbfs, see `huge_pages`), else
//! transparent huge pages where the kernel allows them, else ordinary pages. The log names the kind
//! once for each region.
//!
//! All accesses are atomic. A process that writes at the same time, even a hostile one, can
//! therefore cause wrong values, but no undefined behaviour. Callers must check the values that
//! they read.
//!
//! A region never grows. Its space is reserved at creation, so that too little memory is an error
//! at start and not a signal later. A file must not be truncated while it is mapped; files have
//! mode 0600, so only the same user could do it.

#![allow(unsafe_code)]

use super::mapping::{HUGE_PAGE_BITS, HUGE_PAGE_BYTES, Mapping, allocate_huge_pages};
use super::own_files;
use super::region_file::{self, Removal};
use core::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use memmap2::{Advice, MmapOptions, MmapRaw};
use rustix::fs::FallocateFlags;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::{Path, PathBuf};
use thiserror::Error;

pub use super::memory_room::{require_memory, require_private_memory};

/// The largest region in bytes: 1 TiB.
pub const REGION_BYTES_MAX: usize = 1 << 40;
/// Size of a processor's cache line.
const LINE_BYTES: usize = 64;
/// `NEARSTOR`, little-endian.
pub(crate) const MAGIC: u64 = u64::from_le_bytes(*b"NEARSTOR");
/// Type of a hugetlbfs in the result of `statfs`.
const HUGETLBFS_MAGIC: u64 = 0x9584_58f6;

/// The kind of memory of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backing {
    /// Huge pages that the administrator reserved.
    HugePages,
    /// Ordinary pages that the kernel may join into huge ones.
    Transparent,
    /// Ordinary pages.
    Ordinary,
    /// A file on ordinary pages that other processes can map.
    SharedFile,
    /// A shared file on reserved huge pages: it lies on a hugetlbfs.
    SharedHugePages,
    /// A shared file on pages that the kernel may join into huge ones.
    SharedTransparent,
}

impl core::fmt::Display for Backing {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::HugePages => "huge pages",
            Self::Transparent => "transparent huge pages",
            Self::Ordinary => "ordinary pages",
            Self::SharedFile => "shared file on ordinary pages",
            Self::SharedHugePages => "shared file on huge pages",
            Self::SharedTransparent => "shared file on transparent huge pages",
        })
    }
}

/// Reasons why a region could not be created or opened.
#[derive(Debug, Error)]
pub enum RegionError {
    /// The size is zero, not a multiple of 8, or more than [`REGION_BYTES_MAX`].
    #[error("a region cannot have {0} bytes: use a multiple of 8 between 8 and {REGION_BYTES_MAX}")]
    Size(u64),
    /// The machine, or a limit of this process, does not allow that much memory.
    #[error(
        "too little memory for a region of {wanted} bytes, {available} are available: lower the \
         table's capacity, or give more memory to the machine, container or service"
    )]
    TooLittleMemory {
        /// Bytes asked for.
        wanted: u64,
        /// Bytes available according to the kernel.
        available: u64,
    },
    /// The file system of a shared region has no room for it.
    #[error(
        "no room for {wanted} bytes in {path}: lower the table's capacity, \
         free some space there, or choose another directory"
    )]
    NoSpace {
        /// The file.
        path: PathBuf,
        /// Bytes asked for.
        wanted: u64,
    },
    /// The file exists, and a running process uses it.
    #[error("{0} exists and a running process uses it: name another file, or stop that process")]
    Exists(PathBuf),
    /// The file exists and is not a region.
    #[error(
        "{0} exists and is not a file of this program, so it was not replaced: name another file, \
         or remove it"
    )]
    Foreign(PathBuf),
    /// The file does not exist, or does not exist yet.
    #[error("{0} does not exist: its owner has not started or has ended")]
    Missing(PathBuf),
    /// Another system call failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The attempted action.
        action: &'static str,
        /// The file, or a description of anonymous memory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

/// A memory mapping that is accessed as atomic words.
#[derive(Debug)]
pub struct Region {
    map: Mapping,
    /// Number of whole words in the mapping.
    word_count: usize,
    backing: Backing,
    writable: bool,
    path: Option<PathBuf>,
    /// The locked file, in the process that created the region and removes the file on drop.
    lock: Option<File>,
}

impl Region {
    /// Makes a region of zeroes for this process only.
    ///
    /// # Errors
    /// If the size is invalid or there is too little memory.
    pub fn anonymous(bytes: usize) -> Result<Self, RegionError> {
        check_size(bytes as u64)?;
        let io_error = |source| RegionError::Io {
            action: "map",
            path: PathBuf::from("anonymous memory"),
            source,
        };
        if let Some(map) = map_huge_pages(bytes) {
            return Ok(Self::new_logged(map, Backing::HugePages));
        }
        require_memory(bytes as u64)?;
        let map = MmapOptions::new().len(bytes).map_anon().map_err(io_error)?;
        let map = Mapping::from(MmapRaw::from(map));
        let joined = request_huge_pages(&map);
        populate_pages(&map);
        let backing = if joined { Backing::Transparent } else { Backing::Ordinary };
        Ok(Self::new_logged(map, backing))
    }

    /// Makes a writable region and logs its kind of memory.
    fn new_logged(map: Mapping, backing: Backing) -> Self {
        let region = Self::new(map, backing, true);
        tracing::info!(bytes = region.len_bytes(), %backing, "memory for a region");
        region
    }

    /// Creates a file of zeroes for a table, mode 0600, that other processes of this user can map.
    ///
    /// The file is locked while the region lives, and removed when the region is dropped. The file
    /// of a process that was killed is unlocked and gets replaced.
    ///
    /// # Errors
    /// If the size is invalid, another file has the name, or there is too little space.
    pub fn create_shared(path: &Path, bytes: usize) -> Result<Self, RegionError> {
        Self::create_marked(path, bytes, MAGIC)
    }

    /// Creates a shared region for other data than a table. `magic` identifies the kind of data.
    /// The caller writes it to the first word after the rest.
    ///
    /// # Errors
    /// As [`Region::create_shared`].
    pub fn create_marked(path: &Path, bytes: usize, magic: u64) -> Result<Self, RegionError> {
        check_size(bytes as u64)?;
        let file = region_file::create(path, magic)?;
        let on_huge_pages = is_on_huge_pages(&file);
        let bytes = if on_huge_pages { bytes.next_multiple_of(HUGE_PAGE_BYTES) } else { bytes };
        // Reserved huge pages do not count as available memory.
        let there = if on_huge_pages { Ok(()) } else { require_memory(bytes as u64) };
        let is_joined = there.is_ok() && !on_huge_pages && allocate_huge_pages(&file, bytes);
        let reserved = there.and_then(|()| reserve(&file, path, bytes as u64));
        let mapped = reserved.and_then(|()| map_file(&file, path, bytes, true));
        match mapped {
            Ok(map) => {
                let backing = shared_backing(&map, on_huge_pages);
                let backing = if is_joined { Backing::SharedTransparent } else { backing };
                populate_pages(&map);
                let mut region = Self::new_logged(map, backing);
                region.path = Some(path.to_owned());
                region.lock = Some(file);
                Ok(region)
            }
            Err(error) => {
                // The first error is the one to report.
                let _ = std::fs::remove_file(path);
                Err(error)
            }
        }
    }

    /// Maps memory that the kernel shares through a file descriptor, such as the rings of a socket.
    /// `at` is the offset that the kernel assigns to the memory.
    ///
    /// # Errors
    /// If the size is invalid, or the descriptor has no such memory.
    pub fn of_kernel(descriptor: BorrowedFd<'_>, at: u64, bytes: usize) -> io::Result<Self> {
        check_size(bytes as u64).map_err(io::Error::other)?;
        let mut options = MmapOptions::new();
        let map = options.offset(at).len(bytes).map_raw(descriptor.as_raw_fd())?;
        Ok(Self::new(map.into(), Backing::Ordinary, true))
    }

    /// Address of the mapping, for system calls only. It has no meaning in other processes.
    #[must_use]
    pub fn address(&self) -> u64 {
        self.map.as_ptr() as u64
    }

    /// Maps another process's region for reading and writing.
    ///
    /// # Errors
    /// If the file is missing, not accessible, or of an invalid size.
    pub fn open_shared(path: &Path) -> Result<Self, RegionError> {
        Self::open(path, true)
    }

    /// Maps another process's region for reading. Only loads are allowed: a store would end this
    /// process.
    ///
    /// # Errors
    /// If the file is missing, not accessible, or of an invalid size.
    pub fn open_read_only(path: &Path) -> Result<Self, RegionError> {
        Self::open(path, false)
    }

    fn open(path: &Path, writable: bool) -> Result<Self, RegionError> {
        let file =
            OpenOptions::new().read(true).write(writable).open(path).map_err(
                |source| match source.kind() {
                    io::ErrorKind::NotFound => RegionError::Missing(path.to_owned()),
                    _ => io_error("open", path, source),
                },
            )?;
        let bytes = file.metadata().map_err(|source| io_error("inspect", path, source))?.len();
        check_size(bytes)?;
        let map = map_file(&file, path, bytes as usize, writable)?;
        let backing = shared_backing(&map, is_on_huge_pages(&file));
        let mut region = Self::new(map, backing, writable);
        region.path = Some(path.to_owned());
        Ok(region)
    }

    /// Removes a table's file if the process that created it has ended. Returns whether the file is
    /// gone.
    pub fn remove_orphan(path: &Path) -> bool {
        region_file::remove(path, MAGIC) == Removal::Removed
    }

    fn new(map: Mapping, backing: Backing, writable: bool) -> Self {
        assert!(map.len() >= 8 && map.as_ptr().cast::<u64>().is_aligned());
        Self { word_count: map.len() / 8, map, backing, writable, path: None, lock: None }
    }

    /// The whole region as words. A read-only region allows only `load` with relaxed or acquire
    /// ordering.
    #[must_use]
    #[inline]
    pub fn words(&self) -> &[AtomicU64] {
        // SAFETY: the mapping lives as long as `self`, is aligned to a page (checked in `new`) and
        // holds this many whole words. This process and others access it through atomics only.
        unsafe { core::slice::from_raw_parts(self.map.as_ptr().cast(), self.word_count) }
    }

    /// The region as 32-bit halves of words: number `index` lies at byte `4 * index`. A place must
    /// be accessed either as words or as halves, never as both.
    ///
    /// # Panics
    /// If `index` is out of range.
    #[must_use]
    #[inline]
    pub fn half(&self, index: usize) -> &AtomicU32 {
        assert!(index < self.map.len() / 4, "half {index} lies outside the region");
        // SAFETY: as in `words`; the index is in range.
        unsafe { &*self.map.as_ptr().cast::<AtomicU32>().add(index) }
    }

    fn byte(&self, at: usize) -> &AtomicU8 {
        assert!(at < self.map.len(), "byte {at} lies outside the region");
        // SAFETY: as in `words`; a byte needs no alignment, and the index is in range.
        unsafe { &*self.map.as_ptr().cast::<AtomicU8>().add(at) }
    }

    /// Copies bytes into the region at byte offset `at`.
    ///
    /// The copy is not ordered towards other threads and processes: callers publish it with a
    /// release store of another word. It is fastest if `at` is a multiple of 8.
    ///
    /// # Panics
    /// If the bytes do not fit or the region is read-only.
    pub fn copy_in(&self, at: usize, from: &[u8]) {
        assert!(self.writable, "a read-only region cannot be written");
        self.check_range(at, from.len());
        let head = at.next_multiple_of(8).wrapping_sub(at).min(from.len());
        let (first, rest) = from.split_at(head);
        let (chunks, last) = rest.as_chunks::<8>();
        for (i, byte) in first.iter().enumerate() {
            self.byte(at + i).store(*byte, Ordering::Relaxed);
        }
        let word = (at + head) / 8;
        for (to, chunk) in self.words()[word.min(self.words().len())..].iter().zip(chunks) {
            to.store(u64::from_ne_bytes(*chunk), Ordering::Relaxed);
        }
        let tail = at + head + chunks.len() * 8;
        for (i, byte) in last.iter().enumerate() {
            self.byte(tail + i).store(*byte, Ordering::Relaxed);
        }
    }

    /// Copies bytes out of the region from byte offset `at`. Callers do this after an acquire load
    /// of the word that published the bytes. It is fastest if `at` is a multiple of 8.
    ///
    /// # Panics
    /// If the range exceeds the region.
    pub fn copy_out(&self, at: usize, to: &mut [u8]) {
        self.check_range(at, to.len());
        let head = at.next_multiple_of(8).wrapping_sub(at).min(to.len());
        let (first, rest) = to.split_at_mut(head);
        for (i, byte) in first.iter_mut().enumerate() {
            *byte = self.byte(at + i).load(Ordering::Relaxed);
        }
        let word = (at + head) / 8;
        let (chunks, last) = rest.as_chunks_mut::<8>();
        for (from, chunk) in self.words()[word.min(self.words().len())..].iter().zip(&mut *chunks) {
            *chunk = from.load(Ordering::Relaxed).to_ne_bytes();
        }
        let tail = at + head + chunks.len() * 8;
        for (i, byte) in last.iter_mut().enumerate() {
            *byte = self.byte(tail + i).load(Ordering::Relaxed);
        }
    }

    fn check_range(&self, at: usize, len: usize) {
        let end = at.checked_add(len);
        assert!(
            end.is_some_and(|end| end <= self.map.len()),
            "{len} bytes at {at} do not lie inside a region of {} bytes",
            self.map.len()
        );
    }

    /// Prefetches the cache line of word `word`. Does nothing if the index is out of range.
    #[inline]
    pub fn prefetch(&self, word: usize) {
        prefetch_address(self.map.as_ptr().wrapping_add(word.wrapping_mul(8)));
    }

    /// Number of mapped bytes, at least the requested number.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.map.len()
    }

    /// The kind of memory of this mapping.
    #[must_use]
    pub const fn backing(&self) -> Backing {
        self.backing
    }

    /// Whether this mapping is writable.
    #[must_use]
    pub const fn is_writable(&self) -> bool {
        self.writable
    }

    /// The path of a shared region's file.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        // Another file may have the name by now. That one stays.
        if let (Some(file), Some(path)) = (&self.lock, &self.path)
            && own_files::is_at(file, path)
        {
            // If the removal fails, the next process that starts removes the file.
            let _ = std::fs::remove_file(path);
        }
    }
}

fn reserve(file: &File, path: &Path, wanted: u64) -> Result<(), RegionError> {
    use rustix::io::Errno;
    let reserved = rustix::fs::fallocate(file, FallocateFlags::empty(), 0, wanted);
    reserved.map_err(|errno| match errno {
        Errno::NOSPC | Errno::FBIG => RegionError::NoSpace { path: path.to_owned(), wanted },
        other => io_error("reserve space for", path, other.into()),
    })
}

pub(crate) fn io_error(action: &'static str, path: &Path, source: io::Error) -> RegionError {
    RegionError::Io { action, path: path.to_owned(), source }
}

/// Prefetches the cache line of a word.
#[inline]
pub(crate) fn prefetch_word(word: &AtomicU64) {
    prefetch_address(word.as_ptr().cast());
}

/// Prefetches the first of these bytes.
#[inline]
pub fn prefetch_bytes(bytes: &[u8]) {
    prefetch_address(bytes.as_ptr());
}

#[doc(hidden)]
pub use prefetch_bytes as draw_bytes_near;

/// Prefetches all cache lines of a value.
#[inline]
pub fn prefetch_value<T>(value: &T) {
    let first = core::ptr::from_ref(value).cast::<u8>();
    // The last byte may lie in one more line than the length suggests.
    let lines = (0..size_of::<T>()).step_by(LINE_BYTES);
    lines
        .chain(size_of::<T>().checked_sub(1))
        .for_each(|at| prefetch_address(first.wrapping_add(at)));
}

#[inline]
fn prefetch_address(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    {
        use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch is a hint. It neither faults nor changes anything, whatever the
        // address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

fn check_size(bytes: u64) -> Result<(), RegionError> {
    if bytes < 8 || !bytes.is_multiple_of(8) || bytes > REGION_BYTES_MAX as u64 {
        return Err(RegionError::Size(bytes));
    }
    Ok(())
}

/// Whether a file lies on a hugetlbfs, where all pages are huge.
fn is_on_huge_pages(file: &File) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|found| found.f_type as u64 == HUGETLBFS_MAGIC)
}

fn shared_backing(map: &Mapping, on_huge_pages: bool) -> Backing {
    match on_huge_pages {
        true => Backing::SharedHugePages,
        false if request_huge_pages(map) => Backing::SharedTransparent,
        false => Backing::SharedFile,
    }
}

/// Asks the kernel to join the pages of a mapping into huge ones. Returns whether the system's
/// settings allow it, because the call itself succeeds in either case.
fn request_huge_pages(map: &Mapping) -> bool {
    if map.len() < HUGE_PAGE_BYTES || map.advise(Advice::HugePage).is_err() {
        return false;
    }
    // The kernel walks all pages of each mapping that it describes. Small reads spare it the
    // mappings after this one, which is among the first because it is new.
    let smaps = File::open("/proc/self/smaps").map(|file| io::BufReader::with_capacity(256, file));
    smaps.is_ok_and(|smaps| is_huge_page_eligible(smaps, map.as_ptr() as u64))
}

/// Reads from `/proc/self/smaps` whether the mapping at an address may use huge pages.
fn is_huge_page_eligible(smaps: impl io::BufRead, address: u64) -> bool {
    let holds_address = |line: &str| {
        let range = line.split_once(' ')?.0.split_once('-')?;
        let first = u64::from_str_radix(range.0, 16).ok()?;
        Some(first <= address && address < u64::from_str_radix(range.1, 16).ok()?)
    };
    let lines = smaps.lines().map_while(Result::ok);
    let mut lines = lines.skip_while(|line| holds_address(line) != Some(true));
    lines.find_map(|line| Some(line.strip_prefix("THPeligible:")?.trim() == "1")) == Some(true)
}

/// Maps anonymous memory on reserved huge pages, if there are enough for that many bytes.
///
/// All pages are populated at once. In a container without a right to huge pages, the kernel
/// accepts the mapping all the same, and would end the process at its first write. Linux before
/// 5.14 cannot populate pages; regions get other pages there.
fn map_huge_pages(bytes: usize) -> Option<Mapping> {
    // Less than one huge page gains nothing.
    if bytes < HUGE_PAGE_BYTES {
        return None;
    }
    let length = bytes.next_multiple_of(HUGE_PAGE_BYTES);
    let map = MmapOptions::new().len(length).huge(Some(HUGE_PAGE_BITS)).map_anon().ok()?;
    let map = Mapping::from(MmapRaw::from(map));
    let populated = map.advise(Advice::PopulateWrite);
    populated.inspect_err(|error| tracing::debug!(%error, "no huge pages for a region")).ok()?;
    Some(map)
}

/// Populates all pages of a mapping. Otherwise the first write to each page would zero it in the
/// middle of a commit. The memory is reserved, so a kernel without this feature only costs time.
fn populate_pages(map: &Mapping) {
    if let Err(error) = map.advise(Advice::PopulateWrite) {
        tracing::debug!(%error, "cannot populate the pages of a region in advance");
    }
}

fn map_file(
    file: &File,
    path: &Path,
    bytes: usize,
    writable: bool,
) -> Result<Mapping, RegionError> {
    // The kernel aligns the files of a hugetlbfs, and a longer mapping would enlarge them.
    let map = match (is_on_huge_pages(file), writable) {
        (true, true) => MmapOptions::new().len(bytes).map_raw(file).map(Mapping::from),
        (true, false) => MmapOptions::new().len(bytes).map_raw_read_only(file).map(Mapping::from),
        (false, _) => Mapping::of_file(file, bytes, writable),
    };
    map.map_err(|source| io_error("map", path, source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_memory_is_zero_and_holds_what_is_written() {
        let region = Region::anonymous(4096).unwrap();
        assert!(region.words().iter().all(|word| word.load(Ordering::Relaxed) == 0));
        region.words()[511].store(7, Ordering::Relaxed);
        assert_eq!(
            region.half(1022).load(Ordering::Relaxed),
            if cfg!(target_endian = "little") { 7 } else { 0 }
        );
        assert_eq!(region.words().len(), 512);
    }

    #[test]
    fn copies_fit_at_any_offset_and_length() {
        let region = Region::anonymous(64).unwrap();
        for at in 0..64 {
            for len in 0..=64 - at {
                region.copy_in(0, &[0xee; 64]);
                let bytes: Vec<u8> = (1..=len as u8).collect();
                region.copy_in(at, &bytes);
                let mut all = [0; 64];
                region.copy_out(0, &mut all);
                let mut expected = [0xee; 64];
                expected[at..at + len].copy_from_slice(&bytes);
                assert_eq!(all, expected, "{len} bytes in at {at}");
                let mut back = vec![0; len];
                region.copy_out(at, &mut back);
                assert_eq!(back, bytes, "{len} bytes out at {at}");
            }
        }
    }

    #[test]
    #[should_panic(expected = "do not lie inside")]
    fn a_copy_beyond_the_end_panics() {
        Region::anonymous(64).unwrap().copy_in(60, &[0; 5]);
    }

    #[test]
    fn other_mappings_see_a_shared_region_and_its_creator_removes_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("region");
        let made = Region::create_shared(&path, 8192).unwrap();
        assert!(matches!(Region::create_shared(&path, 8192), Err(RegionError::Exists(_))));
        let orphan = path.with_extension("orphan");
        std::fs::write(&orphan, MAGIC.to_ne_bytes()).unwrap();
        assert_eq!(Region::create_shared(&orphan, 8192).unwrap().len_bytes(), 8192);
        let reader = Region::open_read_only(&path).unwrap();
        let writer = Region::open_shared(&path).unwrap();
        made.words()[3].store(33, Ordering::Release);
        writer.copy_in(100, b"abc");
        assert_eq!(reader.words()[3].load(Ordering::Acquire), 33);
        let mut bytes = [0; 3];
        reader.copy_out(100, &mut bytes);
        assert_eq!(&bytes, b"abc");
        assert_eq!((reader.backing(), reader.len_bytes()), (Backing::SharedFile, 8192));
        drop(writer);
        assert!(path.exists(), "only the creator removes the file");
        drop(made);
        assert!(!path.exists());
        assert!(matches!(Region::open_shared(&path), Err(RegionError::Missing(_))));
    }

    /// A child process tries, and the kernel ends it.
    #[test]
    fn a_read_only_mapping_cannot_be_written() {
        const PATH: &str = "NEARSTATE_TEST_WRITES_TO";
        if let Some(path) = std::env::var_os(PATH) {
            let reader = Region::open_read_only(Path::new(&path)).unwrap();
            println!("\nreads {}", reader.words()[3].load(Ordering::Acquire));
            reader.words()[3].store(1, Ordering::Release);
            return println!("\nhas written");
        }
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("region");
        let made = Region::create_shared(&path, 4096).unwrap();
        made.words()[3].store(33, Ordering::Release);
        let child = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["host::region::tests::a_read_only_mapping_cannot_be_written", "--exact"])
            .arg("--nocapture")
            .env(PATH, &path)
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&child.stdout);
        assert!(said.contains("reads 33") && !said.contains("has written"), "{said}");
        assert!(!child.status.success());
        assert_eq!(made.words()[3].load(Ordering::Acquire), 33);
    }

    #[test]
    fn impossible_sizes_and_too_little_memory_are_errors_at_start() {
        for bytes in [0, 7, 12, REGION_BYTES_MAX + 8] {
            assert!(matches!(Region::anonymous(bytes), Err(RegionError::Size(_))), "{bytes}");
        }
        let too_much = Region::anonymous(REGION_BYTES_MAX);
        assert!(matches!(too_much, Err(RegionError::TooLittleMemory { .. })), "{too_much:?}");
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("odd");
        std::fs::write(&path, [0; 12]).unwrap();
        assert!(matches!(Region::open_read_only(&path), Err(RegionError::Size(12))));
        let path = dir.path().join("large");
        assert!(Region::create_shared(&path, REGION_BYTES_MAX).is_err());
        assert!(!path.exists());
    }

    #[test]
    fn large_shared_regions_are_aligned_for_huge_pages_in_every_process() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = directory.path().join("table");
        let bytes = 2 * HUGE_PAGE_BYTES + 8;
        let owner = Region::create_shared(&path, bytes).unwrap();
        let reader = Region::open_read_only(&path).unwrap();
        assert!(reader.words().iter().all(|word| word.load(Ordering::Relaxed) == 0));
        owner.words()[bytes / 8 - 1].store(7, Ordering::Relaxed);
        for region in [&owner, &reader] {
            assert_eq!((region.address() % HUGE_PAGE_BYTES as u64, region.len_bytes()), (0, bytes));
            assert_eq!(region.words()[bytes / 8 - 1].load(Ordering::Relaxed), 7);
        }
    }

    #[test]
    fn huge_pages_are_reported_only_where_the_kernel_allows_them() {
        let smaps: &[u8] = b"7f00-7f10 rw-p 00000000 00:00 0\nTHPeligible:           0\n\
                     8000-9000 rw-p 00000000 00:00 0 [heap]\nSize: 4 kB\nTHPeligible:    1\n";
        assert!(is_huge_page_eligible(smaps, 0x8000) && is_huge_page_eligible(smaps, 0x8fff));
        assert!(!is_huge_page_eligible(smaps, 0x7f08));
        assert!(!is_huge_page_eligible(smaps, 0x9000));
        assert!(!is_huge_page_eligible(io::empty(), 0x8000));
        let region = Region::anonymous(4096).unwrap();
        assert_eq!(region.backing(), Backing::Ordinary, "less than a huge page");
        let region = Region::anonymous(3 * HUGE_PAGE_BYTES).unwrap();
        assert!(matches!(
            region.backing(),
            Backing::HugePages | Backing::Transparent | Backing::Ordinary
        ));
        assert!(region.words().iter().all(|word| word.load(Ordering::Relaxed) == 0));
    }
}
