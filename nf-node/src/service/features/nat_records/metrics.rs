//! The metrics of NAT records and of their collectors.

use super::NatRecords;
use crate::service::scrape::{Scrape, families};
use core::sync::atomic::Ordering::Relaxed;

families! {
    /// NAT records that the node has written to its files.
    NatRecordsWritten: Counter "nearstate_nat_records_written_total" [],
    /// NAT records that never reach their file, because it has failed for too long.
    NatRecordsLost: Counter "nearstate_nat_records_lost_total" [],
    /// Gaps in this node's NAT records of a shard, by snapshots, overload, the disk or the clock.
    NatRecordGaps: Counter "nearstate_nat_record_gaps_total" [],
    /// Whether the node cannot write its NAT records.
    NatRecordsFailing: Gauge "nearstate_nat_records_failing" [],
    /// Jumps of the clock by which the node writes NAT records.
    NatClockJumps: Counter "nearstate_nat_clock_jumps_total" [],
    /// Whether this node's NAT records do not count, because its clock differs from the others.
    NatClockDiffers: Gauge "nearstate_nat_clock_differs" [],
    /// Whether NAT records do not reach a collector.
    NatExportFailing: Gauge "nearstate_nat_export_failing" ["collector"],
    /// NAT records that the node has sent to a collector, with repetitions.
    NatExported: Counter "nearstate_nat_exported_records_total" ["collector"],
    /// NAT records with a vague time, which IPFIX and NetFlow leave out.
    NatExportSkipped: Counter "nearstate_nat_export_skipped_records_total" ["collector"],
    /// Bytes in the files of NAT records that wait for a collector.
    NatExportWaiting: Gauge "nearstate_nat_export_waiting_bytes" ["collector"],
    /// Bytes of NAT records that were deleted before a collector had got them.
    NatExportLost: Counter "nearstate_nat_export_lost_bytes_total" ["collector"],
}

pub(super) fn add_to(scrape: &mut Scrape, nat: &NatRecords) {
    let Some(records) = &nat.records else { return };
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
