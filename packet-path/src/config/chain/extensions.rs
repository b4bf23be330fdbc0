//! The part of a chain's configuration for functions of [`crate::extension`].
//!
//! A file lists all functions in `functions`, and gives each a table below `chain`. The released
//! type of that list holds only built-in names. So the reader takes the other names and tables out
//! before the derived code sees them, and the writer puts them back.

use crate::config::chain::{ChainConfig, ChainConfigError, FunctionName};
use crate::config::files::{SettingsFile, TableFile};
use crate::extension::registry::listable;
use core::fmt;
use serde::de::value::{MapAccessDeserializer, SeqDeserializer, StrDeserializer};
use serde::de::{self, DeserializeSeed, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use std::collections::BTreeMap;
use toml::{Table, Value};

const FUNCTIONS: &str = "functions";

/// The functions of a chain besides those of [`FunctionName`], with their tables.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Extensions {
    listed: Vec<Listed>,
    tables: BTreeMap<String, Table>,
    /// The files that the tables name.
    files: Vec<TableFile>,
    /// Whether the chain only serves for steering, so that functions may skip costly work.
    pub(crate) has_empty_files: bool,
}

// A table with `nan` differs from itself, which only makes it count as changed.
impl Eq for Extensions {}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Listed {
    name: &'static str,
    /// The index among all names in `functions`.
    at: usize,
}

impl Extensions {
    /// Whether the chain has only built-in functions.
    pub(crate) fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.tables.is_empty()
    }

    /// Returns the names in their order.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.listed.iter().map(|listed| listed.name)
    }

    /// Returns the table of a function.
    pub(crate) fn table(&self, name: &str) -> Option<&Table> {
        self.tables.get(&name.replace('-', "_"))
    }

    /// Returns the texts among the values of all tables.
    pub(crate) fn texts(&self) -> Vec<&str> {
        let mut texts = Vec::new();
        let mut unread = Vec::from_iter(self.tables.values().flat_map(Table::values));
        while let Some(value) = unread.pop() {
            texts.extend(value.as_str());
            unread.extend(value.as_array().into_iter().flatten());
            unread.extend(value.as_table().into_iter().flat_map(Table::values));
        }
        texts
    }

    /// Returns the files that the tables name.
    pub(crate) fn files(&self) -> impl Iterator<Item = &SettingsFile> {
        self.files.iter().map(|named| &named.file)
    }

    /// Lets `change` see each file with the path of its key, and keeps the tables up to date.
    pub(crate) fn change_files(&mut self, mut change: impl FnMut(String, &mut SettingsFile)) {
        for named in &mut self.files {
            change(named.path(), &mut named.file);
            named.write_to(&mut self.tables);
        }
    }

    /// Takes the names of a list. Returns the built-in ones.
    pub(crate) fn take_names(&mut self, names: &[Name]) -> Vec<FunctionName> {
        let others = names.iter().enumerate().filter(|(_, name)| name.built_in().is_none());
        self.listed = others.map(|(at, Name(name))| Listed { name, at }).collect();
        names.iter().filter_map(|name| name.built_in()).collect()
    }

    /// Checks that each function is listed once, and that each table has its function.
    pub(crate) fn check(&self) -> Result<(), ChainConfigError> {
        let wrong =
            |key: &str, message| Err(ChainConfigError::Function { key: key.into(), message });
        for definition in listable() {
            let name = definition.name;
            match self.names().filter(|listed| *listed == name).count() {
                0 if self.table(name).is_some() => {
                    let message = format!("`functions` does not list {name}; add it there");
                    return wrong(&definition.section(), message);
                }
                0 | 1 => {}
                _ => return wrong(FUNCTIONS, format!("{name} stands twice; list it once")),
            }
        }
        Ok(())
    }

    /// Explains a change from these functions to the new ones.
    pub(crate) fn effects(&self, new: &Self) -> Vec<String> {
        let lists = |all: &Self, name| all.names().any(|listed| listed == name);
        let line = |name: &'static str| {
            let effect = match (lists(self, name), lists(new, name)) {
                (false, true) if name == "ftp" => "added; it helps new control connections",
                (true, false) if name == "ftp" => "removed; rewritten control connections may hang",
                (false, true) if name == "feedback" => "added; it decides only on new flows",
                (true, false) if name == "feedback" => "removed; its decisions end",
                (false, true) => "added; it also sees the packets of open flows",
                (true, false) => "removed; its entries end with their lifetimes",
                _ if self.table(name) == new.table(name) => return None,
                _ => "new settings; they apply to the next packets, and its entries stay",
            };
            Some(format!("{name}: {effect}"))
        };
        let mut lines: Vec<String> = listable().filter_map(|it| line(it.name)).collect();
        if lines.is_empty() && self.listed != new.listed {
            lines.push("functions: packets pass them in another order".to_owned());
        }
        lines
    }
}

