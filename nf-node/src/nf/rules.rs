//! Firewall rules: an ordered list with one rule in each line. The first rule that matches decides.
//!
//! ```text
//! allow|deny  in|out  PROTOCOL  [from ADDRESSES] [port PORTS] [to ADDRESSES] [port PORTS]
//!
//! allow out tcp from 10.0.0.0/8 to any port 80-443
//! allow in icmp
//! allow in esp from 192.0.2.0/24
//! deny in any
//! ```
//!
//! PROTOCOL is `any`, `tcp`, `udp`, `icmp`, `gre`, `esp`, `ah`, `sctp`, `ipip`, `6in4`, or `proto`
//! and a number. `icmp` matches echo packets of both IP versions. ICMP errors need no rule: they
//! are allowed with the flow that they quote. ADDRESSES is `any`, an address, or a prefix such as
//! `10.0.0.0/8` or `2001:db8::/32`. `port` belongs to the endpoint before it, or to the destination
//! if there is none before it.
//!
//! Rules decide on the first packet of a flow; the flow's state decides on later packets. This
//! module reads no state. It searches the list from the start for each new flow, so [`RULES_MAX`]
//! limits the cost.

#[cfg(test)]
mod tests;

pub use crate::packet::prefix::{Prefix, PrefixError};
use core::fmt;
use core::str::FromStr;
use nearstate_placement::steering::ip_protocol::{self, Named};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
use thiserror::Error;

/// The largest number of rules of one firewall.
pub const RULES_MAX: usize = 1024;
/// The largest length of a rule's text in bytes.
pub const RULE_TEXT_MAX: usize = 256;

/// The decision of a rule on packets that it matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The packets may open a flow.
    Allow,
    /// The packets are dropped.
    Deny,
}

/// The protocols that a rule matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleProtocol {
    /// All protocols.
    Any,
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// Echo of ICMP and ICMPv6.
    Icmp,
    /// The protocol with this number.
    Other(u8),
}

impl RuleProtocol {
    const fn of(protocol: u8) -> Self {
        match protocol {
            1 | 58 => Self::Icmp,
            6 => Self::Tcp,
            17 => Self::Udp,
            other => Self::Other(other),
        }
    }

    const fn matches(self, protocol: u8) -> bool {
        match self {
            Self::Any => true,
            Self::Tcp => protocol == 6,
            Self::Udp => protocol == 17,
            Self::Icmp => protocol == 1 || protocol == 58,
            Self::Other(number) => protocol == number,
        }
    }
}

impl fmt::Display for RuleProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = match *self {
            Self::Any => return f.write_str("any"),
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Icmp => 1,
            Self::Other(number) => number,
        };
        Named(number).fmt(f)
    }
}

/// The source or destination that a rule matches. `None` matches all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct RuleEnd {
    /// The addresses.
    pub prefix: Option<Prefix>,
    /// The first and the last port.
    pub ports: Option<(u16, u16)>,
}

impl RuleEnd {
    fn matches(&self, end: &Endpoint) -> bool {
        self.prefix.is_none_or(|prefix| prefix.holds(&end.address))
            && self.ports.is_none_or(|(first, last)| (first..=last).contains(&end.port))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, word: &str) -> fmt::Result {
        if self.prefix.is_none() && self.ports.is_none() {
            return Ok(());
        }
        match self.prefix {
            None => write!(f, " {word} any")?,
            Some(prefix) => write!(f, " {word} {prefix}")?,
        }
        match self.ports {
            None => Ok(()),
            Some((first, last)) if first == last => write!(f, " port {first}"),
            Some((first, last)) => write!(f, " port {first}-{last}"),
        }
    }
}

/// A firewall rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The decision.
    pub action: Action,
    /// The side that the packets come from. `in` means from outside.
    pub side: Side,
    /// The packets' protocol.
    pub protocol: RuleProtocol,
    /// The packets' source.
    pub source: RuleEnd,
    /// The packets' destination.
    pub destination: RuleEnd,
}

impl Rule {
    /// Whether this rule matches a packet that came in on this side with this tuple.
    #[must_use]
    pub fn matches(&self, side: Side, tuple: &FlowTuple) -> bool {
        self.side == side
            && self.protocol.matches(tuple.protocol)
            && self.source.matches(&tuple.source)
            && self.destination.matches(&tuple.destination)
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = match self.action {
            Action::Allow => "allow",
            Action::Deny => "deny",
        };
        let direction = match self.side {
            Side::Inside => "out",
            Side::Outside => "in",
        };
        write!(f, "{action} {direction} {}", self.protocol)?;
        self.source.write(f, "from")?;
        self.destination.write(f, "to")
    }
}

/// Reasons why a line is not a valid rule. Words are counted from 1.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RuleError {
    /// The line ends too early.
    #[error("the rule ends after word {after}; {expected} is missing")]
    Ends {
        /// The number of words in the line.
        after: usize,
        /// The expected word.
        expected: &'static str,
    },
    /// A word is wrong.
    #[error("word {at}, '{word}', is wrong: {why}")]
    Word {
        /// The word's number.
        at: usize,
        /// The word.
        word: String,
        /// The reason.
        why: String,
    },
    /// The line is too long.
    #[error("the rule has {0} bytes, more than the limit of {RULE_TEXT_MAX}")]
    TooLong(usize),
}

/// The words of a line, and the number of the current one.
struct Words<'a> {
    words: core::str::SplitWhitespace<'a>,
    at: usize,
}

impl<'a> Words<'a> {
    fn next(&mut self, expected: &'static str) -> Result<&'a str, RuleError> {
        let word = self.words.next().ok_or(RuleError::Ends { after: self.at, expected })?;
        self.at += 1;
        Ok(word)
    }

    fn next_if_any(&mut self) -> Option<&'a str> {
        let word = self.words.next();
        self.at += usize::from(word.is_some());
        word
    }

