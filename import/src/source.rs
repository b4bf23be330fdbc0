//! A file to import, its format, and the words of its lines.

use crate::report::{ImportError, Place, printable};

/// Files that one file may include, also through others.
const INCLUDES_MAX: usize = 4096;
/// Depth of includes, of blocks and of jumps.
pub(crate) const DEPTH_MAX: usize = 32;

/// Files are read in this order, because HAProxy listens at the addresses of keepalived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    Nftables,
    NftablesJson,
    /// Also the output of `ipset save`.
    Iptables,
    Keepalived,
    Haproxy,
}

impl Format {
    pub fn is_ruleset(self) -> bool {
        self <= Self::Iptables
    }
}

/// What a file may ask of its host.
pub trait Host {
    /// Returns the files of an `include` in the file `from`, in their order.
    fn included(&self, from: &str, pattern: &str) -> Result<Vec<Source>, String>;
    fn variable(&self, name: &str) -> Option<String>;
    /// Looks a name up in the list of services.
    fn port(&self, name: &str) -> Option<u16>;
}

#[derive(Clone, Debug)]
pub struct Source {
    pub(crate) name: String,
    pub(crate) text: String,
}

impl Source {
    /// Decodes a file. Comments in other encodings do no harm.
    pub fn new(name: &str, bytes: &[u8]) -> Self {
        let wide = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
            String::from_utf16_lossy(&Vec::from_iter(rest.as_chunks().0.iter().copied().map(unit)))
        };
        let text = match bytes {
            [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
            [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
            _ => String::from_utf8_lossy(bytes).into_owned(),
        };
        let text = text.trim_start_matches('\u{feff}');
        let text =
            if text.contains('\n') { text.replace("\r\n", "\n") } else { text.replace('\r', "\n") };
        Self { name: name.to_owned(), text }
    }

    pub(crate) fn error(&self, why: impl Into<String>) -> ImportError {
        ImportError::File { file: printable(&self.name), why: why.into() }
    }

    /// Finds the format by the first line that only one of them has.
    pub fn format(&self) -> Result<Format, ImportError> {
        let of_line = |line: &str| {
            Some(match line.split_whitespace().next()? {
                word if word.starts_with('{') => Format::NftablesJson,
                "*filter" | "*nat" | "*mangle" | "*raw" | "*security" => Format::Iptables,
                "create" if line.contains(" hash:") => Format::Iptables,
                "table" | "flush" | "define" | "add" => Format::Nftables,
                "include" if line.contains('"') => Format::Nftables,
                "global" | "defaults" | "frontend" | "backend" | "listen" => Format::Haproxy,
                word if ["global_defs", "vrrp_", "virtual_server"]
                    .iter()
                    .any(|it| word.starts_with(it)) =>
                {
                    Format::Keepalived
                }
                _ => return None,
            })
        };
        self.text.lines().find_map(of_line).ok_or_else(|| {
            self.error(
                "it is no file of nftables, iptables-save, HAProxy or keepalived. For a script, \
                 import the output of `nft list ruleset` or `iptables-save`",
            )
        })
    }

    pub(crate) fn refuse_template(&self) -> Result<(), ImportError> {
        let is_template = |line: &str| {
            let bare: String = line.split(['"', '\'']).step_by(2).collect();
            let code = bare.split('#').next().unwrap_or_default();
            ["{{", "{% ", "{%-", "<%"].iter().any(|mark| code.contains(mark))
        };
        let is_json = self.text.contains("\"nftables\"");
        match (1..).zip(self.text.lines()).find(|(_, line)| !is_json && is_template(line)) {
            Some((number, line)) => Err(Place::new(&self.name, number, line)
                .error("the file is a template: import the file that is made from it")),
            None => Ok(()),
        }
    }

    /// Returns the lines with words. `variable` expands names between double quotes.
    pub(crate) fn lines(&self, variables: Option<&dyn Host>) -> Result<Vec<Line>, ImportError> {
        let mut all = Vec::new();
        let mut comments = Vec::new();
        for (number, text) in (1..).zip(self.text.lines()) {
            let place = Place::new(&self.name, number, text);
            let words = split(text, variables, &mut comments).map_err(|why| place.error(why))?;
            if text.trim().is_empty() {
                comments.clear();
            } else if !words.is_empty() {
                all.push(Line { place, words, comments: std::mem::take(&mut comments) });
            }
        }
        Ok(all)
    }
}

/// Follows includes within limits.
pub(crate) struct Includes<'a> {
    pub(crate) host: &'a dyn Host,
    pub(crate) count: usize,
}

