//! The keyword `dataset`, and the files that it loads. Rules cannot change a dataset.

use super::problem::{Parsed, Problem, quoted};
use super::values::{first_word, parts};
use super::{RuleFile, number_of};
use crate::byte_set::ByteSet;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Type {
    String,
    /// With so many bytes.
    Hash(usize),
    Address,
}

impl Type {
    fn member(self, text: &str) -> Result<Vec<u8>, &'static str> {
        match self {
            Self::String => STANDARD_NO_PAD.decode(text.trim_end_matches('=')).or(Err("Base64")),
            Self::Address => {
                text.parse().map(|it| number_of(it).to_be_bytes().into()).or(Err("an address"))
            }
            Self::Hash(bytes) => {
                let byte = |at| u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok();
                let all: Option<_> = (0..bytes).map(byte).collect();
                all.filter(|_| text.len() == 2 * bytes).ok_or("a hash in hexadecimal digits")
            }
        }
    }

    fn read(self, file: &RuleFile<'_>) -> Parsed<ByteSet> {
        let lines = (1..).zip(file.text.trim_start_matches('\u{feff}').lines().map(str::trim));
        let member = |(number, line): (usize, &str)| {
            // A reputation may follow.
            self.member(parts(line).next().unwrap_or_default()).map_err(|form| {
                Problem::expected(&format!("{form} at {}:{number}", file.name), line)
            })
        };
        lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(member).collect()
    }
}

/// The position of a file, and how to read it.
type Source = (usize, Type);

pub(super) struct Lookup {
    pub(super) set: Arc<ByteSet>,
    pub(super) is_negated: bool,
    pub(super) is_of_addresses: bool,
}

pub(super) struct Datasets<'a> {
    files: &'a [RuleFile<'a>],
    named: BTreeMap<String, Source>,
    loaded: BTreeMap<Source, Parsed<Arc<ByteSet>>>,
}

fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

impl<'a> Datasets<'a> {
    pub(super) const fn new(files: &'a [RuleFile<'a>]) -> Self {
        Self { files, named: BTreeMap::new(), loaded: BTreeMap::new() }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.loaded.values().flatten().map(|set| set.memory_bytes()).sum()
    }

    /// Reads the keyword's value. The first rule with a name says what it stands for.
    pub(super) fn lookup(&mut self, value: &str) -> Parsed<Lookup> {
        let mut all = parts(value);
        let is_negated = match all.next().unwrap_or_default() {
            "isset" => false,
            "isnotset" => true,
            "set" | "unset" => return Err(Problem::unsupported("a change of a dataset")),
            other => return Err(Problem::expected("isset or isnotset", other)),
        };
        let name = all.next().unwrap_or_default();
        let source @ (at, kind) = match (self.source(all)?, self.named.get(name)) {
            (Some(own), Some(known)) if own != *known => {
                return Err(Problem::syntax("an earlier rule gives the dataset another source"));
            }
            (Some(source), _) | (_, Some(&source)) => source,
            _ => return Err(Problem::syntax("the first rule with a dataset needs type and load")),
        };
        self.named.insert(name.to_owned(), source);
        let read = || kind.read(&self.files[at]).map(Arc::new);
        let set = self.loaded.entry(source).or_insert_with(read).clone()?;
        Ok(Lookup { set, is_negated, is_of_addresses: kind == Type::Address })
    }

    fn source<'p>(&self, options: impl Iterator<Item = &'p str>) -> Parsed<Option<Source>> {
        let mut file = None;
        let mut kind = None;
        for option in options {
            match first_word(option) {
                ("type", "string") => kind = Some(Type::String),
                ("type", "md5") => kind = Some(Type::Hash(16)),
                ("type", "sha256") => kind = Some(Type::Hash(32)),
                ("type", "ip" | "ipv4" | "ipv6") => kind = Some(Type::Address),
                ("load" | "state", path) => file = Some(self.position(base_name(path))?),
                ("save" | "memcap" | "hashsize", _) => {}
                _ => return Err(Problem::expected("a type, or load with a file", option)),
            }
        }
        Ok(file.zip(kind))
    }

    fn position(&self, name: &str) -> Parsed<usize> {
        let mut all = (0..self.files.len()).filter(|at| base_name(self.files[*at].name) == name);
        all.next().filter(|_| all.next().is_none()).ok_or_else(|| {
            let name = quoted(name);
            Problem::syntax(format!("give one file named {name} in `dataset_file` or --dataset"))
        })
    }
}
