//! Lists of addresses or ports, as sorted ranges of numbers.
//!
//! A list has its plain members without its negated ones. Each variable is resolved only once.

use super::Variables;
use super::problem::{Cause, Parsed, Problem, quoted};
use core::net::IpAddr;
use std::collections::BTreeMap;

/// Most lists and variables inside one another.
const DEPTH_MAX: usize = 32;
/// Most ranges that all rules together copy out of variables.
const COPIED_RANGES_MAX: usize = 2_000_000;

/// The numbers from `first` to `last`, with both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub(crate) first: u128,
    pub(crate) last: u128,
}

const IPV4: Span = Span { first: 0xffff << 32, last: (1 << 48) - 1 };
/// The spans of each IP version.
const VERSIONS: [&[Span]; 2] = [
    &[IPV4],
    &[Span { first: 0, last: IPV4.first - 1 }, Span { first: IPV4.last + 1, last: u128::MAX }],
];

impl Span {
    fn within(self, others: &[Self]) -> impl Iterator<Item = Self> {
        let cut =
            move |it: &Self| Self { first: self.first.max(it.first), last: self.last.min(it.last) };
        others.iter().map(cut).filter(|span| span.first <= span.last)
    }
}

/// A list of a rule.
#[derive(Clone, Copy)]
pub(super) struct List {
    /// As in Suricata, a negation leaves only the rest of its own IP version.
    pub(super) exact: SetId,
    /// A list that only negates also has the other version here.
    pub(super) wide: SetId,
    pub(super) has_negation: bool,
}

/// Sorted spans that do not touch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Set(Vec<Span>);

/// The index of a set in its rule set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SetId(pub(crate) u32);

impl SetId {
    pub(crate) const ANY: Self = Self(0);
}

/// Returns the number of an address in a set. IPv4 has its mapped range of IPv6.
pub(crate) fn number_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl Set {
    pub(crate) fn contains(&self, number: u128) -> bool {
        let index = self.0.partition_point(|span| span.last < number);
        self.0.get(index).is_some_and(|span| span.first <= number)
    }

    pub(crate) fn spans(&self) -> &[Span] {
        &self.0
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&self.0[..])
    }

    fn union(mut spans: Vec<Span>) -> Self {
        spans.sort_unstable();
        spans.dedup_by(|next, kept| {
            let touches = next.first <= kept.last.saturating_add(1);
            if touches {
                kept.last = kept.last.max(next.last);
            }
            touches
        });
        spans.shrink_to_fit();
        Self(spans)
    }

    fn complement(&self, kind: Kind) -> Self {
        let mut gaps = Vec::new();
        let mut next = Some(0);
        for span in &self.0 {
            if let Some(first) = next.filter(|&first| first < span.first) {
                gaps.push(Span { first, last: span.first - 1 });
            }
            next = span.last.checked_add(1);
        }
        let last = kind.all().last;
        gaps.extend(next.filter(|&first| first <= last).map(|first| Span { first, last }));
        Self(gaps)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Addresses,
    Ports,
}

impl Kind {
    fn all(self) -> Span {
        Span { first: 0, last: if self == Self::Ports { u16::MAX.into() } else { u128::MAX } }
    }

    fn spans(self, text: &str) -> Parsed<Vec<Span>> {
        let (span, what) = match self {
            _ if text.eq_ignore_ascii_case("any") => return Ok(vec![self.all()]),
            Self::Addresses => (address_span(text), "an address, a network or a range"),
            Self::Ports => (port_span(text), "a port or a range of ports"),
        };
        let span = span.filter(|span| span.first <= span.last);
        let span = span.ok_or_else(|| Problem::expected(what, text))?;
        let is_around_ipv4 = span.first < IPV4.first && span.last >= IPV4.last;
        Ok(if is_around_ipv4 { span.within(VERSIONS[1]).collect() } else { vec![span] })
    }
}

