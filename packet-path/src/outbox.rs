//! Carries alerts from one pipe to the node's writer, and tells the pipe which ones are written.
//!
//! **Invariant:** A ticket counts as written only after the writer has confirmed its alert and all
//! earlier ones. Test: `tickets_wait_for_the_writer`.
//!
//! Without a writer each alert counts as written at once, and the outbox keeps the newest ones.

use crate::counters::Counters;
use core::sync::atomic::{AtomicU64, Ordering};
use crossbeam::queue::ArrayQueue;
use nearstate_inspect::Alert;
use nearstate_store::Doorbell;
use std::sync::OnceLock;

/// Most alerts of a pipe that wait for their reader.
pub(crate) const ALERTS_MAX: usize = 1024;

/// The place of an alert among those of its pipe. A later alert has a higher ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// The alerts of one pipe. Only that pipe offers alerts, and only one thread takes them.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Outbox {
    /// A chain that raises no alerts needs no memory for them.
    queue: OnceLock<ArrayQueue<Alert>>,
    writer: OnceLock<Doorbell>,
    offered: AtomicU64,
    written: AtomicU64,
    /// Times that the queue was full.
    pub overflows: AtomicU64,
}

impl Outbox {
    /// Allocates the queue, so that the first alert does not.
    pub(crate) fn open(&self) -> &ArrayQueue<Alert> {
        self.queue.get_or_init(|| ArrayQueue::new(ALERTS_MAX))
    }

    /// Makes alerts wait for the writer that sleeps at this bell. The pipe must not run yet.
    pub fn attach(&self, writer: Doorbell) {
        self.writer.get_or_init(|| writer);
    }

    /// Queues an alert and wakes the writer. Returns `None` if the writer has left no room.
    pub fn offer(&self, alert: Alert) -> Option<Ticket> {
        let queue = self.open();
        let writer = self.writer.get();
        if let Err(alert) = queue.push(alert) {
            self.overflows.fetch_add(1, Ordering::Relaxed);
            if writer.is_some() {
                return None;
            }
            queue.force_push(alert);
        }
        writer.inspect(|bell| bell.ring());
        Some(Ticket(self.offered.fetch_add(1, Ordering::Relaxed)))
    }

    /// Whether the end of this process can no longer lose the alert, or any earlier one.
    #[inline]
    pub fn is_written(&self, ticket: Ticket) -> bool {
        self.writer.get().is_none() || ticket.0 < self.written.load(Ordering::Acquire)
    }

    /// Takes the alerts that wait now, the oldest first.
    pub fn take(&self) -> impl Iterator<Item = Alert> + '_ {
        let queue = self.queue.get().into_iter();
        queue.flat_map(|queue| (0..queue.len()).map_while(|_| queue.pop()))
    }

    /// Marks the next taken alerts as written. The caller then wakes the pipe.
    pub fn confirm(&self, count: usize) {
        self.written.fetch_add(count as u64, Ordering::Release);
    }
}

impl Counters {
    /// Takes the alerts of a pipe outside a node, the oldest first. It keeps the newest 1,024.
    #[must_use]
    pub fn take_alerts(&self) -> Vec<Alert> {
        let outbox = &self.functions.alerts;
        if outbox.writer.get().is_some() { Vec::new() } else { outbox.take().collect() }
    }
}

/// Returns an alert with this id, of the rule with this number, for tests.
#[doc(hidden)]
#[inline]
#[doc(hidden)]
pub fn sample(id: u64, sid: u32) -> Alert {
    use nearstate_inspect::{Direction, Header, Packet, RuleInfo};
    let mut rule = RuleInfo::default();
    rule.sid = sid;
    let from = ([10, 0, 0, 1], 4000).into();
    let to = ([192, 0, 2, 1], 53).into();
    let packet = Packet::new(from, to, Header::default(), Direction::ToServer, &[]);
    Alert::new(id, 7, rule.into(), &packet)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_wait_for_the_writer() {
        let outbox = Outbox::default();
        let bell = Doorbell::new().unwrap();
        outbox.attach(bell.clone());
        let offer = |id| outbox.offer(sample(id, 1));
        let tickets: Vec<_> = (0..=ALERTS_MAX as u64).map(offer).collect();
        assert_eq!((tickets[ALERTS_MAX], bell.count()), (None, ALERTS_MAX as u32));
        assert!(outbox.take().take(2).map(|alert| alert.id).eq([0, 1]));
        let written = || [0, 1, 2].map(|at| outbox.is_written(tickets[at].unwrap()));
        assert_eq!(written(), [false; 3]);
        outbox.confirm(2);
        assert_eq!(written(), [true, true, false]);
        assert!(offer(9) > tickets[ALERTS_MAX - 1]);
    }

    #[test]
    fn without_a_writer_nothing_waits_and_the_newest_alerts_stay() {
        let counters = Counters::default();
        let outbox = &counters.functions.alerts;
        assert!(counters.take_alerts().is_empty() && outbox.queue.get().is_none());
        for id in 0..=ALERTS_MAX as u64 {
            assert!(outbox.is_written(outbox.offer(sample(id, 1)).unwrap()));
        }
        assert!(counters.take_alerts().iter().map(|alert| alert.id).eq(1..=ALERTS_MAX as u64));
    }
}
