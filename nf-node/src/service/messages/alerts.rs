//! The parts of questions and answers about alerts, and about the rules that raise them.

use super::filter::{AlertSubject, Subject};
use core::fmt;
use nearstate_inspect::Alert;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Most skipped rules that get a warning of their own.
const WARNINGS_MAX: usize = 20;

/// The newest alerts of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AlertsPiece {
    /// The alerts, the newest first.
    pub alerts: Vec<AlertRecord>,
    /// The node's time.
    pub now_ns: u64,
    /// Whether older alerts are missing that the question may have asked for.
    pub is_cut: bool,
}

/// An alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AlertRecord {
    /// A repeated alert has the same id.
    pub id: u64,
    /// The time by the node's clock, in milliseconds since 1970.
    pub at_ms: u64,
    /// The IP protocol.
    pub protocol: u8,
    /// The sender of the packet.
    pub source: SocketAddr,
    /// Its receiver.
    pub destination: SocketAddr,
    /// The number of the rule.
    pub sid: u32,
    /// The rule's priority.
    pub severity: u8,
    /// The rule's message.
    pub signature: String,
    /// The description of the rule's class.
    pub category: String,
    /// Whether the packet was dropped.
    pub is_blocked: bool,
    /// The line in the node's file.
    pub eve: String,
}

impl AlertRecord {
    pub(crate) fn new(alert: &Alert, at_ms: u64, eve: String) -> Self {
        Self {
            id: alert.id,
            at_ms,
            protocol: alert.protocol,
            source: alert.source,
            destination: alert.destination,
            sid: alert.rule.sid,
            severity: alert.rule.severity,
            signature: alert.rule.message.clone(),
            category: alert.rule.category.clone(),
            is_blocked: alert.is_blocked,
            eve,
        }
    }

    /// Returns `blocked` or `allowed`, as EVE does.
    #[must_use]
    pub const fn action(&self) -> &'static str {
        action_name(self.is_blocked)
    }

    pub(crate) const fn subject(&self) -> Subject<'static> {
        let sid = self.sid;
        let severity = self.severity;
        let action = self.action();
        Subject {
            protocol: self.protocol,
            side: "",
            source: self.source,
            destination: Some(self.destination),
            translated: None,
            state: None,
            reason: None,
            alert: Some(AlertSubject { sid, severity, action }),
        }
    }
}

pub(crate) const fn action_name(is_blocked: bool) -> &'static str {
    if is_blocked { "blocked" } else { "allowed" }
}

/// The rules of the function `ips`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Signatures {
    /// The number of rules that apply.
    pub loaded: u64,
    /// The number of rules that do not.
    pub skipped: u64,
    /// The first 500 of those.
    pub first_skipped: Vec<SkippedSignature>,
    /// The memory that the loaded rules take.
    pub memory_bytes: u64,
}

/// A rule that does not apply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SkippedSignature {
    /// The file as the settings name it.
    pub file: String,
    /// The line in that file.
    pub line: u64,
    /// The column in that line.
    pub column: u64,
    /// The number of the rule, if it has one.
    pub sid: Option<u32>,
    /// Why it does not apply.
    pub reason: String,
}

impl Signatures {
    /// Returns a line for each of the first skipped rules, and one for all others.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let named = self.first_skipped.iter().take(WARNINGS_MAX);
        let mut lines: Vec<_> = named.map(ToString::to_string).collect();
        if let more @ 1.. = self.skipped.saturating_sub(lines.len() as u64) {
            lines.push(format!("ips skips {more} more: the dashboard and the API list them"));
        }
        lines
    }

    pub(super) fn is_plain(&self) -> bool {
        let mut texts = self.first_skipped.iter().flat_map(|rule| [&rule.file, &rule.reason]);
        !texts.any(|text| text.contains(char::is_control))
    }
}

impl fmt::Display for Signatures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ending = if self.loaded == 1 { "" } else { "s" };
        write!(f, "ips: {} rule{ending} loaded, {} skipped", self.loaded, self.skipped)
    }
}

impl fmt::Display for SkippedSignature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, column, sid, reason } = self;
        let rule = sid.map_or("a rule".to_owned(), |sid| format!("sid {sid}"));
        write!(f, "{file}:{line}:{column}: ips skips {rule}: {reason}")
    }
}
