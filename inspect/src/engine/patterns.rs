//! Chooses for each rule the literal that the first search looks for.
//!
//! The literal is in every match of the rule, so the choice changes only the speed.

use crate::buffer::Buffer;
use crate::rules::rule::{Content, Rule, Section, Transform, rarity};
use std::collections::BTreeMap;

/// Most bytes of a pattern. A search also covers that many bytes around new ones.
pub(super) const PATTERN_BYTES_MAX: usize = 24;
/// More information than this does not make a pattern rarer in practice.
const INFORMATION_MAX: i32 = 64;
/// What a pattern loses each time the number of rules with its content doubles.
const SHARING_PENALTY: i32 = 6;
/// What the author's `fast_pattern` is worth.
const AUTHOR_BONUS: i32 = 16;
/// What a pattern loses in a buffer that has few different values.
const MONOTONY_PENALTY: i32 = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern<'a> {
    pub(super) buffer: Option<Buffer>,
    pub(super) bytes: &'a [u8],
    pub(super) is_caseless: bool,
}

pub(super) struct Chooser<'a> {
    /// How often the rules have each content. What many rules share is common in traffic too.
    uses: BTreeMap<&'a [u8], u32>,
}

impl<'a> Chooser<'a> {
    pub(super) fn new(rules: &'a [Rule]) -> Self {
        let mut uses = BTreeMap::new();
        for content in rules.iter().flat_map(|rule| &rule.sections).flat_map(Section::contents) {
            *uses.entry(&*content.bytes).or_default() += 1;
        }
        Self { uses }
    }

    pub(super) fn choose(&self, rule: &'a Rule) -> Option<Pattern<'a>> {
        let is_of_message = rule.sections.iter().any(|section| section.buffer.is_some());
        let sections = rule.sections.iter().filter(|it| it.buffer.is_some() == is_of_message);
        let scored = sections.flat_map(|section| {
            section.contents().filter_map(move |content| {
                let pattern = pattern_of(section, content)?;
                Some((self.score(&pattern, content), pattern))
            })
        });
        scored.max_by_key(|(score, _)| *score).map(|(_, pattern)| pattern)
    }

    fn score(&self, pattern: &Pattern<'_>, content: &Content) -> i32 {
        use Buffer::*;
        let is_monotonous = matches!(
            pattern.buffer,
            Some(HttpMethod | HttpProtocol | HttpStatCode | HttpStatMsg | HttpHeaderNames)
                | Some(HttpConnection | HttpAccept | HttpAcceptEnc | HttpAcceptLang)
                | Some(HttpContentType | HttpResponseLine)
        );
        let uses = self.uses.get(&*content.bytes).copied().unwrap_or(1);
        information(pattern.bytes).min(INFORMATION_MAX) - SHARING_PENALTY * uses.ilog2() as i32
            + AUTHOR_BONUS * i32::from(content.is_fast_pattern)
            - MONOTONY_PENALTY * i32::from(is_monotonous)
    }
}

/// Returns the best part of a content that is in the buffer before its transforms.
fn pattern_of<'a>(section: &Section, content: &'a Content) -> Option<Pattern<'a>> {
    let mut bytes = &*content.bytes;
    let mut is_caseless = content.is_caseless;
    for transform in &section.transforms {
        match transform {
            Transform::DotPrefix => bytes = bytes.strip_prefix(b".").unwrap_or(bytes),
            Transform::Lowercase | Transform::Uppercase | Transform::HeaderLowercase => {
                is_caseless = true;
            }
            Transform::StripWhitespace
            | Transform::CompressWhitespace
            | Transform::UrlDecode
            | Transform::Md5
            | Transform::Sha256 => {
                return None;
            }
        }
    }
    let parts = bytes.windows(bytes.len().clamp(1, PATTERN_BYTES_MAX));
    let bytes = parts.max_by_key(|part| information(part))?;
    Some(Pattern { buffer: section.buffer, bytes, is_caseless })
}

/// Estimates how rare the bytes are. A repeated byte tells little.
fn information(bytes: &[u8]) -> i32 {
    let of_pair = |pair: &[u8]| if pair[0] == pair[1] { 1 } else { rarity(pair[1]) };
    (bytes.first().map_or(0, |&byte| rarity(byte)) + bytes.windows(2).map(of_pair).sum::<u32>())
        as i32
}
