//! What a fleet tells its operator.

use core::fmt;
use nearstate_store::NodeId;
use std::net::SocketAddr;

/// Something that a [`crate::Fleet`] has seen or done. `Display` gives a sentence for a log.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum FleetEvent {
    /// A node runs that another orchestrator has started, or an earlier one.
    Adopted(String),
    /// A node is being started.
    Starting(String),
    /// A node is a member of the cluster, and answers.
    Ready {
        /// Name of the node.
        name: String,
        /// Id of the node.
        id: NodeId,
        /// Address of the node.
        listen: SocketAddr,
    },
    /// A node did not start, or has ended without an order.
    Failed {
        /// Name of the node.
        name: String,
        /// What happened.
        why: String,
    },
    /// A node was added to the roster.
    Added {
        /// Name of the node.
        name: String,
        /// The reason.
        why: String,
    },
    /// A node was removed from the roster. It is drained before it ends.
    Removed {
        /// Name of the node.
        name: String,
        /// The reason.
        why: String,
    },
    /// A node owns nothing any more.
    Drained(String),
    /// A node is told to end.
    Stopping {
        /// Name of the node.
        name: String,
        /// The reason.
        why: String,
    },
    /// A node has ended as it should.
    Stopped(String),
    /// The load was evened out after a change of the roster.
    Rebalanced {
        /// Number of slots that have moved to another shard.
        slots: usize,
    },
    /// A host does not answer.
    HostSilent {
        /// Name of the host.
        host: String,
        /// The error, and what to do.
        why: String,
    },
    /// A host answers again.
    HostBack(String),
    /// Another orchestrator has the turn.
    Follows(String),
    /// Something cannot be done now. The text says why, and what to do.
    Hindered(String),
}

impl FleetEvent {
    /// Whether an operator should look at the event.
    #[must_use]
    pub const fn is_warning(&self) -> bool {
        matches!(self, Self::Failed { .. } | Self::HostSilent { .. } | Self::Hindered(_))
    }

    fn sentence(&self) -> String {
        match self {
            Self::Adopted(name) => format!("adopts {name}"),
            Self::Starting(name) => format!("starts {name}"),
            Self::Ready { name, id, listen } => {
                format!("{name} is ready at {listen} (id {})", id.0)
            }
            Self::Failed { name, why } => format!("{name} {why}"),
            Self::Added { name, why } => format!("adds {name}: {why}"),
            Self::Removed { name, why } => format!("removes {name}: {why}"),
            Self::Drained(name) => format!("{name} is drained"),
            Self::Stopping { name, why } => format!("stops {name}: {why}"),
            Self::Stopped(name) => format!("{name} has stopped"),
            Self::Rebalanced { slots } => format!("has evened out the load: {slots} slots moved"),
            Self::HostSilent { host, why } => format!(
                "host {host}: {why}. Its nodes are replaced on other hosts once they stop serving"
            ),
            Self::HostBack(host) => format!("host {host} answers again"),
            Self::Follows(other) => format!("leaves the next step to the orchestrator {other}"),
            Self::Hindered(why) => why.clone(),
        }
    }
}

impl fmt::Display for FleetEvent {
    /// Texts of engines, nodes and records may have control characters. They become spaces.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence().replace(char::is_control, " "))
    }
}
