//! A path into JSON: the names, wildcards and tests for equality of JSONPath (RFC 9535).
//!
//! The selection borrows from the text and builds no tree. Its time and memory are linear, which
//! those of the whole language are not, and tenants write these paths.

use core::fmt;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

/// Most bytes and steps of a path, tests of a filter, and paths of a set.
const BYTES_MAX: usize = 256;
const PARTS_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
#[doc(hidden)]
pub struct JsonPath {
    text: String,
    #[serde(skip)]
    steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Member(String),
    /// The items or members that pass all these tests.
    Children(Vec<Test>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Test {
    member: String,
    value: Value,
}

/// The unread rest of a path.
struct Rest<'a>(&'a str);

impl<'a> Rest<'a> {
    fn skip(&mut self, word: &str) -> Option<()> {
        self.0.trim_start().strip_prefix(word).map(|rest| self.0 = rest)
    }

    fn word(&mut self) -> Option<&'a str> {
        let text = self.0.trim_start();
        self.0 = text.trim_start_matches(|it: char| it.is_alphanumeric() || "_-".contains(it));
        Some(&text[..text.len() - self.0.len()]).filter(|word| !word.is_empty())
    }

    fn quoted(&mut self) -> Option<&'a str> {
        let text = self.0.trim_start();
        let quote = text.chars().next().filter(|it| "'\"".contains(*it))?;
        let (inside, rest) = text[1..].split_once(quote).filter(|it| !it.0.contains('\\'))?;
        self.0 = rest;
        Some(inside)
    }

    fn tests(&mut self) -> Option<Vec<Test>> {
        let end = self.skip("(").map_or("", |()| ")");
        let mut tests = Vec::new();
        while tests.is_empty() || tests.len() < PARTS_MAX && self.skip("&&").is_some() {
            self.skip("@.")?;
            let member = self.word()?.to_owned();
            self.skip("==")?;
            let value = self.quoted().map(Value::from).or_else(|| self.word()?.parse().ok())?;
            tests.push(Test { member, value });
        }
        self.skip(end).map(|()| tests)
    }

    fn step(&mut self) -> Option<Step> {
        if self.skip(".*").or_else(|| self.skip("[*]")).is_some() {
            return Some(Step::Children(Vec::new()));
        }
        if self.skip(".").is_some() {
            return Some(Step::Member(self.word()?.to_owned()));
        }
        self.skip("[")?;
        let step = match self.skip("?") {
            Some(()) => Step::Children(self.tests()?),
            None => Step::Member(self.quoted()?.to_owned()),
        };
        self.skip("]").map(|()| step)
    }
}

#[doc(hidden)]
impl JsonPath {
    pub fn parse(text: &str) -> Option<Self> {
        let mut rest = Rest(text.trim().strip_prefix('$').filter(|_| text.len() <= BYTES_MAX)?);
        let mut steps = Vec::new();
        while !rest.0.is_empty() {
            steps.push(rest.step()?);
        }
        (steps.len() <= PARTS_MAX).then(|| Self { text: text.to_owned(), steps })
    }

    /// Reads one path, or a list of them.
    pub(crate) fn list<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Self>, D::Error> {
        let value = toml::Value::deserialize(from)?;
        let items = value.as_array().map_or(core::slice::from_ref(&value), Vec::as_slice);
        let paths: Option<Vec<_>> = items.iter().map(|it| Self::parse(it.as_str()?)).collect();
        paths.filter(|all| all.len() <= PARTS_MAX).ok_or_else(|| {
            D::Error::custom(format!(
                "write up to {PARTS_MAX} paths such as \"$.ranges[*].cidr\" or \
                 \"$.ranges[?@.region == 'eu'].cidr\", each with up to {PARTS_MAX} such steps"
            ))
        })
    }

    /// Visits the selected values. A selected array stands for its items.
    pub(crate) fn select(&self, root: &RawValue, visit: &mut dyn FnMut(&RawValue)) {
        walk(&self.steps, root, visit);
    }
}

fn walk(steps: &[Step], value: &RawValue, visit: &mut dyn FnMut(&RawValue)) {
    match steps.split_first() {
        None if value.get().starts_with('[') => children(value, &mut |_, item| visit(item)),
        None => visit(value),
        Some((step, rest)) => children(value, &mut |name, child| {
            let is_selected = match step {
                Step::Member(wanted) => name == Some(wanted),
                Step::Children(tests) => tests.iter().all(|test| test.passes(child)),
            };
            if is_selected {
                walk(rest, child, visit);
            }
        }),
    }
}

impl Test {
    fn passes(&self, object: &RawValue) -> bool {
        let mut passes = false;
        children(object, &mut |name, value| {
            passes |= name == Some(&self.member)
                && !value.get().starts_with(['[', '{'])
                && value.get().parse().is_ok_and(|it: Value| it == self.value);
        });
        passes
    }
}

/// Gets each member with its name, and each item without one.
type Visit<'a> = &'a mut dyn FnMut(Option<&str>, &RawValue);

fn children(value: &RawValue, visit: Visit<'_>) {
    // The text is valid, so only a value without children fails.
    let _ = value.deserialize_any(Children(visit));
}

struct Children<'a>(Visit<'a>);

impl<'de> Visitor<'de> for Children<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array or an object")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element()? {
            self.0(None, item);
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some((name, value)) = members.next_entry::<String, _>()? {
            self.0(Some(&name), value);
        }
        Ok(())
    }
}
