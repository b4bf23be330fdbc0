//! Follows the MTU, the carrier and the drop counters of an interface while the node runs.
//!
//! The kernel announces most changes at once. It announces a lost carrier up to a second late, and
//! counters never, so the watch also asks at intervals. Asking may block, so a thread of its own
//! does it. Packet threads only read atomics.

use crate::port::interface::Interface;
use crate::port::netlink::{Change, Report, Subscription};
use core::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use core::time::Duration;
use nearstate_store::host::clock;
use std::io;
use std::sync::{Arc, Weak};
use std::thread;

/// Interval between two questions about an interface.
const INTERVAL_MS: u64 = 400;

/// State of an interface at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkState {
    /// MTU of the interface, at most the longest packet that its link carries.
    pub(super) mtu: usize,
    /// Whether the interface is down or has no carrier.
    pub(super) is_down: bool,
    /// How often the link has returned or taken another way since the node started.
    pub(super) returns: u64,
}

/// What the watch tells the packet threads about an interface.
#[derive(Debug, Default)]
pub(super) struct SharedState {
    mtu: AtomicUsize,
    is_down: AtomicBool,
    returns: AtomicU64,
    is_removed: AtomicBool,
    /// Frames that were dropped before the node, since the last report.
    dropped: AtomicU64,
}

impl SharedState {
    pub(super) fn read(&self) -> LinkState {
        // A reader that sees a return also sees the link up.
        let returns = self.returns.load(Ordering::Acquire);
        let is_down = self.is_down.load(Ordering::Relaxed);
        LinkState { mtu: self.mtu.load(Ordering::Relaxed), is_down, returns }
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    /// Returns the number of frames that were dropped before the node since the last call.
    pub(super) fn take_dropped(&self) -> u64 {
        self.dropped.swap(0, Ordering::Relaxed)
    }
}

/// Whether an interface passes frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Up,
    NoCarrier,
    /// An operator or a program has set the interface down.
    Down,
}

/// What the kernel or a device says about an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reading {
    pub(super) mtu: usize,
    pub(super) condition: Condition,
    /// How often the carrier was lost so far. It reveals a loss between two readings.
    pub(super) carrier_losses: u32,
    /// Frames that were dropped before the node so far.
    pub(super) dropped: u64,
}

/// Those counters of an interface that count frames on their way to the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DropCounters {
    /// Frames that the card had no room for, and those that the driver or the kernel dropped.
    Received,
    /// Only frames that the card had no room for.
    Missed,
    /// Frames that the kernel could not send. The node is at the other end of a TAP interface.
    Sent,
}

impl DropCounters {
    const fn sum(self, report: &Report) -> u64 {
        match self {
            Self::Received => report.rx_missed.wrapping_add(report.rx_dropped),
            Self::Missed => report.rx_missed,
            Self::Sent => report.tx_dropped,
        }
    }
}

/// Where the state of an interface comes from.
pub(super) enum Source {
    /// The kernel reports the interface of this index.
    Kernel { index: u32, drops: DropCounters },
    /// A device outside the kernel. The function returns `None` if the device does not answer.
    #[cfg_attr(not(feature = "dpdk"), expect(dead_code, reason = "only DPDK has such devices"))]
    Device(Box<dyn FnMut() -> Option<Reading> + Send>),
}

/// An interface to watch.
pub(super) struct Watched {
    pub(super) name: String,
    /// The MTU when the interface was opened.
    pub(super) mtu: usize,
    /// Longest IP packet that the interface's kind of link carries.
    pub(super) mtu_max: usize,
    pub(super) source: Source,
}

impl Watched {
    pub(super) fn of_kernel(interface: &Interface, mtu_max: usize, drops: DropCounters) -> Self {
        let source = Source::Kernel { index: interface.index, drops };
        Self { name: interface.name.clone(), mtu: interface.mtu, mtu_max, source }
    }
}

/// Compares the readings of an interface, and logs and publishes the changes.
struct Follower {
    watched: Watched,
    last: Option<Reading>,
}

