//! Adds up the usage of tenants for a billing period.
//!
//! An hour belongs to the period in which it begins. So periods that follow each other count each
//! packet once, wherever their borders are.

use crate::client::{ClusterClient, RequestError};
use core::fmt::Write as _;
use nearstate_placement::messages::pages::PageCopy;
use nearstate_placement::system::pages::Pages;
use nearstate_placement::system::usage::{GapKind, HOUR_S, Usage, UsageGap};
use nearstate_text::moment::utc;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// What has left the cluster for a tenant. Bytes are those of IP packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct UsageCounts {
    /// Packets to the outside.
    pub packets_out: u64,
    /// Their bytes.
    pub bytes_out: u64,
    /// Packets to the inside.
    pub packets_in: u64,
    /// Their bytes.
    pub bytes_in: u64,
    /// New flows.
    pub flows: u64,
}

impl UsageCounts {
    pub(super) fn add(&mut self, more: Usage) {
        let mut sum = Usage::from(self.all());
        sum.add(more);
        let Usage { packets_out, bytes_out, packets_in, bytes_in, flows, .. } = sum;
        *self = Self { packets_out, bytes_out, packets_in, bytes_in, flows };
    }

    /// Returns the counts in the order of their fields.
    #[must_use]
    pub const fn all(&self) -> [u64; 5] {
        [self.packets_out, self.bytes_out, self.packets_in, self.bytes_in, self.flows]
    }
}

/// The time that one line of a report covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum UsageStep {
    /// The whole period.
    #[default]
    Period,
    /// 24 hours, counted from the beginning of the period.
    Day,
    /// An hour.
    Hour,
}

/// Selects usage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UsageQuery {
    /// The name of a tenant, which may have been removed. `None` selects all.
    pub tenant: Option<String>,
    /// The beginning of the period, in milliseconds since 1970.
    pub from_ms: u64,
    /// The beginning of the next period.
    pub until_ms: u64,
    /// The time that one line covers.
    pub step: UsageStep,
}

/// The usage of one tenant in a span of time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct UsageLine {
    /// The name of the tenant.
    pub tenant: String,
    /// The beginning, as RFC 3339 in UTC.
    pub from: String,
    /// The beginning of the next span.
    pub until: String,
    /// The counts.
    #[serde(flatten)]
    pub counts: UsageCounts,
}

/// A span of time in which the usage of one node is incomplete, or in another hour.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct UsageGapLine {
    /// `crash`: what the node sent in this span is missing. `clock`: its clock has jumped from the
    /// one time to the other, and nothing is missing.
    pub kind: &'static str,
    /// The name of the node.
    pub node: String,
    /// The beginning, as RFC 3339 in UTC.
    pub from: String,
    /// The end. For a crash, the time at which the cluster has noticed it.
    pub until: String,
    /// The time between the two.
    pub length_ms: u64,
}

/// The usage in a period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct UsageSheet {
    /// Whether the cluster meters. It begins with its first tenant.
    pub is_metered: bool,
    /// The first hour, as RFC 3339 in UTC.
    pub from: String,
    /// The first hour after the period.
    pub until: String,
    /// Set while the counts can still grow: the time up to which all nodes have reported.
    pub reported_until: Option<String>,
    /// Whether some usage is so old that it is kept by UTC days, and not by hours.
    pub has_whole_days: bool,
    /// The lines, ordered by tenant and time. A span without usage has none.
    pub lines: Vec<UsageLine>,
    /// The gaps that touch the period.
    pub gaps: Vec<UsageGapLine>,
}

impl UsageSheet {
    fn of(pages: &Pages, query: &UsageQuery) -> Self {
        let hour_of = |ms: u64| ms.div_ceil(HOUR_S * 1000) * HOUR_S;
        let from_s = hour_of(query.from_ms);
        let until_s = hour_of(query.until_ms);
        let step_s = match query.step {
            UsageStep::Period => until_s.saturating_sub(from_s).max(1),
            UsageStep::Day => 24 * HOUR_S,
            UsageStep::Hour => HOUR_S,
        };
        let (mut sums, mut has_whole_days) = (BTreeMap::<_, UsageCounts>::new(), false);
        for row in pages.usage().filter(|row| (from_s..until_s).contains(&row.from_s)) {
            let start_s = from_s + (row.from_s - from_s) / step_s * step_s;
            let end_s = (start_s + step_s.max(row.seconds)).min(until_s);
            sums.entry((row.tenant, start_s, end_s)).or_default().add(row.usage);
            has_whole_days |= row.seconds > HOUR_S;
        }
        let time = |seconds: u64| utc(seconds.saturating_mul(1000));
        let line = |((tenant, start_s, end_s), counts): ((&str, _, _), _)| UsageLine {
            tenant: tenant.to_owned(),
            from: time(start_s),
            until: time(end_s),
            counts,
        };
        let touches = |it: &UsageGap| {
            it.from_ms.min(it.until_ms) / 1000 < until_s
                && it.from_ms.max(it.until_ms) / 1000 >= from_s
        };
        let reported_ms = pages.usage_processes().iter().map(|it| it.until_ms).min();
        Self {
            is_metered: pages.under("").next().is_some(),
            from: time(from_s),
            until: time(until_s),
            reported_until: reported_ms.filter(|ms| ms / 1000 < until_s).map(utc),
            has_whole_days,
            lines: sums.into_iter().map(line).collect(),
            gaps: pages.usage_gaps().into_iter().filter(touches).map(gap_line).collect(),
        }
    }

