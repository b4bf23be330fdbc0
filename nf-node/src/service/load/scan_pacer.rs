//! Limits lists of flows and drops to a small share of one processor, however many clients ask.
//!
//! Scans run one at a time, and not on the store's thread, so they delay no lease. Each pays from a
//! credit of time that grows slowly. A scan gets less time when the credit is low.
#![expect(clippy::disallowed_methods, reason = "the edge: waits until there is credit")]

use crate::service::messages::refusal::Refusal;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use nearstate_store::Time;
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::world;
use tokio::sync::{Mutex, Semaphore};

/// The credit grows by one part in so many of the time.
const PARTS: u64 = 60;
/// Largest credit. An occasional question therefore does not wait.
const CREDIT_NS_MAX: u64 = 20_000_000;
/// Credit with which a scan may begin. With less, the price of its question would dominate.
const CREDIT_NS_MIN: u64 = 1_000_000;
/// Longest wait for that credit. On a busy host a scan takes longer than it works.
const WAIT_MS_MAX: u64 = 120;
/// Longest time of one scan.
const SCAN_NS_MAX: u64 = 5_000_000;
/// Price of a question: its connections, and the map that its client has fetched.
const QUESTION_NS: u64 = 500_000;
/// Price of a byte in the answer, which is encrypted, sent and decoded after the scan.
const BYTE_NS: u64 = 10;
/// Most scans that run or wait.
const WAITING_MAX: usize = 16;

/// The credit. Pure.
#[derive(Debug, Default)]
struct Credit {
    /// The time at which the credit was or will be 0.
    empty_at: Time,
}

impl Credit {
    fn at(&self, now: Time) -> u64 {
        (now.since_ns(self.empty_at) / PARTS).min(CREDIT_NS_MAX)
    }

    fn wait_ns(&self, now: Time) -> u64 {
        self.empty_at.plus_ns(CREDIT_NS_MIN * PARTS).since_ns(now).min(WAIT_MS_MAX * 1_000_000)
    }

    fn pay(&mut self, now: Time, cost_ns: u64) {
        let full_since = Time(now.0.saturating_sub(CREDIT_NS_MAX * PARTS));
        let empty_at = self.empty_at.max(full_since).plus_ns(cost_ns * PARTS);
        self.empty_at = empty_at.min(now.plus_ms(WAIT_MS_MAX));
    }
}

/// Runs the scans of a node.
#[derive(Debug)]
pub(crate) struct ScanPacer {
    credit: Mutex<Credit>,
    places: Semaphore,
    refused: AtomicU64,
}

impl Default for ScanPacer {
    fn default() -> Self {
        Self { credit: Mutex::default(), places: Semaphore::new(WAITING_MAX), refused: 0.into() }
    }
}

impl ScanPacer {
    /// Runs a scan in its turn. The scan gets its deadline, and returns the encoded answer.
    pub(crate) async fn run(
        &self,
        scan: impl FnOnce(Time) -> Vec<u8> + Send + 'static,
    ) -> Result<Vec<u8>, Refusal> {
        let Ok(_place) = self.places.try_acquire() else {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return Err(Refusal::for_now("too many clients list flows or drops; try again"));
        };
        let mut credit = self.credit.lock().await;
        let wait_ns = credit.wait_ns(boot_now());
        if wait_ns > 0 {
            tokio::time::sleep(Duration::from_nanos(wait_ns)).await;
        }
        let allowed_ns = credit.at(boot_now()).clamp(CREDIT_NS_MIN, SCAN_NS_MAX);
        let timed = move || {
            let began = boot_now();
            (scan(began.plus_ns(allowed_ns)), boot_now().since_ns(began))
        };
        // Another thread would read the real clock.
        let done = if world::is_simulated() {
            Ok(timed())
        } else {
            tokio::task::spawn_blocking(timed).await
        };
        let (answer, took_ns) = done.map_err(|_| Refusal::for_now("the node is ending"))?;
        credit.pay(boot_now(), QUESTION_NS + took_ns + BYTE_NS * answer.len() as u64);
        Ok(answer)
    }

    /// Returns the number of scans that were refused because too many were waiting.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;

    #[test]
    fn a_client_without_pause_gets_its_share_and_an_occasional_one_never_waits() {
        let start = Time::from_ms(5_000);
        let mut credit = Credit::default();
        let mut now = start;
        let mut paid_ns = 0;
        while now < start.plus_ms(100_000) {
            now = now.plus_ns(credit.wait_ns(now));
            let cost_ns = credit.at(now).clamp(CREDIT_NS_MIN, SCAN_NS_MAX) + 1_000_000;
            now = now.plus_ns(cost_ns);
            credit.pay(now, cost_ns);
            paid_ns += cost_ns;
        }
        assert_eq!(paid_ns * 1_000 / now.since_ns(start), 1_000 / PARTS);
        for _ in 0..10 {
            now = now.plus_ms(1_000);
            assert!(credit.wait_ns(now) == 0 && credit.at(now) >= SCAN_NS_MAX);
            credit.pay(now, 2 * SCAN_NS_MAX);
        }
        credit.pay(now, 60_000_000_000);
        assert_eq!(credit.wait_ns(now), WAIT_MS_MAX * 1_000_000, "the process was paused");
    }

    #[tokio::test]
    async fn scans_beyond_the_limit_are_refused_and_counted() {
        let pacer = ScanPacer::default();
        let credit = pacer.credit.lock().await;
        let mut scans = Box::pin(join_all((0..WAITING_MAX + 2).map(|_| pacer.run(|_| vec![1]))));
        assert!(futures::poll!(&mut scans).is_pending());
        drop(credit);
        let answered = scans.await.into_iter().flatten().count();
        assert_eq!((answered, pacer.refused()), (WAITING_MAX, 2));
    }
}
