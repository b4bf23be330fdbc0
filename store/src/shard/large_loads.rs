//! Answers loads of large values from this node's replica.
//!
//! A replica that has the wanted version needs no lease, because the caller compares versions. Only
//! the owner may say that an entry is older or absent.

use crate::host::clock::boot_now;
use crate::large::{LargeAnswer, LargeRequest};
use crate::net::messages::{APP_BYTES_MAX, NotServed};
use crate::shard::Shard;

const _: () = assert!(LargeAnswer::BYTES_MAX + LargeAnswer::PIECES_MAX * 12 + 256 <= APP_BYTES_MAX);

impl Shard {
    /// Answers a load, or names the leader. The owner answers with [`NotServed::Busy`] for a slot
    /// that it does not have.
    pub(crate) async fn load_large(
        &self,
        request: &LargeRequest,
    ) -> Result<LargeAnswer, NotServed> {
        let loaded = self.replica.read_flows(|flows| {
            let mut answer = LargeAnswer::default();
            let may_answer = flows.is_current_for(request) || boot_now() < self.lease_until();
            (may_answer && flows.load_large(request, &mut answer)).then_some(answer)
        });
        loaded.await.flatten().ok_or_else(|| match self.view.leader() {
            Some(leader) if leader == self.node => NotServed::Busy,
            leader => NotServed::NotOwner(leader.map_or(0, |leader| leader.0)),
        })
    }
}
