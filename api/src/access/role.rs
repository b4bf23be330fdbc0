//! The roles of tokens and sessions.

use core::fmt;
use core::str::FromStr;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a caller may do. Each role has the rights of those before it, but a reader cannot report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Role {
    /// Sends reports for the feedback, and does nothing else.
    Reporter = -1,
    /// Sees the cluster, its flows and its settings.
    Reader,
    /// Changes settings and placement, ends flows, and reads the audit log.
    Operator,
    /// Manages tokens, makes backups, and gives up lost nodes.
    Administrator,
}

impl Role {
    /// Whether this role may do what needs that one. Reports change weights, which no reader may.
    pub(crate) fn includes(self, needed: Self) -> bool {
        self >= needed && (self, needed) != (Self::Reader, Self::Reporter)
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Reporter => "reporter",
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Administrator => "administrator",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Role {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all =
            [Self::Reporter, Self::Reader, Self::Operator, Self::Administrator].into_iter();
        all.find(|role| role.name() == text)
            .ok_or("give reader, operator, administrator or reporter")
    }
}
