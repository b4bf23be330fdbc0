//! What all network functions share: packet, keys, timeouts, rules, zones and fragments. The
//! built-in ones make one pure call for each packet. Other programs add theirs by
//! [`crate::extension`].
//!
//! **Invariant:** A function never changes the frame. It reads the packet's *current* tuple, may
//! change that tuple (a translation), and may request changes of state.
//!
//! If the whole chain forwards a packet without requesting changes, the pipe writes the difference
//! between the parsed and the current tuple into the frame ([`crate::packet::rewrite`]). If
//! functions request changes, these become one transaction, and the pipe parks the packet as it
//! came in. Once the transaction is committed, the pipe processes the packet again from the start.
//!
//! **Invariant:** Processing is a fixed point: after the changes of a packet are committed, the
//! same packet requests no more changes. So retransmissions, and packets that are sent again after
//! a node failed, are harmless. Test: `any_packets_in_any_chain_keep_the_invariants`.

#[doc(hidden)]
pub mod decisions;
pub mod fragments;
mod public_paths;
pub mod rules;
pub mod settings_marker;
pub mod source_check;
pub mod state_key;
#[cfg(test)]
pub(crate) mod test_store;
pub mod timeouts;
pub mod topology;

#[doc(inline)]
pub use public_paths::*;

use crate::nf::decisions::Decisions;
use crate::nf::state_key::KeyKind;
use crate::packet::headers::tcp::flags::RST;
use crate::packet::parsed::{Parsed, Transport};
use crate::verdict::Verdict;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Condition, Entry, Key, TenantId, Time, Transaction};

/// A packet that passes through a chain.
#[derive(Debug)]
pub struct Packet<'a> {
    /// The frame as it came in.
    pub frame: &'a [u8],
    /// The result of parsing the frame.
    pub parsed: &'a Parsed,
    /// The tenant that the packet belongs to.
    pub tenant: TenantId,
    /// The side that the packet came in on.
    pub side: Side,
    /// The flow as translated by the functions so far, or `None` if none has translated it. The
    /// caller owns the memory, so a packet without translation costs no copy.
    pub translated: &'a mut Option<FlowTuple>,
    /// The packet comes from outside to a mapping that its host requested by PCP ([`pcp`]). Filters
    /// let it pass even if the host has sent nothing to its source.
    pub is_invited: bool,
    /// A host outside opened this flow to the inside host's own address. No NAT translates the
    /// answers, because the outside host expects them from that address.
    pub keeps_source: bool,
    /// Newer settings than those of this node have allowed the flow. So the flow may have a backend
    /// that this node does not know yet.
    pub is_of_newer_settings: bool,
}

impl<'a> Packet<'a> {
    /// Creates a packet from a frame and its side. Functions write its translation to `translated`.
    #[must_use]
    #[inline(always)]
    pub const fn new(
        (frame, side): (&'a [u8], Side),
        parsed: &'a Parsed,
        tenant: TenantId,
        translated: &'a mut Option<FlowTuple>,
    ) -> Self {
        Self {
            frame,
            parsed,
            tenant,
            side,
            translated,
            is_invited: false,
            keeps_source: false,
            is_of_newer_settings: false,
        }
    }
}

impl Packet<'_> {
    /// Returns the flow as translated by the functions so far.
    #[must_use]
    #[inline]
    pub fn tuple(&self) -> &FlowTuple {
        self.translated.as_ref().unwrap_or(&self.parsed.tuple)
    }

    /// Returns the same flow for translation.
    #[inline]
    pub fn tuple_mut(&mut self) -> &mut FlowTuple {
        self.translated.get_or_insert(self.parsed.tuple)
    }

