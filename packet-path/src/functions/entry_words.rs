//! Describes the entries of all network functions to operators.
//!
//! The function that writes a kind of entry also describes it. This module is pure and decides
//! nothing.

use crate::extension::registry;
use crate::functions::balancer::hairpin;
use crate::functions::balancer::load_balancer;
use crate::functions::firewall;
use crate::functions::nat::nat_filter;
use crate::functions::nat::nat44;
use crate::functions::nat::pcp;
use crate::nf::state_key::KeyKind;
use crate::nf::{fragments, settings_marker};
use nearstate_placement::steering::ip_protocol::has_ports;
use nearstate_store::{Key, Value};

/// Describes the entry of a key. Without a value, describes what the entry's absence means.
#[must_use]
pub fn entry_words(key: &Key, value: Option<&Value>) -> String {
    match KeyKind::of(key) {
        Some(KeyKind::NatOut | KeyKind::NatIn) => nat44::describe(key, value),
        Some(KeyKind::Firewall) => firewall::describe(key, value),
        Some(KeyKind::Balance | KeyKind::BalanceReply) if !has_ports(key.protocol()) => {
            nat44::by_address::describe(key, value)
        }
        Some(KeyKind::Balance | KeyKind::BalanceReply) => load_balancer::describe(key, value),
        Some(KeyKind::NatFilter) => nat_filter::describe(key, value),
        Some(KeyKind::Fragment | KeyKind::FragmentList) => fragments::describe(key, value),
        Some(KeyKind::PcpClock) => pcp::describe(value),
        Some(KeyKind::Settings) => settings_marker::describe(value),
        Some(KeyKind::HairpinOut | KeyKind::HairpinIn) => hairpin::describe(key, value),
        None => {
            let state = registry::state(key.kind());
            if let Some(describe) = state.and_then(|state| state.describe) {
                return describe(key, value);
            }
            let bytes = value.into_iter().flat_map(|value| value.to_bytes());
            let hex: String = bytes.map(|byte| format!("{byte:02x}")).collect();
            let hex = if hex.is_empty() { "no entry" } else { &hex };
            let unknown = "unknown to the network functions of this version";
            format!("{}: {hex}", state.map_or(unknown, |state| state.name))
        }
    }
}
