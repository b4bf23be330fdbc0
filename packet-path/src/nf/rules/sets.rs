//! Named sets of addresses, ports or domains, and the lines that list their elements.

use super::domains::{Domains, patterns_of};
use super::element::{Element, Kind};
use super::ranges::{IPV4, Ranges, Span};
use super::zones::ZoneSets;
use crate::nf::topology::Zones;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Most elements of all sets of a chain.
pub(crate) const ELEMENTS_MAX: usize = 1_000_000;
/// Most bytes of an element. A range of IPv6 addresses has 91 at most.
const ELEMENT_BYTES_MAX: usize = 96;
/// Most bytes of the name of a set or a rule.
pub(crate) const NAME_BYTES_MAX: usize = 64;

/// A set with its elements.
#[derive(Debug)]
pub(crate) struct Set {
    /// `None` for a set without elements, which fits every place in a rule.
    pub(crate) kind: Option<Kind>,
    /// The number of listed elements and exceptions.
    pub(crate) listed: usize,
    pub(super) ranges: Arc<Ranges>,
    pub(crate) domains: Arc<Domains>,
}

impl Set {
    /// Whether the set has all of an element.
    pub(crate) fn covers(&self, element: Element) -> bool {
        self.kind == Some(element.kind())
            && element.spans().all(|span| self.ranges.within(span).next() == Some(span))
    }

    /// Whether the set has a part of an element.
    pub(crate) fn overlaps(&self, element: Element) -> bool {
        self.kind == Some(element.kind())
            && element.spans().any(|span| self.ranges.within(span).next().is_some())
    }

    /// Returns the parts of an element that the set does not have.
    pub(crate) fn rest_of(&self, element: Element) -> impl Iterator<Item = Element> {
        let rests =
            element.spans().flat_map(|span| span.without(self.ranges.within(span).collect()));
        rests.map(move |span| Element::of_span(element.kind(), span))
    }

    /// Returns the content in order. Elements that overlap or touch are joined.
    pub(crate) fn elements(&self) -> impl Iterator<Item = Element> {
        let kind = self.kind.unwrap_or(Kind::Addresses);
        let by_version =
            |span: &Span| span.within(IPV4).into_iter().chain(span.without(vec![IPV4]));
        self.ranges.spans.iter().flat_map(by_version).map(move |span| Element::of_span(kind, span))
    }
}

/// The sets and zones of a chain. Letter case does not count in the names of sets.
#[derive(Debug, Default)]
pub(crate) struct Sets {
    named: BTreeMap<String, Set>,
    zones: Option<ZoneSets>,
}

impl Sets {
    /// Creates a list that has only these zones.
    pub(crate) fn of_zones(zones: Option<Zones>) -> Self {
        Self { named: BTreeMap::new(), zones: zones.map(ZoneSets::new) }
    }

    pub(super) const fn zones(&self) -> Option<&ZoneSets> {
        self.zones.as_ref()
    }

    pub(crate) fn insert(&mut self, name: &str, set: Set) -> Result<(), String> {
        check_name(name)?;
        match self.named.insert(name.to_ascii_lowercase(), set) {
            Some(_) => Err(format!("two sets have the name '{name}': rename one")),
            None => Ok(()),
        }
    }

    pub(super) fn get(&self, name: &str) -> Result<&Set, String> {
        let name = name.to_ascii_lowercase();
        self.named.get(&name).ok_or_else(|| {
            match self.named.keys().find(|known| strsim::damerau_levenshtein(known, &name) <= 2) {
                Some(near) => format!("there is no set '{name}'; did you mean @{near}?"),
                None => format!("there is no set '{name}': add a [[chain.set]] with this name"),
            }
        })
    }
}

/// Checks the name of a set or a rule.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!("a name has 1 to {NAME_BYTES_MAX} letters, digits, dashes, underscores or dots"))
}

/// Collects the elements of a set.
#[derive(Default)]
pub(crate) struct SetBuilder {
    kind: Option<Kind>,
    listed: usize,
    included: Vec<Span>,
    excepted: Vec<Span>,
    /// The included and the excepted domains, one in each line.
    domains: [String; 2],
}

impl SetBuilder {
    pub(crate) fn of_addresses() -> Self {
        Self { kind: Some(Kind::Addresses), ..Self::default() }
    }

    pub(crate) fn of_domains() -> Self {
        Self { kind: Some(Kind::Domains), ..Self::default() }
    }

