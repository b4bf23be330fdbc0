//! IPv6 multicast groups that a node joins on each side. Neighbours send their solicitations for
//! the node's addresses to these groups (RFC 4291 section 2.7.1).
//!
//! A switch with multicast snooping (RFC 4541) forwards a solicitation only to group members. So
//! the node reports its groups when it starts, and after each query (RFC 3810). It reports twice at
//! the start, because one report may be lost. Each node reports for itself, from its own Ethernet
//! address. A node never sends queries.

use crate::packet::headers::ethernet::MacAddress;
use crate::packet::headers::multicast_listener::ReportReason;
use crate::packet::headers::neighbour;
use crate::router::interface::Interface;
use core::net::Ipv6Addr;
use nearstate_placement::Side;
use nearstate_store::{Address, Time};

/// Reports that a starting node sends.
const FIRST_REPORTS: u8 = 2;
/// Minimum interval between two reports, however many queries arrive.
pub(super) const REPORT_MS: u64 = 1000;

const SIDES: [Side; 2] = [Side::Inside, Side::Outside];

/// Groups and pending reports of one side.
#[derive(Debug, Default)]
struct Membership {
    groups: Vec<Ipv6Addr>,
    /// Remaining reports of the start.
    first_reports: u8,
    is_queried: bool,
    /// Earliest time of the next report.
    not_before: Time,
}

/// The groups of both sides.
#[derive(Debug, Default)]
pub(super) struct Groups([Membership; 2]);

impl Groups {
    /// Collects the groups of the router's own addresses and of the chain's external addresses. The
    /// router answers for external addresses on both sides.
    pub(super) fn new(
        own: &[(Address, MacAddress)],
        external: &[Address],
        interfaces: &[Interface; 2],
    ) -> Self {
        Self(interfaces.each_ref().map(|interface| {
            let own = own
                .iter()
                .filter(|(_, mac)| *mac == interface.shared_mac || *mac == interface.node_mac);
            let all = own.map(|(address, _)| address).chain(external);
            let all = all.filter(|address| address.ipv4().is_none());
            let group = |address: &Address| neighbour::solicited_node(address.octets().into());
            let mut groups: Vec<_> = all.map(group).collect();
            groups.sort_unstable();
            groups.dedup();
            let first_reports = if groups.is_empty() { 0 } else { FIRST_REPORTS };
            Membership { groups, first_reports, ..Membership::default() }
        }))
    }

    /// Returns the groups of a side.
    pub(super) fn of(&self, side: Side) -> &[Ipv6Addr] {
        &self.0[side as usize].groups
    }

    /// Schedules the reports of the start once more.
    pub(super) fn report_again(&mut self) {
        let with_groups = self.0.iter_mut().filter(|side| !side.groups.is_empty());
        with_groups.for_each(|side| side.first_reports = FIRST_REPORTS);
    }

    /// Schedules a report, because a query has arrived.
    pub(super) fn on_query(&mut self, side: Side) {
        let membership = &mut self.0[side as usize];
        membership.is_queried = !membership.groups.is_empty();
    }

    /// Returns when to call [`Groups::next_due`].
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let due = self.0.iter().filter(|side| side.first_reports > 0 || side.is_queried);
        due.map(|side| side.not_before).min()
    }

    /// Returns one due report: its side and its reason.
    pub(super) fn next_due(&mut self, now: Time) -> Option<(Side, ReportReason)> {
        SIDES.into_iter().zip(&mut self.0).find_map(|(side, membership)| {
            let Membership { first_reports, is_queried, not_before, .. } = membership;
            if *not_before > now || *first_reports == 0 && !*is_queried {
                return None;
            }
            let reason =
                if *first_reports > 0 { ReportReason::Begins } else { ReportReason::Asked };
            (*first_reports, *is_queried) = (first_reports.saturating_sub(1), false);
            *not_before = now.plus_ms(REPORT_MS);
            Some((side, reason))
        })
    }
}
