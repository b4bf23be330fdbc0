//! The record of the external addresses and port tables that all members have confirmed.
//!
//! While these stay the same, a change of port forwards need not wait for a failed member.
#![doc(hidden)]

use crate::config::address_plan::AddressPlan;
use nearstate_placement::system::records::{RecordChange, Records};

const KEY: &str = "transient/nat/known-ports";

/// Returns the checksums of a plan without its forwards.
fn checksums(text: &str) -> Option<[u32; 2]> {
    let plan = AddressPlan::from_text(text).ok()?;
    let plan = AddressPlan { version: 0, waiting: Vec::new(), timing: None, ..plan };
    let text = plan.replacing(text).ok()?;
    Some([crc32c::crc32c, crc32fast::hash].map(|sum| sum(text.as_bytes())))
}

/// Whether all members know the addresses and port tables of a plan.
pub fn are_known(plan: &str, records: &Records) -> bool {
    checksums(plan) == records.get(KEY).or_else(|| checksums(""))
}

pub(crate) fn confirmation(plan: &str) -> RecordChange {
    RecordChange::new().put(KEY, &checksums(plan))
}
