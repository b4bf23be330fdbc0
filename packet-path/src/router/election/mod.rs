//! Elects the *active* node of each attachment. Only that node sends frames from the shared
//! Ethernet address, so a switch sees the address move once for each failover.
//!
//! The nodes elect on the link, because only the link shows which of them share a switch. With
//! ECMP a node hears no other one, and is active. Every node still forwards the frames that reach
//! it, so no promise rests on the election.
//!
//! The first packet thread runs an `Instance` for each attachment, and the others read the
//! [`ElectionBoard`]. Backups poll only on `inside`, `outside` and the *lead* of each
//! interface, its first attachment. On other VLANs the node wins that is active on the lead.
//!
//! **Invariant:** Without a failure the shared address keeps its port. Test:
//! `each_drawn_failure_moves_the_shared_address_at_most_once`.

mod board;
mod damping;
mod instance;
mod instances;
mod message;

pub(crate) use board::Fitness;
pub use board::{Duty, ElectionBoard, Electorate, Hearing};
pub(super) use instances::Instances;
pub(super) use message::is_election;

use super::{Role, Router, Vrf};
use nearstate_store::Time;

impl Router {
    /// Follows the results of the election. Call this before the packets of each round. Returns
    /// whether the other packet threads must do so now.
    #[inline]
    pub(crate) fn follow_election(&mut self, now: Time) -> bool {
        if self.own.elections.is_late(now) {
            self.own.doubt_elections(now);
        }
        let changes = self.own.layout.board.election.changes();
        if core::mem::replace(&mut self.election_changes, changes) == changes {
            return false;
        }
        self.own.follow_duties();
        self.tell_tenants(Vrf::follow_duties);
        self.own.role == Role::First
    }

    /// Whether [`Self::follow_election`] has work, so that the thread must not sleep.
    pub(crate) fn has_election_news(&self) -> bool {
        self.election_changes != self.own.layout.board.election.changes()
    }

    /// Tells the election that other members share this attachment, so silence there is a fault.
    #[doc(hidden)]
    pub fn expect_nodes(&mut self, attachment: &str) {
        self.own.expect_nodes(attachment);
    }

    /// Sets how well the node could serve as the active one. The first packet thread decides that.
    pub(crate) fn set_fitness(&self, fitness: Fitness) {
        if self.own.role == Role::First {
            self.own.layout.board.election.set_fitness(fitness);
        }
    }
}
