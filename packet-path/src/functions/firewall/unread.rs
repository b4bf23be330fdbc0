//! Decides on flows that await their domain, after the last rule with `domain` is gone.
//!
//! The chain then reads no requests, so such a flow may go on only if all domains are allowed.

use super::entry::{DOMAIN_RELEASED, with_windows};
use super::tcp_state::TcpState;
use super::{Firewall, Flow, FlowState, judge, key_of, rewrite, windows};
use crate::nf::decisions::Decisions;
use crate::nf::{Changes, Packet};
use crate::verdict::Verdict;
use nearstate_store::{Condition, Entry};

impl Firewall {
    /// Returns `None` if the packet is to be treated like that of any known flow.
    #[cold]
    pub(super) fn decide_unread(
        &self,
        packet: &Packet<'_>,
        flow: Flow,
        entry: &Entry,
        changes: &mut Changes,
        decisions: &mut Decisions,
    ) -> Option<Verdict> {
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
