//! Waits for changes of a group's state.

use super::{Replica, Types};
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::{RaftDataMetrics, RaftServerMetrics};

type ServerWatch = WatchReceiverOf<Types, RaftServerMetrics<Types>>;

/// Follows changes of the group.
pub(crate) struct Watch {
    server: ServerWatch,
    data: WatchReceiverOf<Types, RaftDataMetrics<Types>>,
    /// The last result of [`role_of`].
    role: RaftServerMetrics<Types>,
}

/// Returns role, leader, term and members, without the time that each append changes at a follower.
fn role_of(server: &ServerWatch) -> RaftServerMetrics<Types> {
    RaftServerMetrics { last_leader_contact: None, ..server.borrow_watched().clone() }
}

impl Watch {
    /// Waits until role, leader, term or members change. Returns `false` if the group has stopped.
    pub(crate) async fn role_changed(&mut self) -> bool {
        while self.server.changed().await.is_ok() {
            if core::mem::replace(&mut self.role, role_of(&self.server)) != self.role {
                return true;
            }
        }
        false
    }

    /// Waits until any state changes. Returns `false` if the group has stopped.
    pub(crate) async fn anything_changed(&mut self) -> bool {
        tokio::select! {
            changed = self.server.changed() => {
                self.role = role_of(&self.server);
                changed.is_ok()
            }
            changed = self.data.changed() => changed.is_ok(),
        }
    }
}

impl Replica {
    pub(crate) fn watch(&self) -> Watch {
        let server = self.raft.server_metrics();
        Watch { role: role_of(&server), server, data: self.raft.data_metrics() }
    }
}

#[cfg(test)]
mod tests {
    use super::super::voting_tests::{OWNER, append, voter};
    use super::*;
    use crate::types::{NodeId, Term};
    use futures::FutureExt;

    #[tokio::test]
    async fn appends_change_no_role_but_an_election_does() {
        let replica = voter(0).await;
        let mut any = replica.watch();
        while replica.raft.server_metrics().borrow_watched().last_leader_contact.is_none() {
            assert!(any.anything_changed().await);
        }
        let mut watch = replica.watch();
        let mut contacts = replica.raft.server_metrics();
        let first = contacts.borrow_watched().last_leader_contact;
        replica.append(append()).await.unwrap();
        while contacts.borrow_watched().last_leader_contact == first {
            contacts.changed().await.unwrap();
        }
        assert_eq!(watch.role_changed().now_or_never(), None);
        replica.replace_leader(Term(1), NodeId(OWNER)).await;
        assert!(watch.role_changed().await);
        replica.stop().await;
        while watch.role_changed().await {}
    }
}
