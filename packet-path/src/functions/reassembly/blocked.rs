//! Gives the entries of a blocked connection the lifetime that follows a reset.
//!
//! No FIN or reset of such a connection may pass, so it would keep its external port for hours.

use super::Reassembler;
use super::connection::{Head, Phase};
use super::firewall_mark::Mark;
use super::reader::StreamReader;
use super::storage::Found;
use crate::extension::{Call, Halt};
use crate::packet::headers::tcp::flags::{ACK, RST, SYN};
use nearstate_store::table::lifetimes::TTL_MAX_S;

/// The block outlasts the firewall's entry by this time.
const MARGIN_S: u32 = 30;

impl<R: StreamReader> Reassembler<R> {
    /// Looks at the entry of the packet's flow.
    pub(super) fn peek(&self, call: &mut Call<'_>) -> Result<Found, Halt> {
        let slot = call.slot();
        let key = self.key(call, &call.tuple());
        Ok(Found { slot, key, entry: call.peek(slot, &key)? })
    }

    /// Returns that entry if it blocks this segment.
    pub(super) fn block_of(&self, call: &mut Call<'_>) -> Result<Option<(Found, Head)>, Halt> {
        let flags = call.tcp().map_or(RST, |tcp| tcp.flags());
        let is_later = flags & RST == 0 && flags & (SYN | ACK) != SYN;
        if !is_later || !self.reader.keeps_dropped() || call.is_hairpin() || call.is_fragment() {
            return Ok(None);
        }
        let found = self.peek(call)?;
        // After a new SYN, the other entries may be those of the next connection.
        let blocks =
            |it: &Head| it.summary.phase == Phase::Blocked && it.summary.reopening.is_none();
        Ok(found.head().filter(blocks).map(|it| (found, it)))
    }

    /// Returns `Ok` once no lifetime needs a change.
    pub(super) fn abort(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let Some((found, mut head)) = self.block_of(call)? else { return Ok(()) };
        // Without a firewall, only this entry keeps the connection from going on in midstream.
        if head.summary.is_aborted || !call.abort_connection()? || self.mark == Mark::NONE {
            return Ok(());
        }
        head.summary.is_aborted = true;
        let ttl_s = TTL_MAX_S.min(self.timeouts.tcp_transitory_s + MARGIN_S);
        Err(call.put(found.slot, found.key, found.entry.as_ref(), head.encode(), ttl_s))
    }
}