fn address_span(text: &str) -> Option<Span> {
    let number = |text: &str| text.trim().parse().ok().map(number_of);
    let Some((address, prefix)) = text.split_once('/') else {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        return Some(Span { first: number(first)?, last: number(last)? });
    };
    let address: IpAddr = address.parse().ok()?;
    let bits: u32 = if address.is_ipv4() { 32 } else { 128 };
    let host_bits = match prefix.parse::<core::net::Ipv4Addr>() {
        Ok(mask) => Some(mask.to_bits().trailing_zeros())
            .filter(|&zeros| address.is_ipv4() && zeros == mask.to_bits().count_zeros())?,
        Err(_) => bits.checked_sub(prefix.parse().ok()?)?,
    };
    let hosts = u128::MAX.checked_shr(128 - host_bits).unwrap_or(0);
    Some(Span { first: number_of(address) & !hosts, last: number_of(address) | hosts })
}

fn port_span(text: &str) -> Option<Span> {
    let port = |text: &str, open: u16| match text.trim() {
        "" => Some(open),
        digits => digits.parse().ok(),
    };
    let (first, last) = text.split_once(':').unwrap_or((text, text));
    let span = Span { first: port(first, 0)?.into(), last: port(last, u16::MAX)?.into() };
    (!matches!(text, "" | ":")).then_some(span)
}

/// The members of a list.
#[derive(Clone, Default)]
struct Members {
    plain: Vec<Span>,
    negated: Vec<Span>,
    has_plain: bool,
    has_negation: bool,
}

impl Members {
    /// Adds each IP version that only negations name.
    fn with_versions(mut self, kind: Kind) -> Self {
        for version in VERSIONS.into_iter().filter(|_| kind == Kind::Addresses) {
            let has = |all: &[Span]| all.iter().any(|it| it.within(version).next().is_some());
            if has(&self.negated) && !has(&self.plain) {
                self.plain.extend(version);
                self.has_plain = true;
            }
        }
        self
    }

    fn into_set(self, kind: Kind) -> Set {
        let plain = Set::union(if self.has_plain { self.plain } else { vec![kind.all()] });
        if self.negated.is_empty() {
            return plain;
        }
        let mut outside = plain.complement(kind).0;
        outside.extend(self.negated);
        Set::union(outside).complement(kind)
    }

    /// Joins repeated members, so that variables inside one another do not multiply them.
    fn merged(self) -> Self {
        Self { plain: Set::union(self.plain).0, negated: Set::union(self.negated).0, ..self }
    }

    /// Adds an inner list. One that only negates takes its members out of this list.
    fn add(&mut self, inner: Self, is_negated: bool, kind: Kind) {
        self.has_negation |= is_negated || inner.has_negation;
        if is_negated && inner.has_plain {
            self.negated.extend(inner.into_set(kind).0);
        } else if is_negated || inner.has_plain {
            let set = inner.into_set(kind);
            self.plain.extend(if is_negated { set.complement(kind).0 } else { set.0 });
            self.has_plain = true;
        } else {
            self.negated.extend(inner.negated);
        }
    }
}

/// The sets of all rules. Equal texts share one.
pub(super) struct Sets<'a> {
    /// Without them, each variable stands for `any`.
    variables: Option<&'a Variables>,
    sets: Vec<Set>,
    /// For each kind.
    by_text: [BTreeMap<String, Parsed<List>>; 2],
    by_variable: [BTreeMap<String, Parsed<Members>>; 2],
    copied_ranges: usize,
}

impl<'a> Sets<'a> {
    pub(super) fn new(variables: Option<&'a Variables>) -> Self {
        Self {
            variables,
            sets: vec![Set(vec![Kind::Addresses.all()])],
            by_text: Default::default(),
            by_variable: Default::default(),
            copied_ranges: 0,
        }
    }

    /// Checks the syntax of a variable's value.
    pub(super) fn check(text: &str) -> Parsed<()> {
        let parse = |kind| Self::new(None).whole(text, kind, 0).map(drop);
        let is_of_addresses = text.contains(['.', '/']);
        parse(Kind::Addresses)
            .or_else(|it| if is_of_addresses { Err(it) } else { parse(Kind::Ports) })
    }

