//! Counts the allocations of the calling thread. The packet path must not allocate, while the
//! runtime's threads may do so during the measurement.

#![expect(unsafe_code, reason = "an allocator that counts can only be written so")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::backtrace::Backtrace;
use std::cell::Cell;

thread_local! {
    // The constants have no destructor, so reading them neither allocates nor registers anything.
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static IS_WATCHED: Cell<bool> = const { Cell::new(false) };
}

/// Returns the number of allocations of the calling thread since its start.
pub(crate) fn of_this_thread() -> u64 {
    ALLOCATIONS.get()
}

/// Does work that must not allocate, and returns its result with the number of its allocations.
/// Prints where the first one happens, because a rare allocation is hard to find again.
pub(crate) fn watched<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let before = ALLOCATIONS.get();
    IS_WATCHED.set(true);
    let result = work();
    IS_WATCHED.set(false);
    (result, ALLOCATIONS.get() - before)
}

struct Counting;

fn count() {
    let counted = ALLOCATIONS.get() + 1;
    if IS_WATCHED.replace(false) {
        eprintln!("the packet path allocates:\n{}", Backtrace::force_capture());
    }
    // The allocations of the backtrace do not count.
    ALLOCATIONS.set(counted);
}

// SAFETY: every call is passed unchanged to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller's contract is the system allocator's.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count();
        // SAFETY: as above.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;
