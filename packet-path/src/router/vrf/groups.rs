//! IPv6 multicast groups that a node joins on each attachment. Neighbours send their solicitations
//! for the node's addresses to these groups (RFC 4291 section 2.7.1).
//!
//! A switch with multicast snooping (RFC 4541) forwards a solicitation only to group members. So
//! the node reports its groups when it starts, and after each query (RFC 3810). It reports twice at
//! the start, because one report may be lost. Each node reports for itself, from its own Ethernet
//! address. A node never sends queries.

use super::advertising::ALL_ROUTERS;
use crate::frame::AttachmentId;
use crate::packet::headers::multicast_listener::ReportReason;
use crate::packet::headers::neighbour;
use crate::router::layout::Layout;
use crate::router::link_local;
use core::net::Ipv6Addr;
use nearstate_store::{Address, Time};

/// Reports that a starting node sends.
const FIRST_REPORTS: u8 = 2;
/// Minimum interval between two reports, however many queries arrive.
pub(in crate::router) const REPORT_MS: u64 = 1000;

/// Groups and pending reports of one attachment.
#[derive(Debug, Default)]
struct Membership {
    groups: Vec<Ipv6Addr>,
    /// Remaining reports of the start.
    first_reports: u8,
    is_queried: bool,
    /// Earliest time of the next report.
    not_before: Time,
}

impl Membership {
    fn due_at(&self) -> Option<Time> {
        (self.first_reports > 0 || self.is_queried).then_some(self.not_before)
    }
}

/// The groups of all attachments.
#[derive(Debug, Default)]
pub(in crate::router) struct Groups {
    /// By the number of the attachment.
    all: Vec<Membership>,
    due_at: Option<Time>,
}

impl Groups {
    /// Collects the groups of the router's own addresses and of the chain's external addresses.
    pub(in crate::router) fn new(layout: &Layout, external: &[Address]) -> Self {
        let is_v6 = |address: &Address| address.ipv4().is_none();
        let external: Vec<Address> = external.iter().copied().filter(is_v6).collect();
        let membership = |id| {
            let attachment = layout.attachment(id)?;
            let config = &attachment.config;
            let link = layout.link(attachment.link)?;
            let own = config.addresses.iter().map(|own| own.address);
            let own = own.chain(config.node_addresses.iter().copied()).map(Address::from);
            let own = own.filter(is_v6).chain([link.shared_mac, link.node_mac].map(link_local));
            let group = |address: Address| neighbour::solicited_node(address.octets().into());
            let mut groups: Vec<_> = own.chain(external.iter().copied()).map(group).collect();
            groups.extend(attachment.advertisement.as_ref().map(|_| ALL_ROUTERS));
            groups.sort_unstable();
            groups.dedup();
            Some(Membership { groups, ..Membership::default() })
        };
        let all = layout.ids().map(|id| membership(id).unwrap_or_default()).collect();
        let mut groups = Self { all, due_at: None };
        groups.report_again();
        groups
    }

    /// Returns the groups of an attachment.
    pub(in crate::router) fn of(&self, attachment: AttachmentId) -> &[Ipv6Addr] {
        self.all.get(usize::from(attachment.0)).map_or(&[], |one| &one.groups)
    }

    /// Schedules the reports of the start once more.
    pub(super) fn report_again(&mut self) {
        let with_groups = self.all.iter_mut().filter(|one| !one.groups.is_empty());
        with_groups.for_each(|one| one.first_reports = FIRST_REPORTS);
        self.plan();
    }

    /// Schedules a report, because a query has arrived.
    pub(super) fn on_query(&mut self, attachment: AttachmentId) {
        if let Some(membership) = self.all.get_mut(usize::from(attachment.0)) {
            membership.is_queried = !membership.groups.is_empty();
            self.due_at = self.due_at.into_iter().chain(membership.due_at()).min();
        }
    }

    fn plan(&mut self) {
        self.due_at = self.all.iter().filter_map(Membership::due_at).min();
    }

    /// Returns when to call [`Groups::next_due`].
    #[inline]
    pub(in crate::router) const fn next_deadline(&self) -> Option<Time> {
        self.due_at
    }

    /// Returns one due report: its attachment and its reason.
    pub(super) fn next_due(&mut self, now: Time) -> Option<(AttachmentId, ReportReason)> {
        self.due_at.filter(|at| *at <= now)?;
        let is_due = |one: &Membership| one.due_at().is_some_and(|at| at <= now);
        let at = self.all.iter().position(is_due)?;
        let Membership { first_reports, is_queried, not_before, .. } = &mut self.all[at];
        let reason = if *first_reports > 0 { ReportReason::Begins } else { ReportReason::Asked };
        (*first_reports, *is_queried) = (first_reports.saturating_sub(1), false);
        *not_before = now.plus_ms(REPORT_MS);
        self.plan();
        Some((AttachmentId(at as u16), reason))
    }
}
