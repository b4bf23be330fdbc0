//! What the threads of the records tell metrics and questions.

use super::files::Archive;
use super::line::Utc;
use super::sightings::Sightings;
use crate::config::nat_records::{CollectorConfig, NatRecordsConfig};
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicU64};
use tokio::sync::watch;

/// How long the status reports lost records, so that an operator or a monitor sees them.
const LOSS_SHOWN_MS: u64 = 3_600_000;

/// The state of a node's records.
#[derive(Debug)]
pub(crate) struct RecordsStatus {
    pub(crate) archive: Archive,
    pub(crate) written: AtomicU64,
    pub(crate) lost: AtomicU64,
    /// The value of `round_ms` from which the last loss is no news.
    loss_shown_until_ms: AtomicU64,
    pub(crate) gaps: AtomicU64,
    pub(crate) is_failing: AtomicBool,
    pub(crate) clock_jumps: AtomicU64,
    pub(crate) clock_differs: AtomicBool,
    /// When the last written round has begun, by the wall clock.
    pub(crate) round_ms: watch::Sender<u64>,
    pub(crate) collectors: Vec<CollectorStatus>,
    pub(crate) sightings: Sightings,
}

/// The state of the export to one collector.
#[derive(Debug)]
pub(crate) struct CollectorStatus {
    pub(crate) config: CollectorConfig,
    pub(crate) is_failing: AtomicBool,
    pub(crate) sent: AtomicU64,
    /// Records with a vague time that the format cannot show as such.
    pub(crate) skipped: AtomicU64,
    pub(crate) waiting_bytes: AtomicU64,
    /// Bytes of files that were deleted before the collector had got them.
    pub(crate) lost_bytes: AtomicU64,
}

impl RecordsStatus {
    pub(crate) fn new(config: &NatRecordsConfig, cluster: &str, node: &str) -> Self {
        let collector = |config: &CollectorConfig| {
            let (is_failing, sent, skipped, waiting_bytes, lost_bytes) = Default::default();
            CollectorStatus {
                config: *config,
                is_failing,
                sent,
                skipped,
                waiting_bytes,
                lost_bytes,
            }
        };
        Self {
            archive: Archive::new(config, cluster, node),
            written: 0.into(),
            lost: 0.into(),
            loss_shown_until_ms: 0.into(),
            gaps: 0.into(),
            is_failing: false.into(),
            clock_jumps: 0.into(),
            clock_differs: false.into(),
            round_ms: watch::Sender::new(0),
            sightings: Sightings::default(),
            collectors: config.collectors.iter().map(collector).collect(),
        }
    }

    /// Counts lost records. Those of a removed file are not among them.
    pub(super) fn note_loss(&self, records: u64) {
        self.lost.fetch_add(records, Relaxed);
        self.show_loss(Utc(*self.round_ms.borrow()));
    }

    pub(super) fn show_loss(&self, at: Utc) {
        self.loss_shown_until_ms.store(at.0 + LOSS_SHOWN_MS, Relaxed);
    }

    pub(crate) fn has_recent_loss(&self) -> bool {
        self.recent_loss().is_some()
    }

    /// Returns the time of the last loss, while that is news.
    pub(super) fn recent_loss(&self) -> Option<Utc> {
        let until_ms = self.loss_shown_until_ms.load(Relaxed);
        (*self.round_ms.borrow() < until_ms).then(|| Utc(until_ms - LOSS_SHOWN_MS))
    }
}
