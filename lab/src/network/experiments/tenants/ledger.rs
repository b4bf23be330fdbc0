//! Compares the usage that a cluster has metered with the counts of the sinks.

use super::sinks::{Counts, Sink, Sinks};
use super::testbed::Testbed;
use super::{LOOK_PAUSE, TIMEOUT, late};
use crate::network::error::LabError;
use nearstate_control::{UsageGapLine, UsageQuery};
use nearstate_store::host::clock::wall_ms;
use nearstate_text::moment;
use std::collections::BTreeMap;
use std::time::Instant;

/// Counts of tenants by their numbers. A missing tenant has only zeros.
pub(super) type ByTenant = BTreeMap<u16, Counts>;

/// A node may count a packet a moment after the sink has got it.
const COUNTING_MS: u64 = 500;
/// The period of the question has room for the next hour.
const PERIOD_AHEAD_MS: u64 = 2 * 3_600_000;

/// The usage of a cluster, after all its running nodes have reported all packets.
#[derive(Debug)]
pub(super) struct Ledger {
    /// By the tenant's name: the counts, and then the new flows.
    usage: BTreeMap<String, [u64; 5]>,
    pub(super) crashes: Vec<UsageGapLine>,
}

impl Ledger {
    /// Waits for the reports. A killed node holds them up until its gap is listed.
    pub(super) fn read(bed: &Testbed) -> Result<Self, LabError> {
        let began = Instant::now();
        let quiet_ms = wall_ms() + COUNTING_MS;
        let mut query = UsageQuery::default();
        query.until_ms = quiet_ms + PERIOD_AHEAD_MS;
        loop {
            let mut sheet = bed.ask(async |client| client.usage(&query).await)?;
            if sheet.reported_until.as_deref().and_then(time_ms) >= Some(quiet_ms) {
                sheet.gaps.retain(|gap| gap.kind == "crash");
                let usage =
                    sheet.lines.into_iter().map(|it| (it.tenant, it.counts.all())).collect();
                return Ok(Self { usage, crashes: sheet.gaps });
            }
            if began.elapsed() > TIMEOUT {
                return Err(late("a node has neither reported its usage nor left a gap"));
            }
            std::thread::sleep(LOOK_PAUSE);
        }
    }

    fn of(&self, sink: &Sink) -> [u64; 5] {
        self.named(&sink.tenant.name())
    }

    pub(super) fn named(&self, tenant: &str) -> [u64; 5] {
        self.usage.get(tenant).copied().unwrap_or_default()
    }

    pub(super) fn packets(&self) -> u64 {
        self.usage.values().map(|counts| counts[0] + counts[2]).sum()
    }

    pub(super) fn flows(&self) -> u64 {
        self.usage.values().map(|counts| counts[4]).sum()
    }

    /// Returns what the sinks have got beyond the usage.
    pub(super) fn missing(&self, sinks: &Sinks) -> ByTenant {
        let missing = |sink: &Sink| {
            let metered = self.of(sink);
            (sink.tenant.number, [0, 1, 2, 3].map(|at| sink.counts[at].saturating_sub(metered[at])))
        };
        sinks.iter().map(missing).collect()
    }

    /// Describes the first tenant with too much usage, or with less missing than `least` or more
    /// than `most`.
    pub(super) fn fault(&self, sinks: &Sinks, least: &ByTenant, most: &ByTenant) -> Option<String> {
        let stranger =
            self.usage.keys().find(|name| sinks.iter().all(|it| it.tenant.name() != **name));
        let stranger = stranger.map(|name| format!("{name} has usage, and has sent nothing"));
        stranger.or_else(|| {
            sinks.iter().find_map(|sink| {
                let [least, most] = [least, most]
                    .map(|all| all.get(&sink.tenant.number).copied().unwrap_or_default());
                let metered = self.of(sink);
                let got = sink.counts;
                let flows = sink.flows_sent();
                let fits = |at: usize| {
                    let missing = got[at].checked_sub(metered[at]);
                    missing.is_some_and(|missing| (least[at]..=most[at]).contains(&missing))
                };
                (!(0..4).all(fits) || metered[4] > flows).then(|| {
                    format!(
                        "{} has the usage {metered:?}; its sink got {got:?} of {flows} flows, and \
                         {least:?} to {most:?} may be missing",
                        sink.tenant.name()
                    )
                })
            })
        })
    }
}

/// Reads a time of a sheet.
pub(super) fn time_ms(text: &str) -> Option<u64> {
    moment::parse(text, wall_ms()).ok()
}

#[cfg(test)]
mod tests {
    use super::super::tenant::Tenant;
    use super::*;

    #[test]
    fn usage_may_differ_from_the_sinks_only_by_what_a_gap_explains() {
        let tenant = Tenant::small(1);
        let mut sinks = Sinks::default();
        sinks.add(tenant);
        for _ in 0..3 {
            sinks.take(nearstate_placement::Side::Outside, tenant.request(0).frame());
        }
        let [none, one] = [[0; 4], [1, 46, 0, 0]].map(|counts| ByTenant::from([(1, counts)]));
        for (name, metered, least, most, is_fault) in [
            ("t1", [3, 138, 0, 0, 32], &none, &none, false),
            ("t1", [3, 138, 0, 0, 33], &none, &none, true),
            ("t1", [4, 184, 0, 0, 1], &none, &one, true),
            ("t1", [2, 92, 0, 0, 1], &none, &none, true),
            ("t1", [2, 92, 0, 0, 1], &none, &one, false),
            ("t1", [1, 46, 0, 0, 1], &none, &one, true),
            ("t1", [3, 138, 0, 0, 1], &one, &one, true),
            ("t2", [3, 138, 0, 0, 1], &none, &none, true),
        ] {
            let ledger = Ledger { usage: [(name.to_owned(), metered)].into(), crashes: Vec::new() };
            assert_eq!(ledger.fault(&sinks, least, most).is_some(), is_fault, "{metered:?}");
        }
    }
}