    fn wrong(&self, word: &str, why: impl Into<String>) -> RuleError {
        RuleError::Word { at: self.at, word: word.to_owned(), why: why.into() }
    }

    fn addresses(&mut self) -> Result<Option<Prefix>, RuleError> {
        match self.next("'any', an address or a prefix")? {
            "any" => Ok(None),
            word => word.parse().map(Some).map_err(|why: String| self.wrong(word, why)),
        }
    }

    fn protocol(&mut self) -> Result<RuleProtocol, RuleError> {
        let number = match self.next("a protocol")? {
            "any" => return Ok(RuleProtocol::Any),
            "proto" => {
                let word = self.next("the number of a protocol")?;
                word.parse().map_err(|_| self.wrong(word, "protocols are 0 to 255"))?
            }
            word => ip_protocol::number(word).or_else(|| word.parse().ok()).ok_or_else(|| {
                self.wrong(
                    word,
                    "the protocol is 'any', 'tcp', 'udp', 'icmp', 'gre', 'esp', 'ah', 'sctp', \
                     'ipip', '6in4', or 'proto' and a number",
                )
            })?,
        };
        Ok(RuleProtocol::of(number))
    }

    fn ports(&mut self) -> Result<(u16, u16), RuleError> {
        let word = self.next("a port or a range of ports")?;
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        match (first.parse::<u16>(), last.parse::<u16>()) {
            (Ok(first), Ok(last)) if 0 < first && first <= last => Ok((first, last)),
            _ if word.contains(',') => {
                Err(self.wrong(word, "a rule has one port or one range: write a rule for each"))
            }
            _ => Err(self.wrong(word, "ports are 1 to 65535, a range is written 80-443")),
        }
    }
}

impl FromStr for Rule {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        if text.len() > RULE_TEXT_MAX {
            return Err(RuleError::TooLong(text.len()));
        }
        let mut words = Words { words: text.split_whitespace(), at: 0 };
        let action = match words.next("'allow' or 'deny'")? {
            "allow" => Action::Allow,
            "deny" => Action::Deny,
            word => return Err(words.wrong(word, "a rule begins with 'allow' or 'deny'")),
        };
        let side = match words.next("'in' or 'out'")? {
            "in" => Side::Outside,
            "out" => Side::Inside,
            word => return Err(words.wrong(word, "the direction is 'in' or 'out'")),
        };
        let protocol = words.protocol()?;
        let (source, destination) = parse_ends(&mut words, protocol)?;
        Ok(Self { action, side, protocol, source, destination })
    }
}

fn parse_ends(
    words: &mut Words<'_>,
    protocol: RuleProtocol,
) -> Result<(RuleEnd, RuleEnd), RuleError> {
    let has_ports = matches!(protocol, RuleProtocol::Tcp | RuleProtocol::Udp);
    let mut source = RuleEnd::default();
    let mut destination = RuleEnd::default();
    let mut from_seen = false;
    let mut to_seen = false;
    while let Some(word) = words.next_if_any() {
        match word {
            "from" if !from_seen && !to_seen => {
                from_seen = true;
                source.prefix = words.addresses()?;
            }
            "to" if !to_seen => {
                to_seen = true;
                destination.prefix = words.addresses()?;
            }
            "port" if !has_ports => {
                return Err(words.wrong(word, "only 'tcp' and 'udp' have ports"));
            }
            "port" => {
                let end = if from_seen && !to_seen { &mut source } else { &mut destination };
                if end.ports.is_some() {
                    return Err(words.wrong(word, "this end already has ports"));
                }
                end.ports = Some(words.ports()?);
            }
            "from" | "to" => {
                return Err(words.wrong(word, "use 'from' and 'to' once each, 'from' before 'to'"));
            }
            _ => return Err(words.wrong(word, "expected 'from', 'to' or 'port'")),
        }
    }
    Ok((source, destination))
}

/// Reasons why a list of rules is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RuleSetError {
    /// One of the lines is not a valid rule.
    #[error("firewall rule {number} ('{text}'): {error}")]
    Rule {
        /// The rule's number, counted from 1.
        number: usize,
        /// The rule's text.
        text: String,
        /// The error in the rule.
        error: RuleError,
    },
    /// There are too many rules.
    #[error("a firewall has at most {RULES_MAX} rules, this one has {0}")]
    TooMany(usize),
}

/// Rules in the order in which they are checked.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct RuleSet {
    rules: Vec<Rule>,
}

impl RuleSet {
    /// Parses the lines of a list.
    ///
    /// # Errors
    /// Names the first wrong line, and the wrong word in it.
    pub fn parse<T: AsRef<str>>(lines: &[T]) -> Result<Self, RuleSetError> {
        if lines.len() > RULES_MAX {
            return Err(RuleSetError::TooMany(lines.len()));
        }
        let rules = lines.iter().enumerate().map(|(at, line)| {
            let text = line.as_ref();
            text.parse().map_err(|error| RuleSetError::Rule {
                number: at + 1,
                text: text.chars().take(RULE_TEXT_MAX).collect(),
                error,
            })
        });
        Ok(Self { rules: rules.collect::<Result<_, _>>()? })
    }

    /// Returns the decision of the first rule that matches this packet, or `None` if no rule
    /// matches.
    #[must_use]
    pub fn decide(&self, side: Side, tuple: &FlowTuple) -> Option<Action> {
        self.rules.iter().find(|rule| rule.matches(side, tuple)).map(|rule| rule.action)
    }

    /// Returns the rules in order.
    #[must_use]
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }
}
