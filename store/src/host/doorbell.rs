//! A doorbell wakes a thread, in this process or another, that waits for work in shared memory.
//!
//! It consists of two 32-bit words: the number of rings and the number of waiters. Ringing needs a
//! system call only while a thread waits. If the consumer polls its queue, a ring costs the
//! producer one atomic increment.
//!
//! No ring is lost. The waiter first registers itself and then reads the ring count. The ringer
//! first raises the ring count and then reads the number of waiters. Both orders are sequentially
//! consistent, so at least one of the two sees the other. The kernel compares the count once more
//! before it suspends the waiter. A waiter that was killed stays registered; each later ring then
//! costs a system call, and nothing else.
//!
//! A waiter that also sleeps on file descriptors, such as sockets, needs a doorbell with an event
//! descriptor ([`Doorbell::with_event`]). Such a doorbell works within one process only.
//!
//! A doorbell carries no data and orders no memory accesses: queues publish their own words first.

use super::region::{Region, RegionError};
use core::sync::atomic::{AtomicU32, Ordering};
use core::time::Duration;
use rustix::event::{EventfdFlags, eventfd};
use rustix::thread::futex;
use rustix::time::Timespec;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

/// Number of 32-bit halves of a region that a doorbell uses.
pub const DOORBELL_HALVES: usize = 2;

/// Wakes a thread that waits for work in shared memory. Clones are the same doorbell.
#[derive(Clone, Debug)]
pub struct Doorbell {
    region: Arc<Region>,
    /// Index of the half that counts rings; the next half counts waiters.
    at: usize,
    /// Becomes readable after a ring, if a thread was waiting.
    event: Option<Arc<OwnedFd>>,
}

impl Doorbell {
    /// Makes a doorbell for the threads of this process.
    ///
    /// # Errors
    /// If there is no memory for it.
    pub fn new() -> Result<Self, RegionError> {
        Ok(Self::in_region(Arc::new(Region::anonymous(DOORBELL_HALVES * 4)?), 0))
    }