    /// Returns the lines as CSV (RFC 4180). No cell can be a formula, whatever the names are.
    #[must_use]
    pub fn to_csv(&self) -> String {
        let mut text =
            "tenant,from,until,packets_out,bytes_out,packets_in,bytes_in,flows\r\n".to_owned();
        for UsageLine { tenant, from, until, counts } in &self.lines {
            // Tenants have plain names, but a damaged backup could bring others.
            let is_plain = tenant.starts_with(|first: char| first.is_ascii_alphanumeric())
                && tenant.chars().all(|it| it.is_ascii_alphanumeric() || it == '-');
            let quoted = || format!("\"'{}\"", tenant.replace('"', "\"\""));
            let name = if is_plain { tenant.clone() } else { quoted() };
            let counts = counts.all().map(|count| count.to_string()).join(",");
            write!(text, "{name},{from},{until},{counts}\r\n").expect("a string has room");
        }
        text
    }
}

fn gap_line(UsageGap { kind, node, from_ms, until_ms, .. }: UsageGap) -> UsageGapLine {
    let kind = if kind == GapKind::Clock { "clock" } else { "crash" };
    let length_ms = until_ms.abs_diff(from_ms);
    UsageGapLine { kind, node, from: utc(from_ms), until: utc(until_ms), length_ms }
}

impl ClusterClient {
    /// Returns the usage in a period.
    ///
    /// # Errors
    /// If no node answers, or the system shard has no owner.
    pub async fn usage(&self, query: &UsageQuery) -> Result<UsageSheet, RequestError> {
        let copy = PageCopy::of_usage(query.tenant.as_deref(), query.from_ms / 1000);
        Ok(UsageSheet::of(&self.pages(copy).await?, query))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::Map;
    use nearstate_placement::system::usage::UsageReport;

    const HOUR_MS: u64 = HOUR_S * 1000;

    /// One packet of each name in each of 50 hours.
    fn pages(names: &[&str]) -> Pages {
        let mut pages = Pages::default();
        for hour in 0..50 {
            let mut report = UsageReport::default();
            (report.serial, report.until_ms) = (hour + 1, hour * HOUR_MS + 5);
            report.counts =
                names.iter().map(|it| (it.to_string(), [1, 60, 0, 0, 1].into())).collect();
            pages.add_usage(&report, &Map::unformed());
        }
        pages
    }

    fn query(from_ms: u64, until_ms: u64, step: UsageStep) -> UsageQuery {
        UsageQuery { tenant: None, from_ms, until_ms, step }
    }

    #[test]
    fn periods_that_follow_each_other_count_each_packet_once() {
        let pages = pages(&["a"]);
        for step in [UsageStep::Period, UsageStep::Day, UsageStep::Hour] {
            let borders = [0, 5 * HOUR_MS / 2, 30 * HOUR_MS, 30 * HOUR_MS + 1, 99 * HOUR_MS];
            let sheets =
                borders.windows(2).map(|it| UsageSheet::of(&pages, &query(it[0], it[1], step)));
            let sums: Vec<u64> =
                sheets.map(|it| it.lines.iter().map(|it| it.counts.flows).sum()).collect();
            assert_eq!(sums, [3, 27, 1, 19], "{step:?}");
        }
        let open = |hours| UsageSheet::of(&pages, &query(0, hours * HOUR_MS, UsageStep::Day));
        assert_eq!((open(49).reported_until, open(49).lines.len()), (None, 3));
        assert_eq!(open(50).reported_until.unwrap(), "1970-01-03T01:00:00.005Z");
    }

    #[test]
    fn no_cell_of_the_csv_is_a_formula() {
        let sheet =
            UsageSheet::of(&pages(&["=1+\"2\"", "a-1"]), &query(0, HOUR_MS, UsageStep::Period));
        let rest = "1970-01-01T00:00:00Z,1970-01-01T01:00:00Z,1,60,0,0,1";
        let lines: Vec<_> = sheet.to_csv().lines().skip(1).map(str::to_owned).collect();
        assert_eq!(lines, [format!("\"'=1+\"\"2\"\"\",{rest}"), format!("a-1,{rest}")]);
    }
}
