//! Reports the usage of tenants to the system shard once a second.
//!
//! **Invariant:** A report keeps its counts once it was sent, and is repeated until it is
//! confirmed. Later counts go into later reports. Test: `reports_add_up_to_the_counters`.

use super::{RETRY_PAUSE, changes, pause};
use crate::config::tenant::DEFAULT_TENANT;
use crate::service::join::durable_files::NodeDirectory;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::{PipeCounts, ServedRoster};
use core::time::Duration;
use nearstate_placement::limits::NAME_BYTES_MAX;
use nearstate_placement::system::usage::{HOUR_S, Usage, UsageReport};
use nearstate_store::consensus::PAYLOAD_BYTES_MAX;
use nearstate_store::host::clock::{boot_now, wall_ms};
use nearstate_store::{NodeId, Time};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const INTERVAL_MS: u64 = 1_000;
const HOUR_MS: u64 = HOUR_S * 1000;
/// A difference between the two clocks from which the wall clock has jumped.
const JUMP_MS: u64 = 5_000;
/// Most tenants in one report, so that it fits into a log entry.
const REPORT_TENANTS_MAX: usize = 1_000;
const _: () = assert!(REPORT_TENANTS_MAX * (NAME_BYTES_MAX + 128) <= PAYLOAD_BYTES_MAX);
/// Timeout for one try of a report, and for the last reports together.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The file of a durable node with the reports that its last process could not send.
const FILE: &str = "usage";

/// One moment by both clocks of the host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) since_boot: Time,
    pub(super) wall_ms: u64,
}

/// The reports of a process that are not confirmed yet. Pure.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    process: u64,
    node: u64,
    serial: u64,
    /// Only the first one may have been sent.
    pub(super) reports: VecDeque<UsageReport>,
    last: Option<Moment>,
}

impl Outbox {
    pub(super) fn new(node: NodeId, process: u64) -> Self {
        Self { process, node: node.0, ..Self::default() }
    }

    /// Adds what was counted up to a moment.
    pub(super) fn add(&mut self, now: Moment, counts: BTreeMap<String, Usage>, is_last: bool) {
        let before = self.last.replace(now).unwrap_or(now);
        let expected_ms = before.wall_ms + now.since_boot.since_ns(before.since_boot) / 1_000_000;
        let expected_ms = Some(expected_ms).filter(|it| it.abs_diff(now.wall_ms) >= JUMP_MS);
        // The first reading of an hour has the last second of the hour before.
        let hour_ms = now.wall_ms / HOUR_MS * HOUR_MS;
        let is_late = before.wall_ms < hour_ms && now.wall_ms < hour_ms + INTERVAL_MS / 2;
        let until_ms = if is_late && expected_ms.is_none() { hour_ms - 1 } else { now.wall_ms };
        let is_open = |last: &UsageReport| {
            last.process == self.process && last.until_ms / HOUR_MS == until_ms / HOUR_MS
        };
        if self.reports.len() < 2
            || expected_ms.is_some()
            || !self.reports.back().is_some_and(is_open)
        {
            self.begin(until_ms).expected_ms = expected_ms;
        }
        for (name, usage) in counts {
            let has_room = |last: &&mut UsageReport| {
                last.counts.len() < REPORT_TENANTS_MAX || last.counts.contains_key(&name)
            };
            if self.reports.back_mut().filter(has_room).is_none() {
                self.begin(until_ms);
            }
            let last = self.reports.back_mut().expect("a report has begun");
            last.counts.entry(name).or_default().add(usage);
        }
        let last = self.reports.back_mut().expect("a report has begun");
        (last.until_ms, last.is_last) = (until_ms, is_last);
    }

    fn begin(&mut self, until_ms: u64) -> &mut UsageReport {
        self.serial += 1;
        let mut report = UsageReport::default();
        (report.process, report.node) = (self.process, self.node);
        (report.serial, report.until_ms) = (self.serial, until_ms);
        self.reports.push_back(report);
        self.reports.back_mut().expect("it was just added")
    }
}

/// The counters of a tenant, and their totals at the last reading.
#[derive(Debug)]
struct Account {
    name: Arc<str>,
    counts: PipeCounts,
    read: Usage,
}

#[derive(Debug, Default)]
struct Books {
    /// By the address of their first counter, because names and ids come back.
    accounts: BTreeMap<usize, Account>,
    /// The totals of the kernel path at the last reading.
    kernel: Option<Usage>,
    outbox: Outbox,
}

impl Books {
    fn open(&mut self, served: &ServedRoster) {
        let of_tenants = served.tenants.iter().map(|(name, it)| (&**name, &it.counts));
        for (name, counts) in of_tenants.chain([(DEFAULT_TENANT, &served.own)]) {
            let Some(first) = counts.0.first() else { continue };
            let account =
                || Account { name: name.into(), counts: counts.clone(), read: Usage::default() };
            self.accounts.entry(Arc::as_ptr(first).addr()).or_insert_with(account);
        }
    }

