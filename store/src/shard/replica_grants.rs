//! A shard's part in replica leases: it grants them as the owner, and tells readers its role.

use super::Shard;
use crate::consensus::Role;
use crate::host::clock::boot_now;
use crate::mutant::AnyMutant;
use crate::net::replica_lease::{Answer, Question};
use crate::types::NodeId;

impl Shard {
    /// Answers a follower's question; `None` unless this is a flow shard.
    pub(crate) fn replica_lease(&self, from: NodeId, question: Question) -> Option<Answer> {
        // This is the lock of the gate, so no entry passes between the grant and its floor.
        let mut holders = self.replica.reads.as_ref()?.holders();
        Some(holders.answer(from, question, boot_now(), || self.owner_lease.promise(boot_now)))
    }

    /// Tells readers whether this node is a follower. It stays one during an election.
    pub(super) fn publish_role(&self, role: Role) {
        let follows = self.has_part() && matches!(role, Role::Follower | Role::Candidate);
        self.replica.reads.iter().for_each(|reads| reads.table.following().set_follower(follows));
    }

    /// Tells the machine until when entries may have been seen without a report.
    pub(super) fn note_lost_holders(&self) {
        if let Some(reads) = &self.replica.reads {
            let until = reads.holders().unreported_until(boot_now());
            reads.table.following().set_unreported_until(until);
        }
    }

    /// Follows a deposition, and the start of a hand-over. Keeps the holders, because entries may
    /// still be applied under their leases.
    pub(super) fn after_ownership(&self) {
        if AnyMutant::GateEndsWithRole.is_present() {
            self.replica.reads.iter().for_each(|reads| reads.holders().forget());
        }
    }
}
