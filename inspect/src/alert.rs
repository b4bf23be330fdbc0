//! An alert: the rule that has matched, the flow, and some names from the message.
//!
//! The packet path creates and copies alerts, so only their shared rule is on the heap.

mod community_id;
mod ended_flow;
mod eve;

pub use ended_flow::EndedFlow;

use crate::buffer::Application;
use crate::input::{Direction, Packet};
use arrayvec::ArrayVec;
use core::net::SocketAddr;
use std::sync::Arc;

const ICMP: u8 = 1;
const ICMPV6: u8 = 58;
/// Most bytes of a host name in an alert. No name of the DNS is longer.
const NAME_BYTES_MAX: usize = 255;
/// Most bytes of a URL in an alert.
const URL_BYTES_MAX: usize = 256;
/// Most bytes of a method of HTTP in an alert.
const METHOD_BYTES_MAX: usize = 16;
/// Most bytes of a user agent in an alert.
const USER_AGENT_BYTES_MAX: usize = 160;
const PRINT_BYTES_MAX: usize = 36;

/// What a rule does with a matching packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// Reports the packet.
    #[default]
    Alert,
    /// Reports and drops the packet.
    Drop,
    /// Reports and drops the packet, and tells its sender.
    Reject,
    /// Ends the inspection without a report.
    Pass,
}

impl Action {
    /// Whether the packet does not pass.
    #[doc(hidden)]
    pub const fn drops(self) -> bool {
        matches!(self, Self::Drop | Self::Reject)
    }
}

/// The end of a packet that a rule names as the target of the attack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// The sender.
    Source,
    /// The receiver.
    Destination,
}

/// Which matches of a period cause an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ThresholdKind {
    /// The first `count` matches.
    Limit,
    /// One of every `count` matches.
    Threshold,
    /// Only the match that reaches `count`.
    Both,
    /// All matches after the first `count`.
    DetectionFilter,
}

/// Which matches of a rule count together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Track {
    /// Those with the same source address.
    BySource,
    /// Those with the same destination address.
    ByDestination,
    /// Those with the same pair of addresses.
    ByBoth,
    /// All of them.
    ByRule,
    /// Those of one flow.
    ByFlow,
}

/// Makes the alerts of a rule depend on the number of its matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Threshold {
    /// Which matches cause an alert.
    pub kind: ThresholdKind,
    /// Which matches count together.
    pub track: Track,
    /// The number of matches.
    pub count: u32,
    /// The length of a period.
    pub seconds: u32,
}

impl Threshold {
    /// Creates the threshold of `count` matches in `seconds`.
    #[must_use]
    pub const fn new(kind: ThresholdKind, track: Track, count: u32, seconds: u32) -> Self {
        Self { kind, track, count, seconds }
    }
}

/// All parts of a rule but its conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RuleInfo {
    /// The number of the rule's group.
    pub gid: u32,
    /// The number of the rule.
    pub sid: u32,
    /// The revision of the rule.
    pub rev: u32,
    /// What the rule does with a matching packet.
    pub action: Action,
    /// The text of `msg`.
    pub message: String,
    /// The description of the `classtype`, or nothing.
    pub category: String,
    /// The priority. 1 is the most urgent.
    pub severity: u8,
    /// The keys and values of `metadata`. A key may repeat.
    pub metadata: Vec<(String, String)>,
    /// The values of `reference`.
    pub references: Vec<String>,
    /// The target of the attack.
    pub target: Option<Target>,
    /// The `threshold` or `detection_filter`.
    pub threshold: Option<Threshold>,
}

/// Has the values of a rule without options.
impl Default for RuleInfo {
    fn default() -> Self {
        Self {
            gid: 1,
            sid: 0,
            rev: 0,
            action: Action::Alert,
            message: String::new(),
            category: String::new(),
            severity: 3,
            metadata: Vec::new(),
            references: Vec::new(),
            target: None,
            threshold: None,
        }
    }
}

/// Names from the message that has matched. Each setter cuts off a long value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Detail {
    /// The protocol that `name` belongs to. A message has only one name, so all share the room.
    named_by: Option<Application>,
    name: ArrayVec<u8, NAME_BYTES_MAX>,
    url: ArrayVec<u8, URL_BYTES_MAX>,
    method: ArrayVec<u8, METHOD_BYTES_MAX>,
    user_agent: ArrayVec<u8, USER_AGENT_BYTES_MAX>,
    status: Option<u16>,
    pub(crate) question_type: Option<u16>,
    pub(crate) ja3: ArrayVec<u8, PRINT_BYTES_MAX>,
    pub(crate) ja4: ArrayVec<u8, PRINT_BYTES_MAX>,
}