impl ChainConfig {
    /// Returns the names of all functions, in the order for packets from inside.
    #[must_use]
    pub fn function_names(&self) -> Vec<&'static str> {
        let mut names: Vec<_> = self.functions.iter().map(|function| function.name()).collect();
        for Listed { name, at } in &self.extensions.listed {
            names.insert(names.len().min(*at), name);
        }
        names
    }

    /// Returns the first key that only a cluster of level 2 can have.
    #[must_use]
    pub fn needs_level_2(&self) -> Option<&'static str> {
        let keys = [
            // Each key, and whether the chain uses it in a way that level 1 does not know.
            (FUNCTIONS, !self.extensions.is_empty()),
            ("detours", self.detours),
            ("set", !self.sets.is_empty()),
            ("zone", !self.zones.is_empty()),
            ("uplink", !self.uplinks.is_empty()),
            ("firewall.rules", self.firewall.iter().any(|it| !it.has_rules_of_level_1())),
            ("firewall.rules_file", self.firewall.iter().any(|it| it.rules_file.is_some())),
            ("firewall.count_rules", self.firewall.iter().any(|it| it.count_rules)),
            (FUNCTIONS, self.has_nat() && self.load_balancer.is_some()),
            ("load_balancer.service.source_nat", self.has_source_nat()),
            ("nat.static", self.has_port_ranges()),
        ];
        keys.into_iter().find_map(|(key, is_used)| is_used.then_some(key))
    }
}

/// The name of a function that this process knows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Name(&'static str);

impl Name {
    pub(crate) fn find(text: &str) -> Option<Self> {
        listable().find(|definition| definition.name == text).map(|found| Self(found.name))
    }

    /// Returns all names, for messages.
    pub(crate) fn all(separator: &str) -> String {
        listable().map(|definition| definition.name).collect::<Vec<_>>().join(separator)
    }

    fn built_in(self) -> Option<FunctionName> {
        self.0.parse().ok()
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_str(NameVisitor)
    }
}

struct NameVisitor;

impl Visitor<'_> for NameVisitor {
    type Value = Name;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Name, E> {
        Name::find(text).ok_or_else(|| {
            E::custom(format!("unknown variant `{text}`, expected one of `{}`", Name::all("`, `")))
        })
    }
}

impl Serialize for ChainConfig {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Derived<'a>(#[serde(with = "ChainConfig")] &'a ChainConfig);

        if self.extensions.is_empty() {
            return Self::serialize(self, to);
        }
        let mut table = Table::try_from(Derived(self)).map_err(ser::Error::custom)?;
        table.insert(FUNCTIONS.to_owned(), self.function_names().into());
        table.extend(self.extensions.tables.clone().into_iter().map(|(key, it)| (key, it.into())));
        table.serialize(to)
    }
}

impl<'de> Deserialize<'de> for ChainConfig {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(ChainVisitor)
    }
}

struct ChainVisitor;

impl<'de> Visitor<'de> for ChainVisitor {
    type Value = ChainConfig;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ChainConfig, A::Error> {
        let mut sieve = Sieve { map, extensions: Extensions::default(), is_at_functions: false };
        let config = ChainConfig::deserialize(MapAccessDeserializer::new(&mut sieve))?;
        sieve.extensions.files = TableFile::all_in(&sieve.extensions.tables);
        Ok(ChainConfig { extensions: sieve.extensions, ..config })
    }
}

/// Passes on the keys of `[chain]`, and keeps what belongs to [`Extensions`].
struct Sieve<A> {
    map: A,
    extensions: Extensions,
    is_at_functions: bool,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Sieve<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        mut seed: K,
    ) -> Result<Option<K::Value>, A::Error> {
        loop {
            match self.map.next_key_seed(KeySieve(seed))? {
                None => return Ok(None),
                Some(Sieved::Field { field, is_functions }) => {
                    self.is_at_functions = is_functions;
                    return Ok(Some(field));
                }
                Some(Sieved::Table { key, unused }) => {
                    let table = with_underscores(self.map.next_value()?)?;
                    if self.extensions.tables.insert(key.clone(), table).is_some() {
                        return Err(set_twice(&key));
                    }
                    seed = unused;
                }
            }
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        if !self.is_at_functions {
            return self.map.next_value_seed(seed);
        }
        let built_in = self.extensions.take_names(&self.map.next_value::<Vec<Name>>()?);
        seed.deserialize(SeqDeserializer::new(built_in.into_iter().map(FunctionName::name)))
    }
}

/// Judges a key while the parser still knows its line.
struct KeySieve<K>(K);

enum Sieved<K, F> {
    Field { field: F, is_functions: bool },
    Table { key: String, unused: K },
}

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for KeySieve<K> {
    type Value = Sieved<K, K::Value>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        let key = String::deserialize(from)?;
        if Name::find(&key.replace('_', "-")).is_some_and(|name| name.built_in().is_none()) {
            return Ok(Sieved::Table { key: key.replace('-', "_"), unused: self.0 });
        }
        let field = self.0.deserialize(StrDeserializer::<D::Error>::new(&key))?;
        Ok(Sieved::Field { field, is_functions: key == FUNCTIONS })
    }
}

fn with_underscores<E: de::Error>(table: Table) -> Result<Table, E> {
    fn below<E: de::Error>(value: Value) -> Result<Value, E> {
        match value {
            Value::Table(table) => with_underscores(table).map(Value::Table),
            Value::Array(all) => {
                all.into_iter().map(below).collect::<Result<_, E>>().map(Value::Array)
            }
            other => Ok(other),
        }
    }
    let mut renamed = Table::new();
    for (key, value) in table {
        if renamed.insert(key.replace('-', "_"), below::<E>(value)?).is_some() {
            return Err(set_twice(&key));
        }
    }
    Ok(renamed)
}

fn set_twice<E: de::Error>(key: &str) -> E {
    E::custom(format!("`{key}` is set twice, once with dashes: remove one"))
}
