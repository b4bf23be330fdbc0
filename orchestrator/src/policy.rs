//! What an operator wants: number and names of the nodes, and the time limits for them.

use thiserror::Error;

/// Largest number of nodes of one orchestrator.
pub const NODES_MAX: u16 = 64;

/// A policy that no plan can follow.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PolicyError {
    /// The number of nodes is 0 or too large.
    #[error("{0} nodes are wanted; it must be 1 to {NODES_MAX}")]
    Nodes(u16),
    /// The prefix does not result in valid node names.
    #[error("node names begin with `{0}`; it must be 1 to 16 letters, digits or dashes")]
    Prefix(String),
}

/// What an operator wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Number of nodes.
    pub nodes: u16,
    /// Prefix of the nodes' names. A number from 1 follows it.
    pub name_prefix: String,
    /// Time limit from the start of a node until it is ready.
    pub ready_timeout_ms: u64,
    /// Time limit for a node to end before it is killed.
    pub stop_timeout_ms: u64,
    /// Number of consecutive failed starts after which a node is given up.
    pub failed_starts_max: u32,
    /// Delay after a failed start, multiplied by the number of failures so far.
    pub retry_after_ms: u64,
}

impl Policy {
    /// A policy for `nodes` nodes, called n1, n2, ...
    ///
    /// # Errors
    /// If `nodes` is 0 or too large.
    pub fn of_nodes(nodes: u16) -> Result<Self, PolicyError> {
        let policy = Self {
            nodes,
            name_prefix: "n".to_owned(),
            ready_timeout_ms: 20_000,
            stop_timeout_ms: 6_000,
            failed_starts_max: 3,
            retry_after_ms: 200,
        };
        policy.check()?;
        Ok(policy)
    }

    /// Checks that a plan can follow the policy.
    ///
    /// # Errors
    /// Names the setting that is wrong.
    pub fn check(&self) -> Result<(), PolicyError> {
        if self.nodes == 0 || self.nodes > NODES_MAX {
            return Err(PolicyError::Nodes(self.nodes));
        }
        let plain = |c: u8| c.is_ascii_alphanumeric() || c == b'-';
        let prefix = &self.name_prefix;
        if prefix.is_empty() || prefix.len() > 16 || !prefix.bytes().all(plain) {
            return Err(PolicyError::Prefix(prefix.clone()));
        }
        Ok(())
    }

    /// Name of the node with this number, counted from 1.
    #[must_use]
    pub fn name(&self, number: u16) -> String {
        format!("{}{number}", self.name_prefix)
    }

    /// Names of all wanted nodes.
    pub fn names(&self) -> impl Iterator<Item = String> + '_ {
        (1..=self.nodes).map(|number| self.name(number))
    }
}

/// The nodes that a plan should run.
#[derive(Clone, Debug)]
pub(crate) struct Goal {
    /// Names of the nodes.
    pub(crate) names: Vec<String>,
    /// Whether all nodes may form the cluster, because they wait for a majority of each other.
    /// Otherwise only the first one may.
    pub(crate) forms_together: bool,
}

impl Goal {
    /// The numbered nodes of a policy.
    pub(crate) fn of(policy: &Policy) -> Self {
        Self { names: policy.names().collect(), forms_together: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_that_cannot_be_followed_are_refused() {
        assert_eq!(Policy::of_nodes(0), Err(PolicyError::Nodes(0)));
        assert_eq!(Policy::of_nodes(65), Err(PolicyError::Nodes(65)));
        let mut policy = Policy::of_nodes(3).unwrap();
        assert_eq!(policy.names().collect::<Vec<_>>(), ["n1", "n2", "n3"]);
        policy.name_prefix = "../n".to_owned();
        assert!(policy.check().is_err());
    }
}