    pub(super) fn finish(self) -> Vec<Set> {
        self.sets
    }

    pub(super) fn parse(&mut self, text: &str, kind: Kind) -> Parsed<List> {
        if let Some(known) = self.by_text[kind as usize].get(text) {
            return known.clone();
        }
        let id = self.whole(text, kind, 0).and_then(|members| {
            let Members { has_plain, has_negation, .. } = members;
            let exact = (!has_plain).then(|| members.clone().with_versions(kind).into_set(kind));
            let wide = members.into_set(kind);
            if wide.0.is_empty() {
                return Err(Problem::syntax("the negations leave nothing that could match"));
            }
            let wide = self.add(wide, kind);
            Ok(List { exact: exact.map_or(wide, |it| self.add(it, kind)), wide, has_negation })
        });
        self.by_text[kind as usize].insert(text.to_owned(), id.clone());
        id
    }

    fn add(&mut self, set: Set, kind: Kind) -> SetId {
        if set.0 == [kind.all()] {
            return SetId::ANY;
        }
        self.sets.push(set);
        SetId(self.sets.len() as u32 - 1)
    }

    fn whole(&mut self, mut text: &str, kind: Kind, depth: usize) -> Parsed<Members> {
        let members = self.list(&mut text, kind, depth)?;
        if text.is_empty() { Ok(members) } else { Err(Problem::expected("a comma", text)) }
    }

    /// Reads members as long as commas separate them.
    fn list(&mut self, rest: &mut &str, kind: Kind, depth: usize) -> Parsed<Members> {
        if depth > DEPTH_MAX {
            return Err(Problem::syntax(
                "lists or variables are nested too deeply, or in a circle",
            ));
        }
        let mut members = Members::default();
        loop {
            let text = rest.trim_start();
            *rest = text.trim_start_matches('!').trim_start();
            let is_negated = text.bytes().take_while(|&byte| byte == b'!').count() % 2 == 1;
            members.add(self.member(rest, kind, depth)?, is_negated, kind);
            *rest = rest.trim_start();
            let Some(next) = rest.strip_prefix(',') else { return Ok(members) };
            *rest = next;
        }
    }

    fn member(&mut self, rest: &mut &str, kind: Kind, depth: usize) -> Parsed<Members> {
        if let Some(inner) = rest.strip_prefix('[') {
            *rest = inner;
            let members = self.list(rest, kind, depth + 1)?;
            *rest = rest.strip_prefix(']').ok_or_else(|| Problem::expected("`]`", rest))?;
            return Ok(members);
        }
        let word;
        (word, *rest) = rest.split_at(rest.find([',', ']']).unwrap_or(rest.len()));
        if let Some(name) = word.trim().strip_prefix('$') {
            return self.variable(name, kind, depth);
        }
        Ok(Members { plain: kind.spans(word.trim())?, has_plain: true, ..Members::default() })
    }

    fn variable(&mut self, name: &str, kind: Kind, depth: usize) -> Parsed<Members> {
        let Some(variables) = self.variables else { return self.whole("any", kind, depth) };
        let members = match self.by_variable[kind as usize].get(name) {
            Some(known) => known.clone(),
            None => {
                let missing = || Problem::syntax(format!("{} is not a variable", quoted(name)));
                let text = variables.get(name).ok_or_else(missing)?;
                let members = self.whole(text, kind, depth + 1).map(Members::merged).map_err(
                    |mut problem| {
                        if problem.cause == Cause::Syntax && !problem.reason.starts_with("in ") {
                            problem.reason = format!("in {}: {}", quoted(name), problem.reason);
                        }
                        problem
                    },
                );
                self.by_variable[kind as usize].insert(name.to_owned(), members.clone());
                members
            }
        }?;
        self.copied_ranges += members.plain.len() + members.negated.len();
        if self.copied_ranges > COPIED_RANGES_MAX {
            return Err(Problem::exhausted(format!(
                "the variables expand to more than {COPIED_RANGES_MAX} ranges; shorten them"
            )));
        }
        Ok(members)
    }
}