    fn read(&mut self, state: &NodeState, is_last: bool) {
        // The gap of a crash begins at this time, so all earlier packets must be in the report.
        let now = Moment { since_boot: boot_now(), wall_ms: wall_ms() };
        self.open(&state.served().roster);
        let mut counts = BTreeMap::<String, Usage>::new();
        let mut add = |name: &str, new: Usage| {
            if new != Usage::default() {
                counts.entry(name.to_owned()).or_default().add(new);
            }
        };
        self.accounts.retain(|_, Account { name, counts, read }| {
            // A removed tenant counts until no thread has its counters.
            let is_used = counts.0.iter().any(|pipe| Arc::strong_count(pipe) > 1);
            let before = core::mem::replace(read, counts.usage());
            add(name, read.since(before));
            is_used
        });
        let kernel = kernel_usage(state);
        add(DEFAULT_TENANT, kernel.since(self.kernel.replace(kernel).unwrap_or(kernel)));
        self.outbox.add(now, counts, is_last);
    }
}

/// Returns what the kernel path has forwarded for `default`. Other tenants' counters have theirs.
pub(super) fn kernel_usage(state: &NodeState) -> Usage {
    state.pipes.get().map(|pipes| pipes.kernel.counts().usage).unwrap_or_default()
}

/// Meters the tenants of one process.
#[derive(Debug)]
pub(crate) struct Meter {
    books: Mutex<Books>,
    disk: Option<NodeDirectory>,
    /// Whether the last process has left reports.
    has_file: bool,
}

impl Meter {
    /// Begins with the reports that the node's last process has left. `process` is random.
    pub(crate) fn new(state: &NodeState, process: u64, disk: Option<NodeDirectory>) -> Self {
        let mut outbox = Outbox::new(state.cluster.me, process);
        let saved = disk.as_ref().and_then(|disk| disk.load_file(FILE));
        outbox.reports = saved.and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default();
        // Nothing has passed before a cluster that meters already has got this node.
        let kernel = (state.tenants.roster().revision > 0).then(Usage::default);
        let has_file = !outbox.reports.is_empty();
        Self { books: Mutex::new(Books { outbox, kernel, ..Books::default() }), disk, has_file }
    }

    fn books(&self) -> MutexGuard<'_, Books> {
        // The guarded value is complete after every statement.
        self.books.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Never ends.
    pub(super) async fn run(&self, state: &NodeState) {
        let mut all = state.served.subscribe();
        // The state has the sender, so the wait cannot fail.
        let _ = all.wait_for(|served| !served.roster.own.0.is_empty()).await;
        let has_report = tokio::sync::Notify::new();
        let read = async {
            loop {
                self.books().read(state, false);
                has_report.notify_one();
                let mut beat = core::pin::pin!(pause(Duration::from_millis(
                    INTERVAL_MS - wall_ms() % INTERVAL_MS
                )));
                // A tenant may come and go within one interval.
                while tokio::select! { () = &mut beat => false, _ = all.changed() => true } {
                    self.books().open(&all.borrow_and_update().roster);
                }
            }
        };
        let send = async {
            let mut has_file = self.has_file;
            loop {
                has_report.notified().await;
                self.send_all(state).await;
                // A much later process would send them again, when the cluster has forgotten them.
                let emptied = |disk: &NodeDirectory| disk.save_file(FILE, Vec::new()).is_ok();
                has_file = has_file && !self.disk.as_ref().is_some_and(emptied);
            }
        };
        tokio::join!(read, send);
    }

    async fn send_all(&self, state: &NodeState) {
        let first = || {
            let mut books = self.books();
            let report = books.outbox.reports.front_mut()?;
            report.sent_ms = wall_ms();
            Some(report.encode())
        };
        while let Some(entry) = first() {
            match changes::propose(&state.cluster, entry, TIMEOUT).await {
                Ok(_) => drop(self.books().outbox.reports.pop_front()),
                Err(_) => pause(RETRY_PAUSE).await,
            }
        }
    }

    /// Sends the last report once the packet threads have ended. A durable node saves what the
    /// cluster does not confirm in time, for its next process.
    pub(crate) async fn finish(&self, state: &NodeState) {
        if !state.served().roster.own.0.is_empty() {
            self.books().read(state, true);
        }
        if self.books().outbox.reports.is_empty() {
            return;
        }
        let is_sent = tokio::time::timeout(TIMEOUT, self.send_all(state)).await.is_ok();
        let left = serde_json::to_vec(&self.books().outbox.reports).expect("numbers are JSON");
        match self.disk.as_ref().map(|disk| disk.save_file(FILE, left)) {
            Some(Ok(())) => {}
            _ if is_sent => {}
            _ => tracing::warn!(
                "the last usage of this node is lost; `nearstate usage` lists the gap"
            ),
        }
    }
}
