//! Decides on TCP and UDP flows that nodes read for their domain, and that still await one.
//!
//! Without a rule with `domain`, the chain reads no requests. Such a flow may then go on only if
//! all domains are allowed. So its entry keeps its mark through every change of state.

use super::entry::{DOMAIN_RELEASED, PROVISIONAL, with_windows};
use super::tcp_state::{Segment, TcpState};
use super::{Firewall, Flow, FlowState, judge, key_of, rewrite, windows};
use crate::nf::decisions::Decisions;
use crate::nf::{Changes, Packet};
use crate::packet::parsed::Transport;
use crate::verdict::Verdict;
use nearstate_store::{Condition, Entry, Write};

impl Firewall {
    /// Does [`Self::process_known`] for such a flow.
    #[inline(never)]
    pub(super) fn process_provisional(
        &self,
        packet: &mut Packet<'_>,
        flow: Flow,
        entry: &Entry,
        changes: &mut Changes,
        decisions: &mut Decisions,
    ) -> Verdict {
        if !self.reads_domains
            && let Some(verdict) = self.decide_unread(packet, flow, entry, changes, decisions)
        {
            return verdict;
        }
        let earlier = changes.writes.len();
        let verdict = self.process_known(packet, flow, entry, changes, decisions);
        // The next connection on these ports may have other rules.
        if let Some(Write::Put { value, .. }) = changes.writes.get_mut(earlier)
            && Flow::decode(value).is_some_and(|new| new.rule_epoch == flow.rule_epoch)
        {
            value.0[0] |= PROVISIONAL;
        }
        verdict
    }

    /// Returns `None` if the packet is to be treated like that of any known flow.
    #[cold]
    fn decide_unread(
        &self,
        packet: &Packet<'_>,
        flow: Flow,
        entry: &Entry,
        changes: &mut Changes,
        decisions: &mut Decisions,
    ) -> Option<Verdict> {
        // A reset carries no request, and lets the other end clean up.
        if let Transport::Tcp { flags } = packet.parsed.transport
            && Segment::of(flags) == Segment::Reset
        {
            return None;
        }
        let key = key_of(packet);
        let tuple = flow.opening(&key);
        let found = self.rules.first_match(flow.opened_from, &tuple);
        if let Some(reason) = judge(&self.rules, found, flow.opened_from, &tuple, || false) {
            decisions.rule = found.map(|found| found.number);
            return Some(Verdict::Drop(reason));
        }
        // A node that still lacks the flow's rules must leave it to the others.
        if flow.rule_epoch >= self.rule_epoch || flow.state != FlowState::Tcp(TcpState::Established)
        {
            return None;
        }
        // The stored stream will lack bytes, so it would hang if a rule with `domain` returned.
        let mut value = with_windows(flow.encode(), windows(&entry.value));
        value.0[0] |= DOMAIN_RELEASED;
        changes.conditions.push(Condition::Version(key, entry.version));
        changes.writes.push(rewrite(key, value, &self.timeouts));
        Some(Verdict::Forward)
    }
}
