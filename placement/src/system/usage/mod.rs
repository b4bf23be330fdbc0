//! The usage of tenants by hour, as [`super::pages`] that the reports of nodes add to.
//!
//! A process numbers its reports, and repeats each one until it is confirmed. The page of an hour
//! has a line for each tenant: its name and five counts. Old hours are added up to days. Pages go
//! by their number and never by their age, so a wrong clock removes nothing.
//!
//! **Invariant:** A report counts once, however often it is repeated. A process that ends without
//! its last report leaves a gap. Test: `usage_counts_once_and_crashes_leave_gaps`.

mod processes;
#[cfg(test)]
mod tests;

pub use processes::{GapKind, UsageGap, UsageProcess};

use super::pages::{Pages, decode_command};
use crate::archive::DecodeError;
use crate::map::{Map, validate_name};
use core::fmt::Write as _;
use processes::Processes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Hours that are kept one by one: 45 days.
pub const HOURS_KEPT: usize = 45 * DAY_HOURS;
/// Days that are kept before them.
pub const DAYS_KEPT: usize = 400;
/// Bytes of all pages of usage. Beyond them hours become days earlier.
pub const USAGE_BYTES_MAX: usize = 64 << 20;
/// Seconds of an hour.
pub const HOUR_S: u64 = 3600;
const DAY_HOURS: usize = 24;
const DAY_S: u64 = HOUR_S * DAY_HOURS as u64;

/// The beginning of all keys.
pub(crate) const USAGE: &str = "usage/";
const HOURS: &str = "usage/hour/";
const DAYS: &str = "usage/day/";
const REPORT_BEGINS: &[u8] = br#"{"add-usage":"#;

/// What has left the cluster for a tenant. Bytes are those of IP packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u64; 5]", into = "[u64; 5]")]
#[non_exhaustive]
pub struct Usage {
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

impl From<[u64; 5]> for Usage {
    fn from([packets_out, bytes_out, packets_in, bytes_in, flows]: [u64; 5]) -> Self {
        Self { packets_out, bytes_out, packets_in, bytes_in, flows }
    }
}

impl From<Usage> for [u64; 5] {
    fn from(Usage { packets_out, bytes_out, packets_in, bytes_in, flows }: Usage) -> Self {
        [packets_out, bytes_out, packets_in, bytes_in, flows]
    }
}

impl Usage {
    fn combined(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        let (own, other): ([u64; 5], [u64; 5]) = (self.into(), other.into());
        core::array::from_fn(|at| combine(own[at], other[at])).into()
    }

    /// Adds other counts.
    pub fn add(&mut self, other: Self) {
        *self = self.combined(other, u64::saturating_add);
    }

    /// Returns what was added since earlier totals.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        self.combined(earlier, u64::saturating_sub)
    }
}

/// What a process has counted since its previous report, within one hour.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct UsageReport {
    /// The random number of the process.
    pub process: u64,
    /// The id of its node.
    pub node: u64,
    /// The number of the report, from 1.
    pub serial: u64,
    /// When the process has read its counters, in milliseconds since 1970.
    pub until_ms: u64,
    /// When it has sent this copy. A report may wait long for a majority.
    pub sent_ms: u64,
    /// The time that the node's clock should have shown then, if it has jumped.
    pub expected_ms: Option<u64>,
    /// Whether the process has ended in good order.
    pub is_last: bool,
    /// The counts by the name of the tenant.
    pub counts: BTreeMap<String, Usage>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Command<R> {
    AddUsage(R),
}

impl UsageReport {
    pub(super) fn is_one(payload: &[u8]) -> bool {
        payload.starts_with(REPORT_BEGINS)
    }

    /// Encodes the report for the log. No log may get it below level 2.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&Command::AddUsage(self)).expect("numbers can be written as JSON")
    }

    /// Decodes a report.
    ///
    /// # Errors
    /// If the text is no report, or has a name that no line can hold.
    pub fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        let Command::AddUsage::<Self>(report) = decode_command(text)?;
        report.counts.keys().try_for_each(|name| validate_name(name))?;
        if report.counts.keys().any(|name| name.contains(char::is_whitespace)) {
            return Err(DecodeError::Inconsistent("a name has a space".to_owned()));
        }
        Ok(report)
    }
}

/// The usage of a tenant in an hour, or in a day that is older than [`HOURS_KEPT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UsageRow<'a> {
    /// The name of the tenant.
    pub tenant: &'a str,
    /// The beginning, in seconds since 1970.
    pub from_s: u64,
    /// The length.
    pub seconds: u64,
    /// The counts.
    pub usage: Usage,
}

