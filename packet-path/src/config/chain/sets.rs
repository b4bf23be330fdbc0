//! The named sets of a chain: their tables, their content, and changes of single elements.

use super::service::is_default;
use super::{ChainConfig, ChainConfigError};
use crate::config::feeds::{self, JsonPath, Url};
use crate::config::files::SettingsFile;
use crate::duration;
use crate::nf::rules::domains::{patterns_of, written};
use crate::nf::rules::{
    Element, Kind, Set, SetBuilder, Sets, check_count, domains_in, elements_of,
};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Most sets of a chain.
const SETS_MAX: usize = 4096;

/// A named set of addresses, of ports or of domains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SetConfig {
    /// The name, which rules write behind `@`.
    pub name: String,
    /// Whether the elements are domains.
    #[serde(default, skip_serializing_if = "is_default")]
    pub domains: bool,
    /// Addresses, prefixes and ranges of addresses; or ports and ranges of ports.
    #[serde(default, deserialize_with = "texts", skip_serializing_if = "Vec::is_empty")]
    pub elements: Vec<String>,
    /// A file with further elements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<SettingsFile>,
    /// Elements that the set does not have, whatever `elements` and the file say.
    #[serde(default, deserialize_with = "texts", skip_serializing_if = "Vec::is_empty")]
    pub except: Vec<String>,
    /// The time after which an element expires, unless it was added with another one.
    #[serde(default, deserialize_with = "duration::seconds", skip_serializing_if = "is_default")]
    pub timeout_s: u32,
    /// Where the cluster downloads further elements.
    #[serde(default, skip_serializing_if = "is_default")]
    pub url: Option<Url>,
    /// Where the elements stand, if the download is JSON.
    #[serde(default, deserialize_with = "JsonPath::list", skip_serializing_if = "is_default")]
    pub json_path: Vec<JsonPath>,
    /// The time between two downloads. 0 stands for an hour.
    #[serde(default, deserialize_with = "duration::seconds", skip_serializing_if = "is_default")]
    pub interval_s: u32,
    /// The texts that [`SetConfig::feed`] has taken.
    #[serde(skip)]
    pub(crate) fed: Vec<Arc<str>>,
}

fn texts<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let text = |value| match value {
        toml::Value::String(text) => text,
        port => port.to_string(),
    };
    Ok(Vec::deserialize(from)?.into_iter().map(text).collect())
}

/// An error at a key of a set's table.
struct WrongKey {
    key: String,
    message: String,
}

fn wrong(key: impl Into<String>, message: String) -> WrongKey {
    WrongKey { key: key.into(), message }
}

enum Listed {
    Element(Element),
    Domain(String),
}

impl core::fmt::Display for Listed {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Element(element) => element.fmt(f),
            Self::Domain(domain) => domain.fmt(f),
        }
    }
}

/// What a set has, after its file and its exceptions.
#[derive(Debug)]
pub struct SetContent(Set);

impl SetContent {
    /// Returns `addresses`, `ports` or `domains`, and `None` if the set lists nothing.
    #[must_use]
    pub fn kind(&self) -> Option<&'static str> {
        self.0.kind.map(Kind::name)
    }

    /// Returns the elements in order. Those that overlap or touch are joined.
    pub fn elements(&self) -> impl Iterator<Item = impl core::fmt::Display> {
        self.0.elements().map(Listed::Element).chain(self.0.domains.elements().map(Listed::Domain))
    }

    /// Whether the set has a part of an element.
    #[doc(hidden)]
    pub fn overlaps(&self, element: &str) -> bool {
        element.parse().is_ok_and(|element| self.0.overlaps(element))
    }

    /// Whether the set has all of an element.
    ///
    /// # Errors
    /// If the text is no element.
    pub fn contains(&self, element: &str) -> Result<bool, String> {
        if self.0.kind == Some(Kind::Domains) {
            return Ok(patterns_of(element.trim())?.iter().all(|it| self.0.domains.has(it)));
        }
        Ok(self.0.covers(element.trim().parse()?))
    }
}

