//! A fault of a cluster in words, with what the operator can do about it.

use core::fmt;
use nearstate_store::NodeId;

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Severity {
    /// Packets are lost or wait now.
    Critical,
    /// The cluster serves, but with less reserve than it should have.
    Warning,
}

impl Severity {
    /// Returns the word for it in JSON and in labels.
    #[doc(hidden)]
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
}

/// What a finding is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Subject {
    /// Another cluster has the same name.
    OtherCluster,
    /// Shards have no majority.
    Majority,
    /// Shards have a majority, but no owner.
    Owners,
    /// Shards have fewer replicas than wanted.
    Replicas,
    /// Replicas are behind their owner.
    Lag,
    /// A change of the cluster key is unfinished.
    Key,
    /// Tables or ports run out.
    Room,
    /// Replicas or load are not spread as they should be.
    Placement,
    /// Shards are between two sets of voters.
    Voters,
    /// Services of the load balancer lack backends.
    Services,
    /// One node.
    Node(NodeId),
    /// Names do not resolve, or downloads of sets fail.
    Feeds,
    /// Rules that decide on packets are not in force.
    Policy,
    /// Nodes do not serve tenants as their files say.
    Tenants,
    /// Nodes do not hear each other on a link that they share.
    Links,
}

impl Subject {
    /// Returns the word for it in labels.
    #[doc(hidden)]
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::OtherCluster => "other-cluster",
            Self::Majority => "majority",
            Self::Owners => "owners",
            Self::Replicas => "replicas",
            Self::Lag => "lag",
            Self::Key => "key",
            Self::Room => "room",
            Self::Placement => "placement",
            Self::Voters => "voters",
            Self::Services => "services",
            Self::Feeds => "feeds",
            Self::Policy => "policy",
            Self::Tenants => "tenants",
            Self::Links => "links",
            Self::Node(_) => "nodes",
        }
    }
}

/// A fault in words. Its text is the summary and the advice.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// How urgent it is.
    pub severity: Severity,
    /// What it is about.
    pub subject: Subject,
    /// What is wrong, in one sentence.
    pub summary: String,
    /// What follows from it, and what to do. Commands are between backticks.
    pub advice: String,
}

impl Finding {
    /// A finding about a cluster that still serves.
    #[must_use]
    pub fn warning(subject: Subject, summary: String, advice: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, subject, summary, advice: advice.into() }
    }

    /// A finding about packets that are lost or wait now.
    #[must_use]
    pub fn critical(subject: Subject, summary: String, advice: impl Into<String>) -> Self {
        Self { severity: Severity::Critical, ..Self::warning(subject, summary, advice) }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.summary, self.advice)
    }
}
