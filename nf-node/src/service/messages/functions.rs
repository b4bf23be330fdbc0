//! The parts of questions and answers about network functions: names, counters and entries.

use crate::chain::Chain;
use crate::extension::registry::{definitions, is_name};
use crate::function_counts::{CounterName, LABEL_BYTES_MAX};
use crate::nf::state_key::KeyKind;
use core::fmt;
use core::str::FromStr;
use nearstate_store::{Address, Endpoint, Key, TenantId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Most endpoints of a flow: two before its translation, and two after it.
const ENDS_MAX: usize = 4;

/// The functions of a node, and their parts, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeFunctions {
    /// Those that its program has.
    pub known: Vec<String>,
    /// Those that packets pass.
    pub running: Vec<String>,
}

impl NodeFunctions {
    pub(crate) fn of(chain: &Chain) -> Self {
        let known: Vec<_> = definitions().map(|definition| definition.name.to_owned()).collect();
        Self { running: known.iter().filter(|name| chain.runs(name)).cloned().collect(), known }
    }
}

/// The counters to list. The default lists all that are above 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CounterFilter {
    /// Only counters of this function, unless it is empty.
    pub function: String,
    /// Only counters with this text in their name or label. Letter case does not count.
    pub text: String,
    /// Whether counters at 0 are listed too.
    pub zeros: bool,
}

impl CounterFilter {
    /// Whether a text is longer than any name or label. Such a filter may not fit into a question.
    #[must_use]
    pub fn matches_nothing(&self) -> bool {
        self.function.len().max(self.text.len()) > LABEL_BYTES_MAX
    }

    pub(crate) fn admits(&self, name: &CounterName, value: u64) -> bool {
        let text = self.text.as_bytes();
        let has_text =
            |it: &str| it.as_bytes().windows(text.len()).any(|it| it.eq_ignore_ascii_case(text));
        (self.zeros || value > 0)
            && (self.function.is_empty() || self.function == name.function)
            && (text.is_empty() || has_text(name.term.name) || has_text(&name.label))
    }
}

/// Identifies a counter on all nodes. Its text is a cursor, and fits into a URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CounterKey {
    /// The function, as chains list it.
    pub function: String,
    /// Whether it counts the packets that were dropped for a reason.
    pub is_reason: bool,
    /// The name of the counter or the reason.
    pub name: String,
    /// Tells counters of one name apart.
    pub label: String,
}

impl CounterKey {
    pub(crate) fn of(CounterName { function, is_reason, term, label }: &CounterName) -> Self {
        let function = (*function).to_owned();
        let name = term.name.to_owned();
        Self { function, is_reason: *is_reason, name, label: label.clone() }
    }

    pub(crate) fn precedes(&self, other: &CounterName) -> bool {
        (&*self.function, self.is_reason, &*self.name, &self.label)
            < (other.function, other.is_reason, other.term.name, &other.label)
    }

    pub(super) fn is_valid(&self) -> bool {
        is_name(&self.function)
            && is_name(&self.name)
            && self.label.len() <= LABEL_BYTES_MAX
            && !self.label.contains(char::is_control)
    }

    fn parse(text: &str) -> Option<Self> {
        let parts: Vec<_> = text.splitn(4, '.').collect();
        let [function, kind @ ("0" | "1"), name, digits] = parts[..] else { return None };
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes = (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        let label = String::from_utf8(bytes).ok()?;
        Some(Self { function: function.into(), is_reason: kind == "1", name: name.into(), label })
    }
}

impl fmt::Display for CounterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}.", self.function, u8::from(self.is_reason), self.name)?;
        self.label.bytes().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for CounterKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let key = Self::parse(text).filter(Self::is_valid);
        key.ok_or("the cursor is invalid: give `next` of the last answer, or none")
    }
}

/// A counter with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CounterValue {
    /// The counter.
    pub key: CounterKey,
    /// Its value.
    pub value: u64,
}

impl CounterValue {
    /// Adds up the parts of each counter, and returns the first `count` sums. These are complete if
    /// each pipe or node has given its own first `count` counters.
    #[must_use]
    pub fn first_sums(parts: impl IntoIterator<Item = Self>, count: usize) -> Vec<Self> {
        let mut sums = BTreeMap::<CounterKey, u64>::new();
        for Self { key, value } in parts {
            let sum = sums.entry(key).or_default();
            *sum = sum.saturating_add(value);
        }
        sums.into_iter().take(count).map(|(key, value)| Self { key, value }).collect()
    }
}

/// The endpoints of a flow, for which functions may have entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowEnds {
    tenant: u16,
    protocol: u8,
    ends: Vec<SocketAddr>,
}

impl FlowEnds {
    /// Takes up to four different endpoints.
    #[must_use]
    pub fn new(tenant: TenantId, protocol: u8, ends: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self { tenant: tenant.0, protocol, ends: Vec::from_iter(BTreeSet::from_iter(ends)) }
    }

    /// Returns the keys that functions of this process can make of the endpoints, their addresses
    /// and their IPv6 networks of 64 bits, with the protocol and without.
    #[must_use]
    pub fn keys(&self) -> Vec<Key> {
        let none = Endpoint::default();
        let mut ends = BTreeSet::from([none]);
        for end in self.ends.iter().take(ENDS_MAX).map(|it| Endpoint::new(it.ip(), it.port())) {
            let network = Address::from_octets((end.address.bits() >> 64 << 64).to_be_bytes());
            ends.extend([end, Endpoint { port: 0, ..end }, Endpoint { address: network, port: 0 }]);
        }
        let pairs = ends.iter().flat_map(|a| ends.iter().map(move |b| (*a, *b)));
        let mut keys = BTreeSet::<Key>::new();
        for (a, b) in pairs.filter(|(a, b)| a != b) {
            for state in definitions().flat_map(|definition| definition.states) {
                let key = |protocol| state.key(TenantId(self.tenant), protocol, a, b);
                keys.extend(
                    [self.protocol, 0].map(key).iter().filter(|it| KeyKind::of(it).is_none()),
                );
            }
        }
        Vec::from_iter(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::messages::live::{LIST_MAX, LiveAnswer};

    fn key(label: &str) -> CounterKey {
        let name = "n".repeat(40);
        CounterKey { function: name.clone(), is_reason: false, name, label: label.to_owned() }
    }

    #[test]
    fn the_longest_page_of_counters_survives_the_wire_and_control_characters_do_not() {
        let page = |label: &str| {
            let counter = CounterValue { key: key(label), value: u64::MAX };
            LiveAnswer::FunctionCounts(vec![counter; LIST_MAX + 1])
        };
        let longest = page(&"\"".repeat(LABEL_BYTES_MAX));
        assert_eq!(LiveAnswer::decode(&longest.encode()), Some(longest));
        assert_eq!(LiveAnswer::decode(&page("\u{1b}[2J").encode()), None);
    }

    #[test]
    fn a_cursor_keeps_any_label() {
        for label in ["", "a.b & \"ü\"/?"] {
            assert_eq!(key(label).to_string().parse(), Ok(key(label)));
        }
        for text in ["", "a.0.b", "a.2.b.", "a.0.b.6", "a.0.b.ff", "a.0.b.0a", "a.0.b.6ü", ".0.b."]
        {
            assert!(text.parse::<CounterKey>().is_err(), "{text}");
        }
    }
}
