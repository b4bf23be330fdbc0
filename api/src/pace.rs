//! Limits the processor time that each caller's scans take.
//!
//! A caller has a credit of processor time, which refills at a fixed share of a core. A person that
//! turns pages stays within the credit. A program that scans without pause gets short pages, and
//! waits briefly before each.

use crate::limits::{Limit, LimitCounts, SCANS_MAX, lock};
use crate::problem::{Problem, ProblemKind};
use core::future::poll_fn;
use core::pin::pin;
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The scans of one caller take one part in this many of a core.
const PARTS: u32 = 50;
/// Processor time that a caller may use without waiting.
const CREDIT: Duration = Duration::from_millis(60);
/// Longest wait for credit. One search of a million flows would otherwise let the caller's next
/// request wait for minutes, longer than its client does.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Most items in a page after half of the credit is used. A long page would cause a long wait.
const SHORT_PAGE_MAX: usize = 100;

/// The credit of one caller. Pure.
#[derive(Clone, Copy, Debug)]
struct Account {
    /// When the credit will be full again.
    full_at: Instant,
}

impl Account {
    fn wait(self, now: Instant) -> Duration {
        self.full_at.saturating_duration_since(now + CREDIT * PARTS)
    }

    fn is_low(self, now: Instant) -> bool {
        self.full_at > now + CREDIT * PARTS / 2
    }

    fn charge(&mut self, now: Instant, used: Duration) {
        self.full_at = (self.full_at.max(now) + used * PARTS).min(now + CREDIT * PARTS + WAIT_MAX);
    }
}

/// The scans of a caller take turns on its account.
type SharedAccount = Arc<tokio::sync::Mutex<Account>>;

/// The accounts of the callers that have scanned lately.
#[derive(Debug, Default)]
pub(crate) struct ScanPace(Mutex<BTreeMap<String, SharedAccount>>);

impl ScanPace {
    /// Waits for the caller's turn and credit, and runs the scan.
    pub(crate) async fn run<T>(
        &self,
        caller: &str,
        limits: &LimitCounts,
        scan: impl Future<Output = T>,
    ) -> Result<T, Problem> {
        let Some(account) = self.account(caller) else {
            limits.reached(Limit::Scans);
            let detail = format_args!("{SCANS_MAX} of your scans are waiting: send one at a time");
            return Err(Problem::new(ProblemKind::Busy, detail));
        };
        let mut account = account.lock().await;
        let wait = account.wait(Instant::now());
        if !wait.is_zero() {
            limits.reached(Limit::ScanPace);
            sleep(wait).await;
        }
        let mut scan = pin!(scan);
        // Each step is charged at once, so a client gains nothing by leaving before the end.
        let charged = poll_fn(|context| {
            let before = processor_time();
            let step = scan.as_mut().poll(context);
            account.charge(Instant::now(), processor_time().saturating_sub(before));
            step
        });
        Ok(charged.await)
    }

    /// Returns the number of items that the caller's next page may have.
    pub(crate) fn page_size(&self, caller: &str, wanted: usize) -> usize {
        let is_ample =
            |it: &SharedAccount| it.try_lock().is_ok_and(|it| !it.is_low(Instant::now()));
        match lock(&self.0).get(caller).is_none_or(is_ample) {
            true => wanted,
            false => wanted.min(SHORT_PAGE_MAX),
        }
    }

    /// Returns the caller's account, unless too many of its scans hold it.
    fn account(&self, caller: &str) -> Option<SharedAccount> {
        let now = Instant::now();
        let mut accounts = lock(&self.0);
        let is_charged = |it: &SharedAccount| it.try_lock().is_ok_and(|it| it.full_at > now);
        accounts.retain(|_, account| Arc::strong_count(account) > 1 || is_charged(account));
        let full = || Arc::new(Account { full_at: now }.into());
        let account = accounts.entry(caller.to_owned()).or_insert_with(full);
        (Arc::strong_count(account) <= SCANS_MAX).then(|| account.clone())
    }
}

/// Returns the processor time of this thread.
fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_that_never_pauses_gets_its_credit_and_then_its_share() {
        let began = Instant::now();
        let page = Duration::from_millis(10);
        let mut account = Account { full_at: began };
        let mut now = began;
        let mut pages_without_wait = 0;
        for _ in 0..1000 {
            pages_without_wait += u32::from(account.wait(now).is_zero());
            now += account.wait(now) + page;
            account.charge(now, page);
        }
        assert_eq!(pages_without_wait, 7);
        assert!(page * 1000 <= (now - began) / PARTS + CREDIT + page);
        assert!(account.wait(now + CREDIT * PARTS).is_zero());
    }

    #[test]
    fn pages_become_short_before_the_credit_ends() {
        let pace = ScanPace::default();
        let later = Instant::now() + Duration::from_secs(3_600);
        let shared = pace.account("greedy").unwrap();
        assert_eq!(pace.page_size("greedy", 1_000), 1_000);
        let mut account = shared.try_lock().unwrap();
        account.charge(later, CREDIT * 2 / 3);
        assert!(account.is_low(later) && account.wait(later).is_zero());
        drop(account);
        let sizes = ["greedy", "other"].map(|caller| pace.page_size(caller, 1_000));
        assert_eq!(sizes, [SHORT_PAGE_MAX, 1_000]);
    }

    #[test]
    fn a_caller_with_many_waiting_scans_is_refused_and_others_are_not() {
        let pace = ScanPace::default();
        let waiting: Vec<_> = (0..SCANS_MAX).map(|_| pace.account("greedy").unwrap()).collect();
        assert!(pace.account("greedy").is_none() && pace.account("other").is_some());
        drop(waiting);
        assert!(pace.account("greedy").is_some());
        assert_eq!(lock(&pace.0).len(), 1, "accounts with a full credit are forgotten");
    }

    #[test]
    fn a_long_scan_delays_the_next_one_only_up_to_a_limit() {
        let now = Instant::now();
        let mut account = Account { full_at: now };
        account.charge(now, Duration::from_secs(8));
        assert_eq!(account.wait(now), WAIT_MAX);
    }
}
