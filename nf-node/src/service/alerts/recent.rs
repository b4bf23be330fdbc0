//! The newest alerts of a node, and the counts of all. Pure.
//!
//! **Invariant:** The tenant that has the most kept bytes makes room for a new alert. Test:
//! `a_flood_of_one_tenant_leaves_the_alerts_of_others`.

use crate::service::messages::alerts::{AlertRecord, AlertsPiece};
use crate::service::messages::filter::Filter;
use crate::service::messages::live::LIST_MAX;
use nearstate_inspect::Alert;
use nearstate_store::{TenantId, Time};
use std::collections::{BTreeMap, VecDeque};

/// Most bytes of the kept alerts. That is room for about 4,000.
const KEPT_BYTES_MAX: usize = 3 << 20;
/// Most bytes of the alerts in an answer. Their JSON may be twice as long.
const ANSWER_BYTES_MAX: usize = 240_000;
/// Most rules that have a count of their own.
const COUNTED_RULES_MAX: usize = 250;
/// The least urgent severity that has a count of its own. Higher numbers count as this one.
const COUNTED_SEVERITY_MAX: u8 = 4;

/// What the counts of alerts are divided by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AlertKind {
    pub(crate) severity: u8,
    pub(crate) is_blocked: bool,
}

impl AlertKind {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let both = |severity| [false, true].map(|is_blocked| Self { severity, is_blocked });
        (1..=COUNTED_SEVERITY_MAX).flat_map(both)
    }
}

/// The numbers of alerts since the start of the process.
#[derive(Clone, Debug, Default)]
pub(crate) struct AlertCounts {
    pub(crate) by_kind: BTreeMap<AlertKind, u64>,
    /// The first rules of the cluster's own chain that have raised alerts, by `sid`. `None` stands
    /// for all later ones.
    pub(crate) by_rule: BTreeMap<Option<u32>, u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Recent {
    /// By the ids of tenants. The cluster's own chain has 0.
    lists: BTreeMap<u16, List>,
    bytes: usize,
    pub(crate) counts: AlertCounts,
}

/// The alerts of one tenant.
#[derive(Debug, Default)]
struct List {
    /// The oldest first.
    kept: VecDeque<Kept>,
    bytes: usize,
    /// The time of the newest alert that has made room.
    forgotten: Time,
    /// The number of all, since the start of the process.
    raised: u64,
}

#[derive(Debug)]
struct Kept {
    at: Time,
    record: AlertRecord,
}

fn size(record: &AlertRecord) -> usize {
    size_of::<Kept>() + record.signature.len() + record.category.len() + record.eve.len()
}

impl Recent {
    /// Counts an alert, and keeps it with its line.
    pub(super) fn add(&mut self, now: Time, at_ms: u64, alert: &Alert, eve: String) {
        let AlertCounts { by_kind, by_rule } = &mut self.counts;
        let severity = alert.rule.severity.clamp(1, COUNTED_SEVERITY_MAX);
        *by_kind.entry(AlertKind { severity, is_blocked: alert.is_blocked }).or_default() += 1;
        // Tenants choose their own numbers for rules.
        if alert.tenant == 0 {
            let sid = Some(alert.rule.sid);
            let has_count = by_rule.len() < COUNTED_RULES_MAX || by_rule.contains_key(&sid);
            *by_rule.entry(sid.filter(|_| has_count)).or_default() += 1;
        }

        let record = AlertRecord::new(alert, at_ms, eve);
        let list = self.lists.entry(alert.tenant).or_default();
        self.bytes += size(&record);
        list.bytes += size(&record);
        list.raised += 1;
        list.kept.push_back(Kept { at: now, record });
        while self.bytes > KEPT_BYTES_MAX
            && let Some(largest) = self.lists.values_mut().max_by_key(|list| list.bytes)
            && let Some(oldest) = largest.kept.pop_front()
        {
            self.bytes -= size(&oldest.record);
            largest.bytes -= size(&oldest.record);
            largest.forgotten = oldest.at;
        }
    }

    /// Returns the number of a tenant's alerts since the start of the process.
    pub(crate) fn raised(&self, tenant: TenantId) -> u64 {
        self.lists.get(&tenant.0).map_or(0, |list| list.raised)
    }

