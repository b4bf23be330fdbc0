//! Which reports of each process are counted, and the gaps that crashes and clocks have left.

use super::UsageReport;
use crate::map::{Map, MemberState};
use crate::system::pages::Pages;
use nearstate_store::NodeId;
use nearstate_store::mutant::AnyMutant;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const PROCESSES: &str = "usage/processes";
const GAPS: &str = "usage/gaps";
/// Ended processes that are remembered, because their reports may still be under way.
const ENDED_KEPT: usize = 64;
/// The newest gaps that are kept.
const GAPS_KEPT: usize = 2048;

/// A process that reports usage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct UsageProcess {
    /// The name of its node.
    pub name: String,
    /// The time up to which it has reported, in milliseconds since 1970.
    pub until_ms: u64,
    process: u64,
    node: u64,
    serial: u64,
    /// When another process first reported while this one was suspected.
    silent_ms: Option<u64>,
}

/// Why usage is missing, or in the wrong hour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum GapKind {
    /// The process has ended without its last report. What it sent in between is not counted.
    Crash,
    /// The node's clock has jumped from the one time to the other. All usage is counted.
    Clock,
}

/// A span of time with incomplete or shifted usage of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub struct UsageGap {
    /// What has happened.
    pub kind: GapKind,
    /// The name of the node.
    pub node: String,
    /// The beginning, in milliseconds since 1970.
    pub from_ms: u64,
    /// The end. For a crash, the time at which the cluster has noticed it.
    pub until_ms: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Processes {
    open: Vec<UsageProcess>,
    ended: Vec<u64>,
}

fn read<T: DeserializeOwned + Default>(pages: &Pages, key: &str) -> T {
    pages.get(key).and_then(|page| serde_json::from_str(&page.text).ok()).unwrap_or_default()
}

fn write(pages: &mut Pages, key: &str, value: &impl Serialize) {
    pages.put(key, &serde_json::to_string(value).expect("plain values can be written as JSON"));
}

impl Processes {
    pub(super) fn read(pages: &Pages) -> Self {
        read(pages, PROCESSES)
    }

    /// Whether a report is new. A process repeats one until it is confirmed, so none is missing.
    pub(super) fn is_next(&self, report: &UsageReport) -> bool {
        match self.open.iter().find(|it| it.process == report.process) {
            Some(known) => report.serial > known.serial || AnyMutant::UsageCountsTwice.is_present(),
            None => report.serial == 1 && !self.ended.contains(&report.process),
        }
    }

    /// Notes a new report, ends the processes that can send no more, and writes the pages.
    pub(super) fn note(&mut self, report: &UsageReport, map: &Map, pages: &mut Pages) {
        let UsageReport { process, node, serial, until_ms, .. } = *report;
        let name = map.member(NodeId(node)).map_or_else(|| node.to_string(), |it| it.name.clone());
        let jump =
            |from_ms| UsageGap { kind: GapKind::Clock, node: name.clone(), from_ms, until_ms };
        let mut gaps: Vec<_> = report.expected_ms.map(jump).into_iter().collect();
        let now_ms = report.sent_ms.max(until_ms);
        self.open.retain(|it| it.process != process);
        self.open.retain_mut(|other| {
            let state = map.state_of(NodeId(other.node));
            if state == MemberState::Suspected {
                other.silent_ms.get_or_insert(now_ms);
            }
            // A cluster that has started with a backup gives the ids out again.
            let is_replaced = other.node == node;
            if state.is_live() && !is_replaced {
                return true;
            }
            self.ended.push(other.process);
            gaps.push(UsageGap {
                kind: GapKind::Crash,
                node: other.name.clone(),
                from_ms: other.until_ms,
                until_ms: other.silent_ms.unwrap_or(now_ms).max(other.until_ms),
            });
            false
        });
        match report.is_last {
            true => self.ended.push(process),
            false => {
                self.open.push(UsageProcess {
                    name,
                    until_ms,
                    process,
                    node,
                    serial,
                    silent_ms: None,
                });
            }
        }
        self.ended.drain(..self.ended.len().saturating_sub(ENDED_KEPT));
        write(pages, PROCESSES, self);
        if !gaps.is_empty() {
            let all = [pages.usage_gaps(), gaps].concat();
            write(pages, GAPS, &&all[all.len().saturating_sub(GAPS_KEPT)..]);
        }
    }
}

impl Pages {
    /// Returns the gaps, the oldest first.
    #[must_use]
    pub fn usage_gaps(&self) -> Vec<UsageGap> {
        read(self, GAPS)
    }

    /// Returns the processes that have not ended.
    #[must_use]
    pub fn usage_processes(&self) -> Vec<UsageProcess> {
        Processes::read(self).open
    }
}
