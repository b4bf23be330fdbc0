//! The decisions that operators and their programs order, and the checks of them.

use super::Feedback;
use super::decision::{Action, Decision, POLICY, Subject};
use super::settings::FLOWS_PER_S_MAX;
use crate::functions::balancer::verdicts::BackendId;
use crate::packet::prefix::Prefix;
use core::fmt;
use core::net::{IpAddr, SocketAddr};
use core::str::FromStr;
use nearstate_placement::system::records::WRITES_MAX;
use nearstate_store::Endpoint;
use serde::{Deserialize, Serialize};

/// The longest lifetime: a year.
const LIFETIME_S_MAX: u64 = 366 * 86_400;
const REASON_BYTES_MAX: usize = 120;
const AUTHOR_BYTES_MAX: usize = 64;
/// The shortest prefixes of IPv4 and IPv6. A slip must not lock all clients out.
const PREFIX_BITS_MIN: [u8; 2] = [8, 16];
/// Most decisions of one order. With the removals that make room, they are one change of records.
const SERVICES_MAX: usize = WRITES_MAX / 2;

/// Clients or a backend, as people name them: `198.51.100.7`, `2001:db8::/64` or `10.0.0.11:80`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
#[non_exhaustive]
pub enum Party {
    /// The clients with these addresses.
    Client(Prefix),
    /// The backend with this endpoint, in all its services.
    Backend(SocketAddr),
}

impl FromStr for Party {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Ok(backend) = text.parse::<SocketAddr>() {
            return Ok(Self::Backend(SocketAddr::new(backend.ip().to_canonical(), backend.port())));
        }
        // Servers with one socket for both versions log IPv4 clients as `::ffff:198.51.100.7`.
        let plain = text.parse::<IpAddr>().map(|address| address.to_canonical().to_string());
        plain.as_deref().unwrap_or(text).parse().map(Self::Client).map_err(|why| {
            let why = why.escape_debug().to_string().replace("\\'", "'");
            format!("{why}; name clients by IP or IP/BITS, and a backend by IP:PORT")
        })
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(it) if it.span().start() == it.span().end() => it.address().fmt(f),
            Self::Client(clients) => clients.fmt(f),
            Self::Backend(backend) => backend.fmt(f),
        }
    }
}

impl From<Party> for String {
    fn from(party: Party) -> Self {
        party.to_string()
    }
}

impl TryFrom<String> for Party {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// The order to add a decision. It replaces the one with the same subject and author.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Order {
    /// The clients or the backend.
    pub subject: Party,
    /// What to do.
    pub action: Action,
    /// Time until the decision expires.
    pub lifetime_s: u64,
    /// The author; `operator` at first.
    pub by: String,
    /// Why; it may be empty.
    pub reason: String,
}

impl Order {
    /// Creates an order without a reason.
    #[must_use]
    pub fn new(subject: Party, action: Action, lifetime_s: u64) -> Self {
        Self { subject, action, lifetime_s, by: "operator".to_owned(), reason: String::new() }
    }

    fn fault(&self) -> Option<String> {
        let Self { subject, action, lifetime_s, by, reason } = self;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
        Some(match (subject, *action) {
            _ if !(1..=LIFETIME_S_MAX).contains(lifetime_s) => {
                format!("the lifetime is {lifetime_s} s; give from 1 s to a year")
            }
            _ if reason.len() > REASON_BYTES_MAX || reason.contains(char::is_control) => {
                format!("give a reason of one line, with at most {REASON_BYTES_MAX} bytes")
            }
            _ if !(1..=AUTHOR_BYTES_MAX).contains(&by.len()) || !by.bytes().all(is_plain) => {
                format!("name the author by 1 to {AUTHOR_BYTES_MAX} letters, digits and `-_.@`")
            }
            _ if by == POLICY => format!("`{POLICY}` is the cluster itself: name another author"),
            (Party::Backend(_), Action::Weight { percent: 1..=100 }) => return None,
            (Party::Backend(_), Action::Weight { .. }) => {
                "give 1 to 100 percent; the weight 0 in the settings drains a backend".to_owned()
            }
            (Party::Backend(it), _) => {
                format!(
                    "{it} names a backend, which only gets a weight: name clients without a port"
                )
            }
            (Party::Client(_), Action::Weight { .. }) => {
                "only a backend has a weight: name it by IP:PORT".to_owned()
            }
            (_, Action::Limit { flows_per_s }) if !(1..=FLOWS_PER_S_MAX).contains(&flows_per_s) => {
                format!("give 1 to {FLOWS_PER_S_MAX} flows a second, or block the clients")
            }
            (Party::Client(it), _) if it.length() < PREFIX_BITS_MIN[usize::from(!it.is_ipv4())] => {
                format!("{it} has too many clients for a decision: use a rule of the firewall")
            }
            _ => return None,
        })
    }
}

impl Feedback {
    /// Returns a backend in each of its services, or says that it has none.
    pub(super) fn backends_at(&self, endpoint: SocketAddr) -> Result<Vec<BackendId>, String> {
        let wanted = Endpoint::new(endpoint.ip(), endpoint.port());
        let found: Vec<_> = self.sensors.backends().filter(|id| id.backend == wanted).collect();
        if found.is_empty() {
            return Err(format!("no service has the backend {endpoint}"));
        }
        Ok(found)
    }

    /// Returns the decisions of an order, or says what is wrong with it.
    pub fn decisions_of(&self, order: &Order, now_s: u64) -> Result<Vec<Decision>, String> {
        order.fault().map_or(Ok(()), Err)?;
        let subjects: Vec<_> = match order.subject {
            Party::Backend(it) => self.backends_at(it)?.into_iter().map(Subject::Backend).collect(),
            Party::Client(clients) => match self.settings.sparing(&clients) {
                Some(spared) => return Err(format!("`never_block` has {spared}, which wins")),
                None => vec![Subject::Client(clients)],
            },
        };
        if subjects.len() > SERVICES_MAX {
            let remedy = "change its weight in the settings";
            return Err(format!("the backend has more than {SERVICES_MAX} services: {remedy}"));
        }
        let decision = |subject| Decision {
            subject,
            action: order.action,
            by: order.by.clone(),
            reason: order.reason.clone(),
            since_s: now_s,
            until_s: now_s + order.lifetime_s,
            measure: None,
            blocks: None,
        };
        Ok(subjects.into_iter().map(decision).collect())
    }
}
