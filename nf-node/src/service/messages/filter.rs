//! Selects flows, drops and alerts by a line of text, such as `udp host=10.0.0.0/8 port!=53`.

use super::alerts::action_name;
use crate::extension::reason_named;
use crate::packet::prefix::Prefix;
use core::fmt;
use core::ops::RangeInclusive;
use core::str::FromStr;
use nearstate_placement::steering::ip_protocol;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use thiserror::Error;

/// Most bytes of a filter. They also limit the work for each flow.
const FILTER_BYTES_MAX: usize = 512;
/// The states that flows are listed with.
const STATES: [&str; 5] = ["opening", "established", "closing", "reset", "open"];
/// The numbers of ICMP for IPv4 and for IPv6, which have one name.
const ICMP: [u8; 2] = [1, 58];

/// A selection of flows, drops or alerts. The default selects all. See [`Filter::HELP`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Filter {
    text: String,
    terms: Vec<Term>,
}

/// Why a text is no filter. The message says what to write.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct FilterError(String);

/// What a filter sees of a flow, a dropped packet or an alert.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject<'a> {
    pub(crate) protocol: u8,
    pub(crate) side: &'a str,
    pub(crate) source: SocketAddr,
    pub(crate) destination: Option<SocketAddr>,
    /// The external endpoint of a NAT, or the backend of a load balancer.
    pub(crate) translated: Option<SocketAddr>,
    pub(crate) state: Option<&'a str>,
    /// The names of a drop's fixed reason, and of its function's own one.
    pub(crate) reason: Option<[&'a str; 2]>,
    pub(crate) alert: Option<AlertSubject>,
}