    /// Returns the newest alerts of a tenant after a time.
    pub(crate) fn list(
        &self,
        tenant: TenantId,
        filter: &Filter,
        after: Time,
        now: Time,
        limit: usize,
    ) -> AlertsPiece {
        // A durable node keeps its id when its host starts again, with an earlier clock.
        let after = if after > now { Time(0) } else { after };
        let none = List::default();
        let list = self.lists.get(&tenant.0).unwrap_or(&none);
        let later = list.kept.iter().rev().take_while(|kept| kept.at > after);
        let mut wanted = later.map(|kept| &kept.record).filter(|it| filter.admits(&it.subject()));
        let mut piece =
            AlertsPiece { now_ns: now.0, is_cut: list.forgotten > after, alerts: Vec::new() };
        let mut bytes = 0;
        for record in wanted.by_ref().take(limit.min(LIST_MAX)) {
            bytes += size(record);
            if bytes > ANSWER_BYTES_MAX {
                piece.is_cut = true;
                break;
            }
            piece.alerts.push(record.clone());
        }
        piece.is_cut |= wanted.next().is_some();
        piece
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::messages::live::LiveAnswer;
    use nearstate_packet_path::outbox::sample;

    const OWN: TenantId = TenantId(0);

    #[test]
    fn a_flood_of_one_tenant_leaves_the_alerts_of_others() {
        let mut recent = with_alerts(2, "{}");
        for (id, tenant) in (3..).zip([7].into_iter().chain([8; 10_000])) {
            let mut alert = sample(id, 9);
            alert.tenant = tenant;
            recent.add(Time(id), 0, &alert, "x".repeat(1000));
        }
        let list = |id| recent.list(TenantId(id), &Filter::default(), Time(0), Time(!0), 2);
        let ids = |id| list(id).alerts.iter().map(|alert| alert.id).collect::<Vec<_>>();
        assert_eq!([0, 7, 8, 9].map(ids), [&[2, 1][..], &[3], &[10_003, 10_002], &[]]);
        assert!(!list(7).is_cut && recent.bytes <= KEPT_BYTES_MAX);
        assert_eq!((recent.raised(TenantId(8)), recent.counts.by_rule.len()), (10_000, 2));
    }

    fn with_alerts(count: u32, line: &str) -> Recent {
        let mut recent = Recent::default();
        for number in 1..=count {
            recent.add(Time(number.into()), 0, &sample(number.into(), number), line.to_owned());
        }
        recent
    }

    #[test]
    fn a_list_has_the_newest_alerts_after_its_cursor_and_says_if_it_lacks_some() {
        let recent = with_alerts(6, "{}");
        for (filter, after, limit, ids, is_cut) in [
            ("", 4, 9, &[6, 5][..], false),
            ("sid!=5 dport=53", 0, 2, &[6, 4], true),
            ("sid=1-2,5 severity=3 action=allowed", 0, 3, &[5, 2, 1], false),
            ("action=blocked", 0, 9, &[], false),
            ("sid=1", 900, 9, &[1], false),
        ] {
            let piece = recent.list(OWN, &filter.parse().unwrap(), Time(after), Time(7), limit);
            let found: Vec<_> = piece.alerts.iter().map(|alert| alert.id).collect();
            assert_eq!((&found[..], piece.is_cut), (ids, is_cut), "{filter}");
        }
    }

    #[test]
    fn a_flood_stays_within_the_memory_the_labels_and_one_message() {
        for line in [String::new(), "\"".repeat(2000)] {
            let recent = with_alerts(30_000, &line);
            let by_rule = &recent.counts.by_rule;
            assert!(recent.bytes <= KEPT_BYTES_MAX && by_rule.len() == COUNTED_RULES_MAX + 1);
            assert_eq!(by_rule.values().sum::<u64>(), 30_000);
            let list = |text: &str| recent.list(OWN, &text.parse().unwrap(), Time(0), Time(!0), !0);
            assert!(list("sid=1").is_cut && list("").alerts[0].id == 30_000);
            assert!(LiveAnswer::decode(&LiveAnswer::Alerts(list("")).encode()).is_some());
        }
    }
}
