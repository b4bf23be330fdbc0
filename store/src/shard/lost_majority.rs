//! Lets a group continue with one replica after it has lost its majority for good.
//!
//! An operator declares which members never return. Data that only those members had is lost. For a
//! short time this node answers for them: they agree to everything, as if each had this node's log.
//! So this node is elected, and makes itself the only voter. Afterwards the group is an ordinary
//! one and can grow again.
//!
//! Only one member may do this: two would become two owners. During the change no messages are
//! accepted from the declared members, in case they are still running.

#![expect(clippy::disallowed_methods, reason = "the edge: waits to be elected")]

use crate::consensus::{ChangeError, Role};
use crate::shard::Shard;
use core::time::Duration;

/// Delay between two attempts to become the only voter.
const RETRY: Duration = Duration::from_millis(10);
/// Time limit for the change. The operator must repeat the command after it.
const TIMEOUT: Duration = Duration::from_secs(30);

impl Shard {
    /// Becomes the only voter, with the assumed agreement of the lost members, if that succeeds in
    /// time.
    pub(crate) async fn continue_without_lost_members(&self) {
        if tokio::time::timeout(TIMEOUT, self.become_only_voter()).await.is_err() {
            tracing::warn!(shard = %self.id, "not the only voter in time: repeat the command");
        }
        self.replica.absent.clear();
    }

    /// Makes this node the only voter once it leads.
    async fn become_only_voter(&self) {
        let mut statuses = self.subscribe();
        loop {
            let may_go_on = statuses.wait_for(|it| matches!(it.role, Role::Leader | Role::Stopped));
            let has_stopped = may_go_on.await.is_ok_and(|status| status.role == Role::Stopped);
            if has_stopped {
                return;
            }
            match self.replica.change_voters(&[self.node]).await {
                Ok(()) => return,
                // The majority was lost during a hand-over, so no election will end it.
                Err(ChangeError::NotLeader(Some(heir))) => self.replica.give_way_to(heir).await,
                // Another change is running, or this node lost the leadership.
                Err(_) => {}
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}
