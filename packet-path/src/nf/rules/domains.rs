//! The domains of a rule or a set. `*.a.test` has all names below `a.test`, and `.a.test` that too.

use super::words::without_comment;
use nearstate_inspect::ByteSet;
use nearstate_inspect::domains::Domain;
use std::sync::Arc;

/// Returns the stored forms of a word: a domain, or a dot and the domain above the meant ones.
pub(crate) fn patterns_of(word: &str) -> Result<Vec<String>, String> {
    let (marks, rest): (&[&str], _) = match word.split_once('.') {
        Some(("*", rest)) => (&["."], rest),
        Some(("", rest)) => (&["", "."], rest),
        _ => (&[""], word),
    };
    let domain = Domain::new(rest.as_bytes()).ok_or_else(|| {
        let shown: String = word.escape_debug().take(80).collect();
        match word.is_ascii() {
            true => {
                format!("'{shown}' is no domain such as example.com, *.example.com or .example.com")
            }
            false => {
                format!("write '{shown}' with xn--, as clients send it; `idn2` prints that form")
            }
        }
    })?;
    Ok(marks.iter().map(|mark| [mark, domain.as_str()].concat()).collect())
}

/// Returns a stored form as users write it.
pub(crate) fn written(pattern: &str) -> String {
    [if pattern.starts_with('.') { "*" } else { "" }, pattern].concat()
}

/// Whether a rule has the keyword. This needs no sets, and also accepts a zone with that name.
pub(crate) fn may_name_domains(rule: &str) -> bool {
    let words = without_comment(rule).split_whitespace();
    words
        .take_while(|it| !it.eq_ignore_ascii_case("name"))
        .any(|it| it.eq_ignore_ascii_case("domain"))
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Domains {
    pub(super) included: ByteSet,
    pub(super) excepted: ByteSet,
}

impl Domains {
    /// Whether they have a domain or a stored form.
    pub(crate) fn has(&self, name: &str) -> bool {
        covers(&self.included, name) && !covers(&self.excepted, name)
    }

    /// The exceptions from wildcards come last, each behind a `!`.
    pub(crate) fn elements(&self) -> impl Iterator<Item = String> {
        let included = self.included.members().flat_map(str::from_utf8).filter(|it| self.has(it));
        let excepted = self.excepted.members().flat_map(str::from_utf8);
        let holes =
            excepted.filter(|it| it[1..].find('.').is_some_and(|at| self.has(&it[1 + at..])));
        included.map(written).chain(holes.map(|it| format!("!{}", written(it))))
    }
}

fn covers(set: &ByteSet, name: &str) -> bool {
    let mut forms = name.match_indices('.').map(|(at, _)| &name[at..]).chain([name]);
    forms.any(|form| set.contains(form.as_bytes()))
}

/// What follows `domain` in a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DomainTest {
    /// Without any, all domains match.
    pub(super) lists: Vec<Arc<Domains>>,
    pub(super) is_negated: bool,
    /// Whether DNS must have given the server's address for the domain.
    pub(crate) needs_answer: bool,
}

impl DomainTest {
    /// Only a negation matches a flow without a domain.
    pub(crate) fn holds(&self, domain: Option<&Domain>) -> bool {
        let has = |it: &Domain| {
            self.lists.is_empty() || self.lists.iter().any(|all| all.has(it.as_str()))
        };
        domain.is_some_and(has) != self.is_negated
    }
}