impl Follower {
    fn on_change(&mut self, change: &Change, shared: &SharedState) {
        let Source::Kernel { index, drops } = self.watched.source else { return };
        match change {
            Change::Report(report) if report.index == index => {
                let Report { mtu, carrier_losses, .. } = *report;
                let condition = match (report.is_up(), report.has_carrier()) {
                    (false, _) => Condition::Down,
                    (true, false) => Condition::NoCarrier,
                    (true, true) => Condition::Up,
                };
                let dropped = drops.sum(report);
                self.on_reading(Reading { mtu, condition, carrier_losses, dropped }, shared);
                if report.has_moved {
                    shared.returns.fetch_add(1, Ordering::Release);
                    let interface = &self.watched.name;
                    tracing::info!(interface, "the interface has another way into its network");
                }
            }
            Change::Removed(removed) if *removed == index => {
                shared.is_down.store(true, Ordering::Relaxed);
                shared.is_removed.store(true, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    fn on_reading(&mut self, now: Reading, shared: &SharedState) {
        let at_start = Reading { mtu: self.watched.mtu, condition: Condition::Up, ..now };
        let before = self.last.replace(now).unwrap_or(at_start);
        // Some drivers reset their counters when the interface goes down.
        shared.dropped.fetch_add(now.dropped.saturating_sub(before.dropped), Ordering::Relaxed);
        if now.mtu != before.mtu {
            shared.mtu.store(now.mtu.min(self.watched.mtu_max), Ordering::Relaxed);
            self.log_mtu(before.mtu, now.mtu);
        }
        let is_up = now.condition == Condition::Up;
        let was_interrupted = is_up && now.carrier_losses != before.carrier_losses;
        if now.condition != before.condition || was_interrupted {
            shared.is_down.store(!is_up, Ordering::Relaxed);
            shared.returns.fetch_add(is_up.into(), Ordering::Release);
            self.log_condition(before.condition, now.condition);
        }
    }

    fn log_mtu(&self, before: usize, mtu: usize) {
        let Watched { name: interface, mtu_max, .. } = &self.watched;
        if mtu <= *mtu_max {
            tracing::info!(interface, before, mtu, "the MTU of the interface has changed");
        } else {
            tracing::warn!(
                interface,
                mtu,
                "this kind of port carries packets of up to {mtu_max} bytes, and longer ones that \
                 arrive are lost: lower the MTU of the interface"
            );
        }
    }

    fn log_condition(&self, before: Condition, now: Condition) {
        let interface = &self.watched.name;
        match now {
            Condition::Up if before != now => tracing::info!(interface, "the interface is up"),
            Condition::Up => tracing::warn!(interface, "the interface lost its carrier briefly"),
            Condition::NoCarrier if before == Condition::Down => {
                tracing::info!(interface, "the interface was set up, and waits for its carrier");
            }
            Condition::NoCarrier => tracing::warn!(
                interface,
                "the interface has no carrier and passes no frames: check its cable and the other \
                 end"
            ),
            Condition::Down => {
                tracing::warn!(interface, "the interface is down and passes no frames");
            }
        }
    }
}

/// The watch of an interface.
struct LinkWatch {
    kernel: Subscription,
    follower: Follower,
}

impl LinkWatch {
    /// Asks about the interface. The kernel's answer arrives among its announcements.
    fn ask(&mut self, shared: &SharedState) -> io::Result<()> {
        match &mut self.follower.watched.source {
            Source::Kernel { index, .. } => self.kernel.ask(*index)?,
            Source::Device(read) => {
                read().into_iter().for_each(|reading| self.follower.on_reading(reading, shared));
            }
        }
        Ok(())
    }

    /// Takes all changes that have arrived.
    fn take_changes(&mut self, shared: &SharedState) {
        for change in self.kernel.take_changes() {
            self.follower.on_change(&change, shared);
        }
    }

    /// Watches until no packet thread uses the interface.
    fn run(mut self, shared: &Weak<SharedState>) {
        let mut next_question = clock::boot_now().plus_ms(INTERVAL_MS);
        loop {
            self.kernel.wait(Duration::from_nanos(next_question.since_ns(clock::boot_now())));
            let Some(shared) = shared.upgrade().filter(|it| !it.is_removed()) else { return };
            if clock::boot_now() >= next_question {
                next_question = clock::boot_now().plus_ms(INTERVAL_MS);
                // If the kernel has no memory for a question, the next one takes its place.
                let _ = self.ask(&shared);
            }
            self.take_changes(&shared);
        }
    }
}

/// Reads the state of an interface, and watches it until the result is dropped.
pub(super) fn start(watched: Watched) -> io::Result<Arc<SharedState>> {
    let mtu = watched.mtu.min(watched.mtu_max).into();
    let shared = Arc::new(SharedState { mtu, ..SharedState::default() });
    let follower = Follower { watched, last: None };
    let mut watch = LinkWatch { kernel: Subscription::open()?, follower };
    watch.ask(&shared)?;
    watch.take_changes(&shared);
    let weak = Arc::downgrade(&shared);
    thread::Builder::new().name("link-watch".into()).spawn(move || watch.run(&weak))?;
    Ok(shared)
}

#[cfg(test)]
mod tests {
    use super::Condition::{Down, NoCarrier, Up};
    use super::*;

    #[test]
    fn packet_threads_learn_each_change_of_an_interface() {
        let source = Source::Kernel { index: 1, drops: DropCounters::Received };
        let watched = Watched { name: "eth0".to_owned(), mtu: 1500, mtu_max: 3818, source };
        let mut follower = Follower { watched, last: None };
        let shared = SharedState { mtu: 1500.into(), ..SharedState::default() };
        let read = |mtu, condition, carrier_losses, dropped| Reading {
            mtu,
            condition,
            carrier_losses,
            dropped,
        };
        let state = |mtu, is_down, returns| LinkState { mtu, is_down, returns };
        for (what, reading, expected, dropped) in [
            ("counts from before the start", read(1500, Up, 3, 70), state(1500, false, 0), 0),
            ("a lower MTU", read(1400, Up, 3, 75), state(1400, false, 0), 5),
            ("an MTU beyond the link's", read(9000, Up, 3, 75), state(3818, false, 0), 0),
            ("no carrier", read(1500, NoCarrier, 4, 75), state(1500, true, 0), 0),
            ("down, with new counters", read(1500, Down, 4, 0), state(1500, true, 0), 0),
            ("up again", read(1500, Up, 4, 2), state(1500, false, 1), 2),
            ("a loss between two readings", read(1500, Up, 5, 2), state(1500, false, 2), 0),
            ("no change", read(1500, Up, 5, 2), state(1500, false, 2), 0),
        ] {
            follower.on_reading(reading, &shared);
            assert_eq!((shared.read(), shared.take_dropped()), (expected, dropped), "{what}");
        }
        let mut failover = Report::default();
        (failover.index, failover.mtu, failover.has_moved) = (1, 1500, true);
        follower.on_change(&Change::Report(failover), &shared);
        assert_eq!(shared.read().returns, 3);
        follower.on_change(&Change::Removed(2), &shared);
        assert!(!shared.is_removed());
        follower.on_change(&Change::Removed(1), &shared);
        assert!(shared.is_removed());
    }
}
