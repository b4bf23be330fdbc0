//! Firewall rules: an ordered list with one rule in each line. The first rule that matches decides.
//!
//! ```text
//! allow|deny|reject  in|out  PROTOCOLS [type TYPES]
//!     [from ADDRESSES] [port PORTS] [to ADDRESSES] [port PORTS]
//!     [domain DOMAINS [resolved]]  [log] [name NAME]
//!
//! allow out tcp from 10.0.0.0/8 to any port 80,443
//! reject in tcp from not @office to any port 22 log name ssh
//! allow from zone guests to zone dmz tcp port 443
//! deny in any
//! ```
//!
//! `docs/rules.md` describes the language. [`FullRule`] has all of it, and [`Rule`] the part
//! without lists, sets and options.
//!
//! Rules decide on the first packet of a flow; the flow's state decides on later packets. This
//! module reads no state.

pub(crate) mod domains;
mod element;
mod index;
mod list;
mod parse;
mod ranges;
pub(crate) mod selector;
mod sets;
mod stateless;
#[cfg(test)]
mod tests;
mod words;
mod zones;

pub use crate::packet::prefix::{Prefix, PrefixError};
use core::fmt;
use core::str::FromStr;
pub(crate) use element::{Element, Kind};
pub(crate) use list::RuleMatch;
pub use list::{FullRule, RuleSet};
use nearstate_placement::steering::ip_protocol::Named;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
pub(crate) use ranges::{IPV4, Span};
pub(crate) use selector::{IcmpAnswer, Point, Selector};
pub(crate) use sets::{
    NAME_BYTES_MAX, Set, SetBuilder, Sets, check_count, check_name, domains_in, elements_of,
    words_in,
};
use thiserror::Error;
pub(crate) use zones::Passage;

/// The largest number of rules of one firewall.
pub const RULES_MAX: usize = 16_384;
/// The largest length of a rule's text in bytes.
pub const RULE_TEXT_MAX: usize = 1024;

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

/// A firewall rule without lists, sets and options.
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
    /// The rule with this number has the same name.
    #[error("rule {0} has this name too: rename one")]
    NameTaken(usize),
    /// The line is valid, but a [`Rule`] cannot express it.
    #[error("the rule has lists or options: parse it with `RuleSet::parse`")]
    NotPlain,
}

impl FromStr for Rule {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        FullRule::parse(text, &Sets::default())?.plain.map(|rule| *rule).ok_or(RuleError::NotPlain)
    }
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
