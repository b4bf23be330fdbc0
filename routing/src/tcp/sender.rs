//! The sending half of a connection: its queue, the windows, and the timer of RFC 6298.
//!
//! Offsets count from the oldest unacknowledged byte. The FIN has the offset after the last byte.

use super::distance;
use crate::time::Instant;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// The peer is on the link, and the first segment is often lost while its address is resolved.
const TIMEOUT_FIRST: Duration = Duration::from_millis(250);
const TIMEOUT_MIN: Duration = Duration::from_millis(200);
/// Several tries must fit into a hold time.
const TIMEOUT_MAX: Duration = Duration::from_secs(4);
const FIRST_WINDOW_SEGMENTS: usize = 10;
const DUPLICATES_FOR_LOSS: u32 = 3;

/// A segment that measures the round trip.
#[derive(Clone, Copy, Debug)]
struct Sample {
    end: usize,
    sent_at: Instant,
}

#[derive(Clone, Debug)]
pub(super) struct Sender {
    /// The sequence number of the oldest unacknowledged byte.
    pub(super) oldest: u32,
    pub(super) queue: VecDeque<u8>,
    /// Whether a FIN follows the queue and is not acknowledged yet.
    pub(super) has_fin: bool,
    pub(super) mss: usize,
    /// The offset to send next. A timeout sets it back.
    next: usize,
    /// The end of all that was ever sent.
    pub(super) sent: usize,
    window: usize,
    pub(super) largest_window: usize,
    congestion_window: usize,
    threshold: usize,
    duplicates: u32,
    /// Acknowledgements below this offset show a further loss (RFC 6582).
    recovery_end: usize,
    repeats_first: bool,
    pub(super) owes_probe: bool,
    sample: Option<Sample>,
    round_trip: Option<Duration>,
    variation: Duration,
    timeout: Duration,
    pub(super) timer: Instant,
    /// The time since which the peer has acknowledged nothing, although bytes wait.
    pub(super) waits_since: Option<Instant>,
}

impl Sender {
    pub(super) fn new(oldest: u32, mss: usize) -> Self {
        Self {
            oldest,
            queue: VecDeque::new(),
            has_fin: false,
            mss,
            next: 0,
            sent: 0,
            window: 0,
            largest_window: 0,
            congestion_window: FIRST_WINDOW_SEGMENTS * mss,
            threshold: usize::MAX,
            duplicates: 0,
            recovery_end: 0,
            repeats_first: false,
            owes_probe: false,
            sample: None,
            round_trip: None,
            variation: Duration::ZERO,
            timeout: TIMEOUT_FIRST,
            timer: Instant::NEVER,
            waits_since: None,
        }
    }

    pub(super) fn sequence(&self, offset: usize) -> u32 {
        self.oldest.wrapping_add(offset as u32)
    }

    /// Returns the sequence number of a segment without data. The peer drops one beyond its window.
    pub(super) fn bare_sequence(&self) -> u32 {
        self.sequence(self.sent.min(self.window))
    }

    pub(super) fn end(&self) -> usize {
        self.queue.len() + usize::from(self.has_fin)
    }

    pub(super) fn start_timer(&mut self, now: Instant) {
        if self.timer == Instant::NEVER {
            self.timer = now + self.timeout;
        }
    }

    pub(super) fn set_window(&mut self, window: usize) {
        self.window = window;
        self.largest_window = self.largest_window.max(window);
    }

    /// Returns the offsets of the next segment, if the windows allow one.
    pub(super) fn due(&self) -> Option<Range<usize>> {
        let (start, limit) = match self.repeats_first {
            true => (0, self.sent),
            false => (self.next, self.window.min(self.congestion_window)),
        };
        let end = self.queue.len().min(limit).min(start + self.mss);
        let end = if end == self.queue.len() { self.end() } else { end };
        (start < end).then_some(start..end)
    }

    pub(super) fn on_sent(&mut self, now: Instant, range: &Range<usize>) {
        if range.start < self.sent {
            self.sample = None;
        } else if self.sample.is_none() {
            self.sample = Some(Sample { end: range.end, sent_at: now });
        }
        self.repeats_first = false;
        self.next = self.next.max(range.end);
        self.sent = self.sent.max(range.end);
        self.start_timer(now);
    }

    /// Takes an acknowledgement of no more than was sent. `is_bare` says that it has no data.
    pub(super) fn on_ack(&mut self, now: Instant, number: u32, window: usize, is_bare: bool) {
        let Ok(count) = usize::try_from(distance(self.oldest, number)) else { return };
        if count > 0 {
            self.advance(now, count);
        } else if self.window == 0 {
            // The peer has dropped all that lay beyond its closed window.
            self.next = 0;
        } else if is_bare && window == self.window && self.sent > 0 {
            self.duplicates = self.duplicates.saturating_add(1);
            if self.duplicates == DUPLICATES_FOR_LOSS && self.recovery_end == 0 {
                self.threshold = (self.sent / 2).max(2 * self.mss);
                self.congestion_window = self.threshold;
                (self.recovery_end, self.repeats_first) = (self.sent, true);
            }
        }
        self.set_window(window);
    }

    fn advance(&mut self, now: Instant, count: usize) {
        self.has_fin &= count <= self.queue.len();
        self.queue.drain(..count.min(self.queue.len()));
        self.oldest = self.sequence(count);
        self.next = self.next.saturating_sub(count);
        self.sent -= count;
        self.recovery_end = self.recovery_end.saturating_sub(count);
        self.repeats_first = self.recovery_end > 0;
        self.duplicates = 0;
        match self.sample.take() {
            Some(sample) if sample.end <= count => self.measure(now.since(sample.sent_at)),
            Some(sample) => self.sample = Some(Sample { end: sample.end - count, ..sample }),
            None => {}
        }
        let growth = match self.congestion_window < self.threshold {
            true => count.min(2 * self.mss),
            false => (self.mss * count / self.congestion_window).max(1),
        };
        self.congestion_window = self.congestion_window.saturating_add(growth);
        self.restart_timer(now);
    }

    /// Ends the backoff after progress, and runs the timer only if something waits.
    pub(super) fn restart_timer(&mut self, now: Instant) {
        let timeout = self.round_trip.map_or(TIMEOUT_FIRST, |mean| mean + 4 * self.variation);
        self.timeout = timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        self.waits_since = (self.end() > 0).then_some(now);
        self.timer = self.waits_since.map_or(Instant::NEVER, |now| now + self.timeout);
    }

    fn measure(&mut self, sample: Duration) {
        self.variation = match self.round_trip {
            Some(mean) => (3 * self.variation + mean.abs_diff(sample)) / 4,
            None => sample / 2,
        };
        self.round_trip = Some(self.round_trip.map_or(sample, |mean| (7 * mean + sample) / 8));
    }

    pub(super) fn back_off(&mut self, now: Instant) {
        self.timeout = (2 * self.timeout).min(TIMEOUT_MAX);
        self.timer = now + self.timeout;
    }

    /// Sends again from the oldest byte, or probes a closed window.
    pub(super) fn on_timeout(&mut self, now: Instant) {
        self.back_off(now);
        self.owes_probe = self.window == 0;
        if self.window > 0 && self.sent > 0 {
            self.threshold = (self.sent / 2).max(2 * self.mss);
            self.congestion_window = self.mss;
        }
        (self.next, self.recovery_end, self.duplicates, self.repeats_first) = (0, 0, 0, false);
    }
}
