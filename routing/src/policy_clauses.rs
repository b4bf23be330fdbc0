//! What follows the prefix in a rule: conditions on a route's attributes, and changes of them.

use crate::policy::Community;
use regex_automata::nfa::thompson::{self, pikevm::PikeVM};
use regex_automata::util::syntax;
use std::fmt;
use std::sync::Arc;

/// The words that end the prefix of a rule.
pub(crate) const FIRST_WORDS: [&str; 3] = ["community", "path", "set"];
/// The most communities that one rule adds.
const ADDED_MAX: usize = 16;
const PREPEND_MAX: u8 = 16;
/// The most memory of a compiled pattern. It also bounds the time of a match.
const PATTERN_BYTES_MAX: usize = 16 << 10;

const CONDITIONS: &str = "write `community 65000:1`, `path _65000$` or `set` after the prefix";
const ACTIONS: &str = "write `local-preference N`, `med N`, `prepend N`, `community 65000:1` or \
                       `blackhole` after `set`";

/// The attributes of a route that conditions ask for.
pub(crate) trait Matched {
    fn has_community(&self, wanted: Community) -> bool;
    fn path_text(&self) -> String;
}

/// A regular expression for AS paths, in which `_` stands for the border of a number.
#[derive(Clone)]
struct PathPattern {
    text: String,
    compiled: Arc<PikeVM>,
}

impl PathPattern {
    fn new(text: &str) -> Result<Self, String> {
        let compiled = PikeVM::builder()
            .syntax(syntax::Config::new().unicode(false).utf8(false))
            .thompson(thompson::Config::new().nfa_size_limit(Some(PATTERN_BYTES_MAX)))
            .build(&text.replace('_', "(?:^|[ {}]|$)"))
            .map_err(|_| format!("`{text}` is no short regular expression, such as ^65000_"))?;
        Ok(Self { text: text.to_owned(), compiled: Arc::new(compiled) })
    }
}

impl PartialEq for PathPattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for PathPattern {}

impl fmt::Debug for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Condition(Test);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Test {
    Community(Community),
    Path(PathPattern),
}

impl Condition {
    pub(crate) fn parse(words: &[&str]) -> Result<Self, String> {
        Ok(Self(match words {
            ["community", value] => Test::Community(value.parse()?),
            ["path", pattern] => Test::Path(PathPattern::new(pattern)?),
            _ => return Err(CONDITIONS.to_owned()),
        }))
    }

    pub(crate) fn holds(&self, route: &impl Matched) -> bool {
        match &self.0 {
            Test::Community(wanted) => route.has_community(*wanted),
            Test::Path(PathPattern { compiled, .. }) => {
                compiled.is_match(&mut compiled.create_cache(), &route.path_text())
            }
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Test::Community(it) => write!(f, "community {it}"),
            Test::Path(it) => write!(f, "path {}", it.text),
        }
    }
}

/// What a rule changes in a route. Each value takes the place of the peer's own setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Actions {
    pub(crate) local_preference: Option<u32>,
    pub(crate) med: Option<u32>,
    pub(crate) prepend: Option<u8>,
    /// The route also keeps its other communities.
    pub(crate) communities: Vec<Community>,
    pub(crate) is_blackhole: bool,
}

pub(crate) static NO_ACTIONS: Actions = Actions::NONE;

impl Actions {
    pub(crate) const NONE: Self = Self {
        local_preference: None,
        med: None,
        prepend: None,
        communities: Vec::new(),
        is_blackhole: false,
    };

    /// Reads the words after `set`.
    pub(crate) fn parse(words: &[&str]) -> Result<Self, String> {
        let mut actions = Self::NONE;
        let mut words = words.iter();
        while let Some(&word) = words.next() {
            let mut value = || words.next().ok_or(ACTIONS);
            match word {
                "blackhole" => actions.is_blackhole = true,
                "community" => actions.communities.push(value()?.parse()?),
                "med" => actions.med = Some(value()?.parse().or(Err(ACTIONS))?),
                "prepend" => actions.prepend = Some(value()?.parse().or(Err(ACTIONS))?),
                "local-preference" => {
                    actions.local_preference = Some(value()?.parse().or(Err(ACTIONS))?);
                }
                _ => return Err(ACTIONS.to_owned()),
            }
        }
        if actions.communities.len() > ADDED_MAX || actions.prepend > Some(PREPEND_MAX) {
            return Err(format!("add at most {ADDED_MAX} communities, and {PREPEND_MAX} copies"));
        }
        if actions == Self::NONE { Err(ACTIONS.to_owned()) } else { Ok(actions) }
    }
}

impl fmt::Display for Actions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("set")?;
        self.local_preference.iter().try_for_each(|it| write!(f, " local-preference {it}"))?;
        self.med.iter().try_for_each(|it| write!(f, " med {it}"))?;
        self.prepend.iter().try_for_each(|it| write!(f, " prepend {it}"))?;
        self.communities.iter().try_for_each(|it| write!(f, " community {it}"))?;
        f.write_str(if self.is_blackhole { " blackhole" } else { "" })
    }
}

/// The list that a rule stands in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum RuleUse {
    Import,
    ToInternalPeer,
    ToExternalPeer,
}

impl RuleUse {
    pub fn export(is_internal: bool) -> Self {
        if is_internal { Self::ToInternalPeer } else { Self::ToExternalPeer }
    }

    /// Names an action that BGP cannot carry out here.
    pub(crate) fn misfit(self, actions: &Actions) -> Option<&'static str> {
        if actions.prepend.is_some() && self != Self::ToExternalPeer {
            Some("`prepend`, which only routes to an external peer can have")
        } else if actions.local_preference.is_some() && self == Self::ToExternalPeer {
            Some("`local-preference`, which BGP does not send to an external peer")
        } else if actions.is_blackhole && self != Self::Import {
            Some("`blackhole`, which is for accepted routes: announce `community blackhole`")
        } else {
            None
        }
    }
}
