//! The metrics of NAT records and of their collectors.

use super::families::Family;
use super::scrape::Scrape;
use crate::service::state::node_state::NodeState;
use core::sync::atomic::Ordering::Relaxed;

pub(super) fn add_to(scrape: &mut Scrape, state: &NodeState) {
    let Some(records) = &state.nat.records else { return };
    for (family, value) in [
        (Family::NatRecordsWritten, records.written.load(Relaxed)),
        (Family::NatRecordsLost, records.lost.load(Relaxed)),
        (Family::NatRecordGaps, records.gaps.load(Relaxed)),
        (Family::NatRecordsFailing, records.is_failing.load(Relaxed).into()),
        (Family::NatClockJumps, records.clock_jumps.load(Relaxed)),
        (Family::NatClockDiffers, records.clock_differs.load(Relaxed).into()),
    ] {
        scrape.add(family, &[], value);
    }
    for collector in &records.collectors {
        for (family, value) in [
            (Family::NatExportFailing, collector.is_failing.load(Relaxed).into()),
            (Family::NatExported, collector.sent.load(Relaxed)),
            (Family::NatExportSkipped, collector.skipped.load(Relaxed)),
            (Family::NatExportWaiting, collector.waiting_bytes.load(Relaxed)),
            (Family::NatExportLost, collector.lost_bytes.load(Relaxed)),
        ] {
            scrape.add(family, &[&collector.config], value);
        }
    }
}
