//! The firewall's limits, its budget of half-open connections, and its TCP window checks.
//!
//! ```toml
//! [[firewall.limit]]
//! name = "logins"
//! match = "in tcp port 22"
//! per = "source"
//! connections = 10
//! rate = 30
//! period_s = 60
//!
//! [firewall.half_open]
//! budget = 10000
//!
//! [firewall.tcp_window]
//! ```

use crate::config::chain::FirewallConfig;
use crate::duration;
use serde::{Deserialize, Serialize};

/// A limit of open connections, of the rate of new ones, or of both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitConfig {
    /// The name in counters. A limit with another name counts from zero.
    pub name: String,
    /// The flows that count, as a rule without its action.
    #[serde(rename = "match")]
    pub selector: String,
    /// Which flows count together.
    pub per: LimitScope,
    /// IPv4 addresses count together if so many leading bits are equal. By default 32.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv4_prefix: Option<u8>,
    /// The same for IPv6. By default 64 for sources, and 128 for destinations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6_prefix: Option<u8>,
    /// Most open connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<u32>,
    /// Most new connections in each period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<u32>,
    /// The period of `rate`.
    #[serde(default = "number::<1>", deserialize_with = "duration::seconds")]
    pub period_s: u32,
    /// Most new connections at once. By default `rate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst: Option<u32>,
    /// What happens to the first packet of a connection above the limit.
    #[serde(default)]
    pub action: LimitAction,
}

/// Which flows of a limit count together. Stored keys depend on these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
#[non_exhaustive]
pub enum LimitScope {
    /// Those that one address has opened.
    Source = 1,
    /// Those that were opened to one address.
    Destination = 2,
    /// All of them.
    All = 3,
}

impl TryFrom<String> for LimitScope {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "source" => Ok(Self::Source),
            "destination" => Ok(Self::Destination),
            "all" => Ok(Self::All),
            _ => Err(format!("it is {text:?}; write \"source\", \"destination\" or \"all\"")),
        }
    }
}

/// How a limit refuses a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
#[non_exhaustive]
pub enum LimitAction {
    /// The sender gets no answer.
    #[default]
    Drop,
    /// The sender gets a TCP reset or an ICMP error.
    Reject,
}

impl TryFrom<String> for LimitAction {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "drop" | "deny" => Ok(Self::Drop),
            "reject" => Ok(Self::Reject),
            _ => Err(format!("it is {text:?}; write \"drop\" or \"reject\"")),
        }
    }
}

/// The budget of TCP connections that have not finished their handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct HalfOpenConfig {
    /// Most such connections from outside. Hosts inside may have as many again.
    pub budget: u32,
    /// The lifetime of their entries in all functions, counted from the last packet.
    #[serde(default = "number::<10>", deserialize_with = "duration::seconds")]
    pub timeout_s: u32,
}

/// The checks of TCP's sequence and acknowledgement numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TcpWindowConfig {
    /// The store's position of a window may lag by so many bytes. By default 1 MiB.
    #[serde(default = "number::<1_048_576>")]
    pub slack_bytes: u32,
}

const fn number<const N: u32>() -> u32 {
    N
}

/// Explains what a change of these settings does to packets.
pub(super) fn effects(old: Option<&FirewallConfig>, new: Option<&FirewallConfig>) -> Vec<String> {
    let none = FirewallConfig::default();
    let [old, new] = [old, new].map(|section| section.unwrap_or(&none));
    let mut lines = limit_effects(&old.limits, &new.limits);
    if old.half_open != new.half_open {
        let effect = new.half_open.map_or("removed", |_| "applies to new connections");
        lines.push(format!("budget of half-open connections: {effect}"));
    }
    if old.tcp_window != new.tcp_window {
        let effect = new.tcp_window.map_or("end at once", |_| "apply to new connections");
        lines.push(format!("TCP window checks: {effect}"));
    }
    lines
}

fn limit_effects(old: &[LimitConfig], new: &[LimitConfig]) -> Vec<String> {
    let counted =
        |it: &LimitConfig| (it.per, it.ipv4_prefix, it.ipv6_prefix, it.connections.is_some());
    let changed = new.iter().filter(|limit| !old.contains(limit)).map(|limit| {
        let goes_on = old.iter().any(|it| it.name == limit.name && counted(it) == counted(limit));
        let counts = if goes_on { "keep their places" } else { "do not count" };
        format!("limit {}: decides on new flows; open flows go on, and {counts}", limit.name)
    });
    let gone = old.iter().filter(|limit| new.iter().all(|it| it.name != limit.name));
    let mut lines: Vec<_> =
        changed.chain(gone.map(|limit| format!("limit {}: removed", limit.name))).collect();
    if lines.is_empty() && old != new {
        lines.push("limits: another order".to_owned());
    }
    lines
}
