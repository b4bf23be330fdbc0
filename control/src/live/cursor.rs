//! Places in the lists of flows and of drops. Their text fits into a URL.

use core::fmt;
use core::str::FromStr;
use nearstate_placement::limits::MEMBERS_MAX;
use nearstate_store::{NodeId, ShardId};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use thiserror::Error;

/// A text is no cursor of this list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the cursor is invalid: give `next` of the last answer, or none to begin the list")]
#[non_exhaustive]
pub struct CursorError;

/// A place in the list of flows. The default is its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowCursor {
    pub(super) shard: ShardId,
    pub(super) cell: u32,
}

/// The time up to which the drops of each node are known. By default none are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DropCursor(pub(super) BTreeMap<NodeId, u64>);

/// The same for the alerts of each node.
pub type AlertCursor = DropCursor;

impl FlowCursor {
    /// The start of the shard after this one.
    pub(super) const fn after(shard: ShardId) -> Self {
        Self { shard: ShardId(shard.0 + 1), cell: 0 }
    }
}

impl Default for FlowCursor {
    fn default() -> Self {
        Self::after(ShardId::SYSTEM)
    }
}

fn pair<A: FromStr, B: FromStr>(text: &str) -> Option<(A, B)> {
    let (first, second) = text.split_once('.')?;
    Some((first.parse().ok()?, second.parse().ok()?))
}

impl FromStr for FlowCursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        match pair(text) {
            Some((shard @ 1.., cell)) => Ok(Self { shard: ShardId(shard), cell }),
            None if text.is_empty() => Ok(Self::default()),
            _ => Err(CursorError),
        }
    }
}

impl FromStr for DropCursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        let times = text.split_terminator('-').take(MEMBERS_MAX);
        let times = times.map(|part| pair(part).map(|(node, time_ns)| (NodeId(node), time_ns)));
        times.collect::<Option<_>>().map(Self).ok_or(CursorError)
    }
}

impl fmt::Display for FlowCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.shard.0, self.cell)
    }
}

impl fmt::Display for DropCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|(node, time_ns)| format!("{}.{time_ns}", node.0));
        f.write_str(&parts.collect::<Vec<_>>().join("-"))
    }
}

impl Serialize for FlowCursor {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl Serialize for DropCursor {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_survive_their_text_and_other_texts_are_refused() {
        assert_eq!("2.4096".parse::<FlowCursor>().unwrap().to_string(), "2.4096");
        assert_eq!("1.50-3.70".parse::<DropCursor>().unwrap().to_string(), "1.50-3.70");
        assert_eq!("".parse(), Ok(FlowCursor::default()));
        assert_eq!("".parse(), Ok(DropCursor::default()));
        for text in ["0.1", "1", "1.x", "70000.1", "1.50-3.70"] {
            assert_eq!(text.parse::<FlowCursor>(), Err(CursorError), "{text}");
        }
        for text in ["-", "1", "1.2-x"] {
            assert_eq!(text.parse::<DropCursor>(), Err(CursorError), "{text}");
        }
    }
}
