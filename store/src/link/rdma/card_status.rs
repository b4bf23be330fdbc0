//! Tells operators which owners are not read with the network card, and why.

use crate::host::lock::lock;
use crate::net::node_names::NodeNames;
use crate::types::NodeId;
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Why a node is asked over TCP although this node has a network card.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CardFallback {
    /// The other node offers no reads by card.
    NotOffered,
    /// The other node has refused the connection, or did not answer.
    Refused,
    /// This node's card cannot be used.
    NoCard,
    /// The connection failed during reads.
    Failed,
    /// The card did not complete its reads in time.
    TimedOut,
}

impl CardFallback {
    /// All reasons.
    pub const ALL: [Self; 5] =
        [Self::NotOffered, Self::Refused, Self::NoCard, Self::Failed, Self::TimedOut];

    /// Returns the short name of the reason, as in counters.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotOffered => "not-offered",
            Self::Refused => "refused",
            Self::NoCard => "no-card",
            Self::Failed => "failed",
            Self::TimedOut => "timed-out",
        }
    }
}

impl fmt::Display for CardFallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotOffered => "that node offers no reads by RDMA",
            Self::Refused => "that node did not accept the connection of the cards",
            Self::NoCard => "this node's card cannot be used",
            Self::Failed => "the connection of the cards has failed",
            Self::TimedOut => "the card did not complete its reads in time",
        })
    }
}

/// The nodes that are asked over TCP at present, and the number of times that this began.
#[derive(Debug, Default)]
pub struct CardStatus {
    asked: Mutex<BTreeMap<NodeId, CardFallback>>,
    counts: [AtomicU64; CardFallback::ALL.len()],
    opened: AtomicU64,
}

impl CardStatus {
    /// Returns how often reads from a node began to go over TCP for a reason.
    #[must_use]
    pub fn fallbacks(&self, reason: CardFallback) -> u64 {
        self.counts[reason as usize].load(Ordering::Relaxed)
    }

    /// Returns the counts of all reasons with their names.
    #[must_use]
    pub fn named(&self) -> [(&'static str, u64); CardFallback::ALL.len()] {
        CardFallback::ALL.map(|reason| (reason.name(), self.fallbacks(reason)))
    }

    /// Returns the number of connections that were opened.
    #[must_use]
    pub fn opened(&self) -> u64 {
        self.opened.load(Ordering::Relaxed)
    }

    /// Returns the nodes that are asked over TCP at present, with the reasons.
    #[must_use]
    pub fn asked(&self) -> Vec<(NodeId, CardFallback)> {
        lock(&self.asked).iter().map(|(node, reason)| (*node, *reason)).collect()
    }

    /// Notes that a node is asked over TCP. Counts and logs each new reason.
    pub(crate) fn fell_back(
        &self,
        names: &NodeNames,
        node: NodeId,
        reason: CardFallback,
        detail: &str,
    ) {
        if lock(&self.asked).insert(node, reason) == Some(reason) {
            return;
        }
        self.counts[reason as usize].fetch_add(1, Ordering::Relaxed);
        let node = names.label(node);
        tracing::warn!(%node, %reason, detail, "reads from this node go over TCP, not over RDMA");
    }

    /// Notes that a connection to a node was opened.
    pub(crate) fn opened_to(&self, names: &NodeNames, node: NodeId) {
        self.opened.fetch_add(1, Ordering::Relaxed);
        lock(&self.asked).remove(&node);
        tracing::info!(node = %names.label(node), "reads from this node go over RDMA");
    }

    /// Forgets nodes for which `is_known` returns `false`.
    pub(crate) fn keep_known(&self, is_known: impl Fn(NodeId) -> bool) {
        lock(&self.asked).retain(|node, _| is_known(*node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fallback_counts_once_until_the_reason_changes_or_the_card_works_again() {
        let status = CardStatus::default();
        let node = NodeId(2);
        let names = NodeNames::default();
        let mut expected = [0; CardFallback::ALL.len()];
        for reason in CardFallback::ALL {
            status.fell_back(&names, node, reason, "");
            status.fell_back(&names, node, reason, "");
            expected[reason as usize] += 1;
            assert_eq!(status.asked(), [(node, reason)]);
        }
        status.opened_to(&names, node);
        assert_eq!(status.asked(), []);
        status.fell_back(&names, node, CardFallback::Failed, "");
        expected[CardFallback::Failed as usize] += 1;
        assert_eq!(CardFallback::ALL.map(|reason| status.fallbacks(reason)), expected);
        status.keep_known(|other| other != node);
        assert_eq!((status.asked(), status.opened()), (vec![], 1));
    }
}
