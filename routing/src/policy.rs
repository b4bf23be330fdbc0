//! The words of policies, with their text forms: what to announce, communities, prefix lists.

pub use crate::policy_clauses::RuleUse;
pub(crate) use crate::policy_clauses::{Actions, NO_ACTIONS};

use crate::neighbour::Family;
use crate::policy_clauses::{self as clauses, Condition, Matched};
use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;

pub(crate) const GRACEFUL_SHUTDOWN: u32 = 0xffff_0000;
pub(crate) const NO_EXPORT: u32 = 0xffff_ff01;
pub(crate) const NO_ADVERTISE: u32 = 0xffff_ff02;
const NAMED_COMMUNITIES: [(&str, u32); 4] = [
    ("no-export", NO_EXPORT),
    ("no-advertise", NO_ADVERTISE),
    ("graceful-shutdown", GRACEFUL_SHUTDOWN),
    ("blackhole", 0xffff_029a),
];

macro_rules! serde_as_text {
    ($($name:ty),*) => {$(
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    )*};
}

serde_as_text!(Announce, Community, PrefixRule);

/// Reads a prefix. `forms` tells the user what else is allowed in its place.
fn parse_prefix(text: &str, forms: &str) -> Result<IpNet, String> {
    let prefix: IpNet = text.parse().map_err(|_| format!("`{text}` is unknown: write {forms}"))?;
    if prefix != prefix.trunc() {
        return Err(format!("`{text}` has bits beyond its length: write {}", prefix.trunc()));
    }
    Ok(prefix)
}

/// Routes that a speaker announces while its node can forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Announce {
    /// The addresses of NAT pools.
    Pools,
    /// The addresses of services.
    Services,
    /// The default route of each family.
    Default,
    /// One prefix.
    Prefix(IpNet),
}

impl FromStr for Announce {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORMS: &str = "`pools`, `services`, `default` or a prefix such as 192.0.2.0/24";
        match text {
            "pools" => Ok(Self::Pools),
            "services" => Ok(Self::Services),
            "default" => Ok(Self::Default),
            _ => parse_prefix(text, FORMS).map(Self::Prefix),
        }
    }
}

impl fmt::Display for Announce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pools => f.write_str("pools"),
            Self::Services => f.write_str("services"),
            Self::Default => f.write_str("default"),
            Self::Prefix(prefix) => prefix.fmt(f),
        }
    }
}

/// A tag of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Community {
    /// Two numbers of 16 bits (RFC 1997).
    Standard(u32),
    /// Three numbers of 32 bits (RFC 8092).
    Large([u32; 3]),
}

impl FromStr for Community {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((_, value)) = NAMED_COMMUNITIES.iter().find(|(name, _)| *name == text) {
            return Ok(Self::Standard(*value));
        }
        let numbers: Result<Vec<u32>, _> = text.split(':').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[high @ 0..=0xffff, low @ 0..=0xffff]) => Ok(Self::Standard(high << 16 | low)),
            Ok(&[asn, first, second]) => Ok(Self::Large([asn, first, second])),
            _ => Err(format!(
                "`{text}` is no community: write two numbers up to 65535 (65000:100), three \
                 numbers (65000:1:2), `no-export`, `no-advertise`, `graceful-shutdown` or \
                 `blackhole`"
            )),
        }
    }
}

impl fmt::Display for Community {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Standard(value) => match NAMED_COMMUNITIES.iter().find(|it| it.1 == value) {
                Some((name, _)) => f.write_str(name),
                None => write!(f, "{}:{}", value >> 16, value & 0xffff),
            },
            Self::Large([asn, first, second]) => write!(f, "{asn}:{first}:{second}"),
        }
    }
}

/// A line of a prefix list: `[deny] (all | default | PREFIX [ge N] [le N])`.
///
/// Conditions may follow, `community C` and `path PATTERN`, and then `set` with new attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixRule {
    denies: bool,
    /// Without a prefix, the rule is for both families.
    within: Option<IpNet>,
    lengths: RangeInclusive<u8>,
    conditions: Vec<Condition>,
    actions: Actions,
}

impl PrefixRule {
    /// The rule `all`.
    pub const ALL: Self = Self {
        denies: false,
        within: None,
        lengths: 0..=128,
        conditions: Vec::new(),
        actions: Actions::NONE,
    };

    /// Whether the rule has conditions or actions, which release 0.3.0 cannot read.
    #[doc(hidden)]
    pub fn has_clauses(&self) -> bool {
        self.has_conditions() || self.actions != NO_ACTIONS
    }

    #[doc(hidden)]
    pub fn has_conditions(&self) -> bool {
        !self.conditions.is_empty()
    }

