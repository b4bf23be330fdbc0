//! The roles of tokens and sessions.

use core::fmt;
use core::str::FromStr;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a caller may do. Each role has the rights of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Role {
    /// Sees the cluster, its flows and its settings.
    Reader,
    /// Changes settings and placement, ends flows, and reads the audit log.
    Operator,
    /// Manages tokens, makes backups, and gives up lost nodes.
    Administrator,
}

impl Role {
    const fn name(self) -> &'static str {
        match self {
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
        let mut all = [Self::Reader, Self::Operator, Self::Administrator].into_iter();
        all.find(|role| role.name() == text).ok_or("give reader, operator or administrator")
    }
}