impl Detail {
    /// Sets the host of an HTTP request. It replaces a name of another protocol.
    pub fn set_http_hostname(&mut self, bytes: &[u8]) {
        self.set_name(Application::Http, bytes);
    }

    /// Sets the URL of an HTTP request.
    pub fn set_http_url(&mut self, bytes: &[u8]) {
        self.url = cut_off(bytes);
    }

    /// Sets the method of an HTTP request.
    pub fn set_http_method(&mut self, bytes: &[u8]) {
        self.method = cut_off(bytes);
    }

    /// Sets the user agent of an HTTP request.
    pub fn set_http_user_agent(&mut self, bytes: &[u8]) {
        self.user_agent = cut_off(bytes);
    }

    /// Sets the status of an HTTP response from its digits. Other bytes clear the status.
    pub fn set_http_status(&mut self, bytes: &[u8]) {
        self.status = str::from_utf8(bytes).ok().and_then(|digits| digits.parse().ok());
    }

    /// Sets the name in a DNS question. It replaces a name of another protocol.
    pub fn set_dns_rrname(&mut self, bytes: &[u8]) {
        self.set_name(Application::Dns, bytes);
    }

    /// Sets the server's name in a ClientHello. It replaces a name of another protocol.
    pub fn set_tls_sni(&mut self, bytes: &[u8]) {
        self.set_name(Application::Tls, bytes);
    }

    pub(crate) fn set_quic_sni(&mut self, bytes: &[u8]) {
        self.set_name(Application::Quic, bytes);
    }

    #[doc(hidden)]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    #[doc(hidden)]
    pub fn set_name(&mut self, application: Application, bytes: &[u8]) {
        self.named_by = Some(application);
        self.name = cut_off(bytes);
    }

    fn name_in(&self, application: Application) -> &[u8] {
        if self.named_by == Some(application) { &self.name } else { &[] }
    }
}

fn cut_off<const BYTES_MAX: usize>(bytes: &[u8]) -> ArrayVec<u8, BYTES_MAX> {
    ArrayVec::try_from(&bytes[..bytes.len().min(BYTES_MAX)]).unwrap_or_default()
}

/// The readers of the firewall's decision on a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Audience {
    Report,
    ReportAndFile,
}

/// The report of one match.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Alert {
    /// Names the match. A repeated alert has the same number.
    pub id: u64,
    /// Names the flow. A line shows the lower 48 bits, so that readers of JSON do not round it.
    pub flow_id: u64,
    /// The rule.
    pub rule: Arc<RuleInfo>,
    /// The sender of the packet.
    pub source: SocketAddr,
    /// The receiver of the packet.
    pub destination: SocketAddr,
    /// The number of the IP protocol.
    pub protocol: u8,
    /// The type and the code of ICMP.
    pub icmp: Option<[u8; 2]>,
    /// The direction of the packet.
    pub direction: Direction,
    /// The detected protocol.
    pub application: Option<Application>,
    /// Whether the packet was dropped.
    pub is_blocked: bool,
    /// Names from the message.
    pub detail: Detail,
    /// The number of the flow's tenant, or 0.
    pub tenant: u16,
    /// The protocol, if this is no alert but the log of a message. It then has an empty rule.
    #[doc(hidden)]
    pub logged: Option<Application>,
    /// Set if the firewall has judged that message's domain. The rule then describes its rule.
    #[doc(hidden)]
    pub of_firewall: Option<Audience>,
}

impl Alert {
    /// Creates the alert for a packet that passes, without an application and without details.
    #[must_use]
    pub fn new(id: u64, flow_id: u64, rule: Arc<RuleInfo>, packet: &Packet<'_>) -> Self {
        let protocol = packet.header.protocol;
        let [kind, code, ..] = packet.header.icmp;
        Self {
            id,
            flow_id,
            rule,
            source: packet.source,
            destination: packet.destination,
            protocol,
            icmp: matches!(protocol, ICMP | ICMPV6).then_some([kind, code]),
            direction: packet.direction,
            application: None,
            is_blocked: false,
            detail: Detail::default(),
            tenant: 0,
            logged: None,
            of_firewall: None,
        }
    }
}