    /// Names an action of the rule that cannot take effect in a list.
    #[doc(hidden)]
    pub fn misfit(&self, list: RuleUse) -> Option<&'static str> {
        list.misfit(&self.actions)
    }

    /// Returns the same rule for exactly one prefix.
    #[doc(hidden)]
    #[must_use]
    pub fn for_prefix(&self, prefix: IpNet) -> Self {
        let lengths = prefix.prefix_len()..=prefix.prefix_len();
        Self { within: Some(prefix), lengths, ..self.clone() }
    }

    /// Returns what the rule does with its routes, or `None` if it refuses them.
    pub(crate) fn actions(&self) -> Option<&Actions> {
        (!self.denies).then_some(&self.actions)
    }

    fn covers(&self, prefix: IpNet) -> bool {
        self.within.is_none_or(|within| within.contains(&prefix))
    }
}

/// Tells whether the first of the rules for this length accepts it.
fn accepts_length<'a>(rules: impl IntoIterator<Item = &'a PrefixRule>, length: u8) -> bool {
    let mut sure = rules.into_iter().filter(|rule| !(rule.denies && rule.has_conditions()));
    sure.find(|rule| rule.lengths.contains(&length)).is_some_and(|rule| !rule.denies)
}

/// Returns the first rule that matches a route.
pub(crate) fn first_match<'a>(
    rules: &'a [PrefixRule],
    prefix: IpNet,
    route: &impl Matched,
) -> Option<&'a PrefixRule> {
    rules.iter().find(|rule| {
        rule.covers(prefix)
            && rule.lengths.contains(&prefix.prefix_len())
            && rule.conditions.iter().all(|it| it.holds(route))
    })
}

/// Returns what a list does with a route, or `None` if it refuses the route.
pub(crate) fn decide<'a>(
    rules: &'a [PrefixRule],
    prefix: IpNet,
    route: &impl Matched,
) -> Option<&'a Actions> {
    first_match(rules, prefix, route).filter(|_| !is_martian(prefix))?.actions()
}

/// Says why a list refuses a route.
pub(crate) fn why_refused(rules: &[PrefixRule], prefix: IpNet, route: &impl Matched) -> String {
    match first_match(rules, prefix, route) {
        _ if is_martian(prefix) => "the prefix is reserved".to_owned(),
        Some(rule) if rule.denies => format!("the rule `{rule}`"),
        Some(_) => "an earlier `accept`".to_owned(),
        None => "no rule of `accept` matches".to_owned(),
    }
}

/// Tells whether a list may accept some route to a prefix. No list accepts a martian.
pub(crate) fn accepts(rules: &[PrefixRule], prefix: IpNet) -> bool {
    let covering = rules.iter().filter(|rule| rule.covers(prefix));
    !is_martian(prefix) && accepts_length(covering, prefix.prefix_len())
}

/// Tells whether the new list may accept a prefix that the old one refuses.
///
/// Lists treat two prefixes alike if these have the same length and lie within the same rules.
pub(crate) fn is_wider(new: &[PrefixRule], old: &[PrefixRule]) -> bool {
    if old.iter().any(PrefixRule::has_conditions) {
        return true;
    }
    let named = new.iter().chain(old).filter_map(|rule| rule.within);
    named.chain(Family::UNICAST.map(Family::default_route)).any(|region| {
        let [new, old] = [new, old]
            .map(|rules| rules.iter().filter(|rule| rule.covers(region)).collect::<Vec<_>>());
        (region.prefix_len()..=region.max_prefix_len()).any(|length| {
            accepts_length(new.iter().copied(), length)
                && !accepts_length(old.iter().copied(), length)
        })
    })
}

fn is_martian(prefix: IpNet) -> bool {
    let length = prefix.prefix_len();
    match prefix.addr() {
        IpAddr::V4(address) => {
            (length >= 8 && matches!(address.octets()[0], 0 | 127))
                || (length >= 4 && address.is_multicast())
                || address.is_link_local()
                || address.is_broadcast()
        }
        IpAddr::V6(address) => {
            (length == 128 && address.to_bits() <= 1)
                || address.is_multicast()
                || address.is_unicast_link_local()
                || address.to_ipv4_mapped().is_some()
        }
    }
}

impl FromStr for PrefixRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let end = words.iter().position(|word| clauses::FIRST_WORDS.contains(word));
        let (head, rest) = words.split_at(end.unwrap_or(words.len()));
        let mut rule = Self::parse_head(text, head)?;
        let mut parts = rest.splitn(2, |word| *word == "set");
        let in_rule = |error: String| format!("`{text}`: {error}");
        let conditions = parts.next().unwrap_or_default().chunks(2).map(Condition::parse);
        rule.conditions = conditions.collect::<Result<_, _>>().map_err(in_rule)?;
        match parts.next() {
            Some(_) if rule.denies => Err(in_rule("remove either `deny` or `set`".to_owned())),
            Some(words) => Ok(Self { actions: Actions::parse(words).map_err(in_rule)?, ..rule }),
            None => Ok(rule),
        }
    }
}