    fn add_domains(&mut self, list: usize, line: &str) -> Result<(), String> {
        for word in domains_in(line) {
            self.domains[list].extend(patterns_of(word)?.iter().flat_map(|it| [it, "\n"]));
            self.listed += 1;
            check_count(self.listed)?;
        }
        Ok(())
    }

    /// Adds the addresses of a feed, which its writer has checked and limited.
    pub(crate) fn include_fed(&mut self, text: &str) {
        let words = text.lines().filter_map(|line| line.split(' ').next());
        let elements = words.filter_map(|word| Element::parse_as(Kind::Addresses, word).ok());
        self.included.extend(elements.flat_map(Element::spans));
    }

    /// Adds the elements of a line.
    pub(crate) fn include(&mut self, line: &str) -> Result<(), String> {
        if self.kind == Some(Kind::Domains) {
            return self.add_domains(0, line);
        }
        for element in elements_of(line) {
            let element = self.admit(element?)?;
            self.included.extend(element.spans());
        }
        Ok(())
    }

    /// Keeps the elements of a line out of the set.
    pub(crate) fn except(&mut self, line: &str) -> Result<(), String> {
        if self.kind == Some(Kind::Domains) {
            return self.add_domains(1, line);
        }
        for element in elements_of(line) {
            let element = self.admit(element?)?;
            self.excepted.extend(element.spans());
        }
        Ok(())
    }

    fn admit(&mut self, element: Element) -> Result<Element, String> {
        let kind = *self.kind.get_or_insert(element.kind());
        if kind != element.kind() {
            let [has, other] = [kind, element.kind()].map(Kind::name);
            return Err(format!("the set has {has}, so '{element}' needs a set of {other}"));
        }
        self.listed += 1;
        check_count(self.listed).map(|()| element)
    }

    pub(crate) fn finish(self) -> Set {
        let Self { kind, listed, mut included, mut excepted, domains } = self;
        if !excepted.is_empty() {
            excepted.extend(Span::ALL.without(included));
            included = Span::ALL.without(excepted);
        }
        let ranges = Arc::new(Ranges::new(included));
        let [included, excepted] = domains.map(|all| all.lines().collect());
        Set { kind, listed, ranges, domains: Domains { included, excepted }.into() }
    }
}

/// Checks a number of elements against the limit.
pub(crate) fn check_count(elements: usize) -> Result<(), String> {
    if elements > ELEMENTS_MAX {
        return Err(format!("all sets have at most {ELEMENTS_MAX} elements: use wider prefixes"));
    }
    Ok(())
}

/// Parses the elements of a line. Commas, semicolons and spaces separate them.
pub(crate) fn elements_of(line: &str) -> impl Iterator<Item = Result<Element, String>> {
    let mut follows_address = false;
    words_in(line).map(move |word| {
        if word.len() > ELEMENT_BYTES_MAX {
            return Err(format!("a word of {} bytes is no address or port", word.len()));
        }
        let is_address = !word.contains(['/', '-']);
        let is_mask = word.starts_with("255.") || word.starts_with("0.") && word.ends_with(".255");
        if core::mem::replace(&mut follows_address, is_address) && is_address && is_mask {
            return Err(format!("'{word}' looks like a mask: write a length, as in 10.0.0.0/8"));
        }
        word.parse().map_err(|why| match patterns_of(word) {
            Ok(_) if word.contains('.') && word.ends_with(char::is_alphabetic) => {
                format!("{why}; a set of names needs `domains = true`")
            }
            _ => why,
        })
    })
}

/// Returns the elements of a line as they are written.
pub(crate) fn words_in(line: &str) -> impl Iterator<Item = &str> {
    words_of(without_comment(line))
}

/// Does the same for domains, behind which only `#` begins a comment.
pub(crate) fn domains_in(line: &str) -> impl Iterator<Item = &str> {
    words_of(super::words::without_comment(line))
}

fn words_of(text: &str) -> impl Iterator<Item = &str> {
    let separates =
        |it: char| it.is_whitespace() || matches!(it, ',' | ';' | '"' | '\'' | '\u{feff}');
    text.split(separates).filter(|word| !word.is_empty())
}

/// Removes a comment. Block lists begin one with `;`, but spreadsheets put that between elements.
fn without_comment(line: &str) -> &str {
    let line = line.split('#').next().unwrap_or_default();
    let Some((before, after)) = line.split_once(';') else { return line };
    let is_element = |word: &str| {
        word.starts_with(|it: char| it.is_ascii_digit()) || word.parse::<Element>().is_ok()
    };
    let goes_on =
        words_of(before).next().is_some() && words_of(after).next().is_some_and(is_element);
    if goes_on { line } else { before }
}