/// What only an alert has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AlertSubject {
    pub(crate) sid: u32,
    pub(crate) severity: u8,
    pub(crate) action: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Term {
    is_negated: bool,
    /// One of them must hold.
    tests: Vec<Test>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Test {
    Address(Ends, Prefix),
    Port(Ends, RangeInclusive<u16>),
    Protocol(u8),
    Side(&'static str),
    State(&'static str),
    Reason(&'static str),
    Node(String),
    Sid(RangeInclusive<u32>),
    Severity(RangeInclusive<u8>),
    Action(&'static str),
}

/// The endpoints that a test looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ends {
    Any,
    Source,
    Destination,
}

impl Filter {
    /// Describes the syntax to operators.
    pub const HELP: &str = "All terms must hold: host=, src= and dst= take addresses or prefixes; \
        port=, sport= and dport= take ports or ranges; also proto=, side=, node=, state= for \
        flows, reason= for drops, and sid=, severity= and action= for alerts. Commas separate \
        alternatives, and != or `not` negates a term.";

    /// Whether the filter allows flows and drops of the node with this name.
    #[must_use]
    pub fn admits_node(&self, name: &str) -> bool {
        let is_named = |test: &Test| matches!(test, Test::Node(node) if node == name);
        let mut terms = self.terms.iter().filter(|term| term.is_about_nodes());
        terms.all(|term| term.tests.iter().any(is_named) != term.is_negated)
    }

    /// Whether the filter has a term that only dropped packets can meet.
    #[must_use]
    pub fn names_reason(&self) -> bool {
        self.terms.iter().any(|term| matches!(term.tests[..], [Test::Reason(_), ..]))
    }

    /// Whether the filter has a term that only flows can meet.
    #[must_use]
    pub fn names_state(&self) -> bool {
        self.terms.iter().any(|term| matches!(term.tests[..], [Test::State(_), ..]))
    }

    /// Whether the filter has a term that only alerts can meet.
    #[must_use]
    pub fn names_alert(&self) -> bool {
        let mut tests = self.terms.iter().flat_map(|term| &term.tests);
        tests.any(|test| matches!(test, Test::Sid(_) | Test::Severity(_) | Test::Action(_)))
    }

    /// Whether the filter has a term that alerts cannot meet.
    #[must_use]
    pub fn excludes_alerts(&self) -> bool {
        let mut tests = self.terms.iter().flat_map(|term| &term.tests);
        tests.any(|test| matches!(test, Test::Side(_) | Test::State(_) | Test::Reason(_)))
    }

    /// Whether all terms hold. The client selects the nodes, so their terms do not count.
    pub(crate) fn admits(&self, subject: &Subject<'_>) -> bool {
        let mut terms = self.terms.iter().filter(|term| !term.is_about_nodes());
        terms.all(|term| term.tests.iter().any(|test| test.holds(subject)) != term.is_negated)
    }
}

impl Term {
    fn parse(word: &str, is_negated: bool) -> Result<Self, String> {
        let (key, values) = word.split_once('=').unwrap_or_else(|| (implied_key(word), word));
        let (key, is_unequal) = key.strip_suffix('!').map_or((key, false), |key| (key, true));
        let tests = values.split(',').map(|value| Test::parse(key, value));
        Ok(Self { is_negated: is_negated != is_unequal, tests: tests.collect::<Result<_, _>>()? })
    }

    fn is_about_nodes(&self) -> bool {
        matches!(self.tests[..], [Test::Node(_), ..])
    }
}

/// Returns the key of a term that has only values.
fn implied_key(word: &str) -> &'static str {
    let first = word.split(',').next().unwrap_or(word);
    if protocol_named(first).is_some() {
        "proto"
    } else if reason_named(first).is_some() {
        "reason"
    } else if first.contains(['.', ':']) {
        "host"
    } else {
        ""
    }
}

fn protocol_named(name: &str) -> Option<u8> {
    ip_protocol::number(&name.to_ascii_lowercase())
}

fn numbers<T: FromStr + PartialOrd>(text: &str) -> Option<RangeInclusive<T>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}

impl Test {
    /// The error says what the key needs.
    fn parse(key: &str, value: &str) -> Result<Self, String> {
        let address = |ends| {
            let test = value.parse().map(|prefix| Self::Address(ends, prefix));
            test.map_err(|_| "give an address, or a network such as 10.0.0.0/8".to_owned())
        };
        let port = |ends| {
            let test = numbers(value).map(|range| Self::Port(ends, range));
            test.ok_or_else(|| "give a port, or a range such as 1024-65535".to_owned())
        };
        let one_of = |words: &[&'static str]| {
            let word = words.iter().copied().find(|word| *word == value);
            word.ok_or_else(|| format!("give one of {}", words.join(", ")))
        };
        match key {
            "host" => address(Ends::Any),
            "src" => address(Ends::Source),
            "dst" => address(Ends::Destination),
            "port" => port(Ends::Any),
            "sport" => port(Ends::Source),
            "dport" => port(Ends::Destination),
            "proto" => (protocol_named(value).or_else(|| value.parse().ok()))
                .map(Self::Protocol)
                .ok_or_else(|| "give a protocol such as tcp, udp or icmp, or a number".to_owned()),
            "side" => one_of(&["inside", "outside"]).map(Self::Side),
            "state" => one_of(&STATES).map(Self::State),
            "reason" => reason_named(value).map(|term| Self::Reason(term.name)).ok_or_else(|| {
                "give a reason such as rule-denied; see `nf show` and the manual of metrics"
                    .to_owned()
            }),
            "sid" => numbers(value).map(Self::Sid).ok_or_else(|| "give a rule's number".to_owned()),
            "severity" => (numbers(value).map(Self::Severity))
                .ok_or_else(|| "give a number, or a range such as 1-2".to_owned()),
            "action" => one_of(&[true, false].map(action_name)).map(Self::Action),
            "node" if !value.is_empty() => Ok(Self::Node(value.to_owned())),
            "node" => Err("give the name of a node".to_owned()),
            _ => Err("write KEY=VALUE or KEY!=VALUE with the key host, src, dst, port, sport, \
                      dport, proto, side, node, state, reason, sid, severity or action"
                .to_owned()),
        }
    }

    fn holds(&self, subject: &Subject<'_>) -> bool {
        match self {
            Self::Address(ends, prefix) => {
                ends.of(subject).any(|end| prefix.holds(&end.ip().into()))
            }
            Self::Port(ends, range) => ends.of(subject).any(|end| range.contains(&end.port())),
            Self::Protocol(number) if ICMP.contains(number) => ICMP.contains(&subject.protocol),
            Self::Protocol(number) => *number == subject.protocol,
            Self::Side(side) => *side == subject.side,
            Self::State(state) => Some(*state) == subject.state,
            Self::Reason(reason) => subject.reason.is_some_and(|names| names.contains(reason)),
            Self::Node(_) => false,
            Self::Sid(range) => subject.alert.is_some_and(|it| range.contains(&it.sid)),
            Self::Severity(range) => subject.alert.is_some_and(|it| range.contains(&it.severity)),
            Self::Action(action) => subject.alert.is_some_and(|it| it.action == *action),
        }
    }
}

impl Ends {
    fn of(self, subject: &Subject<'_>) -> impl Iterator<Item = SocketAddr> + use<> {
        let ends = match self {
            Self::Any => [Some(subject.source), subject.destination, subject.translated],
            Self::Source => [Some(subject.source), None, None],
            Self::Destination => [subject.destination, None, None],
        };
        ends.into_iter().flatten()
    }
}

impl FromStr for Filter {
    type Err = FilterError;

    fn from_str(text: &str) -> Result<Self, FilterError> {
        if text.len() > FILTER_BYTES_MAX {
            return Err(FilterError(format!("a filter may have {FILTER_BYTES_MAX} bytes at most")));
        }
        let words: Vec<&str> = text.split_whitespace().collect();
        let mut terms = Vec::new();
        let mut is_negated = false;
        for word in &words {
            if *word == "not" {
                is_negated = !is_negated;
                continue;
            }
            let term = Term::parse(word, core::mem::take(&mut is_negated));
            // The escapes keep control characters out of terminals and logs.
            let error = |advice| format!("the term `{}` is invalid: {advice}", word.escape_debug());
            terms.push(term.map_err(|advice| FilterError(error(advice)))?);
        }
        if is_negated {
            return Err(FilterError("the filter ends with `not`: add a term".to_owned()));
        }
        Ok(Self { text: words.join(" "), terms })
    }
}

impl TryFrom<String> for Filter {
    type Error = FilterError;

    fn try_from(text: String) -> Result<Self, FilterError> {
        text.parse()
    }
}

impl From<Filter> for String {
    fn from(filter: Filter) -> Self {
        filter.text
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(text: &str) -> Filter {
        text.parse().unwrap()
    }

    #[test]
    fn all_terms_and_one_value_of_each_must_hold() {
        let flow = Subject {
            protocol: 17,
            side: "inside",
            source: "10.0.0.7:4000".parse().unwrap(),
            destination: "192.0.2.1:53".parse().ok(),
            translated: "198.19.0.1:2050".parse().ok(),
            state: Some("open"),
            reason: None,
            alert: None,
        };
        for (text, is_admitted) in [
            ("", true),
            ("udp 10.0.0.7", true),
            ("udp 10.0.0.8", false),
            ("tcp,udp proto=17 side=inside state=open", true),
            ("host=198.19.0.0/28 port=2050", true),
            ("src=198.19.0.1", false),
            ("src=10.0.0.0/8 dst=192.0.2.1 sport=1024-65535 dport=53", true),
            ("dst=10.0.0.7", false),
            ("host=::/0", false),
            ("port!=53", false),
            ("port!=80,443", true),
            ("not udp", false),
            ("not sport=53 udp", true),
            ("not port!=53", true),
            ("rule-denied", false),
            ("node=n9", true),
        ] {
            assert_eq!(filter(text).admits(&flow), is_admitted, "{text}");
            assert_eq!(filter(text).to_string(), text);
        }
        let drop = Subject { protocol: 58, reason: Some(["no-state"; 2]), ..flow };
        assert!(filter("icmp no-state reason!=rule-denied").admits(&drop));
    }

    #[test]
    fn nodes_are_selected_by_name() {
        let admitted = |text| ["n1", "n2", "n3"].map(|name| filter(text).admits_node(name));
        assert_eq!(admitted("udp"), [true; 3]);
        assert_eq!(admitted("node=n1,n3"), [true, false, true]);
        assert_eq!(admitted("node=n1,n3 node!=n3"), [true, false, false]);
    }

    #[test]
    fn an_error_names_the_term_and_says_what_to_write() {
        for (text, words) in [
            ("udp port=70000", "`port=70000` is invalid: give a port"),
            ("port=9-1", "give a port"),
            ("port=53,", "give a port"),
            ("10.0.0.7/8", "give an address"),
            ("colour=red", "write KEY=VALUE"),
            ("53", "write KEY=VALUE"),
            ("state=fine", "give one of opening, established"),
            ("reason=bad", "rule-denied"),
            ("node=", "name of a node"),
            ("udp not", "add a term"),
            ("\u{1b}[2J", "`\\u{1b}[2J`"),
            (&"udp ".repeat(200), "512 bytes"),
        ] {
            let error = text.parse::<Filter>().unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}