    /// Whether this packet keeps the entry of a key alive.
    ///
    /// ICMP errors do not (RFC 4787 REQ-12, RFC 5508 REQ-6), and neither do resets (RFC 7857
    /// section 9). Only outbound packets keep a mapping alive, and the permission of a remote end
    /// to send to it. Inbound packets may be unwanted (RFC 4787 REQ-6).
    #[must_use]
    #[inline]
    pub fn keeps_alive(&self, key: &Key) -> bool {
        let counts = match self.parsed.transport {
            Transport::IcmpError { .. } | Transport::LaterFragment => false,
            Transport::Tcp { flags } => flags & RST == 0,
            Transport::Udp | Transport::Echo { .. } | Transport::Other => true,
        };
        counts
            && key.kind() != KeyKind::NatIn as u8
            && (self.side == Side::Inside || key.kind() != KeyKind::NatFilter as u8)
    }
}

/// The changes that the functions of a chain request, as an unfinished transaction. Functions add
/// conditions and writes; the pipe sets the id and the slot.
pub type Changes = Transaction;

/// Returns the key that a condition is about.
#[inline]
pub(crate) const fn key_in(condition: &Condition) -> &Key {
    let (Condition::Absent(key)
    | Condition::Present(key)
    | Condition::Version(key, _)
    | Condition::Expired(key, _)) = condition;
    key
}

/// A network function.
pub trait NetworkFunction {
    /// Returns the function's name in configurations, counters and traces.
    fn name(&self) -> &'static str;

    /// Returns the key of the one entry that decides on this packet, if any.
    fn key(&self, packet: &Packet<'_>) -> Option<Key>;

    /// Decides on a packet. `state` is the entry of [`NetworkFunction::key`], if there is one.
    ///
    /// This call is pure: it reads no clock, draws no random number and sends nothing. A function
    /// that requests a change returns [`Verdict::Commit`] if it cannot finish the packet without
    /// the outcome (the port is not known yet), and [`Verdict::Forward`] if the rest of the chain
    /// can go on.
    fn process(
        &self,
        now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
    ) -> Verdict;

    /// Does [`NetworkFunction::process`], and notes what a firewall or a balancer has decided.
    #[doc(hidden)]
    #[inline]
    fn decide(
        &self,
        now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
        _decisions: &mut Decisions,
    ) -> Verdict {
        self.process(now, packet, state, changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nf::test_store::{ACK, FIN, RST, SYN, echo, end, error, tcp, udp};

    /// R4787-6, R4787-12, R5508-6, R7857-9.
    #[test]
    fn errors_and_resets_keep_no_entry_alive_and_only_outbound_packets_keep_mappings_alive() {
        let a = "10.0.0.1:1000";
        let b = "192.0.2.1:80";
        let rows = [
            (udp(a, b), true),
            (tcp(SYN, a, b), true),
            (tcp(ACK, a, b), true),
            (tcp(FIN, a, b), true),
            (tcp(RST, a, b), false),
            (tcp(RST | ACK, a, b), false),
            (echo(true, "10.0.0.1:7", "192.0.2.1:7"), true),
            (echo(false, "10.0.0.1:7", "192.0.2.1:7"), true),
            (error(17, a, b), false),
        ];
        let tenant = TenantId(0);
        for (parsed, expected) in rows {
            let side = Side::Inside;
            let tuple = parsed.tuple;
            let mut translated = None;
            let translated = &mut translated;
            let frame = &[][..];
            let mut packet = Packet::new((frame, side), &parsed, tenant, translated);
            let out = state_key::nat_out(tenant, 17, end(a));
            for key in [out, state_key::firewall(tenant, &tuple)] {
                assert_eq!(packet.keeps_alive(&key), expected, "{parsed:?}");
            }
            assert!(!packet.keeps_alive(&state_key::nat_in(tenant, 17, end(b))));
            let permission = state_key::nat_filter(tenant, 17, end(a), end(b));
            assert_eq!(packet.keeps_alive(&permission), expected, "{parsed:?}");
            packet.side = Side::Outside;
            assert!(!packet.keeps_alive(&permission), "{parsed:?}");
        }
    }
}
