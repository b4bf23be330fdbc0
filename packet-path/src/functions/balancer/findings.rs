//! What one node has found out about a backend, and the verdict of several such findings.

use crate::config::chain::CheckConfig;
use core::fmt;
use serde::{Deserialize, Serialize};

/// Why a probe has failed. It has no text of the backend, so that reports can show it as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ProbeFailure {
    /// No program listens on the port.
    Refused,
    /// The network cannot reach the backend's host.
    Unreachable,
    /// The backend has not answered in time.
    Timeout,
    /// The backend has closed the connection without an answer.
    Closed,
    /// The TLS handshake has failed.
    Handshake,
    /// The answer has this unexpected HTTP status.
    Status(u16),
    /// The answer is no HTTP, or lacks the expected bytes.
    WrongAnswer,
    /// The node's own host, or the router of a tenant, has no route to the backend.
    NoRoute,
    /// The node's own host has refused a socket or a packet.
    NoSocket,
    /// The backend offers only cipher suites that probes lack.
    OldSuites,
}

impl ProbeFailure {
    /// Returns the name in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Unreachable => "unreachable",
            Self::Timeout => "timeout",
            Self::Closed => "closed",
            Self::Handshake => "handshake",
            Self::Status(_) => "status",
            Self::WrongAnswer => "wrong-answer",
            Self::NoRoute => "no-route",
            Self::NoSocket => "no-socket",
            Self::OldSuites => "old-suites",
        }
    }

    /// Whether the node cannot make the probe, which so says nothing about the backend.
    #[must_use]
    pub const fn is_local(self) -> bool {
        matches!(self, Self::NoRoute | Self::NoSocket | Self::OldSuites)
    }
}

impl fmt::Display for ProbeFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refused => "connection refused",
            Self::Unreachable => "host unreachable",
            Self::Timeout => "no answer in time",
            Self::Closed => "closed without an answer",
            Self::Handshake => "TLS handshake failed",
            Self::Status(status) => return write!(f, "HTTP status {status}"),
            Self::WrongAnswer => "unexpected answer",
            Self::NoRoute => "the node's host has no route to it",
            Self::NoSocket => "the node's host allows no probe",
            Self::OldSuites => "probes need TLS 1.3, or ECDHE with GCM or ChaCha20",
        })
    }
}

/// The result of a probe, or of enough equal ones in a row.
pub type Finding = Result<(), ProbeFailure>;

/// Counts the probes in a row that have passed, failed, or never left the host.
#[derive(Debug, Default)]
pub struct Streak {
    last: Option<Finding>,
    length: u32,
}

impl Streak {
    /// Adds a probe. Returns its result once the streak is as long as `rise` or `fall`.
    pub fn add(&mut self, probe: Finding, check: &CheckConfig) -> Option<Finding> {
        let class = |probe: Finding| probe.map_err(ProbeFailure::is_local);
        // Nothing speaks against a backend that waits, and passes its very first probe.
        let is_first_pass = self.last.is_none() && probe.is_ok() && check.starts_down;
        let goes_on = self.last.replace(probe).map(class) == Some(class(probe));
        self.length = if goes_on { self.length.saturating_add(1) } else { 1 };
        (is_first_pass || self.length >= needed(probe, check)).then_some(probe)
    }

    /// Whether a streak has begun, and lacks only one probe.
    #[doc(hidden)]
    pub fn lacks_one(&self, check: &CheckConfig) -> bool {
        self.last.is_some_and(|probe| self.length.saturating_add(1) == needed(probe, check))
    }
}

const fn needed(probe: Finding, check: &CheckConfig) -> u32 {
    if probe.is_ok() { check.rise } else { check.fall }
}

/// Returns the verdict of all probers, or `None` if the last one stays.
///
/// Down needs more than half of them, and up needs half. So one prober with a broken path can
/// neither take a backend out nor keep it out. A silent prober (`None`) counts for neither side.
/// A prober that cannot send its probes does not count at all.
pub fn majority(findings: &[Option<Finding>]) -> Option<Finding> {
    let failures = || findings.iter().filter_map(|finding| (*finding)?.err());
    let voters = findings.len() - failures().filter(|failure| failure.is_local()).count();
    let passes = findings.iter().filter(|finding| **finding == Some(Ok(()))).count();
    if voters > 0 && passes * 2 >= voters {
        return Some(Ok(()));
    }
    failures().filter(|failure| !failure.is_local()).nth(voters / 2).map(Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(sign: char) -> Option<Finding> {
        match sign {
            '+' => Some(Ok(())),
            '-' => Some(Err(ProbeFailure::Refused)),
            'x' => Some(Err(ProbeFailure::NoRoute)),
            _ => None,
        }
    }

    #[test]
    fn a_finding_needs_rise_or_fall_probes_in_a_row() {
        let check = toml::from_str("kind = 'tcp'\nrise = 2\nfall = 3").unwrap();
        let mut streak = Streak::default();
        for (probe, expected) in "++--+----+-xx-++".chars().zip("?+?????--??????+".chars()) {
            assert_eq!(streak.add(finding(probe).unwrap(), &check), finding(expected));
        }
    }

    #[test]
    fn one_dead_or_blind_prober_of_several_decides_nothing() {
        let verdicts = [
            ('+', "+ ++- ++? +- +? +xx +-x"),
            ('-', "- -- --+ --? --x -xx"),
            ('?', "? -? -?? +?? +-? -?x x xxx"),
        ];
        for (verdict, cases) in verdicts {
            for case in cases.split(' ') {
                let findings: Vec<_> = case.chars().map(finding).collect();
                assert_eq!(majority(&findings), finding(verdict), "{case}");
            }
        }
    }
}