impl Includes<'_> {
    pub(crate) fn read(
        &mut self,
        at: &Place,
        pattern: &str,
        depth: usize,
    ) -> Result<Vec<Source>, ImportError> {
        let found = self.host.included(&at.file, pattern).map_err(|why| at.error(why))?;
        self.count += found.len();
        if depth >= DEPTH_MAX || self.count > INCLUDES_MAX {
            return Err(at.error("the includes form a loop, or are too many: remove this one"));
        }
        found.iter().try_for_each(Source::refuse_template)?;
        Ok(found)
    }
}

/// A line of a format with the quotes of a shell.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) place: Place,
    pub(crate) words: Vec<String>,
    /// Those directly above the line, and behind it.
    pub(crate) comments: Vec<String>,
}

impl Line {
    pub(crate) fn words(&self) -> Vec<&str> {
        self.words.iter().map(String::as_str).collect()
    }
}

fn split(
    line: &str,
    variables: Option<&dyn Host>,
    comments: &mut Vec<String>,
) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut rest = line.chars();
    while let Some(symbol) = rest.next() {
        match (symbol, quote, variables) {
            ('#', None, _) => {
                comments.push(rest.as_str().trim().to_owned());
                break;
            }
            (_, None, _) if symbol.is_whitespace() => words.extend(word.take()),
            ('"' | '\'', None, _) => {
                quote = Some(symbol);
                word.get_or_insert_default();
            }
            _ if quote == Some(symbol) => quote = None,
            ('\\', None | Some('"'), _) => unescape(&mut rest, word.get_or_insert_default()),
            ('$', Some('"'), Some(host)) => {
                *word.get_or_insert_default() += &expand(&mut rest, host)?
            }
            _ => word.get_or_insert_default().push(symbol),
        }
    }
    words.extend(word);
    if quote.is_some() { Err("a quote is not closed".to_owned()) } else { Ok(words) }
}

fn unescape(rest: &mut core::str::Chars<'_>, word: &mut String) {
    let code =
        rest.as_str().strip_prefix('x').and_then(|it| u8::from_str_radix(it.get(..2)?, 16).ok());
    if let Some(code) = code {
        rest.nth(2);
        return word.push(code.into());
    }
    match rest.next() {
        Some('n') => word.push('\n'),
        Some('r') => word.push('\r'),
        Some('t') => word.push('\t'),
        Some(plain @ (' ' | '#' | '\\' | '"' | '\'' | '$')) => word.push(plain),
        other => word.extend(['\\'].into_iter().chain(other)),
    }
}

/// Reads `NAME`, `{NAME}` or `{NAME-default}`.
fn expand(rest: &mut core::str::Chars<'_>, host: &dyn Host) -> Result<String, String> {
    let text = rest.as_str();
    let (term, after) = match text.strip_prefix('{') {
        Some(inner) => inner.split_once('}').ok_or("a variable is not closed")?,
        None => text.split_at(name_length(text)),
    };
    *rest = after.chars();
    let (name, default) = term.split_once('-').map_or((term, None), |(name, it)| (name, Some(it)));
    let value = host.variable(name).or(default.map(str::to_owned));
    value.ok_or_else(|| format!("the variable {name} has no value: set it in the environment"))
}

/// Returns the length of the variable's name with which a text begins.
pub(crate) fn name_length(text: &str) -> usize {
    text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(text.len())
}
