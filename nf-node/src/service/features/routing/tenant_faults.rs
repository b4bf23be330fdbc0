//! Names the tenants that this node cannot serve, and those with a VLAN that lacks a node.

use crate::router::election::Duty;
use crate::router::layout::{Attachment, Layout};
use crate::service::state::feature::StatusCounts;
use crate::service::state::served::ServedRoster;

/// Most tenants that the status names for one fault.
const NAMED_MAX: usize = 8;

pub(super) fn add_to(counts: &mut StatusCounts, own: &Layout, roster: &ServedRoster) {
    for name in roster.problems.keys().take(NAMED_MAX) {
        counts.add(&format!("tenant_unserved:{name}"), 1);
    }
    let duty = |it: &Attachment| own.board.election.duty(it.wire());
    let lead = |it: &Attachment| own.attachment(own.link(it.link)?.lead?);
    // A backup of the interface takes one of its VLANs only if it hears no active node there.
    let is_split =
        |it: &Attachment| duty(it) == Duty::Active && lead(it).map(duty) == Some(Duty::Backup);
    let split =
        roster.tenants.iter().filter(|(_, it)| it.routing.layout.attachments().any(is_split));
    for (name, _) in split.take(NAMED_MAX) {
        counts.add(&format!("vlan_split:{name}"), 1);
    }
}