fn lines_of(text: &str) -> impl Iterator<Item = (&str, Usage)> {
    text.lines().filter_map(|line| {
        let (name, counts) = line.split_once(' ')?;
        let mut counts = counts.split(' ').map(|count| count.parse().unwrap_or(0));
        Some((name, core::array::from_fn(|_| counts.next().unwrap_or(0)).into()))
    })
}

/// Returns the beginning of the hour or day that a key names.
fn start_of(key: &str) -> Option<u64> {
    key.strip_prefix(HOURS).or_else(|| key.strip_prefix(DAYS))?.parse().ok()
}

/// Whether a page has no usage that begins before a time.
pub(crate) fn is_from(key: &str, from_s: u64) -> bool {
    start_of(key).is_none_or(|start_s| start_s >= from_s)
}

/// Returns the text of a page without the lines of other tenants.
pub(crate) fn of_tenant(key: &str, text: &str, tenant: &str) -> String {
    let is_own = |line: &&str| line.strip_prefix(tenant).is_some_and(|it| it.starts_with(' '));
    match start_of(key) {
        Some(_) => text.lines().find(is_own).unwrap_or_default().to_owned(),
        None => text.to_owned(),
    }
}

impl Pages {
    /// Adds a report, unless it was added before. Returns the revision after it.
    pub fn add_usage(&mut self, report: &UsageReport, map: &Map) -> u64 {
        let mut processes = Processes::read(self);
        if !processes.is_next(report) {
            return self.revision;
        }
        self.revision += 1;
        processes.note(report, map, self);
        if !report.counts.is_empty() {
            let counts = report.counts.iter().map(|(name, usage)| (name.as_str(), *usage));
            if self.add_lines(HOURS, report.until_ms / 1000 / HOUR_S * HOUR_S, counts) {
                self.shorten_usage();
            }
        }
        self.revision
    }

    /// Adds counts to the page of an hour or day. Returns whether the page is new.
    fn add_lines<'a>(
        &mut self,
        prefix: &str,
        start_s: u64,
        counts: impl Iterator<Item = (&'a str, Usage)>,
    ) -> bool {
        let key = format!("{prefix}{start_s:017}");
        let before = self.get(&key).map(|page| page.text.clone());
        let old = before.as_deref().unwrap_or_default();
        let mut old_lines = old.split_inclusive('\n').peekable();
        let mut text = String::with_capacity(old.len());
        // Both are sorted by name. Lines without new counts are copied, which is much faster.
        for (name, mut usage) in counts {
            let is_before = |line: &&str| line.split(' ').next() < Some(name);
            text.extend(core::iter::from_fn(|| old_lines.next_if(is_before)));
            let own = old_lines.next_if(|line| line.split(' ').next() == Some(name));
            lines_of(own.unwrap_or_default()).for_each(|(_, earlier)| usage.add(earlier));
            let [a, b, c, d, e] = usage.into();
            writeln!(text, "{name} {a} {b} {c} {d} {e}").expect("a string has room");
        }
        text.extend(old_lines);
        self.put(&key, &text);
        before.is_none()
    }

    /// Adds the oldest hours to their days, and removes the oldest days.
    fn shorten_usage(&mut self) {
        loop {
            let is_large = self.bytes_under(USAGE) > USAGE_BYTES_MAX;
            let hours = self.under(HOURS).count();
            let days = self.under(DAYS).count();
            let prefix = if hours > HOURS_KEPT || is_large && hours > 2 * DAY_HOURS {
                HOURS
            } else if days > DAYS_KEPT || is_large && days > 0 {
                DAYS
            } else {
                return;
            };
            let Some(key) = self.under(prefix).next().map(|(rest, _)| [prefix, rest].concat())
            else {
                return;
            };
            let oldest = self.pages.remove(&key).filter(|_| prefix == HOURS);
            if let Some((page, start_s)) = oldest.zip(start_of(&key)) {
                self.add_lines(DAYS, start_s / DAY_S * DAY_S, lines_of(&page.text));
            }
        }
    }

    /// Returns the usage of all days, and then that of all hours.
    pub fn usage(&self) -> impl Iterator<Item = UsageRow<'_>> {
        let rows = |(prefix, seconds)| {
            let pages =
                self.under(prefix).filter_map(|(start, page)| Some((start.parse().ok()?, page)));
            pages.flat_map(move |(from_s, page)| {
                lines_of(&page.text).map(move |(tenant, usage)| UsageRow {
                    tenant,
                    from_s,
                    seconds,
                    usage,
                })
            })
        };
        [(DAYS, DAY_S), (HOURS, HOUR_S)].into_iter().flat_map(rows)
    }
}