    /// Makes a doorbell for waiters that sleep in [`Doorbell::wait_by`] only.
    ///
    /// # Errors
    /// If there is no memory or no file descriptor for it.
    pub fn with_event() -> io::Result<Self> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let bell = Self::new().map_err(io::Error::other)?;
        Ok(Self { event: Some(Arc::new(event)), ..bell })
    }

    /// Uses half `half_index` of a region and the next one. All processes that map the region share
    /// the doorbell.
    ///
    /// # Panics
    /// If the region has no such halves or is read-only.
    #[must_use]
    pub fn in_region(region: Arc<Region>, half_index: usize) -> Self {
        assert!(region.is_writable(), "waiters register in the region, so it must be writable");
        assert!(
            half_index
                .checked_add(DOORBELL_HALVES)
                .is_some_and(|end| end <= region.len_bytes() / 4),
            "a doorbell at half {half_index} lies outside the region"
        );
        Self { region, at: half_index, event: None }
    }

    fn rings(&self) -> &AtomicU32 {
        self.region.half(self.at)
    }

    fn waiters(&self) -> &AtomicU32 {
        self.region.half(self.at + 1)
    }

    /// Number of rings so far (wraps). Read it before you check for work, and pass it to
    /// [`Doorbell::wait`] if there was none.
    #[inline]
    #[must_use]
    pub fn count(&self) -> u32 {
        self.rings().load(Ordering::SeqCst)
    }

    /// Wakes all waiting threads.
    pub fn ring(&self) {
        self.rings().fetch_add(1, Ordering::SeqCst);
        if self.waiters().load(Ordering::SeqCst) != 0 {
            match &self.event {
                // Fails only after 2^64 rings that no thread read.
                Some(event) => drop(rustix::io::write(event, &1_u64.to_ne_bytes())),
                // Not private, because the waiter may be in another process. Cannot fail on a
                // mapped word.
                None => drop(futex::wake(self.rings(), futex::Flags::empty(), i32::MAX as u32)),
            }
        }
    }

    /// Sleeps until the next ring, the timeout or a signal. Returns at once if the doorbell has
    /// rung since `seen` was read. Returns the ring count; callers check for work in any case.
    pub fn wait(&self, seen: u32, timeout: Duration) -> u32 {
        if self.count() != seen || timeout.is_zero() {
            return self.count();
        }
        self.waiters().fetch_add(1, Ordering::SeqCst);
        if self.count() == seen {
            let timeout = Timespec::try_from(timeout).ok();
            // In every case (woken, already rung, timeout, signal) the caller checks for work
            // again.
            let _ = futex::wait(self.rings(), futex::Flags::empty(), seen, timeout.as_ref());
        }
        self.waiters().fetch_sub(1, Ordering::SeqCst);
        self.count()
    }

    /// Sleeps by calling `sleep`, which should return once its file descriptor is readable, and may
    /// return earlier. Does not call `sleep` if the doorbell has rung since `seen` was read.
    /// Returns the ring count.
    ///
    /// # Panics
    /// If the doorbell has no event descriptor.
    pub fn wait_by(&self, seen: u32, sleep: impl FnOnce(BorrowedFd<'_>)) -> u32 {
        let event = self.event.as_ref().expect("made by `with_event`");
        self.waiters().fetch_add(1, Ordering::SeqCst);
        if self.count() == seen {
            sleep(event.as_fd());
        }
        self.waiters().fetch_sub(1, Ordering::SeqCst);
        if self.count() != seen {
            // A late ringer may write after this read. The next sleep then ends early.
            let _ = rustix::io::read(event, &mut [0; 8]);
        }
        self.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, poll};

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_ring_since_the_count_was_read_ends_the_next_wait() {
        let bell = Doorbell::new().unwrap();
        let seen = bell.count();
        bell.ring();
        assert_eq!(bell.wait(seen, LONG), seen + 1);
        assert_eq!(bell.waiters().load(Ordering::SeqCst), 0);
    }

    #[test]
    fn waiting_ends_with_its_timeout() {
        let bell = Doorbell::new().unwrap();
        assert_eq!(bell.wait(bell.count(), Duration::from_millis(1)), 0);
        assert_eq!(bell.waiters().load(Ordering::SeqCst), 0);
    }

    #[test]
    fn a_waiter_that_sleeps_on_descriptors_is_woken_by_every_ring() {
        let sleep = |rung: BorrowedFd<'_>| {
            let long = Timespec::try_from(LONG).unwrap();
            poll(&mut [PollFd::from_borrowed_fd(rung, PollFlags::IN)], Some(&long)).unwrap();
        };
        let ping = Doorbell::with_event().unwrap();
        let pong = Doorbell::with_event().unwrap();
        let their_ping = ping.clone();
        let their_pong = pong.clone();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for turn in 0..2000 {
                    while their_ping.wait_by(turn, sleep) == turn {}
                    their_pong.ring();
                }
            });
            for turn in 0..2000 {
                ping.ring();
                while pong.wait_by(turn, sleep) == turn {}
            }
        });
        assert_eq!((ping.count(), pong.count()), (2000, 2000));
        ping.wait_by(1999, |_| panic!("it has rung since"));
    }

    #[test]
    fn a_doorbell_in_a_shared_file_wakes_waiters_of_both_mappings() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bells");
        let ours = Arc::new(Region::create_shared(&path, 16).unwrap());
        let theirs = Arc::new(Region::open_shared(&path).unwrap());
        let ping = Doorbell::in_region(ours.clone(), 0);
        let pong = Doorbell::in_region(ours, 2);
        let their_ping = Doorbell::in_region(theirs.clone(), 0);
        let their_pong = Doorbell::in_region(theirs, 2);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for turn in 0..2000 {
                    while their_ping.wait(turn, LONG) == turn {}
                    their_pong.ring();
                }
            });
            for turn in 0..2000 {
                ping.ring();
                while pong.wait(turn, LONG) == turn {}
            }
        });
        assert_eq!((ping.count(), pong.count()), (2000, 2000));
    }
}