impl PrefixRule {
    /// Reads the words of `text` that stand before its conditions.
    fn parse_head(text: &str, words: &[&str]) -> Result<Self, String> {
        const FORMS: &str = "`all`, `default` or a prefix such as `10.0.0.0/8 ge 16 le 24`, \
                             with `deny` in front to refuse";
        let unknown = || format!("`{text}` is no rule: write {FORMS}");
        let denies = words.first() == Some(&"deny");
        let (prefix, bounds) = match &words[usize::from(denies)..] {
            ["all"] => return Ok(Self { denies, ..Self::ALL }),
            ["default"] => return Ok(Self { denies, lengths: 0..=0, ..Self::ALL }),
            [prefix, bounds @ ..] => (parse_prefix(prefix, FORMS)?, bounds),
            [] => return Err(unknown()),
        };
        let own = prefix.prefix_len();
        let longest = prefix.max_prefix_len();
        let number = |word: &str| word.parse::<u8>().map_err(|_| unknown());
        let lengths = match bounds {
            [] => own..=own,
            ["ge", least] => number(least)?..=longest,
            ["le", most] => own..=number(most)?,
            ["ge", least, "le", most] => number(least)?..=number(most)?,
            _ => return Err(unknown()),
        };
        if lengths.is_empty() || *lengths.start() < own || *lengths.end() > longest {
            return Err(format!("`{text}`: write lengths with {own} <= ge <= le <= {longest}"));
        }
        Ok(Self { denies, within: Some(prefix), lengths, ..Self::ALL })
    }
}

impl fmt::Display for PrefixRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let least = *self.lengths.start();
        let most = *self.lengths.end();
        f.write_str(if self.denies { "deny " } else { "" })?;
        match self.within {
            None => f.write_str(if most == 0 { "default" } else { "all" }),
            Some(prefix) if most == prefix.prefix_len() => write!(f, "{prefix}"),
            Some(prefix) if least == prefix.prefix_len() => write!(f, "{prefix} le {most}"),
            Some(prefix) if most == prefix.max_prefix_len() => write!(f, "{prefix} ge {least}"),
            Some(prefix) => write!(f, "{prefix} ge {least} le {most}"),
        }?;
        self.conditions.iter().try_for_each(|it| write!(f, " {it}"))?;
        if self.actions == NO_ACTIONS { Ok(()) } else { write!(f, " {}", self.actions) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<PrefixRule> {
        text.split_terminator(',').map(|rule| rule.parse().unwrap()).collect()
    }

    fn check_texts<T: FromStr<Err = String> + fmt::Display>(good: &str, bad: &str) {
        for text in good.split(',') {
            assert_eq!(text.parse::<T>().unwrap().to_string(), text);
        }
        for text in bad.split(',') {
            assert!(text.parse::<T>().err().unwrap().contains("write"), "{text}");
        }
    }

    #[test]
    fn texts_are_read_back_or_refused_with_advice() {
        check_texts::<Announce>("pools,services,default,2001:db8::/32", "pool,10.0.0.1/8,");
        check_texts::<Community>("65000:100,70000:1:2,no-export,blackhole", "70000:1,1,1:2:3:4,");
        check_texts::<PrefixRule>(
            "all,deny default,10.0.0.0/8,10.0.0.0/8 le 24,::/0 ge 8,deny 10.0.0.0/8 ge 9 le 10",
            ",deny,all le 8,10.0.0.0/8 le 7,10.0.0.0/8 ge 7,10.0.0.0/8 le 33,10.0.0.0/8 ge",
        );
    }

    #[test]
    fn the_first_match_decides_and_martians_never_pass() {
        let rules = list("deny 10.1.0.0/16 le 32,10.0.0.0/8 ge 16 le 24,default");
        let passes = |rules: &[PrefixRule], text: &str| accepts(rules, text.parse().unwrap());
        for text in ["10.2.0.0/16", "10.2.3.0/24", "0.0.0.0/0", "::/0"] {
            assert!(passes(&rules, text) && !passes(&[], text), "{text}");
        }
        for text in ["10.1.2.0/24", "10.0.0.0/8", "10.2.3.0/25", "11.0.0.0/16"] {
            assert!(!passes(&rules, text), "{text}");
        }
        for text in "127.0.0.0/8 224.0.0.0/4 169.254.1.0/24 ::1/128 fe80::/64 ff00::/8".split(' ') {
            assert!(!passes(&list("all"), text), "{text}");
        }
        assert!(passes(&list("all"), "0.0.0.0/1") && !passes(&list("all"), "::ffff:0:0/96"));
    }

    #[test]
    fn only_lists_that_accept_more_are_wider() {
        for (narrow, wide) in [
            ("", "default"),
            ("deny 10.0.0.0/8,all", "all"),
            ("10.1.0.0/16 le 24", "10.0.0.0/8 le 24"),
            ("::/0 le 47", "::/0 le 48"),
        ] {
            assert!(is_wider(&list(wide), &list(narrow)), "{wide}");
            assert!(!is_wider(&list(narrow), &list(wide)), "{narrow}");
        }
    }
}