impl SetConfig {
    /// Whether the set has this name, with or without `@` and in any letter case.
    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name.strip_prefix('@').unwrap_or(name))
    }

    fn build(&self) -> Result<Set, WrongKey> {
        // A kind that came with a feed could make the rules invalid.
        let mut set = match (self.has_feed(), self.domains) {
            (true, true) => {
                return Err(wrong("domains", "they exclude `url` and `timeout_s`".into()));
            }
            (true, false) => SetBuilder::of_addresses(),
            (false, true) => SetBuilder::of_domains(),
            (false, false) => SetBuilder::default(),
        };
        self.fed.iter().for_each(|text| set.include_fed(text));
        if let Some(file) = &self.file {
            for (number, line) in file.lines().map_err(|why| wrong("file", why))? {
                let at_line = |why| wrong("file", format!("{}, line {number}: {why}", file.path()));
                set.include(line).map_err(at_line)?;
            }
        }
        for (at, text) in self.elements.iter().enumerate() {
            let added = text.lines().try_for_each(|line| set.include(line));
            added.map_err(|why| wrong(format!("elements.{at}"), why))?;
        }
        for (at, text) in self.except.iter().enumerate() {
            let added = text.lines().try_for_each(|line| set.except(line));
            added.map_err(|why| wrong(format!("except.{at}"), why))?;
        }
        Ok(set.finish())
    }

    /// Returns what the set has.
    ///
    /// # Errors
    /// If an element is wrong, or the content of the file is missing.
    pub fn content(&self) -> Result<SetContent, String> {
        self.build().map(SetContent).map_err(|wrong| wrong.message)
    }

    /// Adds elements, and ends exceptions for them. They stay when the file changes.
    ///
    /// # Errors
    /// If an element is wrong.
    pub fn add(&mut self, texts: &[String]) -> Result<(), String> {
        if self.domains {
            return self.add_domains(&patterns_in(texts)?);
        }
        let listed = Self { elements: self.elements.clone(), ..Self::default() }.content()?;
        let added = Self { elements: texts.to_vec(), ..Self::default() }.content()?;
        cut_out(&mut self.except, &added.0)?;
        let new = added.0.elements().filter(|element| !listed.0.covers(*element));
        self.elements.extend(new.map(|element| element.to_string()));
        Ok(())
    }

    /// Removes elements. Those of a file or a URL become exceptions, which stay when that changes.
    ///
    /// # Errors
    /// As [`SetConfig::content`].
    pub fn remove(&mut self, texts: &[String]) -> Result<(), String> {
        if self.domains {
            return self.remove_domains(&patterns_in(texts)?);
        }
        let removed = Self { elements: texts.to_vec(), ..Self::default() }.content()?;
        cut_out(&mut self.elements, &removed.0)?;
        let left = self.content()?;
        let excepted = Self { elements: self.except.clone(), ..Self::default() }.content()?;
        let may_come = |element| self.url.is_some() && !excepted.0.covers(element);
        let in_file = removed.0.elements().filter(|it| left.0.overlaps(*it) || may_come(*it));
        self.except.extend(in_file.map(|element| element.to_string()));
        Ok(())
    }
}

impl SetConfig {
    fn add_domains(&mut self, added: &BTreeSet<String>) -> Result<(), String> {
        cut_domains(&mut self.except, added)?;
        let listed = patterns_in(&self.elements)?;
        self.elements.extend(added.difference(&listed).map(|it| written(it)));
        let excepted =
            Self { domains: true, elements: self.except.clone(), ..Self::default() }.content()?;
        let overruled = added.iter().find(|it| excepted.0.domains.has(it)).map(|it| written(it));
        overruled.map_or(Ok(()), |it| {
            Err(format!(
                "a wildcard in `except` has {it}: add the whole wildcard, or edit `except`"
            ))
        })
    }

    fn remove_domains(&mut self, removed: &BTreeSet<String>) -> Result<(), String> {
        cut_domains(&mut self.elements, removed)?;
        let left = self.content()?.0.domains;
        self.except.extend(removed.iter().filter(|it| left.has(it)).map(|it| written(it)));
        Ok(())
    }
}

fn patterns_in(texts: &[String]) -> Result<BTreeSet<String>, String> {
    let words = texts.iter().flat_map(|text| text.lines()).flat_map(domains_in);
    Ok(words.map(patterns_of).collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
}

fn cut_domains(list: &mut Vec<String>, cut: &BTreeSet<String>) -> Result<(), String> {
    let mut kept = Vec::new();
    for text in list.chunks(1) {
        match patterns_in(text)? {
            own if own.is_disjoint(cut) => kept.extend_from_slice(text),
            own => kept.extend(own.difference(cut).map(|it| written(it))),
        }
    }
    *list = kept;
    Ok(())
}

/// Takes a set out of a list. Entries that have no part of it keep their text.
fn cut_out(list: &mut Vec<String>, cut: &Set) -> Result<(), String> {
    let mut kept = Vec::new();
    for text in &*list {
        let all: Vec<Element> = text.lines().flat_map(elements_of).collect::<Result<_, _>>()?;
        if all.iter().any(|element| cut.overlaps(*element)) {
            kept.extend(all.into_iter().flat_map(|it| cut.rest_of(it)).map(|it| it.to_string()));
        } else {
            kept.push(text.clone());
        }
    }
    *list = kept;
    Ok(())
}

impl ChainConfig {
    /// Builds the chain's sets, with its zones.
    pub(crate) fn sets(&self) -> Result<Sets, ChainConfigError> {
        if self.sets.len() > SETS_MAX {
            let message = format!("a chain has at most {SETS_MAX} sets: join some");
            return Err(ChainConfigError::Function { key: "set".to_owned(), message });
        }
        feeds::check(self)?;
        let mut sets = Sets::of_zones(self.built_zones()?);
        let mut listed = 0;
        for (at, config) in self.sets.iter().enumerate() {
            let added = config.build().and_then(|set| {
                listed += set.listed;
                let added = check_count(listed).and_then(|()| sets.insert(&config.name, set));
                added.map_err(|why| wrong("name", why))
            });
            added.map_err(|WrongKey { key, message }| ChainConfigError::Function {
                key: format!("set.{at}.{key}"),
                message: format!("set '{}': {message}", config.name),
            })?;
        }
        Ok(sets)
    }
}
