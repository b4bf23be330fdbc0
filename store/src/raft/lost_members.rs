//! Members of a group that an operator has declared lost. This node answers for them, so that the
//! group can elect a leader (see [`crate::shard::lost_majority`]).

use crate::host::lock::lock;
use crate::net::messages::{Ballot, Voted};
use crate::types::{NodeId, Term};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Lost members, each with the highest term that it may have seen. Clones share one list.
#[derive(Clone, Debug, Default)]
pub(crate) struct LostMembers(Arc<Mutex<BTreeMap<NodeId, Term>>>);

impl LostMembers {
    pub(crate) fn add(&self, node: NodeId, seen: Term) {
        lock(&self.0).insert(node, seen);
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        lock(&self.0).contains_key(&node)
    }

    /// Returns a lost member's vote: it is granted in terms that the member cannot have seen.
    pub(crate) fn vote(&self, node: NodeId, asked: Ballot) -> Option<Voted> {
        let seen = *lock(&self.0).get(&node)?;
        let granted = asked.term > seen.0;
        let known = Ballot { term: seen.0, node: node.0, committed: false };
        let ballot = if granted { asked } else { known };
        Some(Voted { ballot, granted, last_log: None })
    }
}

#[test]
fn a_lost_member_votes_only_in_terms_that_it_has_not_seen() {
    let absent = LostMembers::default();
    let node = NodeId(2);
    let ask = |term| Ballot { term, node: 1, committed: false };
    assert!(absent.vote(node, ask(9)).is_none(), "a living member votes itself");
    absent.add(node, Term(7));
    let refusal = absent.vote(node, ask(7)).unwrap();
    assert!(!refusal.granted && refusal.ballot == Ballot { node: 2, ..ask(7) });
    let vote = absent.vote(node, ask(8)).unwrap();
    assert!(vote.granted && vote.ballot == ask(8));
}
